//! Parses the command line, accepting Docker's command names and flag values such as `--detach=false`.
//!
//! Returns a command, or a user-facing error with custom suggestions.

mod after_image;
mod flags;
pub mod help;
mod names;
mod run_from;
mod tips;

pub use names::{ALIASES, expand_alias};

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::error::Error;
use clap::{Command, Parser};
use std::ffi::OsString;
use std::io::Write as _;

/// Parses the arguments. The first is the binary name.
///
/// # Errors
/// A user-facing message: the usage error, or the requested help.
pub fn parse<P: Parser>(args: impl IntoIterator<Item = OsString>) -> Result<P, Error> {
    let args: Vec<OsString> = args.into_iter().collect();
    if args.len() == 2 && args[1] == "help" {
        let help = P::command().try_get_matches_from([&*args[0], "--help".as_ref()]);
        return Err(help.expect_err("--help always returns an error"));
    }
    let mut root = P::command();
    let args = expand_alias(&root, args);
    root = flags::with_optional_bool_values(help::with_help_text(root), &args);
    root = run_from::without_image_if_derived(root, &args);
    let matches = root.try_get_matches_from_mut(&args);
    let parsed = matches.and_then(|mut matches| {
        if let Some(warning) = after_image::warning(&root, &matches) {
            let _ = writeln!(std::io::stderr(), "Warning: {warning}");
        }
        P::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut root))
    });
    // Freeing the definitions of all commands takes longer than parsing, and a process parses only once.
    std::mem::forget(root);
    parsed.map_err(|error| {
        let base_command = help::with_help_text(P::command());
        tips::replace(without_flag_values(error, &base_command, &args), &base_command, &args)
    })
}

/// A clap value parser for a model enum, given its variants and a function that names them.
pub(crate) fn one_of<T: Copy + Send + Sync>(
    choices: &'static [T],
    name: fn(T) -> &'static str,
) -> impl TypedValueParser<Value = T> {
    PossibleValuesParser::new(choices.iter().copied().map(name)).try_map(move |text| {
        choices.iter().copied().find(|value| name(*value) == text).ok_or("unknown value")
    })
}

/// Regenerates the error or help without flag values, which would show as `--detach[=<DETACH>]`.
fn without_flag_values(error: Error, root: &Command, args: &[OsString]) -> Error {
    let base_error = root.clone().try_get_matches_from(args).err();
    base_error.filter(|base_error| base_error.kind() == error.kind()).unwrap_or(error)
}

/// Parses the arguments of one command, for its tests. The first is the command name.
#[cfg(test)]
pub(crate) fn arguments<A: clap::Args>(
    args: impl IntoIterator<Item = impl Into<OsString> + Clone>,
) -> Result<A, Error> {
    let mut matches = A::augment_args(Command::new("rswarm")).try_get_matches_from(args)?;
    A::from_arg_matches_mut(&mut matches)
}
