//! The pod templates that a service still depends on.

use super::State;
use crate::model::{Service, TEMPLATE_HASH_LABEL};
use std::collections::BTreeSet;

impl State {
    /// The hashes of the pod templates that a service's tasks run, or can still be created from.
    pub fn templates_in_use(&self, service: &Service) -> BTreeSet<String> {
        let specs = [&service.spec, service.desired_spec()]
            .into_iter()
            .chain(service.stable_revision().map(|it| &it.spec));
        let tasks = self.tasks_of(service.id).filter(|it| it.is_live()).map(|it| &it.spec);
        let hashes = specs.map(|it| &it.task).chain(tasks);
        hashes.filter_map(|it| it.containers.first()?.labels.get(TEMPLATE_HASH_LABEL)).cloned().collect()
    }
}
