//! Terminal handling: the output format, status messages, colour, progress bars and piped input.

use std::{
    fs::File,
    io::{self, Write},
    os::{fd::AsFd, unix::fs::FileTypeExt},
    sync::LazyLock,
};

use anstream::{AutoStream, ColorChoice, stream::RawStream};
use anstyle::Style;
use clap::ValueEnum;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};

/// The format of command output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Aligned columns
    Table,
    /// One JSON value per line
    Json,
}

/// The progress bars on stderr. They are hidden if stderr is not a terminal.
static PROGRESS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// Writes a status message to stderr, ignoring write errors.
pub(crate) fn print_status(text: &str) {
    print_labelled("", Style::new(), text);
}

/// Writes a status message to stderr, after a coloured label such as `error: `.
pub(crate) fn print_labelled(label: &str, style: Style, text: &str) {
    let style = if has_color(&io::stderr()) { style } else { Style::new() };
    let text = text.lines().map(printable).collect::<Vec<_>>().join("\n");
    PROGRESS.suspend(|| drop(writeln!(io::stderr(), "{style}{label}{style:#}{text}")));
}

/// Writes a warning to stderr.
pub(crate) fn warn(text: &str) {
    print_labelled("warning: ", anstyle::AnsiColor::Yellow.on_default().bold(), text);
}

/// Returns true if `stream` is a terminal and `NO_COLOR` is not set, or if `CLICOLOR_FORCE` is set.
pub(crate) fn has_color(stream: &impl RawStream) -> bool {
    AutoStream::choice(stream) != ColorChoice::Never
}

/// Returns a progress bar that disappears when it is dropped.
pub(crate) fn progress_bar(total: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:40} {percent}% {msg}").expect("the template is valid");
    PROGRESS.add(ProgressBar::new(total).with_style(style))
}

/// Returns true if stdin is a pipe or a file, as opposed to a terminal or `/dev/null`.
pub(crate) fn is_stdin_piped() -> bool {
    let metadata = io::stdin().as_fd().try_clone_to_owned().and_then(|stdin| File::from(stdin).metadata());
    metadata.is_ok_and(|metadata| metadata.is_file() || metadata.file_type().is_fifo())
}

/// Returns a count and its noun, such as `1 event` or `2 events`.
pub(crate) fn count(number: impl std::fmt::Display, noun: &str) -> String {
    format!("{number} {noun}{}", if number.to_string() == "1" { "" } else { "s" })
}

/// Replaces control characters, which could otherwise inject terminal escape sequences.
pub(crate) fn printable(line: &str) -> String {
    line.chars().map(|char| if char.is_control() && char != '\t' { '\u{fffd}' } else { char }).collect()
}

/// Escapes the control characters that JSON allows in strings. Unlike [`printable`], this does not change any value.
pub(crate) fn printable_json(json: &str) -> String {
    let mut printable = String::with_capacity(json.len());
    for char in json.chars() {
        match char {
            '\u{7f}'..='\u{9f}' => printable += &format!("\\u{:04x}", u32::from(char)),
            _ => printable.push(char),
        }
    }
    printable
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_json_are_escaped() {
        assert_eq!(printable_json("[\t\"\u{7f}\u{9b}ü\"]"), "[\t\"\\u007f\\u009bü\"]");
    }

    #[test]
    fn control_characters_are_replaced() {
        assert_eq!(printable("a\u{1b}[2Jb\tc\r"), "a\u{fffd}[2Jb\tc\u{fffd}");
    }
}
