//! Turns requests from users and nodes into changes, or rejects them with a reason.
//!
//! Values parsed from a request are validated here and nowhere else. This module reads no clock and no random
//! numbers: secrets, seeds and the time come with the request.

mod addresses;
mod alerts;
mod api_socket;
mod attachment;
mod audit;
mod author;
mod authorization;
mod autoscale;
mod backup;
mod batch;
mod checks;
mod cluster;
mod containers;
mod cron;
pub(crate) mod cron_recovery;
mod data_guard;
mod defaults;
mod dependencies;
mod eviction;
mod file_object;
mod files;
mod handover;
pub mod host_access;
mod http;
pub mod image_access;
mod manifests;
mod names;
mod namespace;
mod network;
mod network_sharing;
mod node;
mod offline;
mod options;
mod payload_owners;
mod pending;
mod pod_options;
mod profile;
mod references;
mod restore;
mod restore_holds;
mod rollback;
mod service;
mod set;
mod stop;
mod strategy;
mod sync;
mod uploads;
mod validate;
mod volume;
mod workloads;

pub use crate::model::{DeclaredService, DeclaredSet, FileObjectSpec, Joined, NetworkSpec};
pub use crate::reconcile::address_pools::DEFAULT_NETWORK;
pub use crate::rejection::Rejection;
pub(crate) use crate::rejection::no_cluster_error;
pub use crate::rules::lookup::{
    TaskSelection, find_any, find_cron_job, find_file_object, find_network, find_node, find_running_task,
    find_service, find_started_task, find_task, no_such_service_or_task,
};
pub use crate::rules::support::require_feature_level;
pub use crate::state::RequestResult;
pub use alerts::{AlertAction, find_receiver};
pub use attachment::NetworkRef;
pub use audit::record_write;
pub use author::is_verified_author;
pub use authorization::{admit_as, authorize};
pub use backup::BackupAction;
pub use batch::{Authority, BatchStep, preview_batch};
pub use cluster::{ClusterInit, bootstrap_ids, init};
pub use cron::{CronAction, apply_cron_defaults, is_run_name};
pub(crate) use cron::{check_run, queue_run};
pub use data_guard::DataPolicy;
pub use defaults::{apply_job_defaults, downgrade_to_on_failure, generate_name};
pub(crate) use handover::shares_data_or_host_ports;
pub use network_sharing::ShareAction;
pub(crate) use network_sharing::{create_default_network, remove_namespace_networks};
pub use node::{JoinRequest, NodeUpdate, SessionRequest, joined_node};
pub use offline::EmptyCluster;
pub use options::RequestOptions;
pub(crate) use pending::activate_pending_spec;
pub use profile::{LOG_BYTES_MIN, LOG_FILES_MAX, log_options, parse_log_size};
pub use restore::{
    BootstrapNode, RESTORE_INDEX_OFFSET, RestoreMode, RestoredCluster, restore, restore_number_offset,
};
pub use restore_holds::resumption_warnings;
pub(crate) use rollback::roll_back_failed_update;
pub use rollback::service_rollback_warnings;
pub use set::project::{ProjectAction, ProjectChange, stop_order};
pub(crate) use set::pruning::{deferred_removals, prune_after_success};
pub use set::synced::qualified_set;
pub(crate) use set::synced::{drifted_objects, matches_release, unchanged_release};
pub(crate) use sync::holds;
pub use sync::{SyncAction, find_sync, sync_rollback_targets};
pub use uploads::new_uploads as introduced_uploads;
pub use volume::VolumeAction;
pub use workloads::resolve_declared;

pub use set::{
    Done, ObjectOutcome, OwnedObjects, check_older_client, copy_field, field_names, find_release,
    limit_created_paths, object_outcomes, objects_by_owner, rollback_warnings, stack_warnings,
};

