//! Crashes daemons at each step of init, join and certificate renewal: the restarted daemon must find either the old
//! state or the new one, and continue. Also covers managers whose disks fill up.
//!
//! Needs root; skipped without it.

use crate::cluster::{
    self, Cluster, bare_machines, container, daemons, describe_tasks, eventually, stop_daemon,
};
use anyhow::{Context, Result, ensure};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::process::Command;
use std::thread;

/// The crash points in writing an identity file.
const IDENTITY_CRASH_POINTS: [&str; 5] =
    ["identity.opened", "identity.written", "identity.synced", "identity.named", "identity.durable"];

/// Runs a command that starts a daemon, which crashes at `point`.
fn crash_at(cluster: &Cluster, node: &str, point: &str, args: &[&str]) -> Result<()> {
    let at = format!("RSWARM_DIES_AT={point}");
    let state = cluster.state(node).display().to_string();
    let before = ["env", &at, "rswarm"];
    let result = cluster.lab.node(node).exec(&[&before[..], args, &["--state-dir", &state]].concat())?;
    ensure!(result.code != 0, "{point} was not reached: {}", result.stdout);
    eventually(&format!("the daemon has exited at {point}"), 10, || Ok(daemons(cluster, node)?.is_empty()))?;
    Ok(())
}

/// Retries the command with a daemon that does not crash.
fn retry(cluster: &Cluster, node: &str, point: &str, args: &[&str]) -> Result<()> {
    let state = cluster.state(node).display().to_string();
    let result = cluster.rswarm(node, &[args, &["--state-dir", &state]].concat())?;
    // Either the first attempt had no effect, and this one succeeds, or its membership exists, and is found.
    let is_persisted = ["init.saved", "join.saved", "identity.named", "identity.durable"].contains(&point);
    let is_expected =
        if is_persisted { result.stderr.contains("already part of a cluster") } else { result.code == 0 };
    ensure!(is_expected, "after {point}: {} {}", result.stdout, result.stderr);
    ensure!(!cluster.state(node).join("identity.tmp").exists(), "{point} left something behind");
    Ok(())
}

#[test]
fn a_daemon_recovers_from_a_crash_at_any_step_of_init_or_renewal() {
    bare_machines("died-init", 1, |cluster| {
        let address = cluster.address("n1")?.to_string();
        let init = ["init", "--advertise-addr", &address];
        let wait_for_write = |point: &str| {
            eventually(&format!("n1 accepts writes after {point}"), 20, || {
                cluster.write("n1", point).map(|()| true)
            })
        };
        for point in ["init.claimed", "init.founded", "init.saved"].iter().chain(&IDENTITY_CRASH_POINTS) {
            crash_at(cluster, "n1", point, &init)?;
            retry(cluster, "n1", point, &init)?;
            wait_for_write(&point.replace('.', "-"))?;
            if *point != IDENTITY_CRASH_POINTS[4] {
                cluster.ok("n1", &["leave", "--force"])?;
            }
            stop_daemon(cluster, "n1")?;
        }
        let certificate = || -> Result<String> {
            let text = std::fs::read_to_string(cluster.state("n1").join("identity.json"))?;
            let identity: serde_json::Value = serde_json::from_str(&text)?;
            Ok(identity["cert_pem"].as_str().context("it has a certificate")?.to_owned())
        };
        let before = certificate()?;
        // The daemon starts with the identity on disk, renews it, and crashes.
        crash_at(cluster, "n1", "renewal.issued", &init)?;
        ensure!(certificate()? == before, "the old certificate is there");
        crash_at(cluster, "n1", "renewal.saved", &init)?;
        ensure!(certificate()? != before, "the new one is there");
        retry(cluster, "n1", "init.saved", &init)?;
        wait_for_write("renewed")?;
        stop_daemon(cluster, "n1")
    });
}

#[test]
fn a_daemon_recovers_from_a_crash_at_any_step_of_a_join() {
    bare_machines("died-join", 2, |cluster| {
        let state = cluster.state("n1").display().to_string();
        let first = cluster.address("n1")?.to_string();
        cluster.ok("n1", &["init", "--advertise-addr", &first, "--state-dir", &state])?;
        let token = cluster.ok("n1", &["join-token", "-q", "worker"])?;
        let join = ["join", "--token", token.trim(), &first];
        for point in ["join.issued", "join.claimed", "identity.synced", "identity.named", "join.saved"] {
            crash_at(cluster, "n2", point, &join)?;
            retry(cluster, "n2", point, &join)?;
            eventually(&format!("n2 is ready after {point}"), 20, || {
                let nodes = cluster.ok("n1", &["node", "ls", "--format", "{{.Hostname}} {{.Status}}"])?;
                Ok(nodes.lines().any(|line| line == "n2 Ready"))
            })?;
            cluster.ok("n2", &["leave", "--force"])?;
            stop_daemon(cluster, "n2")?;
        }
        stop_daemon(cluster, "n1")
    });
}

