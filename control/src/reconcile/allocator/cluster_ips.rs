//! Keeps the cluster IPs of Kubernetes Services stable, because clients cache them. A cluster IP is the virtual IP of a
//! named endpoint, so it must move along when a write moves that endpoint to another service.

use super::{free_address, reserved_addresses};
use crate::ids::NetworkId;
use crate::model::{Endpoint, Service, namespace_of};
use crate::rejection::Rejection;
use crate::state::{Change, Owner, State, Transaction};
use crate::time::Timestamp;
use crate::util::diff::before_and_after;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

/// A cluster IP on one network.
struct ClusterIp<'a> {
    namespace: &'a str,
    name: &'a str,
    network: NetworkId,
    address: Ipv4Addr,
}

/// The service whose named endpoint has the cluster IP of a Kubernetes Service.
pub fn cluster_ip_holder<'a>(state: &'a State, namespace: &str, name: &str) -> Option<&'a Arc<Service>> {
    let holders = state.services().filter(|it| {
        it.endpoint.named_vips.contains_key(name)
            && namespace_of(&it.spec.name) == namespace
            && it.declaration.as_ref().is_some_and(|it| it.source_kind().is_kubernetes())
    });
    holders.min_by_key(|it| {
        let spec = &it.spec.endpoint;
        let ports = spec.find_named(name).and_then(|it| it.ports());
        (spec.frontend().is_none(), ports.is_none_or(BTreeMap::is_empty), it.meta.number)
    })
}

/// Restores any cluster IPs that `transaction` has changed since `before`, and returns the changes that this adds.
pub(crate) fn preserve(before: &State, transaction: &mut Transaction) -> Result<Vec<Change>, Rejection> {
    let index = before.applied_index() + 1;
    let mut all_changes = Vec::new();
    for cluster_ip in affected_cluster_ips(before, &transaction.state) {
        for change in cluster_ip.restore(&transaction.state).unwrap_or_default() {
            apply(transaction, &change)?;
            all_changes.push(change.with_expected_version(index, Change::THIS_ENTRY).unwrap_or(change));
        }
    }
    Ok(all_changes)
}

/// Like [`preserve`], for changes that have not been applied.
pub(crate) fn preserve_in_changes(
    state: &State,
    changes: &mut Vec<Change>,
    now: Timestamp,
) -> Result<(), Rejection> {
    if state.manifests().any(|it| it.kind == "Service") {
        let mut transaction = Transaction::new(state.clone(), state.applied_index() + 1, now);
        changes.iter().try_for_each(|change| apply(&mut transaction, change))?;
        changes.extend(preserve(state, &mut transaction)?);
    }
    Ok(())
}

fn apply(transaction: &mut Transaction, change: &Change) -> Result<(), Rejection> {
    transaction.apply(change).map_err(|stale| Rejection::Conflict(stale.to_string()))
}

/// Returns the cluster IPs in `before` of the named endpoints whose services differ in `after`.
fn affected_cluster_ips<'a>(before: &'a State, after: &State) -> Vec<ClusterIp<'a>> {
    let changed = before.service_map().diff(after.service_map()).map(before_and_after);
    let names =
        BTreeSet::from_iter(changed.flat_map(|(old, new)| old.into_iter().chain(new)).flat_map(|it| {
            it.endpoint.named_vips.keys().map(move |name| (namespace_of(&it.spec.name), name.as_str()))
        }));
    let mut all = Vec::new();
    for (namespace, name) in names {
        if let Some(holder) = cluster_ip_holder(before, namespace, name)
            && let Some((name, vips)) = holder.endpoint.named_vips.get_key_value(name)
        {
            let namespace = namespace_of(&holder.spec.name);
            all.extend(vips.iter().map(|(&network, &address)| ClusterIp {
                namespace,
                name,
                network,
                address,
            }));
        }
    }
    all
}

impl ClusterIp<'_> {
    /// Returns the changes that reassign this cluster IP to the service that now has its named endpoint, if that
    /// service was given a different address.
    fn restore(&self, state: &State) -> Option<Vec<Change>> {
        let holder = cluster_ip_holder(state, self.namespace, self.name)?;
        let current_vip = *holder
            .endpoint
            .named_vips
            .get(self.name)?
            .get(&self.network)
            .filter(|it| **it != self.address)?;
        let released = match state.address_owner(self.network, self.address) {
            None => None,
            Some(Owner::Service(id)) if id == holder.id => None,
            Some(Owner::Service(id)) => {
                let other = state.service(id)?;
                let network = state.network(self.network)?;
                let spare = free_address(state, network, other.meta.number, &reserved_addresses(state))?;
                Some(self.swap(other, spare))
            }
            Some(Owner::Task(_) | Owner::Gateway(_)) => return None,
        };
        Some(released.into_iter().chain([self.swap(holder, current_vip)]).collect())
    }

    /// Returns the change that swaps this cluster IP with `other` in a service's virtual IPs.
    fn swap(&self, service: &Service, other: Ipv4Addr) -> Change {
        let mut endpoint = service.endpoint.clone();
        let Endpoint { vips, named_vips, .. } = &mut endpoint;
        for vip in named_vips.values_mut().chain([vips]).filter_map(|it| it.get_mut(&self.network)) {
            if *vip == other {
                *vip = self.address;
            } else if *vip == self.address {
                *vip = other;
            }
        }
        Change::UpdateService {
            service: service.id,
            version: service.meta.version,
            spec: Box::new(service.spec.clone()),
            endpoint,
            author: service.author.clone(),
            rollback: None,
            reversal: None,
        }
    }
}
