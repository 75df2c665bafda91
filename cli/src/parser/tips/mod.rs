//! The tips below an error about an unknown command or option.
//!
//! They come from tables, because the parser's own tips are the words that look most alike: `status` for
//! `start`. A word for a command that stands elsewhere leads there. A word with a single slip is corrected, unless
//! the command behind it would change the membership of this machine.

mod elsewhere;

use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use clap::{Arg, Command};
use std::error::Error as _;
use std::ffi::OsString;

const COMMANDS: &str = include_str!("commands.txt");
const OPTIONS: &str = include_str!("options.txt");
const CONFLICTS: &str = include_str!("conflicts.txt");

/// Commands that are never the correction of another word.
const NEVER_MEANT: [&str; 6] = ["down", "drill", "leave", "rejoin", "restore", "update"];

/// Replaces the parser's tips by ours.
pub fn replace(mut error: Error, program: &Command, words: &[OsString]) -> Error {
    if error.source().is_some_and(|cause| cause.to_string().contains("invalid digit")) {
        let tip = "write a whole number, such as 3";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        return error;
    }
    let unknown = match error.kind() {
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument | ErrorKind::ArgumentConflict => error.get(ContextKind::InvalidArg),
        _ => return error,
    };
    let Some(ContextValue::String(unknown)) = unknown else { return error };
    // Of an option that excludes another, the value's description follows.
    let unknown = unknown.split(' ').next().unwrap_or_default();
    let (path, command) = command_before(unknown, program, words);
    let tip = match error.kind() {
        ErrorKind::InvalidSubcommand => of_command(program, &path, command, unknown, words),
        ErrorKind::UnknownArgument => of_option(&path, unknown, command),
        _ => listed(CONFLICTS, &path, unknown).or_else(|| listed(CONFLICTS, "", unknown)),
    };
    for kind in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg, ContextKind::Suggested] {
        error.remove(kind);
    }
    if let Some(tip) = tip {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// The command that the words before `unknown` lead to, and its path: `service update`.
fn command_before<'a>(unknown: &str, program: &'a Command, words: &[OsString]) -> (String, &'a Command) {
    let (mut path, mut command) = (Vec::new(), program);
    let before = words.iter().skip(1).map(|word| word.to_string_lossy());
    for word in before.take_while(|word| word.split('=').next() != Some(unknown)) {
        if let Some(next) = command.find_subcommand(&*word) {
            path.push(next.get_name());
            command = next;
        }
    }
    (path.join(" "), command)
}

/// Groups of Docker that do not exist here, and whose commands have the same tips without them.
const GROUPS: [&str; 2] = ["compose", "container"];

fn of_command(
    program: &Command,
    path: &str,
    command: &Command,
    unknown: &str,
    words: &[OsString],
) -> Option<String> {
    let next = words.iter().skip(1).skip_while(|word| *word != unknown).nth(1);
    let next = next.map(|word| word.to_string_lossy()).unwrap_or_default();
    let tip = |group: &str, word: &str| listed(COMMANDS, group, word);
    if path.is_empty() {
        let tip = elsewhere::reversed(program, unknown, &next)
            .or_else(|| GROUPS.contains(&unknown).then(|| tip("", &next)).flatten())
            .or_else(|| tip("", unknown))
            .or_else(|| tip("", elsewhere::usual(unknown)));
        let is_harmless = !NEVER_MEANT.contains(&elsewhere::usual(unknown));
        return tip
            .or_else(|| slip(command, unknown))
            .or_else(|| is_harmless.then(|| elsewhere::beside(program, unknown)).flatten())
            .or_else(|| elsewhere::below(program, unknown));
    }
    tip(path, unknown)
        .or_else(|| elsewhere::beside(command, unknown))
        .or_else(|| tip(path, elsewhere::usual(unknown)))
        .or_else(|| tip("", unknown))
        .or_else(|| slip(command, unknown))
        .or_else(|| elsewhere::above(program, path, unknown))
}

/// The command that was probably meant by a word with a slip.
fn slip(command: &Command, unknown: &str) -> Option<String> {
    let known = command.get_subcommands().filter(|known| !known.is_hide_set()).map(Command::get_name);
    let mut known = known.filter(|known| !NEVER_MEANT.contains(known));
    Some(format!("there is a command `{}`", known.find(|known| is_slip(unknown, known))?))
}

