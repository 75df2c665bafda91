//! An index of the services with each uncommon feature, so that a reconcile pass does not have to visit all others.

use super::{State, VolumeUser};
use crate::ids::ServiceId;
use crate::model::{Declaration, Mount, PoolRole, PortMode, Service};
use rswarm_routes::labels::has_any_traefik_label;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A property of a service that follows from the service alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ServiceFeature {
    /// It was pruned, and waits for its removal.
    Abandoned,
    /// It has rules about the tasks that it runs beside.
    Affinities,
    /// It mounts a local volume or a host path.
    Data,
    /// Its spec or its pending spec depends on other services.
    Dependencies,
    /// It has a task on each node.
    Global,
    /// It has not started yet, or was stopped.
    Held,
    /// It publishes ports on its tasks' nodes.
    HostPorts,
    /// Its slots are ordered.
    Ordering,
    /// An update waits for its dependencies.
    PendingSpec,
    /// It has published ports or native HTTP routes, or is the backend of a pool.
    Reachable,
    /// Its tasks are being moved.
    Rebalance,
    /// It has a priority or a disruption budget.
    Scheduling,
    /// Its spec or its pending spec has static addresses.
    StaticAddresses,
    /// It or its first container has labels for Traefik.
    TraefikLabels,
}

impl ServiceFeature {
    const ALL: [Self; 14] = [
        Self::Abandoned,
        Self::Affinities,
        Self::Data,
        Self::Dependencies,
        Self::Global,
        Self::Held,
        Self::HostPorts,
        Self::Ordering,
        Self::PendingSpec,
        Self::Reachable,
        Self::Rebalance,
        Self::Scheduling,
        Self::StaticAddresses,
        Self::TraefikLabels,
    ];

    pub(crate) fn is_of(self, service: &Service) -> bool {
        let spec = &service.spec;
        let specs = [spec, service.desired_spec()];
        let is_data =
            |mount: &Mount| mount.local_volume_name().is_some() || matches!(mount, Mount::Bind { .. });
        match self {
            Self::Abandoned => Declaration::is_abandoned(service.declaration.as_ref()),
            Self::Affinities => !spec.task.placement.affinities.is_empty(),
            Self::Data => spec.task.mounts().any(is_data),
            Self::Dependencies => specs.iter().any(|spec| !spec.depends_on.is_empty()),
            Self::Global => spec.mode.is_global(),
            Self::Held => service.held,
            Self::HostPorts => service.endpoint.ports.iter().any(|port| port.mode == PortMode::Host),
            Self::Ordering => service.ordering().is_some(),
            Self::PendingSpec => service.pending.is_some(),
            Self::Reachable => {
                !service.endpoint.ports.is_empty()
                    || !spec.endpoint.http.is_empty()
                    || spec.endpoint.with_pool_role(PoolRole::Backend).next().is_some()
            }
            Self::Rebalance => service.rebalance.is_some(),
            Self::Scheduling => spec.scheduling.is_some(),
            Self::StaticAddresses => specs.iter().any(|spec| !spec.task.addresses.is_empty()),
            Self::TraefikLabels => {
                let on_container = spec.task.containers.first().map(|container| &container.labels);
                on_container.into_iter().chain([&spec.labels]).any(has_any_traefik_label)
            }
        }
    }
}

impl State {
    /// The services with a feature, by ID.
    pub(crate) fn services_with(&self, feature: ServiceFeature) -> impl Iterator<Item = &Arc<Service>> {
        let range = (feature, ServiceId(0))..=(feature, ServiceId(u64::MAX));
        self.service_features.range(range).map(|(_, id)| &self.services[id])
    }

    /// Adds or replaces a service. Its name and addresses are [indexed](Self::index_service) separately.
    pub(super) fn store_service(&mut self, service: Arc<Service>) {
        let old = self.services.insert(service.id, service.clone());
        self.index_features(service.id, old.as_deref(), Some(&service));
        self.index_route_claims(old.as_deref(), Some(&service));
        self.index_ports(old.as_deref(), Some(&service));
        self.index_volume_user(VolumeUser::Service(service.id), old.as_deref(), Some(&service));
    }

    pub(super) fn delete_service(&mut self, id: ServiceId) {
        let old = self.services.remove(&id);
        self.index_features(id, old.as_deref(), None);
        self.index_route_claims(old.as_deref(), None);
        self.index_ports(old.as_deref(), None);
        self.index_volume_user(VolumeUser::Service(id), old.as_deref(), None);
    }

    /// The services that publish a port with this number, by ID.
    pub(super) fn services_on_port(&self, port: u16) -> impl Iterator<Item = &Arc<Service>> {
        let range = (port, ServiceId(0))..=(port, ServiceId(u64::MAX));
        self.port_holders.range(range).map(|(_, id)| &self.services[id])
    }

    fn index_ports(&mut self, old: Option<&Service>, new: Option<&Service>) {
        let [old, new] = [old, new].map(|service| {
            let ports = service
                .into_iter()
                .flat_map(|service| service.endpoint.ports.iter().map(|port| (port.published, service.id)));
            BTreeSet::from_iter(ports)
        });
        for holder in old.difference(&new) {
            self.port_holders.remove(holder);
        }
        self.port_holders.extend(new.difference(&old).copied());
    }

    fn index_features(&mut self, id: ServiceId, old: Option<&Service>, new: Option<&Service>) {
        for feature in ServiceFeature::ALL {
            let [had, has] = [old, new].map(|service| service.is_some_and(|service| feature.is_of(service)));
            if has && !had {
                self.service_features.insert((feature, id));
            } else if had && !has {
                self.service_features.remove(&(feature, id));
            }
        }
    }
}
