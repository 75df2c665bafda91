//! Waits for a service to converge on its spec, and shows the progress.

mod dependencies;
mod many;
mod release;
mod start;
mod stream;

pub use dependencies::wait_for_dependencies;
pub use many::{WaitTarget, wait_for_all, wait_for_services};
pub use release::wait_for_release;
pub use start::wait_for_start;

use crate::context::{Color, Context};
use crate::output::units::{format_duration, parse_duration};
use crate::{Client, ExitStatus, Failure, pb};
use anyhow::Result;
use pb::service_progress::State;
use std::collections::BTreeSet;
use std::io::Write as _;
use std::time::{Duration, Instant};

/// The options for waiting.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct WaitOptions {
    /// Exit immediately instead of waiting
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Maximum time to wait [default: 10m, plus a canary's duration]
    #[arg(long = "timeout", value_name = "DURATION", value_parser = parse_duration)]
    timeout: Option<Duration>,
}

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);

/// A summary of the canary rollouts observed while waiting for services.
#[derive(Clone, Copy, Debug, Default)]
pub struct SeenCanaries {
    /// The sum of all canary durations, which extends the default timeout. Dependencies can make canaries run one after
    /// another.
    duration: Duration,
    /// Whether any canary is waiting for manual promotion.
    pub(super) awaits_promotion: bool,
}

impl WaitOptions {
    /// Options for a wait that prints only failures.
    pub fn quiet() -> Self {
        Self { quiet: true, ..Self::default() }
    }

    fn timeout(&self, canaries: SeenCanaries) -> Duration {
        self.timeout.unwrap_or(DEFAULT_TIMEOUT.saturating_add(canaries.duration))
    }

    /// Makes the command wait even with `--detach`, for at most `timeout`.
    pub fn force_wait(&mut self, timeout: Option<Duration>) {
        self.detach = false;
        self.timeout = timeout.or(self.timeout);
    }

    /// Makes the command return without waiting for convergence.
    pub fn detach(&mut self) {
        self.detach = true;
    }

    /// Fails once `--timeout` has passed, and never without that option.
    pub async fn explicit_timeout(&self, problem: &str) -> Failure {
        let Some(timeout) = self.timeout else { return std::future::pending().await };
        tokio::time::sleep(timeout).await;
        Failure::new(ExitStatus::TimedOut, format!("{problem} after {}", format_duration(timeout)))
    }

    /// Prints informational notes, such as how image names were resolved, unless `--quiet` is given.
    ///
    /// # Errors
    /// If standard error is closed.
    pub fn print_notes(&self, cx: &mut Context, lines: &[String]) -> Result<()> {
        for line in lines.iter().filter(|_| !self.quiet) {
            writeln!(cx.err, "{line}")?;
        }
        Ok(())
    }
}

const TASKS_SHOWN_MAX: usize = 20;

/// Waits until the service converges on the given spec `version`.
///
/// # Errors
/// If the service cannot converge without user action, the wait times out, or the user interrupts.
pub async fn wait_for_convergence(
    cx: &mut Context,
    client: &mut Client,
    name: &str,
    version: u64,
    options: &WaitOptions,
) -> Result<()> {
    wait_for_update(cx, client, name, &pb::UpdateServiceResponse { version, ..Default::default() }, options)
        .await
}

/// Waits until the service converges on its latest change, or until that change is rolled back.
///
/// # Errors
/// As [`wait_for_convergence`], and if the change was rolled back.
pub async fn wait_for_update(
    cx: &mut Context,
    client: &mut Client,
    name: &str,
    updated: &pb::UpdateServiceResponse,
    options: &WaitOptions,
) -> Result<()> {
    wait_for_all(cx, client, vec![WaitTarget::for_update(name, updated.version, updated.revision)], options)
        .await
}

/// Waits until the tasks of a removed service are gone.
///
/// # Errors
/// If the wait times out, or the user interrupts.
pub async fn wait_for_removal(
    cx: &mut Context,
    client: &mut Client,
    service: &pb::RemoveServiceResponse,
    options: &WaitOptions,
) -> Result<()> {
    wait_for_all(cx, client, vec![WaitTarget::for_removal(&service.name, &service.id)], options).await
}

