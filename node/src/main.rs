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
use rswarm_cli::{run_with_daemon, run_without_daemon};
use rswarm_demo::Demo;
use std::path::PathBuf;
use std::process::ExitCode;

/// Run containers on a cluster of Linux machines
#[derive(Debug, Parser)]
#[command(name = "rswarm", version, disable_help_subcommand = true, arg_required_else_help = true)]
struct Cli {
    /// Daemon socket to connect to
    #[arg(long, global = true, env = "RSWARM_SOCKET", value_name = "PATH", default_value = rswarm_client::DEFAULT_SOCKET,
        help_heading = "Global options")]
    socket: PathBuf,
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
    if let Some(code) = dispatched.or_else(rswarm::systemd::dispatch) {
        return code;
    }
    let parsed = rswarm_cli::parser::parse(std::env::args_os());
    let Cli { socket, stale, command } = parsed.unwrap_or_else(|error| error.exit());
    let context =
        |socket| Context::with_stdio(socket, stale, Cli::command, rswarm::doctor::check_without_daemon);
    match command {
        Command::WithDaemon(command) => run_with_daemon(command, context(socket)),
        Command::Ui(ui) => ui.run(context(socket)),
        Command::Lab(lab) => run_without_daemon(|out| lab.run(daemon::validate_config, out)),
        Command::Drill(drill) => run_without_daemon(|out| drill.run(socket, out)),
        Command::Sim(sim) => run_without_daemon(|out| sim.run(out)),
        Command::Bench(bench) => run_without_daemon(|out| bench.run(out)),
        Command::BenchMember(member) => member.run(),
        Command::Daemon(flags) => daemon::run_in_foreground(flags, socket),
        Command::PrepareShutdown(command) => run_without_daemon(|out| command.run(socket, out)),
        Command::Demo(demo) => demo.run(),
        Command::Reference(reference) => run_without_daemon(|_| reference.run(Cli::command())),
    }
}
