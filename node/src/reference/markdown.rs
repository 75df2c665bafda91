//! Renders the CLI and configuration reference as Markdown pages, for the documentation site.

use super::{
    CONFIGURATION_INTRO, Page, examples, full_name, split_code_spans, subcommands, usage, visible_commands,
};
use clap::builder::StyledStr;
use clap::{Arg, ArgAction, Command};
use rswarm_cli::parser::ALIASES;
use rswarm_cli::parser::help::COMMAND_GROUPS;

/// Renders the index page, the configuration page, and a page for each top-level command.
pub fn render_pages(root: &Command) -> Vec<Page> {
    let commands = subcommands(root).map(|command| {
        let sections = visible_commands(command).into_iter().enumerate();
        let sections: Vec<_> =
            sections.map(|(at, it)| render_command(it, if at == 0 { "#" } else { "##" })).collect();
        (format!("{}.md", command.get_name()), sections.join("\n"))
    });
    [("index.md".into(), render_index(root)), ("configuration.md".into(), render_configuration())]
        .into_iter()
        .chain(commands)
        .collect()
}

fn render_index(root: &Command) -> String {
    let mut text = String::from(
        "# Command reference\n\nRun `rswarm help COMMAND` to read the same in a terminal. The daemon's settings are in the \
         [configuration file](configuration.md).\n",
    );
    for (group, names) in COMMAND_GROUPS {
        text += &format!("\n## {group}\n\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            text += &render_link(command, &format!("{}.md", command.get_name()));
        }
    }
    text += "\n## Global options\n\n";
    text.extend(root.get_arguments().filter(|arg| !arg.is_hide_set()).map(render_argument));
    text += "\n## Aliases\n\nThese names, most of them from Docker and kubectl, also work. Each takes the options of the command \
             that it runs.\n\n| Alias | Runs |\n|---|---|\n";
    text.extend(
        ALIASES.iter().map(|(alias, command)| format!("| `rswarm {alias}` | `rswarm {command}` |\n")),
    );
    text
}

fn render_configuration() -> String {
    let mut text = format!("# Configuration file\n\n{}\n", escape(CONFIGURATION_INTRO));
    for (header, keys) in rswarm_base::config::documented_tables() {
        text += &header.map_or("\n## Top-level keys\n".into(), |header| format!("\n## Keys of `{header}`\n"));
        for key in keys {
            let description = escape(key.description);
            let default = escape(key.default);
            text += &format!("\n### `{}`\n\n{description}\n\nDefault: {default}\n", key.name);
        }
    }
    text
}

/// Renders the section for one command. Its subcommands are only linked, not described.
fn render_command(command: &Command, level: &str) -> String {
    let about = render_help(command.get_long_about().or(command.get_about()));
    let mut text = format!("{level} {}\n\n{about}\n\n```text\n{}\n```\n", full_name(command), usage(command));
    let mut add = |heading: &str, body: String| {
        if !body.is_empty() {
            text += &format!("\n**{heading}**\n\n{body}");
        }
    };
    add("Aliases", command.get_visible_aliases().map(|alias| format!("- `{alias}`\n")).collect());
    if !examples(command).is_empty() {
        add("Examples", format!("```sh\n{}\n```\n", examples(command).join("\n")));
    }
    let anchor = |command: &Command| format!("#{}", full_name(command).replace(' ', "-"));
    add("Commands", subcommands(command).map(|command| render_link(command, &anchor(command))).collect());
    for (heading, args) in argument_groups(command) {
        add(heading, args.into_iter().map(render_argument).collect());
    }
    if let Some(notes) = command.get_after_long_help().or(command.get_after_help()) {
        add("Notes", format!("```text\n{notes}\n```\n"));
    }
    text
}

/// Groups a command's arguments by help heading. Global options are omitted, because the index page lists them.
fn argument_groups(command: &Command) -> Vec<(&str, Vec<&Arg>)> {
    let mut groups = vec![("Arguments", Vec::new()), ("Options", Vec::new())];
    for arg in command.get_arguments() {
        let heading =
            arg.get_help_heading().unwrap_or(if arg.is_positional() { "Arguments" } else { "Options" });
        if arg.is_hide_set() || heading == "Global options" || matches!(arg.get_action(), ArgAction::Help) {
            continue;
        }
        match groups.iter_mut().find(|(known, _)| *known == heading) {
            Some((_, args)) => args.push(arg),
            None => groups.push((heading, vec![arg])),
        }
    }
    groups
}

/// A list item that links to a command.
fn render_link(command: &Command, target: &str) -> String {
    format!("- [`{}`]({target}): {}\n", full_name(command), render_help(command.get_about()))
}

/// A list item for an option or a positional argument.
fn render_argument(arg: &Arg) -> String {
    let short = arg.get_short().filter(|_| arg.get_long().is_some());
    let short = short.map(|short| format!("-{short}, ")).unwrap_or_default();
    let help = render_help(arg.get_long_help().or(arg.get_help())).replace('\n', "\n  ");
    let mut text = format!("- `{short}{arg}`: {help}\n");
    for value in arg.get_possible_values().iter().filter(|value| !value.is_hide_set()) {
        let help = value.get_help().map(|help| format!(": {}", render_help(Some(help)))).unwrap_or_default();
        text += &format!("  - `{}`{help}\n", value.get_name());
    }
    let defaults: Vec<_> = arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    let defaults = defaults.join(",");
    if arg.get_action().takes_values() && !arg.is_hide_default_value_set() && !defaults.is_empty() {
        text += &format!("  - Default: `{defaults}`\n");
    }
    if let Some(variable) = arg.get_env().filter(|_| !arg.is_hide_env_set()) {
        text += &format!("  - Environment variable: `{}`\n", variable.display());
    }
    text.extend(
        arg.get_visible_aliases().into_iter().flatten().map(|alias| format!("  - Alias: `--{alias}`\n")),
    );
    text
}

fn render_help(help: Option<&StyledStr>) -> String {
    help.map(|help| escape(&help.to_string())).unwrap_or_default()
}

/// Escapes all markup except code spans. Smart punctuation would turn the `--` of an option into a dash.
fn escape(text: &str) -> String {
    let escape_span = |(span, is_code): (&str, bool)| {
        if is_code {
            return format!("`{span}`");
        }
        let escaped = r"\*_<[]~".chars().fold(span.to_owned(), |span, c| span.replace(c, &format!("\\{c}")));
        escaped.replace("--", r"\-\-")
    };
    split_code_spans(text).map(escape_span).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_is_escaped_except_in_code() {
        assert_eq!(escape("<A> [b] *.c --d `<A> --d`"), r"\<A> \[b\] \*.c \-\-d `<A> --d`");
    }
}