use crate::ids::{NodeId, PayloadId, RaftId};
use crate::level;
use crate::model::{
    FileObjectKind, Labels, RedactedBytes, Role, SecretString, ServiceSpec, Settings, Subnet,
};
use crate::reconcile::rebalance;
use crate::reconcile::root_ca::{self, NextRoot};
use crate::state::{Change, RequestId, State};
use crate::time::{Timestamp, WallTime};
use std::time::Duration;

type AdmissionResult = Result<(Vec<Change>, RequestResult), Rejection>;

/// A request to the cluster. Objects are identified by ID, ID prefix or name. `version` is the object version that the
/// change is based on (optimistic concurrency); `None` overwrites any version.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub enum Request {
    /// Create a service.
    CreateService {
        /// The service's spec. `spec.task.networks` may be empty.
        spec: ServiceSpec,
        /// Additional networks to join; the default network if the service specifies none at all.
        networks: Vec<String>,
    },
    /// Change a service's spec.
    UpdateService { service: String, version: Option<u64>, spec: ServiceSpec, networks: Vec<String> },
    /// Copy some [fields](field_names) outside the task from `spec`, because an earlier step of the batch has changed
    /// what Kubernetes objects derive for the service.
    AdjustService { spec: ServiceSpec, fields: Vec<&'static str> },
    /// Change a service's number of replicas.
    ScaleService { service: String, replicas: u32 },
    /// Set or remove a service's autoscaling policy.
    SetAutoscale { service: String, version: Option<u64>, policy: Option<crate::model::AutoscalePolicy> },
    /// Roll back to an earlier spec of a service; by default the previous one.
    RollbackService { service: String, version: Option<u64>, to: Option<u64> },
    /// Pause an update, or resume it.
    PauseUpdate { service: String, pause: bool },
    /// Promote a service's canary.
    PromoteCanary { service: String },
    /// Wraps a request with the client-supplied author name, which is recorded in the service's history.
    By { author: String, request: Box<Request> },
    /// A request with options that lift safeguards.
    WithOptions { options: RequestOptions, request: Box<Request> },
    /// Move a volume, or manage its copies.
    ChangeVolume { name: String, action: VolumeAction },
    /// Manage the backups of a volume, or of the cluster if the name is empty.
    ChangeBackup { volume: String, action: BackupAction, now: WallTime },
    /// Lift the holds of a restored cluster.
    ResumeCluster { now: WallTime },
    /// Manage a namespace.
    ChangeNamespace { name: String, action: crate::reconcile::namespaces::NamespaceAction },
    /// Manage the receivers and silences of alerts.
    ChangeAlerts(AlertAction),
    /// Manage a GitOps sync.
    ChangeSync { name: String, action: SyncAction },
    /// Manage a cron job.
    ChangeCronJob { name: String, action: CronAction, now: WallTime },
    /// Move the tasks of these services (all services if empty) to the nodes where the scheduler would place them now.
    Rebalance { services: Vec<String> },
    /// Stops a task, which its service then replaces.
    EvictTask { service: String, task: crate::ids::TaskId, respects_budget: bool },
    /// Remove a service.
    RemoveService { service: String },
    /// Remove a service and shorten its tasks' stop grace period, even if it was already removed.
    RemoveServiceWithin { service: String, stop_grace: Duration },
    /// Create, update and remove the objects of an apply set atomically.
    ApplySet(DeclaredSet),
    /// Roll an apply set back to an earlier release; by default the last good one.
    RollbackSet { owner: String, to: Option<u64> },
    /// Remove all objects and releases of an apply set, such as a stack. Volumes are kept.
    RemoveSet { owner: String },
    /// Stop, start or remove some services of a Compose project.
    ChangeProject(ProjectChange),
    /// Apply several requests atomically. A batch cannot be wrapped in another request.
    Batch(Vec<BatchStep>),
    /// Store and remove Kubernetes objects in one namespace. Each write requires the stored version to be unchanged.
    WriteManifests {
        namespace: String,
        put: Vec<crate::model::Manifest>,
        remove: Vec<crate::model::Manifest>,
    },
    /// Create a network.
    CreateNetwork(NetworkSpec),
    /// Change whether a network isolates its services from each other.
    UpdateNetwork { network: String, isolated: bool },
    /// Replace the default network, which must be unused, with one that has this subnet or a free one from the pools.
    ReplaceDefaultNetwork { network: String, subnet: Option<Subnet> },
    /// Remove a network that nothing uses.
    RemoveNetwork { network: String },
    /// Offer a network to another namespace, accept the offer, or end the sharing.
    ShareNetwork { network: String, namespace: String, action: ShareAction },
    /// Manage users, grants and API tokens.
    ChangeAccounts(crate::rules::accounts::AccountAction),
    /// Upload data that a secret, config or credential can then reference as its payload.
    AddPayload(RedactedBytes),
    /// Create a secret, config or credential.
    CreateFileObject(FileObjectSpec),
    /// Update a secret, config or credential; `None` keeps its labels or its data. A new payload, which must have been
    /// added before, updates all services that use it.
    UpdateFileObject {
        kind: FileObjectKind,
        file_object: String,
        version: Option<u64>,
        labels: Option<Labels>,
        payload: Option<PayloadId>,
    },
    /// Remove a secret, config or credential that no service uses.
    RemoveFileObject { kind: FileObjectKind, file_object: String },
    /// Change a node's role, availability, labels or taints.
    UpdateNode(NodeUpdate),
    /// Remove a node from the cluster, with `force` even if it is still running.
    RemoveNode { node: String, force: bool },
    /// Replace the join token for a role. The secret is random.
    RotateToken { role: Role, secret: SecretString },
    /// Turn autolock on or off, or replace the unlock key.
    ChangeAutolock(crate::rules::autolock::AutolockAction),
    /// Replace the root certificate.
    RotateRoot(NextRoot),
    /// Finish a root CA rotation without waiting for nodes that have not switched to the new CA.
    EndRotation,
    /// Obtain new certificates for these hosts now.
    RenewCertificates { hosts: Vec<String> },
    /// Change the cluster's settings.
    UpdateSettings { version: Option<u64>, settings: Settings },
    /// Join a machine to the cluster as a node.
    Join(JoinRequest),
    /// Open a session for a node's daemon.
    OpenSession(SessionRequest),
    /// Assign a new Raft member ID to a manager that has none, or has lost its log.
    Reseat { node: NodeId, lost: Option<RaftId> },
    /// Let a node leave the cluster, with `force` even if it is a manager.
    Leave { node: NodeId, force: bool },
}

