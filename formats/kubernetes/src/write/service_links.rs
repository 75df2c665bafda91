//! Stores the variables of each Service where the leader finds them when it assigns a task.

use super::Planner;
use crate::translate::pod::service_links;
use crate::translate::{Context, Workload};
use std::sync::Arc;

impl Planner<'_> {
    /// Brings the links of a namespace up to date, if any container wants them.
    pub(super) fn record_service_links(&mut self, context: &Context<'_>, workloads: &[Workload<'_>]) {
        let mut containers = workloads.iter().flat_map(|workload| &workload.service.spec.task.containers);
        let is_wanted = containers.any(|container| container.options.service_links);
        for service in context.objects_of_kind("Service") {
            let Some(manifest) = self.manifests.get_mut(&service.key()) else { continue };
            // Earlier templates may still want those that are stored.
            if !is_wanted && manifest.service_links.is_empty() {
                continue;
            }
            let links = service_links(service);
            if manifest.service_links != links {
                Arc::make_mut(manifest).service_links = links;
            }
        }
    }
}
