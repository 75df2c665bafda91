//! The `rswarm` binary: dispatches all commands, including those that run a component in this process.

mod daemon;
#[cfg(test)]
mod documentation;
mod memory;
mod prepare_shutdown;
mod reference;

use clap::{CommandFactory, Parser, Subcommand};
use rswarm::config::Flags;
use rswarm_bench as bench;
use rswarm_chaos::command::{drill, lab, sim};
use rswarm_cli::context::Context;
use rswarm_cli::remote::{DaemonSelector, dial_stdio};
use rswarm_cli::{run_with_daemon, run_without_daemon};
use rswarm_demo::Demo;
use std::path::PathBuf;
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

// The commands that always act on this machine.
#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "only one value is ever created")]
enum LocalCommand {
    /// Relay standard input and output to the daemon, for a client that connects over SSH
    #[command(hide = true)]
    DialStdio,
    Lab(lab::Command),
    Bench(bench::command::Command),
    Sim(sim::Command),
    Drill(drill::Command),
    #[command(hide = true)]
    BenchMember(bench::raft::member::MemberArgs),
    Daemon(Flags),
    PrepareShutdown(prepare_shutdown::PrepareShutdown),
    /// Run the demo service, as the image rswarm/demo does
    #[command(hide = true)]
    Demo(Demo),
    #[command(hide = true)]
    Reference(reference::Reference),
}

fn main() -> ExitCode {
    rswarm_containers::name_service::use_built_in();
    rswarm_proto::build_commit::set(env!("RSWARM_BUILD_COMMIT"));
    // This must run before any thread starts, because lab processes change namespaces, which requires a single thread.
    let dispatched = rswarm_chaos::lab::dispatch().or_else(rswarm::handover::dispatch);
    let dispatched = dispatched.or_else(rswarm_demo::stamp::dispatch).or_else(bench::exec::floor::dispatch);
    let dispatched = dispatched.or_else(rswarm::gateway::process::dispatch).or_else(bench::gateway::dispatch);
    if let Some(code) = dispatched.or_else(rswarm::systemd::dispatch).or_else(dial_stdio::run_if_named_docker)
    {
        return code;
    }
    let parsed = rswarm_cli::parser::parse(std::env::args_os());
    run(parsed.unwrap_or_else(|error| error.exit())).unwrap_or_else(|error| rswarm_cli::exit_with(&error))
}

fn run(Cli { selector, stale, command }: Cli) -> anyhow::Result<ExitCode> {
    let context =
        |address| Context::with_stdio(address, stale, Cli::command, rswarm::doctor::check_without_daemon);
    Ok(match command {
        Command::WithDaemon(command) => run_with_daemon(command, context(selector.resolve()?)),
        Command::Ui(ui) => ui.run(context(selector.resolve()?)),
        Command::Local(command) => run_locally(command, selector.local_socket()?),
    })
}

fn run_locally(command: LocalCommand, socket: PathBuf) -> ExitCode {
    match command {
        LocalCommand::DialStdio => dial_stdio::run(&socket),
        LocalCommand::Lab(lab) => run_without_daemon(|out| lab.run(daemon::validate_config, out)),
        LocalCommand::Drill(drill) => run_without_daemon(|out| drill.run(socket, out)),
        LocalCommand::Sim(sim) => run_without_daemon(|out| sim.run(out)),
        LocalCommand::Bench(bench) => run_without_daemon(|out| bench.run(out)),
        LocalCommand::BenchMember(member) => member.run(),
        LocalCommand::Daemon(flags) => daemon::run_in_foreground(flags, socket),
        LocalCommand::PrepareShutdown(command) => run_without_daemon(|out| command.run(socket, out)),
        LocalCommand::Demo(demo) => demo.run(),
        LocalCommand::Reference(reference) => run_without_daemon(|_| reference.run(Cli::command())),
    }
}
