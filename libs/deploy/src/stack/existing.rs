//! The services and cron jobs that a project already has.

use super::specs::cron_templates;
use crate::{Client, IntoMessage as _, pb};
use anyhow::Result;
use rswarm_client::lists;
use rswarm_control::model::{Observed, Service, ServiceSpec, Task, UpdateState, UpdateStatus};
use rswarm_formats::compose::service_name;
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

    /// The services whose update has failed, and left tasks of an older version running.
    pub(super) async fn partly_updated(&self, client: &Client) -> Result<Vec<String>> {
        let has_failed = |status: &UpdateStatus| {
            status.state == UpdateState::Paused && (status.failed_task.is_some() || status.timed_out)
        };
        let mut paused: Vec<_> = self.services.values().collect();
        paused.retain(|service| service.update_status.as_ref().is_some_and(has_failed));
        if paused.is_empty() {
            return Ok(Vec::new());
        }

        let tasks = self.tasks(client).await?;
        let has_old_task = |service: &Service| {
            let mut own = tasks.iter().filter(|task| task.service == service.id);
            // A stopped service would start its old tasks again.
            let is_kept = |task: &Task| {
                task.is_live() && task.is_wanted()
                    || service.is_stopped() && task.observed == Observed::Shutdown
            };
            own.any(|task| task.spec_version != service.spec_version && is_kept(task))
        };
        paused.retain(|service| has_old_task(service));
        Ok(paused.into_iter().map(|service| service.spec.name.clone()).collect())
    }

    /// The running service that `new` would duplicate: it has that `container_name` and one of its volumes, as after a
    /// service was renamed in the files.
    pub(super) fn find_namesake(
        &self,
        project: &str,
        new: &ServiceSpec,
        container_name: &str,
    ) -> Option<&Service> {
        let is_namesake = |old: &&Service| {
            // A service's key is an alias too.
            let has_name = old.spec.endpoint.aliases.values().any(|names| names.contains(container_name))
                && old.spec.name != service_name(project, container_name);
            let shares_volume = old
                .spec
                .task
                .volumes()
                .any(|volume| !volume.is_empty() && new.task.volumes().any(|other| other == volume));
            has_name && shares_volume && !old.is_stopped()
        };
        self.services.values().find(is_namesake).filter(|_| !self.services.contains_key(&new.name))
    }

    /// The spec that was submitted last for each service and cron job.
    pub(super) fn specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        self.services.values().map(Service::desired_spec).chain(&self.cron_templates)
    }

    pub(super) fn spec(&self, name: &str) -> Option<&ServiceSpec> {
        self.specs().find(|spec| spec.name == name)
    }
}
