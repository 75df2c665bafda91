//! Services and policies that select single pods, as a node's table has them.

use super::workloads::Running;
use super::*;
use rswarm_control::dispatch::endpoints::table_for_node;
use rswarm_control::model::Observed;

pub(super) const PORT: &str =
    "containers: [{name: app, image: app, ports: [{name: http, containerPort: 8080}]}]";

pub(super) fn service(name: &str, spec: &str) -> String {
    object("v1", "Service", name, &format!("spec: {{{spec}}}"))
}

fn policy(selector: &str, ingress: &str) -> String {
    object(
        "networking.k8s.io/v1",
        "NetworkPolicy",
        "policy",
        &format!("spec: {{podSelector: {selector}, ingress: [{ingress}]}}"),
    )
}

pub(super) fn ingress(name: &str) -> String {
    let path = format!(
        "{{path: /, pathType: Prefix, backend: {{service: {{name: {name}, port: {{number: 80}}}}}}}}"
    );
    object(
        "networking.k8s.io/v1",
        "Ingress",
        name,
        &format!("spec: {{rules: [{{host: {name}.test, http: {{paths: [{path}]}}}}]}}"),
    )
}

fn stateful_set() -> String {
    deployment("db", PORT).replace("Deployment", "StatefulSet").replace("replicas: 2", "replicas: 3")
}

/// For each task of a service, oldest first: its endpoints, its allow list, and its published and routed ports.
fn rules(running: &Running, name: &str) -> Vec<String> {
    let state = &running.cluster.state;
    let table = table_for_node(state, state.nodes().next().unwrap().id);
    let describe = |task: &Arc<rswarm_control::model::Task>| {
        let (network, address) = task.addresses[0];
        let entry = table.networks[&network].services.iter().find(|it| it.name == name).unwrap();
        let members = entry.subset_members();
        let subset = members.iter().find(|(_, tasks)| tasks.contains(&address)).map(|(it, _)| *it);
        let named =
            subset.map_or(entry.named.iter().map(|it| it.endpoint.clone()).collect(), |it| it.named.clone());
        let mut words = Vec::from_iter(named.iter().map(ToString::to_string));
        words.extend(subset.map_or(&entry.allow_list, |it| &it.allow).iter().map(ToString::to_string));
        for port in table.ports.iter().filter(|it| it.backends.iter().any(|it| it.address == address)) {
            let own =
                port.overrides.iter().find(|it| it.address == address).map_or(port.target, |it| it.target);
            words.push(format!("{}>{own}", port.published_port));
        }
        let routed =
            table.routed_services.iter().flat_map(|it| &it.overrides).filter(|it| it.address == address);
        words.extend(routed.map(|it| format!("route>{}", it.target)));
        words.join(" ")
    };
    running.live().iter().filter(|it| it.service_name == name).map(describe).collect()
}

/// Starts a rollout of `web`, and stops at its first running pod.
fn begin_rollout(running: &mut Running, yaml: &str) {
    running.cluster.write(api(
        &yaml.replace("replicas: 1", "replicas: 1, minReadySeconds: 30, revisionHistoryLimit: 0")
    ));
    running.cluster.tick();
    running.report(&running.live().pop().unwrap(), Observed::Running);
}

#[test]
fn a_named_port_is_resolved_for_each_pod() {
    let old = deployment("web", PORT).replace("replicas: 2", "replicas: 1");
    let spec = "type: NodePort, selector: {app: web}, ports: [{name: www, port: 80, targetPort: http}]";
    let mut running = Running::new(
        &[old.clone(), service("web", spec), ingress("web"), policy("{}", "{ports: [{port: http}]}")]
            .concat(),
    );
    let node_port = running.cluster.column("Service", "spec.ports");
    let published = running.cluster.service("web").endpoint.ports[0].published;
    let expected = |port| format!("web=80:{port}/tcp,_www._tcp=80 (none) **:{port}/tcp {published}>{port}");
    begin_rollout(&mut running, &old.replace("8080", "9090"));
    // A later write must still know the old template.
    running.cluster.write(api(&config_map("unrelated")));
    assert_eq!(rules(&running, "web"), [expected(8080) + " route>8080", expected(9090)]);
    assert_eq!(running.cluster.column("Service", "spec.ports"), node_port);
    running.pass(60);
    running.apply(&config_map("later"));
    assert_eq!(rules(&running, "web"), [expected(9090)]);
    assert_eq!(running.cluster.service("web").spec.endpoint.subsets, []);
}

