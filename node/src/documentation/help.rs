//! Checks the CLI's help: its command groups and its examples.

use super::commands::CliDefinition;
use crate::Cli;
use clap::CommandFactory as _;
use rswarm_cli::parser::help::{COMMAND_GROUPS, EXAMPLES};
use rswarm_cli::parser::parse;
use std::ffi::OsString;

#[test]
fn every_command_is_in_one_group() {
    let root = Cli::command();
    let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
    let mut commands: Vec<&str> = visible.map(clap::Command::get_name).collect();
    let mut grouped: Vec<&str> = COMMAND_GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    commands.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, commands);
}

#[test]
fn the_top_level_help_fits_on_a_small_terminal() {
    let help = parse::<Cli>(["rswarm", "--help"].map(OsString::from)).expect_err("help").to_string();
    assert!(help.lines().count() < 24, "{help}");
    assert!(help.lines().all(|line| line.chars().count() <= 80), "{help}");
}

#[test]
fn examples_parse_and_appear_in_the_help_of_their_command() {
    let cli = CliDefinition::new();
    for (path, lines) in EXAMPLES {
        for line in *lines {
            let errors = cli.script_errors(line);
            assert!(errors.is_empty(), "{line}: {errors:?}");
            assert!(line.contains(&format!("rswarm {path}")), "`{line}` is an example of `{path}`");
        }
        let args = ["rswarm"].into_iter().chain(path.split_whitespace()).chain(["--help"]);
        let help = parse::<Cli>(args.map(OsString::from)).expect_err("help").to_string();
        assert!(help.contains(lines[0]), "{path}: {help}");
    }
}
