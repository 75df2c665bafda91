//! Clusters that lose a daemon, a machine, their power or their network.

use crate::cluster::{
    Cluster, Task, container, daemons, demo_field, describe_tasks, eventually, get, get_within, processes_of,
    scenario_with_default_periods,
};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

#[test]
fn a_restarted_daemon_adopts_its_containers() {
    scenario_with_default_periods("adopt", 2, 1, |cluster| {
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
    scenario_with_default_periods("leader", 3, 3, |cluster| {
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
            let first = first?;
            let second = second?;
            let third = third?;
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
    scenario_with_default_periods("worker", 4, 3, |cluster| {
        cluster.create("n1", "web", &["--replicas", "8", "--publish", "8080:80"])?;
        let before = cluster.wait_for_replicas("n1", "web", 8, 20)?;
        let lost: Vec<_> = before.iter().filter(|task| task.node == "n4").collect();
        ensure!(lost.len() == 2, "eight tasks on four nodes: {}", describe_tasks(&before));
        cluster.wait_for_port(&["n1", "n2", "n3", "n4"], 8080, 10)?;

        let stop = &AtomicBool::new(false);
        let addresses = [cluster.address("n1")?, cluster.address("n2")?];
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
    scenario_with_default_periods("blackout", 3, 3, |cluster| {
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
    scenario_with_default_periods("minority", 3, 3, |cluster| {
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
