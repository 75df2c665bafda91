//! Clusters of real daemons whose tasks have health checks.
//!
//! Needs root; skipped without it.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::cluster::{
    self, Cluster, Task, container, demo_field, describe_tasks, eventually, get, in_netns, scenario,
    scenario_with_default_periods,
};
use anyhow::{Context, Result, ensure};
use rswarm_chaos::image::{archive, entry};
use serde_json::{Value, json};

const CHECK: [&str; 6] =
    ["--health-http", "/healthz:80", "--health-interval", "300ms", "--health-retries", "2"];

/// Sends a request to a task from inside its container.
fn send_request(task: &Task, path: &str) -> Result<()> {
    let (pid, _) = container(&task.id)?;
    in_netns(pid, || get(Ipv4Addr::LOCALHOST, 80, path)).map(drop)
}

/// The tasks that serve twenty requests to a published port.
fn serving_tasks(cluster: &Cluster, port: u16) -> Result<BTreeSet<String>> {
    let address = cluster.address("n1")?;
    (0..20).map(|_| demo_field(&get(address, port, "/")?, "task")).collect()
}

fn ids<'a>(tasks: impl IntoIterator<Item = &'a Task>) -> BTreeSet<String> {
    tasks.into_iter().map(|task| task.id.clone()).collect()
}

/// Sends requests continuously during `action`, and returns the tasks that served them. No request may fail.
fn under_load(address: Ipv4Addr, port: u16, action: impl FnOnce() -> Result<()>) -> Result<BTreeSet<String>> {
    let is_done = AtomicBool::new(false);
    let seen = Mutex::new(BTreeSet::new());
    thread::scope(|scope| {
        let client = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let task_id = demo_field(&get(address, port, "/")?, "task")?;
                seen.lock().expect("the lock is not poisoned").insert(task_id);
            }
            anyhow::Ok(())
        });
        let done = action();
        is_done.store(true, Ordering::Relaxed);
        client.join().expect("the thread does not panic").context("a request failed meanwhile")?;
        done
    })?;
    Ok(seen.into_inner().expect("the lock is not poisoned"))
}

#[test]
fn an_unhealthy_task_is_replaced_and_the_others_stay() {
    scenario("ill", 2, 1, |cluster| {
        // The restart delay is long enough to observe the other task serving alone.
        let web = ["--replicas", "2", "--publish", "8080:80", "--restart-delay", "2s"];
        cluster.create("n1", "web", &[&web[..], &CHECK].concat())?;
        let before = cluster.wait_for_replicas("n1", "web", 2, 1)?;
        ensure!(
            before.iter().all(|task| task.current_state.ends_with("(healthy)")),
            "{}",
            describe_tasks(&before)
        );
        let rendered = cluster.ok("n1", &["service", "inspect", "--pretty", "web"])?;
        ensure!(rendered.contains("http /healthz:80"), "{rendered}");

        let unhealthy = &before[0];
        let healthy = &before[1];
        let started_at = Instant::now();
        send_request(unhealthy, "/unhealthy")?;
        eventually("the unhealthy task gets no traffic", 10, || {
            Ok(serving_tasks(cluster, 8080)? == ids([healthy]))
        })?;
        println!("removed from load balancing {:.1?} after it became unhealthy", started_at.elapsed());
        eventually("the unhealthy task has failed", 10, || {
            let tasks = cluster.tasks("n1", "web")?;
            let failed = tasks
                .iter()
                .find(|task| task.id == unhealthy.id)
                .context("the task is not in the history")?;
            ensure!(failed.current_state.starts_with("Failed"), "{}", describe_tasks(&tasks));
            ensure!(failed.error.contains("unhealthy container: HTTP 503"), "{}", failed.error);
            Ok(true)
        })?;
        let after = cluster.wait_for_replicas("n1", "web", 2, 20)?;
        ensure!(
            after.iter().any(|task| task.id == healthy.id),
            "the other stays: {}",
            describe_tasks(&after)
        );
        ensure!(
            after.iter().all(|task| task.current_state.ends_with("(healthy)")),
            "{}",
            describe_tasks(&after)
        );

        // A restarted daemon adopts its containers, keeps them in their services, and resumes their health checks.
        cluster.lab.daemon_kill("n2")?;
        cluster.lab.daemon_start("n2")?;
        let mut states = BTreeSet::new();
        eventually("n2 is ready again", 20, || {
            let now = cluster.tasks("n1", "web")?;
            let now = now.iter().filter(|task| ids(&after).contains(&task.id));
            states.extend(now.map(|task| task.current_state.split(' ').next_back().unwrap_or("").to_owned()));
            Ok(cluster.node_column("n1", "n2", "Status")? == "Ready")
        })?;
        let now = cluster.wait_for_replicas("n1", "web", 2, 1)?;
        ensure!(ids(&now) == ids(&after), "{} before, now {}", describe_tasks(&after), describe_tasks(&now));
        ensure!(states == BTreeSet::from(["(healthy)".to_owned()]), "meanwhile {states:?}");
        cluster.wait_for_port(&["n1", "n2"], 8080, 10)?;
        let adopted = after.iter().find(|task| task.node == "n2").context("one runs on n2")?;
        send_request(adopted, "/unhealthy")?;
        eventually("the adopted task fails its health check", 10, || {
            let tasks = cluster.tasks("n1", "web")?;
            let failed =
                tasks.iter().find(|task| task.id == adopted.id).context("the task is not in the history")?;
            Ok(failed.current_state.starts_with("Failed"))
        })?;

        // A paused task is not checked.
        let web = cluster.wait_for_replicas("n1", "web", 2, 30)?;
        cluster.ok("n1", &["pause", &web[0].name])?;
        let resume = Instant::now() + Duration::from_secs(3);
        eventually("several intervals have passed", 10, || {
            let now = cluster.wait_for_replicas("n1", "web", 2, 1)?;
            ensure!(ids(&now) == ids(&web), "{}", describe_tasks(&now));
            Ok(Instant::now() > resume)
        })?;
        cluster.ok("n1", &["unpause", &web[0].name])?;
        eventually("the task serves again", 10, || Ok(serving_tasks(cluster, 8080)? == ids(&web)))?;
        Ok(())
    });
}

