//! Clusters of real daemons with real containers, and the faults that they survive.
//!
//! Needs root; skipped without it.

use std::{
    collections::BTreeSet,
    net::Ipv4Addr,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use crate::cluster::{
    self, Cluster, Task, bare_machines, container, daemons, demo_field, describe_tasks, eventually, get,
    get_within, in_netns, lookup, scenario, stop_daemon,
};
use anyhow::{Context, Result, ensure};

#[test]
fn a_service_is_reachable_on_every_node_and_by_name_from_containers() {
    scenario("demo", 3, 3, |cluster| {
        cluster.create("n1", "web", &["--replicas", "3", "--publish", "8080:80"])?;
        let tasks = cluster.wait_for_replicas("n1", "web", 3, 20)?;
        let nodes: BTreeSet<&str> = tasks.iter().map(|task| task.node.as_str()).collect();
        ensure!(nodes.len() == 3, "three tasks belong on three nodes: {}", describe_tasks(&tasks));
        cluster.wait_for_port(&["n1", "n2", "n3"], 8080, 10)?;

        // Every node reaches every task.
        for node in ["n1", "n2", "n3"] {
            let address = cluster.address(node)?;
            let mut seen = BTreeSet::new();
            eventually(&format!("all tasks respond through {node}"), 20, || {
                seen.insert(demo_field(&get(address, 8080, "/")?, "task")?);
                Ok(seen.len() == 3)
            })?;
        }

        // A node without a task responds as well.
        cluster.create("n1", "solo", &["--publish", "8081:80", "--constraint", "node.hostname==n3"])?;
        cluster.wait_for_port(&["n1", "n2", "n3"], 8081, 10)?;
        let solo = cluster.wait_for_replicas("n1", "solo", 1, 10)?.remove(0);
        ensure!(solo.node == "n3", "{}", describe_tasks(&[solo]));

        // Inside a container, names resolve to the virtual IP and to the tasks.
        let service = cluster.inspect("n1", "service", "web")?;
        let vip = service["Endpoint"]["VirtualIPs"][0]["Addr"].as_str().context("web has a virtual IP")?;
        let vip: Ipv4Addr = vip.split('/').next().unwrap_or(vip).parse().context("an address")?;
        let (pid, _) = container(&solo.id)?;
        let mut own = BTreeSet::new();
        eventually("each task has reported its address", 20, || {
            let body = get(cluster.address("n1")?, 8080, "/")?;
            own.insert(demo_field(&body, "address")?.parse::<Ipv4Addr>()?);
            Ok(own.len() == 3)
        })?;
        eventually("web is the virtual IP", 10, || {
            let found = in_netns(pid, || lookup("web"))?;
            ensure!(found == [vip], "web is {found:?}, not {vip}");
            Ok(true)
        })?;
        eventually("tasks.web is all tasks", 10, || {
            let found = in_netns(pid, || lookup("tasks.web"))?;
            ensure!(found.iter().copied().eq(own.iter().copied()), "tasks.web is {found:?}, not {own:?}");
            Ok(true)
        })?;
        let mut seen = BTreeSet::new();
        eventually("the virtual IP leads to all tasks", 20, || {
            seen.insert(demo_field(&in_netns(pid, || get(vip, 80, "/"))?, "task")?);
            Ok(seen.len() == 3)
        })?;
        for address in &own {
            in_netns(pid, || get(*address, 80, "/healthz"))?;
        }
        ensure!(in_netns(pid, || lookup("nobody")).is_err(), "an unknown name must not resolve");
        Ok(())
    });
}

#[test]
fn a_restarted_daemon_adopts_its_containers() {
    scenario("adopt", 2, 1, |cluster| {
        let web = ["--replicas", "4", "--publish", "8080:80", "--restart-delay", "0s"];
        cluster.create("n1", "web", &web)?;
        let before = cluster.wait_for_replicas("n1", "web", 4, 20)?;
        let processes = processes_of(&before)?;
        cluster.wait_for_port(&["n1", "n2"], 8080, 10)?;
        let addresses = reported_addresses(cluster, 4)?;
        let thp_enabled = |pid: i32| {
            anyhow::Ok(std::fs::read_to_string(format!("/proc/{pid}/status"))?.contains("THP_enabled:\t1"))
        };
        let has_thp_disabled = |pid: i32| thp_enabled(pid).is_ok_and(|thp_enabled| !thp_enabled);
        ensure!(
            daemons(cluster, "n2")?.into_iter().any(has_thp_disabled),
            "the daemon must disable huge pages"
        );
        ensure!(thp_enabled(container(&before[0].id)?.0)?, "containers must keep huge pages enabled");

        // The daemon of a worker, of a manager, and both.
        for nodes in [&["n2"][..], &["n1"], &["n1", "n2"]] {
            for node in nodes {
                cluster.lab.daemon_kill(node)?;
            }
            for task in &before {
                ensure!(
                    processes.contains(&container(&task.id)?),
                    "{} lives on without its daemon",
                    task.name
                );
            }
            for node in nodes {
                cluster.lab.daemon_start(node)?;
            }
            let took = eventually(&format!("the daemons of {nodes:?} have adopted their tasks"), 20, || {
                let ready = |node: &str| anyhow::Ok(cluster.node_column("n1", node, "Status")? == "Ready");
                Ok(ready("n1")? && ready("n2")? && cluster.running("n1", "web")?.len() == 4)
            })?;
            println!("daemon of {nodes:?} killed: all tasks adopted {took:.1?} after its start");
            cluster.wait_for_port(&["n1", "n2"], 8080, 10)?;
            let after = cluster.wait_for_replicas("n1", "web", 4, 10)?;
            ensure!(ids(&after) == ids(&before), "tasks are the same: {}", describe_tasks(&after));
            ensure!(cluster.tasks("n1", "web")?.len() == 4, "none was replaced");
            ensure!(processes_of(&after)? == processes, "processes are the same");
            ensure!(reported_addresses(cluster, 4)? == addresses, "addresses are the same");
        }

        // An adopted container is supervised: it can be stopped, and its exit is detected.
        let victim = &before[0];
        let (pid, _) = container(&victim.id)?;
        kill(pid)?;
        eventually("a container that exited is replaced", 20, || {
            let now = cluster.running("n1", "web")?;
            ensure!(
                now.len() == 4 && now.iter().all(|task| task.id != victim.id),
                "{}",
                describe_tasks(&now)
            );
            Ok(true)
        })?;
        cluster.ok("n1", &["service", "rm", "web"])?;
        for task in &before {
            ensure!(container(&task.id).is_err(), "{} has exited with its service", task.name);
        }
        Ok(())
    });
}

#[test]
fn writes_continue_after_the_leader_dies() {
    scenario("leader", 3, 3, |cluster| {
        let mut acknowledged = Vec::new();
        for (node, name) in [("n1", "kept-1"), ("n2", "kept-2"), ("n3", "kept-3")] {
            cluster.write(node, name).context("any manager accepts a write")?;
            acknowledged.push(name.to_string());
        }
        let mut attempts = 0;
        let mut write = |on: &str| -> Result<bool> {
            attempts += 1;
            let name = format!("attempt-{attempts}");
            cluster.attempt_write(on, &name)?;
            acknowledged.push(name);
            Ok(true)
        };
        // D23: the leader and the followers return the same error.
        let again = ["service", "create", "--detach", "--name", "kept-1", "--replicas", "0", "rswarm/demo"];
        for args in [&again[..], &["service", "inspect", "nothing"], &["service", "scale", "kept-1=-1"]] {
            let output = ["n1", "n2", "n3"].map(|node| cluster.rswarm(node, args));
            let [first, second, third] =
                output.map(|result| result.map(|result| (result.code, result.stderr)));
            let (first, second, third) = (first?, second?, third?);
            ensure!(first.0 != 0 && !first.1.is_empty(), "{args:?} is rejected: {first:?}");
            ensure!(
                first == second && second == third,
                "the errors differ: {first:?}, {second:?}, {third:?}"
            );
        }
        for round in 0..4 {
            let leader = cluster.leader("n1")?;
            let other =
                ["n1", "n2", "n3"].into_iter().find(|node| *node != leader).context("no other manager")?;
            let power_off = round % 2 == 1;
            let started_at = Instant::now();
            if power_off {
                cluster.lab.kill(&leader)?
            } else {
                cluster.lab.daemon_kill(&leader)?
            }
            eventually("a write succeeds", 5, || write(other))?;
            let what = if power_off { "powered off" } else { "killed" };
            println!("leader {leader} {what}: a write succeeded after {:.2?}", started_at.elapsed());
            ensure!(cluster.leader(other)? != leader, "another manager leads");

            if power_off {
                cluster.lab.start(&leader)?
            } else {
                cluster.lab.daemon_start(&leader)?
            }
            eventually(&format!("{leader} follows"), 20, || {
                Ok(cluster.node_column(other, &leader, "ManagerStatus")? == "Reachable"
                    && cluster.node_column(other, &leader, "Status")? == "Ready"
                    && cluster.node_column(&leader, &leader, "ManagerStatus")? == "Reachable")
            })?;
        }
        for node in ["n1", "n2", "n3"] {
            let listed = cluster.services(node)?;
            let lost: Vec<_> = acknowledged.iter().filter(|name| !listed.contains(name)).collect();
            ensure!(lost.is_empty(), "{node} has lost {lost:?}");
        }
        Ok(())
    });
}

#[test]
fn a_worker_loses_power_and_its_tasks_run_elsewhere() {
    scenario("worker", 4, 3, |cluster| {
        cluster.create("n1", "web", &["--replicas", "8", "--publish", "8080:80"])?;
        let before = cluster.wait_for_replicas("n1", "web", 8, 20)?;
        let lost: Vec<_> = before.iter().filter(|task| task.node == "n4").collect();
        ensure!(lost.len() == 2, "eight tasks on four nodes: {}", describe_tasks(&before));
        cluster.wait_for_port(&["n1", "n2", "n3", "n4"], 8080, 10)?;

        let (stop, addresses) = (&AtomicBool::new(false), [cluster.address("n1")?, cluster.address("n2")?]);
        let (took, requests) = thread::scope(|scope| -> Result<_> {
            let clients: Vec<_> =
                addresses.map(|to| scope.spawn(move || send_requests(to, stop))).into_iter().collect();
            let started_at = Instant::now();
            let replaced = cluster.lab.kill("n4").and_then(|()| {
                eventually("all eight run on the other nodes", 8, || {
                    let now = cluster.running("n1", "web")?;
                    ensure!(
                        now.len() == 8 && now.iter().all(|task| task.node != "n4"),
                        "{}",
                        describe_tasks(&now)
                    );
                    Ok(true)
                })
            });
            let took = started_at.elapsed();
            stop.store(true, Ordering::Relaxed);
            let requests: Vec<RequestStats> =
                clients.into_iter().map(|client| client.join().expect("a client does not panic")).collect();
            replaced?;
            Ok((took, requests))
        })?;
        println!("worker powered off: its tasks ran elsewhere after {took:.2?}; meanwhile {requests:?}");
        for client in &requests {
            ensure!(client.succeeded > 20, "clients are served meanwhile: {requests:?}");
            ensure!(client.longest_gap < Duration::from_secs(3), "never cut off for long: {requests:?}");
        }
        // New requests only reach tasks that run.
        for _ in 0..50 {
            get(addresses[0], 8080, "/")?;
        }
        eventually("n4 is marked down", 10, || Ok(cluster.node_column("n1", "n4", "Status")? == "Down"))?;
        // The tasks on other nodes were not touched.
        let after = cluster.wait_for_replicas("n1", "web", 8, 10)?;
        for task in before.iter().filter(|task| task.node != "n4") {
            ensure!(after.iter().any(|now| now.id == task.id), "{} was left running", task.name);
        }

        cluster.lab.start("n4")?;
        eventually("n4 is back", 20, || Ok(cluster.node_column("n1", "n4", "Status")? == "Ready"))?;
        cluster.wait_for_port(&["n4"], 8080, 20)?;
        cluster.wait_for_replicas("n1", "web", 8, 10).map(drop)
    });
}

#[test]
fn all_machines_lose_power_and_the_cluster_comes_back() {
    scenario("blackout", 3, 3, |cluster| {
        let web =
            ["--replicas", "3", "--publish", "8080:80", "--label", "tier=front", "--restart-delay", "0s"];
        cluster.create("n1", "web", &web)?;
        cluster.create("n1", "idle", &["--replicas", "0"])?;
        let before = cluster.inspect("n1", "service", "web")?;
        for node in ["n1", "n2", "n3"] {
            cluster.lab.kill(node)?;
        }
        let started_at = Instant::now();
        for node in ["n1", "n2", "n3"] {
            cluster.lab.start(node)?;
        }
        cluster.wait_for_replicas("n2", "web", 3, 30)?;
        cluster.wait_for_port(&["n1", "n2", "n3"], 8080, 20)?;
        println!(
            "all machines powered off: the service responds {:.1?} after their start",
            started_at.elapsed()
        );
        for node in ["n1", "n2", "n3"] {
            ensure!(cluster.services(node)? == ["idle", "web"], "{node} knows both services");
            ensure!(cluster.node_column("n1", node, "Status")? == "Ready", "{node} is ready");
        }
        let after = cluster.inspect("n3", "service", "web")?;
        for part in ["ID", "Spec", "Endpoint"] {
            ensure!(before[part] == after[part], "{part} is kept: {} and {}", before[part], after[part]);
        }
        cluster.create("n3", "fresh", &[])
    });
}

#[test]
fn a_minority_rejects_writes_until_the_partition_heals() {
    scenario("minority", 3, 3, |cluster| {
        cluster.create("n1", "web", &["--replicas", "3", "--publish", "8080:80"])?;
        let before = cluster.wait_for_replicas("n1", "web", 3, 20)?;
        let processes = processes_of(&before)?;
        let leader = cluster.leader("n1")?;
        let others: Vec<&str> = ["n1", "n2", "n3"].into_iter().filter(|node| *node != leader).collect();

        // The old leader is cut off.
        cluster.lab.partition(&[vec![leader.clone()]])?;
        let write = |on: &str, name: &str| {
            let args = ["service", "create", "--detach", "--name", name, "--replicas", "0", "rswarm/demo"];
            cluster.rswarm(on, &args)
        };
        let started_at = Instant::now();
        let rejected = write(&leader, "lost")?;
        println!("a leader cut off: rejected after {:.2?}: {}", started_at.elapsed(), rejected.stderr.trim());
        ensure!(rejected.code != 0, "a minority accepts no write: {}", rejected.stdout);
        ensure!(rejected.stderr.contains("manager"), "the error must mention managers: {}", rejected.stderr);
        ensure!(started_at.elapsed() < Duration::from_secs(20), "the rejection took too long");
        eventually("the majority accepts a write", 10, || Ok(write(others[0], "kept")?.code == 0))?;
        eventually("the minority reports the loss of quorum", 10, || {
            Ok(cluster.ok(&leader, &["status"])?.contains("LOST"))
        })?;

        cluster.lab.heal()?;
        let took = eventually("all three managers agree again", 20, || {
            for node in ["n1", "n2", "n3"] {
                let services = cluster.services(node)?;
                ensure!(services == ["kept", "web"], "{node} knows {services:?}");
                ensure!(cluster.node_column(others[0], node, "Status")? == "Ready", "{node} is ready");
            }
            Ok(true)
        })?;
        println!("healed: one cluster again after {took:.2?}");
        ensure!(write(&leader, "again")?.code == 0, "the manager that was cut off accepts writes again");
        cluster.wait_for_replicas("n1", "web", 3, 20)?;
        cluster.wait_for_port(&others, 8080, 10)?;

        // With two of three managers off, the last one rejects writes and suggests a fix until they return.
        for node in &others {
            cluster.lab.kill(node)?;
        }
        eventually("the last manager rejects writes", 20, || {
            let rejected = write(&leader, "never")?;
            ensure!(rejected.code != 0, "one of three accepts no write");
            println!("one of three managers: rejected: {}", rejected.stderr.trim());
            ensure!(rejected.stderr.contains("more than half of"), "{}", rejected.stderr);
            Ok(true)
        })?;
        let own = before.iter().position(|task| task.node == leader).context("one runs there")?;
        if let Ok(found) = container(&before[own].id) {
            ensure!(processes.contains(&found), "containers are left running meanwhile");
        }
        for node in &others {
            cluster.lab.start(node)?;
        }
        eventually("writes succeed again", 20, || Ok(write(&leader, "back")?.code == 0))?;
        let mut services = Vec::new();
        eventually("reads succeed again", 10, || {
            services = cluster.services(&leader)?;
            Ok(true)
        })?;
        ensure!(!services.contains(&"lost".to_string()), "a rejected write was applied");
        Ok(())
    });
}

#[test]
fn nodes_are_listed_labeled_drained_and_removed() {
    scenario("nodes", 4, 1, |cluster| {
        // C01: any manager lists all nodes, and filters select among them.
        let list =
            |filter: &str| cluster.ok("n1", &["node", "ls", "--filter", filter, "--format", "{{.Hostname}}"]);
        ensure!(cluster.ok("n1", &["node", "ls", "-q"])?.lines().count() == 4);
        ensure!(list("role=manager")? == "n1\n" && list("name=n3")? == "n3\n");
        cluster.rejects("n1", &["node", "ls", "--filter", "colour=red"], "colour")?;
        let rejected = cluster.rejected("n2", &["node", "ls"])?;
        ensure!(rejected.contains("worker") && rejected.contains("manager"), "{rejected}");

        // C04: constraints on labels place tasks.
        cluster.ok("n1", &["node", "update", "--label-add", "disk=ssd", "n2"])?;
        ensure!(list("node.label=disk=ssd")? == "n2\n");
        cluster.create("n1", "fast", &["--replicas", "2", "--constraint", "node.labels.disk==ssd"])?;
        let fast = cluster.wait_for_replicas("n1", "fast", 2, 10)?;
        ensure!(fast.iter().all(|task| task.node == "n2"), "{}", describe_tasks(&fast));
        cluster.ok("n1", &["service", "rm", "fast"])?;
        cluster.ok("n1", &["node", "update", "--label-rm", "disk", "n2"])?;
        ensure!(list("node.label=disk=ssd")?.is_empty());

        // C02: a paused node gets no new tasks, a drained one loses all, and an active one gets none back.
        cluster.create("n1", "web", &["--replicas", "4"])?;
        let before = cluster.wait_for_replicas("n1", "web", 4, 10)?;
        ensure!(before.iter().any(|task| task.node == "n3"), "{}", describe_tasks(&before));
        cluster.ok("n1", &["node", "update", "--availability", "pause", "n3"])?;
        cluster.ok("n1", &["service", "scale", "web=8"])?;
        let paused = cluster.wait_for_replicas("n1", "web", 8, 10)?;
        let kept: Vec<_> = paused.iter().filter(|task| task.node == "n3").collect();
        ensure!(
            kept.iter().all(|task| before.contains_id(&task.id)) && !kept.is_empty(),
            "{}",
            describe_tasks(&paused)
        );
        cluster.ok("n1", &["node", "update", "--availability", "drain", "n3"])?;
        eventually("n3 is empty", 20, || {
            let now = cluster.running("n1", "web")?;
            ensure!(now.len() == 8 && now.iter().all(|task| task.node != "n3"), "{}", describe_tasks(&now));
            Ok(true)
        })?;
        let drained = cluster.wait_for_replicas("n1", "web", 8, 10)?;
        cluster.ok("n1", &["node", "update", "--availability", "active", "n3"])?;
        cluster.ok("n1", &["service", "scale", "web=10"])?;
        let active = cluster.wait_for_replicas("n1", "web", 10, 10)?;
        ensure!(
            drained.iter().all(|task| active.contains_id(&task.id)),
            "nothing moved: {}",
            describe_tasks(&active)
        );
        ensure!(active.iter().any(|task| task.node == "n3"), "n3 is used again: {}", describe_tasks(&active));

        // C05: the tasks of a node.
        let of_node = cluster.ok("n1", &["node", "ps", "n3", "--format", "{{.Name}} {{.Node}}"])?;
        ensure!(of_node.lines().all(|line| line.starts_with("web.") && line.ends_with(" n3")), "{of_node}");
        ensure!(!cluster.ok("n1", &["node", "ps", "-q"])?.is_empty(), "`node ps` defaults to the local node");

        // The usage is measured by each node when a client asks.
        let list = cluster.ok("n1", &["node", "ls", "--usage", "--format", "json"])?;
        for node in cluster::json_lines::<serde_json::Value>(&list)? {
            let number = |column: &str| node[column].as_str().and_then(|text| text.parse::<u64>().ok());
            ensure!(number("PIDs") > Some(0) && number("MaxPIDs") > number("PIDs"), "{node}");
            ensure!(node["UsedMemory"] != "0B" && node["ImagesDisk"] != "--", "{node}");
        }
        let node = &cluster.inspect("n1", "node", "n3")?["Usage"];
        let tasks = &node["Tasks"];
        let (pids, bytes) = (tasks["Pids"].as_u64(), tasks["MemoryBytes"].as_u64());
        ensure!(
            pids > Some(0) && bytes > Some(0) && bytes < node["Machine"]["MemoryBytes"].as_u64(),
            "{node}"
        );
        ensure!(node["Disks"].as_array().is_some_and(|disks| disks.len() == 3), "{node}");
        let of_tasks = cluster.ok(
            "n1",
            &["node", "ps", "n3", "-f", "desired-state=running", "--format", "{{.UsedMemory}} {{.PIDs}}"],
        )?;
        ensure!(!of_tasks.is_empty() && !of_tasks.contains("--"), "{of_tasks}");

        // C03, C07, A17: a live node cannot be removed; one that is down can, and may not come back.
        cluster.rejects("n1", &["node", "rm", "n4"], "n4")?;
        cluster.rejects("n1", &["node", "rm", "--force", "n1"], "manager")?;
        cluster.lab.kill("n4")?;
        let took = eventually("n4 is down", 10, || Ok(cluster.node_column("n1", "n4", "Status")? == "Down"))?;
        println!("a powered-off node is marked down after {took:.2?}");
        cluster.ok("n1", &["node", "rm", "n4"])?;
        ensure!(cluster.node_column("n1", "n4", "Status").is_err(), "n4 is still listed");
        cluster.lab.start("n4")?;
        eventually("n4 says that it was removed", 20, || {
            let status = cluster.rswarm("n4", &["status"])?;
            Ok((status.stdout + &status.stderr).contains("removed"))
        })?;
        ensure!(cluster.node_column("n1", "n4", "Status").is_err(), "n4 does not come back");
        cluster.wait_for_replicas("n1", "web", 10, 20)?;

        // A05: a worker leaves, and its containers end; a manager does not leave without force.
        let gone = cluster.running("n1", "web")?.into_iter().find(|task| task.node == "n2");
        let gone = gone.context("something runs on n2")?;
        cluster.ok("n2", &["leave"])?;
        ensure!(cluster.ok("n2", &["status"])?.contains("not part of a cluster"));
        eventually("n2's containers stop", 15, || Ok(container(&gone.id).is_err()))?;
        cluster.rejects("n1", &["leave"], "--force")?;
        cluster.wait_for_replicas("n1", "web", 10, 20).map(drop)
    });
}

#[test]
fn managers_are_promoted_and_demoted() {
    scenario("roles", 3, 1, |cluster| {
        // A10: promote, let each manager write, demote.
        let rejected = cluster.rejected("n1", &["node", "demote", "n1"])?;
        ensure!(rejected.contains("last") || rejected.contains("only"), "the last manager stays: {rejected}");
        for (node, managers) in [("n2", 2), ("n3", 3)] {
            let output = cluster.rswarm("n1", &["node", "promote", node])?;
            ensure!(output.code == 0 && output.stderr.is_empty(), "{}", output.stderr);
            let status = cluster.ok("n1", &["status"])?;
            ensure!(
                status.contains(&format!("{managers} of {managers} managers")),
                "the new manager must be a voter: {status}"
            );
            let took = eventually(&format!("{node} is a manager"), 20, || {
                Ok(cluster.node_column(node, node, "ManagerStatus")? == "Reachable")
            })?;
            println!("{node} promoted: a manager after {took:.2?}");
        }
        // A12: any manager accepts a write.
        for node in ["n1", "n2", "n3"] {
            eventually("any manager accepts a write", 10, || {
                cluster.write(node, &format!("by-{node}")).map(|()| true)
            })?;
        }
        ensure!(cluster.services("n2")? == ["by-n1", "by-n2", "by-n3"]);

        // A10: the leader can be demoted; another manager leads.
        let leader = cluster.leader("n1")?;
        let other = if leader == "n1" { "n2" } else { "n1" };
        cluster.ok(other, &["node", "demote", &leader])?;
        eventually("another manager leads, and the old leader is a worker", 20, || {
            Ok(cluster.leader(other)? != leader
                && cluster.node_column(other, &leader, "ManagerStatus")?.is_empty())
        })?;
        eventually("the old leader responds as a worker", 20, || {
            let rejected = cluster.rswarm(&leader, &["service", "ls"])?;
            Ok(rejected.code != 0 && rejected.stderr.contains("worker"))
        })?;
        eventually("writes continue", 10, || cluster.write(other, "after").map(|()| true))?;
        ensure!(cluster.services(other)?.len() == 4, "nothing is lost");
        eventually("the old leader is a ready worker", 20, || {
            Ok(cluster.node_column(other, &leader, "Status")? == "Ready")
        })?;

        // Of the two remaining managers, the leader is demoted and promoted again, twice.
        let left: Vec<&str> = ["n1", "n2", "n3"].into_iter().filter(|node| *node != leader).collect();
        for round in 0..2 {
            let leader = cluster.leader(left[0])?;
            let rest = if leader == left[0] { left[1] } else { left[0] };
            cluster.ok(rest, &["node", "demote", &leader])?;
            eventually("the other leads alone", 20, || {
                let listed = cluster.rswarm(rest, &["node", "ls"])?.code == 0;
                Ok(listed && cluster.leader(rest)? == rest)
            })?;
            let name = format!("alone-{round}");
            eventually("writes continue", 10, || cluster.write(rest, &name).map(|()| true))?;
            cluster.ok(rest, &["node", "promote", &leader])?;
            eventually("there are two managers again", 20, || {
                Ok(cluster.ok(rest, &["status"])?.contains("2 of 2"))
            })?;
        }

        // A11: a manager that is demoted while it is down comes back as a worker.
        cluster.ok(left[0], &["node", "promote", &leader])?;
        eventually("there are three managers", 20, || {
            Ok(cluster.node_column(left[0], &leader, "ManagerStatus")? == "Reachable"
                && cluster.ok(left[0], &["status"])?.contains("3 of 3"))
        })?;
        let absent = left.iter().find(|node| cluster.leader(left[0]).is_ok_and(|leads| leads != **node));
        let absent = *absent.context("one of them does not lead")?;
        let rest = left.iter().find(|node| **node != absent).context("another is left")?;
        cluster.lab.kill(absent)?;
        eventually("the manager is down", 10, || Ok(cluster.node_column(rest, absent, "Status")? == "Down"))?;
        cluster.ok(rest, &["node", "demote", absent])?;
        cluster.lab.start(absent)?;
        eventually("the manager returns as a worker", 20, || {
            let rejected = cluster.rswarm(absent, &["service", "ls"])?;
            Ok(cluster.node_column(rest, absent, "Status")? == "Ready"
                && cluster.node_column(rest, absent, "ManagerStatus")?.is_empty()
                && rejected.code != 0
                && rejected.stderr.contains("worker"))
        })?;
        ensure!(cluster.ok(rest, &["status"])?.contains("2 of 2"), "the other two are a quorum");
        cluster.write(rest, "without-it")
    });
}

#[test]
fn services_are_created_scaled_and_removed() {
    scenario("services", 2, 1, |cluster| {
        let n1 = |args: &[&str]| cluster.ok("n1", args);
        let rejected = |args: &[&str], why: &str| cluster.rejects("n1", args, why);
        // D01: without services, the list is empty.
        ensure!(n1(&["service", "ls", "-q"])?.is_empty());

        // D09, D13, D14: `inspect` shows the requested options.
        let file = cluster.lab.directory().join("variables");
        std::fs::write(&file, "# none\nFROM_FILE=1\nBOTH=file\n")?;
        let file = file.to_str().context("the path is not UTF-8")?;
        let options =
            ["--replicas", "2", "--publish", "8080:80", "--label", "tier=front", "--env-file", file];
        let more = ["--env", "BOTH=flag", "--mount", "type=tmpfs,target=/scratch,tmpfs-size=1m"];
        let limits = ["--limit-memory", "64m", "--restart-delay", "1s", "--stop-grace-period", "3s"];
        cluster.create("n1", "web", &[&options[..], &more, &limits].concat())?;
        let spec = &cluster.inspect("n1", "service", "web")?["Spec"];
        let template = &spec["TaskTemplate"];
        for (found, expected) in [
            (&spec["Name"], "\"web\""),
            (&spec["Labels"]["tier"], "\"front\""),
            (&spec["Mode"]["Replicated"]["Replicas"], "2"),
            (&spec["EndpointSpec"]["Ports"][0]["PublishedPort"], "8080"),
            (&template["ContainerSpec"]["Env"], r#"["FROM_FILE=1","BOTH=flag"]"#),
            (&template["ContainerSpec"]["Mounts"][0]["Target"], "\"/scratch\""),
            (&template["ContainerSpec"]["Mounts"][0]["TmpfsOptions"]["SizeBytes"], "1048576"),
            (&template["ContainerSpec"]["StopGracePeriod"], "3000000000"),
            (&template["Resources"]["Limits"]["MemoryBytes"], "67108864"),
            (&template["RestartPolicy"]["Delay"], "1000000000"),
        ] {
            let found = found.to_string();
            ensure!(found == expected, "{found} should be {expected} in {spec:#}");
        }
        cluster.wait_for_port(&["n1", "n2"], 8080, 10)?;
        let environment = get(cluster.address("n1")?, 8080, "/env")?;
        ensure!(
            environment.contains("BOTH=flag\n") && environment.contains("FROM_FILE=1\n"),
            "{environment}"
        );

        // D03: a name can be used once, and so can a port.
        rejected(&["service", "create", "--name", "web", "rswarm/demo"], "web")?;
        rejected(&["service", "create", "--name", "two", "-p", "8080:80", "rswarm/demo"], "8080")?;

        // D04, D05: scaling does not touch the tasks that stay.
        let two = cluster.wait_for_replicas("n1", "web", 2, 10)?;
        n1(&["service", "scale", "web=5"])?;
        let five = cluster.wait_for_replicas("n1", "web", 5, 10)?;
        ensure!(two.iter().all(|task| five.contains_id(&task.id)), "{}", describe_tasks(&five));
        n1(&["service", "scale", "web=0"])?;
        eventually("none runs", 20, || Ok(cluster.running("n1", "web")?.is_empty()))?;
        ensure!(n1(&["service", "ls", "--format", "{{.Replicas}}"])? == "0/0\n", "D08");
        n1(&["service", "scale", "web=2"])?;
        cluster.wait_for_replicas("n1", "web", 2, 10)?;

        // D07, D08, D24: lists, filters, names and prefixes of ids.
        cluster.create("n1", "api", &["--replicas", "0", "--label", "tier=back"])?;
        for (filter, expected) in
            [("name=w", "web\n"), ("label=tier=back", "api\n"), ("mode=replicated", "api\nweb\n")]
        {
            let found = n1(&["service", "ls", "--filter", filter, "--format", "{{.Name}}"])?;
            ensure!(found == expected, "{filter} chooses {found}");
        }
        ensure!(n1(&["service", "ls", "--filter", "name=web", "--format", "{{.Replicas}}"])? == "2/2\n");
        let id = n1(&["service", "ls", "-q", "--filter", "name=web"])?.trim().to_string();
        let found = n1(&["service", "inspect", &id[..10], "--format", "{{.Spec.Name}}"])?;
        ensure!(found.trim() == "web", "{found}");
        rejected(&["service", "inspect", "nobody"], "nobody")?;

        // D15: invalid options are rejected, and leave nothing.
        for (options, why) in [
            (&["--name", "no_such/name"][..], "name"),
            (&["--limit-memory", "1m"], "memory"),
            (&["--limit-cpu", "0.0001"], "cpu"),
            (&["-p", "9000:80", "-p", "9000:81"], "9000"),
            (&["--mount", "type=tmpfs,target=/a", "--mount", "type=tmpfs,target=/a"], "/a"),
            (&["-p", "70000:80"], "70000"),
            (&["--constraint", "colour"], "colour"),
        ] {
            let output =
                cluster.rejected("n1", &[&["service", "create"], options, &["rswarm/demo"]].concat())?;
            ensure!(
                output.to_lowercase().contains(why),
                "{options:?} should be rejected because of {why}: {output}"
            );
        }
        ensure!(cluster.services("n1")? == ["api", "web"], "a rejected service was created");

        // A task that fits no node waits, and shows the reason.
        for (name, option, why) in [
            ("nowhere", ["--constraint", "node.labels.moon==full"], "moon==full"),
            ("huge", ["--reserve-memory", "900g"], "memory"),
        ] {
            n1(&["service", "create", "-d", "--name", name, option[0], option[1], "rswarm/demo"])?;
            eventually(&format!("{name} says why it waits"), 10, || {
                let tasks = cluster.tasks("n1", name)?;
                let waits = tasks.iter().all(|task| task.current_state.starts_with("Pending"));
                ensure!(
                    waits && tasks.iter().any(|task| task.error.contains(why)),
                    "{}",
                    describe_tasks(&tasks)
                );
                Ok(true)
            })?;
        }
        let failed = cluster.rejected(
            "n1",
            &["service", "create", "--name", "unknown", "--timeout", "2s", "127.0.0.1:1/none"],
        )?;
        println!("an unknown image: {}", failed.trim());

        // D19: removal ends tasks, also those that never ran, and frees ports.
        let last = cluster.wait_for_replicas("n1", "web", 2, 10)?;
        n1(&["service", "rm", "web", "nowhere", "huge", "unknown", "api"])?;
        for task in &last {
            ensure!(container(&task.id).is_err(), "{} has exited", task.name);
        }
        ensure!(n1(&["service", "ls", "-q"])?.is_empty());
        for round in 0..3 {
            cluster
                .create("n1", "web", &["--publish", "8080:80"])
                .with_context(|| format!("round {round}"))?;
            cluster.wait_for_replicas("n1", "web", 1, 10)?;
            n1(&["service", "rm", "web"])?;
        }
        Ok(())
    });
}

#[test]
fn a_cluster_is_set_up_upgraded_and_removed_on_bare_machines() {
    bare_machines("by-hand", 3, |cluster| {
        let nodes = ["n1", "n2", "n3"];
        let before = nodes.map(|node| traces(cluster, node));

        // The first machine: there is no daemon, so `init` starts one.
        let first = cluster.address("n1")?.to_string();
        let state = nodes.map(|node| cluster.state(node).display().to_string());
        let output = cluster.ok("n1", &["init", "--state-dir", &state[0], "--advertise-addr", &first])?;
        let token = output.split_whitespace().find(|word| word.starts_with("RSWTKN-")).context("a token")?;
        cluster.rejects("n1", &["init", "--advertise-addr", &first], "already")?;

        // Wrong and rotated tokens are rejected, and leave nothing (A02, A03).
        let join = |node: usize, token: &str| {
            ["join", "--state-dir", &state[node], "--token", token, &first].map(String::from)
        };
        let join = |node: usize, token: &str| {
            let args = join(node, token);
            cluster.rswarm(nodes[node], &args.each_ref().map(String::as_str))
        };
        let (head, secret) = token.rsplit_once('-').context("a token has parts")?;
        let wrong = format!("{head}-{}", secret.chars().rev().collect::<String>());
        for bad in ["nonsense", &wrong] {
            let rejected = join(1, bad)?;
            ensure!(rejected.code != 0 && rejected.stderr.contains("token"), "{bad}: {}", rejected.stderr);
            ensure!(daemons(cluster, "n2")?.is_empty(), "a join that failed leaves no daemon");
        }
        let rotated = cluster.ok("n1", &["join-token", "--rotate", "worker", "-q"])?;
        let rejected = join(1, token)?;
        ensure!(rejected.code != 0 && rejected.stderr.contains("token"), "an old token: {}", rejected.stderr);

        // The others join (A01).
        join(1, rotated.trim())?.ok()?;
        join(2, rotated.trim())?.ok()?;
        for (node, manager_status) in [("n1", "Leader"), ("n2", ""), ("n3", "")] {
            eventually(&format!("{node} is a ready member"), 20, || {
                Ok(cluster.node_column("n1", node, "Status")? == "Ready"
                    && cluster.node_column("n1", node, "ManagerStatus")? == manager_status)
            })?;
        }

        // The first service.
        cluster.create("n1", "web", &["--replicas", "3", "--publish", "8080:80"])?;
        let tasks = cluster.wait_for_replicas("n1", "web", 3, 20)?;
        cluster.wait_for_port(&nodes, 8080, 10)?;
        let processes = processes_of(&tasks)?;

        // An upgrade: one daemon after the other is stopped, and the new binary started.
        for (node, state) in nodes.iter().zip(&state) {
            stop_daemon(cluster, node)?;
            let start = format!(
                "setsid rswarm daemon --socket /run/rswarm/rswarm.sock --state-dir {state} \
                 >>{state}/daemon.log 2>&1 </dev/null &"
            );
            cluster.lab.node(node).exec(&["sh", "-c", &start])?.ok()?;
            eventually(&format!("{node} is back"), 20, || {
                Ok(cluster
                    .node_column(node, node, "Status")
                    .or_else(|_| cluster.node_column("n1", node, "Status"))?
                    == "Ready")
            })?;
            cluster.wait_for_port(&nodes, 8080, 10)?;
        }
        ensure!(
            processes_of(&cluster.wait_for_replicas("n1", "web", 3, 20)?)? == processes,
            "no container was restarted"
        );

        // Finally every machine leaves, and everything is removed. A worker that has just lost its leader can
        // leave only after it has found the next one.
        eventually("n2 leaves", 10, || cluster.ok("n2", &["leave"]).map(|_| true))?;
        eventually("n3 leaves", 20, || cluster.ok("n3", &["leave"]).map(|_| true))?;
        cluster.ok("n1", &["leave", "--force"])?;
        for (node, (state, before)) in nodes.iter().zip(state.iter().zip(before)) {
            stop_daemon(cluster, node)?;
            cluster.lab.node(node).exec(&["rm", "-r", state])?.ok()?;
            ensure_no_new_traces(&before?, &traces(cluster, node)?).context(*node)?;
        }
        for task in &tasks {
            ensure!(container(&task.id).is_err(), "{} has exited", task.name);
            let cgroups = task_cgroups(std::path::Path::new("/sys/fs/cgroup"), &task.id);
            ensure!(cgroups.is_empty(), "{cgroups:?} are left");
        }
        Ok(())
    });
}

#[test]
fn a_machine_joins_and_leaves_ten_times() {
    bare_machines("ten-times", 2, |cluster| {
        let first = cluster.address("n1")?.to_string();
        let states = ["n1", "n2"].map(|node| cluster.state(node).display().to_string());
        // A20: a manager that was drained from the beginning never gets a task.
        let drained = ["--state-dir", &states[0], "--advertise-addr", &first, "--availability", "drain"];
        cluster.ok("n1", &[&["init"], &drained[..]].concat())?;
        cluster.ok("n1", &["service", "create", "--detach", "--name", "web", "rswarm/demo"])?;
        eventually("the task is pending with a reason", 10, || {
            let tasks = cluster.tasks("n1", "web")?;
            Ok(tasks.len() == 1
                && tasks[0].current_state.starts_with("Pending")
                && tasks[0].error.contains("1 node"))
        })?;

        let token = cluster.ok("n1", &["join-token", "-q", "worker"])?;
        let mut join = ["join", "--state-dir", &states[1], "--token", token.trim(), &first].to_vec();
        let mut left = None;
        for round in 0..10 {
            cluster.ok("n2", &join)?;
            let tasks = cluster.wait_for_replicas("n1", "web", 1, 20)?;
            ensure!(tasks[0].node == "n2", "{}", describe_tasks(&tasks));
            // A04: only its daemon is left.
            cluster.ok("n2", &["leave"])?;
            ensure!(container(&tasks[0].id).is_err(), "its container has exited");
            let (id, listed) = {
                let listed =
                    cluster.ok("n1", &["node", "ls", "--format", "{{.ID}} {{.Hostname}} {{.Status}}"])?;
                let gone =
                    listed.lines().find(|line| line.ends_with(" n2 Left") || line.ends_with(" n2 Down"));
                (gone.and_then(|line| line.split(' ').next()).map(str::to_owned), listed)
            };
            cluster.ok("n1", &["node", "rm", &id.with_context(|| format!("n2 has left: {listed}"))?])?;
            let now = traces(cluster, "n2")?;
            let before = left.get_or_insert_with(|| now.clone());
            ensure_no_new_traces(before, &now).with_context(|| format!("round {round}"))?;
            let kept: Vec<_> =
                std::fs::read_dir(&states[1])?.flatten().map(|entry| entry.file_name()).collect();
            ensure!(!kept.iter().any(|name| name == "identity" || name == "raft"), "{kept:?}");
            if round == 8 {
                // A20: a node that joins drained gets no task from the first moment.
                join.extend(["--availability", "drain"]);
                cluster.ok("n2", &join)?;
                eventually("n2 is ready", 10, || Ok(cluster.node_column("n1", "n2", "Status")? == "Ready"))?;
                let tasks = cluster.tasks("n1", "web")?;
                ensure!(
                    tasks.iter().all(|task| !task.is_wanted() || task.node != "n2"),
                    "{}",
                    describe_tasks(&tasks)
                );
                join.truncate(join.len() - 2);
                cluster.ok("n1", &["node", "update", "--availability", "active", "n2"])?;
                cluster.wait_for_replicas("n1", "web", 1, 20)?;
                cluster.ok("n2", &["leave"])?;
                cluster.ok("n1", &["node", "rm", "n2"])?;
            }
        }
        ensure!(cluster.ok("n1", &["node", "ls", "-q"])?.lines().count() == 1, "n1 is alone again");
        cluster.ok("n1", &["leave", "--force"])?;
        for node in ["n1", "n2"] {
            stop_daemon(cluster, node)?;
        }
        Ok(())
    });
}

/// The traces of rswarm on a machine: mounts, network devices, and files that a reboot removes.
fn traces(cluster: &Cluster, node: &str) -> Result<String> {
    let script = "cut -d' ' -f5- /proc/self/mountinfo | sort; ls /sys/class/net; find /run/rswarm ! -type d";
    cluster.lab.node(node).exec(&["sh", "-c", script])?.ok()
}

/// Compares two results of [`traces`]. Lines may disappear, because a node inherits the mounts of concurrent tests and
/// loses them when those tests remove their directories.
fn ensure_no_new_traces(before: &str, after: &str) -> Result<()> {
    let count = |text: &str, line: &str| text.lines().filter(|other| *other == line).count();
    let new: Vec<&str> = after.lines().filter(|line| count(after, line) > count(before, line)).collect();
    ensure!(new.is_empty(), "left behind: {new:#?}");
    Ok(())
}

/// The cgroups below a directory that are named after a task.
fn task_cgroups(directory: &std::path::Path, task: &str) -> Vec<std::path::PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            if entry.file_name().to_string_lossy().starts_with(task) {
                found.push(entry.path());
            }
            found.extend(task_cgroups(&entry.path(), task));
        }
    }
    found
}

