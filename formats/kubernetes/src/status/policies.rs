//! The status of the kinds that describe or govern workloads: schedules, autoscalers, budgets and quotas.

use super::meta::{self, Scope, byte_quantity, cpu_quantity, time};
use super::native;
use super::workload::{self, Workload, service_of};
use crate::json::Json;
use crate::object::Object;
use crate::quantity::number_or_percentage;
use crate::quota::{Inventory, QuotaMetric, native_resource};
use crate::{selector, translate};
use rswarm_control::model::{CronJob, qualify};
use rswarm_control::state::State;
use rswarm_control::{Timestamp, reconcile::convergence, reconcile::namespaces};
use serde_json::{Value, json};
use std::sync::Arc;

/// Fills in the status of a Namespace, ResourceQuota, PodDisruptionBudget, CronJob or HorizontalPodAutoscaler. Other
/// kinds are left unchanged.
pub(super) fn add_status(state: &State, object: &mut Object) {
    let (status, version) = match object.kind() {
        "Namespace" if object.at("metadata.deletionTimestamp").is_null() => (json!({"phase": "Active"}), 0),
        "Namespace" => (json!({"phase": "Terminating"}), 0),
        "ResourceQuota" => (quota_status(state, object), 0),
        "PodDisruptionBudget" => disruption_budget_status(state, object),
        "CronJob" => {
            let job = find_cron_job(state, object).cloned();
            // A sync leaves a manual suspension in place without storing it in the object.
            meta::set(object, "spec", "suspend", job.as_ref().filter(|job| job.suspended).map(|_| true));
            job.map_or((json!({}), 0), |job| cron_job_status(state, &job))
        }
        "HorizontalPodAutoscaler" => {
            autoscaler_status(state, object).unwrap_or((json!({"desiredReplicas": 0}), 0))
        }
        _ => return,
    };
    meta::set_section(object, "status", status);
    meta::raise_version(object, version);
}

fn find_cron_job<'a>(state: &'a State, object: &Object) -> Option<&'a Arc<CronJob>> {
    let find = |name: &str| state.cron_job(&qualify(object.namespace(), name));
    find(object.name()).or_else(|| find(&translate::service_name(object.name())))
}

fn cron_job_status(state: &State, job: &CronJob) -> (Value, u64) {
    let runs = |run: &rswarm_control::model::CronRun| state.service(run.service?);
    let active =
        job.active_runs().filter_map(runs).map(|service| meta::reference(&native::workload(state, service)));
    let scheduled = job.history.iter().filter(|run| !run.manual).map(|run| run.scheduled_at.0).max();
    let status = json!({
        "active": Some(Vec::from_iter(active)).filter(|it| !it.is_empty()),
        "lastScheduleTime": scheduled.map(|at| time(Timestamp(at))),
        "lastSuccessfulTime": job.last_success.map(|at| time(Timestamp(at.0))),
    });
    (status, job.history.iter().filter_map(runs).map(|run| run.meta.version).fold(job.version, u64::max))
}

fn autoscaler_status(state: &State, object: &Object) -> Option<(Value, u64)> {
    let service = service_of(state, object.namespace(), object.at("spec.scaleTargetRef.name").text())?;
    let counts = convergence::task_counts(state, service);
    let scaled_at = service.last_scale_decision().map(|it| time(it.at));
    let current = counts.running + counts.unready;
    let status =
        json!({"currentReplicas": current, "desiredReplicas": counts.desired, "lastScaleTime": scaled_at});
    Some((status, service.meta.version))
}

fn disruption_budget_status(state: &State, object: &Object) -> (Value, u64) {
    let spec = &object.0["spec"];
    let mut expected = 0_u32;
    let mut healthy = 0_u32;
    let mut version = 0;
    for workload in
        Workload::list(state, workload::KINDS, Scope { namespace: Some(object.namespace()), name: None })
    {
        if workload
            .object
            .pod_template()
            .is_some_and(|it| selector::matches(&spec["selector"], &it.at("metadata.labels")))
        {
            expected = expected.saturating_add(workload.desired_count() as u32);
            healthy += workload.count(|task| workload.is_ready(task)) as u32;
            version = version.max(meta::version(&workload.object));
        }
    }
    let amount = |key: &str| number_or_percentage(&spec[key], expected, true);
    let desired = amount("minAvailable")
        .or(amount("maxUnavailable").map(|max| expected.saturating_sub(max)))
        .unwrap_or(0);
    let status = json!({
        "observedGeneration": object.0["metadata"]["generation"],
        "expectedPods": expected,
        "currentHealthy": healthy,
        "desiredHealthy": desired,
        "disruptionsAllowed": healthy.saturating_sub(desired),
    });
    (status, version)
}

fn quota_status(state: &State, object: &Object) -> Value {
    let hard = &object.0["spec"]["hard"];
    let demand = namespaces::demand(state, object.namespace());
    let inventory = Inventory::new(state, state.manifests_in(object.namespace()).map(|it| &**it));
    let used = |key: &str| match (QuotaMetric::of(key), native_resource(key)) {
        (Some(measure), _) => Some(measure.format(inventory.usage(measure))),
        (_, Some(resource)) if resource.is_cpu() => cpu_quantity(demand[resource]),
        (_, Some(resource)) if resource.is_bytes() => byte_quantity(demand[resource]),
        (_, resource) => resource.map(|it| demand[it].to_string()),
    };
    json!({"hard": hard, "used": Value::from_iter(hard.entries().map(|(key, _)| (key.clone(), used(key))))})
}
