//! Adds examples to the help text. `examples.txt` holds one command line per example, in display order.

use clap::Command;

const EXAMPLES: &str = include_str!("examples.txt");

/// Appends the matching examples to the help of every leaf command.
pub(crate) fn added_to(root: Command) -> Command {
    below(root, "")
}

fn below(command: Command, parents: &str) -> Command {
    let path = format!("{parents}{} ", command.get_name());
    if command.has_subcommands() {
        return command.mut_subcommands(|subcommand| below(subcommand, &path));
    }
    let own = EXAMPLES.lines().filter(|line| line.starts_with(&path) || *line == path.trim_end());
    let lines: String = own.flat_map(|line| ["\n  ", line]).collect();
    let notes = command.get_after_help().map(|notes| format!("{notes}\n\n")).unwrap_or_default();
    command.after_help(format!("{notes}Examples:{lines}"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::Arguments;

    fn without_example(command: &Command) -> Vec<&str> {
        let has_one = command.get_after_help().is_some_and(|help| help.to_string().contains("\n  fanfare "));
        let is_lacking = !command.has_subcommands() && !command.is_hide_set() && !has_one;
        command
            .get_subcommands()
            .flat_map(without_example)
            .chain(is_lacking.then(|| command.get_name()))
            .collect()
    }

    #[test]
    fn every_command_has_an_example_that_parses() {
        assert_eq!(without_example(&added_to(Arguments::command())), [""; 0]);
        for line in EXAMPLES.lines() {
            let words = line.split(' ').take_while(|word| !["<", ">", "#"].contains(word));
            let words = words.filter(|word| !word.is_empty()).map(|word| word.trim_matches('\''));
            if let Err(error) = Arguments::command().try_get_matches_from(words) {
                panic!("{line}: {error}");
            }
        }
    }
}
