//! Status messages for a cluster without a leader: which managers are missing and since when, what
//! still works, and the commands that help.

use std::time::Duration;

/// A voting manager, as seen from this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    /// The manager's hostname, or its address if the hostname is unknown.
    pub name: String,
    /// The manager's address.
    pub addr: String,
    /// How long the manager has been unresponsive; `None` if it responds.
    pub unresponsive_for: Option<Duration>,
}

/// The problems and suggested fixes that `rswarm status` shows while there is no leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Advice {
    /// The problems, worst first.
    pub problems: Vec<String>,
    /// The fixes, one step each.
    pub remedies: Vec<String>,
}

const LEADERLESS_IMPACT: &str = "running containers keep their networks and published ports; without a leader nothing is \
                       restarted, moved or changed, and no node can join";

const ADDRESS_CHANGE_FIX: &str = "if the managers' addresses have changed: run `rswarm rejoin ADDRESS` on this node, with the current address of one of them";

/// Builds the status messages for a manager that has had no leader for the duration `leaderless`. `voters` are all
/// voting managers, including this one.
pub fn no_leader_advice(voters: &[Voter], leaderless: Duration) -> Advice {
    let missing: Vec<&Voter> = voters.iter().filter(|voter| voter.unresponsive_for.is_some()).collect();
    let all = voters.len();
    let reachable = voters.len() - missing.len();
    let needed = voters.len() / 2 + 1;
    let since = format_seconds(leaderless);
    if reachable >= needed {
        let problem = format!(
            "no leader for {since}, although {reachable} of {all} managers can reach each other and the quorum is \
            {needed}; they should elect one within seconds"
        );
        return Advice { problems: vec![problem, LEADERLESS_IMPACT.into()], remedies: Vec::new() };
    }
    let mut problems = vec![format!(
        "no leader for {since}: {reachable} of {all} managers are reachable from this node, but a quorum of {needed} must \
        be online and reach each other"
    )];
    problems.extend(voters.iter().filter_map(unreachable_problem));
    problems.push(LEADERLESS_IMPACT.into());
    let names: Vec<&str> = missing.iter().map(|voter| voter.name.as_str()).collect();
    let shortfall = needed - reachable;
    let wanted = match (names.as_slice(), shortfall) {
        ([one], _) => (*one).to_owned(),
        (all, shortfall) if shortfall == all.len() => all.join(" and "),
        (all, shortfall) => format!("{shortfall} of {}", all.join(", ")),
    };
    let remedies = vec![
        format!(
            "bring back {wanted}: start the machine or its daemon (`systemctl start rswarm`), or repair the network; \
            the cluster then recovers automatically; a manager that runs may be locked or have lost its log, which \
            `rswarm status` shows there"
        ),
        ADDRESS_CHANGE_FIX.into(),
        "only if they are permanently lost: run `rswarm init --force-new-cluster` on this node to make it the only \
        manager, with its current state; run `rswarm rejoin` on any manager that comes back later"
            .into(),
    ];
    Advice { problems, remedies }
}

/// Builds the status messages for a manager that has no leader, although the manager named `witness` has one.
pub fn cut_off_advice(witness: &str, voters: &[Voter], leaderless: Duration) -> Advice {
    let since = format_seconds(leaderless);
    let mut problems = vec![format!(
        "this manager has not heard from the leader for {since}, but manager {witness} still does"
    )];
    problems.extend(voters.iter().filter_map(unreachable_problem));
    let remedy = format!(
        "repair the network between this manager and the leader, and check that its advertised address is right; \
        until then, run commands on {witness}"
    );
    Advice { problems, remedies: vec![remedy] }
}

/// Builds the status messages for a leader that keeps changing, if it does.
pub fn unstable_leader_advice(recent_elections: usize) -> Advice {
    const ELECTIONS_MIN: usize = 3;
    if recent_elections < ELECTIONS_MIN {
        return Advice::default();
    }
    let period = format_seconds(rswarm_raft::RECENT_ELECTIONS_PERIOD);
    let problem = format!("the leader keeps changing: {recent_elections} elections in the last {period}");
    let remedy =
        "check the managers for crashes, pauses and CPU load, and their links with `rswarm network doctor`";
    Advice { problems: vec![problem], remedies: vec![remedy.into()] }
}

fn unreachable_problem(voter: &Voter) -> Option<String> {
    let since = format_seconds(voter.unresponsive_for?);
    Some(format!("manager {} ({}) has been unreachable for {since}", voter.name, voter.addr))
}