#[derive(Debug)]
struct RequestStats {
    succeeded: usize,
    failed: usize,
    /// The longest time between two responses.
    longest_gap: Duration,
}

/// Sends requests to one node until told to stop.
fn send_requests(address: Ipv4Addr, stop: &AtomicBool) -> RequestStats {
    let mut seen = RequestStats { succeeded: 0, failed: 0, longest_gap: Duration::ZERO };
    let mut last = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        match get_within(address, 8080, "/", Duration::from_millis(300)) {
            Ok(_) => {
                seen.succeeded += 1;
                seen.longest_gap = seen.longest_gap.max(last.elapsed());
                last = Instant::now();
            }
            Err(_) => seen.failed += 1,
        }
        thread::sleep(Duration::from_millis(5));
    }
    seen.longest_gap = seen.longest_gap.max(last.elapsed());
    seen
}

/// The processes of tasks, with their start times.
fn processes_of(tasks: &[Task]) -> Result<BTreeSet<(i32, u64)>> {
    tasks.iter().map(|task| container(&task.id)).collect()
}

trait ContainsId {
    /// Whether a task with this id is in the list.
    fn contains_id(&self, id: &str) -> bool;
}

impl ContainsId for Vec<Task> {
    fn contains_id(&self, id: &str) -> bool {
        self.iter().any(|task| task.id == id)
    }
}

