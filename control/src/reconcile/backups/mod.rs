//! Backups of volumes and of the cluster: when they run, where they go, and which are kept. The daemon carries out
//! the runs that this module starts. See `docs/design/backups.md`.

pub mod checks;
mod credentials;
mod destination;
pub mod missing;
pub(crate) mod protection;
pub(crate) mod replicas;
pub(crate) mod repositories;
pub mod restore;
mod retention;
pub(crate) mod runs;
pub(crate) mod source;
pub mod space;
pub mod verify;

pub use credentials::{Credentials, credentials_file};
pub use destination::{
    Destination, S3Location, check_backup_is_off_node, complete_destination, destination_node, warnings,
};
pub use protection::{move_warnings, removal_warning};
pub use repositories::needs_repair;
pub use retention::{SnapshotInfo, expired};
pub use runs::overdue_since;
pub(crate) use runs::reconcile;
pub use source::{hook_service, listed_policies, unprotected_volumes};

/// Why a destination or a credentials file is invalid. The message contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(String);

/// The first eight characters of a snapshot ID, as restic displays it.
pub fn short_id(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}
