//! Drills for misbehaving containers, and for tasks that must not run twice.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::load;
use super::phases::Scene;

const LONG: Duration = Duration::from_secs(40);

/// Runs tasks that fail at once.
pub fn crash_loop(scene: &mut Scene<'_>) -> Result<()> {
    const NAME: &str = "drill-loop";
    const OBSERVATION_PERIOD: Duration = Duration::from_secs(12);
    let manager = scene.manager()?;
    let since = scene.harm("a service with four crash-looping tasks is created");
    let create = format!("service create --detach --name {NAME} --replicas 4 rswarm/demo --fail-at-start");
    scene.site.act_line(&manager, &create)?;
    thread::sleep(OBSERVATION_PERIOD);
    let tasks = scene.site.tasks(&scene.askable, NAME)?;
    let failed = tasks.iter().filter(|task| task.current_state.starts_with("Failed")).count();
    scene.expect(failed >= 4, format!("{failed} tasks have failed; the fault was not injected"));
    // The backoff starts at five seconds, so each of the four tasks can start at most four times in this period.
    scene.measure("attempts", tasks.len() as f64, "count", Some(16.0), Some(20.0));
    scene.failures(since, 0.0, 1.0);
    scene.restarts(&[])
}

/// Lets a container use more memory than its limit.
pub fn container_oom(scene: &mut Scene<'_>) -> Result<()> {
    const NAME: &str = "drill-oom";
    const PORT: u16 = 8091;
    let address = serve(scene, NAME, PORT, &["--limit-memory", "48m"])?;
    let since = scene.harm("a container exceeds its memory limit");
    // The container is killed, so no response is expected.
    let _ = load::get_path(address, PORT, "/burn?mem=256m");
    let (site, askable) = (scene.site, scene.askable.clone());
    let mut report = String::new();
    scene.site.until("the task is OOM-killed", Duration::from_secs(20), || {
        let tasks = site.tasks(&askable, NAME)?;
        let failed = tasks.iter().find(|task| task.current_state.starts_with("Failed"));
        report.clone_from(&failed.context("no task has failed")?.error);
        Ok(())
    })?;
    let says = report.to_lowercase();
    scene.expect(
        says.contains("memory") || says.contains("oom"),
        format!("the task's error does not state the cause: {report}"),
    );
    scene.site.until("the service responds again", Duration::from_secs(40), || {
        load::get(address, PORT).map(drop)
    })?;
    scene.note("the replacement task responds");
    scene.failures(since, 0.0, 1.0);
    scene.restarts(&[])
}

/// Creates a service with a published port, and returns the address to send requests to.
fn serve(scene: &Scene<'_>, name: &str, port: u16, options: &[&str]) -> Result<std::net::IpAddr> {
    let (manager, publish) = (scene.manager()?, format!("{port}:80"));
    let words = [
        &["service", "create", "--detach", "--name", name, "--publish", &publish],
        options,
        &["rswarm/demo"],
    ];
    scene.site.act(&manager, &words.concat())?;
    let address = scene.site.address(&scene.steady[0])?.into();
    scene.site.until("the service responds", LONG, || load::get(address, port).map(drop))?;
    Ok(address)
}

/// Spawns an unbounded number of threads in a container.
pub fn fork_bomb(scene: &mut Scene<'_>) -> Result<()> {
    const PORT: u16 = 8092;
    const WANTED: u64 = 20_000;
    let address = serve(scene, "drill-bomb", PORT, &[])?;
    let since = scene.harm("a container starts a fork bomb");
    let response = load::get_path(address, PORT, &format!("/threads?count={WANTED}"))?;
    let started: u64 = response
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("threads: ")?.trim().parse().ok())
        .with_context(|| format!("the response has no thread count: {response}"))?;
    scene.expect(started > 100, format!("only {started} threads started: the fault was not injected"));
    scene.measure("threads", started as f64, "count", Some(2_000.0), Some((WANTED - 1) as f64));
    // The threads keep running, and everything else must still work.
    scene.flows(20)?;
    scene.answer_times(since);
    scene.failures(since, 0.0, 1.0);
    scene.restarts(&[])
}

