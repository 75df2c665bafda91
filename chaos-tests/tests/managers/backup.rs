//! Clusters of real daemons that are lost completely, and restored from a backup.
//!
//! Needs root; skipped without it.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::cluster::{self, Cluster, container, eventually, scenario_with_default_periods};
use anyhow::{Context, Result, ensure};

/// Stops a node's daemon and deletes its state, as if the machine had been installed anew.
fn wipe_node(cluster: &Cluster, node: &str) -> Result<()> {
    cluster.ok(node, &["leave", "--force"])?;
    cluster.lab.daemon_stop(node)?;
    let state = cluster.state(node);
    fs::remove_dir_all(&state)?;
    fs::create_dir_all(&state)?;
    cluster.lab.daemon_start(node)?;
    wait_for_daemon(cluster, node)
}

/// Waits until a daemon that was just started listens on its socket.
fn wait_for_daemon(cluster: &Cluster, node: &str) -> Result<()> {
    eventually(&format!("the daemon of {node} listens"), 60, || {
        Ok(!cluster.rswarm(node, &["status"])?.stderr.contains("no rswarm daemon is listening"))
    })
    .map(drop)
}

/// Finds the indented line with this prefix.
fn find_line(output: &str, prefix: &str) -> Result<String> {
    let line = output.lines().map(str::trim).find(|line| line.starts_with(prefix));
    Ok(line.with_context(|| format!("{prefix} is not in the output: {output}"))?.to_string())
}

#[test]
fn a_lost_cluster_is_restored_from_its_backup_on_another_machine() {
    scenario_with_default_periods("backup", 4, 3, |cluster| {
        let base = cluster.lab.directory().to_owned();
        let path_of = |name: &str| base.join(name).to_string_lossy().into_owned();
        let file = path_of("cluster.backup");
        let key = path_of("key");
        cluster.create("n1", "web", &["--replicas", "2"])?;
        cluster.wait_for_replicas("n1", "web", 2, 20)?;

        // Any manager can make a backup, a worker cannot, and a failed backup leaves no file.
        let leader = cluster.leader("n1")?;
        let follower = ["n1", "n2", "n3"].into_iter().find(|node| *node != leader).context("no follower")?;
        cluster.rejects("n4", &["backup", "-o", &file], "on a manager")?;
        cluster.rejects("n1", &["backup", "-o", &path_of("no/such/place")], "cannot write")?;
        cluster.write(&leader, "last")?;
        // The cluster is restored on a machine that is not one of its nodes.
        wipe_node(cluster, "n4")?;
        cluster.ok("n1", &["node", "rm", "--force", "n4"])?;
        let output = cluster.ok(follower, &["backup", "-o", &file])?;
        ensure!(
            fs::metadata(&file)?.permissions().mode() & 0o777 == 0o600,
            "only the owner may read the backup"
        );
        fs::write(&key, find_line(&output, "RSWKEY-1-")?)?;
        let left: Vec<_> = fs::read_dir(&base)?.flatten().map(|file| file.file_name()).collect();
        ensure!(!left.iter().any(|name| name.to_string_lossy().starts_with(".cluster")), "{left:?}");
        let restore = ["restore", &file, "--recovery-key-file", &key];
        cluster.rejects("n1", &restore, "already part of a cluster")?;
        cluster.write(&leader, "after-the-backup")?;

        // All nodes are lost, except for n2, which comes back later.
        for node in ["n1", "n2", "n3"] {
            cluster.lab.kill(node)?;
        }

        // A truncated file, another key, or the file of a newer version restore nothing.
        let bytes = fs::read(&file)?;
        let truncated = path_of("cut.backup");
        let other = path_of("other-key");
        fs::write(&truncated, &bytes[..bytes.len() - 1])?;
        fs::write(&other, format!("RSWKEY-1-{:0>50}", "1"))?;
        let newer = concat!(env!("CARGO_MANIFEST_DIR"), "/../proto/tests/data/backups/newer-version.backup");
        for (file, key, message) in [
            (truncated.as_str(), key.as_str(), "is truncated"),
            (&file, &other, "wrong recovery key for this backup"),
            (newer, &key, "written by rswarm 999.1.0"),
        ] {
            let rejected = cluster.rejected("n4", &["restore", file, "--recovery-key-file", key])?;
            ensure!(rejected.contains(message), "{message} is not in: {rejected}");
            let state = cluster.state("n4");
            ensure!(!state.join("identity.json").exists() && !state.join("raft.seat").exists(), "{message}");
            ensure!(cluster.ok("n4", &["status"])?.contains("not part of a cluster"), "{message}");
        }

        let output = cluster.ok("n4", &restore)?;
        ensure!(output.contains("in epoch ") && output.contains("its only manager"), "{output}");
        ensure!(cluster.services("n4")? == ["last", "web"], "the services must match the backup: {output}");
        // The image has to be rebuilt first.
        eventually("the service runs again", 90, || {
            let now = cluster.running("n4", "web")?;
            ensure!(now.iter().all(|task| task.node == "n4"), "{}", cluster::describe_tasks(&now));
            Ok(now.len() == 2)
        })?;

        // A new machine joins with a new token.
        let address = format!("{}:2377", cluster.address("n4")?);
        cluster.lab.start("n3")?;
        wait_for_daemon(cluster, "n3")?;
        wipe_node(cluster, "n3")?;
        let token = cluster.ok("n4", &["join-token", "--rotate", "-q", "manager"])?;
        cluster.ok("n3", &["join", "--token", token.trim(), &address])?;
        cluster.write("n3", "by-the-new-one")?;

        // A manager of the lost cluster comes back with its log, but leads no second cluster.
        cluster.lab.start("n2")?;
        wait_for_daemon(cluster, "n2")?;
        cluster.rejected("n2", &["service", "create", "--detach", "rswarm/demo"])?;
        let output = cluster.ok("n2", &["rejoin", &address])?;
        ensure!(output.contains("as a manager"), "{output}");
        cluster.rejects("n2", &["rejoin", "nonsense"], "invalid manager address")?;
        eventually("three managers vote", 20, || {
            Ok(cluster.ok("n2", &["status"])?.contains("3 of 3 managers"))
        })?;
        ensure!(cluster.services("n2")? == ["by-the-new-one", "last", "web"], "n2 must discard its old log");
        cluster.wait_for_replicas("n2", "web", 2, 30)?;
        Ok(())
    });
}

