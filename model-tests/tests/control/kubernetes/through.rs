//! kubectl and rswarm's own commands see the same workload, and need the same roles.

use super::{Cluster, *};
use rswarm_control::admission::CronAction;
use rswarm_control::model::*;
use rswarm_kubernetes::ownership::FieldManager;
use serde_json::{Value, json};
use std::time::Duration;

const CONTAINER: &str = "/spec/template/spec/containers/0";

type Edit = fn(&mut ServiceSpec);

fn task(spec: &mut ServiceSpec) -> &mut TaskSpec {
    Arc::make_mut(&mut spec.task)
}

fn main(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    &mut task(spec).containers[0]
}

fn cron_job() -> String {
    let template = format!("template: {{spec: {{restartPolicy: Never, {PLAIN}}}}}");
    object(
        "batch/v1",
        "CronJob",
        "report",
        &format!("spec: {{schedule: '0 3 * * *', jobTemplate: {{spec: {{{template}}}}}}}"),
    )
}

fn command(object: Object) -> Write {
    let manager =
        FieldManager { name: "kubectl".into(), applies: false, forces: false, subresource: String::new() };
    Write {
        objects: vec![(object, None)],
        field_manager: Some(manager),
        namespace: "default".into(),
        ..Write::default()
    }
}

impl Cluster {
    fn serving(yaml: &str) -> Self {
        let mut cluster = Self::new();
        cluster.write(api(yaml));
        cluster.run(Duration::from_secs(20));
        cluster
    }

    #[track_caller]
    fn update_web(&mut self, edit: Edit) {
        let mut spec = self.service("web").spec.clone();
        edit(&mut spec);
        self.send(Request::UpdateService {
            service: "web".into(),
            version: None,
            spec,
            networks: Vec::new(),
        });
    }

    fn shown(&self, kind: &str, name: &str) -> Object {
        rswarm_kubernetes::status::get(&self.state, Resource::for_kind(kind).unwrap(), "default", name)
            .unwrap()
    }

    fn shown_web(&self, pointer: &str) -> Value {
        self.shown("Deployment", "web").0.pointer(pointer).cloned().unwrap_or_default()
    }

    fn patch_of(&self, kind: &str, name: &str, edit: impl FnOnce(&mut Value)) -> Write {
        let mut object = self.shown(kind, name);
        edit(&mut object.0["spec"]);
        command(object)
    }

    fn set_web_image(&mut self, image: &str) {
        self.write(self.patch_of("Deployment", "web", |spec| {
            spec["template"]["spec"]["containers"][0]["image"] = image.into()
        }));
    }

    fn differences(&self) -> Vec<String> {
        self.state.manifests().flat_map(|manifest| manifest.differences.clone()).collect()
    }
}

