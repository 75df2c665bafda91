//! Changes to Kubernetes objects.

use super::Transaction;
use crate::model::Manifest;
use crate::state::{StaleProposal, stale_error};
use std::sync::Arc;

impl Transaction {
    pub(super) fn put_manifest(&mut self, manifest: &Manifest) -> Result<(), StaleProposal> {
        let Manifest { namespace, kind, name, version, values, .. } = manifest;
        self.remove_manifest(namespace, kind, name, *version)?;
        let has_namespace = namespace.is_empty() || self.state.has_namespace(namespace);
        if !has_namespace || values.values().any(|it| self.state.payload(*it).is_none()) {
            return stale_error(format!("the namespace or the data of {kind}/{name} is gone"));
        }
        self.state.put_manifest(Arc::new(Manifest { version: self.index, ..manifest.clone() }));
        Ok(())
    }

    pub(super) fn remove_manifest(
        &mut self,
        namespace: &str,
        kind: &str,
        name: &str,
        version: u64,
    ) -> Result<(), StaleProposal> {
        let old = self.state.manifests.remove(&(namespace.to_owned(), kind.to_owned(), name.to_owned()));
        if old.map_or(0, |it| it.version) == version {
            Ok(())
        } else {
            stale_error(format!("{kind}/{name} has changed"))
        }
    }
}
