//! Checks the commands and options in the documentation. Commands in shell code blocks are parsed as the CLI would
//! parse them.

use super::code::{self, Code};
use super::nearest;
use crate::Cli;
use clap::CommandFactory as _;
use clap::error::ErrorKind;
use rswarm_cli::parser::expand_alias;
use rswarm_formats::short;
use std::collections::BTreeSet;

/// Docker options that the documentation lists as unsupported.
const UNSUPPORTED_OPTIONS: [&str; 8] = [
    "--cache-from",
    "--cache-to",
    "--call",
    "--cpu-shares",
    "--cpuset-cpus",
    "--credential-spec",
    "--isolation",
    "--squash",
];

#[test]
fn the_documentation_names_only_commands_and_options_that_exist() {
    let cli = CliDefinition::new();
    let pages: Vec<_> =
        code::pages().into_iter().map(|(page, text)| (page, without_refused_options(&text))).collect();
    let code = pages.iter().flat_map(|(page, text)| code::extract(page, text));
    let errors: Vec<String> = code.flat_map(|code| cli.errors(&code)).collect();
    assert!(errors.is_empty(), "\n{}", errors.join("\n"));
}

/// Empties the column of Compose's options that must not exist. `compose_table.rs` checks that each is refused.
fn without_refused_options(page: &str) -> String {
    let mut is_in_table = false;
    let mut lines = Vec::new();
    for line in page.lines() {
        is_in_table =
            line.starts_with("| Command | Refused options |") || (is_in_table && line.starts_with('|'));
        let mut cells: Vec<_> = line.split('|').collect();
        if is_in_table {
            cells[2] = "";
        }
        lines.push(cells.join("|"));
    }
    lines.join("\n")
}

#[test]
fn options_documented_as_unsupported_do_not_exist() {
    let cli = CliDefinition::new();
    let exist: Vec<&str> =
        UNSUPPORTED_OPTIONS.into_iter().filter(|option| cli.options.contains(*option)).collect();
    assert!(exist.is_empty(), "describe them in docs/ and remove them from the list: {exist:?}");
}

#[test]
fn wrong_commands_and_options_are_found() {
    let cli = CliDefinition::new();
    let errors =
        |text: &str, is_script| cli.errors(&Code { location: "p:1".into(), text: text.into(), is_script });
    for (text, is_script, expected) in [
        (
            "x | ssh a rswarm servise ls",
            true,
            "p:1: unrecognized subcommand 'servise'; some similar subcommands exist: 'user', 'secret', 'service'",
        ),
        (
            "rswarm service ls --formt json",
            false,
            "p:1: unexpected argument '--formt' found; a similar argument exists: '--format'",
        ),
        (
            "service create --nam web",
            false,
            "p:1: unexpected argument '--nam' found; a similar argument exists: '--name'",
        ),
        (
            "rswarm lab exec n1 -- rswarm node lst",
            true,
            "p:1: unrecognized subcommand 'lst'; some similar subcommands exist: 'ls', 'list'",
        ),
        ("rswarm node ls    # or --usages", true, "p:1: no command has `--usages`; the nearest is `--usage`"),
        ("--replica N", false, "p:1: no command has `--replica`; the nearest is `--replicas`"),
        (
            "rswarm service create --replicas many a",
            true,
            "p:1: invalid value 'many' for '--replicas <N>': invalid digit found in string",
        ),
    ] {
        assert_eq!(errors(text, is_script), [expected], "{text}");
    }
    for (text, is_script) in [
        ("rswarm service create --replicas N", false),
        ("rswarm rejoin \"$(rswarm lab exec n4 -- rswarm status --format '{{.Addr}}')\"  # a", true),
        ("cargo test --test executor", true),
        ("docker service create --secret key", false),
        ("--update-…", false),
        ("rswarm login [-u NAME] [--password-stdin] [SERVER]", false),
    ] {
        assert_eq!(errors(text, is_script), [""; 0], "{text}");
    }
}

/// All commands and options that the CLI accepts.
pub struct CliDefinition {
    root: clap::Command,
    /// The long options of all commands, with their dashes, such as `--name`.
    options: BTreeSet<String>,
    /// The names of all commands, including subcommands.
    commands: BTreeSet<String>,
}

impl CliDefinition {
    pub fn new() -> Self {
        let mut root = Cli::command();
        root.build();
        let mut cli = Self { root: root.clone(), options: BTreeSet::new(), commands: BTreeSet::new() };
        cli.add(&root);
        cli
    }

    fn add(&mut self, command: &clap::Command) {
        for option in command.get_arguments() {
            let names = option.get_long().into_iter().chain(option.get_all_aliases().unwrap_or_default());
            self.options.extend(names.map(|name| format!("--{name}")));
        }
        for command in command.get_subcommands() {
            self.commands.extend(command.get_name_and_visible_aliases().into_iter().map(str::to_owned));
            self.add(command);
        }
    }

