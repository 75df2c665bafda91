//! The status of this node and its cluster, from local information only.

use super::quorum::{self, Voter};
use super::{local_tasks, problems, rotation};
use crate::member::{FORCE_LEAVE_HINT, Member};
use crate::membership::{Daemon, Membership};
use rswarm_base::clock;
use rswarm_base::doctor::cgroups;
use rswarm_containers::wall_clock;
use rswarm_control::model::{Availability, NodeStatus, Role};
use rswarm_control::report::problems::Kind;
use rswarm_control::rules::access::{Caller, View};
use rswarm_control::rules::membership::{RaftMember, vote_problems};
use rswarm_control::state::State;
use rswarm_control::time::Timestamp;
use rswarm_control::{reconcile::convergence, reconcile::liveness, report::drain, report::headroom};
use rswarm_manager::Manager;
use rswarm_manager::cluster::FREE_DISK_HINT;
use rswarm_manager::{leader_hint, log_identity};
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A manager that has been unresponsive for this long is reported as missing.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(3);

fn unix_millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

fn unix_millis_ago(time: Duration) -> u64 {
    unix_millis(wall_clock::now()).saturating_sub(time.as_millis() as u64)
}

/// Handles `rswarm status`. A `brief` response omits problems and headroom, which are slow to compute in a large
/// cluster.
pub(super) fn status(daemon: &Daemon, caller: &Caller, request: pb::StatusRequest) -> pb::StatusResponse {
    let pb::StatusRequest { brief, without_headroom } = request;
    let mut response = pb::StatusResponse {
        hostname: rswarm_base::machine::hostname(),
        version: env!("CARGO_PKG_VERSION").into(),
        commit: rswarm_proto::build_commit::get().into(),
        started_at_ms: unix_millis(daemon.started_at),
        state_dir: daemon.host_services.config.state_dir.display().to_string(),
        level_max: rswarm_base::machine::max_feature_level(),
        missing_controllers: cgroups::missing_controllers(&daemon.host_services.executor)
            .into_iter()
            .map(Into::into)
            .collect(),
        ..Default::default()
    };
    let member = match daemon.membership() {
        Membership::Inactive => {
            response.state = pb::status_response::State::Inactive.into();
            return response;
        }
        Membership::Locked => {
            response.state = pb::status_response::State::Error.into();
            response.locked = true;
            response.error = "this manager is locked: run `rswarm unlock` on it".into();
            response.problems.push("this manager is locked, so it does not vote and counts as down".into());
            response
                .remedies
                .push("run `rswarm unlock`; `rswarm unlock-key` on another manager prints the key".into());
            return response;
        }
        Membership::Failed(why) => {
            response.state = pb::status_response::State::Error.into();
            response.problems.push(why.clone());
            response.error = why;
            return response;
        }
        Membership::Active(member) => member,
    };
    let identity = member.identity();
    response.state = pb::status_response::State::Active.into();
    response.node_id = identity.node;
    response.cluster_id = identity.cluster;
    response.addr = identity.advertise_addr;
    response.epoch = rswarm_raft::ClusterEpoch(identity.epoch).number();
    response.role = pb::Role::Worker.into();
    response.clock_offset_ms = clock::offset_ms();
    if let Some(denial) = member.denial() {
        response.state = pb::status_response::State::Error.into();
        response.problems.push(denial.message.clone());
        response.remedies.push(denial.fix.clone());
        response.error = denial.to_string();
    }
    if let Some(lost) = member.log_loss_reason().filter(|_| member.denial().is_none()) {
        response.problems.push(format!(
            "this manager has lost its Raft log ({lost}) and does not vote; it will be restored from the other \
            managers as soon as they have a leader"
        ));
        let last_resort = if log_identity::is_reverted(&daemon.host_services.config.state_dir) {
            "run it here to continue with the earlier state".into()
        } else {
            format!("the cluster state is lost, and {FORCE_LEAVE_HINT}")
        };
        response.remedies.push(format!(
            "if there are other managers, bring more than half of them online, or else run `rswarm init \
            --force-new-cluster` on one that is intact; if there are none, {last_resort}"
        ));
    }
    let manager = member.manager();
    match &manager {
        Some(manager) => {
            let state = manager.cluster().state();
            response.level = state.feature_level();
            fill_manager_status(&member, manager, caller, &mut response, daemon.started_at);
            if !brief && !without_headroom {
                // Compute headroom from the full state and filter afterward, because the tasks of all namespaces
                // compete for the nodes.
                let mut headroom =
                    headroom::compute_headroom(&state, clock::cluster_time_after(state.cluster_time()));
                headroom.intolerable_losses.retain_mut(|loss| {
                    loss.shortfalls.retain(|shortfall| caller.sees(&shortfall.name));
                    !loss.shortfalls.is_empty()
                });
                if !caller.sees_everything() {
                    headroom.pinned_tasks =
                        headroom::count_pinned_tasks(&manager.cluster().view_for(state, caller));
                }
                response.spare = Some((&headroom).into());
            }
            if response.quorum {
                mark_lagging_managers(&member, &mut response);
            }
        }
        None => fill_worker_status(&member, &mut response),
    }
    if brief {
        return response;
    }
    if !response.quorum {
        let tasks = local_tasks::summarize_local_tasks(&member, caller);
        response.problems.extend(local_tasks::stopped_tasks_problem(&tasks));
        response.local_tasks = Some(tasks);
    }
    let state = manager.map(|manager| manager.cluster().view_for(manager.cluster().state(), caller));
    let leaderless = Some(Timestamp(response.leaderless_since_ms)).filter(|since| since.0 != 0);
    problems::add_to_status(
        &problems::collect_problems(&member, caller, state.as_ref(), &response.problems, leaderless),
        &mut response,
    );
    // Repeat the host problems as plain messages, because 0.1.0 clients do not show `problem_details`.
    let host_problems =
        response.problem_details.iter().filter(|problem| Kind::of(&problem.kind) >= Some(Kind::Disk));
    let host_problems = host_problems.map(|problem| match problem.name.as_str() {
        "" => problem.message.clone(),
        name => format!("node {name}: {}", problem.message),
    });
    response.problems.extend(host_problems.collect::<Vec<_>>());
    if let Some(state) = state {
        node_problems(&state, &mut response);
        task_problems(&state, &mut response);
    }
    response
}