/// Floods the log of one container while another prints lines at a steady rate.
pub fn log_flood(scene: &mut Scene<'_>) -> Result<()> {
    const PORT: u16 = 8093;
    const FLOOD: u64 = 256 << 20;
    const QUIET_SERVICE: &str = "drill-whisper";
    let address = serve(scene, "drill-flood", PORT, &[])?;
    let node = scene.site.runs(&scene.askable, "drill-flood", 1, LONG)?.remove(0).node;
    let (manager, place) = (scene.manager()?, format!("node.hostname=={node}"));
    let words =
        ["service", "create", "--detach", "--name", QUIET_SERVICE, "--constraint", &place, "rswarm/demo"];
    scene.site.act(&manager, &[&words[..], &["--print-every", "100ms"]].concat())?;
    let (site, askable) = (scene.site, scene.askable.clone());
    let heard = || -> Result<Vec<(u64, u64)>> {
        Ok(lines_of(&site.run_on_any(&askable, &["service", "logs", QUIET_SERVICE])?))
    };
    scene.site.until("the neighboring task logs output", LONG, || {
        ensure!(heard()?.len() >= 5, "too few lines");
        Ok(())
    })?;

    let state = site.lab()?.directory().join(&node).join("state");
    let (before, said_before) = (size_of(&state), heard()?.len());
    let since = scene.harm(&format!("a container on {node} writes 256 MiB to its log"));
    load::get_path(address, PORT, &format!("/shout?mem={FLOOD}"))?;
    let (mut most, mut silent) = (0, 0);
    scene.site.until("the log flood finishes", Duration::from_secs(120), || {
        most = most.max(size_of(&state).saturating_sub(before));
        let response = load::get_path(address, PORT, "/shouted").inspect_err(|_| silent += 1)?;
        ensure!(response.ends_with("done\n"), "the container is still writing");
        Ok(())
    })?;
    let took = scene.now() - since;
    // Once the other container's next lines arrive, its lines from during the flood have arrived too.
    let mut lines = Vec::new();
    let wanted = said_before + 5;
    scene.site.until("the neighboring task logs output again", LONG, || {
        lines = heard()?;
        ensure!(lines.len() >= wanted, "{} of {wanted} lines", lines.len());
        Ok(())
    })?;
    scene.expect(most > 0, "nothing was written: the fault was not injected");
    scene.expect(
        silent == 0,
        format!("the flooding container is blocked: it failed to respond {silent} times"),
    );
    scene.measure_time("said_after", took, 15_000.0, 100_000.0);
    let mib = most as f64 / f64::from(1 << 20);
    scene.measure("disk_taken", mib, "MiB", Some(64.0), Some(200.0));
    let two = || lines.windows(2).map(|two| (two[0], two[1]));
    let missing: u64 = two().map(|(one, next)| next.0.saturating_sub(one.0 + 1)).sum();
    let pause = two().map(|(one, next)| next.1.saturating_sub(one.1)).max().unwrap_or(0);
    scene.measure("neighbour_lines_lost", missing as f64, "count", Some(0.0), Some(0.0));
    scene.measure("neighbour_longest_pause", pause as f64, "ms", Some(500.0), Some(3_000.0));
    scene.answer_times(since);
    scene.failures(since, 0.0, 1.0);
    scene.restarts(&[])
}

/// Parses the number and time of each line that the demo prints, such as `line 7 after 700 ms`.
fn lines_of(log: &str) -> Vec<(u64, u64)> {
    let lines =
        log.lines().filter_map(|line| line.split_once("line ")?.1.strip_suffix(" ms")?.split_once(" after "));
    lines.filter_map(|(number, at)| Some((number.parse().ok()?, at.parse().ok()?))).collect()
}

/// The total size of the files below a directory, in bytes.
fn size_of(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(data) if data.is_dir() => size_of(&entry.path()),
            Ok(data) => data.len(),
            Err(_) => 0,
        })
        .sum()
}