    /// The errors in a line that users can paste into a shell.
    pub fn script_errors(&self, line: &str) -> Vec<String> {
        self.errors(&Code { location: String::new(), text: line.into(), is_script: true })
    }

    /// The errors in the commands and options of a code snippet.
    fn errors(&self, code: &Code) -> Vec<String> {
        // Skip parenthesized notes such as `(node lost)`, which are output rather than commands.
        if code.text.starts_with('(') {
            return Vec::new();
        }
        let (line, comment) =
            if code.is_script { split_comment(&code.text) } else { (code.text.as_str(), "") };
        let mut errors: Vec<String> = self.unknown_options(comment.split_whitespace()).collect();
        for words in commands(line, code.is_script) {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            // After `-p`, as in `cargo test -p rswarm`, "rswarm" is a package name and not a command.
            let is_command = |at: &usize| words[*at] == "rswarm" && (*at == 0 || words[*at - 1] != "-p");
            let starts: Vec<usize> = (0..words.len()).filter(is_command).collect();
            errors.extend(starts.iter().filter_map(|at| self.parse_error(&words[*at..], code.is_script)));
            // Inline code may omit `rswarm`, and even the subcommand. Snippets that start with `docker` are skipped,
            // even though `rswarm context docker` makes that a subcommand name.
            let is_ours = starts.is_empty() && !code.is_script;
            let Some(first) = words.first().filter(|first| is_ours && **first != "docker") else {
                continue;
            };
            if words.len() > 1 && self.root.find_subcommand(first).is_some() {
                let argv: Vec<&str> = std::iter::once("rswarm").chain(words).collect();
                errors.extend(self.parse_error(&argv, false));
            } else if first.starts_with("--") && *first != "--" || self.commands.contains(*first) {
                errors.extend(self.unknown_options(words.into_iter()));
            }
        }
        errors.into_iter().map(|error| format!("{}: {error}", code.location)).collect()
    }

    /// The reason why the CLI rejects a command.
    fn parse_error(&self, args: &[&str], is_script: bool) -> Option<String> {
        if args.len() == 1 {
            return None;
        }
        let args = expand_alias(&self.root, args.iter().map(Into::into).collect());
        let error = self.root.clone().try_get_matches_from(args).err()?;
        match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => return None,
            ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand => {}
            // Other errors count only in scripts. Inline code may omit values and use placeholders.
            _ if is_script => {}
            _ => return None,
        }
        let text = error.to_string();
        let parts = text.lines().filter_map(|line| {
            let line = line.trim_start();
            let tip = line.strip_prefix("tip: ").filter(|tip| tip.contains("similar"));
            line.strip_prefix("error: ").or(tip)
        });
        Some(parts.collect::<Vec<_>>().join("; "))
    }

    /// Returns an error message for each option in `words` that no command accepts.
    fn unknown_options<'a>(&self, words: impl Iterator<Item = &'a str>) -> impl Iterator<Item = String> {
        words.filter_map(|word| {
            let end = word.find(|c: char| c != '-' && !c.is_ascii_alphanumeric()).unwrap_or(word.len());
            let (option, rest) = word.split_at(end);
            let is_known = if rest.starts_with('…') {
                self.options.iter().any(|name| name.starts_with(option))
            } else {
                self.options.contains(option) || UNSUPPORTED_OPTIONS.contains(&option)
            };
            let message =
                || format!("no command has `{option}`; the nearest is `{}`", nearest(option, &self.options));
            (option.starts_with("--") && option.len() > 2 && !is_known).then(message)
        })
    }
}

/// Splits a shell line into the command and its trailing comment.
fn split_comment(line: &str) -> (&str, &str) {
    line.match_indices('#')
        .map(|(at, _)| line.split_at(at))
        .find(|(before, _)| before.is_empty() || before.ends_with(' '))
        .unwrap_or((line, ""))
}

/// The tokens of each command in a line, including commands in command substitutions.
fn commands(line: &str, is_script: bool) -> Vec<Vec<String>> {
    let mut line = line.replace("cargo rswarm", "rswarm");
    if !is_script {
        line.retain(|c| !"[]".contains(c));
    }
    let mut commands = vec![String::new()];
    let mut quote = None;
    for c in line.replace("\"$(", "|").replace(")\"", "|").chars() {
        match quote {
            None if "|;&()<>".contains(c) => {
                commands.push(String::new());
                continue;
            }
            None if "'\"".contains(c) => quote = Some(c),
            Some(open) if open == c => quote = None,
            _ => {}
        }
        if let Some(command) = commands.last_mut() {
            command.push(c);
        }
    }
    commands.iter().filter_map(|command| short::split(command).ok()).collect()
}