/// Counts the problems that [`status`] shows on a manager that has a leader. `state` is the caller's view.
pub(super) fn count_problems(
    member: &Member,
    manager: &Manager,
    caller: &Caller,
    state: &View,
) -> pb::CountProblemsResponse {
    let mut response = pb::StatusResponse::default();
    fill_manager_status(member, manager, caller, &mut response, SystemTime::now());
    mark_lagging_managers(member, &mut response);
    let problems = problems::collect_problems(member, caller, Some(state), &response.problems, None);
    problems::add_to_status(&problems, &mut response);
    pb::CountProblemsResponse { counts: response.problem_counts }
}

/// The membership problems that a leader sees: managers that lag, or whose disks are full.
pub(super) fn replication_problems(member: &Member, manager: &Manager) -> Vec<String> {
    let state = manager.cluster().state();
    let mut response = pb::StatusResponse::default();
    disk_problems(manager, &state, &mut response);
    let ready = state.nodes().filter(|node| node.role == Role::Manager && node.status == NodeStatus::Ready);
    response.managers.extend(ready.map(|node| pb::ManagerStatus {
        node_id: node.id.to_string(),
        hostname: node.hostname.clone(),
        reachable: true,
        ..Default::default()
    }));
    mark_lagging_managers(member, &mut response);
    response.problems
}

