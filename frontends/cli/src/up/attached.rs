//! `up --exit-code-from` and `--abort-on-container-exit`: shows the services' output until a container exits, and then
//! stops them all.

use crate::compose::lifecycle::stop_services;
use crate::output::units::now_ms;
use crate::service::log_stream::{self, Query};
use crate::service::logs::LogOptions;
use crate::service::wait::WaitOptions;
use crate::waiting::{RetryTimer, interrupted};
use crate::{Client, Context, ExitStatus, Failure, SilentExit, failure_from_status, pb};
use anyhow::Result;
use futures_util::stream::{StreamExt as _, select_all};
use rswarm_client::{decode_all, lists};
use rswarm_control::TaskId;
use rswarm_control::model::{Condition, Observed, Service, Task};
use rswarm_deploy::stack::Existing;
use std::collections::BTreeSet;
use std::io::Write as _;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// After an exit, the output is complete once that task has been silent for this long.
const DRAIN_PAUSE: Duration = Duration::from_secs(1);
/// How long a task may wait for a node.
const SCHEDULING_TIMEOUT: Duration = Duration::from_secs(60);

/// The exits that end the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AbortOn {
    Exit,
    Failure,
}

/// How the command ends.
pub struct AbortOptions {
    pub project: String,
    pub abort_on: AbortOn,
    /// The service whose exit code is returned; by default, the one that has ended the command.
    pub exit_code_from: Option<String>,
    pub logs: LogOptions,
}

/// The services that the command follows.
pub struct Attached {
    options: AbortOptions,
    names: Vec<String>,
    /// The tasks that had ended before the deployment.
    earlier_tasks: BTreeSet<TaskId>,
    started_at_ms: u64,
}

impl Attached {
    /// Records the state before the deployment.
    pub async fn new(client: &Client, before: &Existing, options: AbortOptions) -> Result<Self> {
        let tasks = before.tasks(client).await?;
        let ended = tasks.iter().filter(|task| !task.is_live() || !task.is_wanted());
        Ok(Self {
            options,
            names: Vec::new(),
            earlier_tasks: ended.map(|task| task.id).collect(),
            started_at_ms: now_ms(),
        })
    }

    /// Follows the deployed services to their end. `started` is the outcome of the wait for their dependencies.
    pub async fn finish(
        mut self,
        cx: &mut Context,
        client: &mut Client,
        names: Vec<String>,
        started: Result<()>,
        wait: &WaitOptions,
    ) -> Result<()> {
        if names.is_empty() {
            return Err(Failure::general("there is no service whose exit could end the command").into());
        }
        self.names = names;

        let exited = match started {
            // The service whose code is wanted may be the dependency that has failed.
            Err(error) if !self.has_selected_failed(client).await => Err(error),
            _ => tokio::select! {
                exited = self.print_until_exit(cx, client) => exited,
                failure = wait.explicit_timeout("no container has exited") => Err(failure.into()),
                () = interrupted() => Err(Failure::new(ExitStatus::Interrupted, "interrupted").into()),
            },
        };
        if let Ok(task) = &exited {
            let _ = writeln!(
                cx.err,
                "Stopping the services, because {} has ended: {}",
                task.name(),
                task.status_text()
            );
        }
        let stopped = stop_services(cx, client, &self.options.project, &self.names).await;

        let task = exited.map_err(|error| {
            if crate::is_broken_pipe(&error) {
                Failure::general("the output was closed before the result was known").into()
            } else {
                error
            }
        })?;
        match &self.options.exit_code_from {
            Some(name) if *name != task.service_name => {
                let message = format!("{} exited before {name} had finished", task.name());
                Err(Failure::new(ExitStatus::NotConverged, message)
                    .with_help("if it is meant to exit, depend on it with `condition: service_completed_successfully`")
                    .into())
            }
            _ => stopped.and(exit_like(&task)),
        }
    }

    async fn has_selected_failed(&self, client: &Client) -> bool {
        let tasks = self.tasks(client).await.unwrap_or_default();
        tasks.iter().any(|task| self.is_selected(task) && task.observed == Observed::Failed)
    }

    fn is_selected(&self, task: &Task) -> bool {
        self.options.exit_code_from.as_ref() == Some(&task.service_name)
    }

