//! The tips below an error about an unknown command or option.
//!
//! They come from tables, because clap only suggests similar spellings: `status` for `start`. A synonym or misplaced
//! command points to the right one. A single typo is corrected, unless the suggested command would change this
//! machine's cluster membership.

mod compose;
mod elsewhere;

use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use clap::{Arg, Command};
use std::error::Error as _;
use std::ffi::OsString;

const COMMAND_TIPS: &str = include_str!("commands.txt");
const KUBECTL_TIPS: &str = include_str!("kubectl.txt");
const OPTION_TIPS: &str = include_str!("options.txt");
const CONFLICT_TIPS: &str = include_str!("conflicts.txt");

/// Commands that are never suggested as a correction.
const NEVER_SUGGESTED: [&str; 6] = ["down", "drill", "leave", "rejoin", "restore", "update"];

/// Replaces clap's tips with ours.
pub fn replace(mut error: Error, root: &Command, args: &[OsString]) -> Error {
    // Detect `ParseIntError` by its message, because value parsers may have converted it to a string.
    if error.source().is_some_and(|cause| cause.to_string().contains("invalid digit")) {
        let tip = "expected an integer, such as 3";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        return error;
    }
    let unknown = match error.kind() {
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument | ErrorKind::ArgumentConflict | ErrorKind::ValueValidation => {
            error.get(ContextKind::InvalidArg)
        }
        _ => return error,
    };
    let Some(ContextValue::String(unknown)) = unknown else { return error };
    // Strip the value name that clap appends to the option in a conflict error.
    let unknown = unknown.split(' ').next().unwrap_or_default();
    let (path, command) = command_before(unknown, root, args);
    let tip = match error.kind() {
        ErrorKind::InvalidSubcommand => tip_for_command(root, &path, command, unknown, args),
        // Our `delete` takes only files, so suggest the equivalent of a kubectl-style `delete KIND NAME`.
        ErrorKind::UnknownArgument if path == "delete" && !unknown.starts_with('-') => {
            tip_for_command(root, "", root, "delete", args)
        }
        ErrorKind::UnknownArgument => tip_for_option(&path, unknown, command),
        // An option may have the name of one of Compose's, but another meaning.
        ErrorKind::ValueValidation => compose::tip_for_option(&path, unknown),
        _ => find_tip(CONFLICT_TIPS, &path, unknown).or_else(|| find_tip(CONFLICT_TIPS, "", unknown)),
    };
    for kind in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg, ContextKind::Suggested] {
        error.remove(kind);
    }
    if let Some(tip) = tip {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// The command that the words before `unknown` select, and its path: `service update`.
fn command_before<'a>(unknown: &str, root: &'a Command, args: &[OsString]) -> (String, &'a Command) {
    let mut path = Vec::new();
    let mut command = root;
    let before = args.iter().skip(1).map(|word| word.to_string_lossy());
    for word in before.take_while(|word| word.split('=').next() != Some(unknown)) {
        if let Some(next) = command.find_subcommand(&*word) {
            path.push(next.get_name());
            command = next;
        }
    }
    (path.join(" "), command)
}

/// Docker command groups whose subcommands get the same tips as the top-level commands of the same name.
const DOCKER_GROUPS: [&str; 2] = ["compose", "container"];

fn tip_for_command(
    root: &Command,
    path: &str,
    command: &Command,
    unknown: &str,
    args: &[OsString],
) -> Option<String> {
    let next = args.iter().skip(1).skip_while(|word| *word != unknown).nth(1);
    let next = next.map(|word| word.to_string_lossy()).unwrap_or_default();
    let tip = |group: &str, word: &str| find_tip(COMMAND_TIPS, group, word);
    if path.is_empty() {
        // kubectl also accepts `pod/NAME` for `pod NAME`.
        let tip = find_tip(KUBECTL_TIPS, unknown, next.split('/').next().unwrap_or_default())
            .or_else(|| elsewhere::suggest_reversed(root, unknown, &next))
            .or_else(|| DOCKER_GROUPS.contains(&unknown).then(|| tip("", &next)).flatten())
            .or_else(|| tip("", unknown))
            .or_else(|| tip("", elsewhere::canonical_name(unknown)));
        let is_harmless = !NEVER_SUGGESTED.contains(&elsewhere::canonical_name(unknown));
        return tip
            .or_else(|| suggest_typo(command, unknown))
            .or_else(|| is_harmless.then(|| elsewhere::synonym_in_group(root, unknown)).flatten())
            .or_else(|| elsewhere::suggest_in_groups(root, unknown));
    }
    tip(path, unknown)
        .or_else(|| compose::tip_for_command(unknown).filter(|_| path == "compose"))
        .or_else(|| elsewhere::synonym_in_group(command, unknown))
        .or_else(|| tip(path, elsewhere::canonical_name(unknown)))
        .or_else(|| tip("", unknown))
        .or_else(|| suggest_typo(command, unknown))
        .or_else(|| elsewhere::suggest_top_level(root, path, unknown))
}

