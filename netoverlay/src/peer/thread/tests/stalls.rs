//! Real QUIC endpoints whose threads are frozen and resumed in awkward orders.

use super::*;

impl Pair {
    /// Runs one node for `time` while the other is frozen.
    fn run_alone(&mut self, node: usize, time: Duration) {
        let until = self.now + time;
        for _ in 0..STEPS_MAX {
            self.barrier.send(b"all?").unwrap();
            self.barrier.recv(&mut [0; 8]).unwrap();
            if self.nodes[node].step(self.now) {
                continue;
            }
            if self.now == until {
                return;
            }
            self.now = self.nodes[node].driver.next_deadline().map_or(until, |alarm| alarm.min(until));
        }
        panic!("node {} spins", NAMES[node]);
    }

    fn assert_recovers(&mut self, case: &str) {
        self.pass(Duration::from_secs(3));
        for node in &mut self.nodes {
            let status = node.driver.status(self.now);
            assert!(status[0].connected && !status[0].suspect, "{case}: {status:?}");
        }
        self.exchange();
    }
}

#[test]
fn nodes_stay_connected_when_the_old_connection_and_a_new_dial_respond_together() {
    let mut pair = Pair::new(&TestCa::new());
    // Connections are driven in the order of their handles, so both orders are tried.
    for round in 0..8 {
        pair.run_alone(0, Duration::from_millis(503));
        pair.run_alone(1, Duration::from_millis(15));
        pair.assert_recovers(&format!("round {round}"));
        pair.disconnect(0);
        pair.pass(Duration::from_secs(1));
    }
}

#[test]
fn nodes_reconnect_after_random_stalls() {
    const STALLS_MS: [u64; 8] = [0, 3, 15, 210, 503, 1_100, 2_020, 11_000];
    let mut pair = Pair::new(&TestCa::new());
    for seed in 0..60 {
        let mut random = crate::testing::Random::new(seed);
        for _ in 0..8 {
            let stall = Duration::from_millis(STALLS_MS[random.below(STALLS_MS.len())]);
            pair.run_alone(random.below(2), stall);
        }
        pair.assert_recovers(&format!("seed {seed}"));
    }
}
