//! Managers that restart, with their own disk or with an earlier copy of it.

use super::scenario::scenario;
use super::world::member;
use rswarm_raft::MemberRole;
use std::time::Duration;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_reverted_leader_or_follower_is_detected_even_if_its_network_comes_up_late() {
    for victim in [1, 2] {
        scenario(async move |mut scenario| {
            let copy = scenario.world.copy_disk(victim);
            scenario.write(SECOND).await;
            scenario.world.revert_disk(victim, copy).await;
            scenario.isolate(victim);
            scenario.world.boot(victim).await;
            scenario.write(20 * SECOND).await;

            scenario.world.network.heal();
            sleep(3 * SECOND).await;
            for id in 1..=3 {
                assert_eq!(scenario.log(id).status().reverted, id == victim, "manager {id}");
            }
            scenario.shut_down().await;
        });
    }
}

#[test]
fn a_new_member_that_hears_from_followers_before_the_leader_is_not_reverted() {
    scenario(async |mut scenario| {
        scenario.world.boot(4).await;
        scenario.world.network.cut(1, 4);
        scenario.log(1).add(member(4), MemberRole::Learner, SECOND).await.expect("a learner is added");
        sleep(5 * SECOND).await;
        assert!(!scenario.log(4).status().reverted);
        scenario.world.crash(4, false).await;
        scenario.shut_down().await;
    });
}

#[test]
fn an_ordinary_restart_restores_the_quorum_while_another_manager_is_down() {
    scenario(async |mut scenario| {
        scenario.write(SECOND).await;
        scenario.isolate(3);
        for id in [2, 1] {
            scenario.world.crash(id, true).await;
            scenario.world.boot(id).await;
            let outage = scenario.time_until_write().await;
            // The simulated network resets no connections, so a broken stream takes up to 4 s to time out.
            assert!(outage < 5 * SECOND, "{outage:?} after manager {id} restarted");
        }
        scenario.shut_down().await;
    });
}