#[test]
fn an_update_waits_for_health_and_reports_its_outcome() {
    scenario_with_default_periods("heal", 1, 1, |cluster| {
        let web = ["--replicas", "2", "--publish", "8080:80", "--update-monitor", "1s"];
        cluster.create("n1", "web", &[&web[..], &["--update-order", "start-first"], &CHECK].concat())?;
        let before = cluster.wait_for_replicas("n1", "web", 2, 1)?;
        let address = cluster.address("n1")?;
        let update = |args: &[&str]| cluster.rswarm("n1", &[&["service", "update"], args, &["web"]].concat());

        // An unhealthy new task fails the update, and gets no requests.
        let served = under_load(address, 8080, || {
            let result = update(&["--args", "--unhealthy"])?;
            ensure!(result.code == 5, "{} with {}: {}", result.command, result.code, result.stderr);
            ensure!(result.stderr.contains("unhealthy container: HTTP 503"), "{}", result.stderr);
            Ok(())
        })?;
        ensure!(served.is_subset(&ids(&before)), "{served:?} responded");

        // A new task that may still become healthy fails by the deadline.
        let served = under_load(address, 8080, || {
            let deadline_flags = ["--health-start-period", "1h", "--update-progress-deadline", "8s"];
            let result = update(&[&["--args", "--unhealthy", "--force"][..], &deadline_flags].concat())?;
            ensure!(result.code == 6, "{} with {}: {}", result.command, result.code, result.stderr);
            ensure!(result.stderr.contains("health: starting"), "{}", result.stderr);
            Ok(())
        })?;
        ensure!(served.is_subset(&ids(&before)), "{served:?} responded");

        // A slow new task is waited for.
        under_load(address, 8080, || {
            let slow = ["--health-start-period", "20s", "--health-start-interval", "200ms"];
            let args = ["--args", "--start-delay 2s", "--update-progress-deadline", "90s"];
            let result = update(&[slow, args].concat())?;
            ensure!(result.code == 0, "{} with {}: {}", result.command, result.code, result.stderr);
            Ok(())
        })?;
        let after = cluster.wait_for_replicas("n1", "web", 2, 1)?;
        ensure!(ids(&after).is_disjoint(&ids(&before)), "{}", describe_tasks(&after));
        ensure!(serving_tasks(cluster, 8080)? == ids(&after), "the new tasks respond");

        let late = ["--health-tcp", "81", "--health-start-period", "1h", "--update-progress-deadline", "2s"];
        let args = [&["service", "create", "--name", "late"], &late[..], &["rswarm/demo"]].concat();
        let result = cluster.rswarm("n1", &args)?;
        ensure!(result.code == 6, "{} with {}: {}", result.command, result.code, result.stderr);
        let exec = ["--health-cmd", r#"["/rswarm", "version"]"#, "--health-interval", "1s"];
        cluster.create("n1", "own", &exec)?;
        let exec = ["--health-cmd", r#"["/nothing"]"#, "--health-interval", "200ms", "--health-retries", "1"];
        let no_restart = ["--restart-condition", "none", "--name", "mute"];
        let args = [&["service", "create"], &no_restart[..], &exec, &["rswarm/demo"]].concat();
        let result = cluster.rswarm("n1", &args)?;
        ensure!(result.code == 3, "{} with {}: {}", result.command, result.code, result.stderr);
        ensure!(result.stderr.contains("unhealthy container"), "{}", result.stderr);
        Ok(())
    });
}

#[test]
fn an_unready_task_gets_no_traffic_but_keeps_running() {
    scenario("ready", 2, 1, |cluster| {
        let ready = ["--ready-http", "/healthz:80", "--ready-interval", "200ms", "--ready-retries", "2"];
        cluster.create("n1", "web", &[&["--replicas", "2", "--publish", "8080:80"][..], &ready].concat())?;
        let tasks = cluster.wait_for_replicas("n1", "web", 2, 1)?;
        let unready = &tasks[0];
        let other = &tasks[1];
        let processes = [container(&unready.id)?, container(&other.id)?];
        under_load(cluster.address("n1")?, 8080, || {
            send_request(unready, "/unhealthy")?;
            eventually("the unready task gets no traffic", 10, || {
                Ok(serving_tasks(cluster, 8080)? == ids([other]))
            })?;
            let now = cluster.wait_for_replicas("n1", "web", 2, 1)?;
            ensure!(ids(&now) == ids(&tasks), "the task must keep running: {}", describe_tasks(&now));
            let badge = now.iter().find(|task| task.id == unready.id).map(|task| &task.current_state);
            ensure!(badge.is_some_and(|state| state.ends_with("(not ready)")), "{}", describe_tasks(&now));
            send_request(unready, "/healthy")?;
            eventually("the task gets traffic again", 10, || {
                Ok(serving_tasks(cluster, 8080)? == ids(&tasks))
            })?;
            Ok(())
        })?;
        ensure!([container(&unready.id)?, container(&other.id)?] == processes, "nothing was restarted");
        Ok(())
    });
}

/// An image with the rswarm binary and a health check.
fn with_health_check(name: &str, check: &Value) -> Result<Vec<u8>> {
    let binary = fs::read(cluster::binary())?;
    let mut layer = tar::Builder::new(Vec::new());
    for path in ["dev", "etc", "proc", "sys", "tmp"] {
        layer.append_data(&mut entry(tar::EntryType::Directory, 0o755, 0), path, &[][..])?;
    }
    layer.append_data(&mut entry(tar::EntryType::Regular, 0o755, binary.len()), "rswarm", &binary[..])?;
    let config = json!({ "Entrypoint": ["/rswarm", "demo"], "WorkingDir": "/", "Healthcheck": check });
    archive(name, &layer.into_inner()?, &config)
}

#[test]
fn the_image_health_check_runs_unless_the_service_overrides_it() {
    scenario_with_default_periods("image", 1, 1, |cluster| {
        let dir = tempfile::tempdir_in(cluster.state("n1"))?;
        let archive_path = dir.path().join("made.tar");
        for (name, binary, retries) in [("well:1", "/rswarm", 3), ("ill:1", "/nothing", 1)] {
            let interval = 300_000_000;
            let test = json!(["CMD", binary, "version"]);
            let check = json!({ "Test": test, "Interval": interval, "Retries": retries });
            fs::write(&archive_path, with_health_check(name, &check)?)?;
            cluster.ok("n1", &["image", "load", "--input", &archive_path.display().to_string()])?;
        }
        let create = |name: &str, image: &str, more: &[&str]| {
            let args = ["service", "create", "--restart-condition", "none", "--name", name];
            cluster.rswarm("n1", &[&args[..], more, &[image]].concat())
        };

        // Only the image has a health check.
        let result = create("well", "well:1", &[])?;
        ensure!(result.code == 0, "{} with {}: {}", result.command, result.code, result.stderr);
        let tasks = cluster.wait_for_replicas("n1", "well", 1, 1)?;
        ensure!(tasks[0].current_state.ends_with("(healthy)"), "{}", describe_tasks(&tasks));
        let result = create("ill", "ill:1", &[])?;
        ensure!(result.code == 3, "{} with {}: {}", result.command, result.code, result.stderr);
        ensure!(result.stderr.contains("unhealthy container"), "{}", result.stderr);

        // The service's options override the image.
        let result = create("unasked", "ill:1", &["--no-healthcheck"])?;
        ensure!(result.code == 0, "{} with {}: {}", result.command, result.code, result.stderr);
        let tasks = cluster.wait_for_replicas("n1", "unasked", 1, 1)?;
        ensure!(!tasks[0].current_state.contains('('), "{}", describe_tasks(&tasks));
        let result =
            create("else", "ill:1", &["--health-http", "/healthz:80", "--health-interval", "300ms"])?;
        ensure!(result.code == 0, "{} with {}: {}", result.command, result.code, result.stderr);

        // The events use Docker's action names.
        let events = cluster.ok("n1", &["events", "--filter", "event=health_status"])?;
        for event in ["health_status: healthy", "health_status: unhealthy"] {
            ensure!(events.contains(event), "{event}: {events}");
        }
        Ok(())
    });
}
