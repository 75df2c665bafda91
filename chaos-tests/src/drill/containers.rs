//! Drills for misbehaving containers, and for tasks that must not run twice.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::load;
use super::phases::DrillContext;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

/// Runs tasks that fail at once.
pub fn crash_loop(ctx: &mut DrillContext<'_>) -> Result<()> {
    const NAME: &str = "drill-loop";
    const OBSERVATION_PERIOD: Duration = Duration::from_secs(12);
    let manager = ctx.manager()?;
    let since = ctx.record_fault("a service with four crash-looping tasks is created");
    let create = format!("service create --detach --name {NAME} --replicas 4 rswarm/demo --fail-at-start");
    ctx.cluster.execute_line(&manager, &create)?;
    thread::sleep(OBSERVATION_PERIOD);
    let tasks = ctx.cluster.tasks(&ctx.query_managers, NAME)?;
    let failed = tasks.iter().filter(|task| task.current_state.starts_with("Failed")).count();
    ctx.expect(failed >= 4, format!("{failed} tasks have failed; the fault was not injected"));
    // The backoff starts at five seconds, so each of the four tasks can start at most four times in this period.
    ctx.measure("attempts", tasks.len() as f64, "count", Some(16.0), Some(20.0));
    ctx.measure_failures(since, 0.0, 1.0);
    ctx.count_restarts(&[])
}

/// Lets a container use more memory than its limit.
pub fn container_oom(ctx: &mut DrillContext<'_>) -> Result<()> {
    const NAME: &str = "drill-oom";
    const PORT: u16 = 8091;
    let address = create_service(ctx, NAME, PORT, &["--limit-memory", "48m"])?;
    let since = ctx.record_fault("a container exceeds its memory limit");
    // The container is killed, so no response is expected.
    let _ = load::get_path(address, PORT, "/burn?mem=256m");
    let cluster = ctx.cluster;
    let query_managers = ctx.query_managers.clone();
    let mut report = String::new();
    ctx.cluster.wait_until("the task is OOM-killed", Duration::from_secs(20), || {
        let tasks = cluster.tasks(&query_managers, NAME)?;
        let failed = tasks.iter().find(|task| task.current_state.starts_with("Failed"));
        report.clone_from(&failed.context("no task has failed")?.error);
        Ok(())
    })?;
    let lowercase = report.to_lowercase();
    ctx.expect(
        lowercase.contains("memory") || lowercase.contains("oom"),
        format!("the task's error does not state the cause: {report}"),
    );
    ctx.cluster.wait_until("the service responds again", Duration::from_secs(40), || {
        load::get(address, PORT).map(drop)
    })?;
    ctx.note("the replacement task responds");
    ctx.measure_failures(since, 0.0, 1.0);
    ctx.count_restarts(&[])
}

/// Creates a service with a published port, and returns the address to send requests to.
fn create_service(
    ctx: &DrillContext<'_>,
    name: &str,
    port: u16,
    options: &[&str],
) -> Result<std::net::IpAddr> {
    let manager = ctx.manager()?;
    let publish = format!("{port}:80");
    let args = [
        &["service", "create", "--detach", "--name", name, "--publish", &publish],
        options,
        &["rswarm/demo"],
    ];
    ctx.cluster.execute(&manager, &args.concat())?;
    let address = ctx.cluster.address(&ctx.unaffected[0])?.into();
    ctx.cluster.wait_until("the service responds", WAIT_TIMEOUT, || load::get(address, port).map(drop))?;
    Ok(address)
}

/// Spawns an unbounded number of threads in a container.
pub fn fork_bomb(ctx: &mut DrillContext<'_>) -> Result<()> {
    const PORT: u16 = 8092;
    const THREAD_COUNT: u64 = 20_000;
    let address = create_service(ctx, "drill-bomb", PORT, &[])?;
    let since = ctx.record_fault("a container starts a fork bomb");
    let response = load::get_path(address, PORT, &format!("/threads?count={THREAD_COUNT}"))?;
    let started: u64 = response
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("threads: ")?.trim().parse().ok())
        .with_context(|| format!("the response has no thread count: {response}"))?;
    ctx.expect(started > 100, format!("only {started} threads started: the fault was not injected"));
    ctx.measure("threads", started as f64, "count", Some(2_000.0), Some((THREAD_COUNT - 1) as f64));
    // The threads keep running, and everything else must still work.
    ctx.wait_for_successes(20)?;
    ctx.measure_response_latency(since);
    ctx.measure_failures(since, 0.0, 1.0);
    ctx.count_restarts(&[])
}

