//! The commands `rswarm lab`, `rswarm drill` and `rswarm sim`.

pub mod drill;
pub mod lab;
pub mod sim;

/// Parses the arguments of one command.
#[cfg(test)]
fn arguments<A: clap::Args>(
    args: impl IntoIterator<Item = impl Into<std::ffi::OsString> + Clone>,
) -> Result<A, clap::Error> {
    A::from_arg_matches(&A::augment_args(clap::Command::new("rswarm")).try_get_matches_from(args)?)
}
