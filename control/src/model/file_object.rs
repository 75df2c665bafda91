//! Secrets, configs and registry credentials, which Compose calls file objects. Each is a name with
//! versioned data.
//!
//! The data is stored in separate payloads, which are added to the log first and then referenced. A task's spec pins
//! the version of each of its files, so a new version is an ordinary update.

use super::{Declaration, Labels, Meta, local_name};
use crate::ids::{FileObjectId, PayloadId};
use crate::time::Timestamp;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

declare! {
    /// Whether an object is a secret, config or credential. Names are unique within a kind.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    pub enum FileObjectKind [level 6] [wire FileObjectKind] {
        /// A config, which clients can read back.
        #[default]
        Config = "config",
        /// A secret. Clients cannot read it back, and nodes keep it only in memory.
        Secret = "secret",
        /// The credentials for a registry, named after the registry's host. Sent to nodes that pull from that registry.
        Credential = "credential",
    }
}

impl FileObjectKind {
    /// The maximum size of the data, in bytes. It matches Docker Swarm, whose limits are exclusive bounds.
    pub fn max_bytes(self) -> usize {
        match self {
            Self::Config => 1_000 * 1_024 - 1,
            Self::Secret | Self::Credential => 500 * 1_024 - 1,
        }
    }
}

/// The label of a secret that holds a certificate and its key. Gateways serve it for the hosts that it covers.
pub const CERTIFICATE_LABEL: &str = "rswarm.certificate";

declare! {
    /// A secret, a config or a credential.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[allow(missing_docs, reason = "the names and types are self-explanatory")]
    pub struct FileObject [level 6] [wire FileObject] {
        /// The ID of the secret, config or credential; never reused.
        pub id: FileObjectId,
        /// Version and timestamps.
        pub meta: Meta,
        pub kind: FileObjectKind,
        pub name: String,
        pub labels: Labels,
        /// Whether nodes fill in the placeholders in the bytes, such as `{{.Node.Hostname}}`, for each task.
        pub template: bool,
        /// The retained versions, numbered from 1. The last one that is not rejected is the current.
        pub versions: BTreeMap<u64, FileObjectVersion>,
        /// The apply set (such as a stack) that this object belongs to, if any.
        pub declaration: Option<Declaration>,
    }
}

impl FileObject {
    /// Whether this is a secret that gateways serve as a TLS certificate.
    pub fn is_certificate(&self) -> bool {
        self.kind == FileObjectKind::Secret && self.labels.contains_key(CERTIFICATE_LABEL)
    }

    /// The current version with its number.
    pub fn current_version(&self) -> (u64, FileObjectVersion) {
        let last = self.versions.iter().rfind(|(_, version)| !version.rejected);
        last.map_or_else(Default::default, |(number, version)| (*number, *version))
    }

    /// The version number for the next update of the data.
    pub(crate) fn next_version(&self) -> u64 {
        self.versions.last_key_value().map_or(0, |(number, _)| *number) + 1
    }

    /// The payloads of versions newer than the current one, which were rejected because their canary was rolled back.
    pub(crate) fn rejected_payloads(&self) -> impl Iterator<Item = PayloadId> {
        self.versions.values().rev().take_while(|it| it.rejected).map(|it| it.payload)
    }
}

declare! {
    /// One version of a secret, config or credential.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct FileObjectVersion [level 6] [wire FileObjectVersion] [json "ContentVersion"] {
        /// The ID of the payload that holds the data.
        pub payload: PayloadId [json elsewhere],
        /// Number of bytes.
        pub size: u64 [json always "Size"],
        /// When the version was created.
        pub created_at: Timestamp [wire created_at_ms] [json always "CreatedAt"],
        /// Whether the canary that tried this version was rolled back.
        pub rejected: bool [level 7] [json "Rejected"],
        /// Whether `secret update` or `config update` has set the data, and not a deployment.
        pub rotated: bool [level 8] [json elsewhere],
    }
}

