//! Collects all problems known to this node: problems in the replicated state, and local problems such as an issue
//! with the node's certificate or a daemon panic.

use crate::member::Member;
use rswarm_base::clock;
use rswarm_base::identity::ca;
use rswarm_base::supervisor;
use rswarm_control::model::{ALL_NAMESPACES, Node};
use rswarm_control::reconcile::conditions;
use rswarm_control::report::problems::{self, Kind, Problem, Problems, Severity, Subject};
use rswarm_control::rules::access::{Caller, View};
use rswarm_control::state::State;
use rswarm_control::time::Timestamp;
use rswarm_proto::v1 as pb;

/// Collects all problems, worst first. `messages` are this node's membership problems, worst first. `leaderless` is the
/// time at which the node lost contact with the leader. On a manager, `state` is the part of the cluster state that the
/// caller may see.
pub(super) fn collect_problems(
    member: &Member,
    caller: &Caller,
    state: Option<&View>,
    messages: &[String],
    leaderless: Option<Timestamp>,
) -> Problems {
    let local_subject = || Subject::Node(rswarm_base::machine::hostname(), member.node);
    let problems = all_problems(member, caller, state.map(|view| &**view), leaderless.is_none());
    let messages =
        messages.iter().map(|message| membership_problem(local_subject(), message, leaderless)).collect();
    with_membership_problems(messages, Problems::from_unsorted(problems))
}

/// Collects all problems except cluster membership problems. The list is neither sorted nor truncated.
pub(super) fn all_problems(
    member: &Member,
    caller: &Caller,
    state: Option<&State>,
    has_leader: bool,
) -> Vec<Problem> {
    let local_subject = || Subject::Node(rswarm_base::machine::hostname(), member.node);
    // Only callers with a cluster-wide role see panics and local conditions, whose messages may name objects in any
    // namespace.
    let is_global = caller.role_in(ALL_NAMESPACES).is_some();
    let mut problems: Vec<Problem> = supervisor::panics()
        .iter()
        .filter(|_| is_global)
        .map(|panic| panic_problem(local_subject(), panic))
        .collect();
    problems.extend(certificate_expiry_problem(local_subject(), &member.identity().cert_pem));
    if let Some(state) = state {
        problems.extend(
            state
                .cluster()
                .and_then(|cluster| certificate_expiry_problem(Subject::Cluster, &cluster.ca_cert_pem)),
        );
        let (usable, unusable) = rswarm_base::host_certificates::load_all(state);
        problems.extend(problems::user_certificate_problems(state, &usable, clock::now()));
        problems.extend(
            unusable.iter().map(|(secret, reason)| problems::unusable_certificate_problem(secret, reason)),
        );
        problems.extend(rswarm_manager::interpreted_secrets::problems(state));
        match member.manager().filter(|_| !caller.sees_everything()) {
            None => problems.extend(problems::route_problems(state, &usable, clock::now())),
            // Check the routes against the full state and filter afterward, because they depend on the middlewares,
            // ports and certificates of other namespaces.
            Some(manager) => {
                let full_state = manager.cluster().state();
                let (usable, _) = rswarm_base::host_certificates::load_all(&full_state);
                let route_problems = problems::route_problems(&full_state, &usable, clock::now());
                problems
                    .extend(route_problems.into_iter().filter(|problem| caller.sees(problem.subject.name())));
            }
        }
        // Skip this node's recorded conditions; the current ones are added below.
        let is_own_condition = |problem: &Problem| {
            is_global && problem.kind >= Kind::Disk && problem.subject.id() == local_subject().id()
        };
        let recorded = problems::collect_problems(state, clock::cluster_time_after(state.cluster_time()));
        problems.extend(recorded.into_iter().filter(|problem| !is_own_condition(problem)));
        problems.extend(
            state.nodes().filter(|node| node.id != member.node).filter_map(|node| remote_panic_problem(node)),
        );
    }
    if is_global {
        problems.extend(local_conditions(member, local_subject(), has_leader));
    }
    problems
}

/// The problems of this node's machine. They are known without a leader, and on workers.
fn local_conditions(member: &Member, subject: Subject, has_leader: bool) -> Vec<Problem> {
    let state = member.manager().map(|manager| manager.cluster().state());
    let mut conditions = member.conditions();
    match &state {
        Some(state) => {
            let now = clock::cluster_time_after(state.cluster_time());
            let is_reportable = |peer| has_leader && conditions::is_peer_reportable(state, peer, now);
            conditions.retain(|condition| condition.peer.is_none_or(is_reportable));
        }
        None => conditions.extend(member.subnet_overlaps()),
    }
    conditions
        .iter()
        .map(|condition| problems::condition_problem(state.as_deref(), subject.clone(), condition))
        .collect()
}