/// Suggests the command that was probably mistyped.
fn suggest_typo(command: &Command, unknown: &str) -> Option<String> {
    let known = command.get_subcommands().filter(|known| !known.is_hide_set()).map(Command::get_name);
    let mut known = known.filter(|known| !NEVER_SUGGESTED.contains(known));
    Some(format!("did you mean `{}`?", known.find(|known| is_typo(unknown, known))?))
}

fn tip_for_option(path: &str, unknown: &str, command: &Command) -> Option<String> {
    if let Some(tip) = compose::tip_for_option(path, unknown) {
        return Some(tip);
    }
    let known = |name: &str| command.get_arguments().any(|known| known.get_long() == Some(name));
    let Some(name) = unknown.strip_prefix("--").or_else(|| unknown.strip_prefix('-')) else {
        let tip = || known("filter").then(|| format!("`--filter name={unknown}` selects by name"));
        return find_tip(OPTION_TIPS, path, unknown).or_else(tip);
    };
    if known(&format!("{name}-add")) {
        return Some(format!("`--{name}-add` adds one, and `--{name}-rm` removes one"));
    }
    let path = if path.is_empty() { "rswarm" } else { path };
    let group = path.split(' ').next().unwrap_or_default();
    let mut names = command.get_arguments().filter(|known| !known.is_hide_set()).filter_map(Arg::get_long);
    find_tip(OPTION_TIPS, path, unknown)
        .or_else(|| find_tip(OPTION_TIPS, group, unknown))
        .or_else(|| find_tip(OPTION_TIPS, "", unknown).filter(|tip| is_applicable(tip, command)))
        .or_else(|| Some(format!("did you mean `--{}`?", names.find(|known| is_typo(name, known))?)))
}

/// Whether the command has all the options that a generic tip mentions.
fn is_applicable(tip: &str, command: &Command) -> bool {
    let named = tip.split('`').skip(1).step_by(2).filter_map(|code| code.strip_prefix("--"));
    let names: Vec<&str> = command.get_arguments().filter_map(Arg::get_long).collect();
    // Match by prefix, so that `--mount-add` of `service update` counts as `--mount`.
    let has_option = |named: &str| names.iter().any(|name| name.starts_with(named));
    named.filter_map(|code| code.split([' ', '=']).next()).all(has_option)
}

/// Parses a table of tips. Each row has a command or group, the words that can follow it, and the tip.
fn parse_tip_table(
    table: &'static str,
) -> impl Iterator<Item = (&'static str, Vec<&'static str>, &'static str)> {
    table.lines().filter_map(|line| {
        let (path, rest) = line.split_once(" | ")?;
        let (args, tip) = rest.split_once(" | ")?;
        Some((if path == "*" { "" } else { path }, args.split(' ').collect(), tip))
    })
}

/// Looks up the tip for `word` when it follows the command `path`.
fn find_tip(table: &'static str, path: &str, word: &str) -> Option<String> {
    let row = parse_tip_table(table).find(|(command, args, _)| *command == path && args.contains(&word));
    row.map(|(_, _, tip)| tip.to_owned())
}

