//! Aliases for commands that Docker or kubectl name differently: `docker images` is `rswarm image ls`.

use clap::{Arg, Command};
use std::ffi::OsString;

/// Command aliases and their expansions. Docker's `container` commands map to the commands for this node's tasks.
pub const ALIASES: &[(&str, &str)] = &[
    ("builder build", "build"),
    ("buildx build", "build"),
    ("buildx du", "builder du"),
    ("buildx prune", "builder prune"),
    ("compose config", "stack config"),
    ("compose down", "down"),
    ("compose ls", "stack ls"),
    ("compose restart", "restart --in-project"),
    ("compose up", "up"),
    ("compose version", "version"),
    ("container attach", "attach"),
    ("container commit", "commit"),
    ("container cp", "cp"),
    ("container exec", "exec"),
    ("container inspect", "inspect"),
    ("container kill", "kill"),
    ("container list", "ps"),
    ("container logs", "logs"),
    ("container ls", "ps"),
    ("container pause", "pause"),
    ("container ps", "ps"),
    ("container run", "run"),
    ("container stats", "stats"),
    ("container stop", "stop"),
    ("container top", "top"),
    ("container unpause", "unpause"),
    ("cordon", "node update --availability pause"),
    ("demote", "node demote"),
    ("deploy", "stack deploy"),
    ("drain", "node update --availability drain"),
    ("history", "image history"),
    ("image build", "build"),
    ("images", "image ls"),
    ("info", "status"),
    ("load", "image load"),
    ("node cordon", "node update --availability pause"),
    ("node drain", "node update --availability drain"),
    ("node uncordon", "node update --availability active"),
    ("nodes", "node ls"),
    ("promote", "node promote"),
    ("pull", "image pull"),
    ("push", "image push"),
    ("rmi", "image rm"),
    ("save", "image save"),
    ("scale", "service scale"),
    ("service exec", "exec"),
    ("service restart", "service update --force"),
    ("service why", "why"),
    ("services", "service ls"),
    ("swarm ca", "ca"),
    ("swarm init", "init"),
    ("swarm join", "join"),
    ("swarm join-token", "join-token"),
    ("swarm leave", "leave"),
    ("swarm unlock", "unlock"),
    ("swarm unlock-key", "unlock-key"),
    ("swarm update", "update"),
    ("system events", "events"),
    ("system info", "status"),
    ("tag", "image tag"),
    ("uncordon", "node update --availability active"),
];

/// The options with a value that `docker compose` accepts before its subcommand.
const COMPOSE_OPTIONS: [&str; 10] = [
    "--ansi",
    "--env-file",
    "--file",
    "--parallel",
    "--profile",
    "--progress",
    "--project-directory",
    "--project-name",
    "-f",
    "-p",
];

/// Moves the options between `compose` and its subcommand to after the subcommand, if the subcommand is an alias.
fn move_compose_options(args: &mut [OsString], compose: usize) {
    let mut command = compose + 1;
    while let Some(option) = args.get(command).filter(|word| word.as_encoded_bytes().starts_with(b"-")) {
        command += 1 + usize::from(COMPOSE_OPTIONS.iter().any(|candidate| option == candidate));
    }
    let is_renamed = |word: &OsString| {
        ALIASES.iter().any(|(name, _)| name.strip_prefix("compose ").is_some_and(|name| word == name))
    };
    if args.get(command).is_some_and(is_renamed) {
        args[compose + 1..=command].rotate_right(1);
    }
}

/// Expands an alias. `help` becomes `--help`, which every command has.
pub fn expand_alias(root: &Command, mut args: Vec<OsString>) -> Vec<OsString> {
    if args.len() == 2 && args[1] == "-v" {
        args[1] = "--version".into();
    }
    let Some(at) = command_position(root, &args) else { return args };
    if args[at] == "help" {
        args.remove(at);
        args.push("--help".into());
        return expand_alias(root, args);
    }
    if args[at] == "compose" {
        move_compose_options(&mut args, at);
    }
    for (alias, replacement) in ALIASES {
        let count = alias.split(' ').count();
        let input = args.iter().skip(at).take(count);
        if input.eq(alias.split(' ')) {
            drop(args.splice(at..at + count, replacement.split(' ').map(OsString::from)));
            break;
        }
    }
    args
}

/// The position of the command: the first argument that is neither a global option nor its value.
fn command_position(root: &Command, args: &[OsString]) -> Option<usize> {
    let has_value = |arg: &Arg, word: &str| {
        let is_long = arg.get_long().is_some_and(|name| word.strip_prefix("--") == Some(name));
        let is_short = arg.get_short().is_some_and(|letter| word.chars().eq(['-', letter]));
        arg.get_action().takes_values() && (is_long || is_short)
    };
    let mut at = 1;
    loop {
        let word = args.get(at)?.to_string_lossy();
        if !word.starts_with('-') {
            return Some(at);
        }
        at += 1 + usize::from(root.get_arguments().any(|arg| has_value(arg, &word)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[derive(clap::Parser)]
    struct Program {
        #[arg(long, global = true)]
        socket: Option<String>,
        #[command(subcommand)]
        command: crate::Command,
    }

    #[test]
    fn docker_command_names_are_accepted_as_aliases() {
        let root = Program::command();
        let known = |path: &str| {
            let mut names = path.split(' ').take_while(|word| !word.starts_with('-'));
            names.try_fold(&root, |command, name| command.find_subcommand(name)).is_some()
        };
        for (alias, ours) in ALIASES {
            assert!(known(ours), "{ours}");
            assert!(!known(alias), "{alias} has become a command of its own");
        }
    }

    #[test]
    fn only_the_command_is_translated() {
        let translated = |line: &str| {
            let args = expand_alias(&Program::command(), line.split(' ').map(OsString::from).collect());
            args.join(std::ffi::OsStr::new(" ")).into_string().expect("text")
        };
        for (typed, expected) in [
            ("rswarm images", "rswarm image ls"),
            ("rswarm --socket images swarm init --name save", "rswarm --socket images init --name save"),
            ("rswarm --socket=s load -i a", "rswarm --socket=s image load -i a"),
            ("rswarm help images", "rswarm image ls --help"),
            ("rswarm run info", "rswarm run info"),
            ("rswarm swarm", "rswarm swarm"),
            ("rswarm compose up -d", "rswarm up -d"),
            ("rswarm compose -f a --profile=b -p up up -d", "rswarm up -f a --profile=b -p up -d"),
            ("rswarm compose -f a logs -f", "rswarm compose -f a logs -f"),
            ("rswarm compose -f a", "rswarm compose -f a"),
            ("rswarm deploy -c a b", "rswarm stack deploy -c a b"),
            ("rswarm scale -d web=3", "rswarm service scale -d web=3"),
            ("rswarm node drain n2", "rswarm node update --availability drain n2"),
            ("rswarm cordon n2", "rswarm node update --availability pause n2"),
            ("rswarm node uncordon n2", "rswarm node update --availability active n2"),
            ("rswarm node rm drain", "rswarm node rm drain"),
            ("rswarm service restart web", "rswarm service update --force web"),
            ("rswarm -v", "rswarm --version"),
            ("rswarm", "rswarm"),
        ] {
            assert_eq!(translated(typed), expected);
        }
    }
}