/// Floods the log of one container while another prints lines at a steady rate.
pub fn log_flood(ctx: &mut DrillContext<'_>) -> Result<()> {
    const PORT: u16 = 8093;
    const FLOOD_BYTES: u64 = 256 << 20;
    const QUIET_SERVICE: &str = "drill-whisper";
    let address = create_service(ctx, "drill-flood", PORT, &[])?;
    let node =
        ctx.cluster.wait_for_running(&ctx.query_managers, "drill-flood", 1, WAIT_TIMEOUT)?.remove(0).node;
    let manager = ctx.manager()?;
    let constraint = format!("node.hostname=={node}");
    let args = [
        "service",
        "create",
        "--detach",
        "--name",
        QUIET_SERVICE,
        "--constraint",
        &constraint,
        "rswarm/demo",
    ];
    ctx.cluster.execute(&manager, &[&args[..], &["--print-every", "100ms"]].concat())?;
    let cluster = ctx.cluster;
    let query_managers = ctx.query_managers.clone();
    let read_lines = || -> Result<Vec<(u64, u64)>> {
        Ok(parse_lines(&cluster.run_on_any(&query_managers, &["service", "logs", QUIET_SERVICE])?))
    };
    ctx.cluster.wait_until("the neighboring task logs output", WAIT_TIMEOUT, || {
        ensure!(read_lines()?.len() >= 5, "too few lines");
        Ok(())
    })?;

    let state = cluster.lab()?.directory().join(&node).join("state");
    let before = directory_size(&state);
    let lines_before = read_lines()?.len();
    let since = ctx.record_fault(&format!("a container on {node} writes 256 MiB to its log"));
    load::get_path(address, PORT, &format!("/shout?mem={FLOOD_BYTES}"))?;
    let mut peak_bytes = 0;
    let mut failed_polls = 0;
    ctx.cluster.wait_until("the log flood finishes", Duration::from_secs(120), || {
        peak_bytes = peak_bytes.max(directory_size(&state).saturating_sub(before));
        let response = load::get_path(address, PORT, "/shouted").inspect_err(|_| failed_polls += 1)?;
        ensure!(response.ends_with("done\n"), "the container is still writing");
        Ok(())
    })?;
    let elapsed = ctx.now() - since;
    // Once the other container's next lines arrive, its lines from during the flood have arrived too.
    let mut lines = Vec::new();
    let expected_lines = lines_before + 5;
    ctx.cluster.wait_until("the neighboring task logs output again", WAIT_TIMEOUT, || {
        lines = read_lines()?;
        ensure!(lines.len() >= expected_lines, "{} of {expected_lines} lines", lines.len());
        Ok(())
    })?;
    ctx.expect(peak_bytes > 0, "nothing was written: the fault was not injected");
    ctx.expect(
        failed_polls == 0,
        format!("the flooding container is blocked: it failed to respond {failed_polls} times"),
    );
    ctx.measure_time("said_after", elapsed, 15_000.0, 100_000.0);
    let mib = peak_bytes as f64 / f64::from(1 << 20);
    ctx.measure("disk_taken", mib, "MiB", Some(64.0), Some(200.0));
    let pair = || lines.windows(2).map(|pair| (pair[0], pair[1]));
    let missing: u64 = pair().map(|(one, next)| next.0.saturating_sub(one.0 + 1)).sum();
    let longest_gap = pair().map(|(one, next)| next.1.saturating_sub(one.1)).max().unwrap_or(0);
    ctx.measure("neighbour_lines_lost", missing as f64, "count", Some(0.0), Some(0.0));
    ctx.measure("neighbour_longest_pause", longest_gap as f64, "ms", Some(500.0), Some(3_000.0));
    ctx.measure_response_latency(since);
    ctx.measure_failures(since, 0.0, 1.0);
    ctx.count_restarts(&[])
}

