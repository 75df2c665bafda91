//! Commands that reach into a task on another node.

use crate::cluster::{self, demo_field, eventually, get, get_within, includes, scenario};
use anyhow::{Context, Result, ensure};
use std::time::Duration;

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
        ensure!(includes(&cluster.wait_for_replicas("n1", "talk", 1, 20)?, &task), "the task was replaced");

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
