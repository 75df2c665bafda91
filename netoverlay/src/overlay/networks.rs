//! The networks that exist on this node, for connections to tasks in them.

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::{Arc, PoisonError, RwLock},
};

use crate::{
    decide::primary_addresses::ForeignSubnets,
    ingress::{Connect, Connecting},
    network,
    table::NetworkId,
};

/// The networks that exist on this node, for connections to tasks in them.
#[derive(Debug, Default)]
pub(super) struct Networks {
    networks: RwLock<HashMap<NetworkId, Arc<network::Network>>>,
    /// Maps each container endpoint to the same container's endpoint on the network that provides its default route.
    default_routes: RwLock<HashMap<Endpoint, Endpoint>>,
    foreign_subnets: RwLock<Arc<ForeignSubnets>>,
}

type Endpoint = (NetworkId, Ipv4Addr);

impl Networks {
    pub fn get(&self, id: NetworkId) -> Option<Arc<network::Network>> {
        self.networks.read().unwrap_or_else(PoisonError::into_inner).get(&id).cloned()
    }

    pub fn insert(&self, id: NetworkId, network: Arc<network::Network>) {
        self.networks.write().unwrap_or_else(PoisonError::into_inner).insert(id, network);
    }

    pub fn remove(&self, id: NetworkId) {
        self.networks.write().unwrap_or_else(PoisonError::into_inner).remove(&id);
    }

    pub fn ids(&self) -> BTreeSet<NetworkId> {
        self.networks.read().unwrap_or_else(PoisonError::into_inner).keys().copied().collect()
    }

    pub fn foreign_subnets(&self) -> Arc<ForeignSubnets> {
        self.foreign_subnets.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set_foreign_subnets(&self, subnets: ForeignSubnets) {
        *self.foreign_subnets.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(subnets);
    }

    pub fn set_default_route(&self, endpoint: Endpoint, default: Endpoint) {
        self.default_routes.write().unwrap_or_else(PoisonError::into_inner).insert(endpoint, default);
    }

    pub fn forget_default_routes(&self, endpoints: &[Endpoint]) {
        let mut routes = self.default_routes.write().unwrap_or_else(PoisonError::into_inner);
        for endpoint in endpoints {
            routes.remove(endpoint);
        }
    }

    /// Chooses the network, source and destination for a client's connection to a container. A connection that keeps
    /// the client's address must use the network of the container's default route, because replies follow that route.
    fn select_route(
        &self,
        id: NetworkId,
        client: SocketAddr,
        target: SocketAddrV4,
    ) -> io::Result<(Arc<network::Network>, SocketAddrV4, SocketAddrV4)> {
        let get = |id| self.get(id).ok_or_else(|| io::Error::from(io::ErrorKind::NetworkUnreachable));
        let network = get(id)?;
        let source = self.source_address(client, &network);
        if network.spec().contains(*source.ip()) {
            return Ok((network, source, target));
        }
        let endpoint = (id, *target.ip());
        let routes = self.default_routes.read().unwrap_or_else(PoisonError::into_inner);
        let (id, address) = routes.get(&endpoint).copied().unwrap_or(endpoint);
        let network = get(id)?;
        let source = self.source_address(client, &network);
        Ok((network, source, SocketAddrV4::new(address, target.port())))
    }

    /// The client address that a container sees. It is the client's own, unless replies to that would stay in the
    /// container or go to another network, or the client could impersonate a container.
    fn source_address(&self, client: SocketAddr, network: &network::Network) -> SocketAddrV4 {
        let is_internal = |address: Ipv4Addr| {
            address.is_loopback()
                || network.spec().contains(address)
                || self.foreign_subnets().contains(address)
        };
        match client {
            SocketAddr::V4(client) if !is_internal(*client.ip()) => client,
            SocketAddr::V4(_) | SocketAddr::V6(_) => SocketAddrV4::new(network.spec().gateway, 0),
        }
    }
}

impl Connect for Networks {
    fn connect(&self, network: NetworkId, client: SocketAddr, target: SocketAddrV4) -> Connecting {
        let path = self.select_route(network, client, target);
        Box::pin(async move {
            let (network, source, target) = path?;
            network.connect_from(source, target).await
        })
    }

    fn connect_udp(
        &self,
        network: NetworkId,
        client: SocketAddr,
        target: SocketAddrV4,
    ) -> io::Result<std::net::UdpSocket> {
        let (network, source, target) = self.select_route(network, client, target)?;
        network.transparent_udp_socket(source, target)
    }

    fn sockets(
        &self,
        network: NetworkId,
        gateway_address: Ipv4Addr,
        count: usize,
    ) -> io::Result<Vec<std::net::TcpStream>> {
        let network = self.get(network).ok_or_else(|| io::Error::from(io::ErrorKind::NetworkUnreachable))?;
        network.gateway_sockets(gateway_address, count)
    }
}
