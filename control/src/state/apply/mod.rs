//! Applies proposals to the state atomically.

mod accounts;
mod alerts;
mod autolock;
mod autoscale;
mod backups;
mod certificates;
mod clock;
mod cron;
mod file_objects;
mod gateways;
mod history;
mod manifests;
mod namespaces;
mod nodes;
mod reason;
mod releases;
mod root_ca;
mod services;
mod stops;
mod strategy;
mod syncs;
mod tasks;
mod volumes;

use super::{
    ApplyResult, Change, EventKind, Object, ObjectEvent, Proposal, StaleProposal, State, stale_error,
};
use crate::ids::ClusterId;
use crate::ids::ServiceId;
use crate::model::{Cluster, Meta, Node, Role};
use crate::state::events;
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl State {
    /// Applies the log entry `index`. The function is total and deterministic, so all managers get the same
    /// result.
    ///
    /// # Errors
    /// If the state has changed since the proposal was made. None of its changes are applied then, but the applied
    /// index still advances, since the entry is in the log.
    pub fn apply(&mut self, index: u64, proposal: &Proposal) -> Result<ApplyResult, StaleProposal> {
        let mut transaction = Transaction::new(self.clone(), index, proposal.proposed_at);
        let result = proposal.changes.iter().try_for_each(|change| transaction.apply(change));
        match result {
            Ok(()) => {
                let new_events = events::events_between(
                    self,
                    &transaction.state,
                    &transaction.applied,
                    proposal.proposed_at,
                );
                *self = transaction.state;
                self.append_events(new_events);
                self.index = index;
                self.clock = self.clock.max(proposal.proposed_at);
                Ok(transaction.applied)
            }
            Err(stale) => {
                self.index = index;
                Err(stale)
            }
        }
    }
}

/// The transaction in which one proposal is applied.
pub(crate) struct Transaction {
    pub(crate) state: State,
    index: u64,
    proposed_at: Timestamp,
    applied: ApplyResult,
    /// The services that have a new revision.
    revised: BTreeSet<ServiceId>,
    /// The services that have yielded ports or routes, as they were before.
    yielded: BTreeMap<ServiceId, std::sync::Arc<crate::model::Service>>,
}

impl Transaction {
    pub(crate) fn new(state: State, index: u64, at: Timestamp) -> Self {
        Self {
            state,
            index,
            proposed_at: at,
            applied: ApplyResult { index, ..ApplyResult::default() },
            revised: BTreeSet::new(),
            yielded: BTreeMap::new(),
        }
    }

