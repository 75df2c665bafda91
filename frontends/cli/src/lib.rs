//! The command line: one file for each command, with its arguments, its type and its `run`.
//!
//! Commands take arguments and produce text, JSON and an exit code. Results go to a writer, so that tests can read
//! them. The daemon and the benchmarks are deliberately absent: the binary in `node/` defines their commands and
//! assembles the full command tree.

#[macro_use]
mod group;

mod access;
mod address_pools;
mod alert;
mod audit;
mod autolock;
mod backup;
mod backup_source;
pub mod browser;
mod build;
mod ca;
mod completion;
mod compose;
mod container_flag;
pub mod context;
mod cron;
mod dashboard;
pub mod doctor;
mod down;
pub mod embedded;
mod events;
pub mod failure;
mod file_object;
mod http;
mod image;
mod init;
mod inspect;
mod join;
mod join_token;
mod leave;
mod local_tasks;
mod login;
mod logout;
mod logs;
mod manifests;
mod namespace;
mod network;
mod node;
mod node_name;
pub mod output;
pub mod parser;
pub mod prompt;
mod ps;
mod rejoin;
pub mod remote;
mod restart;
mod restore;
mod run;
mod service;
mod stack;
pub mod start;
mod status;
mod sync;
mod task;
mod up;
mod update;
pub mod usage;
mod version;
pub mod view;
pub mod view_model;
mod volume;
mod waiting;
mod why;

/// CLI helpers that the web UI reuses.
pub mod for_ui {
    pub use crate::audit::format_caller;
    pub use crate::service::dry_run::{
        diff as plan_diff, file as plan_file, format_task_changes, volume_move_lines,
    };
    pub use crate::service::inspect::describe_mount as format_mount;
    pub use crate::service::results::{format_deferred, format_result as result_line};
    pub use crate::service::update::build_request as update_request;
    pub use crate::volume::relocate::volumes_to_evacuate;
    pub use crate::why::view as why_view;
}

pub use node::ls::LISTING as NODES;
pub use rswarm_deploy::change_author;
pub use service::ls::LISTING as SERVICES;

use anyhow::Result;
use clap::Subcommand;
use context::Context;
use failure::{ExitStatus, Failure, IntoMessage, SilentExit, failure_from_status};
use futures_util::future::LocalBoxFuture;
use rswarm_client::Client;
use rswarm_control::model::FileObjectKind;
use rswarm_proto::v1 as pb;
use std::io::{StdoutLock, Write as _};
use std::process::ExitCode;

