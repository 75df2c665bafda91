//! What can be seen of a cluster from outside: its containers and disks, and what its clients print.

use crate::image::Image;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A running container.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Container {
    pub service: String,
    pub image: Image,
    /// The number of the secret's value that it has mounted.
    pub secret: Option<u32>,
    pub node: String,
}

/// Why a container has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Completed,
    Failed,
    /// The cluster has stopped it.
    Stopped,
    PowerLoss,
}

#[derive(Clone, Debug)]
pub enum Event {
    Started(Container),
    Ended(Container, End),
    /// `service inspect` shows another spec, or none.
    Changed {
        service: String,
        spec: Option<Spec>,
    },
    /// Other containers now answer a service's requests.
    Answers {
        service: String,
        images: Vec<Image>,
    },
    /// A container has started without rows that were acknowledged.
    MissingRows {
        volume: String,
        is_reported: bool,
    },
    BackupStored {
        volume: String,
    },
}

/// What `service inspect` shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spec {
    pub image: Image,
    /// The number of replicas; `None` for a global service.
    pub replicas: Option<u32>,
    pub starts_first: bool,
    pub has_volume: bool,
    pub is_autoscaled: bool,
    pub has_canary: bool,
    pub stack: Option<String>,
    /// Changes whenever the spec does.
    pub revision: u64,
    /// The image of an update that waits for a dependency.
    pub pending: Option<Image>,
}

/// A cluster at one moment.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub at: Duration,
    pub containers: Vec<Container>,
    /// The images that answer on each published port.
    pub ports: BTreeMap<u16, BTreeSet<Image>>,
    /// The problems in `rswarm status`, each with its subject.
    pub problems: Vec<String>,
    /// The image that `kubectl get` shows for each workload.
    pub workloads: BTreeMap<String, Image>,
    /// The nodes whose disks hold each volume's active copy.
    pub volumes: BTreeMap<String, BTreeSet<String>>,
    /// The destination of each volume's backup policy.
    pub backup_destinations: BTreeMap<String, String>,
    /// The objects of the audit records that were added since the last snapshot.
    pub audited: BTreeSet<String>,
}

words! {
    /// How a command has ended.
    Exit {
        /// It has exited with 0.
        Ok = "ok",
        /// The caller lacks the role.
        Denied = "denied",
        Rejected = "rejected",
        /// It was accepted, but what it waited for has not happened.
        Failed = "failed",
    }
}

/// What a user is told.
#[derive(Clone, Debug)]
pub struct Reply {
    pub exit: Exit,
    /// The output, with warnings and errors.
    pub text: String,
}

impl Reply {
    pub fn ok(text: impl Into<String>) -> Self {
        Self { exit: Exit::Ok, text: text.into() }
    }

    pub fn rejected(text: impl ToString) -> Self {
        Self { exit: Exit::Rejected, text: text.to_string() }
    }

    pub fn failed(text: impl Into<String>) -> Self {
        Self { exit: Exit::Failed, text: text.into() }
    }

    pub fn is_accepted(&self) -> bool {
        matches!(self.exit, Exit::Ok | Exit::Failed)
    }
}