fn of_option(path: &str, unknown: &str, command: &Command) -> Option<String> {
    let known = |name: &str| command.get_arguments().any(|known| known.get_long() == Some(name));
    let Some(name) = unknown.strip_prefix("--").or_else(|| unknown.strip_prefix('-')) else {
        let tip = || known("filter").then(|| format!("`--filter name={unknown}` selects by name"));
        return listed(OPTIONS, path, unknown).or_else(tip);
    };
    if known(&format!("{name}-add")) {
        return Some(format!("`--{name}-add` adds one, and `--{name}-rm` removes one"));
    }
    let path = if path.is_empty() { "rswarm" } else { path };
    let group = path.split(' ').next().unwrap_or_default();
    let mut names = command.get_arguments().filter(|known| !known.is_hide_set()).filter_map(Arg::get_long);
    listed(OPTIONS, path, unknown)
        .or_else(|| listed(OPTIONS, group, unknown))
        .or_else(|| listed(OPTIONS, "", unknown).filter(|tip| fits(tip, command)))
        .or_else(|| Some(format!("there is an option `--{}`", names.find(|known| is_slip(name, known))?)))
}

/// Whether the command has the options that a tip for any command names.
fn fits(tip: &str, command: &Command) -> bool {
    let named = tip.split('`').skip(1).step_by(2).filter_map(|code| code.strip_prefix("--"));
    let names: Vec<&str> = command.get_arguments().filter_map(Arg::get_long).collect();
    // `service update` has `--mount-add` for `--mount`.
    let has = |named: &str| names.iter().any(|name| name.starts_with(named));
    named.filter_map(|code| code.split([' ', '=']).next()).all(has)
}

/// The rows of a table: a command or a group, words after it, and the tip.
fn rows(table: &'static str) -> impl Iterator<Item = (&'static str, Vec<&'static str>, &'static str)> {
    table.lines().filter_map(|line| {
        let (path, rest) = line.split_once(" | ")?;
        let (words, tip) = rest.split_once(" | ")?;
        Some((if path == "*" { "" } else { path }, words.split(' ').collect(), tip))
    })
}

/// The tip for a word after a command.
fn listed(table: &'static str, path: &str, word: &str) -> Option<String> {
    let row = rows(table).find(|(command, words, _)| *command == path && words.contains(&word));
    row.map(|(_, _, tip)| tip.to_owned())
}

