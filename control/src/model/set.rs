//! Apply sets (objects that are declared together), and the releases that record them.

use super::{
    BackupSpec, ComposeProject, CronSpec, FileObjectKind, Labels, ReleaseOutcome, ServiceSpec, Subnet,
};
use crate::ids::PayloadId;
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

declare! {
    /// Networks, secrets, configs, services, cron jobs and backup policies that are declared together.
    #[derive(Clone, Debug, Default, PartialEq)]
    pub struct DeclaredSet [level 6] [wire DeclaredSet] {
        /// The name that groups the objects, such as a stack name.
        pub owner: String,
        /// A human-readable source of the declaration: a file or a commit.
        pub origin: String,
        /// The networks. Existing ones are left unchanged, except for their labels and their isolation.
        pub networks: Vec<NetworkSpec>,
        /// The secrets and configs. Those that already exist get the declared data.
        pub file_objects: Vec<FileObjectSpec>,
        /// The services.
        pub services: Vec<DeclaredService>,
        /// Whether to remove the owner's objects that this apply set does not declare. Volumes are never removed.
        pub prune: bool,
        /// Set if the services follow Docker Compose instead of Swarm.
        pub compose: Option<ComposeProject> [level 7],
        /// Services that are not pruned although the apply set omits them. The objects that they use are kept too.
        pub keep: BTreeSet<String> [level 7],
        /// Whether the services start and are updated without waiting for their dependencies.
        pub ignores_dependencies: bool [level 7],
        /// Services whose tasks are replaced even if their specs are unchanged.
        pub recreates: BTreeSet<String> [level 7],
        /// The cron jobs by name. The entry of `services` with that name is the template of the runs.
        pub cron_jobs: BTreeMap<String, CronSpec> [level 7],
        /// The backup policies by volume.
        pub backups: BTreeMap<String, BackupSpec> [level 7],
        /// The autoscaling policies by service.
        pub autoscale: BTreeMap<String, super::AutoscalePolicy> [level 7],
        /// The files and variables from which the apply set was translated, kept for later editing. Only clients
        /// interpret them.
        pub source: super::RedactedBytes [level 7],
        /// When `source` was edited: the number of the release that the edit is based on, which must still be the
        /// latest. 0 means no release.
        pub edited_release: Option<u64> [level 7],
        /// The services whose completion only services that the set omits wait for, as after `up migrate`.
        pub awaited: BTreeSet<String> [level 8],
    }
}

impl DeclaredSet {
    /// Maximum size of `source`.
    pub const SOURCE_BYTES_MAX: usize = 256 << 10;
}

declare! {
    /// A service in an apply set, such as a stack.
    #[derive(Clone, Debug, PartialEq)]
    pub struct DeclaredService [level 6] [wire DeclaredService] {
        /// The spec. Fields that are not declared apply only if the service is new.
        pub spec: ServiceSpec,
        /// The names of the declared fields, out of [`field_names`](crate::admission::field_names).
        pub fields: BTreeSet<String>,
        /// The networks that the service joins; the default network if there are none.
        pub networks: Vec<Joined>,
    }
}

declare! {
    /// A network attachment of a service in an apply set.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Joined [level 6] [wire declared_service::Joined] {
        /// The network's name.
        pub network: String,
        /// Additional names of the service on that network.
        pub aliases: BTreeSet<String>,
        /// The static address of the service's task on that network.
        pub address: Option<Ipv4Addr> [level 7],
    }
}

declare! {
    /// The description of a network that a user wants to create.
    #[derive(Clone, Debug, PartialEq)]
    pub struct NetworkSpec [level 1] [wire CreateNetworkRequest] {
        /// The name, unique among networks.
        pub name: String,
        /// User-defined labels.
        pub labels: Labels,
        /// The subnet; `None` allocates the next free subnet from the cluster's address pools.
        pub subnet: Option<Subnet>,
        /// The prefix length of the subnet to allocate from the pools; `None` uses the cluster's setting. A network
        /// cannot grow later.
        pub prefix: Option<u8> [level 6],
        /// The gateway address; `None` uses the first address of the subnet.
        pub gateway: Option<Ipv4Addr>,
        /// The MTU in bytes; `None` uses the largest that the links of all nodes support.
        pub mtu: Option<u32>,
        /// Whether standalone containers may attach.
        pub attachable: bool,
        /// Whether containers are cut off from networks outside the cluster.
        pub internal: bool,
        /// Whether tasks accept connections only from services on their service's allow list.
        pub isolated: bool [level 4],
        /// The part of the subnet from which addresses are allocated; `None` is all of it.
        pub ip_range: Option<Subnet> [level 7],
    }
}

impl NetworkSpec {
    /// Creates a network spec with default settings.
    pub fn new(name: impl Into<String>) -> Self {
        let labels = Labels::new();
        let subnet = None;
        let prefix = None;
        let gateway = None;
        let mtu = None;
        let attachable = false;
        let internal = false;
        let isolated = false;
        Self {
            name: name.into(),
            labels,
            subnet,
            prefix,
            gateway,
            mtu,
            attachable,
            internal,
            isolated,
            ip_range: None,
        }
    }
}

