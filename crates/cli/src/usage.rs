//! Prints command-line parsing errors and help text.

use std::{ffi::OsStr, process::ExitCode};

use crate::{
    failure::{Exit, Failure},
    terminal::Format,
};

/// Prints `error` and returns its exit code. If the command line asks for JSON output, the error is printed as JSON.
#[must_use]
pub fn report_usage(error: &clap::Error, line: &[impl AsRef<OsStr>]) -> ExitCode {
    if error.use_stderr() && wants_json(line) {
        let text = error.render().to_string();
        let first_paragraph = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
        let message = first_paragraph.split_whitespace().collect::<Vec<_>>().join(" ");
        return Failure::new(Exit::Usage, message, "run the command with --help").report(Format::Json);
    }
    // Ignore write errors, such as a closed pipe.
    drop(error.print());
    u8::try_from(error.exit_code()).map_or(ExitCode::FAILURE, ExitCode::from)
}

fn wants_json(line: &[impl AsRef<OsStr>]) -> bool {
    let words: Vec<_> = line.iter().map(|word| word.as_ref().to_string_lossy()).collect();
    words.iter().any(|word| matches!(word.as_ref(), "--output=json" | "-ojson" | "-o=json"))
        || words.windows(2).any(|pair| matches!(pair[0].as_ref(), "-o" | "--output") && pair[1] == "json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_output_is_detected_in_each_option_syntax() {
        for line in ["type list -o json", "type list --output json", "--output=json type", "-ojson type"] {
            assert!(wants_json(&line.split(' ').collect::<Vec<_>>()), "{line}");
        }
        for line in ["type list", "type list -o table", "publish t json"] {
            assert!(!wants_json(&line.split(' ').collect::<Vec<_>>()), "{line}");
        }
    }
}
