//! `/rswarm` in the built-in image. It supports only the rswarm commands that make sense there.

use clap::{Parser, Subcommand};
use rswarm_demo::metrics::Metrics;
use rswarm_demo::{Demo, stamp};
use std::process::ExitCode;

/// The demo of rswarm
#[derive(Debug, Parser)]
#[command(name = "rswarm", version, disable_help_subcommand = true, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Demo(Demo),
    Metrics(Metrics),
    /// Print the version
    Version,
}

fn main() -> ExitCode {
    if let Some(code) = stamp::dispatch() {
        return code;
    }
    match Cli::parse().command {
        Command::Demo(demo) => demo.run(),
        Command::Metrics(metrics) => metrics.run(),
        Command::Version => {
            println!("Client:  {}\nDaemon:  not responding", env!("CARGO_PKG_VERSION"));
            ExitCode::SUCCESS
        }
    }
}
