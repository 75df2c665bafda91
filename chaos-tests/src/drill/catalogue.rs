//! The drills: their names, their promises, and the nodes that they harm.

use anyhow::{Context, Result};

use super::phases::Scene;
use super::{
    Drill, USUAL, clocks, containers, disks, http_updates, joins, machines, operations, overlap, roots,
    stalls, updates, volumes,
};

/// Most drills run on three managers and two workers, with the usual load.
const fn drill(
    name: &'static str,
    promise: &'static str,
    victims: fn(&mut Scene<'_>) -> Result<Vec<String>>,
    act: fn(&mut Scene<'_>) -> Result<()>,
) -> Drill {
    Drill {
        name,
        promise,
        nodes: 5,
        managers: 3,
        disk: None,
        for_clusters: false,
        needs_namespaces: None,
        load: USUAL,
        victims,
        act,
    }
}

impl Drill {
    /// Marks a drill that cannot be carried out on nodes with a kernel of their own.
    const fn needs_namespaces(mut self, why: &'static str) -> Self {
        self.needs_namespaces = Some(why);
        self
    }

    /// Marks a drill that a cluster of real machines can bear.
    const fn for_clusters(mut self) -> Self {
        self.for_clusters = true;
        self
    }
}

/// All drills.
pub const ALL: &[Drill] = &[
    drill(
        "leader-kill",
        "When the leader's daemon is killed, writes succeed again within a second, and no container notices.",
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
        "A leader that stands still is replaced, and when it goes on it answers nothing that is no longer so.",
        the_leader,
        machines::leader_pause,
    ),
    drill(
        "partition-minority",
        "A manager cut off with a worker acknowledges no write, and the others go on.",
        a_minority,
        machines::partition_minority,
    ),
    drill(
        "partition-leader-from-majority",
        "A leader that is cut off acknowledges no write, and the others have a new one within a second.",
        the_leader,
        machines::partition_leader,
    ),
    drill(
        "partition-one-way",
        "A leader that is heard and hears nobody does not keep the cluster from another one.",
        the_leader,
        machines::partition_one_way,
    ),
    drill(
        "packet-loss",
        "Where one packet in twenty is lost, no node is given up and no task moves.",
        nobody,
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
        "A node that is silent for less than a second, again and again, keeps its tasks.",
        a_worker,
        machines::node_flap,
    ),
    Drill {
        nodes: 3,
        load: stalls::LOAD,
        ..drill(
            "random-stalls",
            "After daemons freeze at random for 10 ms to 3 s, every pair of nodes exchanges traffic, and no daemon spins.",
            nobody,
            stalls::random_stalls,
        )
        .needs_namespaces("it signals the daemons to the millisecond")
    },
    drill(
        "mass-failure-brake",
        "When most nodes fall silent at once, the cluster moves nothing, and finds all as it was.",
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
         and without any one manager writes go on.",
        a_manager,
        operations::operations_and_faults,
    )
    .needs_namespaces("it adds a machine, which would take minutes to boot"),
    drill(
        "whole-cluster-power-loss",
        "When all nodes lose power, the cluster takes writes again three seconds after they are on, and has lost none.",
        nobody,
        machines::whole_power_loss,
    ),
    drill(
        "quorum-loss-and-recover",
        "Without a quorum nothing is acknowledged and containers go on; one manager more, and writes do too.",
        two_managers,
        machines::quorum_loss,
    ),
    drill(
        "daemon-crash",
        "A killed daemon finds all its containers again, and none of them notices.",
        nobody,
        machines::daemon_crash,
    ),
    drill(
        "daemon-upgrade",
        "Stopping and starting the daemons one after another, as an upgrade does, stops no container and fails no request.",
        nobody,
        machines::daemon_upgrade,
    ),
    drill(
        "disk-corrupt",
        "A manager whose log was damaged does not speak for it, and the others lose nothing.",
        a_follower,
        disks::disk_corrupt,
    )
    .needs_namespaces("it damages a file on a node's disk"),
    Drill {
        disk: Some(1 << 30),
        ..drill(
            "disk-full",
            "A leader without room on its disk says so and hands over, its containers go on, and so do writes.",
            the_leader,
            disks::disk_full,
        )
        .needs_namespaces("it takes the room on a node's disk")
    },
    drill(
        "disk-slow",
        "A leader whose disk becomes slow hands over within three seconds, and as a follower holds nobody up.",
        the_leader,
        disks::disk_slow,
    ),
    drill(
        "clock-jump",
        "When the clocks of the leader and a worker jump by 45 minutes, nobody is given up and no task moves.",
        the_leader_and_a_worker,
        clocks::clock_jump,
    ),
    drill(
        "certificate-expiry",
        "Certificates are renewed before they end, and when the first ones have ended nobody notices.",
        nobody,
        clocks::certificate_expiry,
    )
    .needs_namespaces("it reads the certificates on the nodes' disks"),
    drill(
        "ca-rotation",
        "Another root certificate takes the place of the old one, and neither a request nor a container notices.",
        the_leader_and_a_worker,
        roots::ca_rotation,
    )
    .needs_namespaces("it reads the certificates on the nodes' disks"),
    drill(
        "join-storm",
        "Eight machines that join at once are ready within five seconds, and nobody else notices.",
        nobody,
        joins::join_storm,
    )
    .needs_namespaces("eight machines more would take minutes to boot"),
    drill(
        "fenced-node-cut",
        "A fenced task ends on a node that is cut off before its replacement begins elsewhere.",
        all_workers,
        containers::fenced_node_cut,
    )
    .needs_namespaces("it takes the time of a container's process to a hundredth of a second"),
    drill(
        "crash-loop",
        "Tasks that fail at once are started again with pauses, and their neighbours do not notice.",
        nobody,
        containers::crash_loop,
    )
    .for_clusters(),
    drill(
        "container-oom",
        "A container that takes more memory than its limit is ended alone, and replaced.",
        nobody,
        containers::container_oom,
    )
    .for_clusters(),
    drill(
        "fork-bomb",
        "A container that starts threads without end gets a limited number, and its neighbours do not notice.",
        nobody,
        containers::fork_bomb,
    )
    .for_clusters(),
    drill(
        "log-flood",
        "A container that writes without end fills no disk, and its neighbours do not notice.",
        nobody,
        containers::log_flood,
    )
    .needs_namespaces("it looks how much a container's log takes of the disk"),
    drill(
        "registry-down",
        "Without a registry, running tasks go on, present images start, and tasks whose image is missing say why.",
        nobody,
        containers::registry_down,
    )
    .for_clusters(),
    Drill {
        load: updates::LOAD,
        ..drill(
            "rolling-update-under-load",
            "An update of ten tasks under 500 requests a second costs none of them, whichever of old and new comes first.",
            nobody,
            updates::undisturbed,
        )
        .needs_namespaces("it asks 500 times a second from within a container")
    },
    Drill {
        load: updates::LOAD,
        ..drill(
            "update-with-node-loss",
            "A node that loses power in the middle of an update costs the connections to its tasks and no others.",
            any_node,
            updates::with_a_loss,
        )
        .needs_namespaces("it asks 500 times a second from within a container")
    },
    Drill {
        load: http_updates::LOAD,
        ..drill(
            "http-update-under-load",
            "Twenty updates under 500 requests a second to a route cost none, while the leader is killed and nodes are upgraded.",
            the_leader,
            http_updates::updates,
        )
    },
    Drill {
        nodes: 4,
        load: volumes::LOAD,
        ..drill(
            "volume-move-under-load",
            "Ten moves of a volume lose no acknowledged row, though the source, the target and the leader are each killed in one.",
            nobody,
            volumes::move_under_load,
        )
    },
];

fn nobody(_: &mut Scene<'_>) -> Result<Vec<String>> {
    Ok(Vec::new())
}

fn the_leader(scene: &mut Scene<'_>) -> Result<Vec<String>> {
    Ok(vec![scene.leader()?])
}

fn all_workers(scene: &mut Scene<'_>) -> Result<Vec<String>> {
    let managers = scene.site.managers()?;
    Ok(scene.site.nodes()?.into_iter().filter(|node| !managers.contains(node)).collect())
}

fn a_worker(scene: &mut Scene<'_>) -> Result<Vec<String>> {
    let mut workers = all_workers(scene)?;
    // A worker that was harmed in an earlier round has no tasks to lose until another one is harmed.
    let busy = scene.busy_nodes();
    if workers.iter().any(|worker| busy.contains(worker)) {
        workers.retain(|worker| busy.contains(worker));
    }
    let chosen = scene.chance(workers.len());
    Ok(vec![
        workers
            .get(chosen)
            .context("the lab has no worker; make one with fewer managers than nodes")?
            .clone(),
    ])
}

fn any_node(scene: &mut Scene<'_>) -> Result<Vec<String>> {
    let nodes = scene.site.nodes()?;
    let chosen = scene.chance(nodes.len());
    Ok(vec![nodes[chosen].clone()])
}

fn any_two(scene: &mut Scene<'_>) -> Result<Vec<String>> {
    let mut nodes = scene.site.nodes()?;
    let mut chosen = Vec::new();
    while chosen.len() < 2 && nodes.len() > 1 {
        chosen.push(nodes.remove(scene.chance(nodes.len())));
    }
    Ok(chosen)
}

fn the_leader_and_a_worker(scene: &mut Scene<'_>) -> Result<Vec<String>> {
    Ok([the_leader(scene)?, a_worker(scene)?].concat())
}

fn a_manager(scene: &mut Scene<'_>) -> Result<Vec<String>> {
    let managers = scene.site.managers()?;
    let chosen = scene.chance(managers.len());
    Ok(vec![managers.get(chosen).context("the lab has no manager")?.clone()])
}

fn followers(scene: &mut Scene<'_>) -> Result<Vec<String>> {
    let leader = scene.leader()?;
    Ok(scene.site.managers()?.into_iter().filter(|node| *node != leader).collect())
}

fn a_follower(scene: &mut Scene<'_>) -> Result<Vec<String>> {
    let followers = followers(scene)?;
    let chosen = scene.chance(followers.len());
    Ok(vec![followers.get(chosen).context("there is one manager only")?.clone()])
}

fn a_minority(scene: &mut Scene<'_>) -> Result<Vec<String>> {
    Ok([a_follower(scene)?, a_worker(scene)?].concat())
}

/// The leader and another manager: one is left.
fn two_managers(scene: &mut Scene<'_>) -> Result<Vec<String>> {
    Ok([the_leader(scene)?, a_follower(scene)?].concat())
}

/// More nodes than may fail at once.
fn most_nodes(scene: &mut Scene<'_>) -> Result<Vec<String>> {
    Ok([a_follower(scene)?, all_workers(scene)?].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_one_each_and_promises_are_sentences() {
        for (number, drill) in ALL.iter().enumerate() {
            assert!(drill.promise.ends_with('.'), "{}", drill.name);
            assert!(ALL[number + 1..].iter().all(|other| other.name != drill.name), "{}", drill.name);
            assert!(drill.managers <= drill.nodes);
        }
    }
}