/// Whether one letter that was added, left out, replaced or exchanged with its neighbour makes one word the other.
/// Words of two letters are too much alike for that.
fn is_slip(one: &str, other: &str) -> bool {
    if one.len() <= 2 {
        return false;
    }
    let (one, other) = (one.as_bytes(), other.as_bytes());
    let begin = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    let (one, other) = (&one[begin..], &other[begin..]);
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
            "rswarm compose pull",
            "rswarm service restart web",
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
        let told: String = lines.iter().map(|line| format!("{line}\n    {}\n", tip(line))).collect();
        expect![[r"
            rswarm service stop web
                `rswarm service scale SERVICE=0` stops the tasks of a service, and `rswarm service rm SERVICE` removes it too
            rswarm secret create --driver vault key
                there are no plugins; `rswarm secret create NAME FILE` stores a file
            rswarm compose pull
                `rswarm up` looks for newer images, and nodes pull them
            rswarm service restart web
                `rswarm restart SERVICE` replaces the tasks of a service, one by one
            rswarm network prune
                `rswarm network rm NETWORK` removes a network, unless a service has joined it
            rswarm servise ls
                there is a command `service`
            rswarm leav
                none
            rswarm frobnicate
                none
            rswarm service update --env A=1 web
                `--env-add` adds one, and `--env-rm` removes one
            rswarm service update --replica 2 web
                there is an option `--replicas`
            rswarm service create --secret-add s nginx
                these change an existing service; a new one has `--secret SECRET` and `--config CONFIG`
            rswarm service ls --formt json
                there is an option `--format`
            rswarm service create --replicas some nginx
                write a whole number, such as 3
            rswarm run -d --rm nginx
                a detached container stays until `rswarm service rm ID`, so that its output and its exit code can be read
            rswarm run --privileged nginx
                name what the container needs: `--cap-add NET_ADMIN`, `--device /dev/fuse`; a Compose file can say `privileged: true`
        "]]
        .assert_eq(&told);
    }

    #[test]
    fn a_command_is_found_under_other_words() {
        for (line, told) in [
            ("rswarm service delete web", "there is a command `rm`"),
            ("rswarm service show web", "there is a command `inspect`"),
            ("rswarm secret edit key", "there is a command `update`"),
            ("rswarm delete service web", "there is a command `service rm`"),
            ("rswarm get nodes", "there is a command `node ls`"),
            ("rswarm describe node n1", "there is a command `node inspect`"),
            ("rswarm tasks", "there is a command `ps`"),
            ("rswarm scale web=3", "there is a command `service scale`"),
            ("rswarm rollback web", "there are commands `service rollback` and `stack rollback`"),
            ("rswarm service exec web sh", "`rswarm exec` stands without `service`"),
            ("rswarm node add n2", "`rswarm join-token worker` prints"),
            ("rswarm stack show shop", "`rswarm stack services STACK`"),
            ("rswarm context use default", "the docker command has contexts"),
            // The commands that are called so do more than was meant.
            ("rswarm node leave n1", "none"),
            ("rswarm service down web", "none"),
        ] {
            assert!(tip(line).starts_with(told), "{line}: {}", tip(line));
        }
        let (lists, updates) = (tip("rswarm ls"), tip("rswarm edit web"));
        assert!(lists.contains("`service ls`") && lists.contains("`node ls`"), "{lists}");
        assert!(updates.contains("`service update`") && !updates.contains("`update`"), "{updates}");
    }

    #[test]
    fn a_tip_about_an_option_fits_the_command() {
        for (line, told) in [
            ("rswarm -c x service ls", "another daemon is named by its socket"),
            ("rswarm network inspect -v back", "`rswarm service inspect SERVICE`"),
            (
                "rswarm image inspect --platform linux/arm64 nginx",
                "`rswarm image pull --platform linux/arm64 NAME`",
            ),
            ("rswarm update --cpus 2 web.1", "`rswarm service update --limit-cpu 1.5 SERVICE`"),
            ("rswarm service update --memory 1g web", "it is called `--limit-memory 512m`"),
            ("rswarm volume ls -m", "none"),
            ("rswarm top web.1 aux", "the columns are those of `ps -ef`"),
            ("rswarm service ls web", "`--filter name=web` selects by name"),
            ("rswarm network create --subnet 10.1.0.0/24 --subnet 10.2.0.0/24 a", "a network has one block"),
        ] {
            assert!(tip(line).starts_with(told), "{line}: {}", tip(line));
        }
    }

    #[test]
    fn every_command_in_a_tip_can_be_typed() {
        let tables = [COMMANDS, OPTIONS, CONFLICTS];
        let lines = tables.iter().flat_map(|table| table.lines()).filter(|line| !line.starts_with('#'));
        assert_eq!(tables.into_iter().flat_map(rows).count(), lines.count(), "a line is no row");
        for (_, _, tip) in tables.into_iter().flat_map(rows) {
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
    fn words_with_a_tip_are_no_commands() {
        let program = <Program as clap::CommandFactory>::command();
        for (group, words, _) in rows(COMMANDS) {
            let group =
                if group.is_empty() { &program } else { program.find_subcommand(group).expect(group) };
            for word in words {
                assert!(group.find_subcommand(word).is_none(), "{word} exists now; remove its tip");
            }
        }
    }

    #[test]
    fn a_slip_is_one_letter() {
        for (typed, meant) in
            [("servce", "service"), ("sservice", "service"), ("nose", "node"), ("lgos", "logs")]
        {
            assert!(is_slip(typed, meant), "{typed}");
        }
        for (typed, other) in
            [("save", "leave"), ("kill", "drill"), ("ls", "ps"), ("node", "node"), ("a", "é"), ("", "ab")]
        {
            assert!(!is_slip(typed, other), "{typed}");
        }
    }
}
