//! `docker stats`: a container's resource usage.

use super::Containers;
use crate::timestamp::now_ms;
use crate::{Api, Call, Client, Failure, Reply, machine, pb};
use bytes::Bytes;
use rswarm_formats::short::format_rfc3339;
use rswarm_proto::v1::task_action_request::What;
use serde_json::{Value as Json, json};
use std::io;
use std::time::Duration;
use tokio::sync::mpsc;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// A measurement of a container, with its time.
#[derive(Clone, Copy, Default)]
struct Sample {
    at_ms: u64,
    usage: pb::TaskUsage,
}

struct StatsSource {
    client: Client,
    task: String,
    id: String,
    name: String,
}

pub(crate) async fn stats(api: &Api, call: &Call, name: &str) -> Result<Reply, Failure> {
    let mut client = api.client();
    let containers = Containers::fetch(&mut client).await?;
    let container = containers.find(name)?;
    let task = container.state.task.clone();
    let id = container.id.clone();
    let name = container.name();
    let mut subject = StatsSource { client, task, id, name };
    let first = subject.measure().await?;
    // Clients compute CPU usage from two samples.
    if call.query("stream").is_empty() || call.query_flag("stream") {
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(subject.stream_samples(first, sender));
        return Ok(Reply::stream("application/json", receiver));
    }
    if call.query_flag("one-shot") {
        return Ok(Reply::json(&subject.render(Sample::default(), first)));
    }
    tokio::time::sleep(SAMPLE_INTERVAL).await;
    let second = subject.measure().await?;
    Ok(Reply::json(&subject.render(first, second)))
}

impl StatsSource {
    async fn measure(&mut self) -> Result<Sample, Failure> {
        let request =
            pb::TaskActionRequest { task: self.task.clone(), what: What::Stats.into(), ..Default::default() };
        let usage = self.client.containers.ask(request).await?.into_inner().usage.unwrap_or_default();
        Ok(Sample { at_ms: now_ms(), usage })
    }

    /// Sends samples until the container exits or the client disconnects.
    async fn stream_samples(mut self, mut before: Sample, sender: mpsc::Sender<io::Result<Bytes>>) {
        loop {
            tokio::select! {
                () = sender.closed() => return,
                () = tokio::time::sleep(SAMPLE_INTERVAL) => {}
            }
            let Ok(now) = self.measure().await else { return };
            let line = format!("{}\n", self.render(before, now));
            if sender.send(Ok(line.into())).await.is_err() {
                return;
            }
            before = now;
        }
    }

    fn render(&self, before: Sample, now: Sample) -> Json {
        let usage = now.usage;
        let time = |measured: Sample| format_rfc3339(measured.at_ms.saturating_mul(1_000_000));
        let transfer = |op: &str, value: u64| json!({ "major": 0, "minor": 0, "op": op, "value": value });
        json!({
            "id": self.id,
            "name": format!("/{}", self.name),
            "read": time(now),
            "preread": time(before),
            "num_procs": 0,
            "pids_stats": { "current": usage.pids },
            "cpu_stats": cpu_stats(&usage),
            "precpu_stats": cpu_stats(&before.usage),
            "memory_stats": {
                "usage": usage.memory_bytes,
                "limit": usage.memory_limit_bytes,
                "stats": {},
            },
            "blkio_stats": {
                "io_service_bytes_recursive": [
                    transfer("read", usage.read_bytes),
                    transfer("write", usage.written_bytes),
                ],
            },
            "networks": {
                "eth0": {
                    "rx_bytes": usage.received_bytes,
                    "rx_packets": 0,
                    "rx_errors": 0,
                    "rx_dropped": 0,
                    "tx_bytes": usage.sent_bytes,
                    "tx_packets": 0,
                    "tx_errors": 0,
                    "tx_dropped": 0,
                },
            },
        })
    }
}

/// CPU usage. Clients divide it by the total CPU time of the host.
fn cpu_stats(usage: &pb::TaskUsage) -> Json {
    let count = machine::cpu_count();
    json!({
        "cpu_usage": { "total_usage": usage.cpu_ns, "usage_in_kernelmode": 0, "usage_in_usermode": 0 },
        "system_cpu_usage": usage.at_ns.saturating_mul(count),
        "online_cpus": count,
        "throttling_data": { "periods": 0, "throttled_periods": usage.throttled_periods, "throttled_time": 0 },
    })
}
