//! Routine deployments for the `operations-and-faults` drill: a config and a secret get new versions, and a stack
//! is deployed, updated and rolled back. The tasks keep running until all operations finish, so that drains and
//! restarts also exercise their files. A cron job runs throughout.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;

use anyhow::{Context, Result, ensure};

use super::cluster::{Task, TestCluster};
use super::machines::WAIT_TIMEOUT;

const CONFIG: &str = "drill-conf";
const CRON_JOB: &str = "drill-cron";
const SECRET: &str = "drill-key";
const SERVICE: &str = "drill-files";
const STACK: &str = "drill-shop";
/// The prefix of every payload that the drill stores, because the lab's own services may have secrets too.
const PAYLOAD_PREFIX: &str = "drill text";

/// A file that each task of a service has.
#[derive(Debug, Clone, Copy)]
pub(super) struct File {
    service: &'static str,
    tasks: usize,
    /// The path in the container, from its root.
    path: &'static str,
    text: &'static str,
}

/// The files that [`update_config_and_secret`] leaves.
pub(super) const UPDATED: [File; 2] = [
    File { service: SERVICE, tasks: 2, path: "drill-conf", text: "drill text, config 2" },
    File { service: SERVICE, tasks: 2, path: "run/secrets/drill-key", text: "drill text, secret 2" },
];
/// The file that [`deploy_and_roll_back`] leaves.
pub(super) const DEPLOYED: [File; 1] =
    [File { service: "drill-shop_web", tasks: 3, path: "site", text: "drill text, stack 1" }];

/// The stack's file: web servers that start after a job. `TEXT` stands for their config.
pub const COMPOSE: &str = "
services:
  web:
    image: rswarm/demo
    configs: [site]
    depends_on: {setup: {condition: service_completed_successfully}}
    deploy:
      replicas: 3
      update_config: {parallelism: 2, monitor: 300ms, failure_action: continue}
  setup:
    image: rswarm/demo
    command: ['--fail-at-start', '--exit-code', '0']
    deploy: {mode: replicated-job}
configs:
  site: {content: 'TEXT'}
";

/// Attaches a config and a secret to a service, and then updates both: one update replaces the tasks, the other only
/// the file. No task runs on the node `faulty_node`, because its faults would also replace tasks.
pub(super) fn update_config_and_secret(
    cluster: TestCluster<'_>,
    managers: &[String],
    faulty_node: &str,
) -> Result<()> {
    let [config, secret] = UPDATED;
    let old_config = File { text: "drill text, config 1", ..config };
    let old_secret = File { text: "drill text, secret 1", ..secret };
    for (kind, name, file) in [("config", CONFIG, old_config), ("secret", SECRET, old_secret)] {
        with_file(cluster, file.text, |path| {
            create(cluster, managers, kind, name, &[kind, "create", name, path])
        })?;
    }
    let constraint = format!("node.hostname!={faulty_node}");
    let secret_option = format!("source={SECRET},on-change=signal=HUP");
    let args =
        ["service", "create", "--detach", "--name", SERVICE, "--replicas", "2", "--constraint", &constraint];
    let files = ["--config", CONFIG, "--secret", &secret_option, "--update-monitor", "300ms", "rswarm/demo"];
    create(cluster, managers, "service", SERVICE, &[&args[..], &files].concat())?;
    wait_for_files(cluster, managers, &[old_config, old_secret])?;

    let update = |kind: &str, name: &str, file: File| {
        with_file(cluster, file.text, |path| {
            retry_command(cluster, managers, &[kind, "update", name, path], || false)
        })
    };
    update("config", CONFIG, config)?;
    wait_for_files(cluster, managers, &[config, old_secret])?;
    let before = cluster.wait_for_running(managers, SERVICE, config.tasks, WAIT_TIMEOUT)?;
    update("secret", SECRET, secret)?;
    wait_for_files(cluster, managers, &UPDATED)?;
    let after = cluster.wait_for_running(managers, SERVICE, config.tasks, WAIT_TIMEOUT)?;
    let ids = |tasks: &[Task]| tasks.iter().map(|task| task.id.clone()).collect::<BTreeSet<_>>();
    ensure!(ids(&before) == ids(&after), "tasks were replaced for a secret that changes in place");
    Ok(())
}