fn ids(tasks: &[Task]) -> BTreeSet<&str> {
    tasks.iter().map(|task| task.id.as_str()).collect()
}

/// The addresses that the tasks behind port 8080 report, by task.
fn reported_addresses(cluster: &Cluster, count: usize) -> Result<BTreeSet<(String, String)>> {
    let mut output = BTreeSet::new();
    eventually(&format!("{count} tasks report their address"), 20, || {
        let body = get(cluster.address("n1")?, 8080, "/")?;
        output.insert((demo_field(&body, "task")?, demo_field(&body, "address")?));
        Ok(output.len() == count)
    })?;
    Ok(output)
}

fn kill(pid: i32) -> Result<()> {
    let pid = nix::unistd::Pid::from_raw(pid);
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).context("cannot kill a container")
}

#[test]
fn exec_stats_and_port_forwarding_work_through_a_follower() {
    scenario("doors", 3, 2, |cluster| {
        // The task runs on the worker; the command goes to the manager that does not lead.
        cluster.create("n1", "web", &["--constraint", "node.hostname==n3"])?;
        let task = cluster.wait_for_replicas("n1", "web", 1, 20)?.remove(0);
        let follower = if cluster.leader("n1")? == "n1" { "n2" } else { "n1" };
        let output = cluster.ok(follower, &["exec", "web.1", "/rswarm", "--version"])?;
        ensure!(output.starts_with("rswarm "), "{output}");

        // The exit code is the command's, and so is the error message.
        let result = cluster.rswarm(follower, &["exec", "-i", &task.id, "/rswarm", "nonsense"])?;
        ensure!(
            result.code == 2 && result.stderr.contains("nonsense") && result.stdout.is_empty(),
            "{result:?}"
        );
        let result = cluster.rswarm(follower, &["exec", "web.1", "/nothing"])?;
        ensure!(result.code == 127 && result.stderr.contains("no such file"), "{result:?}");
        let result = cluster.rswarm(follower, &["exec", "-t", "web.1", "/rswarm", "nonsense"])?;
        ensure!(
            result.code == 2 && result.stdout.contains("nonsense") && result.stderr.is_empty(),
            "{result:?}"
        );
        cluster.rejects(follower, &["exec", "wob.1", "/rswarm"], "did you mean `web.1`")?;
        // A worker can exec into its own tasks only.
        ensure!(cluster.ok("n3", &["exec", "web.1", "/rswarm", "--version"])?.starts_with("rswarm "));
        cluster.rejects("n3", &["exec", "web.2", "/rswarm"], "manager")?;

        let processes = cluster.ok(follower, &["top", "web.1"])?;
        ensure!(processes.lines().count() == 2 && processes.contains("demo"), "{processes}");
        let stats = cluster.ok(follower, &["stats", "--no-stream", "--format", "json", "web"])?;
        let stats: Vec<serde_json::Value> = cluster::json_lines(&stats)?;
        ensure!(stats.len() == 1 && stats[0]["Name"] == "web.1" && stats[0]["PIDs"] != "0", "{stats:?}");
        ensure!(cluster.ok(follower, &["logs", "--until", "2020-01-01T00:00:00Z", "web"])?.is_empty());

        // A paused task does not respond on its port; after it is resumed, it does.
        let args = ["rswarm", "port-forward", "--address", "0.0.0.0", "web.1", "18080:80"];
        let mut forward = cluster.lab.node(follower).command(&args)?;
        let mut forward = forward.stdout(std::process::Stdio::piped()).spawn()?;
        let forwarded = (|| -> Result<()> {
            let mut line = String::new();
            let stdout = forward.stdout.as_mut().context("stdout is piped")?;
            std::io::BufRead::read_line(&mut std::io::BufReader::new(stdout), &mut line)?;
            ensure!(line.ends_with(" -> 80\n"), "{line}");
            let address = cluster.address(follower)?;
            ensure!(demo_field(&get(address, 18080, "/")?, "task")?.contains(&task.id));
            cluster.ok(follower, &["pause", "web.1"])?;
            ensure!(
                get_within(address, 18080, "/", Duration::from_millis(500)).is_err(),
                "a paused task responded"
            );
            cluster.rejects(follower, &["exec", "web.1", "/rswarm"], "paused")?;
            cluster.ok(follower, &["unpause", "web.1"])?;
            get(address, 18080, "/").map(drop)
        })();
        forward.kill()?;
        forward.wait()?;
        forwarded
    });
}

