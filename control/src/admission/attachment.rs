//! Resolves network names and attaches services to networks.
//!
//! Admission uses these functions for the network names in a request. Front ends also call them directly for settings
//! that a single-service request cannot express by network name: aliases, static addresses and networks to leave.

use super::Rejection;
use super::references::with_namespace_prefix;
use super::validate::invalid;
use crate::ids::NetworkId;
use crate::model::{HOST_NETWORK, Joined, Network, QualifiedName, ServiceSpec, local_name, namespace_of};
use crate::rules::lookup::find_network_id;
use crate::state::State;
use std::collections::BTreeSet;
use std::str::FromStr;
use std::sync::Arc;

/// A network that a service can attach to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkRef {
    /// The network of the node that runs the task.
    Host,
    /// A network of the cluster.
    Overlay(NetworkId),
}

impl NetworkRef {
    /// Finds a network by ID, name or ID prefix. `host` is the host network, unless a cluster network has that name.
    ///
    /// # Errors
    /// If `name` matches no network, or several.
    pub fn find<'a>(networks: impl Iterator<Item = &'a Network>, name: &str) -> Result<Self, Rejection> {
        let networks: Vec<&Network> = networks.collect();
        if local_name(name) == HOST_NETWORK
            && networks
                .iter()
                .all(|network| ![name, QualifiedName::normalize(name)].contains(&network.name.as_str()))
        {
            return Ok(Self::Host);
        }
        find_network_id(&networks, name).map(Self::Overlay)
    }

    /// The network's ID. The host network has none.
    pub fn id(self) -> Option<NetworkId> {
        match self {
            Self::Host => None,
            Self::Overlay(id) => Some(id),
        }
    }

    /// Checks that the network supports the aliases of `options`.
    ///
    /// # Errors
    /// If there are aliases on the host network.
    pub fn check_aliases(self, options: &Joined) -> Result<(), Rejection> {
        if self == Self::Host && !options.aliases.is_empty() {
            return invalid(
                "network host: containers on the host network have no DNS names; remove the aliases",
            );
        }
        Ok(())
    }

    /// Attaches a service unless it is attached already, and adds the aliases and the static address of `options`.
    /// These do not apply to the host network; see [`Self::check_aliases`].
    pub fn attach(self, spec: &mut ServiceSpec, options: &Joined) {
        let task = Arc::make_mut(&mut spec.task);
        let Self::Overlay(id) = self else { return task.set_host_network(true) };
        if !task.networks.contains(&id) {
            task.networks.push(id);
        }
        task.addresses.extend(options.address.map(|address| (id, address)));
        if !options.aliases.is_empty() {
            spec.endpoint.aliases.entry(id).or_default().extend(options.aliases.iter().cloned());
        }
    }

    /// Detaches a service and removes its aliases on the network. Admission releases its static address, unless the
    /// service is attached again first.
    pub fn detach(self, spec: &mut ServiceSpec) {
        let task = Arc::make_mut(&mut spec.task);
        let Self::Overlay(id) = self else { return task.set_host_network(false) };
        task.networks.retain(|attached| *attached != id);
        spec.endpoint.aliases.remove(&id);
    }

    /// Whether a service is attached to the network.
    pub fn is_attached(self, spec: &ServiceSpec) -> bool {
        match self {
            Self::Host => spec.task.uses_host_network(),
            Self::Overlay(id) => spec.task.networks.contains(&id),
        }
    }
}

/// Parses `host` or a full network ID.
impl FromStr for NetworkRef {
    type Err = <NetworkId as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == HOST_NETWORK { Ok(Self::Host) } else { text.parse().map(Self::Overlay) }
    }
}

/// Attaches a service to the networks that a create or update request names.
pub(super) fn attach_named(state: &State, names: &[String], spec: &mut ServiceSpec) -> Result<(), Rejection> {
    for name in names {
        find(state, namespace_of(&spec.name), name)?.attach(spec, &Joined::default());
    }
    Ok(())
}

