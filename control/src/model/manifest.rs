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
        /// Those values, by key.
        pub values: BTreeMap<String, PayloadId>,
        /// The qualified name of the stack that declares the object; empty if it came through the Kubernetes API.
        pub owner: String,
        /// The index of the log entry that last changed it.
        pub version: u64,
        /// The number of specs that it has had.
        pub generation: u64,
        /// When it was created.
        pub created_at: Timestamp [wire created_at_ms],
        /// Why its latest spec is not in effect, such as a missing ConfigMap; empty if it is.
        pub blocked: String,
        /// The warnings of its translation.
        pub warnings: Vec<String>,
        /// A workload's latest pod templates, oldest first, including the current one.
        pub revisions: Vec<TemplateRevision>,
        /// The form of `json` for viewers; empty if it is the same.
        pub masked_json: String,
        /// Whether editors may read the values of this Secret, because Helm created it.
        pub is_readable: bool,
        /// Whether a workload's template comes from someone who is not a cluster admin, and is deployed as theirs.
        pub is_restricted: bool,
        /// Whether it gives roles to users or groups.
        pub grants_roles: bool,
        /// A hash of the translation that was last deployed.
        pub fingerprint: String,
        /// Since when its new values wait for further writes, which then share their rollout.
        pub deferred_at: Option<Timestamp> [wire deferred_at_ms],
        /// Since when a namespace, claim or PersistentVolume waits to be deleted.
        pub deleted_at: Option<Timestamp> [wire deleted_at_ms],
        /// The qualified name of the claim that a PersistentVolume is bound to, even after that claim's deletion.
        pub claim: String,
    }
}

impl Manifest {
    /// Begins the origin of every set that is translated from manifests.
    pub const ORIGIN_PREFIX: &str = "kubernetes:";
    /// The origin of the sets for objects that belong to no stack. They have no releases.
    pub const API_ORIGIN: &str = "kubernetes:api";
    /// The most earlier templates that are kept.
    pub const HISTORY_MAX: usize = 10;

    /// Makes a template the current one, with the next number unless it is already.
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

    /// Replaces the object and its templates with their forms for viewers.
    pub(crate) fn mask(&mut self) {
        let templates = self.revisions.iter_mut().map(|it| (&mut it.json, &mut it.masked_json));
        for (json, masked) in templates.chain([(&mut self.json, &mut self.masked_json)]) {
            if !masked.is_empty() {
                *json = std::mem::take(masked);
            }
        }
    }
}

declare! {
    /// A pod template that a workload has had.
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
        /// The form of `json` for viewers; empty if it is the same.
        pub masked_json: String,
        /// When it was submitted.
        pub created_at: Timestamp [wire created_at_ms],
    }
}
