//! Creates and removes the kernel's side of networks and sandboxes.

use super::super::{
    AttachRequest, Error, NETWORKS_DIR, PendingAttachment, SANDBOXES_DIR, file_names, local,
    network_netns_path, sandbox_netns_path,
};
use super::{AttachedSandbox, FIREWALL_CLEANUP_TIMEOUT, FIREWALL_TIMEOUT, Reconciler, routes};
use crate::{
    network::{self, Attachment, Sandbox, Spec, Uplink},
    table::NetworkId,
};
use std::{collections::BTreeSet, io, net::Ipv4Addr, sync::Arc, time::Duration};
use tokio::sync::oneshot;

impl Reconciler {
    pub(super) async fn ensure_network(&mut self, id: NetworkId) -> Result<Arc<network::Network>, Error> {
        let (spec, internal) = {
            let view = self.view.borrow();
            let local = local::network(id);
            let network = view.table.network(id).or(local.as_ref()).ok_or(Error::UnknownNetwork(id))?;
            let spec = Spec {
                netns_path: network_netns_path(&self.run_dir, id),
                subnet: network.subnet,
                prefix_len: network.prefix,
                gateway: network.gateway,
                mtu: u32::from(network.mtu),
                queues: 1,
            };
            (spec, network.internal)
        };
        if let Some(network) = self.networks.get(id) {
            if *network.spec() == spec {
                return Ok(network);
            }
            // The spec has changed, so reopen the network. Until the data thread has closed the old TUN descriptor,
            // that fails with `EBUSY` and is retried.
            self.mesh.remove_device(id);
            self.networks.remove(id);
        }
        let mtu = spec.mtu;
        let (network, tun) = network::Network::open_or_create(spec).await?;
        if let Some(uplink) = self.uplink(id).filter(|_| !internal) {
            uplink.ensure(network.links(), mtu).await?;
            self.sync_host(FIREWALL_TIMEOUT).await;
        }
        for queue in tun {
            self.mesh.add_device(id, queue);
        }
        let network = Arc::new(network);
        self.networks.insert(id, network.clone());
        Ok(network)
    }

    pub(super) async fn remove_network(&mut self, id: NetworkId) -> Result<(), Error> {
        self.mesh.remove_device(id);
        self.networks.remove(id);
        if let Some(uplink) = self.uplink(id) {
            uplink.remove(None).await?;
        }
        network::Network::remove(&network_netns_path(&self.run_dir, id)).await?;
        Ok(())
    }

    pub(super) async fn sync_host(&self, timeout: Duration) {
        if let Some(rules) = &self.host_rules {
            rules.sync(timeout).await;
        }
    }

    /// Describes a container's attachment to `networks[number]`, and records which network provides its default route.
    pub(super) fn attachment(&self, networks: &[(NetworkId, Ipv4Addr)], number: usize) -> Attachment {
        // Assume that a network missing from a cached table has egress, so that the container's default route stays on
        // it.
        let has_egress = |(id, _): &(NetworkId, Ipv4Addr)| {
            self.desired.network(*id).is_none_or(|network| !network.internal)
        };
        let default = networks.iter().position(has_egress).unwrap_or(0);
        self.networks.set_default_route(networks[number], networks[default]);
        Attachment {
            link: Sandbox::link_name(number),
            address: networks[number].1,
            default_route: number == default,
        }
    }

    pub(super) fn uplink(&self, id: NetworkId) -> Option<Uplink> {
        let host = self.host.clone()?;
        Some(Uplink { host, id: format!("{}/{id}", self.node) })
    }

    /// Attaches a container. If `resumes` is set, the container is already running, so failures are retried later.
    pub(super) async fn join(
        &mut self,
        attach: AttachRequest,
        resumes: bool,
    ) -> Result<PendingAttachment, Error> {
        let AttachRequest { sandbox: name, networks, upstreams } = attach;
        if name.is_empty() || name.contains('/') || name.starts_with('.') {
            return Err(Error::Name(name));
        }
        // Take the address from any exited container that still has it, so that only the new container responds.
        let attached = self.sandboxes.iter().map(|(other, attached)| (other, &attached.networks));
        let other_sandboxes = attached.chain(&self.retired).filter(|(other, _)| **other != name);
        let conflicting =
            other_sandboxes.filter(|(_, addresses)| addresses.iter().any(|entry| networks.contains(entry)));
        for conflicting in conflicting.map(|(other, _)| other.clone()).collect::<BTreeSet<_>>() {
            self.remove_sandbox(&conflicting).await?;
        }
        self.retired.remove(&name);
        let pin = sandbox_netns_path(&self.run_dir, &name);
        let sandbox = Sandbox::open_or_create(&name, &pin).await?;
        for ((id, _), number) in networks.iter().zip(0..) {
            let attached = match self.ensure_network(*id).await {
                Ok(network) => {
                    network.attach(&sandbox, &self.attachment(&networks, number)).await.map_err(Into::into)
                }
                Err(error) => Err(error),
            };
            match attached {
                // Tolerate an unknown network when resuming: the table cached before the restart may predate the
                // container.
                Err(Error::UnknownNetwork(_)) if resumes => {}
                Err(error) if resumes => self.record_problem(*id, &error),
                attached => attached?,
            }
        }
        // Apply the rules before the container can send, so that the virtual IPs work from its first packet.
        self.render().await;
        let ids = networks.to_vec();
        let attached = sandbox.clone();
        let dns = self.stop.child_token();
        let resolver = self.resolver.clone();
        let (dns_ready, served) = oneshot::channel();
        let before = self.sandboxes.remove(&name);
        let stop = dns.clone();
        let container = name.clone();
        let dns_startup = self.tracker.spawn(async move {
            if let Some(before) = before {
                before.dns.cancel();
                // Wait for the old DNS server's startup, or its sockets would replace the new sockets.
                let _ = before.dns_startup.await;
            }
            let open = async {
                let inherited = resolver.inherited_sockets(&container);
                let opened = tokio::task::spawn_blocking(move || sandbox.open_dns(inherited)).await;
                let sockets = opened.map_err(|source| Error::Io {
                    what: "open the DNS server's sockets".into(),
                    source: source.into(),
                })??;
                resolver.serve(&container, ids, upstreams, sockets, stop).map_err(|source| Error::Io {
                    what: format!("serve DNS for container {container}"),
                    source,
                })
            };
            let _ = dns_ready.send(open.await);
        });
        self.sandboxes
            .insert(name, AttachedSandbox { networks, routes: Default::default(), dns, dns_startup });
        self.update_routes(routes::Scope::Changed).await;
        Ok(PendingAttachment { netns: pin, sandbox: attached, dns_ready: served })
    }

