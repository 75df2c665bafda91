//! The services and cron jobs that a project already has.

use super::specs::cron_templates;
use crate::{Client, IntoMessage as _, pb};
use anyhow::Result;
use rswarm_client::lists;
use rswarm_control::model::{Service, ServiceSpec, Task};
use std::collections::BTreeMap;

/// The deployed part of a project.
#[derive(Debug, Default)]
pub struct Existing {
    /// The services, by name.
    pub services: BTreeMap<String, Service>,
    cron_templates: Vec<ServiceSpec>,
}

impl Existing {
    /// Fetches a project, which need not exist.
    pub async fn fetch(client: &mut Client, project: &str) -> Result<Self> {
        let sets = client.control.list_sets(pb::ListSetsRequest::default()).await.into_message()?.sets;
        let set = sets.into_iter().find(|set| set.owner == project).unwrap_or_default();

        let mut services = BTreeMap::new();
        // A request without names would match all services in the cluster.
        if !set.services.is_empty() {
            for service in
                lists::fetch_task_services(client.clone(), &set.services, true).await?.into_values()
            {
                services.insert(service.spec.name.clone(), service);
            }
        }
        Ok(Self { services, cron_templates: cron_templates(client, &set).await? })
    }

    /// Fetches the tasks of the services.
    pub async fn tasks(&self, client: &Client) -> Result<Vec<Task>> {
        let names: Vec<String> = self.services.keys().cloned().collect();
        if names.is_empty() {
            return Ok(Vec::new());
        }
        Ok(lists::tasks(client.clone(), &names, &[]).await?)
    }

    /// The spec that was submitted last for each service and cron job.
    pub(super) fn specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        self.services.values().map(Service::desired_spec).chain(&self.cron_templates)
    }

    pub(super) fn spec(&self, name: &str) -> Option<&ServiceSpec> {
        self.specs().find(|spec| spec.name == name)
    }
}
