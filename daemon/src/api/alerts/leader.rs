//! Alerting on the leader: observes the cluster's problems, commits alert events, and sends them and heartbeats to the
//! receivers.

use super::courier::{AlertSender, cluster_now};
use crate::api::{problems, status};
use crate::member::Member;
use rswarm_control::model::AlertReceiver;
use rswarm_control::report::alerts::{Observation, leader_seed};
use rswarm_control::report::problems::Subject;
use rswarm_control::rules::access::Caller;
use rswarm_manager::{Manager, leader_hint};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often to check for problems while the state is unchanged. Some, such as certificate expiry, arise without a
/// state change.
const IDLE_OBSERVATION_INTERVAL: Duration = Duration::from_secs(10);
const OBSERVATION_INTERVAL_MIN: Duration = Duration::from_millis(900);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the leader's loop that evaluates and delivers alerts, until there are no receivers.
pub(super) async fn run(member: &Arc<Member>, manager: &Arc<Manager>) {
    let cluster = manager.cluster();
    let mut notifier = AlertSender::default();
    let mut observed = Observation::default();
    let mut last = None::<(u64, Instant)>;
    while super::sends_alerts(&cluster.state()) {
        // Pause without a quorum: a partitioned leader keeps its term, but must send neither outdated alerts nor
        // heartbeats.
        if leader_hint(&cluster.log().status()).is_none() {
            notifier.wait(&cluster.state()).await;
            continue;
        }
        let index = cluster.state().applied_index();
        let is_outdated = last.is_none_or(|(observed_index, at)| {
            let is_idle = observed_index == index && !notifier.is_pending();
            at.elapsed() >= if is_idle { IDLE_OBSERVATION_INTERVAL } else { OBSERVATION_INTERVAL_MIN }
        });
        if is_outdated {
            let member = member.clone();
            let manager = manager.clone();
            let Ok(current) = tokio::task::spawn_blocking(move || observe(&member, &manager)).await else {
                // Observing the problems panicked. Send neither alerts nor heartbeats until a retry succeeds.
                tokio::time::sleep(IDLE_OBSERVATION_INTERVAL).await;
                continue;
            };
            observed = current;
            last = Some((index, Instant::now()));
        }
        let state = cluster.state();
        let mut is_stored = true;
        let now = cluster_now(&state);
        for stored in state.alert_receivers() {
            let mut receiver = AlertReceiver::clone(stored);
            notifier.update(&state, &mut receiver, &observed, leader_seed(&state, now));
            if let Some(change) = receiver.into_change(&state) {
                let commit = tokio::time::timeout(COMMIT_TIMEOUT, cluster.commit(vec![change], now));
                is_stored &= matches!(commit.await, Ok(Ok(_)));
            }
        }
        // Check the quorum again, because it may have been lost while a commit was waiting.
        let state = cluster.state();
        let has_quorum = leader_hint(&cluster.log().status()).is_some();
        for receiver in state.alert_receivers().filter(|_| has_quorum) {
            notifier.send_events(&state, receiver);
            if is_stored {
                notifier.send_heartbeat(&state, receiver);
            }
        }
        notifier.wait(&state).await;
    }
}

fn observe(member: &Member, manager: &Manager) -> Observation {
    let state = manager.cluster().state();
    let mut all_problems = problems::all_problems(member, &Caller::root(), Some(&state), true);
    // Attribute replication problems to the cluster, so that their alerts do not depend on which manager is the leader.
    let messages = status::replication_problems(member, manager);
    all_problems
        .extend(messages.iter().map(|message| problems::membership_problem(Subject::Cluster, message, None)));
    Observation::new(all_problems, cluster_now(&state))
}