/// Deploys a stack, changes it, and returns to its first release.
pub(super) fn deploy_and_roll_back(cluster: TestCluster<'_>, managers: &[String]) -> Result<()> {
    let [first] = DEPLOYED;
    for file in [first, File { text: "drill text, stack 2", ..first }] {
        with_file(cluster, &COMPOSE.replace("TEXT", file.text), |path| {
            retry_command(cluster, managers, &["stack", "deploy", "--compose-file", path, STACK], || false)
        })?;
        wait_for_files(cluster, managers, &[file])?;
        let setup = cluster.tasks(managers, "drill-shop_setup")?;
        let is_done = setup.iter().any(|task| task.current_state.starts_with("Complete"));
        ensure!(is_done, "the web servers did not wait for the job: {setup:?}");
    }
    retry_command(cluster, managers, &["stack", "rollback", "--to", "1", STACK], || false)?;
    wait_for_files(cluster, managers, &DEPLOYED)
}

/// Waits until the running tasks have these files, and each node holds only the payloads of its own tasks. The
/// stack's latest release, if any, must be the rollback to the first.
pub(super) fn verify_payloads(cluster: TestCluster<'_>, managers: &[String], files: &[File]) -> Result<()> {
    if files.iter().any(|file| file.service == DEPLOYED[0].service) {
        let releases =
            cluster.run_on_any(managers, &["stack", "history", "--format", "{{.Origin}}", STACK])?;
        ensure!(releases.lines().next() == Some("release 1"), "the releases come from {releases:?}");
    }
    cluster.wait_until("each node has only the secrets and configs of its tasks", WAIT_TIMEOUT, || {
        let needed = check_files(cluster, managers, files)?;
        for node in cluster.nodes()? {
            let stored = payloads_on(cluster, &node)?;
            let needed = needed.get(&node).cloned().unwrap_or_default();
            ensure!(stored == needed, "{node} has {stored:?}, and its tasks need {needed:?}");
        }
        Ok(())
    })
}

/// Creates a cron job that runs every ten seconds.
pub(super) fn create_cron_job(cluster: TestCluster<'_>, managers: &[String]) -> Result<()> {
    let args = ["cron", "create", "--name", CRON_JOB, "--schedule", "*/10 * * * * *", "--overlap", "allow"];
    let command = ["rswarm/demo", "--fail-at-start", "--exit-code", "0"];
    create(cluster, managers, "cron", CRON_JOB, &[&args[..], &command].concat())
}

/// Suspends, updates, runs and resumes the cron job.
pub(super) fn operate_cron_job(cluster: TestCluster<'_>, managers: &[String]) -> Result<()> {
    for args in [&["suspend"][..], &["update", "--keep-successful", "1"], &["run", "--detach"], &["resume"]] {
        retry_command(cluster, managers, &[&["cron"], args, &[CRON_JOB]].concat(), || false)?;
    }
    Ok(())
}

/// Waits until the cron job's latest scheduled run has succeeded, and checks that no time has had two runs.
pub(super) fn verify_cron_job(cluster: TestCluster<'_>, managers: &[String]) -> Result<()> {
    cluster.wait_until("the cron job has run once at each time", WAIT_TIMEOUT, || {
        let history =
            cluster.run_on_any(managers, &["cron", "inspect", "--format", "{{json .History}}", CRON_JOB])?;
        let mut runs: Vec<serde_json::Value> =
            serde_json::from_str(&history).context("the history is not JSON")?;
        runs.retain(|run| run["Manual"] == false);
        let times: BTreeSet<_> = runs.iter().map(|run| run["ScheduledAt"].as_str()).collect();
        let has_succeeded = runs.last().is_some_and(|run| run["State"] == "succeeded");
        ensure!(has_succeeded && times.len() == runs.len(), "its history is {history}");
        Ok(())
    })
}

