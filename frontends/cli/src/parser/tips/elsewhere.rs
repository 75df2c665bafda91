//! Suggestions for commands that exist under another name or group: `service delete` is `service rm`, and `rebalance`
//! is `service rebalance`.

use super::NEVER_SUGGESTED;
use clap::Command;

/// Commands and their synonyms.
const SYNONYMS: &[(&str, &[&str])] = &[
    ("create", &["add", "make", "new"]),
    ("inspect", &["describe", "get", "info", "show", "view"]),
    ("logs", &["log"]),
    ("ls", &["list"]),
    ("ps", &["task", "tasks"]),
    ("rm", &["del", "delete", "destroy", "remove"]),
    ("update", &["change", "edit", "modify", "set"]),
];

/// The canonical name of a command.
pub fn canonical_name(word: &str) -> &str {
    SYNONYMS.iter().find(|(_, others)| others.contains(&word)).map_or(word, |(canonical, _)| *canonical)
}

/// Suggests a synonym in the same group: `rm` for `delete`.
pub fn synonym_in_group(group: &Command, unknown: &str) -> Option<String> {
    let intended = canonical_name(unknown);
    if intended == unknown {
        return None;
    }
    Some(format!("did you mean `{}`?", find_subcommand(group, intended)?.get_name()))
}

/// Suggests the command with its words in the reverse order: `service rm` for `delete service`.
pub fn suggest_reversed(root: &Command, unknown: &str, next: &str) -> Option<String> {
    let single = next.strip_suffix('s').filter(|single| find_subcommand(root, single).is_some());
    let group = find_subcommand(root, single.unwrap_or(next))?;
    let command = match canonical_name(unknown) {
        "inspect" if single.is_some() => "ls",
        canonical => canonical,
    };
    Some(format!("did you mean `{} {}`?", group.get_name(), find_subcommand(group, command)?.get_name()))
}

/// Suggests a top-level command: `top` for `service top`.
pub fn suggest_top_level(root: &Command, path: &str, unknown: &str) -> Option<String> {
    let command =
        find_subcommand(root, unknown).filter(|command| !NEVER_SUGGESTED.contains(&command.get_name()))?;
    Some(format!("use `rswarm {}`, without `{path}`", command.get_name()))
}

/// Suggests subcommands of groups: `service rebalance` for `rebalance`.
pub fn suggest_in_groups(root: &Command, unknown: &str) -> Option<String> {
    // Lab commands act on simulated machines, so they are never suggested.
    let groups = root.get_subcommands().filter(|group| !group.is_hide_set() && group.get_name() != "lab");
    let suggestions: Vec<String> = groups
        .filter_map(|group| {
            let command = find_subcommand(group, unknown)
                .or_else(|| find_subcommand(group, canonical_name(unknown)))?;
            Some(format!("`{} {}`", group.get_name(), command.get_name()))
        })
        .collect();
    match suggestions.as_slice() {
        [] => None,
        [one] => Some(format!("did you mean {one}?")),
        [first @ .., last] => Some(format!("did you mean {} or {last}?", first.join(", "))),
    }
}

fn find_subcommand<'a>(group: &'a Command, word: &str) -> Option<&'a Command> {
    group.find_subcommand(word).filter(|command| !command.is_hide_set())
}