#[test]
fn a_leader_with_a_full_disk_steps_down_while_writes_and_containers_continue() {
    bare_machines("full-disk", 3, |cluster| {
        let nodes = ["n1", "n2", "n3"];
        let first = cluster.address("n1")?.to_string();
        let state = nodes.map(|node| cluster.state(node).display().to_string());
        let shell = |text: &str| cluster.lab.node("n1").exec(&["sh", "-c", text]);
        shell(&format!("mkdir -p {0} && mount -t tmpfs -o size=700m none {0}", state[0]))?.ok()?;
        cluster.ok("n1", &["init", "--advertise-addr", &first, "--state-dir", &state[0]])?;
        let token = cluster.ok("n1", &["join-token", "-q", "manager"])?;
        for (node, state) in nodes.iter().zip(&state).skip(1) {
            cluster.ok(node, &["join", "--token", token.trim(), &first, "--state-dir", state])?;
        }
        cluster.create("n1", "web", &["--replicas", "3"])?;
        let before = cluster.wait_for_replicas("n1", "web", 3, 20)?;
        let processes = before.iter().map(|task| container(&task.id)).collect::<Result<Vec<_>>>()?;
        // The bootstrap node is the leader, unless it lost the leadership while it was busy with the first images.
        let mut others = Vec::new();
        eventually("n1 leads", 30, || {
            let leader = cluster.leader("n1")?;
            if leader != "n1" {
                cluster.ok("n1", &["node", "demote", &leader])?;
                others.push(leader.clone());
            }
            Ok(leader == "n1")
        })?;
        for node in &others {
            cluster.ok("n1", &["node", "promote", node])?;
        }
        eventually("three managers vote", 20, || {
            Ok(cluster.ok("n1", &["status"])?.contains("3 of 3 managers"))
        })?;
        let daemon = daemons(cluster, "n1")?;

        shell(&format!("dd if=/dev/zero of={}/ballast bs=64k", state[0]))?;
        // The log always has a spare segment. Fill it with large entries.
        let large =
            ["A", "B", "C", "D", "E", "F", "G", "H"].map(|name| format!("{name}={}", "x".repeat(100_000)));
        for number in 0..60 {
            if number % 5 == 0 && cluster.leader("n2")? != "n1" {
                break;
            }
            let number = format!("number={number}");
            let mut args = vec!["service", "update", "--detach", "--label-add", &number];
            args.extend(large.iter().flat_map(|large| ["--label-add", large.as_str()]));
            args.push("web");
            cluster.ok("n1", &args)?;
        }
        eventually("another manager leads", 20, || Ok(cluster.leader("n2")? != "n1"))?;
        for node in nodes {
            cluster.write(node, &format!("by-{node}"))?;
        }
        let status = cluster.ok("n2", &["status"])?;
        ensure!(
            status.contains("n1") && status.contains("no room"),
            "the status must name the full node: {status}"
        );
        let status = cluster.ok("n1", &["status"])?;
        ensure!(status.contains("no room for its log") && status.contains(&state[0]), "{status}");
        let after = cluster.wait_for_replicas("n2", "web", 3, 20)?;
        let same = before.iter().all(|task| after.iter().any(|now| now.id == task.id));
        let alive =
            before.iter().zip(&processes).all(|(task, pid)| container(&task.id).is_ok_and(|now| now == *pid));
        ensure!(same && alive, "containers must keep running: {}", describe_tasks(&after));
        ensure!(
            daemon.iter().all(|pid| daemons(cluster, "n1").is_ok_and(|now| now.contains(pid))),
            "daemons must keep running"
        );

        shell(&format!("rm {}/ballast", state[0]))?.ok()?;
        eventually("n1 has disk space again and has caught up", 30, || {
            let status = cluster.ok("n1", &["status"])?;
            ensure!(!status.contains("no room"), "{status}");
            let stale = cluster.ok("n1", &["--stale", "service", "ls", "--format", "{{.Name}}"])?;
            Ok(["by-n1", "by-n2", "by-n3", "web"].iter().all(|name| stale.lines().any(|line| line == *name)))
        })?;
        cluster.ok("n1", &["service", "rm", "web"])?;
        for node in nodes {
            stop_daemon(cluster, node)?;
        }
        Ok(())
    });
}