#[test]
fn attach_cp_and_in_place_updates_work_on_a_remote_task() {
    scenario("attach", 3, 2, |cluster| {
        let args =
            ["service", "create", "--name", "talk", "--constraint", "node.hostname==n3", "-p", "8081:80"];
        let more = [
            "--restart-condition",
            "none",
            "--init",
            "--ulimit",
            "nofile=1000:2000",
            "--limit-memory",
            "64m",
        ];
        cluster.ok("n1", &[&args[..], &more, &["rswarm/demo", "--print-every", "100ms"]].concat())?;
        let task = cluster.wait_for_replicas("n1", "talk", 1, 20)?.remove(0);
        let follower = if cluster.leader("n1")? == "n1" { "n2" } else { "n1" };

        // Files are copied in and out, by name and as an archive, but not through links.
        let shell = |script: &str| cluster.lab.node(follower).exec(&["sh", "-c", script]);
        shell("echo hello >/tmp/one && rswarm cp /tmp/one talk.1:/two")?.ok()?;
        let back = shell("rswarm cp talk.1:/two /tmp/three && cat /tmp/three")?.ok()?;
        ensure!(back == "hello\n", "{back}");
        let archived =
            shell("tar -C /tmp -cf - one | rswarm cp - talk.1:/ && rswarm cp talk.1:/one - | tar -xOf -")?;
        ensure!(archived.ok()? == "hello\n");
        cluster.rejects(follower, &["cp", "talk.1:/none", "/tmp/x"], "No such file")?;
        cluster.rejects(follower, &["cp", "/tmp/one", "/tmp/x"], "must be in a task")?;

        // New limits are applied to the running task.
        cluster
            .ok(follower, &["service", "update", "--limit-memory", "96m", "--limit-pids", "77", "talk"])?;
        let usage = || cluster.ok(follower, &["stats", "--no-stream", "--format", "{{.MemUsage}}", "talk"]);
        eventually("the new memory limit applies", 20, || Ok(usage()?.contains("96MiB")))?;
        ensure!(
            cluster.wait_for_replicas("n1", "talk", 1, 20)?.contains_id(&task.id),
            "the task was replaced"
        );

        // An attached client receives the output, and exits with the task's code.
        let attached = cluster
            .lab
            .node(follower)
            .command(&["rswarm", "attach", "--no-stdin", "talk.1"])?
            .stdout(std::process::Stdio::piped())
            .spawn();
        let mut attached = attached?;
        let mut lines = std::io::BufRead::lines(std::io::BufReader::new(
            attached.stdout.take().context("stdout is piped")?,
        ));
        let line = lines.next().context("`attach` printed nothing")??;
        ensure!(line.contains("line "), "{line}");
        get(cluster.address("n3")?, 8081, "/fail?code=7")?;
        let output: Vec<String> = lines.collect::<Result<_, _>>()?;
        ensure!(output.iter().any(|line| line.contains("failing with exit code 7")), "{output:?}");
        ensure!(attached.wait()?.code() == Some(7));

        // The files of an exited task can still be copied.
        let back = eventually_some(20, || {
            let result = shell(&format!("rswarm cp {}:/two -", task.id))?;
            Ok((result.code == 0).then_some(result.stdout))
        })?;
        ensure!(back.contains("hello"), "{back}");
        cluster.rejects(follower, &["cp", "/tmp/one", &format!("{}:/two", task.id)], "is not running")?;
        cluster.rejects(follower, &["attach", &task.id], "is not running")?;
        Ok(())
    });
}

