//! Timeouts that follow the network.

use super::registers::encode;
use super::scenario::scenario;
use futures_util::future::join_all;
use rswarm_chaos::history::RegisterOp;
use std::time::Duration;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const LAN_HEARTBEAT: Duration = Duration::from_millis(100);

#[test]
fn distant_managers_keep_their_leader_and_fail_over_quickly_once_they_are_close_again() {
    scenario(async |mut scenario| {
        let term = scenario.term();
        scenario.world.network.set_delay(60, 120);
        scenario.world.network.set_loss(1);
        scenario.write(150 * SECOND).await;
        sleep(150 * SECOND).await;
        assert!(scenario.term() <= term + 2, "{} elections", scenario.term() - term);

        scenario.world.network.heal();
        sleep(60 * SECOND).await;
        scenario.world.crash(scenario.leader().await, true).await;
        let outage = scenario.time_until_write().await;
        assert!(outage < SECOND, "{outage:?}");
        scenario.shut_down().await;
    });
}

#[test]
fn distant_managers_elect_a_leader_after_a_power_cut() {
    scenario(async |mut scenario| {
        scenario.world.network.set_delay(150, 200);
        for id in 1..=3 {
            scenario.world.crash(id, true).await;
            scenario.world.boot(id).await;
        }
        let outage = scenario.time_until_write().await;
        assert!(outage < 10 * SECOND, "{outage:?}");
        scenario.shut_down().await;
    });
}

#[test]
fn a_spurious_election_doubles_the_timeouts_for_five_minutes() {
    scenario(async |scenario| {
        sleep(SECOND).await;
        let mut terms = vec![scenario.term()];
        for _ in 0..6 {
            scenario.isolate(scenario.leader().await);
            sleep(SECOND * 6 / 10).await;
            scenario.world.network.heal();
            sleep(10 * SECOND).await;
            terms.push(scenario.term());
        }
        terms.dedup();
        let elections = terms.len() - 1;
        assert!((1..=2).contains(&elections), "terms {terms:?}");
        let status = scenario.log(2).status();
        assert!(status.recent_elections >= elections, "{status:?}");
        assert!(status.heartbeat_interval >= LAN_HEARTBEAT * (1 << elections), "{status:?}");

        sleep(330 * SECOND).await;
        let status = scenario.log(2).status();
        assert_eq!((status.heartbeat_interval, status.recent_elections), (LAN_HEARTBEAT, 0));
        scenario.shut_down().await;
    });
}

#[test]
fn transfers_crashes_and_long_partitions_leave_the_timeouts_alone() {
    scenario(async |mut scenario| {
        sleep(SECOND).await;
        scenario.log(1).transfer_leadership(None).await.expect("another manager takes over");
        sleep(2 * SECOND).await;
        for id in 1..=3 {
            assert_eq!(scenario.log(id).status().recent_elections, 0, "manager {id}");
        }

        let leader = scenario.leader().await;
        scenario.world.crash(leader, false).await;
        scenario.world.boot(leader).await;
        scenario.write(3 * SECOND).await;

        scenario.isolate(scenario.leader().await);
        sleep(5 * SECOND).await;
        scenario.world.network.heal();
        sleep(3 * SECOND).await;
        for id in 1..=3 {
            assert_eq!(scenario.log(id).status().heartbeat_interval, LAN_HEARTBEAT, "manager {id}");
        }
        scenario.shut_down().await;
    });
}

#[test]
fn a_write_waits_for_followers_that_are_late() {
    scenario(async |scenario| {
        sleep(SECOND).await;
        let leader = &scenario.log(1);
        let writes = (0..100).map(|number| async move {
            sleep(Duration::from_millis(number * 10)).await;
            leader.propose(encode(0, RegisterOp::Write(number))).await.err()
        });
        let stall_once = async {
            for sync_time in [Duration::from_millis(480), Duration::from_millis(1)] {
                sleep(LAN_HEARTBEAT).await;
                scenario.disk(2).set_sync_time(sync_time);
                scenario.disk(3).set_sync_time(sync_time);
            }
        };
        let (errors, ()) = tokio::join!(join_all(writes), stall_once);
        assert_eq!(errors.into_iter().flatten().next(), None);
        scenario.shut_down().await;
    });
}
