//! Manages each namespace's default network, and network sharing between namespaces.
//!
//! Both namespaces must agree to share: the owner offers the network, and the other namespace accepts.

use super::references::no_such_namespace;
use super::validate::invalid;
use super::{
    AdmissionResult, DEFAULT_NETWORK, NetworkSpec, Rejection, RequestResult, find_network, network,
    no_cluster_error,
};
use crate::model::{Network, namespace_of, qualify};
use crate::reconcile::address_pools::OccupiedRanges;
use crate::rules::access::{Action, Caller};
use crate::rules::lookup::find_network_id;
use crate::rules::support;
use crate::state::{Change, State};
use crate::time::Timestamp;

named_enum! {
    /// A step in sharing a network with another namespace.
    ShareAction {
        /// The namespace that owns the network offers it to another namespace.
        Offer = "offer",
        /// The receiving namespace accepts an offered network.
        Accept = "accept",
        /// Offer and accept the network in one step.
        Share = "share",
        /// Either namespace stops sharing the network, or cancels the offer.
        Unshare = "unshare",
    }
}

impl ShareAction {
    /// Chooses `Offer`, `Accept` or `Share`, depending on which of the two namespaces the caller administers.
    ///
    /// # Errors
    /// If the network does not exist or is not visible to the caller.
    pub fn permitted_for(
        state: &State,
        caller: &Caller,
        network: &str,
        namespace: &str,
    ) -> Result<Self, Rejection> {
        let owner = find_owner(state, caller, network, namespace)?;
        Ok(match [owner.as_str(), namespace].map(|side| caller.can(Action::ShareNetwork, side)) {
            [true, true] => Self::Share,
            [false, true] => Self::Accept,
            [_, false] => Self::Offer,
        })
    }

    /// Checks that the caller is an admin of the owning namespace, the receiving namespace or both, as the action
    /// requires.
    pub fn authorize(
        self,
        state: &State,
        caller: &Caller,
        network: &str,
        namespace: &str,
    ) -> Result<(), Rejection> {
        let as_owner = caller.require(Action::ShareNetwork, &find_owner(state, caller, network, namespace)?);
        let as_guest = caller.require(Action::ShareNetwork, namespace);
        match self {
            Self::Offer => as_owner,
            Self::Accept => as_guest,
            Self::Share => as_owner.and(as_guest),
            Self::Unshare => as_guest.or(as_owner),
        }
    }
}

pub(super) fn apply_action(
    state: &State,
    text: &str,
    namespace: &str,
    action: ShareAction,
) -> AdmissionResult {
    let before = find_network(state, text)?;
    let name = &before.name;
    let owner = namespace_of(&before.name);
    if !state.has_namespace(namespace) {
        return Err(no_such_namespace(namespace));
    }
    if owner == namespace {
        return invalid(format!(
            "network {name} belongs to namespace {namespace}; share it with another namespace"
        ));
    }
    let mut network = unshared_from(&before, namespace);
    match action {
        ShareAction::Unshare if state.is_network_used_by(before.id, namespace) => {
            return Err(Rejection::FailedPrecondition(format!(
                "network {name} is in use in namespace {namespace}; detach its services and cron jobs first, and \
                 wait for their tasks to stop"
            )));
        }
        ShareAction::Unshare => {}
        ShareAction::Accept if !is_offered_or_shared(&before, namespace) => {
            return Err(Rejection::FailedPrecondition(format!(
                "network {name} is not offered to namespace {namespace}; an admin of namespace {owner} must run \
                 `rswarm network share {owner}/{} {namespace}` first",
                crate::model::local_name(name)
            )));
        }
        ShareAction::Offer if !before.is_usable_by(namespace) => {
            network.offered_to.insert(namespace.to_owned());
        }
        ShareAction::Offer | ShareAction::Accept | ShareAction::Share => {
            support::check_shared_networks(state)?;
            network.shared_with.insert(namespace.to_owned());
        }
    }
    Ok((
        Vec::from_iter((network != *before).then(|| into_change(network))),
        RequestResult::Network(before.id),
    ))
}

/// The changes that give a new namespace its default network.
pub(crate) fn create_default_network(
    state: &State,
    namespace: &str,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    let cluster = state.cluster().ok_or_else(no_cluster_error)?;
    let subnet = OccupiedRanges::from_state(state).subnet_for_namespace(&cluster.settings);
    let spec =
        NetworkSpec { attachable: true, subnet, ..NetworkSpec::new(qualify(namespace, DEFAULT_NETWORK)) };
    Ok(network::allocate(state, &spec, now)?.0)
}

/// The changes that remove a namespace's default network, and its access to the networks of others.
pub(crate) fn remove_namespace_networks(state: &State, namespace: &str) -> Result<Vec<Change>, Rejection> {
    let offered = state.networks().filter(|network| is_offered_or_shared(network, namespace));
    let mut changes = Vec::new();
    for network in offered {
        changes.extend(apply_action(state, &network.name, namespace, ShareAction::Unshare)?.0);
    }
    if let Some(network) = state.network_by_name(&qualify(namespace, DEFAULT_NETWORK)) {
        changes.push(network::remove_unused(state, network)?);
    }
    Ok(changes)
}

/// The namespace of a network that the caller can see, or that is offered to the caller's namespace `guest`.
fn find_owner(state: &State, caller: &Caller, text: &str, guest: &str) -> Result<String, Rejection> {
    let is_known = |network: &&Network| {
        caller.role_in(namespace_of(&network.name)).is_some()
            || is_offered_or_shared(network, guest) && caller.role_in(guest).is_some()
    };
    let id = find_network_id(&Vec::from_iter(state.networks().map(AsRef::as_ref).filter(is_known)), text)?;
    // Admission resolves `text` among all networks, including hidden ones, so check that it finds the same network.
    match find_network(state, text) {
        Ok(network) if network.id == id => Ok(namespace_of(&network.name).to_owned()),
        _ => invalid("the network ID is ambiguous; use the network's name"),
    }
}

fn is_offered_or_shared(network: &Network, namespace: &str) -> bool {
    network.offered_to.contains(namespace) || network.shared_with.contains(namespace)
}

fn unshared_from(network: &Network, namespace: &str) -> Network {
    let mut network = network.clone();
    network.offered_to.remove(namespace);
    network.shared_with.remove(namespace);
    network
}

fn into_change(Network { id, meta, offered_to, shared_with, .. }: Network) -> Change {
    let [offered_to, shared_with] = [offered_to, shared_with].map(Vec::from_iter);
    Change::ShareNetwork { network: id, version: meta.version, offered_to, shared_with }
}
