//! The writes of `rswarm apply`.

use super::*;

#[test]
fn a_hundred_objects_are_applied_in_any_order_and_only_once() {
    let mut yaml: String = (0..98).map(|at| deployment(&format!("web{at}"), CONSUMER)).collect();
    yaml += &[config_map("one"), object("v1", "Namespace", "team", "spec: {}")].concat();
    let mut cluster = Cluster::new();
    let write = Write { namespace: "team".into(), ..stack(&yaml) };
    assert!(cluster.write(write.clone()) && !cluster.write(write));
    assert_eq!((cluster.mounted("team/web97").as_str(), cluster.state.releases().count()), ("one", 1));
}

#[test]
fn a_changed_config_map_rolls_its_consumers_and_a_rollback_restores_it() {
    let project =
        |text| stack(&[deployment("web", CONSUMER), deployment("db", PLAIN), config_map(text)].concat());
    for caller in [Caller::root(), user(AccessRole::Editor)] {
        let mut cluster = Cluster::new();
        for text in ["one", "two"] {
            cluster.write_as(&caller, project(text)).unwrap();
            assert_eq!(cluster.mounted("web"), text);
        }
        assert_eq!([cluster.service("web").revision, cluster.service("db").revision], [2, 1]);
        cluster.submit(&Request::RollbackSet { owner: "shop".into(), to: Some(1) });
        assert_eq!(cluster.mounted("web"), "one");
        assert_eq!(cluster.read(&caller, "ConfigMap", "conf").at("data.key").text(), "one");
        assert_eq!(cluster.write_as(&caller, project("one")), Ok(false));
        cluster.submit(&Request::RemoveSet { owner: "shop".into() });
        assert_eq!(cluster.state.manifests().count() + cluster.state.services().count(), 0);
    }
}

#[test]
fn only_pruning_removes_omitted_objects_and_only_the_stacks_own() {
    let mut cluster = Cluster::new();
    cluster.write(api(&deployment("other", PLAIN)));
    cluster.write(stack(&[deployment("web", CONSUMER), deployment("db", PLAIN), config_map("one")].concat()));
    assert!(!cluster.write(stack(&deployment("db", PLAIN))));
    cluster.write(Write { prune: true, ..stack(&deployment("db", PLAIN)) });
    assert_eq!(
        [
            cluster.state.services().count(),
            cluster.state.manifests().count(),
            cluster.state.file_objects().count()
        ],
        [2, 2, 0]
    );
    cluster.assert_rejects(
        &Caller::root(),
        stack(&deployment("other", PLAIN)),
        "belongs to the Kubernetes API",
    );
    cluster.submit(&Request::RollbackSet { owner: "shop".into(), to: Some(1) });
    assert_eq!(cluster.mounted("web"), "one");
}

#[test]
fn a_job_runs_again_only_for_a_new_template() {
    let job = object(
        "batch/v1",
        "Job",
        "migrate",
        &format!("spec: {{template: {{spec: {{restartPolicy: Never, {CONSUMER}}}}}}}"),
    );
    let mut cluster = Cluster::new();
    cluster.write(stack(&format!("{job}{}", config_map("one"))));
    let first = cluster.service("migrate");
    for write in [stack(&format!("{job}{}", config_map("two"))), api(&config_map("three"))] {
        cluster.write(write);
        assert_eq!(
            (cluster.service("migrate").id, cluster.service("migrate").spec_version),
            (first.id, first.spec_version)
        );
    }
    cluster.write(stack(&job.replace("image: app", "image: new")));
    assert_ne!(cluster.service("migrate").id, first.id);
}

#[test]
fn regenerated_secrets_can_keep_their_values() {
    let mut cluster = Cluster::new();
    cluster.write(stack(&secret("db", "one")));
    assert!(!cluster.write(Write { keeps_secrets: true, ..stack(&secret("db", "two")) }));
    assert!(cluster.write(stack(&secret("db", "two"))));
}

#[test]
fn quotas_limit_ranges_and_role_bindings_need_an_admin() {
    let binding = "roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit}, subjects: [{kind: Group, name: devs}]";
    let mut cluster = Cluster::new();
    for yaml in [
        object("v1", "ResourceQuota", "all", "spec: {hard: {pods: '3'}}"),
        object("v1", "LimitRange", "all", "spec: {limits: [{type: Container, default: {memory: 64Mi}}]}"),
        object("rbac.authorization.k8s.io/v1", "RoleBinding", "devs", binding),
    ] {
        cluster.assert_rejects(&user(AccessRole::Editor), stack(&yaml), "admin");
        cluster.write(stack(&yaml));
    }
    let roles = |cluster: &Cluster| {
        Vec::from_iter(cluster.state.accounts().flat_map(|it| &it.grants).map(|it| it.role))
    };
    assert_eq!(roles(&cluster), [AccessRole::Editor]);
    cluster.write(api(&deployment("web", PLAIN)));
    assert_eq!(cluster.service("web").spec.task.resources.limits.memory_bytes, 64 << 20);
    cluster.assert_rejects(&Caller::root(), stack(&deployment("db", PLAIN)), "quota");
    cluster.write(Write { prune: true, ..stack(&deployment("db", PLAIN)) });
    assert!(roles(&cluster).is_empty());
}

#[test]
fn reapplying_keeps_the_autoscalers_count() {
    let web = deployment("web", "containers: [{name: app, image: app, resources: {requests: {cpu: 100m}}}]");
    let spec = "spec: {maxReplicas: 9, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}";
    let yaml = web + &object("autoscaling/v2", "HorizontalPodAutoscaler", "web", spec);
    for write in [stack, api] {
        let mut cluster = Cluster::new();
        cluster.write(write(&yaml));
        let service = cluster.service("web").id;
        cluster.commit(vec![Change::SetReplicas {
            service,
            version: None,
            replicas: 7,
            reason: String::new(),
            author: None,
        }]);
        assert!(
            !cluster.write(write(&yaml)) && cluster.write(write(&yaml.replace("image: app", "image: new")))
        );
        assert_eq!(cluster.service("web").effective_mode().replicas(), Some(7));
    }
}

#[test]
fn a_client_that_a_stacks_policy_selects_creates_no_release_for_a_rollback_to_undo() {
    let rule = "spec: {podSelector: {matchLabels: {app: web}}, ingress: [{from: [{podSelector: {matchLabels: {app: cli}}}]}]}";
    let policy = object("networking.k8s.io/v1", "NetworkPolicy", "web", rule);
    let mut running = super::workloads::Running::new(&config_map("a"));
    for image in ["image: 'app:1'", "image: 'app:2'"] {
        running.cluster.write(stack(&(deployment("web", &PLAIN.replace("image: app", image)) + &policy)));
        // The first pass starts the pods, and the second ends their monitor period.
        running.pass(20);
        running.pass(20);
    }
    running.apply(&deployment("cli", PLAIN));
    running.pass(20);
    assert_eq!(running.cluster.state.releases_of("shop").len(), 2);

    running.cluster.send(Request::RollbackSet { owner: "shop".into(), to: None });
    let web = running.cluster.service("web");
    assert_eq!(web.spec.task.containers[0].image, "app:1");
    assert!(
        web.spec.endpoint.allow.iter().any(|allow| allow.from.ends_with("cli")),
        "{:?}",
        web.spec.endpoint.allow
    );
}
