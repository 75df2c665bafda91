//! Reads the lists of snapshots from backup destinations.

use super::restore::download::record_repository_problem;
use crate::api::control::{Control, rejected};
use futures_util::future::join_all;
use rswarm_base::backups::{Access, Repository, resolve};
use rswarm_control::admission::{BackupAction, require_feature_level};
use rswarm_control::model::{BackupPolicy, DEFAULT_NAMESPACE, namespace_of};
use rswarm_control::reconcile::backups::SnapshotInfo;
use rswarm_control::reconcile::backups::checks::Finding;
use rswarm_control::reconcile::backups::restore::{
    Catalog, check_name, known_destinations, search_destinations,
};
use rswarm_control::rules::access::{Action, Caller, View};
use rswarm_control::state::State;
use rswarm_control::{WallTime, admission::host_access, level};
use rswarm_proto::v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tonic::Status;

/// How many volumes are listed at the same time.
const CONCURRENCY_MAX: usize = 4;

pub(super) async fn list(
    control: &Control,
    request: pb::ListBackupSnapshotsRequest,
) -> Result<pb::BackupSnapshots, Status> {
    let source = SnapshotSource::open(control, request.source).await?;
    let volumes = if request.all_volumes {
        source.volumes().await?.into_iter().collect()
    } else {
        vec![request.volume]
    };
    let mut response = pb::BackupSnapshots::default();
    for batch in volumes.chunks(CONCURRENCY_MAX) {
        let catalogs = join_all(batch.iter().map(|volume| source.catalog(volume))).await;
        for (volume, catalog) in batch.iter().zip(catalogs) {
            let catalog = catalog?;
            if let Some(finding) = source.finding(volume, &catalog) {
                record_repository_problem(control, volume, BackupAction::RecordCheck(Box::new(finding)))
                    .await;
            }
            let Catalog { snapshots, errors } = catalog;
            response.snapshots.extend(snapshots.iter().map(|snapshot| to_message(volume, snapshot)));
            let subject = if request.all_volumes { format!("volume {volume}: ") } else { String::new() };
            response.errors.extend(errors.into_iter().map(|error| format!("{subject}{error}")));
        }
    }
    response.snapshots.sort_by_key(|snapshot| snapshot.time_ms);
    Ok(response)
}

/// The destinations and credentials from which a request reads snapshots. Whatever the request omits is taken from the
/// backup policies.
pub(super) struct SnapshotSource {
    /// The caller's view of the state when the request arrived.
    pub(super) state: View,
    /// The whole state, for credentials and permissions.
    unrestricted: Arc<State>,
    caller: Arc<Caller>,
    requested: pb::BackupSource,
    access: Access,
}

impl SnapshotSource {
    pub(super) async fn open(control: &Control, source: Option<pb::BackupSource>) -> Result<Self, Status> {
        let state = control.read_linearizable().await?;
        require_feature_level(&state, level::VOLUME_OBJECTS, "backup policies").map_err(rejected)?;
        let access = control.backup_access()?;
        let unrestricted = control.cluster()?.unrestricted().state();
        let caller = control.caller().clone();
        let mut requested = source.unwrap_or_default();
        rswarm_control::reconcile::backups::complete_destination(&unrestricted, &mut requested.destination);
        Ok(Self { state, unrestricted, caller, requested, access })
    }

    /// The volumes with backups in the requested destination or, if the request names none, the volumes that have a
    /// backup policy.
    pub(super) async fn volumes(&self) -> Result<BTreeSet<String>, Status> {
        if !self.requested.destination.is_empty() {
            return self.volumes_in(&self.requested.destination).await;
        }
        let volumes = self.state.backup_policies().map(|policy| policy.volume.clone());
        Ok(volumes.filter(|volume| check_name(volume).is_ok()).collect())
    }

    /// Searches the destinations of all backup policies for volumes that have no policy. Also returns an error for each
    /// unreadable destination.
    pub(super) async fn volumes_without_policy(&self) -> (BTreeSet<String>, Vec<Status>) {
        let mut volumes = BTreeSet::<String>::new();
        let mut errors = Vec::new();
        if self.requested.destination.is_empty() {
            let names = known_destinations(&self.state);
            for result in join_all(names.iter().map(|name| self.volumes_in(name))).await {
                errors.extend(result.map(|found| volumes.extend(found)).err());
            }
        }
        volumes.retain(|volume| self.state.backup_policy(volume).is_none());
        (volumes, errors)
    }