#[test]
fn an_expressible_change_shows_in_the_object_which_reproduces_it() {
    let cases: [(Edit, String, Value); 10] = [
        (|spec| main(spec).image = "app:2".into(), format!("{CONTAINER}/image"), json!("app:2")),
        (|spec| main(spec).args = vec!["-v".into()], format!("{CONTAINER}/args"), json!(["-v"])),
        (
            |spec| main(spec).env.push(EnvVar { name: "A".into(), value: "1".into() }),
            format!("{CONTAINER}/env/1/value"),
            json!("1"),
        ),
        (
            |spec| main(spec).env.retain(|variable| variable.name != "MODE"),
            format!("{CONTAINER}/env/0"),
            Value::Null,
        ),
        (
            |spec| task(spec).resources.limits.memory_bytes = 64 << 20,
            format!("{CONTAINER}/resources/limits/memory"),
            json!("64Mi"),
        ),
        (
            |spec| task(spec).resources.reservations.nano_cpus = 250_000_000,
            format!("{CONTAINER}/resources/requests/cpu"),
            json!("250m"),
        ),
        (
            |spec| task(spec).placement.constraints.push("node.labels.disk==ssd".parse().unwrap()),
            "/spec/template/spec/nodeSelector/disk".into(),
            json!("ssd"),
        ),
        (
            |spec| main(spec).stop_grace = Duration::from_secs(3),
            "/spec/template/spec/terminationGracePeriodSeconds".into(),
            json!(3),
        ),
        (|spec| spec.update.parallelism = 2, "/spec/strategy/rollingUpdate/maxSurge".into(), json!(2)),
        (|spec| spec.mode = Mode::Replicated { replicas: 8 }, "/spec/replicas".into(), json!(8)),
    ];
    let service = object("v1", "Service", "web", "spec: {selector: {app: web}, ports: [{port: 80}]}");
    let serving =
        Cluster::serving(&(deployment("web", &format!("enableServiceLinks: true, {PLAIN}")) + &service));
    for (edit, pointer, expected) in cases {
        let mut cluster = serving.clone();
        cluster.update_web(edit);
        assert_eq!(cluster.shown_web(&pointer), expected, "{pointer}");
        assert_eq!(cluster.differences(), [""; 0], "{pointer}");
        assert_eq!(cluster.service("web").revision, 2, "{pointer}");

        let updated = cluster.service("web").spec.clone();
        cluster.write(Write { field_manager: None, ..command(cluster.shown("Deployment", "web")) });
        assert_eq!(cluster.service("web").spec, updated, "{pointer}");

        cluster.send(Request::RollbackService { service: "web".into(), version: None, to: None });
        assert_eq!(cluster.service("web").spec, serving.service("web").spec, "{pointer}");
        assert_ne!(cluster.shown_web(&pointer), expected, "{pointer}");
        assert_eq!(cluster.differences(), [""; 0], "{pointer}");
    }
}

#[test]
fn a_change_that_replaces_no_task_keeps_the_templates_hash() {
    let mut cluster = Cluster::serving(&deployment("web", PLAIN));
    let pods = cluster.column("Pod", "metadata.name");
    cluster.update_web(|spec| task(spec).resources.limits.memory_bytes = 64 << 20);
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.column("Pod", "metadata.name"), pods);
    assert_eq!(cluster.shown_web("/status/updatedReplicas"), 2);
}

#[test]
fn an_inexpressible_value_is_reported_and_lasts_until_the_manifest_is_applied() {
    let yaml = deployment("web", PLAIN);
    let mut cluster = Cluster::serving(&yaml);
    cluster.update_web(|spec| {
        main(spec).user = Some("postgres".into());
        task(spec).placement.max_per_node = 5;
        spec.update.failure_action = FailureAction::Rollback;
    });
    cluster.set_web_image("app:2");
    let web = cluster.service("web");
    assert_eq!(web.spec.task.containers[0].user.as_deref(), Some("postgres"));
    let problems = rswarm_control::report::problems::collect_problems(&cluster.state, cluster.now);
    assert!(problems.iter().any(|problem| problem.message.contains("does not show (user)")), "{problems:?}");

    cluster.write(api(&yaml));
    let spec = &cluster.service("web").spec;
    assert_eq!(spec.task.containers[0].user, None);
    assert_eq!((spec.task.placement.max_per_node, spec.update.failure_action), (5, FailureAction::Rollback));
    assert_eq!(cluster.differences(), [""; 0]);
}

#[test]
fn a_rollback_to_other_labels_gets_their_policies_in_the_same_revision() {
    let policy = object(
        "networking.k8s.io/v1",
        "NetworkPolicy",
        "old",
        "spec: {podSelector: {matchLabels: {tier: old}}}",
    );
    let labeled = deployment("web", PLAIN).replace("{labels: {", "{labels: {tier: old, ");
    let mut cluster = Cluster::serving(&labeled);
    cluster.write(api(&deployment("web", PLAIN)));
    cluster.run(Duration::from_secs(30));
    cluster.write(api(&policy));
    let revision = cluster.service("web").revision;

    cluster
        .send_as(
            &user(AccessRole::Operator),
            Request::RollbackService { service: "web".into(), version: None, to: None },
        )
        .unwrap();
    assert_eq!(cluster.service("web").spec.endpoint.allow.len(), 1);
    assert_eq!(cluster.service("web").revision, revision + 1);
}

