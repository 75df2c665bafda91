//! Operations on the nodes of a cluster: labels, drains, roles, a new root certificate and upgrades.

use crate::cluster::{
    self, bare_machines, container, describe_tasks, eventually, includes, processes_of, scenario, stop_daemon,
};
use anyhow::{Context, ensure};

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
            kept.iter().all(|task| includes(&before, task)) && !kept.is_empty(),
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
            drained.iter().all(|task| includes(&active, task)),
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
        let pids = tasks["Pids"].as_u64();
        let bytes = tasks["MemoryBytes"].as_u64();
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
