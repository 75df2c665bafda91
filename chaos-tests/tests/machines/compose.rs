//! Compose projects on real clusters: the effect of keys in running containers, names, and exit codes across faults.

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::thread;

use anyhow::{Result, ensure};
use rswarm_chaos::lab::CommandOutput;

use crate::cluster::{
    Cluster, container, demo_field, eventually, get, in_netns, lookup, scenario,
    scenario_with_default_periods,
};

/// Runs `up` on a node for a project with this file.
fn up(cluster: &Cluster, node: &str, project: &str, text: &str, more: &[&str]) -> Result<CommandOutput> {
    let file = cluster.state(node).join(format!("{project}-{}.yaml", text.len()));
    fs::write(&file, text)?;
    cluster.rswarm(node, &[&["up", "-p", project, "-f", &file.display().to_string()], more].concat())
}

/// The process of a service's only container, whether or not it is healthy.
fn container_pid(cluster: &Cluster, service: &str) -> Result<i32> {
    Ok(container(&cluster.tasks("n1", service)?[0].id)?.0)
}

#[test]
fn keys_take_effect_in_running_containers() {
    const FILE: &str = r#"
x-demo: &demo {image: rswarm/demo, platform: "${NO_PLATFORM:-}"}
services:
  plain: {<<: *demo, deploy: {placement: {constraints: [node.hostname==n1]}}}
  host: {<<: *demo, privileged: true, pid: host, ipc: host, deploy: {placement: {constraints: [node.hostname==n1]}}}
  wazuh.manager:
    <<: *demo
    networks: {meet.jitsi: {ipv4_address: 172.28.0.10}}
    ports: ["127.0.0.1:8080:80"]
    deploy: {placement: {constraints: [node.hostname==n2]}}
networks:
  meet.jitsi: {driver: bridge, ipam: {config: [{subnet: 172.28.0.0/16, ip_range: 172.28.5.0/24}]}}
---
services:
  plain:
    container_name: other
    expose: [80]
    networks: [meet.jitsi]
    volumes: ["@MISSING:/input:ro"]
    tmpfs: ["/run/app:uid=1000,gid=1001"]
    environment: {HASH: "$2y$10$."}
    logging: {driver: syslog, options: {tag: plain}}
"#;
    scenario("compose-keys", 2, 1, |cluster| {
        let missing = cluster.state("n1").join("missing");
        let file = FILE.replace("@MISSING", &missing.display().to_string());
        let deployed = up(cluster, "n1", "shop", &file, &[])?;
        ensure!(missing.is_dir() && deployed.stderr.contains("does not exist locally"), "{deployed:?}");
        let notes: Vec<&str> = deployed.stderr.lines().filter(|line| line.starts_with("Note:")).collect();
        ensure!(
            deployed.code == 0
                && notes.len() == 1
                && notes[0].contains("log driver `syslog` is not supported"),
            "{deployed:?}"
        );
        let plain = container_pid(cluster, "shop_plain")?;
        let host = container_pid(cluster, "shop_host")?;
        let proc_path = |pid: i32, path: &str| PathBuf::from(format!("/proc/{pid}/{path}"));
        let daemon = crate::cluster::daemons(cluster, "n1")?[0];
        for namespace in ["ns/pid", "ns/ipc"] {
            let [plain, host, node] =
                [plain, host, daemon].map(|pid| fs::read_link(proc_path(pid, namespace)).ok());
            ensure!(host == node && plain != node, "{namespace}: {plain:?}, {host:?}, {node:?}");
        }
        let is_privileged = |pid| -> Result<[bool; 3]> {
            let status = fs::read_to_string(proc_path(pid, "status"))?;
            let mounts = fs::read_to_string(proc_path(pid, "mounts"))?;
            let capabilities =
                status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:\t")?, 16).ok());
            let has_sys_admin = capabilities.is_some_and(|capabilities| capabilities & 1 << 21 != 0);
            Ok([has_sys_admin, status.contains("Seccomp:\t0"), mounts.contains(" /sys sysfs rw")])
        };
        ensure!([is_privileged(plain)?, is_privileged(host)?] == [[false; 3], [true; 3]]);
        let tmpfs = fs::metadata(proc_path(plain, "root/run/app"))?;
        ensure!((tmpfs.uid(), tmpfs.gid()) == (1000, 1001));
        ensure!(fs::read_to_string(proc_path(plain, "environ"))?.contains("HASH=$2y$10$.\0"));
        ensure!(!cluster.ok("n1", &["compose", "-p", "shop", "logs", "plain"])?.is_empty());

        let fixed = Ipv4Addr::new(172, 28, 0, 10);
        let task = || in_netns(plain, || demo_field(&get(fixed, 80, "/")?, "task"));
        ensure!(in_netns(plain, || lookup("wazuh.manager"))? == [fixed]);
        ensure!(in_netns(plain, || lookup("plain.1"))?[0].octets()[..3] == [172, 28, 5]);
        for node in ["n1", "n2"] {
            in_netns(crate::cluster::daemons(cluster, node)?[0], || get(Ipv4Addr::LOCALHOST, 8080, "/"))?;
            ensure!(
                get(cluster.address(node)?, 8080, "/").is_err(),
                "the port is open on {node}'s own address"
            );
        }
        ensure!(cluster.ok("n1", &["service", "ls"])?.contains("127.0.0.1:8080->80/tcp"));

        // The address follows its task to another node.
        let before = task()?;
        up(cluster, "n1", "shop", &file.replace("==n2", "==n1"), &["wazuh.manager"])?.ok()?;
        eventually("the new task has the address", 10, || Ok(task()? != before))?;
        let again = up(cluster, "n1", "shop", &file.replace("==n2", "==n1"), &[])?.ok()?;
        ensure!(!again.contains("updated") && container_pid(cluster, "shop_plain")? == plain, "{again}");
        Ok(())
    });
}