#[test]
fn values_schedules_and_autoscalers_follow_native_commands() {
    let autoscaler = "spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}, minReplicas: 2, maxReplicas: 3}";
    let autoscaler = object("autoscaling/v2", "HorizontalPodAutoscaler", "web", autoscaler);
    let mut cluster =
        Cluster::serving(&[deployment("web", CONSUMER), config_map("old"), cron_job(), autoscaler].concat());

    let payload = cluster.add_payload(&Caller::root(), RedactedBytes(b"new"[..].into())).ok();
    cluster.send(Request::UpdateFileObject {
        kind: FileObjectKind::Config,
        file_object: "conf_key".into(),
        version: None,
        labels: None,
        payload,
    });
    assert_eq!([cluster.column("ConfigMap", "data.key"), cluster.mounted("web")], ["new"; 2]);

    let mut job = CronJob::clone(cluster.state.cron_job("report").unwrap());
    job.spec.schedule.expressions = vec!["0 4 * * *".into()];
    main(&mut job.job).image = "app:2".into();
    let now = cluster.wall_time();
    for action in [
        CronAction::Update { version: None, spec: job.spec, job: job.job.into(), networks: Vec::new() },
        CronAction::Suspend,
    ] {
        cluster.send(Request::ChangeCronJob { name: "report".into(), action, now });
    }
    let stored = cluster.read(&Caller::root(), "CronJob", "report");
    assert_eq!(
        [&stored.0["spec"]["schedule"], &stored.0["spec"]["suspend"]],
        [&json!("0 4 * * *"), &json!(true)]
    );
    assert_eq!(stored.pod_template().unwrap()["spec"]["containers"][0]["image"], "app:2");

    let policy = AutoscalePolicy { max: 7, ..cluster.service("web").autoscale.clone().unwrap().policy };
    for (policy, expected) in [(Some(policy), "7"), (None, "")] {
        cluster.send(Request::SetAutoscale { service: "web".into(), version: None, policy });
        assert_eq!(cluster.column("HorizontalPodAutoscaler", "spec.maxReplicas"), expected);
    }
    assert_eq!(cluster.differences(), [""; 0]);
}

#[test]
fn an_upgrade_writes_earlier_changes_through_and_alters_no_service() {
    let mut cluster = Cluster(World::init(7, "m1", Availability::Active, NOW));
    cluster.tick();
    cluster.write(api(&[
        deployment("web", CONSUMER),
        deployment("gone", PLAIN),
        config_map("old"),
        cron_job(),
    ]
    .concat()));
    cluster.update_web(|spec| {
        main(spec).image = "app:2".into();
        spec.mode.resize(8);
    });
    cluster.send(Request::RemoveService { service: "gone".into() });
    let spec = cluster.service("web").spec.clone();

    cluster.upgrade(level::LATEST);
    cluster.settle();
    cluster.follow_up(0);
    assert!(!has_follow_ups(&cluster.state));
    assert_eq!(cluster.column("Deployment", "metadata.name"), "web");
    assert_eq!(cluster.shown_web(&format!("{CONTAINER}/image")), "app:2");
    assert_eq!(cluster.service("web").spec, spec);
    assert_eq!(cluster.differences(), [""; 0]);
}