/// The status of a worker: the known managers, and whether they respond.
fn fill_worker_status(member: &Member, response: &mut pb::StatusResponse) {
    let stale_for = member.agent().time_since_contact();
    response.leader_id = member.agent().leader().map(|leader| leader.node).unwrap_or_default();
    response.quorum = stale_for.is_some_and(|stale_for| stale_for < UNRESPONSIVE_AFTER);
    let managers = member.agent().managers();
    response.managers = managers
        .iter()
        .map(|manager| {
            let missing = member.agent().unreachable_for(&manager.node).filter(|_| !response.quorum);
            pb::ManagerStatus {
                leader: manager.node == response.leader_id,
                node_id: manager.node.clone(),
                addr: manager.addr.clone(),
                voter: true,
                reachable: missing.is_none(),
                missing_since_ms: missing.map_or(0, unix_millis_ago),
                ..Default::default()
            }
        })
        .collect();
    if response.quorum || !response.error.is_empty() {
        return;
    }
    response.leaderless_since_ms = stale_for.map_or(response.started_at_ms, unix_millis_ago);
    let voters: Vec<Voter> = managers
        .into_iter()
        .map(|manager| Voter {
            unresponsive_for: member.agent().unreachable_for(&manager.node),
            name: manager.addr.clone(),
            addr: manager.addr,
        })
        .collect();
    if let Some(reason) = member.agent().rejection_reason() {
        response.problems.push(format!("a manager rejects this node: {reason}"));
        return;
    }
    let advice = quorum::lost_contact_advice(&voters, stale_for);
    response.problems.extend(advice.problems);
    response.remedies.extend(advice.remedies);
}

/// Marks managers that accept no log entries as unreachable, even if they respond to other calls.
fn mark_lagging_managers(member: &Member, response: &mut pb::StatusResponse) {
    for manager in &mut response.managers {
        let Some(since) = member.agent().lagging_since(&manager.node_id) else { continue };
        if manager.reachable {
            let seconds = unix_millis(wall_clock::now()).saturating_sub(since) / 1000;
            response.problems.push(format!(
                "manager {} is not replicating: it has accepted no Raft log entries for {seconds} s",
                manager.hostname
            ));
            response.remedies.push(format!(
                "check `rswarm status` and the daemon log on {0}; `rswarm network doctor {0}` checks the network path \
                to it",
                manager.hostname
            ));
        }
        manager.reachable = false;
        manager.missing_since_ms = since;
    }
}