/// Validates a request and returns its changes. They are proposed together; if they turn out to be stale, the caller
/// retries.
pub fn admit(state: &State, request: &Request, now: Timestamp) -> AdmissionResult {
    if let Request::Batch(steps) = request {
        return batch::admit(state, &crate::rules::access::Caller::root(), None, steps, now);
    }
    let Some(at_once) = request.pruning_at_once() else { return admit_single(state, request, now) };
    // The final state has to be valid. Until then, the old objects stay if there is room for them.
    let admitted = admit_single(state, &at_once, now)?;
    Ok(admit_single(state, request, now).unwrap_or(admitted))
}

fn admit_single(state: &State, request: &Request, now: Timestamp) -> AdmissionResult {
    let (changes, response) = dispatch_request(state, request, request.options(), now)?;
    Ok((checks::finish(state, changes, checks::Actor::Client(request), now)?, response))
}

impl Request {
    /// The request without its author and options.
    pub fn inner(&self) -> &Self {
        match self {
            Self::By { request, .. } | Self::WithOptions { request, .. } => request.inner(),
            _ => self,
        }
    }

    /// Like [`Self::inner`].
    pub fn inner_mut(&mut self) -> &mut Self {
        match self {
            Self::By { request, .. } | Self::WithOptions { request, .. } => request.inner_mut(),
            _ => self,
        }
    }