#[test]
fn an_operator_may_make_exactly_the_writes_that_have_an_operators_effect() {
    let mut cluster = Cluster::serving(&(deployment("web", PLAIN) + &cron_job()));
    let old = cluster.shown_web("/spec/template");
    cluster.set_web_image("app:2");
    let web = |edit: &dyn Fn(&mut Value)| cluster.patch_of("Deployment", "web", edit);
    let run = |edit: fn(&mut Value)| {
        let spec = &cluster.shown("CronJob", "report").0["spec"]["jobTemplate"]["spec"];
        let mut job =
            json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "now"}, "spec": spec});
        edit(&mut job);
        command(Object(job))
    };
    let allowed = [
        web(&|spec| spec["template"] = old.clone()),
        web(&|spec| spec["paused"] = true.into()),
        cluster.patch_of("CronJob", "report", |spec| spec["suspend"] = true.into()),
        run(|_| ()),
    ];
    let denied = [
        web(&|spec| spec["template"]["spec"]["containers"][0]["image"] = "other".into()),
        web(&|spec| {
            spec["paused"] = true.into();
            spec["minReadySeconds"] = 9.into();
        }),
        cluster.patch_of("CronJob", "report", |spec| spec["schedule"] = "* * * * *".into()),
        run(|job| job["spec"]["template"]["spec"]["containers"][0]["args"] = json!(["sh"])),
        run(|job| job["metadata"]["annotations"] = json!({"rswarm.networks": "other"})),
        command(api(&config_map("new")).objects.remove(0).0),
    ];
    for write in allowed {
        cluster.clone().assert_rejects(&user(AccessRole::Viewer), write.clone(), "may not");
        assert_eq!(cluster.clone().write_as(&user(AccessRole::Operator), write), Ok(true));
    }
    for write in denied {
        cluster.assert_rejects(&user(AccessRole::Operator), write, "needs the editor role");
    }
}

#[test]
fn a_write_is_audited_like_the_native_command() {
    let mut cluster = Cluster::serving(&deployment("web", PLAIN));
    cluster.set_web_image("app:2");
    cluster.set_web_image("app");
    let records = cluster
        .state
        .audit_records_after(0)
        .into_iter()
        .filter(|record| record.object == "web" && record.action.starts_with("service."));
    let lines: Vec<_> = records.map(|record| format!("{} {}", record.action, record.detail)).collect();
    assert_eq!(
        lines,
        ["service.create image=app", "service.update image=app:2", "service.rollback image=app"]
    );
}

#[test]
fn applying_a_stack_again_restores_a_value_in_the_object_and_its_pods() {
    let yaml = deployment("web", CONSUMER) + &config_map("old");
    let mut cluster = Cluster::new();
    cluster.write(stack(&yaml));
    let payload = cluster.add_payload(&Caller::root(), RedactedBytes(b"new"[..].into())).ok();
    cluster.send(Request::UpdateFileObject {
        kind: FileObjectKind::Config,
        file_object: "conf_key".into(),
        version: None,
        labels: None,
        payload,
    });
    cluster.write(stack(&yaml));
    assert_eq!([cluster.column("ConfigMap", "data.key"), cluster.mounted("web")], ["old"; 2]);
}

#[test]
fn an_automatic_rollback_fails_the_rollout_and_is_not_undone() {
    let mut cluster = Cluster::serving(&deployment("web", PLAIN));
    cluster.update_web(|spec| spec.update.failure_action = FailureAction::Rollback);
    cluster.set_web_image("broken");
    let failed = cluster.shown_web("/spec/template");
    cluster.run(Duration::from_secs(60));
    cluster.follow_up(0);
    assert_eq!(cluster.shown_web(&format!("{CONTAINER}/image")), "app");
    assert_eq!(cluster.shown_web("/status/conditions/1/reason"), "ProgressDeadlineExceeded");

    let undo = cluster.patch_of("Deployment", "web", |spec| spec["template"] = failed);
    cluster.assert_rejects(&Caller::root(), undo, "rolled back automatically");
}

#[test]
fn a_rolled_back_stack_shows_the_rotated_value_that_it_keeps() {
    let yaml = deployment("web", CONSUMER) + &config_map("old");
    let mut cluster = Cluster::new();
    cluster.write(stack(&yaml));
    cluster.write(stack(&(yaml + &deployment("api", PLAIN))));
    let payload = cluster.add_payload(&Caller::root(), RedactedBytes(b"new"[..].into())).ok();
    cluster.send(Request::UpdateFileObject {
        kind: FileObjectKind::Config,
        file_object: "conf_key".into(),
        version: None,
        labels: None,
        payload,
    });
    cluster.send(Request::RollbackSet { owner: stack("").stack, to: Some(1) });
    assert_eq!([cluster.column("ConfigMap", "data.key"), cluster.mounted("web")], ["new"; 2]);
}
