//! The `rswarm` binary: dispatches all commands, including those that run a component in this process.

#[cfg(any(test, not(target_os = "linux")))]
mod client_only;
#[cfg(target_os = "linux")]
mod daemon;
#[cfg(test)]
mod documentation;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "linux")]
mod memory;
#[cfg(target_os = "linux")]
mod prepare_shutdown;
#[cfg(target_os = "linux")]
mod reference;

use clap::{CommandFactory, Parser, Subcommand};
#[cfg(not(target_os = "linux"))]
use client_only as platform;
#[cfg(target_os = "linux")]
use linux as platform;
use platform::{LocalCommand, check_without_daemon, run_locally};
use rswarm_cli::context::Context;
use rswarm_cli::remote::DaemonSelector;
use rswarm_cli::run_with_daemon;
use std::process::ExitCode;

/// Run containers on a cluster of Linux machines
#[derive(Debug, Parser)]
#[command(name = "rswarm", version, disable_help_subcommand = true, arg_required_else_help = true)]
struct Cli {
    #[command(flatten)]
    selector: DaemonSelector,
    /// Allow stale reads: the manager serves `ls`, `ps` and `inspect` from its local state, which works without a
    /// leader. The age of the state is printed as well
    #[arg(long, global = true, help_heading = "Global options")]
    stale: bool,
    /// Command to run
    #[command(subcommand)]
    command: Command,
}

/// All commands.
#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "only one value is ever created")]
enum Command {
    #[command(flatten)]
    WithDaemon(rswarm_cli::Command),
    Ui(rswarm_ui::Ui),
    #[command(flatten)]
    Local(LocalCommand),
}

fn main() -> ExitCode {
    rswarm_proto::build_commit::set(env!("RSWARM_BUILD_COMMIT"));
    if let Some(code) = platform::dispatch() {
        return code;
    }
    let parsed = rswarm_cli::parser::parse(std::env::args_os());
    run(parsed.unwrap_or_else(|error| error.exit())).unwrap_or_else(|error| rswarm_cli::exit_with(&error))
}

fn run(Cli { selector, stale, command }: Cli) -> anyhow::Result<ExitCode> {
    let context = |address| Context::with_stdio(address, stale, Cli::command, check_without_daemon);
    Ok(match command {
        Command::WithDaemon(command) => run_with_daemon(command, context(selector.resolve()?)),
        Command::Ui(ui) => ui.run(context(selector.resolve()?)),
        Command::Local(command) => run_locally(command, selector.local_socket()?),
    })
}
