//! References to the objects of a stack. Releases store them as text, such as `service shop_web`.

use super::{DeclaredSet, FileObjectKind, Release};
use std::fmt;

named_enum! {
    /// The kinds of objects that a stack can declare.
    ObjectKind {
        /// A service.
        Service = "service",
        /// A cron job.
        CronJob = "cron job",
        /// A network.
        Network = "network",
        /// A secret.
        Secret = "secret",
        /// A config.
        Config = "config",
        /// A registry credential.
        Credential = "credential",
        /// A volume's backup policy.
        BackupPolicy = "backup policy",
    }
}

named_enum! {
    /// What a deployment did to an object.
    Done {
        /// The object is new.
        Created = "created",
        /// The object was changed.
        Updated = "updated",
        /// The object already matched its declaration.
        Unchanged = "unchanged",
        /// The object was removed.
        Removed = "removed",
        /// The object is still in use, and will be removed once it is not.
        Leaving = "leaving",
    }
}

/// An object of a stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectRef<'a> {
    /// Its kind.
    pub kind: ObjectKind,
    /// Its qualified name.
    pub name: &'a str,
}

impl<'a> ObjectRef<'a> {
    /// Refers to an object, which need not exist.
    pub fn new(kind: ObjectKind, name: &'a str) -> Self {
        Self { kind, name }
    }

    /// Reads the stored form.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (kind, name) = text.rsplit_once(' ')?;
        Some(Self { kind: ObjectKind::of(kind)?, name })
    }
}

impl fmt::Display for ObjectRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.name)
    }
}

impl From<FileObjectKind> for ObjectKind {
    fn from(kind: FileObjectKind) -> Self {
        match kind {
            FileObjectKind::Secret => Self::Secret,
            FileObjectKind::Config => Self::Config,
            FileObjectKind::Credential => Self::Credential,
        }
    }
}

impl Release {
    /// What the release does to an object; `None` if it leaves it as it is.
    pub fn change_of(&self, object: ObjectRef<'_>) -> Option<Done> {
        Done::of(self.changes.get(&object.to_string())?)
    }

    /// The objects that the release changes.
    pub fn changed_objects(&self) -> impl Iterator<Item = (ObjectRef<'_>, Done)> {
        self.changes.iter().filter_map(|(object, done)| ObjectRef::parse(object).zip(Done::of(done)))
    }
}

impl DeclaredSet {
    pub(crate) fn declares(&self, ObjectRef { kind, name }: ObjectRef<'_>) -> bool {
        match kind {
            ObjectKind::Service => {
                !self.cron_jobs.contains_key(name)
                    && self.services.iter().any(|service| service.spec.name == name)
            }
            ObjectKind::CronJob => self.cron_jobs.contains_key(name),
            ObjectKind::Network => self.networks.iter().any(|network| network.name == name),
            ObjectKind::BackupPolicy => self.backups.contains_key(name),
            ObjectKind::Secret | ObjectKind::Config | ObjectKind::Credential => self
                .file_objects
                .iter()
                .any(|file_object| kind == file_object.kind.into() && file_object.name == name),
        }
    }
}
