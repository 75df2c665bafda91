//! Adds what pods use now to the status of autoscalers.

use crate::call::Call;
use rswarm_control::model::Resources;
use rswarm_control::rules::access::View;
use rswarm_kubernetes::object::Object;
use rswarm_kubernetes::status::{self, PodUsage};
use rswarm_proto::v1 as pb;
use std::time::Duration;

/// A node that does not respond must not hold up the request for long.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Does nothing for objects of other kinds. Without measurements, clients show the metrics as unknown.
pub(crate) async fn add_to_autoscalers(call: &mut Call, view: &View, objects: &mut [Object]) {
    if objects.first().is_none_or(|object| object.kind() != "HorizontalPodAutoscaler") {
        return;
    }
    let ask = Some(pb::UseRequest { tasks: true, ..Default::default() });
    let request = call.client.diagnostics.usage(pb::UsageRequest { nodes: Vec::new(), ask });
    let Ok(Ok(response)) = tokio::time::timeout(TIMEOUT, request).await else { return };

    let tasks =
        response.into_inner().nodes.into_iter().filter_map(|node| node.r#use).flat_map(|usage| usage.each);
    let usage: PodUsage = tasks
        .filter_map(|(task, used)| {
            Some((
                task.parse().ok()?,
                Resources { nano_cpus: used.nano_cpus, memory_bytes: used.memory_bytes },
            ))
        })
        .collect();
    objects.iter_mut().for_each(|autoscaler| status::add_current_metrics(view, autoscaler, &usage));
}
