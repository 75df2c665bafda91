//! Rotations step by step, driven by the nodes' reports.

use super::*;
use crate::admission::Request;
use crate::testing::Testbed;
use std::time::Duration;

/// A manager and two workers, all of this version.
pub(super) fn testbed() -> (Testbed, [NodeId; 3]) {
    let mut testbed = Testbed::new();
    let bootstrap_node = crate::admission::bootstrap_ids(crate::testing::init().id_seed).1;
    let nodes = [bootstrap_node, testbed.node("w1", 64), testbed.node("w2", 64)];
    testbed.alter(bootstrap_node, |node| node.status = NodeStatus::Ready);
    testbed.upgrade();
    hear(&mut testbed, &nodes);
    (testbed, nodes)
}

fn hear(testbed: &mut Testbed, nodes: &[NodeId]) {
    nodes.iter().for_each(|node| testbed.heartbeats.record_heartbeat(*node, testbed.now));
}

pub(super) fn next(testbed: &Testbed, name: &str) -> Request {
    let tokens = |kind: &str| SecretString(format!("{kind} token that comes with {name}"));
    Request::RotateRoot(NextRoot {
        replaced_root: testbed.state.cluster().expect("a cluster").ca_cert_pem.clone(),
        cert_pem: format!("{name} cert"),
        key_pem: SecretString(format!("{name} key")),
        digest: name.into(),
        cross_pem: format!("{name} cross"),
        join_tokens: JoinTokens { worker: tokens("worker"), manager: tokens("manager") },
    })
}

fn papers(testbed: &mut Testbed, node: NodeId, digest: &str, trusts: bool, moved: bool) {
    let trusted = ["cert".to_owned(), digest.to_owned()];
    let issuer = if moved { digest } else { "cert" };
    if let Some(note) =
        record_certificate_report(&testbed.state, node, if trusts { &trusted } else { &trusted[..1] }, issuer)
    {
        testbed.commit(vec![note]).expect("never stale");
    }
    testbed.tick();
}

/// The signing root, the trusted roots, and the token for workers.
fn ca_state(testbed: &Testbed) -> (String, String, String) {
    let cluster = testbed.state.cluster().expect("a cluster");
    let also: Vec<&str> = cluster.extra_trusted_roots().collect();
    let trusted = format!("{} {also:?}", cluster.ca_cert_pem);
    (cluster.signing_ca().cert_pem.to_owned(), trusted, cluster.tokens.worker.0.clone())
}

fn is(testbed: &Testbed, signer: &str, trusted: &str) -> bool {
    let (signs, trusts, _) = ca_state(testbed);
    (signs.as_str(), trusts.as_str()) == (signer, trusted)
}

