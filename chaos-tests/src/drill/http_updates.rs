//! Rolling updates behind the gateways: every node serves the service's route while tasks are replaced, the leader's
//! daemon is killed, and all daemons and gateways are upgraded to another build. No request may fail.

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;

use super::Load;
use super::load::Shot;
use super::machines::LONG;
use super::phases::Scene;
use super::updates::{ORDERS, begin, complete};

/// Six tasks with a route, and 500 requests a second to the nodes' gateways.
pub const LOAD: Load = Load {
    replicas: 6,
    // The host that the drill's requests name.
    options: "--http drill --health-http /healthz:80 --health-start-period 20s --health-start-interval 100ms",
    network: "",
    virtual_ip: 10,
    published: 10,
    gateways: 510,
    write_pause: Duration::from_millis(400),
};

/// The minimum request rate to the gateways, per second.
const RATE: f64 = 500.0;
const UPDATES: usize = 20;
/// The update in which the leader's daemon is killed, and that in which the nodes are upgraded.
const LEADER_KILLED: usize = 6;
const NODES_UPGRADED: usize = 13;
/// The time that an update should not add to any request.
const SLOWEST_MS: f64 = 250.0;

/// Runs twenty updates, alternating between the two update orders.
pub fn updates(scene: &mut Scene<'_>) -> Result<()> {
    let since = scene.now();
    let mut harmed = Vec::new();
    for (number, order) in (0..UPDATES).zip(ORDERS.into_iter().cycle()) {
        let begun = scene.now();
        begin(scene, order)?;
        match number {
            LEADER_KILLED => {
                let leader = scene.victims[0].clone();
                scene.harm(&format!("the daemon of {leader}, the leader, is killed"));
                scene.site.lab()?.daemon_kill(&leader)?;
                scene.site.lab()?.daemon_start(&leader)?;
                scene.site.whole(LONG)?;
            }
            NODES_UPGRADED => {
                for node in scene.site.nodes()? {
                    scene.harm(&format!("the daemon and the gateway of {node} are replaced"));
                    scene.site.lab()?.daemon_upgrade(&node)?;
                    scene.site.whole(LONG)?;
                }
            }
            _ => {}
        }
        complete(scene, order)?;
        if [LEADER_KILLED, NODES_UPGRADED].contains(&number) {
            harmed.push(begun..scene.now());
        }
    }
    account(scene, since, &harmed);
    Ok(())
}

/// Records the results of the requests. Those in the `harmed` updates may wait for a daemon.
fn account(scene: &mut Scene<'_>, since: Duration, harmed: &[Range<Duration>]) {
    let until = scene.now();
    scene.settle();
    let sent = |shot: &Shot| (since..=until).contains(&shot.at);
    let shots: Vec<Shot> = scene.shots("gateways").into_iter().filter(sent).collect();
    let rate = shots.len() as f64 / (until - since).as_secs_f64().max(0.001);
    scene.measure("rate", rate, "per s", None, None);
    let least = RATE / f64::from(scene.site.pace);
    scene.expect(rate >= least, format!("{rate:.0} requests a second went to the gateways, not {least:.0}"));
    let failed: Vec<&Shot> = shots.iter().filter(|shot| !shot.ok).collect();
    for shot in &failed {
        let (at, took) = (shot.at.as_secs_f64(), shot.took.as_secs_f64() * 1e3);
        scene.note(&format!("a request that was sent at {at:.3} s failed after {took:.0} ms"));
    }
    scene.measure("failed_requests", failed.len() as f64, "count", Some(0.0), Some(0.0));
    let slowest = |is_harmed: bool| {
        let of_kind = |shot: &&Shot| harmed.iter().any(|time| time.contains(&shot.at)) == is_harmed;
        shots.iter().filter(of_kind).map(|shot| shot.took).max().unwrap_or_default().as_secs_f64() * 1e3
    };
    let target = SLOWEST_MS * f64::from(scene.site.pace);
    scene.measure("slowest", slowest(false), "ms", Some(target), None);
    scene.measure("slowest_without_daemon", slowest(true), "ms", None, None);
}
