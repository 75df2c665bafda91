//! What nodes do for pods: their addresses, names, images and volumes.

use crate::image_kit::Layer;
use crate::image_kit::registry::Registry;
use crate::named_endpoints::{client_netns, resolve};
use crate::sandbox::{CommandOutput, Node, Sandbox, TIMEOUT};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;

const CLIENT: &str = "name: app, image: rswarm/demo, env: [{name: CLIENT, value: '1'}]";

fn apply(node: &Node<'_>, namespace: &str, yaml: &str) -> CommandOutput {
    let file = node.sandbox.path("objects.yaml");
    std::fs::write(&file, format!("---\n{yaml}")).expect("the sandbox is writable");
    let file = file.to_str().expect("a UTF-8 path");
    node.rswarm(&["--namespace", namespace, "apply", "--detach", "--stack", "test", "-f", file])
}

fn deployment(name: &str, pod: &str) -> String {
    format!(
        "{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: {name}}}, spec: {{selector: {{matchLabels: {{app: {name}}}}},
          template: {{metadata: {{labels: {{app: {name}}}}}, spec: {{{pod}}}}}}}}}\n---\n"
    )
}

/// The process of the container that has a variable, once it runs.
fn process_with(node: &Node<'_>, variable: &str) -> i32 {
    let find = || {
        node.sandbox.processes().into_iter().find(|pid| {
            let environment = std::fs::read_to_string(format!("/proc/{pid}/environ")).unwrap_or_default();
            environment.split('\0').any(|entry| entry == variable)
        })
    };
    node.until(&format!("a container has {variable}"), |_| find().is_some());
    find().expect("it still runs")
}

#[test]
fn a_pod_is_probed_and_reached_from_other_namespaces_at_its_own_address() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    node.rswarm(&["namespace", "create", "shop"]).success();
    let server = "containers: [{name: app, image: rswarm/demo, env: [{name: SERVER, value: '1'}],
        readinessProbe: {tcpSocket: {port: 9000}, periodSeconds: 1}}]";
    let service = "{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {selector: {app: db}, ports: [{port: 9000}]}}";
    apply(&node, "shop", &(deployment("db", server) + service)).success();
    apply(&node, "default", &deployment("client", &format!("containers: [{{{CLIENT}}}]"))).success();
    let pid = process_with(&node, "SERVER=1");
    process_with(&node, "CLIENT=1");

    let server = rswarm_netoverlay::device::netns::Netns::open(format!("/proc/{pid}/ns/net").as_ref())
        .expect("its namespace");
    let listen = |address: Ipv4Addr| {
        server.run(|| TcpListener::bind((address, 9000))).expect("the namespace").expect("a port")
    };
    let hosts = std::fs::read_to_string(format!("/proc/{pid}/root/etc/hosts")).expect("its hosts");
    let own: Vec<_> = hosts
        .lines()
        .filter(|line| line.contains("db-"))
        .filter_map(|line| line.split('\t').next())
        .collect();
    let [address] = own[..] else { panic!("{hosts}") };

    let _loopback = listen(Ipv4Addr::LOCALHOST);
    let refusal = format!("cannot connect to port 9000 of {address}");
    node.until("the probe fails", |node| {
        node.rswarm(&["--namespace", "shop", "inspect", "db.1"]).out.contains(&refusal)
    });

    let _own = listen(address.parse().expect("an address"));
    let client = client_netns(&sandbox);
    node.until("the other namespace connects", |_| {
        resolve(&client, "db.shop").is_some_and(|cluster_ip| {
            let connect = || TcpStream::connect_timeout(&(cluster_ip, 9000).into(), TIMEOUT);
            client.run(connect).expect("the namespace").is_ok()
        })
    });
}

#[test]
fn a_pod_starts_with_its_links_an_open_claim_and_the_usual_names() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let pod = format!(
        "enableServiceLinks: true, containers: [{{{CLIENT}, volumeMounts: [{{name: data, mountPath: /data}}]}}],
         volumes: [{{name: data, persistentVolumeClaim: {{claimName: data}}}}]"
    );
    let others = "
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: outside}, spec: {ports: [{port: 5432}]}}
---
{apiVersion: v1, kind: Endpoints, metadata: {name: outside}, subsets: [{addresses: [{ip: 192.0.2.7}], ports: [{port: 5432}]}]}";
    apply(&node, "default", &(deployment("client", &pod) + others)).success();

    let pid = process_with(&node, "OUTSIDE_SERVICE_PORT=5432");
    let claim = std::fs::metadata(format!("/proc/{pid}/root/data")).expect("the claim is mounted");
    assert_eq!(claim.permissions().mode() & 0o7777, 0o777);
    let client = client_netns(&sandbox);
    assert_eq!(resolve(&client, "outside.default.svc.cluster.local"), Some(Ipv4Addr::new(192, 0, 2, 7)));
    assert_eq!(
        resolve(&client, "kube-dns.kube-system.svc.cluster.local"),
        Some(Ipv4Addr::new(127, 0, 0, 11))
    );
}

#[test]
fn pruning_keeps_the_volume_of_a_claim_that_no_pod_uses() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let claim = "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
        spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}";
    apply(&node, "default", claim).success();
    for name in ["data", "other"] {
        node.rswarm(&["volume", "create", name]).success();
    }
    node.until("the cluster knows both", |node| {
        let listed = node.rswarm(&["volume", "ls", "--cluster", "-q"]).success();
        listed.contains("data") && listed.contains("other")
    });

    node.rswarm(&["volume", "prune", "--all", "--force"]).success();
    assert_eq!(node.rswarm(&["volume", "ls", "-q"]).success(), "data\n");
}

#[test]
fn each_run_of_a_cron_job_pulls_the_tag_if_its_policy_says_so() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let registry = sandbox.netns.run(Registry::start).expect("the namespace exists");
    for (policy, follows) in [("IfNotPresent", false), ("Always", true)] {
        let name = policy.to_lowercase();
        let publish = |text: &str| registry.offer(&name, "1", &[Layer::new().file(&name, text).end()]).0;
        publish("old");
        let container = format!(
            "{{name: job, image: '{}/{name}:1', imagePullPolicy: {policy}, command: [none]}}",
            registry.address
        );
        let job = format!(
            "{{spec: {{backoffLimit: 0, template: {{spec: {{restartPolicy: Never, containers: [{container}]}}}}}}}}"
        );
        let spec = format!("{{schedule: '0 0 31 2 *', suspend: true, jobTemplate: {job}}}");
        apply(
            &node,
            "default",
            &format!("{{apiVersion: batch/v1, kind: CronJob, metadata: {{name: {name}}}, spec: {spec}}}"),
        )
        .success();

        let new = publish("new");
        // The image has no program, so the run fails once it is pulled.
        assert_ne!(node.rswarm(&["cron", "run", &name]).code, 0);
        assert_eq!(node.rswarm(&["image", "inspect", new.as_str()]).code == 0, follows, "{policy}");
    }
}
