//! Kubernetes objects as clients submitted them. They are kept for reading back and for translating again; only the
//! services and other objects that they translate to decide what runs.

use crate::ids::PayloadId;
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

declare! {
    /// A Kubernetes object.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Manifest [level 7] [wire Manifest] {
        /// The namespace; empty for a cluster-wide kind.
        pub namespace: String,
        /// The kind, such as `Deployment`.
        pub kind: String,
        /// The name.
        pub name: String,
        /// The object with its defaults and its UID, but without a status or the values of a ConfigMap or Secret.
        pub json: String,
        /// The payload IDs of a ConfigMap's or Secret's values, by key.
        pub values: BTreeMap<String, PayloadId>,
        /// The qualified name of the stack that declares the object; empty if it came through the Kubernetes API.
        pub owner: String,
        /// The index of the log entry that last changed the object.
        pub version: u64,
        /// The object's `metadata.generation`, which counts the versions of its spec.
        pub generation: u64,
        /// When the object was created.
        pub created_at: Timestamp [wire created_at_ms],
        /// Why the object's latest spec is not in effect, such as a missing ConfigMap; empty if it is in effect.
        pub blocked: String,
        /// The warnings from translating the object to rswarm's model.
        pub warnings: Vec<String>,
        /// A workload's latest pod templates, oldest first, including the current one.
        pub revisions: Vec<TemplateRevision>,
        /// The redacted form of `json` for users with the viewer role; empty if nothing is redacted.
        pub masked_json: String,
        /// Whether editors may read the values of this Secret, because Helm created it.
        pub is_readable: bool,
        /// Whether a workload's pod template was submitted by someone other than a cluster admin, and so is deployed
        /// without cluster admin privileges.
        pub is_restricted: bool,
        /// Whether the object grants roles to users or groups.
        pub grants_roles: bool,
        /// For a workload, empty until its translation is deployed. For a ConfigMap or Secret, identifies the deferral
        /// that has emptied those of its workloads. Leaders of 0.2.0 store a hash of the translation.
        pub fingerprint: String,
        /// When the rollout of a ConfigMap's or Secret's new values was deferred, so that further writes can be batched
        /// into it.
        pub deferred_at: Option<Timestamp> [wire deferred_at_ms],
        /// When deletion was requested for a Namespace, PersistentVolumeClaim or PersistentVolume that cannot be
        /// removed yet.
        pub deleted_at: Option<Timestamp> [wire deleted_at_ms],
        /// The qualified name of the claim that a PersistentVolume is bound to, even after that claim's deletion.
        pub claim: String,
        /// Whether the object accounts for the native changes from before feature level 8.
        pub is_reconciled: bool [level 8],
        /// The settings of a workload that were changed natively, to values that the object cannot express.
        pub differences: BTreeSet<String> [level 8],
        /// Whether an automatic rollback has restored the workload's template, and nothing has changed it since.
        pub is_reverted: bool [level 8],
        /// For a default deny NetworkPolicy, whether the default network is also isolated natively, and so stays isolated
        /// without the policy.
        pub keeps_isolation: bool [level 8],
        /// For a Service, the variables that it gives to containers with
        /// [service links](super::RuntimeOptions::service_links). Set only while its namespace has such containers.
        pub service_links: Vec<super::EnvVar> [level 8],
        /// For a claim on a node's disk, whether its data outlasts it, as with the reclaim policy `Retain`.
        pub retains_data: bool [level 8],
    }
}