/// Parses the number and time of each line that the demo prints, such as `line 7 after 700 ms`.
fn parse_lines(log: &str) -> Vec<(u64, u64)> {
    let lines =
        log.lines().filter_map(|line| line.split_once("line ")?.1.strip_suffix(" ms")?.split_once(" after "));
    lines.filter_map(|(number, at)| Some((number.parse().ok()?, at.parse().ok()?))).collect()
}

/// The total size of the files below a directory, in bytes.
fn directory_size(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(data) if data.is_dir() => directory_size(&entry.path()),
            Ok(data) => data.len(),
            Err(_) => 0,
        })
        .sum()
}

/// Uses an image of a registry that is down.
pub fn registry_down(ctx: &mut DrillContext<'_>) -> Result<()> {
    const IMAGE: &str = "127.0.0.1:5999/drill:1";
    let manager = ctx.manager()?;
    let since = ctx.record_fault("an image is pulled from a registry that is down");
    let args = ["service", "create", "--detach", "--name", "drill-missing", IMAGE];
    let output = ctx.cluster.caller(&manager)?.call(&args, WAIT_TIMEOUT)?;
    let cluster = ctx.cluster;
    let query_managers = ctx.query_managers.clone();
    let mut report = output.stderr.clone();
    if output.code == 0 {
        ctx.cluster.wait_until("the tasks report the missing image", WAIT_TIMEOUT, || {
            let tasks = cluster.tasks(&query_managers, "drill-missing")?;
            let reason =
                tasks.iter().find(|task| !task.error.is_empty()).context("no task reports an error")?;
            report.clone_from(&reason.error);
            Ok(())
        })?;
    }
    ctx.expect(report.contains("127.0.0.1:5999"), format!("the missing image is not named: {report}"));
    create_service(ctx, "drill-present", 8094, &[])?;
    ctx.note("local images still start");
    ctx.measure_failures(since, 0.0, 1.0);
    ctx.count_restarts(&[])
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
pub fn fenced_node_cut(ctx: &mut DrillContext<'_>) -> Result<()> {
    const NAME: &str = "drill-fenced";
    let manager = ctx.manager()?;
    let options = "--on-node-loss fence --constraint node.role==worker";
    ctx.cluster
        .execute_line(&manager, &format!("service create --detach --name {NAME} {options} rswarm/demo"))?;
    let first = ctx.cluster.wait_for_running(&ctx.query_managers, NAME, 1, WAIT_TIMEOUT)?.remove(0);
    let old = *ctx.cluster.containers()?.get(&first.id).context("the fenced task has no process")?;
    ensure!(process_start_ms(old).is_some(), "the fenced task does not run");
    let since = ctx.record_fault(&format!("{}, with the fenced task, is cut off", first.node));
    ctx.cluster.lab()?.partition(&[vec![first.node.clone()]])?;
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
    let cluster = ctx.cluster;
    let query_managers = ctx.query_managers.clone();
    let mut next = None;
    ctx.cluster.wait_until("the task runs on another node", Duration::from_secs(60), || {
        let tasks = cluster.tasks(&query_managers, NAME)?;
        let other = tasks
            .iter()
            .find(|task| task.runs() && task.id != first.id)
            .context("no replacement task is running")?;
        next = cluster.containers()?.get(&other.id).and_then(|pid| process_start_ms(*pid));
        next.map(drop).context("the replacement task has no process")
    })?;
    let elapsed = ctx.now() - since;
    let ended = ended.join().map_err(|_| anyhow::anyhow!("the watcher thread panicked"))??;
    let overlap = (ended - next.context("no replacement task is running")?).max(0.0);
    ctx.measure("overlap", overlap, "ms", Some(0.0), Some(0.0));
    ctx.measure_time("replaced_after", elapsed, 15_000.0, 60_000.0);
    ctx.note(&format!("replaced after {elapsed:.1?}; the two tasks overlapped for {overlap} ms"));
    let workers = ctx.victims.clone();
    ctx.count_restarts(&workers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_lines_are_distinguished_from_other_text() {
        let log =
            "w.1@n1    | HTTP on port 80\nw.1@n1    | line 1 after 0 ms\nw.1@n1    | line 12 after 1100 ms\n";
        assert_eq!(parse_lines(log), [(1, 0), (12, 1100)]);
    }
}
