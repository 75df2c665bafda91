//! One-off containers, which run a command with the image, settings and data of a service. Each is a standalone job
//! outside of the service's stack, so that no deployment, restart or rollback repeats it.

mod copies;
mod placement;

pub use copies::remove_copies;
pub use placement::pin_to_this_node;

use super::{Existing, overrides, pull};
use crate::{Client, Failure};
use anyhow::{Context as _, Result};
use rswarm_client::{decode_all, lists};
use rswarm_control::admission::{Joined, NetworkRef};
use rswarm_control::model::{ContainerSpec, Mount, STACK_LABEL, Service, ServiceSpec, sibling};
use rswarm_control::rules::uploads::spec_uploads;
use rswarm_control::{ServiceId, level};
use rswarm_formats::draft::{FileObjectDraft, ServiceDraft};
use rswarm_formats::files::Declared;
use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

/// A one-off container that has not been created yet.
#[derive(Debug)]
pub struct OneOff {
    /// The job, to which the caller applies its options.
    pub spec: ServiceSpec,
    service_name: String,
    /// The service's ID, if it is deployed.
    service_id: Option<ServiceId>,
    /// The job's generated name, even if the caller gives it another.
    unique_name: String,
    /// The project's secrets and configs that were not deployed for the sake of running services.
    withheld: Vec<FileObjectDraft>,
}

/// A service as its files declare it, with its image built and its relative mounts uploaded.
#[derive(Debug)]
pub struct Template {
    /// The service.
    pub service: ServiceDraft,
    /// Whether the service has an empty `entrypoint`, so that its spec has the command in that place.
    pub lacks_entrypoint: bool,
    create_paths: BTreeSet<String>,
    withheld: Vec<FileObjectDraft>,
}

impl Template {
    /// Takes a service out of a deployment.
    pub(super) fn extract(
        declared: &mut Declared,
        name: &str,
        withheld: Vec<FileObjectDraft>,
    ) -> Option<Self> {
        Some(Self {
            service: overrides::omit(declared, name)?,
            lacks_entrypoint: declared.without_entrypoint.contains(name),
            create_paths: declared.create_paths.clone(),
            withheld,
        })
    }
}

/// Checks that the managers know one-off containers. Older ones might run them twice.
pub async fn check_support(client: &mut Client) -> Result<()> {
    // A node outside of a cluster knows no level, and the next call says so.
    if (1..level::HISTORY).contains(&client.brief_status().await?.level) {
        let failure = Failure::general("some managers run a version of rswarm without one-off commands");
        return Err(failure.with_help("upgrade all managers, or use `rswarm exec`").into());
    }
    Ok(())
}

impl OneOff {
    /// Derives a container from what a service runs now.
    pub async fn from_service(client: &mut Client, name: &str) -> Result<Self> {
        let mut found: Vec<Service> = decode_all(client.services(&[name.to_owned()]).await?.services)?;
        let service = found.pop().with_context(|| format!("no such service: {name}"))?;
        let labeled = service.spec.labels.get(STACK_LABEL).map(|stack| sibling(&service.spec.name, stack));
        let stack = service.declaration.as_ref().map(|declaration| declaration.owner.clone()).or(labeled);

        let mut one_off = Self::new(&service.spec, Some(service.id), stack.as_deref());
        one_off.ignore_dependencies();
        Arc::make_mut(&mut one_off.spec.task).containers.iter_mut().for_each(pin_image);
        let owner = stack.as_ref().unwrap_or(service.workload_name());
        one_off.follow_host_paths(client, owner, &BTreeSet::new()).await?;
        Ok(one_off)
    }

    /// Derives a container from a project's files, once its networks exist. It gets the aliases of the template.
    pub async fn from_template(client: &mut Client, project: &str, template: Template) -> Result<Self> {
        let ServiceDraft { mut spec, networks: attachments, .. } = template.service;
        let existing = Existing::fetch(client, project).await?;
        if let Some(deployed) = existing.spec(&spec.name) {
            for (index, container) in Arc::make_mut(&mut spec.task).containers.iter_mut().enumerate() {
                if container.image_digest.as_deref() == pull::deployed_digest(deployed, index, container) {
                    pin_image(container);
                }
            }
        }
        let services = lists::services(client).await?;
        let others: Vec<_> = services.iter().map(|service| &service.spec).chain(existing.specs()).collect();
        make_uploads_newest(&mut spec, &others);

        let id = existing.services.get(&spec.name).map(|service| service.id);
        let mut one_off = Self { withheld: template.withheld, ..Self::new(&spec, id, Some(project)) };
        let networks = lists::networks(client).await?;
        for joined in attachments {
            let network = NetworkRef::find(networks.values(), &joined.network)?;
            network.attach(&mut one_off.spec, &Joined { address: None, ..joined });
        }
        one_off.follow_host_paths(client, project, &template.create_paths).await?;
        Ok(one_off)
    }

    /// Lets the container start without waiting for the service's dependencies.
    pub fn ignore_dependencies(&mut self) {
        self.spec.depends_on.clear();
        self.spec.optional_dependencies.clear();
    }

    /// The services whose allow lists admit the service, but not the container.
    pub async fn unreachable_services(&self, client: &mut Client) -> Result<Vec<String>> {
        let mut services = lists::services(client).await?;
        services.retain(|service| {
            let admits = |name| service.spec.endpoint.allow.iter().any(|entry| entry.allows_client(name));
            admits(&self.service_name) && !admits(&self.spec.name)
        });
        Ok(services.into_iter().map(|service| service.spec.name).collect())
    }

    fn new(service: &ServiceSpec, service_id: Option<ServiceId>, stack: Option<&str>) -> Self {
        let random = RandomState::new().hash_one(std::process::id()) as u32;
        let spec = rswarm_control::rules::one_off::derive(service, service_id, stack, random);
        let unique_name = spec.name.clone();
        Self { spec, service_name: service.name.clone(), service_id, unique_name, withheld: Vec::new() }
    }
}

/// Moves the digest into the image's name, because the managers resolve the tag of a new service again.
fn pin_image(container: &mut ContainerSpec) {
    container.image = container.pinned_image();
    container.image_digest = None;
}

/// Numbers the uploads as the leader does for a deployment, so that the node merges them into their volumes.
fn make_uploads_newest(spec: &mut ServiceSpec, others: &[&ServiceSpec]) {
    for mount in
        Arc::make_mut(&mut spec.task).containers.iter_mut().flat_map(|container| &mut container.mounts)
    {
        let Mount::Volume { source, upload: Some(upload), .. } = mount else { continue };
        let mounted = others.iter().flat_map(|other| spec_uploads(&other.task));
        let rivals = mounted.filter(|(volume, _)| !volume.is_empty() && volume == source);
        if let Some((_, newest)) = rivals.max_by_key(|(_, rival)| rival.sequence) {
            upload.sequence = newest.sequence.saturating_add((newest.digest != upload.digest).into());
        }
    }
}
