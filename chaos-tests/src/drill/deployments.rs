//! Routine deployments for the `operations-and-faults` drill: a config and a secret get new versions, and a stack
//! is deployed, updated and rolled back. The tasks keep running until all operations finish, so that drains and
//! restarts also exercise their files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;

use anyhow::{Context, Result, ensure};

use super::machines::LONG;
use super::site::{Site, Task};

const CONFIG: &str = "drill-conf";
const SECRET: &str = "drill-key";
const SERVICE: &str = "drill-files";
const STACK: &str = "drill-shop";
/// The prefix of every payload that the drill stores, because the lab's own services may have secrets too.
const MARK: &str = "drill text";

/// A file that each task of a service has.
#[derive(Debug, Clone, Copy)]
pub(super) struct File {
    service: &'static str,
    tasks: usize,
    /// The path in the container, from its root.
    path: &'static str,
    text: &'static str,
}

/// The files that [`new_versions`] leaves.
pub(super) const UPDATED: [File; 2] = [
    File { service: SERVICE, tasks: 2, path: "drill-conf", text: "drill text, config 2" },
    File { service: SERVICE, tasks: 2, path: "run/secrets/drill-key", text: "drill text, secret 2" },
];
/// The file that [`stack`] leaves.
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
/// the file. No task runs on the node `troubled`, because its faults would also replace tasks.
pub(super) fn new_versions(site: Site<'_>, managers: &[String], troubled: &str) -> Result<()> {
    let [config, secret] = UPDATED;
    let old_config = File { text: "drill text, config 1", ..config };
    let old_secret = File { text: "drill text, secret 1", ..secret };
    for (kind, name, file) in [("config", CONFIG, old_config), ("secret", SECRET, old_secret)] {
        with_file(site, file.text, |path| create(site, managers, kind, name, &[kind, "create", name, path]))?;
    }
    let place = format!("node.hostname!={troubled}");
    let report = format!("source={SECRET},on-change=signal=HUP");
    let words =
        ["service", "create", "--detach", "--name", SERVICE, "--replicas", "2", "--constraint", &place];
    let files = ["--config", CONFIG, "--secret", &report, "--update-monitor", "300ms", "rswarm/demo"];
    create(site, managers, "service", SERVICE, &[&words[..], &files].concat())?;
    have(site, managers, &[old_config, old_secret])?;

    let update = |kind: &str, name: &str, file: File| {
        with_file(site, file.text, |path| {
            retry_command(site, managers, &[kind, "update", name, path], || false)
        })
    };
    update("config", CONFIG, config)?;
    have(site, managers, &[config, old_secret])?;
    let before = site.runs(managers, SERVICE, config.tasks, LONG)?;
    update("secret", SECRET, secret)?;
    have(site, managers, &UPDATED)?;
    let after = site.runs(managers, SERVICE, config.tasks, LONG)?;
    let ids = |tasks: &[Task]| tasks.iter().map(|task| task.id.clone()).collect::<BTreeSet<_>>();
    ensure!(ids(&before) == ids(&after), "tasks were replaced for a secret that changes in place");
    Ok(())
}

/// Deploys a stack, changes it, and returns to its first release.
pub(super) fn stack(site: Site<'_>, managers: &[String]) -> Result<()> {
    let [first] = DEPLOYED;
    for file in [first, File { text: "drill text, stack 2", ..first }] {
        with_file(site, &COMPOSE.replace("TEXT", file.text), |path| {
            retry_command(site, managers, &["stack", "deploy", "--compose-file", path, STACK], || false)
        })?;
        have(site, managers, &[file])?;
        let setup = site.tasks(managers, "drill-shop_setup")?;
        let is_done = setup.iter().any(|task| task.current_state.starts_with("Complete"));
        ensure!(is_done, "the web servers did not wait for the job: {setup:?}");
    }
    retry_command(site, managers, &["stack", "rollback", "--to", "1", STACK], || false)?;
    have(site, managers, &DEPLOYED)
}