    pub(crate) fn apply(&mut self, change: &Change) -> Result<(), StaleProposal> {
        let resolved = change.with_expected_version(Change::THIS_ENTRY, self.index);
        match resolved.as_ref().unwrap_or(change) {
            Change::Init(cluster) => self.init(cluster),
            Change::PutManifest(manifest) => self.put_manifest(manifest),
            Change::RemoveManifest { namespace, kind, name, version } => {
                self.remove_manifest(namespace, kind, name, *version)
            }
            Change::SetHolds { version, holds } => {
                self.update_cluster(*version, |cluster| cluster.holds.clone_from(holds))
            }
            Change::SetTokens { version, tokens } => {
                self.update_cluster(*version, |cluster| cluster.tokens = tokens.clone())
            }
            Change::SetUnlockKey { version, key, key_id } => self.update_cluster(*version, |cluster| {
                cluster.unlock_key = key.clone();
                cluster.unlock_key_id = key_id.clone();
            }),
            Change::NoteLock { node, key_id } => {
                self.record_manager_unlock_key(*node, key_id);
                Ok(())
            }
            Change::SetSettings { version, settings } => {
                self.update_cluster(*version, |cluster| cluster.settings = settings.clone())
            }
            Change::BeginRotation { version, rotation } => self.begin_rotation(*version, rotation),
            Change::TurnRotation { version } => self.activate_next_root(*version),
            Change::EndRotation { version } => self.end_rotation(*version),
            Change::NotePapers { node, digest, trusts, moved } => {
                self.record_rotation_progress(*node, digest, *trusts, *moved)
            }
            Change::NoteVolumes { node, gained, lost } => {
                self.record_volumes(*node, gained, lost);
                Ok(())
            }
            Change::NoteVolumeCopies(report) => self.record_volume_copies(report),
            Change::NoteDiskCounters { counters } => {
                self.record_disk_counters(counters);
                Ok(())
            }
            Change::PutCronJob { version, spec, job, declaration } => {
                self.put_cron_job(*version, spec, job, declaration.as_ref())
            }
            Change::RemoveCronJob { name } => self.remove_cron_job(name),
            Change::SuspendCronJob { name, suspended } => self.suspend_cron_job(name, *suspended),
            Change::AdvanceCronJob { name, version, was, next, anchor, missed } => {
                self.advance_cron_job(name, *version, (*was, *next), *anchor, *missed)
            }
            Change::RecordCronRun { name, was, run } => self.record_cron_run(name, *was, run),
            Change::StartCronRun { name, number, run } => self.start_cron_run(name, *number, run),
            Change::SetBackupPolicy { volume, version, policy } => {
                self.set_backup_policy(volume, *version, policy.as_deref())
            }
            Change::TouchNamespace { name, sequence } => self.touch_namespace(name, *sequence),
            Change::SetAlertReceiver { name, version, receiver } => {
                self.set_alert_receiver(name, *version, receiver.as_deref())
            }
            Change::SetAlertSilence { id, silence } => self.set_alert_silence(id, silence.as_deref()),
            Change::SetSync { name, version, sync } => self.set_sync(name, *version, sync.as_deref()),
            Change::SetNamespace { name, version, namespace } => {
                self.set_namespace(name, *version, namespace.as_deref())
            }
            Change::SetAccount { key, version, account } => {
                self.set_account(key, *version, account.as_deref())
            }
            Change::Audit(record) => {
                self.state.append_audit_record(record, self.index, self.proposed_at);
                Ok(())
            }
            Change::SetVolume { name, version, volume, restart } => {
                self.set_volume(name, *version, volume.as_deref(), *restart)
            }
            Change::NoteHost { node, routes, conditions } => {
                self.record_host_report(*node, routes, conditions);
                Ok(())
            }
            Change::SetLevel { version, level } => self.set_level(*version, *level),
            Change::SetClockBack => {
                self.set_clock_back();
                Ok(())
            }
            Change::Once { request, answer: response } => {
                let at = self.proposed_at;
                if self.state.requests.record(*request, at, *response) {
                    Ok(())
                } else {
                    stale_error(format!("request {request} was already applied"))
                }
            }
            Change::CreateNode(node) => self.create_node(node),
            Change::UpdateNode { node, version, role, availability, labels, taints } => {
                let alter = |node: &mut Node| {
                    node.availability = *availability;
                    node.labels.clone_from(labels);
                    node.taints.clone_from(taints);
                };
                self.update_node(*node, *version, *role, alter)
            }
            Change::OpenSession { node, epoch, hostname, addr, description } => {
                self.open_session(*node, *epoch, hostname, addr, description)
            }
            Change::SetNodeStatus { node, was, status, message } => {
                self.set_node_status(*node, *was, *status, message)
            }
            Change::RemoveNode { node, version } => self.remove_node(*node, *version),
            Change::StartAnew { epoch: cluster_epoch, node, addr } => {
                self.force_new_cluster(*cluster_epoch, *node, addr)
            }
            Change::Reseat { node, lost } => self.reassign_raft_id(*node, *lost),
            Change::CreateService(service) => self.create_service(service),
            Change::UpdateService { service, version, spec, endpoint, author, rollback, reversal } => {
                let old = self.service_at_version(*service, *version)?;
                self.update_service(&old, spec, endpoint, author, rollback.as_ref(), *reversal)
            }
            Change::YieldEndpoint { service, version, spec, endpoint } => {
                self.yield_endpoint(*service, *version, spec, endpoint)
            }
            Change::SetRevisionOutcome { service, spec_version, outcome } => {
                self.set_revision_outcome(*service, *spec_version, *outcome);
                Ok(())
            }
            Change::SetUpdateStatus { service, spec_version, was, status } => {
                self.set_update_status(*service, *spec_version, *was, status)
            }
            Change::SetAutoscale { service, version, policy, is_declared } => {
                self.set_autoscale(*service, *version, policy.as_deref(), *is_declared)
            }
            Change::SetReplicas { service, version, replicas, reason, author } => {
                self.set_replicas(*service, *version, *replicas, reason, author.as_deref())
            }
            Change::SetRebalance { service, since, rebalance } => {
                self.set_rebalance(*service, *since, rebalance.as_ref())
            }
            Change::StartService { service } => self.start_service(*service),
            Change::StopService { service, stop_grace } => self.stop_service(*service, *stop_grace),
            Change::ResumeService { service } => self.resume_service(*service),
            Change::StopCronJob { name } => self.stop_cron_job(name),
            Change::SetPending { service, version, pending } => {
                self.set_pending(*service, *version, pending.as_deref())
            }
            Change::SetOutcome { owner, index, outcome, reason } => {
                self.set_outcome(owner, *index, *outcome, reason);
                Ok(())
            }
            Change::ExpireJob { service, spec_version } => self.expire_job(*service, *spec_version),
            Change::RemoveService { service, version } => self.remove_service(*service, *version),
            Change::ShortenStop { service, stop_grace } => self.shorten_stop_grace(*service, *stop_grace),
            Change::CreateNetwork(network) => self.create_network(network),
            Change::UpdateNetwork { network, version, isolated } => {
                self.update_network(*network, *version, *isolated)
            }
            Change::RemoveNetwork { network } => self.remove_network(*network),
            Change::ShareNetwork { network, version, offered_to, shared_with } => {
                self.share_network(*network, *version, offered_to, shared_with)
            }
            Change::ReplaceDefaultNetwork(network) => self.replace_default_network(network),
            Change::SetGateway { node, network, address } => self.set_gateway(*node, *network, *address),
            Change::AddPayload(payload) => self.add_payload(payload),
            Change::CreateFileObject(file_object) => self.create_file_object(file_object),
            Change::UpdateFileObject { file_object, version, labels, payload, is_rotation } => {
                self.update_file_object(*file_object, *version, labels, *payload, *is_rotation)
            }
            Change::RemoveFileObject { file_object, version } => {
                self.remove_file_object(*file_object, *version)
            }
            Change::DropPayloads => {
                self.drop_payloads();
                Ok(())
            }
            Change::SetCertificate { host, version, certificate } => {
                self.set_certificate(host, *version, certificate.as_deref())
            }
            Change::Declare { object, declaration } => self.set_declaration(*object, declaration),
            Change::LabelNetwork { network, labels } => self.set_network_labels(*network, labels),
            Change::AddRelease(release) => self.add_release(release),
            Change::DropReleases { owner } => {
                self.drop_releases(owner);
                Ok(())
            }
            Change::CreateTask(task) => self.create_task(task),
            Change::Allocate { task, addresses } => self.allocate(*task, addresses),
            Change::Assign { task, node, claims } => self.assign_task(*task, *node, claims),
            Change::Preempt { task, node, victims } => self.preempt(*task, *node, victims),
            Change::Note { task, note, reason } => self.set_pending_reason(*task, note, *reason),
            Change::SetDesired { task, desired } => self.set_desired(*task, *desired),
            Change::UpdateInPlace { task, spec_version } => self.update_in_place(*task, *spec_version),
            Change::Report(report) => self.apply_report(report),
            Change::EndTask { task, observed, message } => self.end_task(*task, *observed, message),
            Change::RemoveTask { task } => self.remove_task(*task),
        }
    }

