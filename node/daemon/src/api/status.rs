//! The state of this node and its cluster, as far as the node knows it without asking others.

use super::quorum::{self, Voter};
use super::{local_tasks, problems, rotation};
use crate::clock;
use crate::doctor::cgroups;
use crate::manager::Manager;
use crate::manager::believed;
use crate::manager::cluster::FREE;
use crate::member::{GIVE_UP, Member};
use crate::membership::{Daemon, Membership};
use rswarm_containers::wall_clock;
use rswarm_control::model::{Availability, NodeStatus, Role};
use rswarm_control::problems::Kind;
use rswarm_control::state::State;
use rswarm_control::time::Timestamp;
use rswarm_control::{convergence, drain, headroom, liveness};
use rswarm_proto::v1 as pb;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A manager that has been silent for this long counts as missing.
const SILENT: Duration = Duration::from_secs(3);

fn millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

fn ago(time: Duration) -> u64 {
    millis(wall_clock::now()).saturating_sub(time.as_millis() as u64)
}

/// Answers `rswarm status`. A `brief` answer has no problems and no headroom, which take long to find in a large
/// cluster.
pub(super) fn status(daemon: &Daemon, request: pb::StatusRequest) -> pb::StatusResponse {
    let pb::StatusRequest { brief, without_headroom } = request;
    let mut answer = pb::StatusResponse {
        hostname: crate::machine::hostname(),
        version: env!("CARGO_PKG_VERSION").into(),
        started_at_ms: millis(daemon.started_at),
        state_dir: daemon.host_services.config.state_dir.display().to_string(),
        level_max: crate::machine::level(),
        missing_controllers: cgroups::missing(&daemon.host_services.executor)
            .into_iter()
            .map(Into::into)
            .collect(),
        ..Default::default()
    };
    let member = match daemon.membership() {
        Membership::Inactive => {
            answer.state = pb::status_response::State::Inactive.into();
            return answer;
        }
        Membership::Failed(why) => {
            answer.state = pb::status_response::State::Error.into();
            answer.problems.push(why.clone());
            answer.error = why;
            return answer;
        }
        Membership::Active(member) => member,
    };
    let identity = member.identity();
    answer.state = pb::status_response::State::Active.into();
    answer.node_id = identity.node;
    answer.cluster_id = identity.cluster;
    answer.addr = identity.advertise_addr;
    answer.incarnation = rswarm_raft::Incarnation(identity.incarnation).number();
    answer.role = pb::Role::Worker.into();
    answer.clock_offset_ms = clock::offset_ms();
    if let Some(denial) = member.refused() {
        answer.state = pb::status_response::State::Error.into();
        answer.problems.push(denial.words.clone());
        answer.cures.push(denial.cure.clone());
        answer.error = denial.to_string();
    }
    if let Some(lost) = member.lost() {
        answer.problems.push(format!(
            "this manager has lost what it knew ({lost}) and does not vote; it is made whole by the others as soon \
             as they have a leader"
        ));
        answer.cures.push(format!(
            "if other managers are there, nothing but bringing more than half of them online; only if there are none, \
             the state is lost, and {GIVE_UP}"
        ));
    }
    let manager = member.manager();
    match &manager {
        Some(manager) => {
            let state = manager.cluster().state();
            answer.level = state.level();
            manager_status(&member, manager, &mut answer, daemon.started_at);
            if !brief && !without_headroom {
                answer.spare = Some((&headroom::headroom(&state, clock::after(state.clock()))).into());
            }
            if answer.quorum {
                mark_behind(&member, &mut answer);
            }
        }
        None => node_status(&member, &mut answer),
    }
    if brief {
        return answer;
    }
    if !answer.quorum {
        let tasks = local_tasks::summary(&member);
        answer.problems.extend(local_tasks::problem(&tasks));
        answer.local_tasks = Some(tasks);
    }
    let leaderless = Some(Timestamp(answer.leaderless_since_ms)).filter(|since| since.0 != 0);
    problems::tell(&problems::found(&member, &answer.problems, leaderless), &mut answer);
    // Sentences for clients of the first release, which show nothing else.
    let of_hosts = answer.troubles.iter().filter(|problem| Kind::of(&problem.kind) >= Some(Kind::Disk));
    let of_hosts = of_hosts.map(|problem| match problem.name.as_str() {
        "" => problem.words.clone(),
        name => format!("node {name}: {}", problem.words),
    });
    answer.problems.extend(of_hosts.collect::<Vec<_>>());
    if let Some(state) = manager.map(|manager| manager.cluster().state()) {
        node_problems(&state, &mut answer);
        task_problems(&state, &mut answer);
    }
    answer
}

