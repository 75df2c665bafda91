//! Alerts about quorum loss, which every manager sends on its own. They cannot go through the Raft log, so they are
//! queued in a local file, which holds no URLs and exists only until they have been resolved and delivered.

use super::courier::{AlertSender, cluster_now};
use crate::api::problems::membership_problem;
use crate::member::Member;
use prost::Message as _;
use rswarm_control::model::{AlertOutbox, AlertReceiver, NodeCondition};
use rswarm_control::report::alerts::{Observation, leader_seed, quorum_seed};
use rswarm_control::report::problems::{Kind, Subject};
use rswarm_manager::{Manager, leader_hint};
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

type Outboxes = BTreeMap<u64, AlertOutbox>;

/// Sends alerts about quorum loss until the manager stops or the cluster has no alert receivers.
pub(super) async fn run(member: &Member, manager: &Arc<Manager>) {
    let path = member.host_services().config.state_dir.join("quorum-alerts");
    let mut notifier = AlertSender::default();
    let mut stored = load(&path).await;
    let mut seed = 0;
    let mut used_seed = None;
    let mut conditions = Vec::new();
    while member.manager().is_some_and(|current| Arc::ptr_eq(&current, manager)) {
        let state = manager.cluster().state();
        let now = cluster_now(&state);
        let problem = describe_outage(manager).map(|it| membership_problem(Subject::Cluster, &it, Some(now)));
        if problem.is_some() {
            seed = quorum_seed(&state);
        } else if !stored.is_empty() {
            used_seed = Some(seed);
        }
        // If an earlier outage already used this seed, choose another, so that the new outage gets its own alert ID.
        let unique_seed = if used_seed == Some(seed) { leader_seed(&state, now) } else { seed };
        let observed = Observation::new(Vec::from_iter(problem), now);
        let receivers =
            Vec::from_iter(state.alert_receivers().filter(|it| it.spec.webhook.is_some()).map(|it| {
                let name = it.name.clone();
                let spec = it.spec.clone();
                let outbox = stored.get(&it.id).cloned().unwrap_or_default();
                let mut receiver =
                    AlertReceiver { name, id: it.id, spec, outbox, ..AlertReceiver::default() };
                notifier.update(&state, &mut receiver, &observed, unique_seed);
                receiver
            }));
        let in_use = receivers.iter().filter(|it| it.outbox != AlertOutbox::default());
        let outboxes: Outboxes = in_use.map(|it| (it.id, it.outbox.clone())).collect();
        if outboxes != stored {
            // Send the alert even if saving it fails, because a full disk may be the cause of the outage.
            if let Err(error) = save(path.clone(), &outboxes).await {
                tracing::warn!(%error, "cannot store the alerts about quorum loss");
            }
            stored = outboxes;
        }
        let current = Vec::from_iter(receivers.iter().filter_map(failure_condition));
        if current != conditions {
            member.set_conditions("alerts", current.clone());
            conditions = current;
        }
        if state.alert_receivers().next().is_none() {
            break;
        }
        receivers.iter().for_each(|receiver| notifier.send_events(&state, receiver));
        notifier.wait(&state).await;
    }
    member.set_conditions("alerts", Vec::new());
}

fn describe_outage(manager: &Manager) -> Option<String> {
    let log = manager.cluster().log();
    let raft = log.status();
    let voters = raft.voters.len();
    let host = rswarm_base::machine::hostname;
    // Also require contact with a quorum, because a restarted manager remembers a leader that it has not heard from
    // yet.
    let has_leader = leader_hint(&raft).is_some() && (voters < 2 || raft.quorum_seen_at.is_some());
    if raft.removed {
        None
    } else if log.disk_full().is_some() && (raft.is_leader() || !has_leader) {
        Some(format!(
            "manager {} has no disk space for its log, so nothing is restarted, moved or changed",
            host()
        ))
    } else {
        (!has_leader).then(|| {
            format!(
                "no quorum: manager {} cannot reach a leader; unless {} of {voters} managers reach each other, nothing \
                 is restarted, moved or changed",
                host(),
                voters / 2 + 1
            )
        })
    }
}

fn failure_condition(receiver: &AlertReceiver) -> Option<NodeCondition> {
    let name = &receiver.name;
    let error = &receiver.outbox.error;
    (!error.is_empty()).then(|| {
        let message = format!("its alerts about quorum loss do not reach receiver {name}: {error}");
        NodeCondition::new(Kind::Host, message, "every manager must be able to reach the webhook")
    })
}

async fn load(path: &Path) -> Outboxes {
    let bytes = tokio::fs::read(path).await.unwrap_or_default();
    let outboxes = pb::QuorumAlerts::decode(&bytes[..]).unwrap_or_default().outboxes;
    outboxes.into_iter().filter_map(|(id, wire)| Some((id, wire.try_into().ok()?))).collect()
}

async fn save(path: PathBuf, outboxes: &Outboxes) -> anyhow::Result<()> {
    if outboxes.is_empty() {
        return Ok(tokio::fs::remove_file(path).await?);
    }
    let bytes = pb::QuorumAlerts { outboxes: outboxes.iter().map(|(id, it)| (*id, it.into())).collect() }
        .encode_to_vec();
    tokio::task::spawn_blocking(move || rswarm_containers::disk::write_atomically(&path, &bytes)).await??;
    Ok(())
}
