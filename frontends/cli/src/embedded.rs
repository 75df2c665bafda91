//! Runs CLI commands in-process inside a server, over a given daemon connection. The caller must choose commands that
//! read neither files nor standard input.

use crate::output::terminal::Output;
use crate::remote::Target;
use crate::service::apply_plan::wait_for_plan;
use crate::service::wait::{self, WaitOptions, WaitTarget};
use crate::waiting::{EMBEDDED, RetryTimer};
use crate::{Client, Command, Context, Failure, pb};
use anyhow::Result;
use clap::{FromArgMatches as _, Subcommand as _};
use rswarm_client::Connection;
use rswarm_proto::v1::dry_run_result::Fate;
use std::collections::BTreeSet;
use std::io::Write;
use std::time::{Duration, Instant};

const DRAIN_POLL_INTERVAL: Duration = Duration::from_secs(1);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(600);

/// A CLI command, or a wait for a change to complete, that a server runs in-process.
#[derive(Debug)]
pub enum Job {
    /// A command line, without the name of the binary.
    Command(Vec<String>),
    /// Like `Command`, but allows stale reads.
    StaleRead(Vec<String>),
    /// Waits for the rollouts of an applied plan.
    Rollout(Box<pb::ApplyPlanResponse>),
    /// Waits until the tasks of a removed service have stopped.
    Removal(pb::RemoveServiceResponse),
    /// Waits until the tasks of the node with this ID have moved as planned.
    Drain(String, Vec<pb::dry_run_result::Place>),
}

impl Job {
    /// Runs the job, with these writers for its results and its progress.
    pub async fn run(self, connection: Connection, out: Box<dyn Write>, err: Box<dyn Write>) -> Result<()> {
        let client = &mut connection.client(None);
        let options = &WaitOptions::default();
        let cx = &mut Context {
            target: Target::with_connection(connection),
            stale_read_age: matches!(self, Self::StaleRead(_)).then(Default::default),
            out: Output::new(out, false),
            err: Output::new(err, false),
            is_terminal: false,
            use_colors: false,
            terminal_width: 80,
            build_command: Default::default,
            check_machine: |_| {
                Box::pin(async { anyhow::bail!("machine checks are not available in embedded commands") })
            },
        };
        let work = async {
            match self {
                Self::Command(args) | Self::StaleRead(args) => parse(&args)?.run(cx).await,
                Self::Rollout(applied) => wait_for_plan(cx, client, *applied, options).await,
                Self::Removal(service) => wait::wait_for_removal(cx, client, &service, options).await,
                Self::Drain(node, places) => wait_for_drain(cx, client, &node, &places).await,
            }
        };
        EMBEDDED.scope((), Box::pin(work)).await
    }
}

fn parse(args: &[String]) -> Result<Command> {
    let root = Command::augment_subcommands(clap::Command::new("rswarm")).no_binary_name(true);
    Ok(Command::from_arg_matches(&root.try_get_matches_from(args)?)?)
}

async fn wait_for_drain(
    cx: &mut Context,
    client: &mut Client,
    node: &str,
    places: &[pb::dry_run_result::Place],
) -> Result<()> {
    let started_at = Instant::now();
    let mut progress = cx.new_progress();
    let mut retries = RetryTimer::default();
    // Collect the names of the tasks that the drain affects, without the suffix that marks a canary task.
    let changed = places.iter().filter(|it| it.fate() != Fate::Stays);
    let changed = BTreeSet::from_iter(changed.filter_map(|it| it.name.split(' ').next()));
    let leaves = |task: &pb::Remaining| changed.contains(task.name.as_str());
    let remaining = loop {
        tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        let mut tasks = match client.control.list_nodes(pb::ListNodesRequest {}).await {
            Ok(listed) => listed.into_inner().remaining,
            Err(status) => {
                retries.wait(status.into()).await?;
                continue;
            }
        };
        retries = RetryTimer::default();
        tasks.retain(|task| task.node_id == node);
        let lines = Vec::from_iter(tasks.iter().map(|task| format!("{}: {}", task.name, task.why)));
        if !tasks.iter().any(leaves) || started_at.elapsed() > DRAIN_TIMEOUT {
            break lines;
        }
        progress.redraw(&mut cx.err, lines)?;
    };
    if !remaining.is_empty() {
        let failure =
            Failure::general(format!("the node is draining, but still has tasks: {}", remaining.join("; ")));
        return Err(failure.into());
    }
    let moved = places.iter().filter(|it| it.fate() == Fate::Replaced);
    let services: BTreeSet<&str> = moved.filter_map(|it| Some(it.name.split_once('.')?.0)).collect();
    let targets = services.into_iter().map(|name| WaitTarget::for_update(name, 0, 0));
    wait::wait_for_all(cx, client, targets.collect(), &WaitOptions::default()).await
}