fn fill_manager_status(
    member: &Member,
    manager: &Manager,
    caller: &Caller,
    response: &mut pb::StatusResponse,
    started_at: SystemTime,
) {
    let raft = manager.cluster().log().status();
    let state = match leader_hint(&raft) {
        Some(_) => manager.cluster().state(),
        None => local_tasks::with_local_reports(manager.cluster().state(), member),
    };
    // A caller who sees all namespaces needs no filtered view, because the status contains no value that the view would
    // mask.
    let view = (!caller.sees_everything()).then(|| manager.cluster().view_for(state.clone(), caller));
    let state = view.as_deref().unwrap_or(&state);
    // List full disks first: if they caused the quorum loss, freeing space is the fix.
    disk_problems(manager, state, response);
    response.role = pb::Role::Manager.into();
    response.leader_id = leader_hint(&raft).map(|leader| leader.node).unwrap_or_default();
    response.term = raft.term;
    response.applied = raft.applied;
    response.quorum = leader_hint(&raft).is_some();
    response.nodes = state.nodes().map(|node| (&**node).into()).collect();
    response.services = state.services().filter(|service| service.run_of.is_none()).count() as u32;
    response.tasks_running = rswarm_control::report::problems::running_task_count(state);
    response.tasks_wanted = convergence::cluster_desired_count(state);

    let uptime = started_at.elapsed().unwrap_or_default();
    let leaderless = raft.quorum_seen_at.map_or(uptime, |at| at.elapsed());
    let missing = |member_id: rswarm_raft::RaftId| -> Option<Duration> {
        let silence = manager.cluster().log().time_since_contact(member_id).unwrap_or(uptime);
        (member_id != raft.id && silence >= UNRESPONSIVE_AFTER).then_some(silence)
    };
    let voters = manager.cluster().voters();
    let mut members: BTreeMap<_, _> = voters.values().map(|voter| (voter.node, voter.clone())).collect();
    for node in state.nodes().filter(|node| node.role == Role::Manager) {
        members.insert(node.id, RaftMember { node: node.id, addr: node.addr.clone() });
    }
    for (id, raft_member) in members {
        let vote = voters.iter().find(|(_, voter)| voter.node == id).map(|(member_id, _)| *member_id);
        let missing = vote.and_then(|vote| missing(rswarm_raft::RaftId(vote.0)));
        // With a quorum, use the reachability recorded by the leader; otherwise use this node's view.
        let reachable = match state.node(id).filter(|node| response.quorum && node.role == Role::Manager) {
            // The vote of a lost log is of no use.
            Some(node) if vote.is_some() && vote != node.raft => false,
            Some(node) => matches!(node.status, NodeStatus::Ready | NodeStatus::Unknown),
            None => vote.is_some() && missing.is_none(),
        };
        response.managers.push(pb::ManagerStatus {
            node_id: id.to_string(),
            hostname: raft_member.name(state),
            addr: raft_member.addr,
            leader: id.to_string() == response.leader_id,
            reachable,
            voter: vote.is_some(),
            missing_since_ms: missing.filter(|_| !response.quorum).map_or(0, unix_millis_ago),
        });
    }
    if voters.is_empty() {
        response.leaderless_since_ms = unix_millis_ago(leaderless);
        response
            .problems
            .push("this manager has no vote, because it has not received the cluster's state yet".into());
        response.remedies.push(format!(
            "check that the leader can reach {}; `rswarm rejoin --advertise-addr ADDRESS` changes that address",
            response.addr
        ));
        return;
    }
    if !response.quorum {
        response.leaderless_since_ms = unix_millis_ago(leaderless);
        let voters: Vec<Voter> = raft
            .voters
            .iter()
            .map(|voter| Voter {
                name: hostname(state, &voter.node).unwrap_or_else(|| voter.addr.clone()),
                addr: voter.addr.clone(),
                unresponsive_for: missing(voter.id),
            })
            .collect();
        response.problems.extend(
            member.agent().rejection_reason().map(|reason| format!("a manager rejects this node: {reason}")),
        );
        let witness = manager.cluster().log().member_with_leader().and_then(|id| raft.member(id));
        let advice = match witness {
            Some(witness) => {
                let name = hostname(state, &witness.node).unwrap_or_else(|| witness.addr.clone());
                quorum::cut_off_advice(&name, &voters, leaderless)
            }
            None => quorum::no_leader_advice(&voters, leaderless),
        };
        response.problems.extend(advice.problems);
        response.remedies.extend(advice.remedies);
    }
    response.problems.extend(vote_problems(state, &voters));
    let advice = quorum::unstable_leader_advice(raft.recent_elections);
    response.problems.extend(advice.problems);
    response.remedies.extend(advice.remedies);
}

fn hostname(state: &State, node: &str) -> Option<String> {
    Some(state.node(node.parse().ok()?)?.hostname.clone())
}

