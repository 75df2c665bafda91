//! A user-supplied command that writes DNS records. It runs in a task of a service, and gets the same arguments as
//! lego's `exec` provider: the action, the fully qualified name with a trailing dot, and the TXT value.

use crate::cluster::Cluster;
use anyhow::{Context as _, Result, anyhow, bail};
use futures_util::{StreamExt as _, stream};
use rswarm_base::rpc::dial::{Dialer, Purpose};
use rswarm_control::ids::{NodeId, ServiceId, TaskId};
use rswarm_control::rules::certificates::dns;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::agent_client::AgentClient;
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind;
use rswarm_proto::v1::enter_output::What as Output;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Status};

/// How much of a command's output is retained for the error message, in bytes.
const OUTPUT_BYTES_MAX: usize = 4_096;
/// How long to wait for a running task of the service, which may still be starting after a deployment or an election.
const TASK_START_TIMEOUT: Duration = Duration::from_secs(30);

/// The action passed to a DNS-01 solver command: create or remove the TXT record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Present,
    Cleanup,
}

impl Action {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Present => "present",
            Self::Cleanup => "cleanup",
        }
    }
}

/// Runs a command in a running task of the service, and waits until it has succeeded.
pub(super) async fn run(
    cluster: &Cluster,
    dialer: &Dialer,
    service: ServiceId,
    args: Vec<String>,
) -> Result<()> {
    let state = cluster.state();
    let name = state.service(service).map(|service| service.spec.name.clone()).unwrap_or_default();
    let running_task = timeout(TASK_START_TIMEOUT, wait_for_task(cluster, service)).await.ok().flatten();
    let (task, node, addr) =
        running_task.with_context(|| format!("service {name} has no running, reachable task"))?;
    let hostname = cluster.state().node(node).map(|node| node.hostname.clone()).unwrap_or_default();
    let unreachable = |cause: &dyn std::fmt::Display| {
        tracing::debug!(%cause, "cannot reach the DNS-01 solver");
        anyhow!("node {hostname}, which runs service {name}, does not respond")
    };
    let describe = |status: Status| match status.code() {
        Code::Unavailable | Code::Unknown | Code::Cancelled => unreachable(&status),
        _ => anyhow!("cannot run the command of service {name}: {}", status.message()),
    };

    let channel = dialer.probed_channel(&node.to_string(), &addr, Purpose::Bulk).await;
    let channel = channel.map_err(|error| unreachable(&error))?;
    let exec = pb::ExecStream { args, ..Default::default() };
    let open = pb::EnterOpen { task: task.to_string(), stream_kind: Some(StreamKind::Exec(exec)) };
    let first = pb::EnterInput { what: Some(Input::Open(open)) };
    // The stream stays open: closing it would look like a client disconnect.
    let input = stream::iter([first]).chain(stream::pending());
    let response = AgentClient::new(channel).enter(input).await;
    let mut output = response.map_err(describe)?.into_inner();
    let mut captured = Vec::new();
    while let Some(message) = output.message().await.map_err(describe)? {
        match message.what {
            Some(Output::Stdout(bytes) | Output::Stderr(bytes)) => {
                captured.extend_from_slice(&bytes);
                captured.drain(..captured.len().saturating_sub(OUTPUT_BYTES_MAX));
            }
            Some(Output::ExitCode(0)) => return Ok(()),
            Some(Output::ExitCode(code)) => {
                bail!("the command of service {name} exited with code {code}: {}", last_line(&captured))
            }
            Some(Output::Failed(failed)) => {
                bail!("the command of service {name} failed to start: {}", failed.message)
            }
            _ => {}
        }
    }
    bail!("lost the connection to service {name}")
}

/// Waits for a task in which the service's command can run. Also returns its node and that node's address.
async fn wait_for_task(cluster: &Cluster, service: ServiceId) -> Option<(TaskId, NodeId, String)> {
    let mut watch = cluster.view().watch();
    loop {
        let state = cluster.state();
        if let Some((task, node)) = dns::solver_task(&state, service) {
            return Some((task.id, node.id, node.addr.clone()));
        }
        drop(state);
        watch.changed().await.ok()?;
    }
}

/// The last non-empty line of the output.
fn last_line(output: &[u8]) -> String {
    let output = String::from_utf8_lossy(output);
    let last = output.lines().map(str::trim).rfind(|line| !line.is_empty());
    last.unwrap_or("no output").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_explained_by_the_last_line() {
        assert_eq!(last_line(b"trying\nno such zone\n\n"), "no such zone");
        assert_eq!(last_line(b"\n"), "no output");
    }
}