#[test]
fn peers_find_each_other_before_they_are_healthy_and_prefer_their_own_stack() {
    const PEERS: &str = r#"
services:
  zk:
    image: rswarm/demo
    command: --unhealthy
    hostname: "zk-{{.Task.Slot}}"
    healthcheck: {test: [HTTP, "/healthz:80"], interval: 100ms, retries: 1}
    deploy: {replicas: 2}
  api: {image: rswarm/demo, networks: [proxy, default]}
  client: {image: rswarm/demo, networks: [proxy]}
networks:
  proxy: {external: true}
"#;
    scenario("compose-names", 2, 1, |cluster| {
        cluster.ok("n1", &["network", "create", "proxy"])?;
        up(cluster, "n1", "bar", PEERS, &["--detach", "api", "client"])?.ok()?;
        up(cluster, "n1", "foo", PEERS, &["--detach"])?.ok()?;
        let foo = cluster.wait_for_replicas("n1", "foo_api", 1, 20)?.remove(0);
        ensure!(!cluster.services("n1")?.contains(&"bar_zk".to_owned()));
        let client = container(&foo.id)?.0;
        let resolve = |name: &str| in_netns(client, || lookup(name));
        eventually("both peers are unhealthy", 20, || {
            Ok(cluster.ok("n1", &["compose", "-p", "foo", "ps", "zk"])?.matches("(unhealthy)").count() == 2)
        })?;
        let peers: Vec<String> = cluster.tasks("n1", "foo_zk")?.into_iter().map(|task| task.id).collect();
        eventually("the names resolve", 10, || {
            Ok(resolve("zk-1")? != resolve("zk-2")? && !resolve(&foo.id[..12])?.is_empty())
        })?;
        for name in ["zk.1", "foo_zk.1", "zk-1.foo_default", "foo-zk-1"] {
            ensure!(resolve(name)? == resolve("zk-1")?, "{name}");
        }
        for (client, other) in [("foo_client", "bar_api"), ("bar_client", "foo_api")] {
            in_netns(container(&cluster.wait_for_replicas("n1", client, 1, 20)?[0].id)?.0, || {
                let own = lookup("api")?;
                ensure!(own.len() == 1 && own != lookup(other)?, "{own:?}");
                Ok(())
            })?;
        }
        ensure!(resolve("api")? == resolve("api.1")?, "a task cannot listen on its service's name");
        for peer in ["zk-1", "zk-2"] {
            in_netns(client, || get(lookup(peer)?[0], 80, "/healthy"))?;
        }
        let recovered = cluster.wait_for_replicas("n1", "foo_zk", 2, 20)?;
        ensure!(recovered.iter().all(|task| peers.contains(&task.id)), "unhealthy containers were replaced");
        Ok(())
    });
}

#[test]
fn a_deployment_reports_its_own_outcome_across_a_leader_change() {
    let file = |version: u32, migration: &str, web: &str| {
        format!(
            r#"
services:
  migrate: {{image: rswarm/demo, restart: "no", command: "{migration}", environment: [V={version}]}}
  web:
    image: rswarm/demo
    command: "{web}"
    environment: [V={version}]
    healthcheck: {{test: [HTTP, "/healthz:80"], start_period: 1h, start_interval: 100ms}}
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
"#
        )
    };
    const SUCCEEDS: &str = "--fail-at-start --exit-code 0";
    scenario_with_default_periods("compose-outcomes", 3, 3, |cluster| {
        let leader = cluster.leader("n1")?;
        let follower = if leader == "n1" { "n2" } else { "n1" };
        cluster.ok(follower, &["node", "update", "--availability", "drain", &leader])?;
        let deploy = |text: &str| up(cluster, follower, "shop", text, &[]);
        let history = || cluster.ok(follower, &["stack", "history", "--format", "{{.Outcome}}", "shop"]);
        deploy(&file(1, SUCCEEDS, ""))?.ok()?;
        let first = cluster.wait_for_replicas(follower, "shop_web", 1, 5)?.remove(0).id;
        let failed = deploy(&file(2, "--fail-after 300ms --exit-code 1", ""))?;
        ensure!(failed.code == 3 && failed.stderr.contains("dependency failed to start"), "{failed:?}");
        ensure!(cluster.wait_for_replicas(follower, "shop_web", 1, 5)?[0].id == first);

        let (third, fourth) = thread::scope(|scope| {
            let third = scope.spawn(|| deploy(&file(3, SUCCEEDS, "--unhealthy")));
            let fourth = eventually("the third release starts its task", 20, || {
                Ok(cluster.tasks(follower, "shop_web")?[0].id != first)
            })
            .and_then(|_| cluster.lab.kill(&leader))
            .and_then(|()| {
                eventually("there is another leader", 20, || Ok(cluster.leader(follower)? != leader))
            })
            .and_then(|_| deploy(&file(4, SUCCEEDS, "")));
            (third.join().expect("the thread does not panic"), fourth)
        });
        let third = third?;
        fourth?.ok()?;
        ensure!(third.code == 8 && third.stderr.contains("superseded by release 4"), "{third:?}");
        ensure!(history()? == "succeeded\nsuperseded\nfailed\nsucceeded\n", "{}", history()?);
        Ok(())
    });
}
