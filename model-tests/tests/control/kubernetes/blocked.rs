//! What a workload still follows while one of its ConfigMaps is missing.

use super::*;

fn blocked(yaml: &str) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.write(api(&(config_map("one") + yaml)));
    cluster.write(deletion_of(&config_map("one")));
    cluster
}

#[test]
fn a_blocked_workload_is_scaled_with_its_deployed_template() {
    let web = deployment("web", CONSUMER);
    let mut cluster = blocked(&web);
    let observe = |cluster: &Cluster| {
        let spec = &cluster.service("web").spec;
        assert_eq!(cluster.column("Deployment", "spec.replicas"), spec.mode.replicas().unwrap().to_string());
        format!("{} {}", spec.mode.replicas().unwrap(), spec.task.containers[0].image)
    };
    for count in [0, 3] {
        let new =
            web.replace("replicas: 2", &format!("replicas: {count}")).replace("image: app", "image: new");
        cluster.write_as(&user(AccessRole::Editor), api(&new)).unwrap();
        assert_eq!((observe(&cluster), cluster.service("web").spec_version), (format!("{count} app"), 1));
        assert!(!cluster.write_as(&user(AccessRole::Editor), api(&new)).unwrap());
    }
    cluster.submit(&Request::ScaleService { service: "web".into(), replicas: 1 });
    assert_eq!(observe(&cluster), "1 app");
    cluster.write(api(&config_map("two")));
    assert_eq!([observe(&cluster), cluster.mounted("web")], ["1 new", "two"]);
}

#[test]
fn a_blocked_workload_follows_its_autoscaler_budget_and_strategy() {
    let web =
        deployment("web", &CONSUMER.replace("image: app", "image: app, resources: {requests: {cpu: 100m}}"));
    let spec = "spec: {maxReplicas: 9, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}";
    let autoscaler = object("autoscaling/v2", "HorizontalPodAutoscaler", "web", spec);
    let spec = "spec: {maxUnavailable: 2, selector: {matchLabels: {app: web}}}";
    let mut cluster = blocked(&web);
    cluster.write(api(&web.replace("replicas: 2", "replicas: 2, minReadySeconds: 7")));
    cluster.write(api(&object("policy/v1", "PodDisruptionBudget", "web", spec)));
    cluster.write(api(&autoscaler));
    let service = cluster.service("web");
    assert!(service.autoscale.is_some());
    assert_eq!(
        (service.spec.update.healthy_time.as_secs(), service.spec.scheduling.unwrap().max_disrupted),
        (7, 2)
    );
    cluster.write(deletion_of(&autoscaler));
    assert!(cluster.service("web").autoscale.is_none());
}

#[test]
fn a_blocked_cron_job_follows_its_schedule() {
    let job = format!("jobTemplate: {{spec: {{template: {{spec: {{restartPolicy: Never, {CONSUMER}}}}}}}}}");
    let report =
        |fields: &str| object("batch/v1", "CronJob", "report", &format!("spec: {{{fields}, {job}}}"));
    let mut cluster = blocked(&report("schedule: '0 2 * * *'"));
    cluster.write(api(&report("schedule: '0 3 * * *', suspend: true")));
    let job = cluster.state.cron_job("report").unwrap();
    assert!(job.suspended && job.spec.schedule.expressions == ["0 3 * * *"]);
    assert_eq!(job.job.task.payload_ids().count(), 1);
}