declare! {
    /// The data of a secret, config or credential.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Payload [level 6] [wire Payload] {
        /// The payload's id; never reused.
        pub id: PayloadId,
        /// The object number from which the id is derived.
        pub number: u64,
        /// When the payload was added.
        pub added_at: Timestamp [wire added_at_ms],
        /// The bytes.
        pub bytes: RedactedBytes,
        /// The client that uploaded the payload; empty for the cluster and its admins.
        pub uploader: String [level 7],
    }
}

/// Bytes that are redacted in `Debug` output.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RedactedBytes(pub Arc<[u8]>);

values!(with default: RedactedBytes);

impl fmt::Debug for RedactedBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Opaque(…)")
    }
}

declare! {
    /// A secret or a config as a file in a container.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    #[allow(missing_docs, reason = "the names and types are self-explanatory")]
    pub struct FileReference [level 6] [wire FileReference] {
        /// The secret or config. In a request, zero means that it is looked up by name.
        pub file_object: FileObjectId,
        /// The name of the secret or config.
        pub name: String,
        /// The version number. In a request, zero means the current version.
        pub version: u64,
        /// The ID of the payload that holds this version's data. Zero in a request.
        pub payload: PayloadId,
        /// The path in the container: absolute, or relative to the kind's [default directory](FileReference::path). If
        /// empty, the name of the secret or config is used.
        pub target: String,
        pub uid: u32,
        pub gid: u32,
        pub mode: u32,
        /// Whether the node fills in placeholders, see [`FileObject::template`].
        pub template: bool,
        /// The effect of a new version on a running task.
        pub on_change: OnChange [wire signal_on_change],
        /// Whether the data is exposed as the environment variable named `target`, instead of as a file.
        pub as_env: bool [level 7],
    }
}

declare! {
    /// The effect of a new version of a file on a running task.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub enum OnChange [level 6] {
        /// The task is replaced, as in any update.
        #[default]
        Restart,
        /// The file is replaced in the running container, and its process gets this signal.
        Signal(signal: String),
        /// The file is replaced in the running container.
        Nothing,
    }
}

impl FileReference {
    /// The default file mode: world-readable.
    pub const DEFAULT_MODE: u32 = 0o444;

    /// The target as a user would write it. Defaults to the name of the secret or config.
    pub fn display_target(&self) -> &str {
        if self.target.is_empty() { local_name(&self.name) } else { &self.target }
    }

    /// The file's absolute path in the container. Secrets are in `/run/secrets`, configs in `/`. For a variable, this is
    /// `$NAME`.
    pub fn path(&self, kind: FileObjectKind) -> String {
        let target = self.display_target();
        if self.as_env {
            return format!("${target}");
        }
        let directory = if kind == FileObjectKind::Secret { "/run/secrets/" } else { "/" };
        if target.starts_with('/') { target.to_owned() } else { format!("{directory}{target}") }
    }

    /// Whether a running task with this file can be updated in place to `other`: only the version differs, and the
    /// change does not require a restart.
    pub fn can_update_in_place_to(&self, other: &Self) -> bool {
        let is_otherwise_equal =
            Self { version: other.version, payload: other.payload, ..self.clone() } == *other;
        is_otherwise_equal && (self == other || other.on_change != OnChange::Restart)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_dockers_path() {
        let file = |target: &str| FileReference {
            name: "a.conf".into(),
            target: target.into(),
            ..FileReference::default()
        };
        assert_eq!(file("").path(FileObjectKind::Secret), "/run/secrets/a.conf");
        assert_eq!(file("b").path(FileObjectKind::Secret), "/run/secrets/b");
        assert_eq!(file("").path(FileObjectKind::Config), "/a.conf");
        assert_eq!(file("/etc/b").path(FileObjectKind::Secret), "/etc/b");
    }

    #[test]
    fn bytes_are_never_printed() {
        let bytes = RedactedBytes(Arc::from(&b"hunter2"[..]));
        assert_eq!(format!("{bytes:?}"), "Opaque(…)");
    }
}