    async fn volumes_in(&self, name: &str) -> Result<BTreeSet<String>, Status> {
        let volumes = Repository::new(&self.access, &self.destination("", name)?, "").volumes().await;
        let volumes =
            volumes.map_err(|error| Status::failed_precondition(format!("cannot read {name}: {error:#}")))?;
        let mut visible = BTreeSet::new();
        for volume in volumes.into_iter().filter(|it| check_name(it).is_ok() && self.caller.sees(it)) {
            let is_hidden = self.visible_since(&volume, name) > WallTime(0)
                && self.read(&volume, name).await.is_ok_and(|snapshots| snapshots.is_empty());
            if !is_hidden {
                visible.insert(volume);
            }
        }
        Ok(visible)
    }

    fn visible_since(&self, volume: &str, destination: &str) -> WallTime {
        host_access::snapshots_visible_since(&self.unrestricted, &self.caller, volume, destination)
    }

    /// The snapshots of a volume, or of the cluster if the name is empty.
    pub(super) async fn catalog(&self, volume: &str) -> Result<Catalog, Status> {
        if !volume.is_empty() {
            check_name(volume).map_err(rejected)?;
        }
        let action = match volume {
            "" => Action::BackUpCluster,
            _ if self.is_explicit_source() => Action::WriteBackup,
            _ => Action::ReadObjects,
        };
        self.caller.require(action, namespace_of(volume)).map_err(rejected)?;
        let names = match self.requested.destination.as_str() {
            "" => search_destinations(&self.state, volume),
            name => vec![name.to_owned()],
        };
        let lists = join_all(names.iter().map(|name| self.read(volume, name))).await;
        let mut catalog = Catalog::default();
        for (name, list) in names.iter().zip(lists) {
            let known_repository =
                self.state.backup_policy(volume).and_then(|policy| policy.repository(name));
            match list {
                Ok(snapshots)
                    if snapshots.is_empty() && known_repository.is_some_and(|it| it.has_snapshots) =>
                {
                    catalog.errors.push(vanished_error(name));
                }
                Ok(snapshots) => catalog.snapshots.extend(snapshots.into_iter().map(|it| (name.clone(), it))),
                Err(error) => catalog.errors.push(error),
            }
        }
        let is_guess = self.requested.destination.is_empty() && self.state.backup_policy(volume).is_none();
        if is_guess && catalog.snapshots.is_empty() {
            let subject = if volume.is_empty() { "the cluster".into() } else { format!("volume {volume}") };
            catalog.errors.insert(0, format!("{subject} has no backup policy"));
            let reason = catalog.errors.join("; ");
            return Err(Status::not_found(format!("{reason}\nhelp: name the destination with --from")));
        }
        Ok(catalog)
    }

    /// The destinations that have lost the volume's snapshots. Empty if the request has its own credentials, because
    /// those may point to a different server.
    pub(super) fn destinations_with_lost_snapshots(&self, volume: &str, catalog: &Catalog) -> Vec<String> {
        let uses_policy = self.requested.credentials.is_empty() && self.requested.credentials_file.is_empty();
        let mut names = search_destinations(&self.state, volume);
        names.retain(|name| uses_policy && catalog.errors.contains(&vanished_error(name)));
        names
    }

    /// What a catalog shows about the destinations of the volume's policy, if it was read from those.
    fn finding(&self, volume: &str, catalog: &Catalog) -> Option<Finding> {
        let policy = self.state.backup_policy(volume).filter(|_| !self.is_explicit_source())?;
        let lost = self.destinations_with_lost_snapshots(volume, catalog);
        let mut listings: BTreeMap<_, _> = lost.into_iter().map(|name| (name, Vec::new())).collect();
        for (name, snapshot) in &catalog.snapshots {
            listings.entry(name.clone()).or_default().push(snapshot.clone());
        }
        Some(Finding::Snapshots { version: policy.version, listings })
    }