/// The commands that talk to a daemon.
#[derive(Debug, Subcommand)]
#[allow(
    missing_docs,
    clippy::large_enum_variant,
    reason = "each variant is documented by its type, and only one value ever exists"
)]
pub enum Command {
    Init(init::Init),
    Join(join::Join),
    Leave(leave::Leave),
    Rejoin(rejoin::Rejoin),
    JoinToken(join_token::JoinToken),
    Kubeconfig(access::kubeconfig::Kubeconfig),
    Ca(ca::Ca),
    Backup(backup::Backup),
    Restore(restore::Restore),
    Status(status::StatusArgs),
    Doctor(doctor::Doctor),
    Why(why::Why),
    Inspect(inspect::Inspect),
    Events(events::Events),
    #[command(subcommand)]
    Alert(alert::AlertCommand),
    Dashboard(dashboard::Dashboard),
    Update(update::Update),
    Version(version::Version),
    #[command(subcommand)]
    Node(node::NodeCommand),
    #[command(subcommand)]
    Service(service::ServiceCommand),
    #[command(subcommand)]
    Sync(sync::SyncCommand),
    #[command(subcommand)]
    Cron(cron::CronCommand),
    #[command(subcommand)]
    Stack(stack::StackCommand),
    Apply(manifests::apply::Apply),
    Delete(manifests::delete::Delete),
    Convert(manifests::convert::Convert),
    Up(up::Up),
    Down(down::Down),
    Restart(restart::Restart),
    Compose(compose::Compose),
    #[command(subcommand)]
    Network(network::NetworkCommand),
    #[command(subcommand)]
    Http(http::HttpCommand),
    #[command(subcommand)]
    Image(image::ImageCommand),
    Build(build::command::Build),
    #[command(subcommand)]
    Builder(build::BuilderCommand),
    Commit(task::commit::Commit),
    Run(run::Run),
    Ps(ps::Ps),
    Exec(task::exec::Exec),
    Attach(task::attach::Attach),
    Cp(task::cp::Cp),
    Logs(logs::Logs),
    Top(task::top::Top),
    Stats(task::stats::Stats),
    Pause(task::pause::Pause),
    Unpause(task::pause::Unpause),
    Stop(task::stop::Stop),
    Kill(task::kill::Kill),
    PortForward(task::port_forward::PortForward),
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Manage secrets: sensitive files visible only to the containers that use them
    #[command(subcommand, mut_subcommands(file_object::with_secret_value_names))]
    Secret(file_object::FileObjectCommand),
    /// Manage configs: configuration files for containers
    #[command(subcommand, mut_subcommands(file_object::with_config_value_names))]
    Config(file_object::FileObjectCommand),
    #[command(subcommand)]
    Auth(access::auth::AuthCommand),
    #[command(subcommand)]
    User(access::user::UserCommand),
    #[command(subcommand)]
    Role(access::role::RoleCommand),
    #[command(subcommand)]
    Token(access::token::TokenCommand),
    #[command(subcommand)]
    Namespace(namespace::NamespaceCommand),
    Unlock(autolock::Unlock),
    UnlockKey(autolock::UnlockKey),
    Audit(audit::Args),
    Login(login::Login),
    Logout(logout::Logout),
    #[command(subcommand)]
    Context(remote::contexts::ContextCommand),
    Completion(completion::Completion),
    Candidates(completion::candidates::Candidates),
}

impl Command {
    /// Whether the command means the node that it reaches, so that no other manager can take it.
    fn acts_on_node(&self) -> bool {
        match self {
            Self::Node(command) => command.names_self(),
            Self::Volume(command) => !matches!(command, volume::VolumeCommand::Backup(_)),
            Self::Init(_)
            | Self::Join(_)
            | Self::Leave(_)
            | Self::Rejoin(_)
            | Self::Restore(_)
            | Self::Doctor(_)
            | Self::Version(_)
            | Self::Image(_)
            | Self::Builder(_)
            | Self::Ps(_)
            | Self::Unlock(_)
            | Self::Login(_)
            | Self::Logout(_) => true,
            _ => false,
        }
    }

    /// Whether the command only reads the cluster's objects.
    fn is_read_only(&self) -> bool {
        use file_object::FileObjectCommand as FileObject;
        use http::HttpCommand as Http;
        use network::NetworkCommand as Network;
        use node::NodeCommand as Node;
        use service::ServiceCommand as Service;
        use stack::StackCommand as Stack;
        match self {
            Self::Node(node) => matches!(node, Node::Ls(_) | Node::Inspect(_) | Node::Ps(_)),
            Self::Service(service) => {
                matches!(service, Service::Ls(_) | Service::Inspect(_) | Service::Ps(_) | Service::History(_))
            }
            Self::Network(network) => matches!(network, Network::Ls(_) | Network::Inspect(_)),
            Self::Http(command) => matches!(command, Http::Ls(_) | Http::Why(_)),
            Self::Inspect(_) => true,
            Self::Alert(command) => {
                matches!(command, alert::AlertCommand::Ls(_) | alert::AlertCommand::Silences(_))
            }
            Self::Sync(command) => {
                matches!(command, sync::SyncCommand::Ls(_) | sync::SyncCommand::Inspect(_))
            }
            Self::Cron(command) => {
                matches!(command, cron::CronCommand::Ls(_) | cron::CronCommand::Inspect(_))
            }
            Self::Backup(command) => command.is_read_only(),
            Self::Volume(volume::VolumeCommand::Backup(command)) => command.is_read_only(),
            Self::Secret(file_object) | Self::Config(file_object) => {
                matches!(file_object, FileObject::Ls(_) | FileObject::Inspect(_))
            }
            Self::Stack(stack) => {
                matches!(stack, Stack::Ls(_) | Stack::Ps(_) | Stack::Services(_) | Stack::History(_))
            }
            Self::Ps(_) => true,
            _ => false,
        }
    }