    async fn tasks(&self, client: &Client) -> rswarm_client::Result<Vec<Task>> {
        let mut tasks = lists::tasks(client.clone(), &self.names, &[]).await?;
        tasks.retain(|task| !self.earlier_tasks.contains(&task.id));
        Ok(tasks)
    }

    async fn print_until_exit(&self, cx: &mut Context, client: &Client) -> Result<Task> {
        let request = pb::LogsRequest {
            follow: true,
            tail: -1,
            since_ms: self.started_at_ms,
            ..self.options.logs.request()?
        };
        let mut streams = Vec::new();
        for name in &self.names {
            let query = Query::Read(pb::LogsRequest { of: name.clone(), ..request.clone() });
            streams.push(
                log_stream::open(client.clone(), query)
                    .await
                    .map_err(|status| failure_from_status(&status))?,
            );
        }
        let mut lines = select_all(streams).map(|line| line.map_err(|status| failure_from_status(&status)));
        let mut printer = self.options.logs.printer();

        let mut exit = std::pin::pin!(self.wait_for_exit(client));
        let task = loop {
            tokio::select! {
                task = &mut exit => break task?,
                Some(line) = lines.next() => printer.push(cx, line?)?,
            }
            cx.out.flush()?;
        };

        let mut last_line_at = Instant::now();
        while let Some(left) = DRAIN_PAUSE.checked_sub(last_line_at.elapsed())
            && let Ok(Some(Ok(line))) = tokio::time::timeout(left, lines.next()).await
        {
            let is_own = line.task_id == task.id.to_string();
            printer.push(cx, line)?;
            if is_own {
                last_line_at = Instant::now();
            }
        }
        printer.finish(cx)?;
        cx.out.flush()?;
        Ok(task)
    }

    async fn wait_for_exit(&self, client: &Client) -> Result<Task> {
        let services: Vec<Service> = decode_all(client.clone().services(&self.names).await?.services)?;
        let mut retries = RetryTimer::default();
        let mut last_healthy_at = Instant::now();
        loop {
            let tasks = match self.tasks(client).await {
                Ok(tasks) => tasks,
                Err(error) => {
                    retries.wait(error).await?;
                    continue;
                }
            };
            retries = RetryTimer::default();
            if let Some(task) = self.deciding_task(&services, &tasks) {
                return Ok(task.clone());
            }

            let unscheduled = tasks.iter().find(|task| task.is_live() && task.node.is_none());
            if unscheduled.is_none() && tasks.iter().any(Task::is_live) {
                last_healthy_at = Instant::now();
            } else if last_healthy_at.elapsed() > SCHEDULING_TIMEOUT {
                let reason = unscheduled.map(|task| format!("{} cannot start: {}", task.name(), task.note));
                let failure =
                    Failure::new(ExitStatus::NotConverged, reason.unwrap_or("no service is running".into()));
                return Err(failure.with_help("see `rswarm compose ps --all`").into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The task whose exit ends the command. A service whose completion others have waited for is expected to exit.
    fn deciding_task<'a>(&self, services: &[Service], tasks: &'a [Task]) -> Option<&'a Task> {
        let is_awaited = |task: &Task| {
            let mut conditions =
                services.iter().filter_map(|service| service.spec.depends_on.get(&task.service_name));
            conditions.any(|condition| *condition == Condition::Completed)
        };
        let exited = tasks.iter().filter(|task| {
            matches!(task.observed, Observed::Completed | Observed::Failed | Observed::Rejected)
                && (self.is_selected(task) || !is_awaited(task))
        });

        let has_failed = |task: &Task| task.observed != Observed::Completed;
        let is_over = self.options.abort_on == AbortOn::Exit
            || exited.clone().any(has_failed)
            || !tasks.iter().any(Task::is_live);
        exited
            .min_by_key(|task| (!self.is_selected(task), !has_failed(task), task.status.at))
            .filter(|_| is_over)
    }
}

fn exit_like(task: &Task) -> Result<()> {
    match task.status.exit_code.map(u8::try_from) {
        _ if task.observed == Observed::Completed => Ok(()),
        Some(Ok(code @ 1..)) => Err(SilentExit(code).into()),
        _ => Err(Failure::general(format!("{} has failed: {}", task.name(), task.status_text())).into()),
    }
}
