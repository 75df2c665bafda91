//! Machines that begin without a daemon, and that rswarm must leave as it found them.

use crate::cluster::{
    Cluster, bare_machines, container, daemons, describe_tasks, eventually, processes_of, stop_daemon,
};
use anyhow::{Context, Result, ensure};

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