/// Builds the status messages for a worker that has lost contact with the leader. `stale_for` is the time since the
/// last contact, or `None` if there has been none since the daemon started.
pub fn lost_contact_advice(managers: &[Voter], stale_for: Option<Duration>) -> Advice {
    let since = stale_for
        .map_or("since its daemon started".into(), |stale_for| format!("for {}", format_seconds(stale_for)));
    let mut problems = vec![format!(
        "this node has not heard from a leader {since}; containers that exit are not restarted"
    )];
    problems.extend(managers.iter().map(|manager| match manager.unresponsive_for {
        Some(missing) => {
            format!("manager {} has not responded for {}", manager.name, format_seconds(missing))
        }
        None => format!("manager {} responds, but has no leader either", manager.name),
    }));
    let all = managers.len();
    let mut remedies = vec![format!(
        "bring managers back until more than half of the {all} are online and reach each other; this node then \
         finds the leader automatically; run `rswarm status` on a manager for details"
    )];
    if managers.iter().any(|manager| manager.unresponsive_for.is_some()) {
        remedies.push(ADDRESS_CHANGE_FIX.into());
        remedies.push(
            "only if more than half of the managers are permanently lost: run `rswarm init --force-new-cluster` on a \
            surviving manager"
                .into(),
        );
    }
    Advice { problems, remedies }
}

fn format_seconds(time: Duration) -> String {
    match time.as_secs() {
        0..120 => format!("{} s", time.as_secs()),
        120..7200 => format!("{} min", time.as_secs() / 60),
        more => format!("{} h", more / 3600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};

    fn voters(missing: &[Option<u64>]) -> Vec<Voter> {
        let voter = |(at, missing): (usize, &Option<u64>)| Voter {
            name: format!("n{}", at + 1),
            addr: format!("10.0.0.{}:2377", at + 1),
            unresponsive_for: missing.map(Duration::from_secs),
        };
        missing.iter().enumerate().map(voter).collect()
    }

    fn check(message: &Advice, expected: &Expect) {
        let list = |lines: &[String]| lines.iter().map(|line| format!("- {line}\n")).collect::<String>();
        expected.assert_eq(&format!("{}={}", list(&message.problems), list(&message.remedies)));
    }

    #[test]
    fn the_last_of_three_managers_names_the_missing_ones_and_both_fixes() {
        let message = no_leader_advice(&voters(&[None, Some(12), Some(300)]), Duration::from_secs(11));
        check(
            &message,
            &expect![[r#"
                - no leader for 11 s: 1 of 3 managers are reachable from this node, but a quorum of 2 must be online and reach each other
                - manager n2 (10.0.0.2:2377) has been unreachable for 12 s
                - manager n3 (10.0.0.3:2377) has been unreachable for 5 min
                - running containers keep their networks and published ports; without a leader nothing is restarted, moved or changed, and no node can join
                =- bring back 1 of n2, n3: start the machine or its daemon (`systemctl start rswarm`), or repair the network; the cluster then recovers automatically; a manager that runs may be locked or have lost its log, which `rswarm status` shows there
                - if the managers' addresses have changed: run `rswarm rejoin ADDRESS` on this node, with the current address of one of them
                - only if they are permanently lost: run `rswarm init --force-new-cluster` on this node to make it the only manager, with its current state; run `rswarm rejoin` on any manager that comes back later
            "#]],
        );
    }

    #[test]
    fn an_election_suggests_no_user_action() {
        let message = no_leader_advice(&voters(&[None, None, Some(2)]), Duration::from_secs(2));
        assert!(message.remedies.is_empty() && message.problems[0].contains("2 of 3"), "{message:?}");
    }

    #[test]
    fn all_managers_that_are_needed_are_named() {
        let wanted = |missing: &[Option<u64>]| {
            let message = no_leader_advice(&voters(missing), Duration::from_secs(9));
            message.remedies[0].split(':').next().unwrap_or_default().to_owned()
        };
        assert_eq!(wanted(&[None, Some(9)]), "bring back n2");
        assert_eq!(wanted(&[None, Some(9), Some(9), Some(9), Some(9)]), "bring back 2 of n2, n3, n4, n5");
        assert_eq!(wanted(&[None, Some(9), Some(9), Some(9)]), "bring back 2 of n2, n3, n4");
    }

    #[test]
    fn a_worker_reports_which_managers_respond() {
        let message = lost_contact_advice(&voters(&[None, Some(7)]), Some(Duration::from_secs(8)));
        check(
            &message,
            &expect![[r#"
                - this node has not heard from a leader for 8 s; containers that exit are not restarted
                - manager n1 responds, but has no leader either
                - manager n2 has not responded for 7 s
                =- bring managers back until more than half of the 2 are online and reach each other; this node then finds the leader automatically; run `rswarm status` on a manager for details
                - if the managers' addresses have changed: run `rswarm rejoin ADDRESS` on this node, with the current address of one of them
                - only if more than half of the managers are permanently lost: run `rswarm init --force-new-cluster` on a surviving manager
            "#]],
        );
    }
}
