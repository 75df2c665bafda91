//! `rswarm stats`

use super::request_task_action;
use crate::output::units::{format_memory, size};
use crate::output::{ListFormat, ListOptions, Struct};
use crate::{Client, Context, pb};
use anyhow::Result;
use futures_util::future::join_all;
use rswarm_control::report::problems::Kind;
use rswarm_proto::v1::task_action_request::What;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;

/// The sampling interval, over which CPU usage is calculated.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Display live resource usage of running tasks
#[derive(Debug, clap::Args)]
pub struct Stats {
    /// Services or tasks (default: all running tasks)
    #[arg(value_name = "SERVICE|TASK")]
    of: Vec<String>,
    /// Print once, instead of every second
    #[arg(long)]
    no_stream: bool,
    /// `table`, `table TEMPLATE`, `json`, `raw`, or a template such as '{{.Name}} {{.CPUPerc}}'
    #[arg(long, value_name = "FORMAT")]
    format: Option<String>,
    /// Accepted for compatibility; IDs are always printed in full
    #[arg(long, hide = true)]
    no_trunc: bool,
    /// Accepted for compatibility; only running tasks are shown
    #[arg(short, long, hide = true)]
    all: bool,
}

const LISTING: ListFormat = ListFormat {
    columns: &[
        ("ID", "TASK ID"),
        ("Container", "CONTAINER"),
        ("Name", "NAME"),
        ("Node", "NODE"),
        ("CPUPerc", "CPU %"),
        ("MemUsage", "MEM USAGE / LIMIT"),
        ("MemPerc", "MEM %"),
        ("NetIO", "NET I/O"),
        ("BlockIO", "BLOCK I/O"),
        ("PIDs", "PIDS"),
        ("Pressure", "PRESSURE CPU / MEM / IO"),
        ("Throttled", "THROTTLED"),
        ("OOMKills", "OOM KILLS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.CPUPerc}}\t{{.MemUsage}}\t{{.MemPerc}}\t{{.NetIO}}\t{{.BlockIO}}\t{{.PIDs}}",
    raw_template: "task_id: {{.ID}}\nname: {{.Name}}\ncpu: {{.CPUPerc}}\nmemory: {{.MemUsage}}\n",
};

impl Stats {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let options = ListOptions { format: self.format.clone(), ..ListOptions::default() };
        let mut before = sample_usage(&mut client, &self.of).await?;
        if let Ok(status) = client.status_without_headroom().await {
            let unmeasured =
                status.problem_details.iter().filter(|problem| problem.kind == Kind::Cgroup.word());
            cx.print_warnings(&Vec::from_iter(
                unmeasured.map(|problem| format!("node {}: {}", problem.name, problem.message)),
            ))?;
        }
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let now = sample_usage(&mut client, &self.of).await?;
            let rows: Vec<Struct> =
                now.values().map(|response| table_row(response, before.get(&response.task_id))).collect();
            let text = LISTING.print(&rows, "ID", &options)?;
            if cx.is_terminal && !self.no_stream {
                // Moves to the top left corner, and erases the screen.
                cx.out.raw_writer().write_all(b"\x1b[H\x1b[J")?;
            }
            cx.print(&text)?;
            cx.out.flush()?;
            if self.no_stream {
                return Ok(());
            }
            before = now;
        }
    }
}

/// Resource usage by task ID. Omits tasks that exit in the meantime.
async fn sample_usage(
    client: &mut Client,
    targets: &[String],
) -> Result<BTreeMap<String, pb::TaskActionResponse>> {
    let services = client.services(&[]).await?.services;
    let is_service = |name: &String| {
        services.iter().any(|service| {
            service.id == *name || service.spec.as_ref().is_some_and(|spec| spec.name == *name)
        })
    };
    let (services, tasks): (Vec<String>, Vec<String>) = targets.iter().cloned().partition(is_service);
    let mut samples = Vec::new();
    if targets.is_empty() || !services.is_empty() {
        let request = pb::ListTasksRequest { services, ..Default::default() };
        samples.extend(client.tasks(request).await?.tasks);
    }
    if !tasks.is_empty() {
        let request = pb::ListTasksRequest { tasks, ..Default::default() };
        samples.extend(client.tasks(request).await?.tasks);
    }
    let running = samples.into_iter().filter(|task| task.observed() == pb::Observed::Running);
    let responses = join_all(running.map(|task| {
        let mut client = client.clone();
        async move { request_task_action(&mut client, &task.id, What::Stats).await }
    }));
    Ok(responses.await.into_iter().flatten().map(|response| (response.task_id.clone(), response)).collect())
}

