//! Queries about namespaces.

use super::State;
use crate::model::{DEFAULT_NAMESPACE, Namespace};
use crate::time::Timestamp;
use std::sync::Arc;

impl State {
    /// Looks up a namespace by name.
    pub fn namespace(&self, name: &str) -> Option<&Arc<Namespace>> {
        self.namespaces.get(name)
    }

    /// Whether a namespace exists.
    pub fn has_namespace(&self, name: &str) -> bool {
        name == DEFAULT_NAMESPACE || self.namespaces.contains_key(name)
    }

    /// When a namespace was created; zero for `default`, and for one that does not exist.
    pub fn namespace_created_at(&self, name: &str) -> Timestamp {
        self.namespace(name).map_or(Timestamp(0), |it| it.created_at)
    }

    /// Looks up a namespace by name, and falls back to default settings if it is not stored.
    pub fn namespace_or_default(&self, name: &str) -> Arc<Namespace> {
        let empty = || Arc::new(Namespace { name: name.to_owned(), ..Namespace::default() });
        self.namespace(name).cloned().unwrap_or_else(empty)
    }
}