    /// Whether the request demotes or removes a node, and so must pass [the quorum rule](crate::rules::membership::Departure).
    pub fn may_remove_voter(&self) -> bool {
        match self {
            Self::By { request, .. } | Self::WithOptions { request, .. } => request.may_remove_voter(),
            Self::UpdateNode(update) => update.role == Some(Role::Worker),
            Self::RemoveNode { .. } | Self::Leave { .. } => true,
            _ => false,
        }
    }
}

fn dispatch_request(
    state: &State,
    request: &Request,
    options: RequestOptions,
    now: Timestamp,
) -> AdmissionResult {
    match request {
        Request::WithOptions { request, .. } => dispatch_request(state, request, options, now),
        Request::ChangeVolume { name, action } => volume::apply_action(state, name, action, now),
        Request::ChangeBackup { volume, action, now } => backup::apply_action(state, volume, action, *now),
        Request::ChangeNamespace { name, action } => namespace::apply_action(state, name, action, now),
        Request::ChangeAlerts(action) => alerts::apply_action(state, action, now),
        Request::ChangeSync { name, action } => {
            let (mut changes, response) = sync::apply_action(state, name, action, options, now)?;
            if matches!(action, SyncAction::Pause(_) | SyncAction::Resume | SyncAction::Remove { .. }) {
                changes
                    .extend(restore_holds::release_sync(state, crate::model::QualifiedName::normalize(name)));
            }
            Ok((changes, response))
        }
        Request::ResumeCluster { now } => restore_holds::resume_cluster(state, *now),
        Request::ChangeCronJob { name, action, now } => cron::apply_action(state, name, action, *now),
        Request::CreateService { spec, networks } => {
            let admitted = service::create(state, spec, networks, now)?;
            workloads::check_name_is_free(state, &spec.name).map(|()| admitted)
        }
        Request::AdjustService { spec, fields } => workloads::adjust(state, spec, fields),
        Request::UpdateService { service, version, spec, networks } => {
            let old = find_service(state, service)?;
            strategy::check_no_canary(&old, spec)?;
            let update = autoscale::update(state, service, *version, spec, networks)?;
            let (mut changes, response) = pending::update_pending_specs(state, update);
            file_object::apply_rotations_to_run(state, &old, &mut changes);
            let mut changes = pending::await_run(state, &old, changes, options, now)?;
            if spec.task.force != old.spec.task.force
                || spec.mode.replicas() > old.effective_mode().replicas().max(old.spec.mode.replicas())
            {
                changes.extend(set::project::start_on_request(&old));
            }
            Ok((changes, response))
        }
        Request::ScaleService { service, replicas } => {
            let old = find_service(state, service)?;
            let (mut changes, response) =
                pending::update_pending_specs(state, service::scale(state, service, *replicas)?);
            if *replicas > 0 {
                changes.extend(set::project::start_on_request(&old));
            }
            Ok((changes, response))
        }
        Request::SetAutoscale { service, version, policy } => {
            autoscale::set_policy(state, service, *version, policy.as_ref())
        }
        Request::RollbackService { service, version, to } => {
            rollback::roll_back(state, service, *version, *to, options, now)
        }
        Request::PauseUpdate { service, pause } => service::pause(state, service, *pause),
        Request::PromoteCanary { service } => strategy::promote(state, service, now),
        Request::EvictTask { service, task, respects_budget } => {
            Ok((eviction::evict(state, service, *task, *respects_budget, now)?, RequestResult::Done))
        }
        Request::Rebalance { services } => rebalance::admit(state, services, now),
        Request::By { author, request } => {
            let (mut changes, response) = dispatch_request(state, request, options, now)?;
            author::set_author(&mut changes, &author::sanitize_claimed_name(author));
            Ok((changes, response))
        }
        Request::RemoveService { service } => service::remove(state, service),
        Request::RemoveServiceWithin { service, stop_grace } => stop::remove(state, service, *stop_grace),
        Request::ApplySet(set) => set::apply(state, set, options, now),
        Request::RollbackSet { owner, to } => set::rollback(state, owner, *to, options, now),
        Request::RemoveSet { owner } => set::remove(state, owner, now),
        Request::ChangeProject(change) => set::project::admit(state, change, now),
        Request::Batch(_) => validate::invalid("a batch cannot be part of another request"),
        Request::WriteManifests { namespace, put, remove } => manifests::write(state, namespace, put, remove),
        Request::CreateNetwork(spec) => network::create(state, spec, now),
        Request::UpdateNetwork { network, isolated } => network::update(state, network, *isolated),
        Request::ReplaceDefaultNetwork { network, subnet } => {
            network::replace_default(state, network, *subnet, now)
        }
        Request::RemoveNetwork { network } => network::remove(state, network),
        Request::ShareNetwork { network, namespace, action } => {
            network_sharing::apply_action(state, network, namespace, *action)
        }
        Request::ChangeAccounts(action) => crate::rules::accounts::admit(state, action),
        Request::AddPayload(bytes) => file_object::add_payload(state, bytes, now),
        Request::CreateFileObject(spec) => file_object::create(state, spec, now),
        Request::UpdateFileObject { kind, file_object, version, labels, payload } => {
            let (mut changes, response) =
                file_object::update(state, *kind, file_object, *version, labels.as_ref(), *payload)?;
            file_object::mark_rotation(state, &mut changes);
            changes.extend(file_object::keep_updates_paused(state, &changes, now)?);
            Ok((changes, response))
        }
        Request::RemoveFileObject { kind, file_object } => file_object::remove(state, *kind, file_object),
        Request::UpdateNode(update) => node::update(state, update),
        Request::RemoveNode { node, force } => node::remove(state, node, *force),
        Request::RotateToken { role, secret } => cluster::rotate_token(state, *role, secret),
        Request::ChangeAutolock(action) => {
            Ok((crate::rules::autolock::admit(state, action)?, RequestResult::Done))
        }
        Request::RotateRoot(next) => root_ca::rotate(state, next, now),
        Request::RenewCertificates { hosts } => {
            let changes =
                hosts.iter().map(|host| crate::rules::certificates::request_renewal(state, host, now));
            Ok((changes.collect::<Result<_, _>>()?, RequestResult::Done))
        }
        Request::EndRotation => root_ca::force_complete_rotation(state),
        Request::UpdateSettings { version, settings } => {
            cluster::update_settings(state, *version, settings, now)
        }
        Request::Join(join) => node::join(state, join, now),
        Request::OpenSession(session) => node::open_session(state, session),
        Request::Reseat { node, lost } => node::reassign_raft_id(state, *node, *lost),
        Request::Leave { node, force } => node::leave(state, *node, *force),
    }
}

/// Like [`admit`], but idempotent. If the request was already applied, this returns the original response and no
/// changes.
pub fn admit_once(
    state: &State,
    id: Option<RequestId>,
    request: &Request,
    now: Timestamp,
) -> AdmissionResult {
    let Some(id) = id else { return admit(state, request, now) };
    if let Request::Join(join) = request {
        // Checked before the stored response is looked up, so that a machine without a valid token learns
        // nothing.
        node::verify_join_token(state, join)?;
    }
    if let Some(response) = state.stored_response(id) {
        return Ok((Vec::new(), response));
    }
    let (mut changes, response) = admit(state, request, now)?;
    if !changes.is_empty() && state.feature_level() >= level::REQUEST_DEDUPLICATION {
        changes.insert(0, Change::Once { request: id, answer: response });
    }
    Ok((changes, response))
}

fn out_of_sequence(kind: &str, name: &str) -> Rejection {
    Rejection::Conflict(format!(
        "update out of sequence: {kind} {name} has changed since it was read; reload it and retry"
    ))
}

#[cfg(test)]
mod tests;
