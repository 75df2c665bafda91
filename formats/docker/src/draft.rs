//! Services, secrets and configs as parsed from user input, before the names that they refer to are resolved to IDs.

use rswarm_control::admission::{Joined, NetworkRef};
use rswarm_control::model::{FileObjectKind, Labels, RedactedBytes, ServiceSpec};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A service whose networks have names instead of ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceDraft {
    /// The service, without its networks. Its name is empty if none was given.
    pub spec: ServiceSpec,
    /// The networks that the service joins.
    pub networks: Vec<Joined>,
    /// The names of the fields that the input sets, for inputs that leave other fields unchanged. See
    /// [`field_names`](rswarm_control::admission::field_names).
    pub fields: BTreeSet<String>,
}

/// A secret or config with its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileObjectDraft {
    /// Whether this is a secret or a config.
    pub kind: FileObjectKind,
    /// The name.
    pub name: String,
    /// Labels, for people and tools.
    pub labels: Labels,
    /// Whether the data is a template.
    pub template: bool,
    /// The data.
    pub bytes: RedactedBytes,
}

impl ServiceDraft {
    /// Returns the service spec, with network names resolved by `find`.
    ///
    /// # Errors
    /// If `find` fails to resolve a name.
    pub fn resolve_networks<E>(self, find: impl Fn(&str) -> Result<NetworkRef, E>) -> Result<ServiceSpec, E> {
        let Self { mut spec, networks, fields: _ } = self;
        for joined in &networks {
            find(&joined.network)?.attach(&mut spec, joined);
        }
        let task = Arc::make_mut(&mut spec.task);
        task.addresses.retain(|id, _| task.networks.contains(id));
        Ok(spec)
    }
}