    fn set_level(&mut self, version: u64, level: u32) -> Result<(), StaleProposal> {
        let lower = |node: &Node| {
            node.role == Role::Manager && crate::level::reported_by_node(&node.description) < level
        };
        if self.state.nodes().any(|node| lower(node)) {
            return stale_error(format!("a manager does not support feature level {level}"));
        }
        if self.state.feature_level() >= level {
            return stale_error(format!(
                "the cluster is already at feature level {}",
                self.state.feature_level()
            ));
        }
        self.update_cluster(version, |cluster| cluster.level = level)
    }

    fn init(&mut self, cluster: &Cluster) -> Result<(), StaleProposal> {
        if self.state.cluster.is_some() {
            return stale_error("the cluster is already initialized");
        }
        if cluster.id != ClusterId::mint(cluster.id_seed, 0) || self.state.next_number != 0 {
            return stale_error("the cluster's id does not match its seed");
        }
        let meta = self.new_meta();
        self.state.next_number = 1;
        self.state.cluster = Some(Arc::new(Cluster { meta, ..cluster.clone() }));
        self.record_event(Object::Cluster, EventKind::Created);
        Ok(())
    }

    fn update_cluster(
        &mut self,
        version: u64,
        change: impl FnOnce(&mut Cluster),
    ) -> Result<(), StaleProposal> {
        let index = self.index;
        let at = self.proposed_at;
        let Some(cluster) = self.state.cluster.as_mut() else { return stale_error("there is no cluster") };
        if cluster.meta.version != version {
            return stale_error("the cluster has changed");
        }
        let cluster = Arc::make_mut(cluster);
        change(cluster);
        cluster.meta.version = index;
        cluster.meta.updated_at = at;
        self.record_event(Object::Cluster, EventKind::Updated);
        Ok(())
    }

    /// Allocates the next object number, if it is the one that the proposal expects.
    fn allocate_object_number(&mut self, number: u64) -> Result<Meta, StaleProposal> {
        if self.state.cluster.is_none() {
            return stale_error("there is no cluster");
        }
        if number != self.state.next_number {
            return stale_error("another object was created first");
        }
        let meta = self.new_meta();
        self.state.next_number += 1;
        Ok(meta)
    }

    /// The metadata of an object created now.
    fn new_meta(&self) -> Meta {
        Meta {
            number: self.state.next_number,
            version: self.index,
            created_at: self.proposed_at,
            updated_at: self.proposed_at,
        }
    }

    fn record_event(&mut self, object: Object, kind: EventKind) {
        self.applied.events.push(ObjectEvent { object, kind });
    }
}

#[cfg(test)]
mod tests;