fn disk_problems(manager: &Manager, state: &State, response: &mut pb::StatusResponse) {
    let log = manager.cluster().log();
    let raft = log.status();
    if let Some(reason) = &raft.fatal_error {
        response
            .problems
            .push(format!("this manager does not vote, because its Raft log has failed: {reason}"));
        response
            .remedies
            .push("check the disk; the Raft log is reopened automatically once it works again".into());
    }
    if let Some(full) = log.disk_full() {
        response.problems.push(format!(
            "this manager has no room for its log: {} needs {} MiB more free space; it accepts no changes and \
            leaves leadership to other managers",
            full.dir.display(),
            full.needed_bytes >> 20
        ));
        response.remedies.push(FREE_DISK_HINT.into());
    }
    for member in
        log.members_with_full_disk().iter().filter(|id| **id != raft.id).filter_map(|id| raft.member(*id))
    {
        let name = hostname(state, &member.node).unwrap_or_else(|| member.node.clone());
        response.problems.push(format!("manager {name} ({}) has no room for its log", member.addr));
        response.remedies.push(format!("on {name}, see `rswarm status`, and {FREE_DISK_HINT}"));
    }
}

fn node_problems(state: &View, response: &mut pb::StatusResponse) {
    if let Some(rotation) = rotation::rotation_progress(state) {
        let away = |node: &&pb::rotation_progress::Awaited| node.status() != pb::NodeStatus::Ready;
        let away: Vec<&str> =
            rotation.awaited.iter().filter(away).map(|node| node.hostname.as_str()).collect();
        if !away.is_empty() {
            response.problems.push(format!(
                "the old root certificate stays trusted until {} have a certificate from the new root CA: {} of {} nodes do",
                away.join(", "),
                rotation.moved,
                rotation.nodes
            ));
            response.remedies.push(
                "bring those nodes back, remove them with `rswarm node rm --force`, or finish the rotation without \
                 them with `rswarm ca --finish`"
                    .into(),
            );
        }
    }
    let rescheduling_pause =
        liveness::rescheduling_pause_from_state(state, clock::cluster_time_after(state.cluster_time()));
    if let Some(rescheduling_pause) =
        rescheduling_pause.filter(|rescheduling_pause| rescheduling_pause.until.is_none())
    {
        response.problems.push(format!(
            "{} of {} nodes became unresponsive at once, which suggests a network problem rather than machine \
            failures: rescheduling is paused for {} s",
            rescheduling_pause.unresponsive_nodes,
            rescheduling_pause.nodes,
            liveness::RESCHEDULING_PAUSE.as_secs()
        ));
        response.remedies.push(
            "check the network between this node and the unresponsive nodes; if they are really down, their tasks \
            are rescheduled automatically after that time"
                .into(),
        );
    }
    for node in state.nodes().filter(|node| node.availability == Availability::Drain) {
        let remaining = drain::remaining_tasks(state, node.id);
        for task in remaining.iter().take(5) {
            response.problems.push(format!(
                "drained node {} still has task {}: {}",
                node.hostname, task.name, task.message
            ));
        }
        if remaining.len() > 5 {
            response.problems.push(format!(
                "drained node {} still has {} more tasks",
                node.hostname,
                remaining.len() - 5
            ));
        }
    }
    for node in state.nodes() {
        if matches!(node.status, NodeStatus::Down | NodeStatus::Suspect) {
            let seconds = clock::now().0.saturating_sub(node.status_since.0) / 1000;
            response.problems.push(format!(
                "node {} has been {:?} for {seconds} s: {}",
                node.hostname, node.status, node.message
            ));
        }
        if node.role == Role::Manager && node.raft.is_none() {
            response.problems.push(format!(
                "manager {} was offline when the cluster was re-created and has no vote: run `rswarm rejoin` on it when \
                it is back, or `rswarm node rm --force {0}` here if it is permanently lost",
                node.hostname
            ));
        }
    }
}

fn task_problems(state: &View, response: &mut pb::StatusResponse) {
    let waiting: Vec<_> =
        state.tasks().filter(|task| task.is_live() && task.is_wanted() && !task.note.is_empty()).collect();
    for task in waiting.iter().take(5) {
        response.problems.push(format!("task {} is waiting: {}", task.name(), task.note));
    }
    if waiting.len() > 5 {
        response.problems.push(format!("{} more tasks are waiting", waiting.len() - 5));
    }
}