#[test]
fn a_worker_whose_managers_are_gone_rejoins_the_restored_cluster_with_its_containers() {
    scenario_with_default_periods("rejoined", 3, 1, |cluster| {
        let base = cluster.lab.directory().to_owned();
        let path_of = |name: &str| base.join(name).to_string_lossy().into_owned();
        let file = path_of("cluster.backup");
        let passphrase = path_of("passphrase");
        fs::write(&passphrase, "a horse, a battery and a staple\n")?;
        cluster.create("n1", "web", &["--replicas", "3", "--constraint", "node.hostname!=n1"])?;
        let before = cluster.wait_for_replicas("n1", "web", 3, 20)?;
        let on_n2: Vec<_> = before.iter().filter(|task| task.node == "n2").cloned().collect();
        let own = on_n2.first().context("one runs on n2")?;
        let process = container(&own.id)?;
        cluster.ok("n1", &["backup", "-o", &file, "--passphrase-file", &passphrase])?;
        cluster.lab.kill("n1")?;
        wipe_node(cluster, "n3")?;

        let restore = ["restore", &file, "--passphrase-file", &passphrase];
        let output = cluster.ok("n3", &restore)?;
        let rejoin = find_line(&output, "rswarm rejoin ")?;
        let output = cluster.ok("n2", &rejoin.split(' ').skip(1).collect::<Vec<_>>())?;
        ensure!(output.contains("as a worker"), "{output}");
        cluster.wait_for_replicas("n3", "web", 3, 40)?;
        ensure!(container(&own.id)? == process, "the container must keep running");
        // The node keeps the new managers' addresses.
        cluster.lab.daemon_kill("n2")?;
        cluster.lab.daemon_start("n2")?;
        eventually("n2 is ready", 20, || Ok(cluster.node_column("n3", "n2", "Status")? == "Ready"))?;
        ensure!(container(&own.id)? == process, "the container must keep running");
        Ok(())
    });
}