/// Attaches a service of an apply set to its networks. Two entries for one network could conflict, so they are
/// rejected.
pub(super) fn attach_declared(
    state: &State,
    networks: &[Joined],
    spec: &mut ServiceSpec,
) -> Result<(), Rejection> {
    let mut seen = BTreeSet::new();
    for joined in networks {
        let network = find(state, namespace_of(&spec.name), &joined.network)?;
        network.check_aliases(joined)?;
        if network.id().is_some_and(|id| !seen.insert(id)) {
            return invalid("networks: the same network is listed twice");
        }
        network.attach(spec, joined);
    }
    Ok(())
}

fn find(state: &State, namespace: &str, name: &str) -> Result<NetworkRef, Rejection> {
    let usable = state.networks().map(|network| &**network).filter(|network| network.is_usable_by(namespace));
    NetworkRef::find(usable, &with_namespace_prefix(namespace, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::{DeclaredService, DeclaredSet, NetworkSpec, Request};
    use crate::testing::{Testbed, spec, testbed};

    fn with_network(name: &str) -> (Testbed, NetworkId) {
        let mut testbed = testbed();
        testbed.submit(&Request::CreateNetwork(NetworkSpec::new(name))).expect("the name is free");
        let id = testbed.state.network_by_name(name).expect("it was created").id;
        (testbed, id)
    }

    fn joined(network: &str, aliases: &[&str]) -> Joined {
        let aliases = aliases.iter().map(ToString::to_string).collect();
        Joined { network: network.into(), aliases, address: None }
    }

    #[test]
    fn a_network_is_found_by_name_id_or_id_prefix() {
        let (testbed, id) = with_network("back");
        for name in ["back", &id.to_string(), &id.to_string()[..10]] {
            assert_eq!(find(&testbed.state, "default", name), Ok(NetworkRef::Overlay(id)), "{name}");
        }
        assert_eq!(find(&testbed.state, "default", "host"), Ok(NetworkRef::Host));
        assert!(matches!(find(&testbed.state, "default", "missing"), Err(Rejection::NotFound(_))));
    }

    #[test]
    fn a_cluster_network_named_host_takes_precedence() {
        let (testbed, id) = with_network("back");
        let network = testbed.state.network(id).expect("it was created");
        let renamed = Network { name: "host".into(), ..Network::clone(network) };
        assert_eq!(NetworkRef::find([&renamed].into_iter(), "host"), Ok(NetworkRef::Overlay(id)));
    }

    #[test]
    fn a_request_that_names_a_network_twice_attaches_it_once() {
        let (mut testbed, id) = with_network("back");
        let networks = vec!["back".into(), id.to_string()];
        testbed.submit(&Request::CreateService { spec: spec("web", 1), networks }).expect("it is valid");
        assert_eq!(testbed.state.service_by_name("web").expect("it was created").spec.task.networks, [id]);
    }

    #[test]
    fn an_apply_set_rejects_repeated_networks_and_aliases_on_the_host_network() {
        let (mut testbed, _) = with_network("back");
        for (networks, reason) in [
            (vec![joined("back", &[]), joined("back", &["db"])], "listed twice"),
            (vec![joined("host", &["db"])], "remove the aliases"),
        ] {
            let service = DeclaredService { spec: spec("web", 1), fields: BTreeSet::new(), networks };
            let set = DeclaredSet { owner: "shop".into(), services: vec![service], ..Default::default() };
            let error = testbed.submit(&Request::ApplySet(set)).expect_err(reason).to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn aliases_accumulate_until_the_service_is_detached() {
        let id = NetworkId(1);
        let mut web = spec("web", 1);
        let network = NetworkRef::Overlay(id);
        network.attach(&mut web, &joined("back", &["db"]));
        network.attach(&mut web, &joined("back", &["store"]));
        assert_eq!(web.task.networks, [id]);
        assert_eq!(Vec::from_iter(&web.endpoint.aliases[&id]), ["db", "store"]);
        network.detach(&mut web);
        assert_eq!(web, spec("web", 1));
    }
}