fn table_row(response: &pb::TaskActionResponse, before: Option<&pb::TaskActionResponse>) -> Struct {
    let now = response.usage.unwrap_or_default();
    let previous = before.and_then(|before| before.usage).filter(|previous| previous.at_ns < now.at_ns);
    // CPU usage needs two samples, so it is unknown for a task that has just started.
    let cpu_percent = previous.map(|previous| {
        let cpu = now.cpu_ns.saturating_sub(previous.cpu_ns) as f64;
        cpu * 100.0 / (now.at_ns - previous.at_ns) as f64
    });
    let percent = |share: f64| format!("{share:.2}%");
    let limit = now.memory_limit_bytes.max(1);
    let pressure = now.pressure.map_or("-- / -- / --".to_owned(), |pressure| {
        let hundredths = |share: u32| percent(f64::from(share) / 100.0);
        format!(
            "{} / {} / {}",
            hundredths(pressure.cpu),
            hundredths(pressure.memory),
            hundredths(pressure.io)
        )
    });
    Struct::new("stats")
        .with("ID", response.task_id.as_str())
        .with("Container", response.task_id.as_str())
        .with("Name", response.task_name.as_str())
        .with("Node", response.node_name.as_str())
        .with("CPUPerc", cpu_percent.map_or("--".to_owned(), percent))
        .with(
            "MemUsage",
            format!("{} / {}", format_memory(now.memory_bytes), format_memory(now.memory_limit_bytes)),
        )
        .with("MemPerc", percent(now.memory_bytes as f64 * 100.0 / limit as f64))
        .with("NetIO", format!("{} / {}", size(now.received_bytes), size(now.sent_bytes)))
        .with("BlockIO", format!("{} / {}", size(now.read_bytes), size(now.written_bytes)))
        .with("PIDs", now.pids.to_string())
        .with("Pressure", pressure)
        .with("Throttled", now.throttled_periods.to_string())
        .with("OOMKills", now.oom_kills.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn cpu_percentage_covers_the_interval_between_two_samples() {
        let response = |at_ns, cpu_ns| pb::TaskActionResponse {
            task_id: "0t1".into(),
            task_name: "web.1".into(),
            node_name: "n1".into(),
            usage: Some(pb::TaskUsage {
                at_ns,
                cpu_ns,
                memory_bytes: 64 << 20,
                memory_limit_bytes: 256 << 20,
                pids: 3,
                received_bytes: 1200,
                pressure: Some(pb::Pressure { cpu: 1234, memory: 0, io: 5 }),
                ..Default::default()
            }),
            ..Default::default()
        };
        let before = response(1_000_000_000, 0);
        let now = response(3_000_000_000, 3_000_000_000);
        let rows = [table_row(&now, Some(&before)), table_row(&now, None)];
        let format = "{{.Name}} {{.CPUPerc}} {{.MemUsage}} {{.MemPerc}} {{.NetIO}} {{.PIDs}} {{.Pressure}}";
        let options = ListOptions { format: Some(format.into()), ..ListOptions::default() };
        expect![[r"
            web.1 150.00% 64MiB / 256MiB 25.00% 1.2kB / 0B 3 12.34% / 0.00% / 0.05%
            web.1 -- 64MiB / 256MiB 25.00% 1.2kB / 0B 3 12.34% / 0.00% / 0.05%
        "]]
        .assert_eq(&LISTING.print(&rows, "ID", &options).expect("it prints"));
    }
}