/// Uses an image of a registry that is down.
pub fn registry_down(scene: &mut Scene<'_>) -> Result<()> {
    const IMAGE: &str = "127.0.0.1:5999/drill:1";
    let manager = scene.manager()?;
    let since = scene.harm("an image is pulled from a registry that is down");
    let words = ["service", "create", "--detach", "--name", "drill-missing", IMAGE];
    let requested = scene.site.caller(&manager)?.call(&words, LONG)?;
    let (site, askable, mut report) = (scene.site, scene.askable.clone(), requested.stderr.clone());
    if requested.code == 0 {
        scene.site.until("the tasks report the missing image", LONG, || {
            let tasks = site.tasks(&askable, "drill-missing")?;
            let why = tasks.iter().find(|task| !task.error.is_empty()).context("no task reports an error")?;
            report.clone_from(&why.error);
            Ok(())
        })?;
    }
    scene.expect(report.contains("127.0.0.1:5999"), format!("the missing image is not named: {report}"));
    serve(scene, "drill-present", 8094, &[])?;
    scene.note("local images still start");
    scene.failures(since, 0.0, 1.0);
    scene.restarts(&[])
}

/// The host's uptime in milliseconds. Its resolution is 10 ms, like that of process start times.
fn uptime_ms() -> Result<f64> {
    let text = fs::read_to_string("/proc/uptime").context("cannot read the uptime")?;
    let seconds: f64 = text.split(' ').next().unwrap_or_default().parse().context("a malformed uptime")?;
    Ok(seconds * 1e3)
}

/// The start of a process, on the same clock; `None` if it is gone.
fn process_start_ms(pid: i32) -> Option<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    // A zombie stays in the process table for a while.
    let alive = !matches!(fields.next()?, "Z" | "X");
    let ticks: f64 = fields.nth(18)?.parse().ok()?;
    alive.then_some(ticks * 10.0)
}

/// Cuts off the node with a task that must not run twice.
pub fn fenced_node_cut(scene: &mut Scene<'_>) -> Result<()> {
    const NAME: &str = "drill-fenced";
    let manager = scene.manager()?;
    let options = "--on-node-loss fence --constraint node.role==worker";
    scene.site.act_line(&manager, &format!("service create --detach --name {NAME} {options} rswarm/demo"))?;
    let first = scene.site.runs(&scene.askable, NAME, 1, LONG)?.remove(0);
    let old = *scene.site.containers()?.get(&first.id).context("the fenced task has no process")?;
    ensure!(process_start_ms(old).is_some(), "the fenced task does not run");
    let since = scene.harm(&format!("{}, with the fenced task, is cut off", first.node));
    scene.site.lab()?.partition(&[vec![first.node.clone()]])?;
    let ended = thread::spawn(move || -> Result<f64> {
        let mut last = uptime_ms()?;
        let mut waited = Duration::ZERO;
        while process_start_ms(old).is_some() {
            if waited > Duration::from_secs(60) {
                bail!("the fenced task keeps running although its node is partitioned");
            }
            last = uptime_ms()?;
            thread::sleep(Duration::from_millis(2));
            waited += Duration::from_millis(2);
        }
        Ok(last)
    });
    let (site, askable) = (scene.site, scene.askable.clone());
    let mut next = None;
    scene.site.until("the task runs on another node", Duration::from_secs(60), || {
        let tasks = site.tasks(&askable, NAME)?;
        let other = tasks
            .iter()
            .find(|task| task.runs() && task.id != first.id)
            .context("no replacement task is running")?;
        next = site.containers()?.get(&other.id).and_then(|pid| process_start_ms(*pid));
        next.map(drop).context("the replacement task has no process")
    })?;
    let took = scene.now() - since;
    let ended = ended.join().map_err(|_| anyhow::anyhow!("the watcher thread panicked"))??;
    let overlap = (ended - next.context("no replacement task is running")?).max(0.0);
    scene.measure("overlap", overlap, "ms", Some(0.0), Some(0.0));
    scene.measure_time("replaced_after", took, 15_000.0, 60_000.0);
    scene.note(&format!("replaced after {took:.1?}; the two tasks overlapped for {overlap} ms"));
    let workers = scene.victims.clone();
    scene.restarts(&workers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_lines_are_distinguished_from_other_text() {
        let log =
            "w.1@n1    | HTTP on port 80\nw.1@n1    | line 1 after 0 ms\nw.1@n1    | line 12 after 1100 ms\n";
        assert_eq!(lines_of(log), [(1, 0), (12, 1100)]);
    }
}
