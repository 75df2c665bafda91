//! Requests that people send every day, and that have no direct equivalent in rswarm's model.

use super::workloads::Running;
use super::*;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

fn service(spec: &str) -> String {
    object("v1", "Service", "web", &format!("spec: {{{spec}}}"))
}

fn ingress(annotation: &str) -> String {
    let spec = "spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}";
    object("networking.k8s.io/v1", "Ingress", &format!("web, annotations: {{{annotation}}}"), spec)
}

#[test]
fn an_annotation_that_may_keep_an_ingress_private_is_rejected() {
    for (annotation, is_accepted) in [
        ("traefik.ingress.kubernetes.io/router.entrypoints: 'web, websecure'", true),
        ("traefik.ingress.kubernetes.io/router.entrypoints: vpn", false),
        ("traefik.ingress.kubernetes.io/router.entrypoints: 'web,lan'", false),
        ("traefik.frontend.entry-points: admin", false),
        ("appgw.ingress.kubernetes.io/use-private-ip: 'true'", false),
        ("appgw.ingress.kubernetes.io/use-private-ip: 'false'", true),
        ("alb.ingress.kubernetes.io/scheme: internet-facing", true),
    ] {
        let result = Cluster::new().write_as(&Caller::root(), api(&ingress(annotation)));
        assert_eq!(result.is_ok(), is_accepted, "{annotation}: {result:?}");
    }
}

#[test]
fn a_route_without_a_backend_is_reported_under_its_ingress() {
    let running = Running::new(&ingress(""));
    let problems = rswarm_control::report::problems::route_problems(&running.cluster.state, &[], NOW);
    let messages: Vec<_> = problems.iter().map(|problem| problem.message.as_str()).collect();
    assert!(messages.concat().contains("the Service behind web is missing"), "{messages:?}");
}

#[test]
fn a_placeholder_is_found_wherever_a_value_contains_it() {
    for prefix in ["", "d", "db", "db://shop:"] {
        let text = format!("{prefix}rswarm-write-only:default/login/password@db");
        let once = BASE64_STANDARD.encode(&text);
        let twice = BASE64_STANDARD.encode(&once);
        for (kind, value) in
            [("Secret", &once), ("Secret", &twice), ("ConfigMap", &text), ("ConfigMap", &once)]
        {
            let write = api(&object("v1", kind, "url", &format!("data: {{url: '{value}'}}")));
            Cluster::new().assert_rejects(&Caller::root(), write, "placeholder");
        }
    }
}

#[test]
fn a_load_balancer_leaves_port_80_to_the_gateway_unless_its_namespace_may_have_all_hosts() {
    let objects =
        deployment("web", PLAIN) + &service("type: LoadBalancer, selector: {app: web}, ports: [{port: 80}]");
    for (namespace, name, is_published) in [("shop", "shop/web", false), ("default", "web", true)] {
        let mut cluster = Cluster::new();
        cluster.write(api(&object("v1", "Namespace", "shop", "spec: {}")));
        cluster.write(Write { namespace: namespace.into(), ..api(&objects) });

        let service = cluster.service(name);
        let ports: Vec<_> = service.spec.endpoint.ports.iter().filter_map(|port| port.published).collect();
        assert_eq!(ports.contains(&80), is_published);
        assert_eq!(ports.iter().any(|port| *port >= 30_000), !is_published, "{ports:?}");
        assert_eq!(cluster.column("Service", "status.loadBalancer.ingress") != "null", is_published);
    }
}

/// A LoadBalancer on port 80 for the Deployment of the same name.
fn balancer(name: &str) -> String {
    let spec = format!("spec: {{type: LoadBalancer, selector: {{app: {name}}}, ports: [{{port: 80}}]}}");
    object("v1", "Service", name, &spec)
}

/// The ports that each service publishes, with 0 for a node port.
fn published_ports<const N: usize>(cluster: &Cluster, names: [&str; N]) -> [Vec<u16>; N] {
    names.map(|name| {
        let service = cluster.service(name);
        let ports = service.spec.endpoint.ports.iter().filter_map(|port| port.published);
        ports.map(|port| if port < 30_000 { port } else { 0 }).collect()
    })
}