    /// Attaches a sandbox to the node-local network, at its first free address.
    pub(super) async fn join_local(
        &mut self,
        sandbox: String,
    ) -> Result<(PendingAttachment, Ipv4Addr), Error> {
        let used_addresses: BTreeSet<_> =
            self.sandboxes.values().flat_map(|attached| &attached.networks).collect();
        let free = local::addresses().find(|address| !used_addresses.contains(&(NetworkId::LOCAL, *address)));
        let address = free.ok_or_else(|| Error::Io {
            what: "find a free address on the node-local network".into(),
            source: io::ErrorKind::AddrInUse.into(),
        })?;
        let attach =
            AttachRequest { sandbox, networks: vec![(NetworkId::LOCAL, address)], upstreams: Vec::new() };
        Ok((self.join(attach, false).await?, address))
    }

    pub(super) async fn remove_local_leftovers(&mut self) -> Result<(), Error> {
        let names = file_names(&self.run_dir.join(SANDBOXES_DIR)).unwrap_or_default();
        for name in names.iter().filter(|name| name.starts_with(local::SANDBOX_PREFIX)) {
            self.remove_sandbox(name).await?;
        }
        if self.pinned_networks().contains(&NetworkId::LOCAL) {
            self.remove_network(NetworkId::LOCAL).await?;
        }
        Ok(())
    }

    pub(super) async fn detach(&mut self, name: &str) -> Result<(), Error> {
        if name.is_empty() || name.contains('/') || name.starts_with('.') {
            return Err(Error::Name(name.to_owned()));
        }
        self.remove_sandbox(name).await?;
        self.reconcile().await;
        Ok(())
    }

    pub(super) async fn remove_sandbox(&mut self, name: &str) -> Result<(), Error> {
        if let Some(attached) = self.sandboxes.get(name) {
            attached.dns.cancel();
            self.networks.forget_default_routes(&attached.networks);
            for ((id, _), number) in attached.networks.iter().zip(0..) {
                if let Some(network) = self.networks.get(*id) {
                    network.detach(name, &format!("eth{number}")).await?;
                }
            }
        }
        Sandbox::remove(&sandbox_netns_path(&self.run_dir, name)).await?;
        self.sandboxes.remove(name);
        self.retired.remove(name);
        Ok(())
    }

    pub(super) async fn purge(&mut self) -> Result<(), Error> {
        for attached in std::mem::take(&mut self.sandboxes).into_values() {
            attached.dns.cancel();
        }
        let list_directory = |directory: &str| {
            let path = self.run_dir.join(directory);
            file_names(&path).map_err(|source| Error::Io { what: format!("list {}", path.display()), source })
        };
        for name in list_directory(SANDBOXES_DIR)? {
            Sandbox::remove(&sandbox_netns_path(&self.run_dir, &name)).await?;
        }
        let mut networks = self.networks.ids();
        networks.extend(self.pinned_networks());
        for id in networks {
            self.remove_network(id).await?;
        }
        self.sync_host(FIREWALL_CLEANUP_TIMEOUT).await;
        for directory in [NETWORKS_DIR, SANDBOXES_DIR] {
            let path = self.run_dir.join(directory);
            match std::fs::remove_dir(&path) {
                Err(source) if source.kind() != io::ErrorKind::NotFound => {
                    return Err(Error::Io { what: format!("remove {}", path.display()), source });
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    pub(super) fn pinned_networks(&self) -> BTreeSet<NetworkId> {
        // A directory that cannot be listed contains nothing to adopt.
        let names = file_names(&self.run_dir.join(NETWORKS_DIR)).unwrap_or_default();
        names.iter().filter_map(|name| NetworkId::new(u32::from_str_radix(name, 16).ok()?)).collect()
    }
}