/// Prints the outcome of a change, and how long it took.
fn print_outcome(cx: &mut Context, name: &str, detail: &str, started: Instant) -> Result<()> {
    let elapsed = format_duration(round_to_tenths(started.elapsed()));
    let line = cx.colorize(Color::Green, name, &format!("{name}: {detail} ({elapsed})"));
    writeln!(cx.err, "{line}")?;
    Ok(())
}

/// The number of a failing task's log lines that are shown.
const LOG_TAIL_LINES: i64 = 10;

/// Prints the last log lines of a failing task, unless fetching them fails or times out.
async fn print_log_tail(cx: &mut Context, client: &mut Client, last: &pb::ServiceProgress) -> Result<()> {
    if last.failing_task_id.is_empty() {
        return Ok(());
    }
    let of = last.failing_task_id.clone();
    let tail = LOG_TAIL_LINES;
    let request = pb::LogsRequest { of, tail, stdout: true, stderr: true, ..Default::default() };
    let lines = async {
        let mut stream = client.control.logs(request).await?.into_inner();
        let mut lines = Vec::new();
        while let Some(line) = stream.message().await? {
            if line.note.is_empty() {
                lines.push(line.line);
            }
        }
        Ok::<_, tonic::Status>(lines)
    };
    let lines = match tokio::time::timeout(Duration::from_secs(5), lines).await {
        Ok(Ok(lines)) if !lines.is_empty() => lines,
        _ => return Ok(()),
    };
    writeln!(cx.err, "last log lines of task {}:", last.failing_task)?;
    for line in lines {
        let text: String = String::from_utf8_lossy(&line).chars().filter(|c| !c.is_control()).collect();
        writeln!(cx.err, "  {text}")?;
    }
    Ok(())
}

/// Rounds down to a tenth of a second.
fn round_to_tenths(elapsed: Duration) -> Duration {
    Duration::from_millis(u64::try_from(elapsed.as_millis() / 100).unwrap_or(0) * 100)
}

fn canary_hint(name: &str) -> String {
    format!("decide with `rswarm service promote {name}` or `rswarm service rollback {name}`")
}

fn follow_up_hint(name: &str, removal: bool) -> String {
    if removal {
        "`rswarm node ps` shows what is still running".into()
    } else {
        format!("follow it with `rswarm service ps {name}`")
    }
}

/// A summary line with the number of tasks in the `state_label` state, followed by a line for each task.
fn progress_lines(
    name: &str,
    progress: &pb::ServiceProgress,
    removal: bool,
    state_label: &str,
) -> Vec<String> {
    let mut head = match removal {
        true => format!("{name}: {} still stopping", format_task_count(progress.tasks.len())),
        false if progress.job => {
            let completed = progress.completed;
            let running = progress.running;
            format!(
                "{name}: {completed} of {} completed, {running} running",
                format_task_count(progress.desired as usize)
            )
        }
        false if progress.has_canary => format!("{name}: {}", progress.message),
        false if progress.superseded => format!("{name}: superseded"),
        false => format!(
            "{name}: {} of {} {state_label}",
            progress.running,
            format_task_count(progress.desired as usize)
        ),
    };
    let state = match progress.state() {
        State::Running => "; verifying that they are stable",
        State::Paused => "; paused",
        State::RolledBack => "; rolled back",
        State::TimedOut => "; timed out",
        State::Failed | State::Converging | State::Settled | State::Removed | State::Unspecified => "",
    };
    head += state;
    if let Some(detail) = blocked_reason(progress) {
        head += &format!("; {detail}");
    }
    let mut lines = vec![head];
    let tasks = progress.tasks.iter().take(TASKS_SHOWN_MAX);
    lines.extend(tasks.map(|task| format!("  {}", task_line(task))));
    if let Some(omitted) = progress.tasks.len().checked_sub(TASKS_SHOWN_MAX).filter(|omitted| *omitted > 0) {
        lines.push(format!("  and {omitted} more"));
    }
    lines
}

