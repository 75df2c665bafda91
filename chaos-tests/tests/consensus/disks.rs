//! Managers whose disks are slow, stuck, full or broken, while the others keep running.

use super::registers::encode;
use super::scenario::scenario;
use rswarm_chaos::history::RegisterOp;
use rswarm_raft::ProposeError;
use std::time::Duration;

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
