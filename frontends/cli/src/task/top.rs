//! `rswarm top web.1`

use super::request_task_action;
use crate::output::table;
use crate::output::units::{format_rfc3339, now_ms};
use crate::stack::short_names::expand_to_task;
use crate::{Client, Context, Failure, pb};
use anyhow::Result;
use rswarm_proto::v1::task_action_request::What;

/// The columns of `ps -ef`.
pub const HEADINGS: &str = "UID\tPID\tPPID\tC\tSTIME\tTTY\tTIME\tCMD";

/// List the processes of a running task
#[derive(Debug, clap::Args)]
pub struct Top {
    /// Task name (such as `web.1`), ID or ID prefix, or a service to use its first running task
    task: String,
}

impl Top {
    /// Lists the task's processes. PIDs are as seen on the task's node, not inside the container.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let task = expand_to_task(cx, &mut client, &self.task).await?;
        let processes =
            fetch_processes(&mut client, &task).await.map_err(|error| with_kubectl_tip(error, &task))?;
        cx.print(&render(&processes, now_ms()))
    }
}

pub async fn fetch_processes(client: &mut Client, task: &str) -> Result<Vec<pb::TaskProcess>> {
    Ok(request_task_action(client, task, What::Top).await?.processes)
}

/// Adds a hint for users who typed a `kubectl top` argument such as `node`. This happens only after the lookup fails,
/// because a task could have that name.
fn with_kubectl_tip(error: anyhow::Error, task: &str) -> anyhow::Error {
    let tip = match task {
        "node" | "nodes" => "`rswarm node ls --usage` shows the resource usage of nodes",
        "pod" | "pods" => "`rswarm stats` shows the resource usage of tasks",
        _ => return error,
    };
    Failure::general(error.root_cause().to_string()).with_help(tip).into()
}

fn render(processes: &[pb::TaskProcess], now_ms: u64) -> String {
    let rows: String = processes.iter().map(|process| format_process(process, now_ms) + "\n").collect();
    table::align_columns(&format!("{HEADINGS}\n{rows}"))
}

/// The tab-separated cells below [`HEADINGS`].
pub fn format_process(process: &pb::TaskProcess, now_ms: u64) -> String {
    let age_ms = now_ms.saturating_sub(process.started_at_ms).max(1);
    let cpu_percent = (process.cpu_ns / 10_000 / age_ms).min(99);
    let timestamp = format_rfc3339(process.started_at_ms * 1_000_000);
    // Show the start time for processes younger than 24 hours, and the start date for older ones.
    let started = if age_ms < 24 * 60 * 60 * 1000 { timestamp.get(11..16) } else { timestamp.get(5..10) };
    let tty = process.tty.map_or("?".to_owned(), |number| format!("pts/{number}"));
    let seconds = process.cpu_ns / 1_000_000_000;
    let time = format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
    let command: String = process.command.chars().map(|c| if c.is_control() { '?' } else { c }).collect();
    let pb::TaskProcess { uid, pid, ppid, .. } = process;
    let started = started.unwrap_or_default();
    format!("{uid}\t{pid}\t{ppid}\t{cpu_percent}\t{started}\t{tty}\t{time}\t{command}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn processes_are_listed_as_by_ps() {
        let now_ms = 1_795_216_027_500;
        let process = |pid, tty, cpu_ns, started_at_ms, command: &str| pb::TaskProcess {
            uid: 33,
            pid,
            ppid: 1,
            started_at_ms,
            cpu_ns,
            tty,
            command: command.into(),
        };
        let processes = [
            process(4242, None, 5_000_000_000, now_ms - 10_000, "nginx: master"),
            process(4243, Some(0), 0, now_ms - 100_000_000, "sh -c a\nb"),
        ];
        expect![[r"
            UID       PID       PPID      C         STIME     TTY       TIME       CMD
            33        4242      1         50        23:06     ?         00:00:05   nginx: master
            33        4243      1         0         11-19     pts/0     00:00:00   sh -c a?b
        "]]
        .assert_eq(&render(&processes, now_ms));
    }
}
