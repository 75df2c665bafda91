//! Waits for the health check of a verification's container, and runs the user's command in it.

use super::{VerifyJob, is_lost, wait_until};
use crate::api::control::rejected;
use futures_util::{StreamExt as _, stream};
use pb::enter_output::What as Output;
use rswarm_base::rpc::dial::Purpose;
use rswarm_control::model::{Health, Observed, Task};
use rswarm_control::reconcile::backups::verify::no_check_error;
use rswarm_control::state::State;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::agent_client::AgentClient;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;

/// The time limit for the start, the health check and the command together.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
/// The delay before the user's verification command is retried, in a container without a health check.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const TIMED_OUT: &str = "the command did not finish within --timeout";
const LOG_TIMEOUT: Duration = Duration::from_secs(5);
const LOG_LINES: i64 = 20;
/// The maximum size of the captured output. Only the end of longer output is kept.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

/// The result of a verification. `error` is empty if it passed.
#[derive(Default)]
pub(super) struct VerifyOutcome {
    pub(super) error: String,
    pub(super) output: Vec<u8>,
}

impl VerifyOutcome {
    pub(super) fn failure(error: impl Into<String>) -> Self {
        Self { error: error.into(), output: Vec::new() }
    }

    fn append(&mut self, bytes: &[u8]) {
        self.output.extend_from_slice(bytes);
        self.output.drain(..self.output.len().saturating_sub(OUTPUT_BYTES_MAX));
    }
}

impl VerifyJob {
    pub(super) async fn check(&self) -> Result<VerifyOutcome, Status> {
        let limit = Some(Duration::from_nanos(self.request.timeout_ns))
            .filter(|it| !it.is_zero())
            .unwrap_or(DEFAULT_TIMEOUT);
        let deadline = Instant::now() + limit;
        let node = &self.plan.node;
        self.report_step(format!("starting an isolated container on {}", node.hostname));
        let is_awaited = |task: &Task| self.plan.replaces_command && task.observed == Observed::Running;
        let is_decided = |state: &State| {
            is_lost(state, node)
                || state.service_by_name(&self.plan.name).is_none()
                || self
                    .find_verification_task(state)
                    .is_some_and(|task| task.observed >= Observed::Running && !is_awaited(&task))
        };
        wait_until(&self.cluster.unrestricted(), limit, is_decided).await;
        let task = self.task()?;
        if task.observed < Observed::Starting || task.observed == Observed::Rejected {
            return Err(Status::failed_precondition(format!(
                "the container did not start: {}",
                task.status_text()
            )));
        }
        if self.plan.replaces_command {
            let error = match task.observed {
                Observed::Completed => String::new(),
                Observed::Starting | Observed::Running => TIMED_OUT.into(),
                _ => format!("the command failed: {}", task.status_text()),
            };
            return Ok(self.outcome_with_log(&task, error).await);
        }
        if task.observed != Observed::Running {
            return Ok(self.container_failure(&task).await);
        }
        let is_checked = task.status.health != Health::Unchecked;
        if self.request.command.is_empty() {
            return if is_checked {
                Ok(VerifyOutcome::default())
            } else {
                Err(rejected(no_check_error(&self.request.volume)))
            };
        }
        self.report_step("running the command".into());
        loop {
            let mut outcome = VerifyOutcome::failure(TIMED_OUT);
            let result = timeout_at(deadline, self.run_command(&task, &mut outcome)).await.unwrap_or(Ok(()));
            // Without a health check, retry a failed command until the deadline, because the service may still be
            // starting.
            let is_final =
                outcome.error.is_empty() || is_checked || Instant::now() + 2 * RETRY_INTERVAL >= deadline;
            if result.is_ok() && is_final {
                return Ok(outcome);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
            let task = self.task()?;
            if !task.is_live() {
                return Ok(self.container_failure(&task).await);
            }
            result?;
            self.report_step(format!("{}; retrying until --timeout", outcome.error));
        }
    }

    async fn run_command(&self, task: &Task, outcome: &mut VerifyOutcome) -> Result<(), Status> {
        let exec = pb::ExecStream { args: self.request.command.clone(), ..Default::default() };
        let open = pb::EnterOpen {
            task: task.id.to_string(),
            stream_kind: Some(pb::enter_open::StreamKind::Exec(exec)),
        };
        let first = pb::EnterInput { what: Some(pb::enter_input::What::Open(open)) };
        let mut output =
            self.agent().await?.enter(stream::iter([first]).chain(stream::pending())).await?.into_inner();
        while let Some(message) = output.message().await? {
            match message.what {
                Some(Output::Stdout(bytes) | Output::Stderr(bytes)) => outcome.append(&bytes),
                Some(Output::ExitCode(code)) => {
                    outcome.error = if code == 0 {
                        String::new()
                    } else {
                        format!("the command exited with code {code}")
                    };
                    return Ok(());
                }
                Some(Output::Failed(failed)) => return Err(Status::failed_precondition(failed.message)),
                _ => {}
            }
        }
        Err(Status::aborted("the command was interrupted"))
    }

    /// Describes a container that has stopped or is not healthy, with the end of its log if that can be read.
    async fn container_failure(&self, task: &Task) -> VerifyOutcome {
        let problem = if task.is_live() { "did not become healthy within --timeout" } else { "stopped" };
        self.outcome_with_log(task, format!("the container {problem}: {}", task.status_text())).await
    }

    async fn outcome_with_log(&self, task: &Task, error: String) -> VerifyOutcome {
        let mut outcome = VerifyOutcome { error, output: Vec::new() };
        let read = async {
            let request =
                pb::TaskLogsRequest { task_id: task.id.to_string(), tail: LOG_LINES, ..Default::default() };
            let mut lines = self.agent().await?.task_logs(request).await?.into_inner();
            while let Some(line) = lines.message().await? {
                outcome.append(&line.line);
                if !line.partial && !line.line.ends_with(b"\n") {
                    outcome.append(b"\n");
                }
            }
            Ok::<(), Status>(())
        };
        let _ = timeout(LOG_TIMEOUT, read).await;
        outcome
    }

    fn find_verification_task(&self, state: &State) -> Option<Arc<Task>> {
        state
            .tasks_of(state.service_by_name(&self.plan.name)?.id)
            .min_by_key(|task| task.meta.number)
            .cloned()
    }

    fn task(&self) -> Result<Arc<Task>, Status> {
        let state = self.cluster.state();
        let node = &self.plan.node;
        let task = self
            .find_verification_task(&state)
            .filter(|task| task.observed != Observed::Shutdown && !is_lost(&state, node));
        task.ok_or_else(|| Status::aborted(format!("the container on {} was lost or removed", node.hostname)))
    }

    async fn agent(&self) -> Result<AgentClient, Status> {
        let node = &self.plan.node;
        let channel =
            self.control.dialer()?.probed_channel(&node.id.to_string(), &node.addr, Purpose::Bulk).await;
        channel
            .map(AgentClient::new)
            .map_err(|error| Status::aborted(format!("node {} is unreachable: {error:#}", node.hostname)))
    }

    fn report_step(&self, step: String) {
        self.report(pb::BackupProgress { step, ..Default::default() });
    }
}
