//! Runs routine operations in sequence while one manager fails repeatedly. Once all have completed, each container
//! must have its secrets and configs. Then that manager is powered off, and writes must continue.

use std::fs;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::cluster::TestCluster;
use super::deployments::{self, File};
use super::machines::WAIT_TIMEOUT;
use super::overlap::Fault;
use super::phases::DrillContext;

/// How many operations come one after the other.
const OPERATIONS: usize = 5;
/// The faults injected into the manager during an operation. Each can be repaired independently.
const FAULTS: [Fault; 4] = [Fault::DaemonKilled, Fault::PowerOff, Fault::Freeze, Fault::Partition];

/// A routine cluster operation.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Operation {
    /// The root certificate is rotated.
    Rotate,
    /// The daemons of these nodes are stopped and started, as an upgrade does.
    Restart(Vec<String>),
    /// A worker becomes a manager, and a worker again.
    PromoteTemporarily(String),
    /// A manager becomes a worker, and a manager again.
    DemoteTemporarily(String),
    /// A node is drained, power-cycled and made active again.
    Maintenance(String),
    Backup,
    /// A machine joins, and leaves.
    JoinAndLeave,
    /// A config and a secret get new versions, in tasks that do not run on this node.
    NewVersions(String),
    /// A stack is deployed, changed and rolled back.
    Stack,
    /// The cron job is suspended, updated, run and resumed.
    Cron,
}

impl std::fmt::Display for Operation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Rotate => f.write_str("the root certificate is rotated"),
            Self::Restart(nodes) => write!(f, "the daemons of {} are restarted", nodes.join(", ")),
            Self::PromoteTemporarily(node) => write!(f, "{node} is temporarily promoted"),
            Self::DemoteTemporarily(node) => write!(f, "{node} is temporarily demoted"),
            Self::Maintenance(node) => write!(f, "{node} is drained, switched off and on, and activated"),
            Self::Backup => f.write_str("a backup is made"),
            Self::JoinAndLeave => f.write_str("a machine joins and leaves"),
            Self::NewVersions(_) => f.write_str("a config and a secret get new versions"),
            Self::Stack => f.write_str("a stack is deployed, changed and rolled back"),
            Self::Cron => f.write_str("a cron job is suspended, updated, run and resumed"),
        }
    }
}

/// Runs five operations interleaved with faults, and then powers off a manager.
pub fn operations_and_faults(ctx: &mut DrillContext<'_>) -> Result<()> {
    let cluster = ctx.cluster;
    let managers = ctx.query_managers.clone();
    // An earlier failed drill may have left resources in this lab.
    deployments::clear(cluster, &managers).context("before the operations")?;
    let result = run_operations(ctx);
    if result.is_err() {
        // The original error is more useful than a cleanup error.
        let _ = deployments::clear(cluster, &managers);
    }
    result
}

fn run_operations(ctx: &mut DrillContext<'_>) -> Result<()> {
    let cluster = ctx.cluster;
    let victim = ctx.victims[0].clone();
    let mut remaining = choose_operations(ctx, &victim)?;
    let mut files = Vec::<File>::new();
    deployments::create_cron_job(cluster, &ctx.query_managers)?;
    let started_at = ctx.now();
    while let Some(operation) = remaining.pop() {
        let fault = (ctx.random_below(2) == 0).then(|| FAULTS[ctx.random_below(FAULTS.len())]);
        let before = Duration::from_millis(ctx.random_below(1_500) as u64);
        let duration = Duration::from_millis(500 + ctx.random_below(3_000) as u64);
        let managers = ctx.query_managers.clone();
        ctx.record_fault(&operation.to_string());
        thread::scope(|scope| {
            let done = scope.spawn(|| operation.execute(cluster, &managers));
            let fault_result = match fault {
                Some(fault) => {
                    thread::sleep(before);
                    ctx.record_fault(&format!("{victim} {}", fault.message()));
                    let injected = fault.inject(ctx, &victim);
                    thread::sleep(duration);
                    ctx.note(&format!("{victim} has recovered"));
                    injected.and_then(|()| undo(fault, cluster, &victim))
                }
                None => Ok(()),
            };
            let done = done.join().map_err(|_| anyhow::anyhow!("the operation has panicked"))?;
            fault_result.and(done)
        })
        .with_context(|| operation.to_string())?;
        cluster.wait_until_healthy(WAIT_TIMEOUT).with_context(|| format!("after this: {operation}"))?;
        files.extend(operation.files());
    }
    let elapsed = ctx.now() - started_at;
    ctx.measure("operations_done_after", elapsed.as_secs_f64() * 1e3, "ms", None, None);
    let managers = ctx.query_managers.clone();
    deployments::verify_payloads(cluster, &managers, &files).context("after all operations")?;
    deployments::verify_cron_job(cluster, &managers)?;
    ctx.wait_for_successes(10)?;

    let since = ctx.record_fault(&format!("{victim} loses power"));
    cluster.lab()?.kill(&victim)?;
    ctx.measure_write_outage(since, 1_000.0, 10_000.0)?;
    deployments::clear(cluster, &managers)?;
    deployments::verify_payloads(cluster, &managers, &[]).context("after the removal of all tasks with files")
}

