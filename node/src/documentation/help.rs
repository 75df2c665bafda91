//! Checks the CLI's help: its command groups and its examples.

use super::commands::Known;
use crate::Cli;
use clap::CommandFactory as _;
use rswarm_cli::parser::help::{COMMAND_GROUPS, EXAMPLES};
use rswarm_cli::parser::parse;
use std::ffi::OsString;

#[test]
fn every_command_is_in_one_group() {
    let program = Cli::command();
    let rendered = program.get_subcommands().filter(|command| !command.is_hide_set());
    let mut commands: Vec<&str> = rendered.map(clap::Command::get_name).collect();
    let mut grouped: Vec<&str> = COMMAND_GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    commands.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, commands);
}

#[test]
fn the_help_of_the_program_fits_on_a_small_terminal() {
    let help = parse::<Cli>(["rswarm", "--help"].map(OsString::from)).expect_err("help").to_string();
    assert!(help.lines().count() < 24, "{help}");
    assert!(help.lines().all(|line| line.chars().count() <= 80), "{help}");
}

#[test]
fn examples_are_commands_and_stand_where_they_belong() {
    let known = Known::new();
    for (path, lines) in EXAMPLES {
        for line in *lines {
            let faults = known.faults_of_script(line);
            assert!(faults.is_empty(), "{line}: {faults:?}");
            assert!(line.contains(&format!("rswarm {path}")), "`{line}` is an example of `{path}`");
        }
        let words = ["rswarm"].into_iter().chain(path.split_whitespace()).chain(["--help"]);
        let help = parse::<Cli>(words.map(OsString::from)).expect_err("help").to_string();
        assert!(help.contains(lines[0]), "{path}: {help}");
    }
}
