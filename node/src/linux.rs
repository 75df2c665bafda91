//! The commands and internal subprocesses that only exist on Linux.

pub use rswarm_base::doctor::check_without_daemon;

use crate::{Cli, daemon, prepare_shutdown, reference};
use clap::{CommandFactory as _, Parser, Subcommand};
use rswarm_base::config::Flags;
use rswarm_bench as bench;
use rswarm_chaos::command::{drill, lab, sim};
use rswarm_cli::remote::{DaemonSelector, dial_stdio};
use rswarm_cli::run_without_daemon;
use rswarm_demo::Demo;
use rswarm_deploy::sync;
use std::path::PathBuf;
use std::process::ExitCode;

// The commands that always act on this machine.
#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "only one value is ever created")]
pub enum LocalCommand {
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

/// The commands that run for long. Building the parser for all commands would fragment their heaps for good.
#[derive(Parser)]
struct ServerCli {
    #[command(flatten)]
    selector: DaemonSelector,
    #[command(subcommand)]
    command: ServerCommand,
}

#[derive(Subcommand)]
enum ServerCommand {
    Daemon(Box<Flags>),
    Demo(Box<Demo>),
}

/// Runs a [`ServerCommand`]. Leaves help and usage errors to the full parser.
fn dispatch_server() -> Option<ExitCode> {
    std::env::args_os().nth(1).filter(|command| command == "daemon" || command == "demo")?;
    let ServerCli { selector, command } = ServerCli::try_parse().ok()?;
    let socket = selector.local_socket().ok()?;
    Some(match command {
        ServerCommand::Daemon(flags) => daemon::run_in_foreground(*flags, socket),
        ServerCommand::Demo(demo) => demo.run(),
    })
}

/// Sets up this process. If it was started as an internal subprocess, runs that and returns its exit code.
pub fn dispatch() -> Option<ExitCode> {
    rswarm_containers::name_service::disable_nss_modules();
    // This must run before any thread starts, because lab processes change namespaces, which requires a single thread.
    let dispatched = rswarm_chaos::lab::dispatch().or_else(rswarm_base::handover::dispatch);
    let dispatched = dispatched.or_else(rswarm_demo::stamp::dispatch).or_else(bench::exec::floor::dispatch);
    let dispatched =
        dispatched.or_else(rswarm_base::gateway::process::dispatch).or_else(bench::gateway::dispatch);
    let dispatched = dispatched.or_else(rswarm_base::backups::child::dispatch);
    let dispatched = dispatched.or_else(|| rswarm::web_ui::dispatch(rswarm_ui::hosted::server));
    let dispatched = dispatched.or_else(|| rswarm::sync::source::dispatch(sync::discover, sync::prepare));
    dispatched
        .or_else(rswarm::systemd::dispatch)
        .or_else(dial_stdio::run_if_named_docker)
        .or_else(dispatch_server)
}

pub fn run_locally(command: LocalCommand, socket: PathBuf) -> ExitCode {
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
