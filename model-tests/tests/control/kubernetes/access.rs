//! What editors and viewers must not gain, and protections that must not be lost.

use super::*;
use rswarm_control::model::CLUSTER_NETWORK;

fn joins_cluster_network(cluster: &Cluster, name: &str) -> bool {
    let network = cluster.state.network_by_name(CLUSTER_NETWORK);
    network.is_some_and(|it| cluster.service(name).spec.task.networks.contains(&it.id))
}

#[test]
fn an_admin_approves_an_editors_workload_only_by_supplying_all_of_it() {
    let privileged = |pod: &str| {
        deployment("web", &pod.replace("image: app", "image: app, securityContext: {privileged: true}"))
    };
    let mut cluster = Cluster::new();
    let web = privileged(CONSUMER);
    cluster.write_as(&user(AccessRole::Editor), api(&web)).unwrap();
    for (old, new) in [("image: app", "image: new"), ("replicas: 2", "replicas: 3"), ("/conf", "/etc")] {
        cluster.write(api(&web.replace(old, new)));
        cluster.assert_rejects(&Caller::root(), api(&config_map("one")), "an editor has written");
    }
    cluster.assert_rejects(&Caller::root(), api(&privileged(PLAIN)), "privileged");
    cluster.write(deletion_of(&web));
    cluster.write(api(&privileged(PLAIN)));
    assert!(cluster.service("web").spec.task.containers[0].options.privileged);

    let mut cluster = Cluster::new();
    cluster.write_as(&user(AccessRole::Editor), stack(&deployment("web", PLAIN))).unwrap();
    cluster.write(stack(&privileged(PLAIN)));
    assert!(cluster.service("web").spec.task.containers[0].options.privileged);
}

#[test]
fn policies_and_services_apply_to_the_running_pods_of_a_blocked_workload() {
    let policy = object(
        "networking.k8s.io/v1",
        "NetworkPolicy",
        "deny",
        "spec: {podSelector: {matchLabels: {tier: db}}}",
    );
    let service =
        object("v1", "Service", "db", "spec: {type: NodePort, selector: {tier: db}, ports: [{port: 80}]}");
    let labeled = |pod| deployment("web", pod).replace("{labels: {", "{labels: {tier: db, ");
    let without_history = deployment("web", CONSUMER).replace("replicas: 2", "revisionHistoryLimit: 0");
    for blocked in [labeled(CONSUMER), deployment("web", CONSUMER), without_history] {
        for caller in [Caller::root(), user(AccessRole::Editor)] {
            let mut cluster = Cluster::new();
            for (write, expected) in [
                (api(&labeled(PLAIN)), [0, 0]),
                (api(&service), [0, 1]),
                (api(&blocked), [0, 1]),
                (api(&policy), [1, 1]),
                (deletion_of(&service), [1, 0]),
                (deletion_of(&policy), [0, 0]),
            ] {
                cluster.write_as(&caller, write).unwrap();
                let web = cluster.service("web");
                assert_eq!(
                    ([web.spec.endpoint.allow.len(), web.endpoint.ports.len()], web.spec_version),
                    (expected, 1)
                );
            }
            cluster.write_as(&caller, api(&config_map("one"))).unwrap();
            assert_eq!(cluster.mounted("web"), "one");
        }
    }
}

#[test]
fn a_policy_applies_to_a_cron_job_whose_config_map_is_gone() {
    let spec = format!(
        "spec: {{schedule: '@daily', jobTemplate: {{spec: {{template: {{spec: {{restartPolicy: Never, {CONSUMER}}}}}}}}}}}"
    );
    let mut cluster = Cluster::new();
    cluster.write(api(&(config_map("one") + &object("batch/v1", "CronJob", "report", &spec))));
    cluster.write(deletion_of(&config_map("one")));
    cluster.write(api(&object("networking.k8s.io/v1", "NetworkPolicy", "deny", "spec: {podSelector: {}}")));
    assert_eq!(cluster.state.cron_job("report").unwrap().job.endpoint.allow.len(), 1);
}

#[test]
fn viewers_do_not_read_the_headers_of_probes_and_hooks() {
    let get = |name: &str| {
        format!("{name}: {{httpGet: {{port: 80, httpHeaders: [{{name: Cookie, value: hunter2{name}}}]}}}}")
    };
    let probes = ["livenessProbe", "readinessProbe", "startupProbe"].map(get).join(", ");
    let hooks = ["postStart", "preStop"].map(get).join(", ");
    let mut cluster = Cluster::new();
    cluster.write(stack(&deployment(
        "web",
        &format!("containers: [{{name: app, image: app, {probes}, lifecycle: {{{hooks}}}}}]"),
    )));
    let [mut masked, stored] = [AccessRole::Viewer, AccessRole::Operator].map(|role| {
        let view = rswarm_control::rules::access::view(&Arc::new(cluster.state.clone()), &user(role));
        view.service_by_name("web").unwrap().spec.clone()
    });
    assert_eq!([&masked, &stored].map(|it| format!("{it:?}").matches("hunter2").count()), [0, 5]);
    cluster.submit(&Request::UpdateService {
        service: "web".into(),
        version: None,
        spec: masked.clone(),
        networks: Vec::new(),
    });
    assert_eq!(cluster.service("web").spec, stored);
    masked.name = "copy".into();
    let copy = Request::CreateService { spec: masked, networks: Vec::new() };
    assert!(admission::admit(&cluster.state, &copy, NOW).unwrap_err().to_string().contains("placeholder"));
}

#[test]
fn only_a_cluster_admin_attaches_a_workload_to_the_cluster_network() {
    let mut cluster = Cluster::new();
    let editor = user(AccessRole::Editor);
    let shared = deployment("web", PLAIN) + &object("v1", "Pod", "once", &format!("spec: {{{PLAIN}}}"));
    cluster.write(stack(&shared));
    let own = deployment("own", PLAIN);
    let joining = own.replace("name: own", "name: own, annotations: {rswarm.networks: kube-system/cluster}");
    cluster.assert_rejects(&editor, api(&joining), "may not join");
    cluster.write_as(&editor, api(&own)).unwrap();
    cluster.assert_rejects(&editor, api(&joining), "may not join");
    let spec = cluster.service("own").spec.clone();
    let networks = vec![CLUSTER_NETWORK.into()];
    let native = Request::UpdateService { service: "own".into(), version: None, spec, networks };
    assert!(
        admit_as(&cluster.state, &editor, None, &native, NOW)
            .unwrap_err()
            .to_string()
            .contains("may not join")
    );
    cluster.write_as(&editor, stack(&shared.replace("image: app", "image: new"))).unwrap();
    assert_eq!(["web", "once", "own"].map(|it| joins_cluster_network(&cluster, it)), [true, false, false]);
}

#[test]
fn a_service_account_with_roles_gives_a_warning_and_no_token() {
    let binding = "roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: app}, subjects: [{kind: ServiceAccount, name: app}]";
    let yaml = deployment("web", &format!("serviceAccountName: app, {PLAIN}"))
        + &object("v1", "ServiceAccount", "app", "")
        + &object("rbac.authorization.k8s.io/v1", "RoleBinding", "app", binding);
    let mut cluster = Cluster::new();
    cluster.write(stack(&yaml));
    assert!(
        cluster
            .state
            .manifest("default", "Deployment", "web")
            .unwrap()
            .warnings
            .concat()
            .contains("has roles")
    );
    let task = cluster.service("web").spec.task.clone();
    assert_eq!([task.payload_ids().count(), task.mounts().count(), task.containers[0].env.len()], [0, 0, 1]);
}