/// Adds the membership problems and sorts the list. The membership problems keep their relative order.
fn with_membership_problems(messages: Vec<Problem>, mut problems: Problems) -> Problems {
    if !messages.is_empty() {
        problems.counts.insert(Kind::Membership, messages.len());
    }
    problems.listed.splice(..0, messages);
    problems.listed.sort_by_key(|problem| (problem.severity, problem.kind));
    problems.listed.truncate(problems::LISTED_MAX);
    problems
}

pub(super) fn membership_problem(subject: Subject, message: &str, since: Option<Timestamp>) -> Problem {
    let severity = if since.is_some() { Severity::Outage } else { Severity::Degraded };
    let message = message.to_owned();
    let command = "rswarm status".into();
    Problem { severity, kind: Kind::Membership, subject, since, message, command }
}

fn certificate_expiry_problem(subject: Subject, cert_pem: &str) -> Option<Problem> {
    let valid = ca::validity(cert_pem).ok()?;
    problems::expiry_problem(subject, &valid, clock::now())
}

fn panic_problem(subject: Subject, panic: &supervisor::Panic) -> Problem {
    let supervisor::Panic { component: part, location, message, count: times, first_ms, .. } = panic;
    let times = if *times == 1 { "once".into() } else { format!("{times} times") };
    Problem {
        severity: Severity::Warning,
        kind: Kind::Panic,
        subject,
        since: Some(Timestamp(*first_ms)),
        message: format!(
            "{} {times} in `{part}`, which was restarted: {message} ({location})",
            rswarm_control::model::legacy::PANIC_WARNING_PREFIX
        ),
        command: "journalctl -u rswarm".into(),
    }
}

/// A panic that another node reported when it last opened a session.
fn remote_panic_problem(node: &Node) -> Option<Problem> {
    let message = node.description.last_panic()?;
    Some(Problem {
        severity: Severity::Warning,
        kind: Kind::Panic,
        subject: Subject::Node(node.hostname.clone(), node.id),
        since: None,
        message: format!("{message}; the component that panicked was restarted"),
        command: format!("rswarm node inspect {}", node.hostname),
    })
}

/// Adds the problems to the status response.
pub(super) fn add_to_status(problems: &Problems, response: &mut pb::StatusResponse) {
    let to_message = |problem: &Problem| pb::Problem {
        kind: problem.kind.word().into(),
        severity: problem.severity.word().into(),
        of: problem.subject.kind_name().into(),
        name: problem.subject.name().into(),
        id: problem.subject.id(),
        message: problem.message.clone(),
        since_ms: problem.since.map_or(0, |since| since.0),
        command: problem.command.clone(),
    };
    response.problem_details = problems.listed.iter().map(to_message).collect();
    let count =
        |(kind, count): (&Kind, &usize)| (kind.word().into(), u32::try_from(*count).unwrap_or(u32::MAX));
    response.problem_counts = problems.counts.iter().map(count).collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_of_equal_severity_keep_their_order() {
        let of = |severity, kind, words: &str| Problem {
            severity,
            kind,
            subject: Subject::Cluster,
            since: None,
            message: words.into(),
            command: String::new(),
        };
        let messages = |words| membership_problem(Subject::Cluster, words, None);
        let found = Problems::from_unsorted(vec![
            of(Severity::Warning, Kind::Panic, "panic"),
            of(Severity::Degraded, Kind::NodeLost, "lost"),
            of(Severity::Outage, Kind::CrashLoop, "loop"),
        ]);
        let found = with_membership_problems(vec![messages("z first"), messages("a second")], found);
        let words: Vec<&str> = found.listed.iter().map(|problem| problem.message.as_str()).collect();
        assert_eq!(words, ["loop", "z first", "a second", "lost", "panic"]);
        let mut response = pb::StatusResponse::default();
        add_to_status(&found, &mut response);
        assert_eq!(response.problem_counts["membership"], 2);
        assert_eq!(
            (response.problem_details[0].kind.as_str(), response.problem_details[0].severity.as_str()),
            ("crash-loop", "outage")
        );
    }
}