/// Chooses the operations, last one first: a root rotation, restarts, one that involves secrets and configs, and
/// others chosen by the seed, in random order.
fn choose_operations(ctx: &mut DrillContext<'_>, victim: &str) -> Result<Vec<Operation>> {
    let nodes = ctx.cluster.nodes()?;
    let managers = ctx.cluster.managers()?;
    let without_victim =
        |of: &[String]| of.iter().filter(|node| *node != victim).cloned().collect::<Vec<_>>();
    let workers: Vec<String> = nodes.iter().filter(|node| !managers.contains(node)).cloned().collect();
    // The first unaffected node is the source of the requests.
    let mut drainable = without_victim(&nodes);
    drainable.retain(|node| *node != ctx.unaffected[0]);
    let mut one_of = |candidates: Vec<String>| {
        let chosen = ctx.random_below(candidates.len());
        candidates.get(chosen).cloned().context("the lab has too few nodes")
    };
    let mut extra_operations = vec![
        Operation::PromoteTemporarily(one_of(workers)?),
        Operation::DemoteTemporarily(one_of(without_victim(&managers))?),
        Operation::Maintenance(one_of(drainable)?),
        Operation::Backup,
        Operation::Cron,
        Operation::JoinAndLeave,
        Operation::Rotate,
    ];
    let mut chosen = vec![Operation::Rotate];
    // Restart some managers, but rarely all, so that long-lived in-memory state is tested too.
    let mut restarted = without_victim(&nodes);
    restarted.retain(|_| ctx.random_below(2) == 0);
    if restarted.is_empty() {
        restarted.extend(without_victim(&managers).pop());
    }
    chosen.push(Operation::Restart(restarted));
    chosen.push(match ctx.random_below(2) {
        0 => Operation::NewVersions(victim.to_owned()),
        _ => Operation::Stack,
    });
    while chosen.len() < OPERATIONS {
        chosen.push(extra_operations.remove(ctx.random_below(extra_operations.len())));
    }
    for last in (1..chosen.len()).rev() {
        chosen.swap(last, ctx.random_below(last + 1));
    }
    Ok(chosen)
}

/// Repairs the fault on one node only, because others may be in the middle of an intentional restart.
fn undo(fault: Fault, cluster: TestCluster<'_>, node: &str) -> Result<()> {
    let lab = cluster.lab()?;
    match fault {
        Fault::DaemonKilled => lab.daemon_start(node),
        Fault::PowerOff => lab.start(node),
        Fault::Freeze => lab.resume(node),
        _ => lab.heal(),
    }
}