#[test]
fn no_node_has_a_certificate_that_another_does_not_trust() {
    let (mut testbed, nodes) = testbed();
    let before = ca_state(&testbed);
    assert_eq!(testbed.message(&next(&testbed, "new")), "done");
    testbed.tick();
    for node in nodes {
        assert!(
            is(&testbed, "cert", r#"cert ["new cert"]"#),
            "not before all trust it: {:?}",
            ca_state(&testbed)
        );
        papers(&mut testbed, node, "new", true, false);
    }
    for node in nodes {
        assert!(
            is(&testbed, "new cert", r#"cert ["new cert"]"#),
            "the old is trusted until the last has moved"
        );
        assert_eq!(ca_state(&testbed).2, before.2, "tokens name what everybody can show");
        assert_eq!(testbed.state.cluster().unwrap().signing_ca().cross_pem, Some("new cross"));
        papers(&mut testbed, node, "new", true, true);
    }
    assert!(is(&testbed, "new cert", "new cert []"));
    assert_eq!(ca_state(&testbed).2, "worker token that comes with new");
    assert_eq!(rotation_progress(&testbed.state), None);
    assert_eq!(testbed.tick().changes, []);
}

#[test]
fn the_old_root_stays_trusted_while_a_node_that_left_still_votes() {
    let (mut testbed, [m1, w1, departed]) = testbed();
    testbed.heartbeats.set_voters([m1, departed]);
    testbed.alter(departed, |node| node.status = NodeStatus::Left);
    testbed.submit(&next(&testbed, "new")).expect("no rotation is in progress");
    for moved in [false, true] {
        papers(&mut testbed, m1, "new", true, moved);
        papers(&mut testbed, w1, "new", true, moved);
    }
    assert!(is(&testbed, "new cert", r#"cert ["new cert"]"#), "{:?}", ca_state(&testbed));

    testbed.heartbeats.set_voters([m1]);
    testbed.tick();
    assert!(is(&testbed, "new cert", "new cert []"), "{:?}", ca_state(&testbed));
}

#[test]
fn an_offline_node_blocks_only_the_last_step_of_a_rotation() {
    let (mut testbed, [m1, w1, w2]) = testbed();
    testbed.pass(Duration::from_secs(10));
    hear(&mut testbed, &[m1, w1]);
    testbed.tick();
    assert_eq!(testbed.state.node(w2).unwrap().status, NodeStatus::Down);
    testbed.submit(&next(&testbed, "new")).expect("a node may be away");
    assert!(testbed.message(&Request::EndRotation).contains("is online but does not trust"));
    for (node, moved) in [(m1, false), (w1, false), (m1, true)] {
        papers(&mut testbed, node, "new", true, moved);
    }
    let held = rotation_progress(&testbed.state).expect("it goes on");
    assert_eq!((held.nodes, held.trusting_nodes, held.reissued_nodes, held.next_root_signs), (3, 2, 1, true));
    assert_eq!(BTreeSet::from_iter(held.pending_nodes), BTreeSet::from([w1, w2]));
    let message = testbed.message(&Request::EndRotation);
    assert!(message.contains("node w1 is online but has no certificate from the new root"), "{message}");
    papers(&mut testbed, w1, "new", true, true);
    assert!(is(&testbed, "new cert", r#"cert ["new cert"]"#), "w2 may come back");

    let mut back = State::restore(testbed.state.snapshot());
    std::mem::swap(&mut back, &mut testbed.state);
    hear(&mut testbed, &[m1, w1, w2]);
    papers(&mut testbed, w2, "new", true, true);
    assert!(is(&testbed, "new cert", "new cert []"), "it came back");

    testbed.state = back;
    assert_eq!(testbed.message(&Request::EndRotation), "done");
    assert!(is(&testbed, "new cert", "new cert []"), "it was given up");
    assert!(testbed.message(&Request::EndRotation).contains("no CA rotation is in progress"));
}

#[test]
fn a_node_that_is_removed_is_not_waited_for() {
    let (mut testbed, [m1, w1, w2]) = testbed();
    testbed.submit(&next(&testbed, "new")).unwrap();
    for moved in [false, true] {
        for node in [m1, w1, w2] {
            papers(&mut testbed, node, "new", true, moved && node != w2);
        }
    }
    assert_eq!(rotation_progress(&testbed.state).expect("w2 has not moved").pending_nodes, [w2]);
    testbed.submit(&Request::RemoveNode { node: "w2".into(), force: true }).expect("by force");
    testbed.tick();
    assert!(is(&testbed, "new cert", "new cert []"));
}

#[test]
fn the_latest_rotation_wins_and_earlier_signing_roots_stay_trusted_until_it_completes() {
    let (mut testbed, nodes) = testbed();
    testbed.submit(&next(&testbed, "idle")).unwrap();
    testbed.submit(&next(&testbed, "first")).unwrap();
    assert!(is(&testbed, "cert", r#"cert ["first cert"]"#), "what has not signed is of no interest");
    nodes.iter().for_each(|node| papers(&mut testbed, *node, "first", true, false));
    papers(&mut testbed, nodes[1], "first", true, true);
    testbed.submit(&next(&testbed, "second")).unwrap();
    assert!(is(&testbed, "cert", r#"cert ["second cert", "first cert"]"#));
    papers(&mut testbed, nodes[0], "first", true, true);
    assert_eq!(rotation_progress(&testbed.state).unwrap().trusting_nodes, 0, "that was about another root");
    for moved in [false, true] {
        nodes.iter().for_each(|node| papers(&mut testbed, *node, "second", true, moved));
    }
    assert!(is(&testbed, "second cert", "second cert []"));
    let late = Request::RotateRoot(match next(&testbed, "late") {
        Request::RotateRoot(next) => NextRoot { replaced_root: "cert".into(), ..next },
        other => panic!("{other:?}"),
    });
    assert!(testbed.message(&late).contains("was replaced concurrently"));
}

#[test]
fn a_node_that_reverts_to_its_old_certificate_is_awaited_again() {
    let (mut testbed, [m1, w1, w2]) = testbed();
    testbed.submit(&next(&testbed, "new")).unwrap();
    for node in [m1, w1, w2] {
        papers(&mut testbed, node, "new", true, false);
    }
    papers(&mut testbed, w1, "new", true, true);
    papers(&mut testbed, w1, "new", true, false);
    let awaited = BTreeSet::from_iter(rotation_progress(&testbed.state).unwrap().pending_nodes);
    assert_eq!(awaited, BTreeSet::from([m1, w1, w2]), "its disk was put back");
}

#[test]
fn a_rotation_is_rejected_if_a_node_does_not_support_it() {
    let (mut testbed, [_, w1, _]) = testbed();
    testbed.alter(w1, |node| node.description.level = level::NETWORK_POLICY);
    assert!(
        testbed
            .message(&next(&testbed, "new"))
            .contains("node w1 runs an rswarm version that does not support")
    );
    testbed.alter(w1, |node| node.description.level = level::LATEST);
    testbed.submit(&next(&testbed, "new")).unwrap();
    let old = Description { level: level::NETWORK_POLICY, ..Description::default() };
    let message =
        check_joining_node(&testbed.state, "w3", &old).expect_err("it would be cut off").to_string();
    assert!(message.contains("version on w3 does not support it"), "{message}");
    let new = Description { level: level::CA_ROTATION, ..old };
    check_joining_node(&testbed.state, "w3", &new).expect("it follows");
}

#[test]
fn a_certificate_is_renewed_in_time_and_at_once_if_it_comes_from_the_future() {
    let day = 86_400;
    let valid = 100 * day..190 * day;
    // The day, the node's jitter in thousandths, and the days until the certificate is renewed.
    let table = [
        (100, 0, 45),
        (100, 1000, 72),
        (140, 0, 5),
        (145, 0, 0),
        (160, 1000, 12),
        (172, 1000, 0),
        (500, 500, 0),
        (99, 0, 0),
        (5, 1000, 0),
    ];
    for (today, share, days) in table {
        let due = time_until_renewal(&valid, share, Timestamp(today * day * 1000));
        assert_eq!(due.as_secs(), days * day, "on day {today}, share {share}");
    }
    assert!(
        time_until_renewal(&(0..u64::MAX), 1000, Timestamp(u64::MAX)) > Duration::ZERO,
        "nonsense ends well"
    );
}