/// Waits until the running tasks have these files, and each node holds only the payloads of its own tasks. The
/// stack's latest release, if any, must be the rollback to the first.
pub(super) fn hold(site: Site<'_>, managers: &[String], files: &[File]) -> Result<()> {
    if files.iter().any(|file| file.service == DEPLOYED[0].service) {
        let releases = site.run_on_any(managers, &["stack", "history", "--format", "{{.Origin}}", STACK])?;
        ensure!(releases.lines().next() == Some("release 1"), "the releases come from {releases:?}");
    }
    site.until("each node has only the secrets and configs of its tasks", LONG, || {
        let needed = texts(site, managers, files)?;
        for node in site.nodes()? {
            let held = held_by(site, &node)?;
            let needed = needed.get(&node).cloned().unwrap_or_default();
            ensure!(held == needed, "{node} has {held:?}, and its tasks need {needed:?}");
        }
        Ok(())
    })
}

/// Removes everything that these operations have made.
pub(super) fn clear(site: Site<'_>, managers: &[String]) -> Result<()> {
    // Secrets and configs can be removed when no service uses them.
    for (kind, name) in [("stack", STACK), ("service", SERVICE), ("config", CONFIG), ("secret", SECRET)] {
        if is_listed(site, managers, kind, name)? {
            retry_command(site, managers, &[kind, "rm", name], || {
                is_listed(site, managers, kind, name).is_ok_and(|is_there| !is_there)
            })?;
        }
    }
    Ok(())
}

/// Waits until all tasks run with these files.
fn have(site: Site<'_>, managers: &[String], files: &[File]) -> Result<()> {
    site.until("the tasks have their files", LONG, || texts(site, managers, files).map(drop))
}

/// Checks the files of the running tasks. Returns their texts, by node.
fn texts(site: Site<'_>, managers: &[String], files: &[File]) -> Result<BTreeMap<String, BTreeSet<String>>> {
    let processes = site.containers()?;
    let mut texts = BTreeMap::<String, BTreeSet<String>>::new();
    for file in files {
        let mut tasks = site.tasks(managers, file.service)?;
        tasks.retain(Task::runs);
        ensure!(tasks.len() == file.tasks, "{} of {} run {}", tasks.len(), file.tasks, file.service);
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
fn held_by(site: Site<'_>, node: &str) -> Result<BTreeSet<String>> {
    let Ok(root) = site.lab()?.node(node).root() else { return Ok(BTreeSet::new()) };
    let entries = match fs::read_dir(root.join("run/rswarm/payloads")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeSet::new()),
        entries => entries.with_context(|| format!("cannot read the secrets and configs on {node}"))?,
    };
    // Files may be removed during the scan.
    let texts = entries.flatten().filter_map(|entry| fs::read_to_string(entry.path()).ok());
    Ok(texts.filter(|text| text.starts_with(MARK)).collect())
}

/// Calls `act` with the path of a file that has this text.
fn with_file(site: Site<'_>, text: &str, act: impl FnOnce(&str) -> Result<()>) -> Result<()> {
    let path = site.lab()?.directory().join("drill.text");
    fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    let done = act(path.to_str().context("the lab's path is not valid UTF-8")?);
    fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
    done
}

/// Runs a command that makes an object of this kind and name.
fn create(site: Site<'_>, managers: &[String], kind: &str, name: &str, words: &[&str]) -> Result<()> {
    retry_command(site, managers, words, || is_listed(site, managers, kind, name).unwrap_or(false))
}

/// Retries a command until it succeeds or `is_done` holds: the response to an earlier attempt may have been lost.
fn retry_command(
    site: Site<'_>,
    managers: &[String],
    words: &[&str],
    is_done: impl Fn() -> bool,
) -> Result<()> {
    let mut turn = managers.iter().cycle();
    site.until(&format!("`rswarm {}` succeeds", words.join(" ")), LONG, || {
        let response = site.act(turn.next().context("there is no manager")?, words);
        if response.is_err() && is_done() { Ok(()) } else { response.map(drop) }
    })
}

fn is_listed(site: Site<'_>, managers: &[String], kind: &str, name: &str) -> Result<bool> {
    let listed = site.run_on_any(managers, &[kind, "ls", "--format", "{{.Name}}"])?;
    Ok(listed.lines().any(|line| line == name))
}
