//! The writes of kubectl and Helm, which arrive one object at a time.

use super::*;
use rswarm_control::model::DeclaredSet;

#[test]
fn a_workload_waits_for_its_config_map_and_survives_its_deletion() {
    let mut cluster = Cluster::new();
    let web = deployment("web", CONSUMER);
    let blocked =
        |cluster: &Cluster| cluster.state.manifest("default", "Deployment", "web").unwrap().blocked.clone();
    cluster.assert_rejects(&Caller::root(), stack(&web), "conf");
    cluster.write(api(&web));
    assert!(blocked(&cluster).contains("conf") && cluster.state.services().count() == 0);
    let write = api(&config_map("one"));
    cluster.write(write.clone());
    assert!(blocked(&cluster).is_empty() && cluster.state.releases().count() == 0);
    cluster.write(Write { deletions: vec![(write.objects[0].0.key(), None)], objects: Vec::new(), ..write });
    assert!(blocked(&cluster).contains("conf") && cluster.mounted("web") == "one");
}

#[test]
fn an_admins_write_does_not_deploy_an_editors_privileged_workload() {
    let mut cluster = Cluster::new();
    let pod = CONSUMER.replace("image: app", "image: app, securityContext: {privileged: true}");
    cluster.write_as(&user(AccessRole::Editor), api(&deployment("web", &pod))).unwrap();
    cluster.assert_rejects(&Caller::root(), api(&config_map("one")), "privileged");
    assert_eq!(cluster.state.services().count(), 0);
}

#[test]
fn new_values_and_a_new_template_share_one_rollout() {
    let mut cluster = Cluster::new();
    let web = deployment("web", CONSUMER);
    let deferred = |yaml: &str| Write { may_defer: true, ..api(yaml) };
    let later = Write { namespace: "default".into(), ..Write::default() };
    for (write, text, revision) in [
        (deferred(&(config_map("one") + &web)), "one", 1),
        (deferred(&config_map("two")), "one", 1),
        (deferred(&web.replace("image: app", "image: new")), "two", 2),
        (later.clone(), "two", 2),
        (deferred(&config_map("three")), "two", 2),
        (later, "three", 3),
    ] {
        cluster.write(write);
        assert_eq!((cluster.mounted("web").as_str(), cluster.service("web").revision), (text, revision));
    }
}

#[test]
fn a_placeholder_keeps_only_its_own_value() {
    let mut cluster = Cluster::new();
    let write = api(&secret("db", "one"));
    cluster.write(write.clone());
    let mut read = cluster.read(&Caller::root(), "Secret", "db");
    assert!(!cluster.write(Write { objects: vec![(read.clone(), None)], ..write.clone() }));
    cluster.assert_rejects(
        &Caller::root(),
        Write { objects: vec![(read.clone(), Some(1))], ..write.clone() },
        "has changed",
    );
    read.0["metadata"]["name"] = "copy".into();
    cluster.assert_rejects(&Caller::root(), Write { objects: vec![(read, None)], ..write }, "placeholder");
}

#[test]
fn only_editors_read_environment_values_and_the_secrets_that_helm_created() {
    let mut cluster = Cluster::new();
    let annotated =
        |name: &str| secret(&format!("{name}, annotations: {{meta.helm.sh/release-name: shop}}"), "one");
    cluster.write(api(&(secret("earlier", "one") + &deployment("web", PLAIN))));
    cluster.write(api(&(annotated("earlier") + &annotated("helm"))));
    for (role, may_read) in [(AccessRole::Viewer, false), (AccessRole::Editor, true)] {
        let shows = |kind: &str, name: &str, text: &str| {
            cluster.read(&user(role), kind, name).0.to_string().contains(text)
        };
        assert_eq!(
            [shows("Secret", "helm", "\"b25l\""), shows("Deployment", "web", "private")],
            [may_read; 2]
        );
        assert!(!shows("Secret", "earlier", "\"b25l\""));
    }
}

#[test]
fn a_cron_job_follows_its_suspend_field() {
    let mut cluster = Cluster::new();
    let job = format!("jobTemplate: {{spec: {{template: {{spec: {{restartPolicy: Never, {PLAIN}}}}}}}}}");
    for suspends in [true, false, true] {
        let spec = format!("spec: {{schedule: '0 2 * * *', suspend: {suspends}, {job}}}");
        cluster.write(api(&object("batch/v1", "CronJob", "report", &spec)));
        assert_eq!(cluster.state.cron_job("report").unwrap().suspended, suspends);
    }
}

#[test]
fn a_stack_with_the_name_of_the_api_does_not_prune_its_workloads() {
    let mut cluster = Cluster::new();
    cluster.write(api(&deployment("web", PLAIN)));
    let set = DeclaredSet { owner: "kubernetes-api".into(), prune: true, ..DeclaredSet::default() };
    let admitted = admission::admit(&cluster.state, &Request::ApplySet(set), NOW);
    cluster.commit(admitted.map(|(changes, _)| changes).unwrap_or_default());
    assert_eq!(cluster.state.services().count(), 1);
}

#[test]
fn consumers_are_unobserved_until_any_leader_rolls_out_the_deferred_values() {
    let mut cluster = Cluster::new();
    cluster.write(api(&(config_map("one") + &deployment("other", PLAIN) + &deployment("web", CONSUMER))));
    cluster.write(Write { may_defer: true, ..api(&config_map("two")) });
    cluster.state = State::restore(cluster.state.snapshot());
    for (seconds, text, observed) in [(1, "one", "1 0"), (2, "two", "1 1")] {
        cluster.follow_up(seconds);
        assert_eq!(
            [cluster.mounted("web"), cluster.column("Deployment", "status.observedGeneration")],
            [text, observed]
        );
    }
    assert!(!has_follow_ups(&cluster.state));
}

#[test]
fn a_replica_set_counts_its_ready_pods_while_their_update_waits() {
    let mut cluster = Cluster::new();
    let mut heartbeats = Heartbeats::new(NOW);
    cluster.write(api(&(config_map("one") + &deployment("web", CONSUMER))));
    heartbeats.record_heartbeat(cluster.state.nodes().next().unwrap().id, NOW);
    cluster.commit(rswarm_control::tick(&cluster.state, &heartbeats, NOW).changes);
    let mut snapshot = cluster.state.snapshot();
    snapshot
        .tasks
        .iter_mut()
        .for_each(|it| Arc::make_mut(it).observed = rswarm_control::model::Observed::Running);
    cluster.state = State::restore(snapshot);
    for (text, observed) in [("one", "1"), ("two", "0")] {
        cluster.write(api(&config_map(text)));
        assert_eq!(
            ["status.readyReplicas", "status.observedGeneration"].map(|it| cluster.column("ReplicaSet", it)),
            ["2", observed]
        );
    }
}

#[test]
fn a_service_with_the_name_of_one_of_its_workloads_comes_and_goes() {
    let service = object("v1", "Service", "web", "spec: {selector: {app: web}, ports: [{port: 80}]}");
    for name in ["check", "web-test"] {
        for author in [Caller::root(), user(AccessRole::Editor)] {
            let mut cluster = Cluster::new();
            cluster
                .write_as(&author, api(&deployment(name, PLAIN).replace(&format!("app: {name}"), "app: web")))
                .unwrap();
            cluster.write(api(&deployment("web", PLAIN)));
            for (write, count) in [(api(&service), 1), (deletion_of(&service), 0)] {
                cluster.write(write);
                assert_eq!(["web", name].map(|it| cluster.service(it).spec.endpoint.named.len()), [count; 2]);
            }
        }
    }
}