impl Operation {
    /// Runs the operation through the CLI, and returns once the commands report completion. Requests that are
    /// rejected because there is no leader are retried.
    fn execute(&self, cluster: TestCluster<'_>, managers: &[String]) -> Result<()> {
        let retry = |args: &[&str]| {
            let mut rotation = managers.iter().cycle();
            cluster.wait_until(&format!("`rswarm {}` succeeds", args.join(" ")), WAIT_TIMEOUT, || {
                cluster.execute(rotation.next().context("there is no manager")?, args).map(drop)
            })
        };
        match self {
            Self::Rotate => retry(&["ca", "--rotate", "--quiet", "--timeout", "60s"]),
            Self::Restart(nodes) => nodes.iter().try_for_each(|node| {
                cluster.lab()?.daemon_stop(node)?;
                cluster.lab()?.daemon_start(node)?;
                wait_until_ready(cluster, managers, node)
            }),
            Self::PromoteTemporarily(node) => {
                retry(&["node", "promote", node])?;
                wait_for_voter_status(cluster, managers, node, true)?;
                retry(&["node", "demote", node])?;
                wait_for_voter_status(cluster, managers, node, false)
            }
            Self::DemoteTemporarily(node) => {
                retry(&["node", "demote", node])?;
                wait_for_voter_status(cluster, managers, node, false)?;
                retry(&["node", "promote", node])?;
                wait_for_voter_status(cluster, managers, node, true)
            }
            Self::Maintenance(node) => {
                retry(&["node", "update", "--availability", "drain", node])?;
                cluster.wait_until(&format!("{node} is drained"), WAIT_TIMEOUT, || {
                    let args = ["node", "ps", node, "--filter", "desired-state=running", "-q"];
                    let remaining = cluster.run_on_any(managers, &args)?;
                    ensure!(
                        remaining.trim().is_empty(),
                        "the node still has {} tasks",
                        remaining.lines().count()
                    );
                    Ok(())
                })?;
                cluster.lab()?.reset(node)?;
                wait_until_ready(cluster, managers, node)?;
                retry(&["node", "update", "--availability", "active", node])
            }
            Self::Backup => {
                let file = cluster.lab()?.directory().join("drill.backup");
                retry(&["backup", "--output", file.to_str().context("the lab's path is not valid UTF-8")?])?;
                fs::remove_file(&file).with_context(|| format!("there is no {}", file.display()))
            }
            Self::JoinAndLeave => join_and_leave(cluster, managers),
            Self::NewVersions(faulty_node) => {
                deployments::update_config_and_secret(cluster, managers, faulty_node)
            }
            Self::Stack => deployments::deploy_and_roll_back(cluster, managers),
            Self::Cron => deployments::operate_cron_job(cluster, managers),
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
fn wait_until_ready(cluster: TestCluster<'_>, managers: &[String], node: &str) -> Result<()> {
    let is_manager = cluster.managers()?.iter().any(|manager| manager == node);
    cluster.wait_until(&format!("{node} is ready"), WAIT_TIMEOUT, || {
        ensure!(!is_manager || cluster.manager_view(node)?.leader.is_some(), "the manager has no leader");
        let args = ["node", "ls", "--filter", "status=ready", "--format", "{{.Hostname}}"];
        let ready = cluster.run_on_any(managers, &args)?;
        ensure!(ready.lines().any(|name| name == node), "ready nodes: {ready:?}");
        Ok(())
    })
}

/// Waits until a node is a Raft voter, or is not, according to `should_vote`.
fn wait_for_voter_status(
    cluster: TestCluster<'_>,
    managers: &[String],
    node: &str,
    should_vote: bool,
) -> Result<()> {
    cluster.wait_until(
        &format!("{node} {}", if should_vote { "is a voter" } else { "is not a voter" }),
        WAIT_TIMEOUT,
        || {
            let stdout = cluster.run_on_any(managers, &["status", "--format", "json"])?;
            let status: serde_json::Value = serde_json::from_str(&stdout).context("status is not JSON")?;
            let members = status["Managers"].as_array().cloned().unwrap_or_default();
            let is_voter =
                members.iter().any(|manager| manager["Hostname"] == node && manager["Voter"] == true);
            ensure!(is_voter == should_vote, "the managers are {members:?}");
            Ok(())
        },
    )
}

fn join_and_leave(cluster: TestCluster<'_>, managers: &[String]) -> Result<()> {
    let names = cluster.lab()?.grow(1)?;
    let name = names.first().context("no node was added to the lab")?;
    let joined = cluster.wait_until(&format!("{name} has joined"), WAIT_TIMEOUT, || {
        for manager in managers {
            let token = cluster.query(manager, &["join-token", "worker", "-q"])?;
            let manager_address = format!("{}:2377", cluster.address(manager)?);
            match cluster.execute(name, &["join", "--token", token.trim(), &manager_address]) {
                Err(error) if manager == &managers[managers.len() - 1] => return Err(error),
                Err(_) => {}
                Ok(_) => return Ok(()),
            }
        }
        Ok(())
    });
    let joined = joined.and_then(|()| wait_until_ready(cluster, managers, name));
    let removal = cluster.execute(name, &["leave", "--force"]).map(drop).and_then(|()| {
        cluster.wait_until(&format!("{name} is removed from the cluster"), WAIT_TIMEOUT, || {
            let hostnames = cluster.run_on_any(managers, &["node", "ls", "--format", "{{.Hostname}}"])?;
            if hostnames.lines().any(|node| node == name) {
                cluster.execute(&managers[0], &["node", "rm", "--force", name])?;
            }
            Ok(())
        })
    });
    joined.and(removal).and(cluster.lab()?.shrink(&names))
}