/// Waits until `find` returns a value.
fn eventually_some<T>(seconds: u64, mut find: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let mut found = None;
    eventually("the value is available", seconds, || {
        found = find()?;
        Ok(found.is_some())
    })?;
    found.context("the value is available")
}

#[test]
fn nodes_survive_or_rejoin_after_a_root_ca_rotation() {
    scenario("roots", 4, 3, |cluster| {
        cluster.create("n1", "web", &["--replicas", "4", "--publish", "8080:80"])?;
        let processes = processes_of(&cluster.wait_for_replicas("n1", "web", 4, 20)?)?;
        let first = cluster.ok("n1", &["ca"])?;
        let old_token = cluster.ok("n1", &["join-token", "-q", "worker"])?;
        ensure!(first.starts_with("-----BEGIN CERTIFICATE-----"), "it prints the certificate: {first}");

        // Through a manager that does not lead, with all nodes ready.
        let follower =
            ["n1", "n2"].into_iter().find(|node| cluster.leader("n1").is_ok_and(|leader| leader != *node));
        let digest =
            cluster.ok(follower.context("two nodes lead")?, &["ca", "--rotate", "--timeout", "30s"])?;
        let second = cluster.ok("n1", &["ca"])?;
        ensure!(second != first, "the root certificate did not change");
        let new_token = cluster.ok("n3", &["join-token", "-q", "worker"])?;
        ensure!(
            new_token.contains(digest.trim()) && !old_token.contains(digest.trim()),
            "{digest} {new_token}"
        );
        cluster.wait_for_port(&["n1", "n2", "n3", "n4"], 8080, 10)?;

        // Rotate again with one node down, and finish without it.
        cluster.lab.daemon_stop("n4")?;
        eventually("n4 is marked down", 10, || Ok(cluster.node_column("n1", "n4", "Status")? == "Down"))?;
        cluster.ok("n1", &["ca", "--rotate", "--detach"])?;
        eventually("the rotation waits only for n4", 10, || {
            let output: serde_json::Value =
                serde_json::from_str(&cluster.ok("n1", &["ca", "--format", "json"])?)?;
            let output = &output["RootRotation"];
            ensure!(output["Moved"] == 3 && output["AwaitedCount"] == 1, "{output}");
            Ok(output["Awaited"][0]["Hostname"] == "n4")
        })?;
        let status = cluster.ok("n2", &["status"])?;
        ensure!(status.contains("waiting for n4") && status.contains("rswarm ca --finish"), "{status}");
        ensure!(cluster.ok("n1", &["ca"])? == second, "the old root applies until the rotation finishes");
        cluster.ok("n3", &["ca", "--finish"])?;
        eventually("the old root is gone", 10, || {
            Ok(["n1", "n2", "n3"].into_iter().all(|node| {
                let identity = std::fs::read_to_string(cluster.state(node).join("identity.json"));
                identity.is_ok_and(|text| !text.contains(&second.trim().replace('\n', "\\n")))
            }))
        })?;
        cluster.lab.daemon_start("n4")?;
        eventually("n4 says that it was left behind", 20, || {
            let status = cluster.ok("n4", &["status"])?;
            ensure!(status.contains("root certificate was rotated"), "{status}");
            Ok(status.contains("rswarm leave --force"))
        })?;
        ensure!(
            cluster.node_column("n1", "n4", "Status")? == "Down",
            "n4's certificate must no longer be trusted"
        );

        // The node can join again, but only with a token of the present root.
        cluster.ok("n4", &["leave", "--force"])?;
        let to = format!("{}:2377", cluster.address("n1")?);
        cluster.rejects("n4", &["join", "--token", new_token.trim(), &to], "root certificate differs")?;
        let token = cluster.ok("n1", &["join-token", "-q", "worker"])?;
        cluster.ok("n4", &["join", "--token", token.trim(), &to])?;
        eventually("two nodes are called n4, one of them ready", 20, || {
            let printed = cluster.ok("n1", &["node", "ls", "--format", "{{.Hostname}} {{.Status}}"])?;
            Ok(printed.lines().any(|line| line == "n4 Ready"))
        })?;
        let now = processes_of(&cluster.wait_for_replicas("n1", "web", 4, 20)?)?;
        let kept = processes.intersection(&now).count();
        ensure!(kept >= 3, "no task on the others was touched: {processes:?} {now:?}");
        Ok(())
    });
}