declare! {
    /// A secret, config or credential, as a user or an apply set declares it.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    #[allow(missing_docs, reason = "the names and types are self-explanatory")]
    pub struct FileObjectSpec [level 6] [wire CreateFileObjectRequest] {
        pub kind: FileObjectKind,
        pub name: String,
        pub labels: Labels,
        /// See [`FileObject::template`](super::FileObject::template).
        pub template: bool,
        /// The payload, which must have been added before.
        pub payload: PayloadId,
    }
}

declare! {
    /// The record of one deployment of an apply set, such as a stack. Rolling back to a release applies its set again.
    #[derive(Clone, Debug, PartialEq)]
    pub struct Release [level 6] [wire store::Release] {
        /// The release number, counted from 1 for each owner.
        pub number: u64,
        /// When the release was deployed.
        pub at: Timestamp [wire at_ms],
        /// The author of the request, as reported by the client.
        pub author: String,
        /// The release that this one rolled back to, if it is a rollback.
        pub rollback_to: Option<u64>,
        /// The apply set. Its services pin the version of each secret and config that the set does not declare.
        pub set: DeclaredSet,
        /// The index of the log entry that deployed the release; 0 if the outcome is not known.
        pub index: u64 [level 7],
        /// The outcome of the release's rollout; `None` if it was recorded at a lower feature level.
        pub outcome: Option<ReleaseOutcome> [level 7],
        /// The human-readable reason why the release has not succeeded.
        pub reason: String [level 7],
        /// The change to each object: `service shop_web` was `updated`.
        pub changes: BTreeMap<String, String> [level 7],
        /// The services in `set` that the deployment omitted. They do not affect the outcome.
        pub unnamed: BTreeSet<String> [level 7],
        /// The stack's Kubernetes objects, which are copied from the state when the release is added.
        pub manifests: Vec<super::Manifest> [level 7],
        /// The existing objects that this release adopted into the stack, keyed as in `changes`. For a service, the
        /// value is its revision before adoption.
        pub adopted: BTreeMap<String, u64> [level 7],
        /// The secrets and configs that this release adopted into the stack, as they were before adoption.
        pub adopted_file_objects: Vec<FileObjectSpec> [level 7],
        /// The manual updates of secrets and configs that this release overwrote or pruned.
        pub overwritten_file_objects: Vec<FileObjectSpec> [level 7],
        /// The [version](super::RevisionRecord::version) of each service. Those that the release does not inherit are
        /// copied from the state when it is added.
        pub versions: BTreeMap<String, u64> [level 8],
        /// The services whose versions a rollback has withdrawn, and with them this release.
        pub withdrawn_services: BTreeSet<String> [level 8],
        /// The declarations of the objects that follow another front end than `set` does, keyed as in `changes`.
        pub other_sources: BTreeMap<String, super::Declaration> [level 8],
        /// The digest of the manifests that a sync has deployed. Stored objects also have defaults and generated fields,
        /// so they cannot be compared with a commit.
        pub files_digest: String [level 8],
        /// The Kubernetes objects, as `KIND/NAME`, that a sync deletes once the release has succeeded. They are not in
        /// `manifests`.
        pub dropped_manifests: BTreeSet<String> [level 8],
    }
}

impl Release {
    /// Maximum number of releases that are kept for each owner.
    pub const KEPT_MAX: usize = 10;

    /// Whether a sync has deployed the release from Kubernetes manifests.
    pub fn has_synced_manifests(&self) -> bool {
        !self.files_digest.is_empty()
    }

    pub(crate) fn workload_manifest(&self, service: &str) -> Option<&super::Manifest> {
        self.manifests.iter().find(|manifest| manifest.is_workload_of(service))
    }

    /// Takes a service or cron job out of the release.
    pub(crate) fn forget_service(&mut self, name: &str) {
        self.set.services.retain(|declared| declared.spec.name != name);
        self.set.autoscale.remove(name);
        self.set.cron_jobs.remove(name);
        self.unnamed.remove(name);
        self.versions.remove(name);
    }

    /// The version that a service has in this release.
    pub(crate) fn version_of(&self, service: &super::Service) -> Option<u64> {
        if self.versions.is_empty() {
            return super::legacy::released_version(self, service);
        }
        self.versions.get(&service.spec.name).copied()
    }

    /// The payloads that a rollback to or from this release needs.
    pub fn payload_ids(&self) -> impl Iterator<Item = PayloadId> {
        let service_payloads = self.set.services.iter().flat_map(|service| service.spec.task.payload_ids());
        let manifest_payloads = self.manifests.iter().flat_map(|it| it.values.values().copied());
        let file_objects = self
            .set
            .file_objects
            .iter()
            .chain(&self.adopted_file_objects)
            .chain(&self.overwritten_file_objects);
        service_payloads.chain(manifest_payloads).chain(file_objects.map(|file_object| file_object.payload))
    }
}
