//! Randomized CA rotations with node churn, delayed messages and leader changes. Nodes must never stop trusting each
//! other, and must all end up with certificates issued by the last root.

use super::tests::{next, testbed};
use super::*;
use crate::testing::Testbed;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A message from the leader to a node about certificates.
#[derive(Clone, Debug)]
struct CertificateMessage {
    trusted_roots: BTreeSet<String>,
    wanted_issuer: Option<String>,
}

/// One node: its stored certificates, and the messages between it and the leader.
#[derive(Debug)]
struct SimulatedNode {
    is_up: bool,
    trusted_roots: BTreeSet<String>,
    cert: String,
    /// The roots that the node's certificate chains to, through the intermediates that the node presents.
    chain_roots: BTreeSet<String>,
    from_leader: VecDeque<CertificateMessage>,
    to_leader: VecDeque<(Vec<String>, String)>,
}

struct RandomWalk {
    testbed: Testbed,
    machines: BTreeMap<NodeId, SimulatedNode>,
    rng_state: u64,
    last_sent_version: u64,
}

impl RandomWalk {
    fn new(seed: u64) -> Self {
        let (testbed, nodes) = testbed();
        let initial_roots = || BTreeSet::from(["cert".to_owned()]);
        let machine = || SimulatedNode {
            is_up: true,
            trusted_roots: initial_roots(),
            cert: "cert".into(),
            chain_roots: initial_roots(),
            from_leader: VecDeque::new(),
            to_leader: VecDeque::new(),
        };
        let machines = nodes.into_iter().map(|node| (node, machine())).collect();
        Self {
            testbed,
            machines,
            rng_state: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            last_sent_version: 0,
        }
    }

    fn random_below(&mut self, end: u64) -> u64 {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        (self.rng_state >> 20) % end
    }

    fn send_roots(&mut self, force: bool) {
        let cluster = self.testbed.state.cluster().expect("a cluster");
        if !force && self.last_sent_version == cluster.meta.version {
            return;
        }
        self.last_sent_version = cluster.meta.version;
        let trusted =
            cluster.extra_trusted_roots().chain([cluster.ca_cert_pem.as_str()]).map(str::to_owned).collect();
        let signs = cluster.rotation.as_deref().filter(|rotation| rotation.signs);
        let report = CertificateMessage {
            trusted_roots: trusted,
            wanted_issuer: signs.map(|rotation| rotation.cert_pem.clone()),
        };
        for machine in self.machines.values_mut().filter(|machine| machine.is_up) {
            if force {
                (machine.from_leader, machine.to_leader) = Default::default();
            }
            machine.from_leader.push_back(report.clone());
        }
    }

    /// Performs one random event.
    fn random_step(&mut self) {
        let nodes: Vec<NodeId> = self.machines.keys().copied().collect();
        let node = nodes[self.random_below(nodes.len() as u64) as usize];
        match self.random_below(40) {
            0 => {
                let name = format!("root{}", self.testbed.now.0);
                let requested = next(&self.testbed, &name);
                let _ = self.testbed.submit(&requested);
            }
            1 => {
                let machine = self.machines.get_mut(&node).expect("the node is part of the simulation");
                machine.is_up = !machine.is_up;
                (machine.from_leader, machine.to_leader) = Default::default();
                self.send_roots(true);
            }
            // Another leader takes over.
            2 => self.send_roots(true),
            3..=20 => self.deliver_to_node(node),
            _ => self.deliver_to_leader(node),
        }
        self.testbed.pass(Duration::from_millis(200));
        let up_nodes: Vec<NodeId> =
            self.machines.iter().filter(|(_, machine)| machine.is_up).map(|(node, _)| *node).collect();
        up_nodes
            .into_iter()
            .for_each(|node| self.testbed.heartbeats.record_heartbeat(node, self.testbed.now));
        self.testbed.tick();
        self.send_roots(false);
    }

    /// A node receives its next message from the leader.
    fn deliver_to_node(&mut self, node: NodeId) {
        let fails = self.random_below(4) == 0;
        let signer = self.testbed.state.cluster().expect("a cluster").signing_ca();
        let issuer = signer.cert_pem.to_owned();
        let crossed = signer.cross_pem.is_some();
        let cluster_root = self.testbed.state.cluster().expect("a cluster").ca_cert_pem.clone();
        let machine = self.machines.get_mut(&node).expect("the node is part of the simulation");
        let Some(report) = machine.from_leader.pop_front() else { return };
        machine.trusted_roots = report.trusted_roots;
        if report.wanted_issuer.is_some_and(|wanted_issuer| wanted_issuer != machine.cert) && !fails {
            machine.chain_roots = BTreeSet::from([issuer.clone()]);
            if crossed {
                machine.chain_roots.insert(cluster_root);
            }
            machine.cert = issuer;
        }
        let digest = |cert: &String| cert.trim_end_matches(" cert").to_owned();
        machine
            .to_leader
            .push_back((machine.trusted_roots.iter().map(digest).collect(), digest(&machine.cert)));
        if fails {
            // The renewal failed, so the node tries again with the leader's latest message.
            self.send_roots(true);
        }
    }

    /// The leader receives the next message from a node.
    fn deliver_to_leader(&mut self, node: NodeId) {
        let Some((trusted_roots, issuer)) =
            self.machines.get_mut(&node).and_then(|machine| machine.to_leader.pop_front())
        else {
            return;
        };
        if let Some(note) = record_certificate_report(&self.testbed.state, node, &trusted_roots, &issuer) {
            self.testbed.commit(vec![note]).expect("a fresh certificate report must commit");
        }
    }

    fn assert_mutual_trust(&self) {
        for (one, other) in
            self.machines.iter().flat_map(|one| self.machines.iter().map(move |other| (one, other)))
        {
            assert!(
                !one.1.trusted_roots.is_disjoint(&other.1.chain_roots),
                "{one:?} does not trust {other:?} in {:?}",
                self.testbed.state.cluster()
            );
        }
    }
}

#[test]
fn nodes_always_trust_each_other_and_reach_the_last_root() {
    let mut rotations = 0;
    for seed in 0..150 {
        let mut walk = RandomWalk::new(seed);
        for _ in 0..300 {
            walk.random_step();
            walk.assert_mutual_trust();
        }
        walk.machines.values_mut().for_each(|machine| machine.is_up = true);
        walk.send_roots(true);
        let nodes: Vec<NodeId> = walk.machines.keys().copied().collect();
        for _ in 0..60 {
            for node in &nodes {
                walk.testbed.heartbeats.record_heartbeat(*node, walk.testbed.now);
                walk.deliver_to_node(*node);
                walk.deliver_to_leader(*node);
            }
            walk.testbed.pass(Duration::from_millis(200));
            walk.testbed.tick();
            walk.send_roots(false);
            walk.assert_mutual_trust();
        }
        assert_eq!(rotation_progress(&walk.testbed.state), None, "seed {seed} does not terminate");
        let root = walk.testbed.state.cluster().expect("a cluster").ca_cert_pem.clone();
        assert!(walk.machines.values().all(|machine| machine.cert == root), "seed {seed}");
        assert!(
            walk.machines.values().all(|machine| machine.trusted_roots == BTreeSet::from([root.clone()]))
        );
        rotations += usize::from(root != "cert");
    }
    assert!(rotations > 100, "only {rotations} walks reached a new root");
}
