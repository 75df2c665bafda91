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
    trusted: BTreeSet<String>,
    wanted: Option<String>,
}

/// One node: its stored certificates, and the messages between it and the leader.
#[derive(Debug)]
struct Machine {
    is_up: bool,
    trusts: BTreeSet<String>,
    cert: String,
    /// The roots that its certificate chains to, through the intermediates that it presents.
    shows: BTreeSet<String>,
    down: VecDeque<CertificateMessage>,
    up: VecDeque<(Vec<String>, String)>,
}

struct Walk {
    testbed: Testbed,
    machines: BTreeMap<NodeId, Machine>,
    random: u64,
    told: u64,
}

impl Walk {
    fn new(seed: u64) -> Self {
        let (testbed, nodes) = testbed();
        let one = || BTreeSet::from(["cert".to_owned()]);
        let machine = || Machine {
            is_up: true,
            trusts: one(),
            cert: "cert".into(),
            shows: one(),
            down: VecDeque::new(),
            up: VecDeque::new(),
        };
        let machines = nodes.into_iter().map(|node| (node, machine())).collect();
        Self { testbed, machines, random: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1, told: 0 }
    }

    fn below(&mut self, end: u64) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        (self.random >> 20) % end
    }

    fn tell(&mut self, anew: bool) {
        let cluster = self.testbed.state.cluster().expect("a cluster");
        if !anew && self.told == cluster.meta.version {
            return;
        }
        self.told = cluster.meta.version;
        let trusted =
            cluster.also_trusted().chain([cluster.ca_cert_pem.as_str()]).map(str::to_owned).collect();
        let signs = cluster.rotation.as_deref().filter(|rotation| rotation.signs);
        let report = CertificateMessage { trusted, wanted: signs.map(|rotation| rotation.cert_pem.clone()) };
        for machine in self.machines.values_mut().filter(|machine| machine.is_up) {
            if anew {
                (machine.down, machine.up) = Default::default();
            }
            machine.down.push_back(report.clone());
        }
    }

    /// Performs one random event.
    fn step(&mut self) {
        let nodes: Vec<NodeId> = self.machines.keys().copied().collect();
        let node = nodes[self.below(nodes.len() as u64) as usize];
        match self.below(40) {
            0 => {
                let name = format!("root{}", self.testbed.now.0);
                let requested = next(&self.testbed, &name);
                let _ = self.testbed.ask(&requested);
            }
            1 => {
                let machine = self.machines.get_mut(&node).expect("it is one");
                machine.is_up = !machine.is_up;
                (machine.down, machine.up) = Default::default();
                self.tell(true);
            }
            // Another leader takes over.
            2 => self.tell(true),
            3..=20 => self.hears(node),
            _ => self.says(node),
        }
        self.testbed.pass(Duration::from_millis(200));
        let up: Vec<NodeId> =
            self.machines.iter().filter(|(_, machine)| machine.is_up).map(|(node, _)| *node).collect();
        up.into_iter().for_each(|node| self.testbed.heartbeats.beat(node, self.testbed.now));
        self.testbed.tick();
        self.tell(false);
    }

    /// A node receives its next message from the leader.
    fn hears(&mut self, node: NodeId) {
        let fails = self.below(4) == 0;
        let signer = self.testbed.state.cluster().expect("a cluster").signer();
        let (issuer, crossed) = (signer.cert_pem.to_owned(), signer.cross_pem.is_some());
        let named = self.testbed.state.cluster().expect("a cluster").ca_cert_pem.clone();
        let machine = self.machines.get_mut(&node).expect("it is one");
        let Some(report) = machine.down.pop_front() else { return };
        machine.trusts = report.trusted;
        if report.wanted.is_some_and(|wanted| wanted != machine.cert) && !fails {
            machine.shows = BTreeSet::from([issuer.clone()]);
            if crossed {
                machine.shows.insert(named);
            }
            machine.cert = issuer;
        }
        let digest = |cert: &String| cert.trim_end_matches(" cert").to_owned();
        machine.up.push_back((machine.trusts.iter().map(digest).collect(), digest(&machine.cert)));
        if fails {
            // The renewal failed, so the node tries again with the leader's latest message.
            self.tell(true);
        }
    }

    /// The leader receives the next message from a node.
    fn says(&mut self, node: NodeId) {
        let Some((trusts, issuer)) = self.machines.get_mut(&node).and_then(|machine| machine.up.pop_front())
        else {
            return;
        };
        if let Some(note) = note(&self.testbed.state, node, &trusts, &issuer) {
            self.testbed.commit(vec![note]).expect("never stale");
        }
    }

    fn all_believe(&self) {
        for (one, other) in
            self.machines.iter().flat_map(|one| self.machines.iter().map(move |other| (one, other)))
        {
            assert!(
                !one.1.trusts.is_disjoint(&other.1.shows),
                "{one:?} does not believe {other:?} in {:?}",
                self.testbed.state.cluster()
            );
        }
    }
}

#[test]
fn nodes_always_trust_each_other_and_reach_the_last_root() {
    let mut rotations = 0;
    for seed in 0..150 {
        let mut walk = Walk::new(seed);
        for _ in 0..300 {
            walk.step();
            walk.all_believe();
        }
        walk.machines.values_mut().for_each(|machine| machine.is_up = true);
        walk.tell(true);
        let nodes: Vec<NodeId> = walk.machines.keys().copied().collect();
        for _ in 0..60 {
            for node in &nodes {
                walk.testbed.heartbeats.beat(*node, walk.testbed.now);
                walk.hears(*node);
                walk.says(*node);
            }
            walk.testbed.pass(Duration::from_millis(200));
            walk.testbed.tick();
            walk.tell(false);
            walk.all_believe();
        }
        assert_eq!(progress(&walk.testbed.state), None, "seed {seed} does not come to an end");
        let root = walk.testbed.state.cluster().expect("a cluster").ca_cert_pem.clone();
        assert!(walk.machines.values().all(|machine| machine.cert == root), "seed {seed}");
        assert!(walk.machines.values().all(|machine| machine.trusts == BTreeSet::from([root.clone()])));
        rotations += usize::from(root != "cert");
    }
    assert!(rotations > 100, "only {rotations} walks came to another root");
}
