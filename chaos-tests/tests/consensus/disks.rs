//! Managers whose disks are slow, stuck, full or broken, while the others keep running.

use super::registers::encode;
use super::world::{Plan, World};
use rswarm_chaos::history::RegisterOp;
use rswarm_raft::sim::Disk;
use rswarm_raft::{Log, ProposeError};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The time limit of every step.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a scenario with three managers whose disks are equal.
fn scenario<F: Future<Output = ()>>(run_steps: impl FnOnce(Scenario) -> F + Send + 'static) {
    let output = std::thread::spawn(move || {
        rswarm_raft::sim::seed(5);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.expect("a runtime starts").block_on(async {
            let mut world = World::new(Plan { snapshot_after: 5000, ..super::plan(5, 3, 0) });
            world.bootstrap().await;
            let scenario = Scenario { world, written: 0 };
            for id in 1..=3 {
                scenario.disk(id).set_sync_time(Duration::from_millis(1));
            }
            run_steps(scenario).await;
        });
    });
    output.join().expect("the scenario does not panic");
}

struct Scenario {
    world: World,
    written: u64,
}

impl Scenario {
    fn disk(&self, id: u64) -> Disk {
        self.world.disks.lock().unwrap()[&id].clone()
    }

    fn log(&self, id: u64) -> Log {
        self.world.logs().remove(&id).expect("the manager is running").0
    }

    /// Writes consecutive values to the current leader for this duration.
    async fn write(&mut self, time: Duration) {
        let until = Instant::now() + time;
        let before = self.written;
        while Instant::now() < until {
            let Some(leader) = self.world.leader() else {
                sleep(Duration::from_millis(5)).await;
                continue;
            };
            let log = self.log(leader);
            let requested = log.propose(encode(0, RegisterOp::Write(self.written + 1)));
            if timeout(Duration::from_millis(500), requested).await.is_ok_and(|done| done.is_ok()) {
                self.written += 1;
            }
            sleep(Duration::from_millis(5)).await;
        }
        assert!(self.written > before, "nothing was written");
    }

    async fn leader(&self) -> u64 {
        let found = async {
            loop {
                if let Some(leader) = self.world.leader() {
                    return leader;
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, found).await.expect("a leader is elected")
    }

    fn term(&self) -> u64 {
        self.world.logs().values().map(|(log, _)| log.status().term).max().unwrap_or(0)
    }

    async fn wait_for_replication(&self) {
        let last = self.log(self.leader().await).status().last_log;
        for (log, _) in self.world.logs().into_values() {
            log.wait(TIMEOUT, |status| status.applied >= last).await.expect("the manager catches up");
        }
    }

    async fn shut_down(mut self) {
        for id in 1..=3 {
            self.world.crash(id, false).await;
        }
    }
}

#[test]
fn a_leader_with_a_stuck_disk_transfers_leadership_permanently() {
    scenario(async |mut scenario| {
        scenario.write(Duration::from_secs(1)).await;
        let stuck = scenario.leader().await;
        scenario.disk(stuck).set_sync_time(Duration::from_secs(8));
        scenario.write(Duration::from_secs(3)).await;
        assert_ne!(scenario.leader().await, stuck, "the leader did not change");
        let term = scenario.term();
        scenario.write(Duration::from_secs(20)).await;
        scenario.disk(stuck).set_sync_time(Duration::from_millis(1));
        scenario.write(Duration::from_secs(40)).await;
        assert_eq!(scenario.term(), term, "leadership flapped");
        scenario.wait_for_replication().await;
        scenario.shut_down().await;
    });
}

#[test]
fn a_leader_with_the_slowest_disk_transfers_leadership_once() {
    scenario(async |mut scenario| {
        let slow = scenario.leader().await;
        scenario.disk(slow).set_sync_time(Duration::from_millis(200));
        scenario.write(Duration::from_secs(15)).await;
        assert_ne!(scenario.leader().await, slow, "the leader did not change");
        let term = scenario.term();
        scenario.write(Duration::from_secs(30)).await;
        assert_eq!(scenario.term(), term, "leadership flapped");
        scenario.shut_down().await;
    });
}

#[test]
fn equally_slow_disks_do_not_change_the_leader() {
    scenario(async |mut scenario| {
        for id in 1..=3 {
            scenario.disk(id).set_sync_time(Duration::from_millis(150));
        }
        let term = scenario.term();
        scenario.write(Duration::from_secs(30)).await;
        assert_eq!(scenario.term(), term, "leadership moved");
        scenario.shut_down().await;
    });
}

#[test]
fn a_leader_with_a_full_disk_steps_down_and_catches_up_once_space_is_freed() {
    scenario(async |mut scenario| {
        let full = scenario.leader().await;
        scenario.disk(full).set_full(true);
        scenario.write(Duration::from_secs(2)).await;
        let next = scenario.leader().await;
        assert_ne!(next, full, "the leader did not change");
        for id in (1..=3).filter(|id| *id != full) {
            let known = scenario.log(id).members_with_full_disk();
            assert_eq!(
                known.into_iter().map(|id| id.0).collect::<Vec<_>>(),
                [full],
                "as seen by manager {id}"
            );
        }
        // More than the full disk has room for.
        scenario.write(Duration::from_secs(60)).await;
        let term = scenario.term();
        scenario.disk(full).set_full(false);
        scenario.write(Duration::from_secs(5)).await;
        scenario.wait_for_replication().await;
        assert_eq!(scenario.term(), term, "the recovered manager caused an election");
        assert!(scenario.log(next).members_with_full_disk().is_empty());
        scenario.shut_down().await;
    });
}

#[test]
fn with_all_disks_full_writes_are_rejected_and_reads_succeed() {
    scenario(async |mut scenario| {
        scenario.write(Duration::from_secs(1)).await;
        for id in 1..=3 {
            scenario.disk(id).set_full(true);
        }
        let leader = scenario.log(scenario.leader().await);
        let rejected = leader.propose(encode(0, RegisterOp::Write(0))).await;
        assert!(matches!(&rejected, Err(ProposeError::Full(full)) if full.needed_bytes > 0), "{rejected:?}");
        for (log, _) in scenario.world.logs().into_values() {
            log.read_index().await.expect("reads are answered");
        }
        let term = scenario.term();
        for id in 1..=3 {
            scenario.disk(id).set_full(false);
        }
        scenario.write(Duration::from_secs(1)).await;
        assert_eq!(scenario.term(), term, "an unnecessary election took place");
        scenario.shut_down().await;
    });
}

#[test]
fn after_a_failed_sync_a_manager_is_out_until_its_log_is_reopened() {
    scenario(async |mut scenario| {
        scenario.write(Duration::from_secs(1)).await;
        let leader = scenario.leader().await;
        for broken in [leader % 3 + 1, leader] {
            scenario.disk(broken).fail_next_sync();
            scenario.write(Duration::from_secs(4)).await;
            let status = scenario.log(broken).status();
            assert!(
                status.fatal_error.is_some_and(|why| why.contains("cannot write")),
                "the error is not reported"
            );
            assert_ne!(scenario.leader().await, broken, "the leader did not change");
            scenario.world.crash(broken, true).await;
            scenario.write(Duration::from_secs(1)).await;
            scenario.world.boot(broken).await;
            scenario.wait_for_replication().await;
        }
        scenario.shut_down().await;
    });
}
