//! The drill catalog: each drill's name, guarantee and target nodes.

use anyhow::{Context, Result};

use super::phases::DrillContext;
use super::{
    DEFAULT_LOAD, Drill, backups, clocks, containers, disks, http_updates, joins, machines, managers,
    operations, overlap, releases, roots, stalls, updates, volumes,
};

/// Most drills run on three managers and two workers, with the default load.
const fn drill(
    name: &'static str,
    promise: &'static str,
    victims: fn(&mut DrillContext<'_>) -> Result<Vec<String>>,
    inject: fn(&mut DrillContext<'_>) -> Result<()>,
) -> Drill {
    Drill {
        name,
        promise,
        nodes: 5,
        managers: 3,
        disk: None,
        for_clusters: false,
        needs_namespaces: None,
        destroys_lab: false,
        check_programs: || Ok(()),
        load: DEFAULT_LOAD,
        victims,
        inject,
    }
}

impl Drill {
    /// Marks a drill that cannot run on VM nodes.
    const fn needs_namespaces(mut self, reason: &'static str) -> Self {
        self.needs_namespaces = Some(reason);
        self
    }

    /// Marks a drill that is safe to run on a real cluster.
    const fn for_clusters(mut self) -> Self {
        self.for_clusters = true;
        self
    }
}

/// All drills.
pub const ALL: &[Drill] = &[
    drill(
        "leader-kill",
        "When the leader's daemon is killed, writes succeed again within a second, and containers are unaffected.",
        the_leader,
        machines::leader_kill,
    ),
    drill(
        "leader-and-worker-power-off",
        "When the leader and a worker lose power at once, their tasks run elsewhere within four seconds.",
        the_leader_and_a_worker,
        machines::leader_and_worker_power_off,
    ),
    drill(
        "leader-pause",
        "A frozen leader is replaced, and serves no stale reads when it resumes.",
        the_leader,
        machines::leader_pause,
    ),
    drill(
        "partition-minority",
        "A manager partitioned off with a worker acknowledges no writes, and the majority keeps working.",
        a_minority,
        machines::partition_minority,
    ),
    drill(
        "partition-leader-from-majority",
        "A partitioned leader acknowledges no writes, and the majority elects a new leader within a second.",
        the_leader,
        machines::partition_leader,
    ),
    drill(
        "partition-one-way",
        "A leader that can send but not receive does not prevent the election of a new leader.",
        the_leader,
        machines::partition_one_way,
    ),
    drill(
        "packet-loss",
        "With 5% packet loss, no node is marked down and no task is rescheduled.",
        no_nodes,
        machines::packet_loss,
    ),
    drill(
        "worker-power-off",
        "When a worker loses power, its tasks run elsewhere within three seconds.",
        a_worker,
        machines::power_off,
    ),
    drill(
        "node-flap",
        "A node that is repeatedly unreachable for less than a second keeps its tasks.",
        a_worker,
        machines::node_flap,
    ),
    Drill {
        nodes: 3,
        load: stalls::LOAD,
        ..drill(
            "random-stalls",
            "After daemons freeze at random for 10 ms to 3 s, every pair of nodes exchanges traffic, and no daemon spins.",
            no_nodes,
            stalls::random_stalls,
        )
        .needs_namespaces("it signals the daemons with millisecond precision")
    },
    drill(
        "mass-failure-brake",
        "When most nodes become unreachable at once, no task is rescheduled, and the cluster recovers unchanged.",
        most_nodes,
        machines::mass_failure,
    ),
    drill(
        "overlapping-faults",
        "With any faults on two nodes at once, no acknowledged write is lost, and the cluster recovers afterwards.",
        any_two,
        overlap::overlapping_faults,
    ),
    drill(
        "operations-and-faults",
        "After rotations, restarts, drains, joins and deployments, with faults among them, each container has its files, \
         and writes survive the loss of any one manager.",
        a_manager,
        operations::operations_and_faults,
    )
    .needs_namespaces("it adds a machine, which would take minutes to boot"),
    drill(
        "whole-cluster-power-loss",
        "When all nodes lose power, writes resume within three seconds of power-on, and none is lost.",
        no_nodes,
        machines::whole_power_loss,
    ),
    drill(
        "quorum-loss-and-recover",
        "Without a quorum, no write is acknowledged and containers keep running; writes resume with the quorum.",
        two_managers,
        machines::quorum_loss,
    ),
    drill(
        "daemon-crash",
        "A killed daemon reattaches to all of its containers without disrupting them.",
        no_nodes,
        machines::daemon_crash,
    ),
    drill(
        "daemon-upgrade",
        "Stopping and starting the daemons one after another, as an upgrade does, stops no container and fails no request.",
        no_nodes,
        machines::daemon_upgrade,
    ),
    drill(
        "disk-corrupt",
        "A manager with a corrupt log does not serve from it, and the other managers lose no data.",
        a_follower,
        disks::disk_corrupt,
    )
    .needs_namespaces("it corrupts a file on a node's disk"),
    drill(
        "manager-revert",
        "A manager whose disk is reverted to a snapshot votes again within ten seconds, and no acknowledged write is lost.",
        two_managers,
        managers::manager_revert,
    )
    .needs_namespaces("it replaces files on a node's disk"),
    Drill {
        nodes: 3,
        load: managers::DISTANT_LOAD,
        ..drill(
            "distant-managers",
            "Managers that are 180 ms apart, with 1% packet loss, have at most two elections in five minutes, and no write fails.",
            no_nodes,
            managers::distant_managers,
        )
    },
    Drill {
        disk: Some(1 << 30),
        ..drill(
            "disk-full",
            "A leader with a full disk reports it and transfers leadership; its containers keep running and writes continue.",
            the_leader,
            disks::disk_full,
        )
        .needs_namespaces("it fills a node's disk")
    },
    drill(
        "disk-slow",
        "A leader with a slow disk transfers leadership within three seconds, and does not delay writes as a follower.",
        the_leader,
        disks::disk_slow,
    ),
    drill(
        "clock-jump",
        "When the clocks of the leader and a worker jump by 45 minutes, no node is marked down and no task moves.",
        the_leader_and_a_worker,
        clocks::clock_jump,
    ),
    drill(
        "certificate-expiry",
        "Certificates are renewed before they expire, and the expiry of the old ones causes no disruption.",
        no_nodes,
        clocks::certificate_expiry,
    )
    .needs_namespaces("it reads the certificates on the nodes' disks"),
    drill(
        "ca-rotation",
        "Rotating the root certificate disrupts no request and no container.",
        the_leader_and_a_worker,
        roots::ca_rotation,
    )
    .needs_namespaces("it reads the certificates on the nodes' disks"),
    drill(
        "join-storm",
        "Eight nodes that join at once are ready within five seconds, without disrupting the cluster.",
        no_nodes,
        joins::join_storm,
    )
    .needs_namespaces("eight more VMs would take minutes to boot"),
    drill(
        "fenced-node-cut",
        "A fenced task on a partitioned node stops before its replacement starts elsewhere.",
        all_workers,
        containers::fenced_node_cut,
    )
    .needs_namespaces("it times a container's process to within 10 ms"),
    drill(
        "crash-loop",
        "Crash-looping tasks are restarted with backoff, without affecting other tasks.",
        no_nodes,
        containers::crash_loop,
    )
    .for_clusters(),
    drill(
        "container-oom",
        "A container that exceeds its memory limit is killed and replaced, without affecting other containers.",
        no_nodes,
        containers::container_oom,
    )
    .for_clusters(),
    drill(
        "fork-bomb",
        "A fork bomb is stopped by the PID limit, without affecting other containers.",
        no_nodes,
        containers::fork_bomb,
    )
    .for_clusters(),
    drill(
        "log-flood",
        "A container that floods its log does not fill the disk or affect other containers.",
        no_nodes,
        containers::log_flood,
    )
    .needs_namespaces("it measures the disk usage of a container's log"),
    drill(
        "registry-down",
        "With the registry down, tasks keep running, local images start, and tasks with a missing image report why.",
        no_nodes,
        containers::registry_down,
    )
    .for_clusters(),
    Drill {
        load: updates::LOAD,
        ..drill(
            "rolling-update-under-load",
            "An update of ten tasks under 500 requests per second drops no request, with start-first or stop-first order.",
            no_nodes,
            updates::without_faults,
        )
        .needs_namespaces("it sends 500 requests per second from inside a container")
    },
    Drill {
        load: updates::LOAD,
        ..drill(
            "update-with-node-loss",
            "When a node loses power during an update, only the connections to its own tasks fail.",
            any_node,
            updates::with_node_loss,
        )
        .needs_namespaces("it sends 500 requests per second from inside a container")
    },
    Drill {
        load: http_updates::LOAD,
        ..drill(
            "http-update-under-load",
            "Twenty updates at 500 requests per second to a route drop none, while the leader is killed and nodes are upgraded.",
            the_leader,
            http_updates::updates,
        )
    },
    Drill {
        nodes: 3,
        load: releases::LOAD,
        check_programs: releases::check_programs,
        ..drill(
            "bad-release",
            "A pushed commit that returns errors is rolled back and the service scales up, while the load triples and the leader is killed.",
            the_leader,
            releases::bad_release,
        )
        .needs_namespaces("it serves a git repository in the lab's network")
    },
    Drill {
        nodes: 4,
        load: volumes::LOAD,
        ..drill(
            "volume-move-under-load",
            "Ten volume moves lose no acknowledged row, even though the source, the target and the leader are each killed once.",
            no_nodes,
            volumes::move_under_load,
        )
    },
    Drill {
        nodes: 3,
        destroys_lab: true,
        check_programs: backups::check_programs,
        ..drill(
            "lose-everything",
            "After all nodes are destroyed, backups in S3 and on a NAS each bring PostgreSQL back on new ones, with every row from before the last backup.",
            no_nodes,
            backups::lose_everything,
        )
    },
];

fn no_nodes(_: &mut DrillContext<'_>) -> Result<Vec<String>> {
    Ok(Vec::new())
}

fn the_leader(ctx: &mut DrillContext<'_>) -> Result<Vec<String>> {
    Ok(vec![ctx.leader()?])
}

fn all_workers(ctx: &mut DrillContext<'_>) -> Result<Vec<String>> {
    let managers = ctx.cluster.managers()?;
    Ok(ctx.cluster.nodes()?.into_iter().filter(|node| !managers.contains(node)).collect())
}

fn a_worker(ctx: &mut DrillContext<'_>) -> Result<Vec<String>> {
    let mut workers = all_workers(ctx)?;
    // A worker that failed in an earlier round has no tasks to lose until another one fails.
    let busy = ctx.busy_nodes();
    if workers.iter().any(|worker| busy.contains(worker)) {
        workers.retain(|worker| busy.contains(worker));
    }
    let chosen = ctx.random_below(workers.len());
    Ok(vec![
        workers
            .get(chosen)
            .context("the lab has no worker; create one with fewer managers than nodes")?
            .clone(),
    ])
}

fn any_node(ctx: &mut DrillContext<'_>) -> Result<Vec<String>> {
    let nodes = ctx.cluster.nodes()?;
    let chosen = ctx.random_below(nodes.len());
    Ok(vec![nodes[chosen].clone()])
}

fn any_two(ctx: &mut DrillContext<'_>) -> Result<Vec<String>> {
    let mut nodes = ctx.cluster.nodes()?;
    let mut chosen = Vec::new();
    while chosen.len() < 2 && nodes.len() > 1 {
        chosen.push(nodes.remove(ctx.random_below(nodes.len())));
    }
    Ok(chosen)
}

fn the_leader_and_a_worker(ctx: &mut DrillContext<'_>) -> Result<Vec<String>> {
    Ok([the_leader(ctx)?, a_worker(ctx)?].concat())
}

fn a_manager(ctx: &mut DrillContext<'_>) -> Result<Vec<String>> {
    let managers = ctx.cluster.managers()?;
    let chosen = ctx.random_below(managers.len());
    Ok(vec![managers.get(chosen).context("the lab has no manager")?.clone()])
}

fn followers(ctx: &mut DrillContext<'_>) -> Result<Vec<String>> {
    let leader = ctx.leader()?;
    Ok(ctx.cluster.managers()?.into_iter().filter(|node| *node != leader).collect())
}

fn a_follower(ctx: &mut DrillContext<'_>) -> Result<Vec<String>> {
    let followers = followers(ctx)?;
    let chosen = ctx.random_below(followers.len());
    Ok(vec![followers.get(chosen).context("the lab has only one manager")?.clone()])
}

fn a_minority(ctx: &mut DrillContext<'_>) -> Result<Vec<String>> {
    Ok([a_follower(ctx)?, a_worker(ctx)?].concat())
}

/// The leader and another manager: one is left.
fn two_managers(ctx: &mut DrillContext<'_>) -> Result<Vec<String>> {
    Ok([the_leader(ctx)?, a_follower(ctx)?].concat())
}

/// More nodes than may fail at once.
fn most_nodes(ctx: &mut DrillContext<'_>) -> Result<Vec<String>> {
    Ok([a_follower(ctx)?, all_workers(ctx)?].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_guarantees_are_sentences() {
        for (number, drill) in ALL.iter().enumerate() {
            assert!(drill.promise.ends_with('.'), "{}", drill.name);
            assert!(ALL[number + 1..].iter().all(|other| other.name != drill.name), "{}", drill.name);
            assert!(drill.managers <= drill.nodes);
        }
    }
}