impl Manifest {
    /// The prefix of the `origin` of every apply set that is translated from Kubernetes manifests.
    pub const ORIGIN_PREFIX: &str = "kubernetes:";
    /// The `origin` of apply sets for Kubernetes objects that belong to no stack. Such sets have no release history.
    pub const API_ORIGIN: &str = "kubernetes:api";
    /// The kind of a claim.
    pub const CLAIM: &str = "PersistentVolumeClaim";
    /// The kind under which a deleted claim stays if it [retains its data](Self::retains_data), so that the next claim of its
    /// name does too. No client can submit or list it.
    pub const RETAINED_CLAIM: &str = "RetainedClaim";
    /// The kind of the record that names a deleted workload's pods until they have stopped. No client can submit or list it.
    pub const DELETED_WORKLOAD: &str = "DeletedWorkload";
    /// Marks a placeholder: a service without tasks that only holds a Kubernetes Service's name, or routes that have no
    /// backend. Its value is the name of the Service or the route's object.
    pub const PLACEHOLDER_LABEL: &str = "rswarm.kubernetes.service";
    /// The maximum number of previous pod templates to keep.
    pub const HISTORY_MAX: usize = 10;

    /// The object's `KIND/NAME`, which identifies it in its namespace.
    pub fn reference(&self) -> String {
        format!("{}/{}", self.kind, self.name)
    }

    /// Describes the workload's [differences](Self::differences), if it has any.
    pub(crate) fn describe_differences(&self) -> Option<String> {
        let Self { namespace, kind, name, differences, .. } = self;
        let settings = differences.iter().cloned().reduce(|list, next| format!("{list}, {next}"))?;
        Some(format!(
            "{kind}/{name} in namespace {namespace} runs with settings that its manifest does not show ({settings}); \
             applying the manifest resets them"
        ))
    }

    /// Makes `revision` the current pod template. It gets the next revision number, unless it is already current.
    pub fn push_revision(&mut self, revision: TemplateRevision) {
        if let Some(last) = self.revisions.last_mut().filter(|it| it.hash == revision.hash) {
            *last = TemplateRevision { number: last.number, created_at: last.created_at, ..revision };
            return;
        }
        let number = self.revisions.last().map_or(1, |it| it.number + 1);
        self.revisions.retain(|it| it.hash != revision.hash);
        self.revisions.push(TemplateRevision { number, ..revision });
    }

    /// Keeps `count` earlier templates, up to [`Self::HISTORY_MAX`], and those that tasks may still run.
    pub fn prune_history(&mut self, count: usize, in_use: &BTreeSet<String>) {
        let mut age = self.revisions.len();
        self.revisions.retain(|it| {
            age -= 1;
            age <= count.min(Self::HISTORY_MAX) || in_use.contains(&it.hash)
        });
    }

    /// Keeps at most `count` earlier templates.
    pub fn truncate_history(&mut self, count: usize) {
        self.revisions.drain(..self.revisions.len().saturating_sub(1).saturating_sub(count));
    }

    /// Replaces the JSON of the object and its pod templates with the redacted forms for the viewer role.
    pub(crate) fn mask(&mut self) {
        let templates = self.revisions.iter_mut().map(|it| (&mut it.json, &mut it.masked_json));
        for (json, masked) in templates.chain([(&mut self.json, &mut self.masked_json)]) {
            if !masked.is_empty() {
                *json = std::mem::take(masked);
            }
        }
    }

    /// Whether this is the workload of a service in its namespace.
    pub(crate) fn is_workload_of(&self, service: &str) -> bool {
        !self.revisions.is_empty() && self.name == super::local_name(service)
    }

    /// Whether both are versions of one Kubernetes object.
    pub(crate) fn is_same_object(&self, other: &Self) -> bool {
        self.name == other.name && self.kind == other.kind && self.namespace == other.namespace
    }
}

declare! {
    /// One revision of a workload's pod template.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct TemplateRevision [level 7] [wire TemplateRevision] {
        /// The number that `kubectl rollout history` shows.
        pub number: u64,
        /// The template.
        pub json: String,
        /// The `kubernetes.io/change-cause` annotation at the time.
        pub change_cause: String,
        /// The hash that the template's tasks carry as a label.
        pub hash: String,
        /// The redacted form of `json` for users with the viewer role; empty if nothing is redacted.
        pub masked_json: String,
        /// When the template was submitted.
        pub created_at: Timestamp [wire created_at_ms],
    }
}
