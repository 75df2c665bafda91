//! The objects that belong to each owner.

use crate::model::{Content, Declaration, Labels, Network, STACK_LABEL, Service};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The objects of one owner.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Owned {
    /// The services, by id.
    pub services: Vec<Arc<Service>>,
    /// The networks, by id, excluding those that will be removed once their last task stops.
    pub networks: Vec<Arc<Network>>,
    /// The secrets and configs, by id.
    pub contents: Vec<Arc<Content>>,
}

/// The objects of all owners. As in the Docker CLI, an object that no set declares belongs to the stack in its
/// label.
pub fn owners(state: &State) -> BTreeMap<String, Owned> {
    let mut owners = BTreeMap::<String, Owned>::new();
    for service in state.services() {
        if let Some(owner) = owner(service.declaration.as_ref(), &service.spec.labels) {
            owners.entry(owner.to_owned()).or_default().services.push(service.clone());
        }
    }
    for network in state.networks() {
        if let Some(owner) = owner(network.declaration.as_ref(), &network.labels) {
            owners.entry(owner.to_owned()).or_default().networks.push(network.clone());
        }
    }
    for content in state.contents() {
        if let Some(owner) = owner(content.declaration.as_ref(), &content.labels) {
            owners.entry(owner.to_owned()).or_default().contents.push(content.clone());
        }
    }
    owners
}

impl Owned {
    pub(super) fn of(state: &State, owner: &str) -> Self {
        owners(state).remove(owner).unwrap_or_default()
    }

    /// Only the objects that a set has declared.
    pub(super) fn declared(mut self) -> Self {
        self.services.retain(|service| service.declaration.is_some());
        self.networks.retain(|network| network.declaration.is_some());
        self.contents.retain(|content| content.declaration.is_some());
        self
    }

    /// Excludes these services and the objects that they use.
    pub(super) fn without(mut self, names: &BTreeSet<String>) -> Self {
        let retained: Vec<_> =
            self.services.extract_if(.., |service| names.contains(&service.spec.name)).collect();
        let specs = || retained.iter().flat_map(|service| [&service.spec, service.desired()]);
        self.networks.retain(|network| !specs().any(|spec| spec.task.networks.contains(&network.id)));
        self.contents.retain(|content| !specs().any(|spec| spec.uses(content.id)));
        self
    }

    pub(super) fn is_empty(&self) -> bool {
        self.services.is_empty() && self.networks.is_empty() && self.contents.is_empty()
    }
}

/// The owner of an object with this declaration and these labels.
pub(super) fn owner<'a>(declaration: Option<&'a Declaration>, labels: &'a Labels) -> Option<&'a str> {
    match declaration {
        Some(Declaration { abandoned: true, .. }) => None,
        Some(declaration) => Some(&declaration.owner),
        None => labels.get(STACK_LABEL).map(String::as_str).filter(|owner| !owner.is_empty()),
    }
}