/// The status of a node without a manager: the known managers, and whether they answer.
fn node_status(member: &Member, answer: &mut pb::StatusResponse) {
    let silent = member.agent().silent_for();
    answer.leader_id = member.agent().leader().map(|leader| leader.node).unwrap_or_default();
    answer.quorum = silent.is_some_and(|silent| silent < SILENT);
    let managers = member.agent().managers();
    answer.managers = managers
        .iter()
        .map(|manager| {
            let missing = member.agent().missing_for(&manager.node).filter(|_| !answer.quorum);
            pb::ManagerStatus {
                leader: manager.node == answer.leader_id,
                node_id: manager.node.clone(),
                addr: manager.addr.clone(),
                voter: true,
                reachable: missing.is_none(),
                missing_since_ms: missing.map_or(0, ago),
                ..Default::default()
            }
        })
        .collect();
    if answer.quorum || !answer.error.is_empty() {
        return;
    }
    answer.leaderless_since_ms = silent.map_or(answer.started_at_ms, ago);
    let voters: Vec<Voter> = managers
        .into_iter()
        .map(|manager| Voter {
            missing: member.agent().missing_for(&manager.node),
            name: manager.addr.clone(),
            addr: manager.addr,
        })
        .collect();
    if let Some(reason) = member.agent().rejection() {
        answer.problems.push(format!("a manager rejects this node: {reason}"));
        return;
    }
    let words = quorum::without_contact(&voters, silent);
    answer.problems.extend(words.problems);
    answer.cures.extend(words.cures);
}

/// Marks managers that accept no log entries as not reachable, even if they answer other calls.
fn mark_behind(member: &Member, answer: &mut pb::StatusResponse) {
    for manager in &mut answer.managers {
        let Some(since) = member.agent().behind_since(&manager.node_id) else { continue };
        if manager.reachable {
            let seconds = millis(wall_clock::now()).saturating_sub(since) / 1000;
            answer.problems.push(format!(
                "manager {} takes no part: it has taken no entry of the cluster's log for {seconds} s",
                manager.hostname
            ));
            answer.cures.push(format!(
                "look at `rswarm status` on {0} and at its daemon's log; `rswarm network doctor {0}` looks at the way \
                 there",
                manager.hostname
            ));
        }
        manager.reachable = false;
        manager.missing_since_ms = since;
    }
}

fn manager_status(
    member: &Member,
    manager: &Manager,
    answer: &mut pb::StatusResponse,
    started_at: SystemTime,
) {
    let raft = manager.cluster().log().status();
    let state = match believed(&raft) {
        Some(_) => manager.cluster().state(),
        None => local_tasks::with_local_reports(manager.cluster().state(), member),
    };
    // Full disks come first: if they have cost the quorum, freeing space is the fix.
    disk_problems(manager, &state, answer);
    answer.role = pb::Role::Manager.into();
    answer.leader_id = believed(&raft).map(|leader| leader.node).unwrap_or_default();
    answer.term = raft.term;
    answer.applied = raft.applied;
    answer.quorum = believed(&raft).is_some();
    answer.nodes = state.nodes().map(|node| (&**node).into()).collect();
    answer.services = state.services().count() as u32;
    answer.tasks_running = rswarm_control::problems::running(&state);
    answer.tasks_wanted = convergence::all_wanted(&state);

    let up = started_at.elapsed().unwrap_or_default();
    let leaderless = raft.quorum_heard_at.map_or(up, |at| at.elapsed());
    let missing = |seat: rswarm_raft::RaftId| -> Option<Duration> {
        let heard = manager.cluster().log().heard_from(seat);
        let silent = heard.map_or(up, |at| Instant::now().saturating_duration_since(at));
        // Followers hear each other only while there is no leader; until then they heard the leader, which
        // counts for all.
        (seat != raft.id && silent >= SILENT).then(|| silent.min(leaderless))
    };
    answer.managers = state
        .nodes()
        .filter(|node| node.role == Role::Manager)
        .map(|node| {
            let id = node.id.to_string();
            // An earlier seat of the same node is ignored.
            let seat = node.raft.map(|seat| rswarm_raft::RaftId(seat.0));
            let voter = raft.voters.iter().find(|voter| Some(voter.id) == seat);
            let missing = voter.and_then(|voter| missing(voter.id)).filter(|_| !answer.quorum);
            let as_written = matches!(node.status, NodeStatus::Ready | NodeStatus::Unknown);
            pb::ManagerStatus {
                hostname: node.hostname.clone(),
                addr: node.addr.clone(),
                leader: id == answer.leader_id,
                // With a quorum, what the leader last recorded; otherwise what this node sees.
                reachable: if answer.quorum { as_written } else { voter.is_some() && missing.is_none() },
                voter: voter.is_some(),
                missing_since_ms: missing.map_or(0, ago),
                node_id: id,
            }
        })
        .collect();
    if !answer.quorum {
        answer.leaderless_since_ms = ago(leaderless);
        let voters: Vec<Voter> = raft
            .voters
            .iter()
            .map(|voter| Voter {
                name: hostname(&state, &voter.node).unwrap_or_else(|| voter.addr.clone()),
                addr: voter.addr.clone(),
                missing: missing(voter.id),
            })
            .collect();
        answer.problems.extend(
            member.agent().rejection().map(|reason| format!("a manager rejects this node: {reason}")),
        );
        let words = quorum::without_leader(&voters, leaderless);
        answer.problems.extend(words.problems);
        answer.cures.extend(words.cures);
    }
}