/// The reason why a service that is blocked on dependencies has no tasks yet. It goes in the summary line, as there are
/// no task lines.
pub fn blocked_reason(progress: &pb::ServiceProgress) -> Option<&str> {
    let is_blocked = progress.state() == State::Converging
        && progress.tasks.is_empty()
        && !progress.has_canary
        && progress.failing_task.is_empty()
        && !progress.message.is_empty();
    is_blocked.then_some(progress.message.as_str())
}

pub fn task_line(task: &pb::TaskProgress) -> String {
    let mut line = format!("{}  {}", task.name, task.observed);
    if !task.node_name.is_empty() {
        line += &format!(" on {}", task.node_name);
    }
    line + &state_reason(task).map(|reason| format!(": {reason}")).unwrap_or_default()
}

/// The task's status message, unless it merely repeats the name of the state.
fn state_reason(task: &pb::TaskProgress) -> Option<&str> {
    Some(task.message.as_str()).filter(|detail| !task.observed.starts_with(detail))
}

fn format_task_count(tasks: usize) -> String {
    if tasks == 1 { "1 task".into() } else { format!("{tasks} tasks") }
}

/// The success message or failure that ends the wait, or `None` while the service is still converging.
fn final_outcome(
    name: &str,
    progress: &pb::ServiceProgress,
    removal: bool,
) -> Option<Result<String, Failure>> {
    let end = |exit, summary: &str| {
        let failing = match progress.failing_task.as_str() {
            "" => String::new(),
            task => format!(" (task {task})"),
        };
        let detail =
            if progress.message.is_empty() { String::new() } else { format!(": {}", progress.message) };
        let failure = Failure::new(exit, format!("`{name}` {summary}{failing}{detail}"));
        let help = if progress.paused_by_spec {
            "the change takes effect after `kubectl rollout resume`".to_owned()
        } else {
            format!("see `rswarm service ps --no-trunc {name}` and `rswarm service logs {name}`")
        };
        Some(Err(failure.with_help(help)))
    };
    match progress.state() {
        State::Unspecified | State::Converging | State::Running => None,
        State::Settled if progress.has_canary => {
            Some(Ok(format!("{}; {}", progress.message, canary_hint(name))))
        }
        State::Failed if progress.inconclusive => {
            let failure = Failure::new(ExitStatus::Inconclusive, format!("`{name}`: {}", progress.message));
            Some(Err(failure.with_help(format!(
                "the canary keeps running until there is enough data to judge it; {}",
                canary_hint(name)
            ))))
        }
        State::Settled if progress.completed > 0 && !progress.message.is_empty() => {
            Some(Ok(progress.message.clone()))
        }
        State::Settled if progress.job => Some(Ok(match progress.desired {
            1 => "completed, 1 task finished".into(),
            desired => format!("completed, {desired} tasks finished"),
        })),
        State::Settled if progress.completed > 0 && progress.completed >= progress.desired => {
            Some(Ok("completed with exit code 0".into()))
        }
        State::Settled => Some(Ok(match progress.desired {
            0 => "has no tasks to run".into(),
            1 => "converged, 1 task running".into(),
            desired => format!("converged, {} of {desired} tasks running", progress.running),
        })),
        State::Removed if removal => Some(Ok(match node_names(&progress.tasks) {
            None => "removed, its tasks have stopped".into(),
            Some(nodes) => {
                format!("removed; tasks on unreachable nodes ({nodes}) will stop when those reconnect")
            }
        })),
        State::Removed => end(ExitStatus::Failed, "was removed while waiting"),
        State::Failed if progress.superseded => {
            let summary = format!("the update of `{name}` was superseded by {}", progress.message);
            Some(Err(Failure::new(ExitStatus::Superseded, summary)
                .with_help(format!("see `rswarm service history {name}`"))))
        }
        State::Failed if progress.job => end(ExitStatus::NotConverged, "failed to complete"),
        State::Failed => end(ExitStatus::NotConverged, "failed to converge"),
        State::Paused => end(ExitStatus::Paused, "has a paused update"),
        State::TimedOut => end(ExitStatus::TimedOut, "exceeded its progress deadline"),
        State::RolledBack => end(ExitStatus::RolledBack, "was rolled back"),
    }
}

