//! Authorization checks for backups, which read a volume, run hooks in its services, and make daemons connect to their
//! destinations.

use super::settings::Setting;
use super::{Guard, HostAccess};
use crate::model::{BackupPolicy, FileObjectKind, namespace_of};
use crate::reconcile::backups::{Credentials, Destination, credentials_file};
use crate::rejection::Rejection;
use crate::rules::access::{Action, Caller};
use crate::state::State;
use crate::time::WallTime;

/// The earliest snapshot time that a caller may access for a volume. Backups on nodes have no password, so only this
/// cutoff stops a namespace from reading the backups of a deleted namespace with the same name.
pub fn snapshots_visible_since(state: &State, caller: &Caller, volume: &str, destination: &str) -> WallTime {
    if caller.is_cluster_admin() || matches!(destination.parse(), Ok(Destination::S3(_))) {
        return WallTime(0);
    }
    WallTime(state.namespace_created_at(namespace_of(volume)).0)
}

/// Checks that a caller may use a secret as the credentials of a backup destination.
pub fn check_backup_credentials(state: &State, caller: &Caller, secret: &str) -> Result<(), Rejection> {
    if secret.is_empty() {
        return Ok(());
    }
    caller.require(Action::WriteBackup, namespace_of(secret))?;
    let file_object = state.file_object_by_name(FileObjectKind::Secret, secret);
    file_object.map_or(Ok(()), |file_object| Guard::new(state, caller).check_file_object_use(file_object))
}

/// Checks that a caller may make daemons connect to a destination. Nodes, AWS and the servers that the namespace's
/// policies already use are always allowed. A directory needs what a bind mount of it would.
pub fn check_backup_destination(
    state: &State,
    caller: &Caller,
    namespace: &str,
    destination: &str,
    credentials: &[u8],
) -> Result<(), Rejection> {
    if let Ok(Destination::Directory { path, .. }) = destination.parse() {
        let setting = Setting::new(HostAccess::BindMount, "the backup directory", path);
        return Guard::new(state, caller).check_setting(namespace, &setting);
    }
    let Some(endpoint) = custom_endpoint(destination, credentials) else { return Ok(()) };
    let mut policies =
        state.backup_policies().filter(|it| !it.volume.is_empty() && namespace_of(&it.volume) == namespace);
    let is_known = policies.any(|policy| {
        let file = credentials_file(state, &policy.spec.credentials).unwrap_or_default();
        policy.spec.destinations.iter().any(|it| custom_endpoint(it, file).as_ref() == Some(&endpoint))
    });
    if is_known {
        return Ok(());
    }
    let setting = Setting::new(HostAccess::HostAddress, "the custom S3 endpoint of", destination);
    Guard::new(state, caller).check_setting(namespace, &setting)
}

impl Guard<'_> {
    /// Checks a policy whose settings or credentials a request changes. `after` is the state with those changes.
    pub(crate) fn check_backup_policy(&self, after: &State, policy: &BackupPolicy) -> Result<(), Rejection> {
        let BackupPolicy { volume, spec, .. } = policy;
        self.check_volume_users(volume)?;
        if spec.has_hooks() {
            self.check_volume_services(volume)?;
        }
        check_backup_credentials(after, self.caller, &spec.credentials)?;
        let file = credentials_file(after, &spec.credentials).unwrap_or_default();
        let check =
            |it: &String| check_backup_destination(self.state, self.caller, namespace_of(volume), it, file);
        spec.destinations.iter().try_for_each(check)
    }

    /// Checks that the caller may control every service in which a volume's backup hooks could run, and every service
    /// that shares a volume with such a service.
    fn check_volume_services(&self, volume: &str) -> Result<(), Rejection> {
        let specs = self.state.services().flat_map(|service| [&service.spec, service.desired_spec()]);
        specs
            .filter(|spec| {
                super::volumes::names(&spec.task).any(|name| super::volumes::may_be_equal(name, volume))
            })
            .try_for_each(|spec| self.check_no_escalation(&spec.name, &spec.task, Some(&spec.labels)))
    }
}

fn custom_endpoint(destination: &str, credentials: &[u8]) -> Option<String> {
    match destination.parse::<Destination>().ok()? {
        Destination::Node(_) | Destination::Directory { .. } => None,
        Destination::S3(location) => location
            .endpoint
            .or_else(|| Some(Credentials::parse(credentials).ok()?.endpoint))
            .filter(|it| !it.is_empty()),
    }
}