fn hostname(state: &State, node: &str) -> Option<String> {
    Some(state.node(node.parse().ok()?)?.hostname.clone())
}

fn disk_problems(manager: &Manager, state: &State, answer: &mut pb::StatusResponse) {
    let log = manager.cluster().log();
    let raft = log.status();
    if let Some(reason) = &raft.failed {
        answer.problems.push(format!("this manager does not vote, because its log has failed: {reason}"));
        answer.cures.push("see to the disk; the log is opened again by itself as soon as it can be".into());
    }
    if let Some(full) = log.full() {
        answer.problems.push(format!(
            "this manager has no room for its log: {} wants {} MiB more; it takes no changes and leaves it to \
             others to lead",
            full.dir.display(),
            full.wanted >> 20
        ));
        answer.cures.push(FREE.into());
    }
    for member in log.full_members().iter().filter(|id| **id != raft.id).filter_map(|id| raft.member(*id)) {
        let name = hostname(state, &member.node).unwrap_or_else(|| member.node.clone());
        answer.problems.push(format!("manager {name} ({}) has no room for its log", member.addr));
        answer.cures.push(format!("on {name}, see `rswarm status`, and {FREE}"));
    }
}

fn node_problems(state: &State, answer: &mut pb::StatusResponse) {
    if let Some(rotation) = rotation::progress(state) {
        let away = |node: &&pb::rotation_progress::Awaited| node.status() != pb::NodeStatus::Ready;
        let away: Vec<&str> =
            rotation.awaited.iter().filter(away).map(|node| node.hostname.as_str()).collect();
        if !away.is_empty() {
            answer.problems.push(format!(
                "the old root certificate is trusted until {} have one of the new: {} of {} nodes do",
                away.join(", "),
                rotation.moved,
                rotation.nodes
            ));
            answer.cures.push(
                "bring those nodes back, remove them with `rswarm node rm --force`, or end the rotation without \
                 them with `rswarm ca --finish`"
                    .into(),
            );
        }
    }
    let brake = liveness::brake_by(state, clock::after(state.clock()));
    if let Some(brake) = brake.filter(|brake| brake.until.is_none()) {
        answer.problems.push(format!(
            "{} of {} nodes fell silent at once, which is more likely the network than the machines: nothing is \
             replaced for {} s",
            brake.silent,
            brake.nodes,
            liveness::BRAKE_HOLD.as_secs()
        ));
        answer.cures.push(
            "look at the network between this node and the silent ones; if they are really gone, their tasks are \
             replaced by themselves when that time is over"
                .into(),
        );
    }
    for node in state.nodes().filter(|node| node.availability == Availability::Drain) {
        let left = drain::remaining(state, node.id);
        for task in left.iter().take(5) {
            answer
                .problems
                .push(format!("drained node {} still has task {}: {}", node.hostname, task.name, task.words));
        }
        if left.len() > 5 {
            answer.problems.push(format!(
                "drained node {} still has {} more tasks",
                node.hostname,
                left.len() - 5
            ));
        }
    }
    for node in state.nodes() {
        if matches!(node.status, NodeStatus::Down | NodeStatus::Suspect) {
            let seconds = clock::now().0.saturating_sub(node.status_since.0) / 1000;
            answer.problems.push(format!(
                "node {} is {:?} since {seconds} s: {}",
                node.hostname, node.status, node.message
            ));
        }
        if node.role == Role::Manager && node.raft.is_none() {
            answer.problems.push(format!(
                "manager {} was away when the cluster was started anew, and has no vote: `rswarm rejoin` on it when it \
                 is back, or `rswarm node rm --force {0}` here if it never will be",
                node.hostname
            ));
        }
    }
}

fn task_problems(state: &State, answer: &mut pb::StatusResponse) {
    let waiting: Vec<_> =
        state.tasks().filter(|task| task.is_live() && task.is_wanted() && !task.note.is_empty()).collect();
    for task in waiting.iter().take(5) {
        answer.problems.push(format!("task {} waits: {}", task.name(), task.note));
    }
    if waiting.len() > 5 {
        answer.problems.push(format!("{} more tasks wait", waiting.len() - 5));
    }
}