#[test]
fn a_saved_lab_runs_alongside_the_original() {
    scenario("saved", 3, 3, |cluster| {
        cluster.create("n1", "web", &["--replicas", "3", "--restart-delay", "0s"])?;
        let moving = tempfile::tempdir()?;
        let file = moving.path().join("lab.tar.zst");
        let rejected = cluster.lab.save(&file, &mut |_, _| ());
        ensure!(rejected.is_err_and(|error| error.to_string().contains("lab pause --name saved n1 n2 n3")));
        for node in ["n1", "n2", "n3"] {
            cluster.lab.pause(node)?;
        }
        cluster.lab.save(&file, &mut |_, _| ())?;
        let mode = std::os::unix::fs::MetadataExt::mode(&file.metadata()?);
        ensure!(mode & 0o077 == 0, "other users can read the keys in the archive");
        for node in ["n1", "n2", "n3"] {
            cluster.lab.resume(node)?;
        }
        ensure!(rswarm_chaos::lab::saved_name(&file)? == "saved");
        let base = cluster.lab.directory().parent().context("the lab has no parent directory")?;
        rswarm_chaos::lab::Lab::down(base, "copy")?;
        let program = cluster.lab.program()?;
        let interrupted = AtomicBool::new(false);
        let started_at = Instant::now();
        let copy = rswarm_chaos::lab::Lab::load(base, "copy", &file, &program, &mut |_, _| (), &interrupted)?;
        let copy = Cluster { lab: copy };
        let here = cluster.wait_for_replicas("n2", "web", 3, 20)?;
        // Until its nodes have reported, the tasks from before the power cut are listed as running.
        eventually("new tasks run after the power cut", 40, || {
            let there = copy.wait_for_replicas("n2", "web", 3, 40)?;
            Ok(here.iter().all(|task| there.iter().all(|other| other.id != task.id)))
        })?;
        println!(
            "a lab of {} KiB was loaded and ran again after {:.1?}",
            file.metadata()?.len() >> 10,
            started_at.elapsed()
        );
        ensure!(copy.address("n1").is_err(), "the host must route the subnet to the original lab");
        copy.ok("n3", &["service", "scale", "--detach", "web=1"])?;
        copy.wait_for_replicas("n1", "web", 1, 20)?;
        cluster.wait_for_replicas("n1", "web", 3, 20).map(drop)
    });
}

