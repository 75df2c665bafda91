//! Runs routine operations in sequence while one manager fails repeatedly. Once all have completed, each container
//! must have its secrets and configs. Then that manager is powered off, and writes must continue.

use std::fs;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::deployments::{self, File};
use super::machines::LONG;
use super::overlap::Fault;
use super::phases::Scene;
use super::site::Site;

/// How many operations come one after the other.
const OPERATIONS: usize = 5;
/// The faults injected into the manager during an operation. Each can be repaired independently.
const FAULTS: [Fault; 4] = [Fault::DaemonKilled, Fault::PowerOff, Fault::StandStill, Fault::CutOff];

/// A routine cluster operation.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Operation {
    /// The root certificate is rotated.
    Rotate,
    /// The daemons of these nodes are stopped and started, as an upgrade does.
    Restart(Vec<String>),
    /// A worker becomes a manager, and a worker again.
    PromoteForAWhile(String),
    /// A manager becomes a worker, and a manager again.
    DemoteForAWhile(String),
    /// A node is drained, power-cycled and made active again.
    Service(String),
    Backup,
    /// A machine joins, and leaves.
    Guest,
    /// A config and a secret get new versions, in tasks that do not run on this node.
    NewVersions(String),
    /// A stack is deployed, changed and rolled back.
    Stack,
}

impl std::fmt::Display for Operation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Rotate => f.write_str("the root certificate is rotated"),
            Self::Restart(nodes) => write!(f, "the daemons of {} are restarted", nodes.join(", ")),
            Self::PromoteForAWhile(node) => write!(f, "{node} is temporarily promoted"),
            Self::DemoteForAWhile(node) => write!(f, "{node} is temporarily demoted"),
            Self::Service(node) => write!(f, "{node} is drained, switched off and on, and activated"),
            Self::Backup => f.write_str("a backup is made"),
            Self::Guest => f.write_str("a machine joins and leaves"),
            Self::NewVersions(_) => f.write_str("a config and a secret get new versions"),
            Self::Stack => f.write_str("a stack is deployed, changed and rolled back"),
        }
    }
}

/// Runs five operations interleaved with faults, and then powers off a manager.
pub fn operations_and_faults(scene: &mut Scene<'_>) -> Result<()> {
    let (site, managers) = (scene.site, scene.askable.clone());
    // An earlier failed drill may have left resources in this lab.
    deployments::clear(site, &managers).context("before the operations")?;
    let done = course(scene);
    if done.is_err() {
        // The original error is more useful than a cleanup error.
        let _ = deployments::clear(site, &managers);
    }
    done
}

fn course(scene: &mut Scene<'_>) -> Result<()> {
    let (site, victim) = (scene.site, scene.victims[0].clone());
    let mut left = draw(scene, &victim)?;
    let mut files = Vec::<File>::new();
    let started_at = scene.now();
    while let Some(operation) = left.pop() {
        let fault = (scene.chance(2) == 0).then(|| FAULTS[scene.chance(FAULTS.len())]);
        let before = Duration::from_millis(scene.chance(1_500) as u64);
        let lasting = Duration::from_millis(500 + scene.chance(3_000) as u64);
        let managers = scene.askable.clone();
        scene.harm(&operation.to_string());
        thread::scope(|scope| {
            let done = scope.spawn(|| operation.execute(site, &managers));
            let troubled = match fault {
                Some(fault) => {
                    thread::sleep(before);
                    scene.harm(&format!("{victim} {}", fault.message()));
                    let befallen = fault.inject(scene, &victim);
                    thread::sleep(lasting);
                    scene.note(&format!("{victim} has recovered"));
                    befallen.and_then(|()| undo(fault, site, &victim))
                }
                None => Ok(()),
            };
            let done = done.join().map_err(|_| anyhow::anyhow!("the operation has panicked"))?;
            troubled.and(done)
        })
        .with_context(|| operation.to_string())?;
        site.whole(LONG).with_context(|| format!("after this: {operation}"))?;
        files.extend(operation.files());
    }
    let took = scene.now() - started_at;
    scene.measure("operations_done_after", took.as_secs_f64() * 1e3, "ms", None, None);
    let managers = scene.askable.clone();
    deployments::hold(site, &managers, &files).context("after all operations")?;
    scene.flows(10)?;

    let since = scene.harm(&format!("{victim} loses power"));
    site.lab()?.kill(&victim)?;
    scene.writable(since, 1_000.0, 10_000.0)?;
    deployments::clear(site, &managers)?;
    deployments::hold(site, &managers, &[]).context("after the removal of all tasks with files")
}

