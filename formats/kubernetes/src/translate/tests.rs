use super::*;
use crate::manifest::objects;
use rswarm_control::model::{Mode, Overlap, RestartCondition, UpdateOrder};
use rswarm_control::state::State;
use std::time::Duration;

fn workload(kind: &str, spec: &str, pod: &str) -> String {
    format!(
        "---\n{{apiVersion: apps/v1, kind: {kind}, metadata: {{name: web}}, spec: {{selector: {{matchLabels: {{app: web}}}}, \
         template: {{metadata: {{labels: {{app: web}}}}, spec: {{containers: [{{name: web, image: nginx}}], {pod}}}}}, {spec}}}}}\n"
    )
}

fn check(yaml: &str, assertions: impl FnOnce(&Workload<'_>, &str)) {
    let objects = objects(yaml);
    let state = State::default();
    let mut diagnostics = Diagnostics::default();
    let translation = translate(&Context::new("default", &state, &objects), &mut diagnostics);
    assertions(&translation.workloads[0], &diagnostics.to_string());
}

#[test]
fn a_strategy_sets_the_order_and_parallelism_of_updates() {
    for (kind, spec, expected) in [
        ("Deployment", "replicas: 10", (UpdateOrder::StartFirst, 3)),
        ("Deployment", "replicas: 10, strategy: {rollingUpdate: {maxSurge: 0}}", (UpdateOrder::StopFirst, 2)),
        ("Deployment", "strategy: {type: Recreate}", (UpdateOrder::StopFirst, 0)),
        ("StatefulSet", "replicas: 10", (UpdateOrder::StopFirst, 1)),
        ("DaemonSet", "", (UpdateOrder::StopFirst, 1)),
    ] {
        check(&workload(kind, spec, ""), |it, diagnostics| {
            let update = &it.service.spec.update;
            assert_eq!(((update.order, update.parallelism), diagnostics), (expected, ""), "{kind} {spec}");
            assert_eq!(it.service.fields.contains("replicas"), spec.contains("replicas"));
        });
    }
}

#[test]
fn a_cron_job_keeps_its_schedule_and_retries_six_times() {
    let yaml = "{apiVersion: batch/v1, kind: CronJob, metadata: {name: a}, spec: {schedule: '@daily', timeZone: Europe/Berlin, \
        concurrencyPolicy: Forbid, jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}}}}";
    check(yaml, |it, _| {
        let cron = it.cron.as_ref().unwrap();
        let spec = &it.service.spec;
        assert_eq!((cron.overlap, cron.schedule.timezone.as_str()), (Overlap::Skip, "Europe/Berlin"));
        assert_eq!(
            spec.mode,
            Mode::ReplicatedJob { completions: 1, max_concurrent: 1, deadline: Duration::ZERO }
        );
        assert_eq!(
            (spec.task.restart.condition, spec.task.restart.max_attempts),
            (RestartCondition::OnFailure, Some(6))
        );
    });
}

#[test]
fn node_affinities_become_constraints_or_errors() {
    let pod = |key: &str| {
        let terms = format!(
            "{{matchExpressions: [{{key: zone, operator: In, values: [a]}}]}}, {{matchExpressions: [{{key: {key}, operator: In, values: [b]}}]}}"
        );
        format!(
            "affinity: {{nodeAffinity: {{requiredDuringSchedulingIgnoredDuringExecution: {{nodeSelectorTerms: [{terms}]}}}}}}"
        )
    };
    check(&workload("Deployment", "", &pod("zone")), |it, _| {
        assert_eq!(it.service.spec.task.placement.constraints[0].to_string(), "node.labels.zone in (a, b)");
    });
    check(&workload("Deployment", "", &pod("disk")), |_, errors| {
        assert!(errors.contains("alternative terms"), "{errors}")
    });
}

#[test]
fn an_autoscaler_and_a_budget_become_settings_of_their_workload() {
    let yaml = workload("Deployment", "", "")
        + "---\n{apiVersion: autoscaling/v1, kind: HorizontalPodAutoscaler, metadata: {name: a}, spec: {minReplicas: 4, \
           maxReplicas: 9, targetCPUUtilizationPercentage: 60, scaleTargetRef: {kind: Deployment, name: web}}}\n\
           ---\n{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: a}, spec: {minAvailable: 50%, \
           selector: {matchLabels: {app: web}}}}";
    check(&yaml, |it, diagnostics| {
        assert_eq!(it.autoscale.as_ref().unwrap().to_string(), "4 to 9 replicas, CPU target 60%");
        assert_eq!((it.service.spec.scheduling.unwrap().max_disrupted, diagnostics), (2, ""));
    });
}

#[test]
fn workloads_of_different_kinds_cannot_share_a_name() {
    let yaml = workload("Deployment", "", "") + &workload("DaemonSet", "", "");
    check(&yaml, |_, errors| assert!(errors.contains("DaemonSet/web has the same name"), "{errors}"));
}