#[test]
fn the_feature_level_rises_with_the_last_upgrade_and_older_managers_are_then_rejected() {
    bare_machines("versions", 4, |cluster| {
        let nodes = ["n1", "n2", "n3", "n4"];
        let first = cluster.address("n1")?.to_string();
        let state = nodes.map(|node| cluster.state(node).display().to_string());
        // A daemon started by such a command behaves like the previous version.
        let run_old_version = |node: usize, args: &[&str]| {
            let before = ["env", "RSWARM_LEVEL_MAX=1", "rswarm"];
            cluster.lab.node(nodes[node]).exec(&[&before[..], args, &["--state-dir", &state[node]]].concat())
        };
        // Unlike `Cluster::write`, this has no short timeout, because it is not retried.
        let write = |node: &str, name: &str| {
            cluster.ok(
                node,
                &["service", "create", "--detach", "--name", name, "--replicas", "0", "rswarm/demo"],
            )
        };
        let level = |node: &str| cluster.ok(node, &["status", "--format", "{{.Level}}"]);
        run_old_version(0, &["init", "--advertise-addr", &first])?.ok()?;
        let token = cluster.ok("n1", &["join-token", "-q", "manager"])?;
        let join = ["join", "--token", token.trim(), &first];
        run_old_version(1, &join)?.ok()?;
        cluster.ok("n3", &[&join[..], &["--state-dir", &state[2]]].concat())?;

        // Each manager accepts writes, also while a newer one leads, and the log gets no entries that the
        // older ones do not know.
        for node in &nodes[..3] {
            write(node, &format!("by-{node}"))?;
        }
        ensure!(level("n1")?.trim() == "1" && level("n3")?.trim() == "1", "two managers run the old version");
        stop_daemon(cluster, "n1")?;
        eventually("another manager leads and accepts writes", 20, || {
            cluster.write("n3", "without-n1").map(|()| true)
        })?;
        // This command fails, but starts a daemon of the newer version.
        cluster.rejected("n1", &["init", "--state-dir", &state[0]])?;
        eventually("n1 has caught up", 20, || Ok(cluster.services("n1")?.len() == 4))?;
        ensure!(level("n1")?.trim() == "1", "n2 still runs the old version");
        stop_daemon(cluster, "n2")?;
        cluster.rejected("n2", &["init", "--state-dir", &state[1]])?;
        for node in &nodes[..3] {
            eventually(&format!("{node} knows that all are upgraded"), 20, || {
                Ok(level(node)?.trim() == rswarm_control::level::LATEST.to_string())
            })?;
            write(node, &format!("again-by-{node}"))?;
        }

        let rejected = run_old_version(3, &join)?;
        let now = format!("cluster is at feature level {}", rswarm_control::level::LATEST);
        let expected = ["n4 runs rswarm", "supports feature level 1", &now];
        let is_explained = expected.iter().all(|part| rejected.stderr.contains(part));
        ensure!(rejected.code == 1 && is_explained, "{}", rejected.stderr);
        for (node, state) in nodes.iter().zip(&state).take(3) {
            stop_daemon(cluster, node)?;
            cluster.lab.node(node).exec(&["rm", "-r", state])?.ok()?;
        }
        Ok(())
    });
}
