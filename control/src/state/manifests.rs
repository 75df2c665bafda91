//! Queries about Kubernetes objects.

use super::State;
use crate::model::{Manifest, namespace_of};
use std::sync::Arc;

impl State {
    /// Whether the volume of the claim with this name has the reclaim policy `Retain`.
    pub fn retains_data_of_claim(&self, namespace: &str, name: &str) -> bool {
        let manifests =
            [Manifest::CLAIM, Manifest::RETAINED_CLAIM].map(|kind| self.manifest(namespace, kind, name));
        manifests.into_iter().flatten().any(|manifest| manifest.retains_data)
    }

    /// Looks up a Kubernetes object. The namespace of a cluster-wide kind is empty.
    pub fn manifest(&self, namespace: &str, kind: &str, name: &str) -> Option<&Arc<Manifest>> {
        self.manifests.get(&(namespace.to_owned(), kind.to_owned(), name.to_owned()))
    }

    pub(crate) fn manifest_map(&self) -> &imbl::OrdMap<(String, String, String), Arc<Manifest>> {
        &self.manifests
    }

    /// The objects of a namespace, by kind and name.
    pub fn manifests_in<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Arc<Manifest>> {
        let from = self.manifests.range((namespace.to_owned(), String::new(), String::new())..);
        from.map(|(_, it)| it).take_while(move |it| it.namespace == namespace)
    }

    /// The workload that declares the service or cron job with this name.
    pub(crate) fn workload_manifest<'a>(&'a self, name: &'a str) -> Option<&'a Arc<Manifest>> {
        self.manifests_in(namespace_of(name)).find(|manifest| manifest.is_workload_of(name))
    }

    /// The objects of a stack, by kind and name.
    pub fn manifests_of<'a>(&'a self, owner: &'a str) -> impl Iterator<Item = &'a Arc<Manifest>> {
        self.manifests_in(namespace_of(owner)).filter(move |it| !owner.is_empty() && it.owner == owner)
    }

    pub(super) fn put_manifest(&mut self, it: Arc<Manifest>) {
        self.manifests.insert((it.namespace.clone(), it.kind.clone(), it.name.clone()), it);
    }
}
