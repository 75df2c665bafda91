//! Resource usage over the last hour or day, fetched from the nodes.

use crate::usage;
use rswarm_client::Client;
use rswarm_proto::v1 as pb;
use serde::Serialize;
use std::collections::BTreeSet;

/// The sentinel value for a sampling interval without a measurement.
const MISSING_SAMPLE: u32 = u32::MAX;

/// The resource usage of a task or a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct UsageSeries {
    /// The ID of the task or node that was measured.
    pub id: String,
    /// The time at which the last sampling interval ended.
    pub end_ms: u64,
    /// The length of a sampling interval.
    pub step_ms: u32,
    /// CPU usage in millicores: one value per sampling interval, oldest first.
    pub milli_cpus: Vec<Option<u32>>,
    /// Memory usage in KiB: one value per sampling interval, oldest first.
    pub memory_kib: Vec<Option<u32>>,
}

/// Fetches the usage history of the given tasks from the given nodes. With no tasks, fetches the nodes' own usage.
/// `day` selects the last day instead of the last hour.
pub async fn fetch_usage_history(
    client: &mut Client,
    nodes: Vec<String>,
    tasks: &BTreeSet<String>,
    day: bool,
) -> Vec<UsageSeries> {
    let request = pb::UseRequest { history: true, day, ..Default::default() };
    let measured = usage::fetch_node_usage(client, nodes, request).await;
    measured.into_values().flat_map(|node| series_from_node(node, tasks)).collect()
}

/// Extracts the requested series from a node's response. Nodes running an older version send none.
fn series_from_node(node: pb::NodeUsage, tasks: &BTreeSet<String>) -> Vec<UsageSeries> {
    let Some(pb::UseHistory { end_ms, step_ms, series }) = node.r#use.and_then(|all| all.history) else {
        return Vec::new();
    };
    let is_wanted = |series: &pb::UseSeries| {
        if tasks.is_empty() { series.task.is_empty() } else { tasks.contains(&series.task) }
    };
    let values =
        |all: Vec<u32>| all.into_iter().map(|value| (value != MISSING_SAMPLE).then_some(value)).collect();
    let used = |series: pb::UseSeries| UsageSeries {
        id: if series.task.is_empty() { node.node.clone() } else { series.task },
        end_ms,
        step_ms,
        milli_cpus: values(series.milli_cpus),
        memory_kib: values(series.memory_kib),
    };
    series.into_iter().filter(is_wanted).map(used).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_is_shown_unless_tasks_are_named() {
        let series = |task: &str| pb::UseSeries {
            task: task.into(),
            milli_cpus: vec![250, MISSING_SAMPLE],
            memory_kib: vec![1, MISSING_SAMPLE],
        };
        let history = pb::UseHistory { end_ms: 9, step_ms: 10_000, series: vec![series(""), series("t1")] };
        let r#use = Some(pb::NodeUse { history: Some(history), ..Default::default() });
        let node = pb::NodeUsage { node: "n1".into(), r#use, ..Default::default() };
        let ids = |tasks: &[&str]| {
            let used = series_from_node(node.clone(), &tasks.iter().map(|task| (*task).to_owned()).collect());
            used.into_iter().map(|one| one.id).collect::<Vec<_>>()
        };
        assert_eq!(ids(&[]), ["n1"]);
        assert_eq!(ids(&["t1", "t2"]), ["t1"]);
        assert_eq!(series_from_node(node.clone(), &BTreeSet::new())[0].milli_cpus, [Some(250), None]);
        assert!(series_from_node(pb::NodeUsage::default(), &BTreeSet::new()).is_empty());
    }
}