    /// Runs the command.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        // Box each command's future, so that this future does not inline the code of all commands.
        let future: LocalBoxFuture<'_, Result<()>> = match self {
            Self::Init(command) => Box::pin(command.run(cx)),
            Self::Join(command) => Box::pin(command.run(cx)),
            Self::Leave(command) => Box::pin(command.run(cx)),
            Self::Rejoin(command) => Box::pin(command.run(cx)),
            Self::JoinToken(command) => Box::pin(command.run(cx)),
            Self::Ca(command) => Box::pin(command.run(cx)),
            Self::Backup(command) => Box::pin(command.run(cx)),
            Self::Restore(command) => Box::pin(command.run(cx)),
            Self::Status(command) => Box::pin(command.run(cx)),
            Self::Doctor(command) => Box::pin(command.run(cx)),
            Self::Why(command) => Box::pin(command.run(cx)),
            Self::Inspect(command) => Box::pin(command.run(cx)),
            Self::Events(command) => Box::pin(command.run(cx)),
            Self::Alert(command) => Box::pin(command.run(cx)),
            Self::Dashboard(command) => Box::pin(command.run(cx)),
            Self::Update(command) => Box::pin(command.run(cx)),
            Self::Version(command) => Box::pin(command.run(cx)),
            Self::Node(command) => Box::pin(command.run(cx)),
            Self::Service(command) => Box::pin(command.run(cx)),
            Self::Sync(command) => Box::pin(command.run(cx)),
            Self::Cron(command) => Box::pin(command.run(cx)),
            Self::Stack(command) => Box::pin(command.run(cx)),
            Self::Apply(command) => Box::pin(command.run(cx)),
            Self::Delete(command) => Box::pin(command.run(cx)),
            Self::Convert(command) => Box::pin(command.run(cx)),
            Self::Up(command) => Box::pin(command.run(cx)),
            Self::Down(command) => Box::pin(command.run(cx)),
            Self::Restart(command) => Box::pin(command.run(cx)),
            Self::Compose(command) => Box::pin(command.run(cx)),
            Self::Network(command) => Box::pin(command.run(cx)),
            Self::Http(command) => Box::pin(command.run(cx)),
            Self::Image(command) => Box::pin(command.run(cx)),
            Self::Build(command) => Box::pin(command.run(cx)),
            Self::Builder(command) => Box::pin(command.run(cx)),
            Self::Commit(command) => Box::pin(command.run(cx)),
            Self::Run(command) => Box::pin(command.run(cx)),
            Self::Ps(command) => Box::pin(command.run(cx)),
            Self::Exec(command) => Box::pin(command.run(cx)),
            Self::Attach(command) => Box::pin(command.run(cx)),
            Self::Cp(command) => Box::pin(command.run(cx)),
            Self::Logs(command) => Box::pin(command.run(cx)),
            Self::Top(command) => Box::pin(command.run(cx)),
            Self::Stats(command) => Box::pin(command.run(cx)),
            Self::Pause(command) => Box::pin(command.run(cx)),
            Self::Unpause(command) => Box::pin(command.run(cx)),
            Self::Stop(command) => Box::pin(command.run(cx)),
            Self::Kill(command) => Box::pin(command.run(cx)),
            Self::PortForward(command) => Box::pin(command.run(cx)),
            Self::Volume(command) => Box::pin(command.run(cx)),
            Self::Secret(command) => Box::pin(command.run(FileObjectKind::Secret, cx)),
            Self::Config(command) => Box::pin(command.run(FileObjectKind::Config, cx)),
            Self::Auth(command) => Box::pin(command.run(cx)),
            Self::User(command) => Box::pin(command.run(cx)),
            Self::Role(command) => Box::pin(command.run(cx)),
            Self::Kubeconfig(command) => Box::pin(command.run(cx)),
            Self::Token(command) => Box::pin(command.run(cx)),
            Self::Namespace(command) => Box::pin(command.run(cx)),
            Self::Unlock(command) => Box::pin(command.run(cx)),
            Self::UnlockKey(command) => Box::pin(command.run(cx)),
            Self::Audit(command) => Box::pin(command.run(cx)),
            Self::Login(command) => Box::pin(command.run(cx)),
            Self::Logout(command) => Box::pin(command.run(cx)),
            Self::Context(command) => Box::pin(command.run(cx)),
            Self::Completion(command) => return command.run(cx),
            Self::Candidates(command) => Box::pin(command.run(cx)),
        };
        future.await
    }
}