/// Whether the words differ by one insertion, deletion, substitution or adjacent transposition (Damerau-Levenshtein
/// distance 1). Two-letter words are too similar for this test.
fn is_typo(one: &str, other: &str) -> bool {
    if one.len() <= 2 {
        return false;
    }
    let one = one.as_bytes();
    let other = other.as_bytes();
    let begin = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    let one = &one[begin..];
    let other = &other[begin..];
    let end = one.iter().rev().zip(other.iter().rev()).take_while(|(a, b)| a == b).count();
    match (&one[..one.len() - end], &other[..other.len() - end]) {
        ([], [_]) | ([_], []) | ([_], [_]) => true,
        ([a, b], [c, d]) => (a, b) == (d, c),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use expect_test::expect;

    #[derive(Debug, Parser)]
    #[command(name = "rswarm")]
    struct Program {
        #[arg(long, global = true)]
        socket: Option<String>,
        #[command(subcommand)]
        command: crate::Command,
    }

    fn parsed(line: &str) -> Result<Program, Error> {
        crate::parser::parse(rswarm_formats::short::split(line).expect(line).into_iter().map(OsString::from))
    }

    fn tip(line: &str) -> String {
        let error = parsed(line).expect_err(line).to_string();
        let tip = error.lines().find_map(|line| line.trim().strip_prefix("tip: "));
        tip.unwrap_or("none").to_owned()
    }

    #[test]
    fn no_tip_names_a_command_that_merely_looks_alike() {
        let lines = [
            "rswarm service stop web",
            "rswarm secret create --driver vault key",
            "rswarm compose push",
            "rswarm network prune",
            "rswarm servise ls",
            "rswarm leav",
            "rswarm frobnicate",
            "rswarm service update --env A=1 web",
            "rswarm service update --replica 2 web",
            "rswarm service create --secret-add s nginx",
            "rswarm service ls --formt json",
            "rswarm service create --replicas some nginx",
            "rswarm run -d --rm nginx",
            "rswarm run --privileged nginx",
        ];
        let report: String = lines.iter().map(|line| format!("{line}\n    {}\n", tip(line))).collect();
        expect![[r#"
            rswarm service stop web
                `rswarm service scale SERVICE=0` stops the tasks of a service, and `rswarm service rm SERVICE` removes it too
            rswarm secret create --driver vault key
                plugins are not supported; `rswarm secret create NAME FILE` stores a file
            rswarm compose push
                use `rswarm compose build --push`
            rswarm network prune
                `rswarm network rm NETWORK` removes a network, unless a service has joined it
            rswarm servise ls
                did you mean `service`?
            rswarm leav
                none
            rswarm frobnicate
                none
            rswarm service update --env A=1 web
                `--env-add` adds one, and `--env-rm` removes one
            rswarm service update --replica 2 web
                did you mean `--replicas`?
            rswarm service create --secret-add s nginx
                these change an existing service; a new one has `--secret SECRET` and `--config CONFIG`
            rswarm service ls --formt json
                did you mean `--format`?
            rswarm service create --replicas some nginx
                expected an integer, such as 3
            rswarm run -d --rm nginx
                a detached container stays until `rswarm service rm ID`, so that its output and its exit code can be read
            rswarm run --privileged nginx
                grant only what the container needs: `--cap-add NET_ADMIN`, `--device /dev/fuse`; a Compose file can set `privileged: true`
        "#]]
        .assert_eq(&report);
    }

    #[test]
    fn a_command_is_suggested_for_its_synonyms() {
        for (line, report) in [
            ("rswarm service delete web", "did you mean `rm`"),
            ("rswarm service show web", "did you mean `inspect`"),
            ("rswarm secret edit key", "did you mean `update`"),
            ("rswarm delete service web", "did you mean `service rm`"),
            ("rswarm get nodes", "did you mean `node ls`"),
            ("rswarm describe node n1", "did you mean `node inspect`"),
            ("rswarm tasks", "did you mean `ps`"),
            ("rswarm rebalance web", "did you mean `service rebalance`"),
            ("rswarm rollback web", "did you mean `service rollback`, `sync rollback` or `stack rollback`"),
            ("rswarm service top web", "use `rswarm top`, without `service`"),
            ("rswarm node add n2", "`rswarm join-token worker` prints"),
            ("rswarm stack show shop", "`rswarm stack services STACK`"),
            ("rswarm context show", "`rswarm context ls`"),
            // The commands with these names would do more than the user intended.
            ("rswarm node leave n1", "none"),
            ("rswarm service down web", "none"),
        ] {
            assert!(tip(line).starts_with(report), "{line}: {}", tip(line));
        }
        let lists = tip("rswarm ls");
        let updates = tip("rswarm edit web");
        assert!(lists.contains("`service ls`") && lists.contains("`node ls`"), "{lists}");
        assert!(updates.contains("`service update`") && !updates.contains("`update`"), "{updates}");
    }

    #[test]
    fn kubectl_habits_get_a_tip_with_the_equivalent() {
        for (line, expected) in [
            ("rswarm get pods -o wide", "`rswarm service ps SERVICE`"),
            ("rswarm get deployments", "`rswarm service ls`"),
            ("rswarm describe pods web.1", "`rswarm why TASK`"),
            ("rswarm describe pod/web.1", "`rswarm why TASK`"),
            ("rswarm cluster-info", "`rswarm status`"),
            ("rswarm rollout status deploy/web", "`rswarm service ps SERVICE`"),
            ("rswarm rollout undo deploy/web", "`rswarm service rollback SERVICE`"),
            ("rswarm service ls -o json", "`--format json`"),
            ("rswarm service ps -w web", "`rswarm dashboard`"),
            ("rswarm logs --previous web", "`rswarm logs TASK_ID`"),
            ("rswarm scale --replicas=3 web", "`rswarm service scale SERVICE=3`"),
            ("rswarm service create --schedule @daily alpine", "`rswarm cron create"),
        ] {
            assert!(tip(line).contains(expected), "{line}: {}", tip(line));
        }
    }

    #[test]
    fn a_tip_about_an_option_fits_the_command() {
        for (line, report) in [
            ("rswarm -c x service ls", "select another daemon"),
            ("rswarm network inspect -v back", "`rswarm service inspect SERVICE`"),
            (
                "rswarm image inspect --platform linux/arm64 nginx",
                "`rswarm image pull --platform linux/arm64 NAME`",
            ),
            ("rswarm update --cpus 2 web.1", "`rswarm service update --limit-cpu 1.5 SERVICE`"),
            ("rswarm service update --memory 1g web", "use `--limit-memory 512m`"),
            ("rswarm volume ls -m", "none"),
            ("rswarm top web.1 aux", "the columns are those of `ps -ef`"),
            ("rswarm service ls web", "`--filter name=web` selects by name"),
            (
                "rswarm network create --subnet 10.1.0.0/24 --subnet 10.2.0.0/24 a",
                "a network has only one subnet",
            ),
        ] {
            assert!(tip(line).starts_with(report), "{line}: {}", tip(line));
        }
    }

    #[test]
    fn every_suggested_command_is_valid() {
        let tables = [COMMAND_TIPS, KUBECTL_TIPS, OPTION_TIPS, CONFLICT_TIPS];
        let lines = tables.iter().flat_map(|table| table.lines()).filter(|line| !line.starts_with('#'));
        assert_eq!(tables.into_iter().flat_map(parse_tip_table).count(), lines.count(), "a line is no row");
        for (_, _, tip) in tables.into_iter().flat_map(parse_tip_table) {
            for code in tip.split('`').skip(1).step_by(2) {
                let lines = match code.strip_prefix("--") {
                    None if code.starts_with("rswarm ") => vec![code.to_owned()],
                    None => continue,
                    Some(_) => {
                        ["run", "service create", "service update", "network create", "init", "status"]
                            .map(|command| match command {
                                "init" | "status" => format!("rswarm {command} {code}"),
                                _ => format!("rswarm {command} {code} NAME"),
                            })
                            .to_vec()
                    }
                };
                assert!(lines.iter().any(|line| parsed(line).is_ok()), "`{code}` in: {tip}");
            }
        }
    }

    #[test]
    fn every_alternative_to_a_compose_command_is_valid() {
        let spans = compose::refusals().flat_map(|refusal| refusal.alternative.split('`'));
        for line in spans.filter(|span| span.starts_with("rswarm ")) {
            parsed(line).expect(line);
        }
    }

    #[test]
    fn tips_do_not_shadow_real_commands() {
        let root = <Program as clap::CommandFactory>::command();
        for (group, args, _) in parse_tip_table(COMMAND_TIPS) {
            let group = if group.is_empty() { &root } else { root.find_subcommand(group).expect(group) };
            for word in args {
                assert!(group.find_subcommand(word).is_none(), "{word} exists now; remove its tip");
            }
        }
    }

    #[test]
    fn a_typo_differs_by_one_letter() {
        for (typed, intended) in
            [("servce", "service"), ("sservice", "service"), ("nose", "node"), ("lgos", "logs")]
        {
            assert!(is_typo(typed, intended), "{typed}");
        }
        for (typed, other) in
            [("save", "leave"), ("kill", "drill"), ("ls", "ps"), ("node", "node"), ("a", "é"), ("", "ab")]
        {
            assert!(!is_typo(typed, other), "{typed}");
        }
    }
}
