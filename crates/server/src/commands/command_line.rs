//! The command line of the program, and options that a command would take without heeding them.

use std::{env, ffi::OsString, process::ExitCode};

use clap::{ArgMatches, CommandFactory, FromArgMatches, error::ErrorKind, parser::ValueSource};

use crate::{Arguments, commands::examples};

/// The arguments of this process; the exit code, if there is nothing to run.
pub(crate) fn parse() -> Result<Arguments, ExitCode> {
    let line: Vec<OsString> = env::args_os().collect();
    parse_line(&line).map_err(|error| fanfare_cli::answer_usage(&error, &line))
}

fn parse_line(line: &[OsString]) -> Result<Arguments, clap::Error> {
    let mut command = examples::added_to(Arguments::command());
    let matches = command.try_get_matches_from_mut(line)?;
    if let Some((name, option)) = unheeded(&matches) {
        let message = format!("`fanfare {name}` calls no node: leave out --{option}");
        return Err(command.error(ErrorKind::ArgumentConflict, message));
    }
    Arguments::from_arg_matches(&matches)
}

/// The command, and an option of clients that was given to it and means nothing there.
fn unheeded(matches: &ArgMatches) -> Option<(&str, &'static str)> {
    let (name, matches) = matches.subcommand()?;
    let (formats, connection) = (["output"], ["context", "addr", "key", "timeout_seconds"]);
    let unheeded = match name {
        "dev" | "receiver" | "serve" | "log" => [&formats[..], &connection].concat(),
        "init" => connection.to_vec(),
        _ => return None,
    };
    let is_given = |option: &&str| matches.value_source(option) == Some(ValueSource::CommandLine);
    let given = unheeded.into_iter().find(is_given)?;
    Some((name, if given == "timeout_seconds" { "timeout-seconds" } else { given }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_consistent_beside_the_others() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn options_of_clients_are_refused_where_they_mean_nothing() {
        let parse = |line: &str| parse_line(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        for line in [
            "fanfare --addr http://h:1 serve",
            "fanfare serve --timeout-seconds 5",
            "fanfare dev -o json",
            "fanfare receiver --key k",
            "fanfare init --key k",
        ] {
            let error = parse(line).map(drop).expect_err(line);
            assert_eq!(error.kind(), ErrorKind::ArgumentConflict, "{line}");
        }
        for line in ["fanfare serve --paused", "fanfare init -o json", "fanfare --addr http://h:1 type list"]
        {
            assert!(parse(line).is_ok(), "{line}");
        }
    }
}
