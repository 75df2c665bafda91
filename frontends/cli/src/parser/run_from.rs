//! `run --from SERVICE` has no IMAGE, which is otherwise the first positional argument.

use clap::{Arg, Command};
use std::ffi::OsString;

/// Removes the positional IMAGE if the command line is a `run --from`, so that its first word starts the command.
pub fn without_image_if_derived(root: Command, args: &[OsString]) -> Command {
    let has_word = args.iter().any(|word| word.as_encoded_bytes().starts_with(b"--from"));
    if !has_word || root.find_subcommand("run").is_none() {
        return root;
    }
    let hide =
        |image: Arg| image.long("image").required(false).default_value("").conflicts_with("from").hide(true);
    let adapted = root.clone().mut_subcommand("run", |run| {
        run.mut_arg("image", hide).mut_arg("args", |args| args.allow_hyphen_values(false))
    });

    let matches = adapted.clone().ignore_errors(true).try_get_matches_from(args).ok();
    let run = matches.as_ref().and_then(|matches| matches.subcommand_matches("run"));
    if run.is_some_and(|run| run.contains_id("from")) { adapted } else { root }
}
