//! Validates an apply set without a cluster, by admitting it to an empty one.

use super::{ClusterInit, Rejection, Request, RequestOptions, RequestResult, admit, init, set};
use crate::ids::PayloadId;
use crate::level;
use crate::model::{
    Availability, DeclaredSet, Description, FileObjectKind, FileObjectSpec, JoinTokens, local_name,
};
use crate::model::{NetworkSpec, RedactedBytes, SecretString, Settings};
use crate::reconcile::backups::Destination;
use crate::state::{Change, Proposal, State};
use crate::time::Timestamp;

const NOW: Timestamp = Timestamp(1);

/// An in-memory cluster of the current version. It holds only the existing objects that an apply set expects.
#[derive(Debug)]
pub struct EmptyCluster(State);

impl EmptyCluster {
    /// A cluster of one node.
    ///
    /// # Errors
    /// Never, unless the requirements of `init` have changed.
    pub fn new() -> Result<Self, Rejection> {
        let secret = |letter: &str| SecretString(letter.repeat(16));
        let request = ClusterInit {
            name: "offline".into(),
            id_seed: 1,
            ca_cert_pem: "none".into(),
            ca_key_pem: secret("k"),
            tokens: JoinTokens { worker: secret("w"), manager: secret("m") },
            settings: Settings::default(),
            hostname: "offline".into(),
            addr: "192.0.2.1:1".into(),
            availability: Availability::Active,
            description: Description { level: level::LATEST, ..Description::default() },
        };
        let mut cluster = Self(State::default());
        cluster.commit(init(&cluster.0, &request, NOW)?.0)?;
        if let Some(version) =
            cluster.0.cluster().filter(|it| it.level < level::LATEST).map(|it| it.meta.version)
        {
            cluster.commit(vec![Change::SetLevel { version, level: level::LATEST }])?;
        }
        Ok(cluster)
    }

    /// Adds the payload of a secret or a config.
    ///
    /// # Errors
    /// If it is too large.
    pub fn add_payload(&mut self, bytes: RedactedBytes) -> Result<PayloadId, Rejection> {
        match self.submit(&Request::AddPayload(bytes))? {
            RequestResult::Payload(id) => Ok(id),
            _ => Ok(PayloadId::default()),
        }
    }

    /// Adds an external secret or config.
    ///
    /// # Errors
    /// If the name is invalid.
    pub fn add_file_object(&mut self, kind: FileObjectKind, name: &str) -> Result<(), Rejection> {
        // The real data is unknown. This placeholder is also valid where a route needs an htpasswd file.
        let payload = self.add_payload(RedactedBytes(b"external:{SHA}".as_slice().into()))?;
        self.submit(&Request::CreateFileObject(FileObjectSpec {
            kind,
            name: name.into(),
            payload,
            ..Default::default()
        }))
        .map(drop)
    }

    /// Checks an apply set. Networks that it joins but does not declare are assumed to exist and to be compatible.
    ///
    /// # Errors
    /// If every cluster would reject the set.
    pub fn check(&self, mut set: DeclaredSet) -> Result<(), Rejection> {
        // A real cluster's default network has an unknown subnet, so the simulated one must not cause a conflict.
        let overlaps = |spec: &NetworkSpec| {
            spec.subnet.is_some_and(|subnet| self.0.networks().any(|it| it.subnet.overlaps(subnet)))
        };
        set.networks
            .iter_mut()
            .filter(|spec| overlaps(spec))
            .for_each(|spec| *spec = NetworkSpec::new(&spec.name));
        for joined in set.services.iter_mut().flat_map(|service| &mut service.networks) {
            if local_name(&joined.network) != joined.network {
                // Replace a network that another namespace shares with a local placeholder network.
                joined.network = format!("shared-{}", set.networks.len());
            }
            let declared = set.networks.iter().find(|network| network.name == joined.network);
            joined.address.take_if(|_| declared.is_none_or(|network| network.subnet.is_none()));
            if declared.is_none() && joined.network != crate::model::HOST_NETWORK {
                set.networks.push(NetworkSpec::new(&joined.network));
            }
        }
        // The real cluster's nodes and secrets are unknown, so drop the backup destinations and credentials that depend
        // on them.
        for backup in set.backups.values_mut() {
            if !set
                .file_objects
                .iter()
                .any(|it| it.kind == FileObjectKind::Secret && it.name == backup.credentials)
            {
                backup.credentials.clear();
                backup.destinations.clear();
            }
            backup
                .destinations
                .retain(|it| !matches!(it.parse(), Ok(Destination::Node(_) | Destination::Directory { .. })));
            if backup.destinations.is_empty() {
                backup.destinations.push("node:offline".into());
            }
        }
        set::apply(&self.0, &set, RequestOptions::default(), NOW).map(drop)
    }

    fn submit(&mut self, request: &Request) -> Result<RequestResult, Rejection> {
        let (changes, response) = admit(&self.0, request, NOW)?;
        self.commit(changes).map(|()| response)
    }

    fn commit(&mut self, changes: Vec<Change>) -> Result<(), Rejection> {
        let applied = self.0.apply(self.0.applied_index() + 1, &Proposal { changes, proposed_at: NOW });
        applied.map(drop).map_err(|stale| Rejection::Conflict(stale.to_string()))
    }
}