/// Chooses the operations, last one first: a root rotation, restarts, one that involves secrets and configs, and
/// others chosen by the seed, in random order.
fn draw(scene: &mut Scene<'_>, victim: &str) -> Result<Vec<Operation>> {
    let (nodes, managers) = (scene.site.nodes()?, scene.site.managers()?);
    let others = |of: &[String]| of.iter().filter(|node| *node != victim).cloned().collect::<Vec<_>>();
    let workers: Vec<String> = nodes.iter().filter(|node| !managers.contains(node)).cloned().collect();
    // The first unaffected node is the source of the requests.
    let mut emptied = others(&nodes);
    emptied.retain(|node| *node != scene.steady[0]);
    let mut one_of = |some: Vec<String>| {
        let chosen = scene.chance(some.len());
        some.get(chosen).cloned().context("the lab has too few nodes")
    };
    let mut more = vec![
        Operation::PromoteForAWhile(one_of(workers)?),
        Operation::DemoteForAWhile(one_of(others(&managers))?),
        Operation::Service(one_of(emptied)?),
        Operation::Backup,
        Operation::Guest,
        Operation::Rotate,
    ];
    let mut chosen = vec![Operation::Rotate];
    // Restart some managers, but rarely all, so that long-lived in-memory state is tested too.
    let mut restarted = others(&nodes);
    restarted.retain(|_| scene.chance(2) == 0);
    if restarted.is_empty() {
        restarted.extend(others(&managers).pop());
    }
    chosen.push(Operation::Restart(restarted));
    chosen.push(match scene.chance(2) {
        0 => Operation::NewVersions(victim.to_owned()),
        _ => Operation::Stack,
    });
    while chosen.len() < OPERATIONS {
        chosen.push(more.remove(scene.chance(more.len())));
    }
    for last in (1..chosen.len()).rev() {
        chosen.swap(last, scene.chance(last + 1));
    }
    Ok(chosen)
}

/// Repairs the fault on one node only, because others may be in the middle of an intentional restart.
fn undo(fault: Fault, site: Site<'_>, node: &str) -> Result<()> {
    let lab = site.lab()?;
    match fault {
        Fault::DaemonKilled => lab.daemon_start(node),
        Fault::PowerOff => lab.start(node),
        Fault::StandStill => lab.resume(node),
        _ => lab.heal(),
    }
}

