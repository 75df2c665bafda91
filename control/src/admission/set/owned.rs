//! The objects that belong to each owner.

use crate::model::{Content, Declaration, Labels, Network, STACK_LABEL, Service};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The objects of one owner.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OwnedObjects {
    /// The services, by id.
    pub services: Vec<Arc<Service>>,
    /// The networks, by id, excluding those that will be removed once their last task stops.
    pub networks: Vec<Arc<Network>>,
    /// The secrets and configs, by id.
    pub contents: Vec<Arc<Content>>,
}

/// The objects of all owners. As in the Docker CLI, an object that no apply set declares belongs to the stack named
/// in its label.
pub fn objects_by_owner(state: &State) -> BTreeMap<String, OwnedObjects> {
    let mut owners = BTreeMap::<String, OwnedObjects>::new();
    for service in state.services() {
        if let Some(owner) = resolve_owner(service.declaration.as_ref(), &service.spec.labels) {
            owners.entry(owner.to_owned()).or_default().services.push(service.clone());
        }
    }
    for network in state.networks() {
        if let Some(owner) = resolve_owner(network.declaration.as_ref(), &network.labels) {
            owners.entry(owner.to_owned()).or_default().networks.push(network.clone());
        }
    }
    for content in state.contents() {
        if let Some(owner) = resolve_owner(content.declaration.as_ref(), &content.labels) {
            owners.entry(owner.to_owned()).or_default().contents.push(content.clone());
        }
    }
    owners
}

impl OwnedObjects {
    pub(super) fn for_owner(state: &State, owner: &str) -> Self {
        objects_by_owner(state).remove(owner).unwrap_or_default()
    }

    /// Keeps only the objects that an apply set has declared.
    pub(super) fn only_declared(mut self) -> Self {
        self.services.retain(|service| service.declaration.is_some());
        self.networks.retain(|network| network.declaration.is_some());
        self.contents.retain(|content| content.declaration.is_some());
        self
    }

    /// Excludes these services and the objects that they use.
    pub(super) fn without_services(mut self, names: &BTreeSet<String>) -> Self {
        let retained: Vec<_> =
            self.services.extract_if(.., |service| names.contains(&service.spec.name)).collect();
        let specs = || retained.iter().flat_map(|service| [&service.spec, service.desired_spec()]);
        self.networks.retain(|network| !specs().any(|spec| spec.task.networks.contains(&network.id)));
        self.contents.retain(|content| !specs().any(|spec| spec.uses_content(content.id)));
        self
    }

    pub(super) fn is_empty(&self) -> bool {
        self.services.is_empty() && self.networks.is_empty() && self.contents.is_empty()
    }
}

/// The owner of an object with this declaration and these labels.
pub(super) fn resolve_owner<'a>(declaration: Option<&'a Declaration>, labels: &'a Labels) -> Option<&'a str> {
    match declaration {
        Some(Declaration { abandoned: true, .. }) => None,
        Some(declaration) => Some(&declaration.owner),
        None => labels.get(STACK_LABEL).map(String::as_str).filter(|owner| !owner.is_empty()),
    }
}