#[test]
fn later_load_balancers_on_port_80_stay_pending_until_the_first_is_deleted() {
    let names = ["web", "blog", "shop"];
    let mut cluster = Cluster::new();
    // Helm creates a chart's Service before its Deployment.
    for name in names {
        cluster.write(api(&balancer(name)));
        cluster.write(api(&deployment(name, PLAIN)));
    }
    assert_eq!(published_ports(&cluster, names), [vec![80], vec![0], vec![0]]);
    let has_address = |name: &str| {
        let resource = Resource::for_kind("Service").unwrap();
        let service = rswarm_kubernetes::status::get(&cluster.state, resource, "default", name).unwrap();
        service.0["status"]["loadBalancer"]["ingress"].is_array()
    };
    assert_eq!(names.map(has_address), [true, false, false]);

    for name in names {
        assert!(!cluster.write(api(&balancer(name))), "applying {name} again has changed it");
    }

    cluster.write(deletion_of(&balancer("web")));
    assert_eq!(published_ports(&cluster, names), [vec![], vec![80, 0], vec![0]]);
}

#[test]
fn port_80_goes_to_the_first_load_balancer_even_if_its_workload_comes_last() {
    let mut cluster = Cluster::new();
    cluster.write(api(&(balancer("web") + &balancer("blog"))));
    cluster.write(api(&deployment("blog", PLAIN)));
    cluster.write(api(&deployment("web", PLAIN)));
    assert_eq!(published_ports(&cluster, ["web", "blog"]), [vec![80], vec![0]]);
}

#[test]
fn a_load_balancer_leaves_port_80_to_a_host_port() {
    let mut cluster = Cluster::new();
    let pod = "containers: [{name: main, image: proxy, ports: [{containerPort: 80, hostPort: 80}]}]";
    cluster.write(api(&deployment("proxy", pod)));
    cluster.write(api(&(deployment("web", PLAIN) + &balancer("web"))));
    assert_eq!(published_ports(&cluster, ["proxy", "web"]), [vec![80], vec![0]]);
}

#[test]
fn a_service_without_a_selector_resolves_to_its_endpoints() {
    let endpoints = |address: &str, port: u16| {
        let subsets = format!("subsets: [{{addresses: [{{ip: {address}}}], ports: [{{port: {port}}}]}}]");
        api(&object("v1", "Endpoints", "web", &subsets))
    };
    let mut cluster = Cluster::new();
    cluster.write(api(&service("ports: [{port: 5432}]")));
    cluster.write(endpoints("192.0.2.7", 5432));
    assert_eq!(cluster.service("web_service").spec.endpoint.named[0].to_string(), "web=ip:192.0.2.7");

    cluster.assert_rejects(&Caller::root(), endpoints("192.0.2.7", 5433), "must equal port 5432");
    cluster.assert_rejects(&Caller::root(), endpoints("169.254.0.1", 5432), "link-local");

    cluster.write(api(&deployment("web", PLAIN)));
    assert_eq!(cluster.service("web").spec.endpoint.named[0].to_string(), "web=ip:192.0.2.7");
}

#[test]
fn a_host_path_without_a_type_is_created_unless_it_belongs_to_the_system() {
    for (path, is_created) in
        [("/srv/a", true), ("/run/promtail", true), ("/run/a.sock", false), ("/sys/a", false)]
    {
        let pod = format!(
            "containers: [{{name: app, image: app, volumeMounts: [{{name: host, mountPath: /host}}]}}],
             volumes: [{{name: host, hostPath: {{path: {path}}}}}]"
        );
        let mut cluster = Cluster::new();
        cluster.write(api(&deployment("web", &pod)));
        let created = &cluster.service("web").spec.task.containers[0].options.created_sources;
        assert_eq!(!created.is_empty(), is_created, "{path}");
    }
}

#[test]
fn a_pod_keeps_its_own_labels_unless_a_selector_uses_them() {
    let mut running = Running::new(&deployment("web", PLAIN));
    let task = running.live()[0].clone();
    let pod = rswarm_kubernetes::status::pod_name(&running.cluster.state, &task);
    let cluster = &mut running.cluster;
    let label = |cluster: &Cluster, key: &str| {
        cluster.edit_request("Pod", &pod, |pod| pod["metadata"]["labels"][key] = "yes".into())
    };

    cluster.write(label(cluster, "debug"));
    assert_eq!(cluster.column("Pod", "metadata.labels.debug").matches("yes").count(), 1);
    cluster.assert_rejects(&Caller::root(), label(cluster, "app"), "Deployment/web selects by the label app");
    cluster.assert_rejects(&user(AccessRole::Viewer), label(cluster, "other"), "may not");
    let selecting = api(&service("selector: {debug: 'yes'}, ports: [{port: 80}]"));
    cluster.assert_rejects(&Caller::root(), selecting.clone(), "Service/web selects by the label debug");
    let new_image =
        cluster.edit_request("Pod", &pod, |pod| pod["spec"]["containers"][0]["image"] = "other".into());
    cluster.assert_rejects(&Caller::root(), new_image, "change the workload instead");

    running.delete_pod(&task);
    running.cluster.write(selecting);
    assert_eq!(running.cluster.column("Pod", "metadata.labels.debug"), "null null");
}

