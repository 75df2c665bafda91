//! The current metrics of a HorizontalPodAutoscaler. The cluster's state has no usage, so the caller measures it.

use super::meta::{self, byte_quantity, cpu_quantity};
use super::workload::service_of;
use crate::json::Json as _;
use crate::object::Object;
use rswarm_control::ids::TaskId;
use rswarm_control::model::Resources;
use rswarm_control::state::State;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// What each task uses now.
pub type PodUsage = BTreeMap<TaskId, Resources>;

/// Sets `status.currentMetrics` to the averages of the target's measured pods, if it has any.
pub fn add_current_metrics(state: &State, autoscaler: &mut Object, usage: &PodUsage) {
    let target = autoscaler.at("spec.scaleTargetRef.name").text();
    let Some(service) = service_of(state, autoscaler.namespace(), target) else { return };
    let tasks = state.tasks_of(service.id).filter(|task| task.is_live() && task.is_wanted());
    let measured: Vec<_> =
        tasks.filter_map(|task| Some((*usage.get(&task.id)?, task.spec.total_reservations()))).collect();
    if measured.is_empty() {
        return;
    }

    let current = |metric: &Value| {
        let name = metric["resource"]["name"].text();
        let amount =
            |resources: Resources| if name == "cpu" { resources.nano_cpus } else { resources.memory_bytes };
        let used = measured.iter().map(|(used, _)| amount(*used)).fold(0, u64::saturating_add);
        let requested = measured.iter().map(|(_, requested)| amount(*requested)).fold(0, u64::saturating_add);
        let average = used / measured.len() as u64;
        let value = match name {
            "cpu" => cpu_quantity(average),
            "memory" => byte_quantity(average),
            _ => return json!({"type": metric["type"]}),
        };
        let current = json!({"averageValue": value, "averageUtilization": used.saturating_mul(100).checked_div(requested)});
        meta::without_nulls(json!({"type": "Resource", "resource": {"name": name, "current": current}}))
    };
    let metrics: Vec<_> = autoscaler.0["spec"]["metrics"].items().iter().map(current).collect();
    meta::set(autoscaler, "status", "currentMetrics", metrics);
}
