//! HorizontalPodAutoscalers and PodDisruptionBudgets, which become settings of their workloads.

use super::context::{Context, Workload};
use super::labels::matches_template;
use crate::diagnostic::Diagnostics;
use crate::json::Json;
use crate::object::Field;
use crate::quantity::{self, number_or_percentage};
use crate::support::{Support, applied, stored, warned, whole};
use rswarm_control::level;
use rswarm_control::model::{AutoscalePolicy, ServiceSpec};
use serde_json::Value;
use std::time::Duration;

pub(super) const FIELDS: &[Support] = &[
    whole("HorizontalPodAutoscalerSpec", "scaleTargetRef minReplicas maxReplicas metrics"),
    stored("CrossVersionObjectReference", "apiVersion"),
    applied("HorizontalPodAutoscalerSpec", "behavior"),
    applied("HorizontalPodAutoscalerBehavior", "scaleDown"),
    warned(
        "HorizontalPodAutoscalerBehavior",
        "scaleUp",
        "scaling up adds at most four pods, or doubles them, every 15 s",
    ),
    applied("HPAScalingRules", "stabilizationWindowSeconds selectPolicy"),
    warned("HPAScalingRules", "policies tolerance", "scaling down follows only the stabilization window"),
    applied("PodDisruptionBudgetSpec", "selector minAvailable maxUnavailable"),
    warned(
        "PodDisruptionBudgetSpec",
        "unhealthyPodEvictionPolicy",
        "the budget protects only pods that are ready",
    ),
];

pub(super) fn translate(
    context: &Context<'_>,
    workloads: &mut [Workload<'_>],
    diagnostics: &mut Diagnostics,
) {
    for autoscaler in context.objects_of_kind("HorizontalPodAutoscaler") {
        let target = autoscaler.at("spec.scaleTargetRef");
        match workloads
            .iter_mut()
            .find(|it| target["kind"] == it.object.kind() && target["name"] == it.object.name())
        {
            None => diagnostics.warn(&target, "has no effect until this workload exists"),
            Some(workload) if workload.autoscale.is_some() => {
                diagnostics.error(&target, "the workload has another autoscaler")
            }
            Some(workload) => {
                workload.autoscale =
                    policy(context, &autoscaler.at("spec"), &workload.service.spec, diagnostics)
            }
        }
    }
    for budget in context.objects_of_kind("PodDisruptionBudget").iter().map(|it| it.at("spec")) {
        let is_selected = |it: &&mut Workload<'_>| {
            !it.service.spec.mode.is_job() && matches_template(&budget["selector"], &it.template)
        };
        let selected: Vec<_> = workloads.iter_mut().filter(is_selected).collect();
        if selected.len() > 1 {
            diagnostics
                .warn(&budget.at("selector"), "the budget applies to each selected workload separately");
        }
        selected.into_iter().for_each(|workload| limit_disruptions(&budget, workload, diagnostics));
    }
}

fn policy(
    context: &Context<'_>,
    spec: &Field<'_>,
    service: &ServiceSpec,
    diagnostics: &mut Diagnostics,
) -> Option<AutoscalePolicy> {
    let mut policy = AutoscalePolicy {
        min: spec["minReplicas"].integer()?,
        max: spec["maxReplicas"].integer()?,
        ..Default::default()
    };
    for metric in spec.at("metrics").list() {
        let target = &metric["resource"]["target"];
        let problem = match metric["resource"]["name"].text() {
            "cpu" => {
                policy.cpu_percent = cpu_target(target, service).unwrap_or(0);
                continue;
            }
            "memory" if context.state.feature_level() < level::POD_RUNTIME => {
                "not all managers run rswarm 0.3.0"
            }
            "memory" => {
                policy.memory_bytes = memory_target(target, service).unwrap_or(0);
                if policy.memory_bytes > 0 {
                    continue;
                }
                "the pods request no memory, so they have no utilization"
            }
            _ => "the only supported metrics are the resources `cpu` and `memory`",
        };
        diagnostics.warn(&metric, format!("has no effect: {problem}"));
    }
    if policy.cpu_percent == 0 && policy.memory_bytes == 0 {
        diagnostics.error(&spec.at("metrics"), "needs a usable target for the resource `cpu` or `memory`");
    }
    let down = spec.at("behavior.scaleDown");
    if down["selectPolicy"] == "Disabled" {
        diagnostics
            .error(&down.at("selectPolicy"), "scaling down cannot be disabled; raise `minReplicas` instead");
    }
    if let Some(seconds) = down["stabilizationWindowSeconds"].as_u64() {
        policy.scale_down_delay = Duration::from_secs(seconds);
    }
    Some(policy)
}

/// The percentage of the CPU request, else of the limit, else of one core.
fn cpu_target(target: &Value, service: &ServiceSpec) -> Option<u32> {
    let resources = &service.task.resources;
    let base =
        [resources.reservations.nano_cpus, resources.limits.nano_cpus].into_iter().find(|nanos| *nanos > 0);
    let share =
        |nanos: u64| u32::try_from(nanos.saturating_mul(100).div_ceil(base.unwrap_or(1_000_000_000))).ok();
    target["averageUtilization"].integer().or_else(|| share(quantity::nanos(&target["averageValue"])?))
}

fn memory_target(target: &Value, service: &ServiceSpec) -> Option<u64> {
    let requested = service.task.total_reservations().memory_bytes;
    let share = target["averageUtilization"].as_u64().map(|percent| requested.saturating_mul(percent) / 100);
    share.or_else(|| quantity::units(&target["averageValue"]))
}

fn limit_disruptions(budget: &Field<'_>, workload: &mut Workload<'_>, diagnostics: &mut Diagnostics) {
    let spec = &mut workload.service.spec;
    let replicas = workload.autoscale.as_ref().map(|it| it.min).or(spec.mode.replicas()).unwrap_or(1);
    let amount = |name| number_or_percentage(&budget[name], replicas, true);
    let Some(allowed) =
        amount("maxUnavailable").or_else(|| Some(replicas.saturating_sub(amount("minAvailable")?)))
    else {
        return;
    };
    if allowed == 0 && replicas > 0 {
        diagnostics
            .warn(budget, "this budget would block every drain, so one pod at a time may be disrupted");
    }
    let limit = &mut spec.scheduling.get_or_insert_default().max_disrupted;
    *limit = if *limit == 0 { allowed.max(1) } else { allowed.clamp(1, *limit) };
}