#[test]
fn a_pull_secret_of_the_default_service_account_becomes_a_credential() {
    let login = r#"'{"auths": {"registry.test": {"auth": "dTpw"}}}'"#;
    let mut cluster = Cluster::new();
    cluster.write(api(&object(
        "v1",
        "Secret",
        "login",
        &format!("stringData: {{.dockerconfigjson: {login}}}"),
    )));
    cluster.write(cluster.edit_request("ServiceAccount", "default", |account| {
        account["imagePullSecrets"] = json!([{"name": "login"}]);
    }));
    assert!(
        cluster
            .state
            .file_object_by_name(rswarm_control::model::FileObjectKind::Credential, "registry.test")
            .is_some()
    );
}

#[test]
fn an_autoscaler_targets_a_share_of_the_requested_memory() {
    let pod = "containers: [{name: app, image: app, resources: {requests: {memory: 100Mi}}}]";
    let metric =
        "{type: Resource, resource: {name: memory, target: {type: Utilization, averageUtilization: 80}}}";
    let spec = format!(
        "spec: {{maxReplicas: 5, scaleTargetRef: {{kind: Deployment, name: web}}, metrics: [{metric}]}}"
    );
    let autoscaler = object("autoscaling/v2", "HorizontalPodAutoscaler", "web", &spec);
    let running = Running::new(&(deployment("web", pod) + &autoscaler));
    let policy = running.cluster.service("web").autoscale.clone().unwrap().policy;
    assert_eq!(policy.to_string(), "1 to 5 replicas, memory target 80 MiB");

    let state = &running.cluster.state;
    let used = rswarm_control::model::Resources { nano_cpus: 0, memory_bytes: 50 << 20 };
    let usage = state.tasks().map(|task| (task.id, used)).collect();
    let resource = Resource::for_kind("HorizontalPodAutoscaler").unwrap();
    let mut objects = rswarm_kubernetes::status::list(state, resource, None);
    rswarm_kubernetes::status::add_current_metrics(state, &mut objects[0], &usage);
    assert_eq!(
        rswarm_kubernetes::status::table(resource, &objects, NOW)["rows"][0]["cells"][2],
        "memory: 50%/80%"
    );
}

#[test]
fn a_deletion_that_names_a_stack_spares_the_objects_of_others() {
    let mut cluster = Cluster::new();
    cluster.write(stack(&config_map("one")));
    let delete_from = |stack: &str| Write { stack: stack.into(), ..deletion_of(&config_map("one")) };
    cluster.assert_rejects(&Caller::root(), delete_from("blog"), "does not belong to stack blog");
    cluster.write(delete_from("shop"));
    assert_eq!(cluster.column("ConfigMap", "metadata.name"), "");
}

#[test]
fn a_pending_load_balancer_gets_a_node_port_unless_it_declines() {
    for allocates in [true, false] {
        let spec = format!(
            "type: LoadBalancer, allocateLoadBalancerNodePorts: {allocates}, selector: {{app: web}}, ports: [{{port: 80}}]"
        );
        let mut cluster = Cluster::new();
        cluster.write(api(&object("v1", "Namespace", "shop", "spec: {}")));
        cluster
            .write(Write { namespace: "shop".into(), ..api(&(deployment("web", PLAIN) + &service(&spec))) });
        assert_eq!(cluster.service("shop/web").spec.endpoint.ports.len(), usize::from(allocates));
    }
}

#[test]
fn a_workload_keeps_as_many_earlier_templates_as_its_limit_says() {
    for kind in ["Deployment", "StatefulSet", "DaemonSet"] {
        let mut cluster = Cluster::new();
        let workload = |limit: u32, version: u32| {
            let yaml = deployment("web", &PLAIN.replace("private", &format!("v{version}")))
                .replace("Deployment", kind);
            api(&yaml.replace("replicas: 2", &format!("revisionHistoryLimit: {limit}")))
        };
        (0..6).for_each(|version| assert!(cluster.write(workload(3, version))));
        let kept = cluster.state.manifest("default", kind, "web").unwrap().revisions.iter();
        // The first template stays too, because no other has rolled out.
        assert_eq!(Vec::from_iter(kept.map(|revision| revision.number)), [1, 3, 4, 5, 6], "{kind}");
        assert!(cluster.diagnostics(workload(11, 6)).contains("at most 10"), "{kind}");
    }
}