/// Runs a command that talks to a daemon, prints any error, and returns the exit code.
pub fn run_with_daemon(command: Command, mut cx: Context) -> ExitCode {
    cx.target.may_fail_over &= !command.acts_on_node();
    let only_reads = command.is_read_only();
    run_in_context(cx, only_reads, async |cx| command.run(cx).await)
}

/// Like [`run_with_daemon`], for commands defined in other crates. `--stale` is rejected unless `only_reads` is true.
pub fn run_in_context(
    mut cx: Context,
    only_reads: bool,
    run: impl AsyncFnOnce(&mut Context) -> Result<()>,
) -> ExitCode {
    if cx.stale_read_age.is_some() && !only_reads {
        let message = "--stale only applies to listing or inspecting nodes, services, tasks, networks, secrets, configs, \
         stacks, cron jobs and backup policies";
        return ExitCode::from(report_error(Err(Failure::usage_error(message).into()), &mut cx));
    }
    let result = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(run(&mut cx)),
        Err(error) => Err(anyhow::Error::new(error).context("cannot start the async runtime")),
    };
    let result = result.and_then(|()| Ok(cx.print_staleness()?));
    ExitCode::from(report_error(result, &mut cx))
}

/// Runs a command that needs no daemon and writes to standard output. Prints any error and returns the exit code.
pub fn run_without_daemon(run: impl FnOnce(&mut StdoutLock<'static>) -> Result<ExitCode>) -> ExitCode {
    run(&mut std::io::stdout().lock()).unwrap_or_else(|error| {
        if is_broken_pipe(&error) {
            return ExitCode::SUCCESS;
        }
        // If standard error is closed, the error cannot be reported.
        let _ = writeln!(std::io::stderr(), "Error: {error:#}");
        ExitCode::FAILURE
    })
}

/// Prints an error that occurred before a command could start, and returns its exit code.
pub fn exit_with(error: &anyhow::Error) -> ExitCode {
    eprint!("{}", failure::format_error(error));
    ExitCode::from(failure::exit_code(error))
}

/// Whether the error only means that the reader closed the output pipe.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let kind = |cause: &(dyn std::error::Error + 'static)| match cause.downcast_ref::<std::io::Error>() {
        Some(error) => Some(error.kind()),
        // `serde_json` errors do not expose the underlying I/O error as their source.
        None => cause.downcast_ref::<serde_json::Error>()?.io_error_kind(),
    };
    error.chain().any(|cause| kind(cause) == Some(std::io::ErrorKind::BrokenPipe))
}

/// Prints the error, if there is one, and returns the exit code.
fn report_error(result: Result<()>, cx: &mut Context) -> u8 {
    let Err(error) = result.and_then(|()| Ok(cx.out.flush()?)) else { return 0 };
    if is_broken_pipe(&error) {
        return 0;
    }
    if error.is::<SilentExit>() {
        return failure::exit_code(&error);
    }
    let text = failure::format_error(&error);
    // If standard error is closed, the error cannot be reported.
    let _ = cx.err.write_all(cx.colorize(context::Color::Red, "Error:", &text).as_bytes());
    failure::exit_code(&error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_pipe_is_detected_anywhere_in_the_error_chain() {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let written = serde_json::to_writer(&writer, &[1]).map_err(anyhow::Error::new);
        assert!(is_broken_pipe(&written.expect_err("nobody reads").context("cannot print")));
        assert!(is_broken_pipe(&std::io::Error::from(std::io::ErrorKind::BrokenPipe).into()));
        assert!(!is_broken_pipe(&anyhow::anyhow!("another error")));
    }
}