/// The names of the nodes of these tasks, if there are any.
fn node_names(tasks: &[pb::TaskProgress]) -> Option<String> {
    let names = tasks.iter().map(|task| task.node_name.as_str());
    let nodes: BTreeSet<&str> = names.filter(|name| !name.is_empty()).collect();
    (!nodes.is_empty()).then(|| nodes.into_iter().collect::<Vec<_>>().join(", "))
}

fn timeout_failure(name: &str, last: &pb::ServiceProgress, after: Duration, removal: bool) -> Failure {
    let blocked = || last.tasks.iter().filter(|task| removal || !task.serves);
    let waiting = blocked().find(|task| state_reason(task).is_some());
    let failing = format!("; task {}: {}", last.failing_task, last.message);
    let failing = Some(failing).filter(|_| !last.failing_task.is_empty() && !last.message.is_empty());
    let reason = waiting.map(|task| format!("; task {} is {}: {}", task.name, task.observed, task.message));
    let reason = reason
        .or(failing)
        .or(blocked().next().map(|task| format!("; task {} is {}", task.name, task.observed)));
    let reason = reason.or(blocked_reason(last).map(|detail| format!("; it {detail}")));
    let reason = reason.or(last.has_canary.then(|| format!("; {}", last.message)));
    let summary = match removal {
        true => "still has tasks",
        false if last.job => "has not completed",
        false => "has not converged",
    };
    let text = format!("`{name}` {summary} after {}{}", format_duration(after), reason.unwrap_or_default());
    Failure::new(ExitStatus::TimedOut, text).with_help(follow_up_hint(name, removal))
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn progress(state: State, running: u32, desired: u32) -> pb::ServiceProgress {
        let task = |name: &str, node: &str, observed: &str, detail: &str| pb::TaskProgress {
            name: name.into(),
            node_name: node.into(),
            observed: observed.into(),
            message: detail.into(),
            serves: observed == "running",
            ..Default::default()
        };
        let tasks = vec![
            task("web.1", "n1", "running", "running"),
            task("web.2", "", "pending", "no node has 8 GiB free"),
        ];
        pb::ServiceProgress { state: state.into(), running, desired, tasks, ..Default::default() }
    }

    #[test]
    fn progress_names_each_task_and_why_it_waits() {
        expect![[r"
            web: 1 of 2 tasks running
              web.1  running on n1
              web.2  pending: no node has 8 GiB free"]]
        .assert_eq(&progress_lines("web", &progress(State::Converging, 1, 2), false, "running").join("\n"));
    }

    #[test]
    fn a_service_without_tasks_says_for_which_others_it_waits() {
        let detail = "waits for db to be healthy".to_owned();
        let held =
            pb::ServiceProgress { tasks: Vec::new(), message: detail, ..progress(State::Converging, 0, 1) };
        let lines = progress_lines("web", &held, false, "running");
        assert_eq!(lines, ["web: 0 of 1 task running; waits for db to be healthy"]);
        let failure = timeout_failure("web", &held, Duration::from_secs(90), false);
        let expected = "`web` has not converged after 1m30s; it waits for db to be healthy";
        assert_eq!(failure.to_string(), expected);
    }

    #[test]
    fn an_update_counts_updated_tasks() {
        let lines = progress_lines("web", &progress(State::Paused, 0, 5), false, "up to date");
        assert_eq!(lines[0], "web: 0 of 5 tasks up to date; paused");
    }

    #[test]
    fn a_removal_counts_remaining_tasks() {
        let lines = progress_lines("web", &progress(State::Converging, 0, 0), true, "running");
        assert_eq!(lines[0], "web: 2 tasks still stopping");
    }

    #[test]
    fn a_failure_quotes_the_task() {
        let mut failed = progress(State::Failed, 1, 2);
        failed.message = "exited with 1".into();
        failed.failing_task = "web.2".into();
        let failure = final_outcome("web", &failed, false).expect("it ends").expect_err("it failed");
        assert_eq!(failure.exit_status, ExitStatus::NotConverged);
        expect![[r#"
            Error: `web` failed to converge (task web.2): exited with 1
              help: see `rswarm service ps --no-trunc web` and `rswarm service logs web`
        "#]]
        .assert_eq(&crate::failure::format_error(&failure.into()));
    }

    #[test]
    fn a_paused_deployment_points_to_rollout_resume() {
        let paused = pb::ServiceProgress { paused_by_spec: true, ..progress(State::Paused, 0, 2) };
        let failure = final_outcome("web", &paused, false).expect("a final state").expect_err("it is paused");
        assert!(crate::failure::format_error(&failure.into()).contains("kubectl rollout resume"));
    }

    #[test]
    fn only_final_states_have_a_verdict() {
        let end = |state, removal| {
            final_outcome("web", &progress(state, 2, 2), removal).map(|end| end.map_err(|f| f.exit_status))
        };
        assert_eq!(end(State::Converging, false), None);
        assert_eq!(end(State::Running, false), None);
        assert_eq!(end(State::Settled, false), Some(Ok("converged, 2 of 2 tasks running".into())));
        assert_eq!(end(State::Paused, false), Some(Err(ExitStatus::Paused)));
        assert_eq!(end(State::TimedOut, false), Some(Err(ExitStatus::TimedOut)));
        assert_eq!(end(State::Removed, false), Some(Err(ExitStatus::Failed)));
    }

    #[test]
    fn a_removal_does_not_wait_for_nodes_that_are_lost() {
        let lost = progress(State::Removed, 0, 0);
        let gone = pb::ServiceProgress { tasks: Vec::new(), ..lost.clone() };
        let end = |progress| {
            let end = final_outcome("web", &progress, true).expect("it ends");
            end.expect("it is removed")
        };
        assert_eq!(end(gone), "removed, its tasks have stopped");
        assert_eq!(end(lost), "removed; tasks on unreachable nodes (n1) will stop when those reconnect");
    }

    #[test]
    fn a_job_is_waited_for_until_it_is_completed() {
        let job = |state, running, completed| pb::ServiceProgress {
            job: true,
            completed,
            tasks: Vec::new(),
            ..progress(state, running, 5)
        };
        let lines = progress_lines("pack", &job(State::Converging, 2, 1), false, "running");
        assert_eq!(lines, ["pack: 1 of 5 tasks completed, 2 running"]);
        let end = |progress: &pb::ServiceProgress| {
            final_outcome("pack", progress, false).map(|end| end.map_err(|failure| failure.to_string()))
        };
        assert_eq!(end(&job(State::Converging, 2, 1)), None);
        let done = "completed, 5 tasks finished";
        assert_eq!(end(&job(State::Settled, 0, 5)), Some(Ok(done.into())));
        assert_eq!(end(&job(State::Failed, 0, 3)), Some(Err("`pack` failed to complete".into())));
    }

    #[test]
    fn a_superseded_change_names_its_successor() {
        let detail = "release 3 of ci@build".to_owned();
        let superseded =
            pb::ServiceProgress { superseded: true, message: detail, ..progress(State::Failed, 0, 1) };
        let failure =
            final_outcome("web", &superseded, false).expect("it ends").expect_err("it is superseded");
        assert_eq!(failure.exit_status, ExitStatus::Superseded);
        assert_eq!(failure.to_string(), "the update of `web` was superseded by release 3 of ci@build");
    }

    #[test]
    fn a_timeout_says_what_it_waited_for() {
        let failure =
            timeout_failure("web", &progress(State::Converging, 1, 2), Duration::from_secs(90), false);
        assert_eq!(failure.exit_status, ExitStatus::TimedOut);
        assert_eq!(
            failure.to_string(),
            "`web` has not converged after 1m30s; task web.2 is pending: no node has 8 GiB free"
        );
    }
}