impl Operation {
    /// Runs the operation through the CLI, and returns once the commands report completion. Requests that are
    /// rejected because there is no leader are retried.
    fn execute(&self, site: Site<'_>, managers: &[String]) -> Result<()> {
        let insist = |words: &[&str]| {
            let mut turn = managers.iter().cycle();
            site.until(&format!("`rswarm {}` succeeds", words.join(" ")), LONG, || {
                site.act(turn.next().context("there is no manager")?, words).map(drop)
            })
        };
        match self {
            Self::Rotate => insist(&["ca", "--rotate", "--quiet", "--timeout", "60s"]),
            Self::Restart(nodes) => nodes.iter().try_for_each(|node| {
                site.lab()?.daemon_stop(node)?;
                site.lab()?.daemon_start(node)?;
                is_ready(site, managers, node)
            }),
            Self::PromoteForAWhile(node) => {
                insist(&["node", "promote", node])?;
                votes(site, managers, node, true)?;
                insist(&["node", "demote", node])?;
                votes(site, managers, node, false)
            }
            Self::DemoteForAWhile(node) => {
                insist(&["node", "demote", node])?;
                votes(site, managers, node, false)?;
                insist(&["node", "promote", node])?;
                votes(site, managers, node, true)
            }
            Self::Service(node) => {
                insist(&["node", "update", "--availability", "drain", node])?;
                site.until(&format!("{node} is drained"), LONG, || {
                    let words = ["node", "ps", node, "--filter", "desired-state=running", "-q"];
                    let left = site.run_on_any(managers, &words)?;
                    ensure!(left.trim().is_empty(), "it has {} tasks", left.lines().count());
                    Ok(())
                })?;
                site.lab()?.reset(node)?;
                is_ready(site, managers, node)?;
                insist(&["node", "update", "--availability", "active", node])
            }
            Self::Backup => {
                let file = site.lab()?.directory().join("drill.backup");
                insist(&["backup", "--output", file.to_str().context("the lab's path is not valid UTF-8")?])?;
                fs::remove_file(&file).with_context(|| format!("there is no {}", file.display()))
            }
            Self::Guest => guest(site, managers),
            Self::NewVersions(troubled) => deployments::new_versions(site, managers, troubled),
            Self::Stack => deployments::stack(site, managers),
        }
    }

    /// The files that tasks have from then on.
    fn files(&self) -> &'static [File] {
        match self {
            Self::NewVersions(_) => &deployments::UPDATED,
            Self::Stack => &deployments::DEPLOYED,
            _ => &[],
        }
    }
}

/// Waits until a node is ready and, if it is a manager, knows the leader.
fn is_ready(site: Site<'_>, managers: &[String], node: &str) -> Result<()> {
    let manages = site.managers()?.iter().any(|manager| manager == node);
    site.until(&format!("{node} is ready"), LONG, || {
        ensure!(!manages || site.account(node)?.leader.is_some(), "it knows no leader");
        let words = ["node", "ls", "--filter", "status=ready", "--format", "{{.Hostname}}"];
        let ready = site.run_on_any(managers, &words)?;
        ensure!(ready.lines().any(|name| name == node), "ready nodes: {ready:?}");
        Ok(())
    })
}

/// Waits until a node is a Raft voter, or is not, according to `wanted`.
fn votes(site: Site<'_>, managers: &[String], node: &str, wanted: bool) -> Result<()> {
    site.until(&format!("{node} {}", if wanted { "is a voter" } else { "is not a voter" }), LONG, || {
        let printed = site.run_on_any(managers, &["status", "--format", "json"])?;
        let status: serde_json::Value = serde_json::from_str(&printed).context("status is not JSON")?;
        let all = status["Managers"].as_array().cloned().unwrap_or_default();
        let votes = all.iter().any(|manager| manager["Hostname"] == node && manager["Voter"] == true);
        ensure!(votes == wanted, "the managers are {all:?}");
        Ok(())
    })
}

fn guest(site: Site<'_>, managers: &[String]) -> Result<()> {
    let names = site.lab()?.grow(1)?;
    let name = names.first().context("the lab has not grown")?;
    let visited = site.until(&format!("{name} has joined"), LONG, || {
        for manager in managers {
            let token = site.ask(manager, &["join-token", "worker", "-q"])?;
            let meeting_point = format!("{}:2377", site.address(manager)?);
            match site.act(name, &["join", "--token", token.trim(), &meeting_point]) {
                Err(error) if manager == &managers[managers.len() - 1] => return Err(error),
                Err(_) => {}
                Ok(_) => return Ok(()),
            }
        }
        Ok(())
    });
    let visited = visited.and_then(|()| is_ready(site, managers, name));
    let gone = site.act(name, &["leave", "--force"]).map(drop).and_then(|()| {
        site.until(&format!("{name} is removed from the cluster"), LONG, || {
            let known = site.run_on_any(managers, &["node", "ls", "--format", "{{.Hostname}}"])?;
            if known.lines().any(|node| node == name) {
                site.act(&managers[0], &["node", "rm", "--force", name])?;
            }
            Ok(())
        })
    });
    visited.and(gone).and(site.lab()?.shrink(&names))
}