/// Removes everything that these operations created.
pub(super) fn clear(cluster: TestCluster<'_>, managers: &[String]) -> Result<()> {
    // Secrets and configs can be removed when no service uses them.
    for (kind, name) in
        [("cron", CRON_JOB), ("stack", STACK), ("service", SERVICE), ("config", CONFIG), ("secret", SECRET)]
    {
        if is_listed(cluster, managers, kind, name)? {
            retry_command(cluster, managers, &[kind, "rm", name], || {
                is_listed(cluster, managers, kind, name).is_ok_and(|exists| !exists)
            })?;
        }
    }
    Ok(())
}

/// Waits until all tasks run with these files.
fn wait_for_files(cluster: TestCluster<'_>, managers: &[String], files: &[File]) -> Result<()> {
    cluster.wait_until("the tasks have their files", WAIT_TIMEOUT, || {
        check_files(cluster, managers, files).map(drop)
    })
}

/// Checks the files of the running tasks. Returns their texts, by node.
fn check_files(
    cluster: TestCluster<'_>,
    managers: &[String],
    files: &[File],
) -> Result<BTreeMap<String, BTreeSet<String>>> {
    let processes = cluster.containers()?;
    let mut texts = BTreeMap::<String, BTreeSet<String>>::new();
    for file in files {
        let mut tasks = cluster.tasks(managers, file.service)?;
        tasks.retain(Task::runs);
        ensure!(
            tasks.len() == file.tasks,
            "{} of {} tasks of {} are running",
            tasks.len(),
            file.tasks,
            file.service
        );
        for task in tasks {
            let process = processes.get(&task.id).with_context(|| format!("{} has no process", task.name))?;
            let path = format!("/proc/{process}/root/{}", file.path);
            let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
            ensure!(text == file.text, "{} has {text:?} in /{}, not {:?}", task.name, file.path, file.text);
            texts.entry(task.node).or_default().insert(text);
        }
    }
    Ok(texts)
}

/// The drill's payloads that a node holds for its tasks. A powered-off node has none.
fn payloads_on(cluster: TestCluster<'_>, node: &str) -> Result<BTreeSet<String>> {
    let Ok(root) = cluster.lab()?.node(node).root() else { return Ok(BTreeSet::new()) };
    let entries = match fs::read_dir(root.join("run/rswarm/payloads")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeSet::new()),
        entries => entries.with_context(|| format!("cannot read the secrets and configs on {node}"))?,
    };
    // Files may be removed during the scan.
    let texts = entries.flatten().filter_map(|entry| fs::read_to_string(entry.path()).ok());
    Ok(texts.filter(|text| text.starts_with(PAYLOAD_PREFIX)).collect())
}

/// Calls `action` with the path of a file that has this text.
fn with_file(cluster: TestCluster<'_>, text: &str, action: impl FnOnce(&str) -> Result<()>) -> Result<()> {
    let path = cluster.lab()?.directory().join("drill.text");
    fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    let result = action(path.to_str().context("the lab's path is not valid UTF-8")?);
    fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
    result
}

/// Runs a command that creates an object of this kind and name.
fn create(
    cluster: TestCluster<'_>,
    managers: &[String],
    kind: &str,
    name: &str,
    args: &[&str],
) -> Result<()> {
    retry_command(cluster, managers, args, || is_listed(cluster, managers, kind, name).unwrap_or(false))
}

/// Retries a command until it succeeds or `is_done` holds: the response to an earlier attempt may have been lost.
fn retry_command(
    cluster: TestCluster<'_>,
    managers: &[String],
    args: &[&str],
    is_done: impl Fn() -> bool,
) -> Result<()> {
    let mut rotation = managers.iter().cycle();
    cluster.wait_until(&format!("`rswarm {}` succeeds", args.join(" ")), WAIT_TIMEOUT, || {
        let response = cluster.execute(rotation.next().context("there is no manager")?, args);
        if response.is_err() && is_done() { Ok(()) } else { response.map(drop) }
    })
}

fn is_listed(cluster: TestCluster<'_>, managers: &[String], kind: &str, name: &str) -> Result<bool> {
    let names = cluster.run_on_any(managers, &[kind, "ls", "--format", "{{.Name}}"])?;
    Ok(names.lines().any(|line| line == name))
}