#[test]
fn old_pods_keep_their_services_and_policies_when_labels_change() {
    let labeled = |tier: &str| {
        deployment("web", PORT)
            .replace("replicas: 2", "replicas: 1")
            .replace("{labels: {", &format!("{{labels: {{tier: {tier}, "))
    };
    let selector = "{matchLabels: {tier: a}}";
    let services =
        ["a", "b"].map(|it| service(it, &format!("selector: {{tier: {it}}}, ports: [{{port: 80}}]")));
    let mut running = Running::new(
        &[
            labeled("a"),
            services.concat(),
            policy(selector, &format!("{{from: [{{podSelector: {selector}}}]}}")),
        ]
        .concat(),
    );
    assert_eq!(rules(&running, "web"), ["a=80:80/tcp (none) web"]);
    let hash = running.live()[0].spec.template_hash();
    begin_rollout(&mut running, &labeled("b"));
    assert_eq!(
        rules(&running, "web"),
        [format!("a=80:80/tcp (none) web[template={hash:010x}]"), "b=80:80/tcp".into()]
    );
}

#[test]
fn services_and_policies_select_pods_of_a_stateful_set() {
    let name = "statefulset.kubernetes.io/pod-name";
    let own = service(
        "db-1",
        &format!("type: NodePort, selector: {{{name}: db-1}}, ports: [{{port: 80, nodePort: 30001}}]"),
    );
    let others = "{matchExpressions: [{key: apps.kubernetes.io/pod-index, operator: NotIn, values: ['0']}]}";
    let policy = policy(
        &format!("{{matchLabels: {{{name}: db-0}}}}"),
        &format!("{{from: [{{podSelector: {others}}}]}}"),
    );
    let mut running = Running::new(&[stateful_set(), own.clone(), policy, ingress("db-1")].concat());
    assert_eq!(rules(&running, "db"), ["(none) db[slot!=0] route>0", "db-1=80:80/tcp 30001>80", "route>0"]);
    let state = &running.cluster.state;
    let table = table_for_node(state, state.nodes().next().unwrap().id);
    let selections = table.networks.values().flat_map(|it| &it.services).flat_map(|it| &it.selections);
    assert!(
        selections.filter(|it| it.selector.to_string() == "slot!=0").map(|it| it.addresses.len()).eq([2, 2])
    );
    let second = [own.replace("db-1", "db-2").replace("30001", "30002"), ingress("db-2")].concat();
    running.cluster.assert_rejects(&Caller::root(), api(&second), "other pods of this StatefulSet");
    running.apply(&own.replace(", nodePort: 30001", ""));
    assert_eq!(rules(&running, "db")[1], "db-1=80:80/tcp 30001>80");
}

#[test]
fn every_label_that_a_pod_shows_can_be_selected() {
    let job = object(
        "batch/v1",
        "Job",
        "db",
        &format!("spec: {{template: {{spec: {{restartPolicy: Never, {PORT}}}}}}}"),
    );
    let daemon_set = deployment("db", PORT).replace("Deployment", "DaemonSet").replace("replicas: 2, ", "");
    for workload in [deployment("db", PORT), stateful_set(), daemon_set, job] {
        let mut running = Running::new(&workload);
        let pods =
            rswarm_kubernetes::status::list(&running.cluster.state, Resource::for_kind("Pod").unwrap(), None);
        for (key, value) in pods[0].labels().as_object().unwrap() {
            let labels = format!("{{{key}: {value}}}");
            let headless = service("peers", &format!("clusterIP: None, selector: {labels}"));
            running.apply(&[headless, policy(&format!("{{matchLabels: {labels}}}"), "")].concat());
            assert_eq!(rules(&running, "db")[0], "peers=headless (none)", "{key}");
        }
    }
}

#[test]
fn selectors_that_cannot_be_enforced_are_rejected() {
    let template = format!("jobTemplate: {{spec: {{template: {{spec: {{restartPolicy: Never, {PORT}}}}}}}}}");
    let mut cluster = Cluster::new();
    cluster.write(api(&object(
        "batch/v1",
        "CronJob",
        "report",
        &format!("spec: {{schedule: '0 0 * * *', {template}}}"),
    )));
    for (label, expected) in
        [("job-name: report-20270101-0000", "a single run"), ("controller-uid: abc", "by the value")]
    {
        cluster.assert_rejects(
            &Caller::root(),
            api(&policy(&format!("{{matchLabels: {{{label}}}}}"), "")),
            expected,
        );
    }
    cluster.write(api(&policy("{matchExpressions: [{key: job-name, operator: Exists}]}", "")));
    assert_eq!(cluster.state.cron_job("report").unwrap().job.endpoint.allow.len(), 1);
}
