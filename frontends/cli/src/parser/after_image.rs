//! Finds rswarm's own options after the image. Docker would pass them to the container, but scripts for 0.1.0 may rely
//! on rswarm applying them.

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

/// A warning if an option follows the image of a command that also takes arguments for the container.
pub(super) fn warning(command: &Command, matches: &ArgMatches) -> Option<String> {
    if let Some((name, matches)) = matches.subcommand() {
        return warning(command.find_subcommand(name)?, matches);
    }
    command.get_positionals().find(|arg| arg.is_trailing_var_arg_set())?;
    command.get_positionals().find(|arg| arg.get_id() == "image")?;
    let image_index = matches.index_of("image")?;
    let option = command.get_arguments().filter(|arg| !arg.is_global_set()).find_map(|arg| {
        let id = arg.get_id().as_str();
        let is_late = matches.value_source(id) == Some(ValueSource::CommandLine)
            && matches.indices_of(id)?.any(|index| index > image_index);
        arg.get_long().filter(|_| is_late)
    })?;
    Some(format!(
        "--{option} follows the image, but rswarm applies it as its own option; to pass it to the container, put `--` \
         after the image"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Arg;

    #[test]
    fn only_options_that_docker_would_pass_to_the_container_get_a_warning() {
        let command = Command::new("create").args([
            Arg::new("image"),
            Arg::new("args").num_args(0..).trailing_var_arg(true).allow_hyphen_values(true),
            Arg::new("ports").short('p').long("publish"),
        ]);
        for (line, warns) in [
            ("x cache -p 1", true),
            ("x -p 1 cache", false),
            ("x cache -- -p 1", false),
            ("x cache sh -p 1", false),
        ] {
            let matches = command.clone().get_matches_from(line.split(' '));
            assert_eq!(warning(&command, &matches).is_some(), warns, "{line}");
        }
    }
}