#[test]
fn stale_reads_work_without_a_quorum_and_show_their_age() {
    cluster::scenario_with_default_periods("stale", 3, 3, |cluster| {
        let create = |name: &str| {
            let args = ["service", "create", "--detach", "--name", name, "--replicas", "0", "rswarm/demo"];
            cluster.ok("n1", &args)
        };
        create("before")?;
        let fresh = cluster.rswarm("n3", &["service", "ls"])?;
        ensure!(fresh.code == 0 && fresh.stderr.is_empty(), "{}", fresh.stderr);
        for node in ["n1", "n2", "n3"] {
            // The response comes from this manager itself, and includes every acknowledged write.
            create(&format!("seen-by-{node}"))?;
            ensure!(cluster.services(node)?.contains(&format!("seen-by-{node}")), "{node} is behind");
        }
        let ages = |node: &str| -> Result<(u64, u64)> {
            let printed = cluster.ok(node, &["--stale", "service", "ls", "--format", "json"])?;
            let all: Vec<serde_json::Value> = cluster::json_lines(&printed)?;
            let stale = &all.first().context("there are services")?["Stale"];
            let number = |name: &str| stale[name].as_u64().with_context(|| format!("no {name} in {printed}"));
            Ok((number("Index")?, number("UnheardMs")?))
        };
        let (index, staleness) = ages("n3")?;
        ensure!(index > 0 && staleness < 1000, "{index}, {staleness} ms");

        for node in ["n1", "n2"] {
            cluster.lab.kill(node)?;
        }
        eventually("default reads fail", 20, || {
            let rejected = cluster.rejected("n3", &["service", "ls"])?;
            Ok(rejected.contains("no leader"))
        })?;
        let stale = cluster.rswarm("n3", &["--stale", "service", "ls"])?;
        ensure!(stale.code == 0 && stale.stdout.contains("before"), "{} {}", stale.stdout, stale.stderr);
        ensure!(stale.stderr.contains("Stale:") && stale.stderr.contains(" s ago"), "{}", stale.stderr);
        let (later, staleness) = ages("n3")?;
        ensure!(later >= index && staleness > 1000, "{later}, {staleness} ms");
        for args in [
            &["node", "ls"][..],
            &["node", "ps", "self"],
            &["service", "inspect", "before"],
            &["network", "ls"],
            &["stack", "ls"],
        ] {
            cluster.ok("n3", &[&["--stale"], args].concat())?;
        }
        cluster.rejects("n3", &["--stale", "service", "rm", "before"], "--stale only applies to")?;
        Ok(())
    });
}

/// A proxy between the CLI and its daemon. It drops the responses on the second connection (the first only checks that
/// there is a daemon), and closes it once `wait_until_applied` returns.
fn drop_one_response(
    listener: UnixListener,
    daemon: PathBuf,
    wait_until_applied: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let copy = |mut from: UnixStream, mut to: UnixStream| {
        thread::spawn(move || {
            let _ = std::io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        })
    };
    let mut wait_until_applied = Some(wait_until_applied);
    for number in 0..3 {
        let (command, _) = listener.accept()?;
        let real = UnixStream::connect(&daemon)?;
        copy(command.try_clone()?, real.try_clone()?);
        match wait_until_applied.take_if(|_| number == 1) {
            Some(wait_until_applied) => {
                wait_until_applied()?;
                command.shutdown(Shutdown::Both)?;
                real.shutdown(Shutdown::Both)?;
            }
            None => drop(copy(real, command)),
        }
    }
    Ok(())
}

#[test]
fn a_command_is_applied_once_if_its_response_is_lost() {
    cluster::scenario_with_default_periods("lost-answer", 1, 1, |cluster| {
        let pid = daemons(cluster, "n1")?.into_iter().next().context("it has a daemon")?;
        let daemon = PathBuf::from(format!("/proc/{pid}/root/run/rswarm/rswarm.sock"));
        let dir = tempfile::tempdir()?;
        let socket = dir.path().join("between");
        let listener = UnixListener::bind(&socket)?;
        let result = thread::scope(|scope| {
            let proxy = scope.spawn(|| {
                drop_one_response(listener, daemon, || {
                    let is_created = || Ok(cluster.services("n1")? == ["web"]);
                    eventually("the service exists", 20, is_created).map(drop)
                })
            });
            let args =
                ["service", "create", "--detach", "-q", "--name", "web", "--replicas", "0", "rswarm/demo"];
            let result = Command::new(cluster::binary()).arg("--socket").arg(&socket).args(args).output();
            // Unblock the proxy if it is still waiting in `accept`.
            let _ = (0..3).try_for_each(|_| UnixStream::connect(&socket).map(drop));
            proxy.join().expect("the thread does not panic").map(|()| result)
        })??;
        // Without a request id, the repeated request would fail because the service exists.
        ensure!(result.status.success(), "{}", String::from_utf8_lossy(&result.stderr));
        let output = String::from_utf8_lossy(&result.stdout).trim().to_owned();
        let listed = cluster.ok("n1", &["service", "ls", "-q"])?;
        ensure!(listed.trim() == output, "the command printed {output}, but the service is {listed}");
        Ok(())
    });
}