    /// Resolves a backup destination and its credentials, which default to those of a policy that writes to that
    /// destination.
    pub(super) fn destination(&self, volume: &str, name: &str) -> Result<pb::BackupDestination, Status> {
        let state = &*self.unrestricted;
        let caller = &*self.caller;
        let namespace = self.namespace(volume);
        let is_usable = |policy: &&Arc<BackupPolicy>| {
            caller.is_cluster_admin()
                || !policy.volume.is_empty() && namespace_of(&policy.volume) == namespace
        };
        let volume_policy = state.backup_policy(volume).filter(is_usable);
        let mut policies = volume_policy.into_iter().chain(state.backup_policies().filter(is_usable));
        let policy =
            policies.find(|policy| policy.spec.destinations.iter().any(|it| it == name)).or(volume_policy);
        let secret = match (self.requested.credentials.as_str(), policy) {
            ("", Some(policy)) => policy.spec.credentials.as_str(),
            (secret, _) => secret,
        };
        // Anyone who sees a policy may use its credentials, but only for that policy's destinations.
        let matches_policy = policy.is_some_and(|it| {
            it.spec.credentials == secret && it.spec.destinations.iter().any(|it| it == name)
        });
        if self.is_explicit_source() {
            caller.require(Action::WriteBackup, namespace).map_err(rejected)?;
        }
        if !matches_policy {
            host_access::check_backup_credentials(state, caller, secret).map_err(rejected)?;
        }
        let credentials = match &self.requested.credentials_file {
            file if file.is_empty() && !secret.is_empty() => {
                // On failure, repeat the lookup in the caller's view, so that the error cannot suggest the name of a
                // hidden secret.
                resolve::credentials(state, secret).or_else(|_| resolve::credentials(&self.state, secret))?
            }
            file => file.clone(),
        };
        if !matches_policy || self.is_explicit_source() {
            host_access::check_backup_destination(state, caller, namespace, name, &credentials)
                .map_err(rejected)?;
        }
        resolve::destination(state, name, &credentials)
    }

    fn is_explicit_source(&self) -> bool {
        self.requested != pb::BackupSource::default()
    }

    /// The namespace used for permission checks: that of `volume` or, if it is empty, one chosen from the caller's
    /// scope and grants.
    fn namespace<'a>(&'a self, volume: &'a str) -> &'a str {
        if !volume.is_empty() {
            return namespace_of(volume);
        }
        let granted = self.caller.grants().iter().map(|grant| grant.namespace.as_str());
        let writable = [DEFAULT_NAMESPACE]
            .into_iter()
            .chain(granted)
            .find(|it| self.caller.can(Action::WriteBackup, it));
        self.caller.scope.as_deref().or(writable).unwrap_or(DEFAULT_NAMESPACE)
    }

    async fn read(&self, volume: &str, name: &str) -> Result<Vec<SnapshotInfo>, String> {
        // Do not include an invalid destination in the error, because it may contain a password.
        let destination = self.destination(volume, name).map_err(|status| status.message().to_owned())?;
        let snapshots = Repository::new(&self.access, &destination, volume).snapshots().await;
        let since = self.visible_since(volume, name);
        let snapshots = snapshots.map(|all| all.into_iter().filter(|it| it.time >= since).collect());
        // Show the storage server's error only to privileged callers, because it may quote an access key.
        snapshots.map_err(|error| {
            if self.caller.can(Action::ReadEnvironment, namespace_of(volume)) {
                format!("cannot read {name}: {error:#}")
            } else {
                format!("cannot read {name}; an operator can see why")
            }
        })
    }
}

fn vanished_error(destination: &str) -> String {
    format!("the snapshots that were stored in {destination} have vanished")
}

pub(super) fn to_message(
    volume: &str,
    (destination, snapshot): &(String, SnapshotInfo),
) -> pb::BackupSnapshot {
    let SnapshotInfo { id, time, cluster, generation, hostname, total_bytes, added_bytes } = snapshot.clone();
    let volume = volume.to_owned();
    let destination = destination.clone();
    pb::BackupSnapshot {
        id,
        volume,
        destination,
        time_ms: time.0,
        total_bytes,
        added_bytes,
        hostname,
        cluster,
        generation,
    }
}
