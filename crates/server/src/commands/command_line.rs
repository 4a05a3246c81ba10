//! Parses the command line, and rejects client options on commands that do not use them.

use std::{env, ffi::OsString, process::ExitCode};

use clap::{Arg, Args, Command, CommandFactory, FromArgMatches, error::ErrorKind, parser::ValueSource};

use crate::{Arguments, commands::examples};

/// Parses the process arguments. After printing help or a usage error, returns the exit code instead.
pub(crate) fn parse() -> Result<Arguments, ExitCode> {
    let line: Vec<OsString> = env::args_os().collect();
    parse_line(&line).map_err(|error| fanfare_cli::report_usage(&error, &line))
}

fn parse_line(line: &[OsString]) -> Result<Arguments, clap::Error> {
    let mut command = command();
    let matches = command.try_get_matches_from_mut(line)?;
    let (mut path, mut given) = (String::new(), &matches);
    while let Some((name, below)) = given.subcommand() {
        (path, given) = (format!("{path} {name}"), below);
    }
    let is_given =
        |option: &Arg| given.value_source(option.get_id().as_str()) == Some(ValueSource::CommandLine);
    if let Some(option) = unused_options(&path).into_iter().find(is_given) {
        let message = format!("`fanfare{path}` does not accept --{}", option.get_long().unwrap_or_default());
        return Err(command.error(ErrorKind::ArgumentConflict, message));
    }
    Arguments::from_arg_matches(&matches)
}

fn command() -> Command {
    examples::added_to(Arguments::command()).mut_subcommands(|command| hide_unused_options(command, ""))
}

/// Hides the client options that a command does not use, by shadowing the global ones.
fn hide_unused_options(command: Command, parent: &str) -> Command {
    let path = format!("{parent} {}", command.get_name());
    let hidden = unused_options(&path).into_iter().map(|option| option.hide(true));
    command.args(hidden).mut_subcommands(|command| hide_unused_options(command, &path))
}

/// Returns the client options that a command does not use. `path` has a space before each name: ` cluster certs`.
fn unused_options(path: &str) -> Vec<Arg> {
    let uses_output = match path {
        " dev" | " receiver" | " serve" | " completion" | " log" | " log accept-loss" => false,
        " init" | " cluster certs" | " account first-key" | " account operator-key" => true,
        _ => return Vec::new(),
    };
    let options = fanfare_cli::GlobalOptions::augment_args(Command::new("fanfare"));
    options.get_arguments().filter(|option| !uses_output || option.get_id() != "output").cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_definitions_are_valid() {
        command().debug_assert();
    }

    #[test]
    fn help_lists_only_the_client_options_that_a_command_uses() {
        let listed = |name: &str| {
            let help = parse_line(&["fanfare", name, "--help"].map(OsString::from)).unwrap_err().to_string();
            (help.contains("--addr <"), help.contains("--output <"))
        };
        assert_eq!(["serve", "init", "status"].map(listed), [(false, false), (false, true), (true, true)]);
    }

    #[test]
    fn client_options_are_rejected_by_commands_that_do_not_use_them() {
        let parse = |line: &str| parse_line(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        for line in [
            "fanfare --addr http://h:1 serve",
            "fanfare serve --request-timeout 5s",
            "fanfare dev -o json",
            "fanfare receiver --key k",
            "fanfare init --key k",
            "fanfare cluster certs node-1 --ca ca.crt",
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
