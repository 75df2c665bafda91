//! Replaces `linux.rs` on other operating systems, where the binary is only a client. Commands that need Linux fail
//! with an explanation.

use clap::{Args, Subcommand};
use rswarm_cli::start::linux_required_error;
use rswarm_proto::v1::MachineChecks;
use std::ffi::OsString;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::ExitCode;

#[derive(Debug, Subcommand)]
pub enum LocalCommand {
    Lab(Unavailable),
    Bench(Unavailable),
    Sim(Unavailable),
    Drill(Unavailable),
    Daemon(Unavailable),
    PrepareShutdown(Unavailable),
}

/// Only available on Linux
#[derive(Debug, Args)]
pub struct Unavailable {
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Always returns `None`, because the client-only build is never started as an internal subprocess.
pub fn dispatch() -> Option<ExitCode> {
    None
}

pub fn run_locally(_: LocalCommand, _socket: PathBuf) -> ExitCode {
    rswarm_cli::exit_with(&anyhow::anyhow!("this command needs Linux; run it on a node"))
}

pub fn check_without_daemon(_: String) -> Pin<Box<dyn Future<Output = anyhow::Result<MachineChecks>>>> {
    Box::pin(async { Err(linux_required_error()) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::FromArgMatches as _;

    #[tokio::test]
    async fn commands_that_need_linux_fail_with_any_arguments() {
        assert_eq!(dispatch(), None);
        let root = LocalCommand::augment_subcommands(clap::Command::new("rswarm"));
        let matches = root.try_get_matches_from(["rswarm", "lab", "up", "--demo"]).unwrap();
        let command = LocalCommand::from_arg_matches(&matches).unwrap();
        assert_eq!(run_locally(command, PathBuf::new()), ExitCode::FAILURE);
        assert!(check_without_daemon(String::new()).await.unwrap_err().to_string().contains("Linux"));
    }
}
