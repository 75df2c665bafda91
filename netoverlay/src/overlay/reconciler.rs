//! The task that owns all parts of the overlay. It processes calls, tables and events sequentially, and reconciles the
//! kernel with them.

mod links;
mod routes;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    path::PathBuf,
    sync::{Arc, PoisonError},
    time::Duration,
};

use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
    time::{Instant, sleep_until},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{Call, Error, Event, Status, local, networks::Networks, sandbox_netns_path};
use crate::{
    decide::{
        balance,
        draining::{self, DrainingTasks, Tasks},
        exited_tasks::ExitedTasks,
        forward::{DropReason, Routes},
        policy::Policy,
        primary_addresses::{self, ForeignSubnets},
        released_addresses::ReleasedAddresses,
    },
    device::{format_error_chain, netns::Netns},
    host::HostWatch,
    ingress::{self, PortEvent, Ports},
    network::{self, Backends, GatewayPorts, Sandbox, Vip},
    peer::{self, Mesh},
    resolver::Resolver,
    supervisor::Supervised,
    table::{CACHED_GENERATION, InvalidTable, NetworkId, NodeId, Table},
    view::View,
};

/// The interval between full reconciliations of the kernel state, which other programs may have changed.
pub(super) const RECONCILE_INTERVAL: Duration = Duration::from_secs(30);
/// A failed change is tried again after this long.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How long a new network waits for the host's firewall. After that its containers start, and get egress later.
const FIREWALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node that leaves waits for its firewall exceptions to be removed.
const FIREWALL_CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for notifying a peer that a task has exited.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// The node of each address.
type AddressNodes<'a> = BTreeMap<(NetworkId, Ipv4Addr), &'a NodeId>;

pub(super) struct AttachedSandbox {
    networks: Vec<(NetworkId, Ipv4Addr)>,
    /// The routes that it was given to [foreign subnets](ForeignSubnets::routes).
    routes: primary_addresses::Routes,
    /// Stops the sandbox's DNS server.
    dns: CancellationToken,
    /// The task that starts the sandbox's DNS server.
    dns_startup: JoinHandle<()>,
}

/// Owns all parts of the overlay, and reconciles the kernel state with the table.
pub(super) struct Reconciler {
    pub node: NodeId,
    pub mesh: Mesh,
    pub run_dir: PathBuf,
    /// The host's namespace, if containers have egress through it.
    pub host: Option<Netns>,
    pub host_rules: Option<HostWatch>,
    pub networks: Arc<Networks>,
    pub ports: Ports,
    pub resolver: Arc<Resolver>,
    pub view: watch::Sender<View>,
    /// The table as the managers sent it; the view's table omits the tasks that have exited since.
    pub desired: Arc<Table>,
    /// Signaled when the first table has been applied.
    pub ready: Option<oneshot::Sender<()>>,
    pub exited_tasks: ExitedTasks,
    pub draining_tasks: DrainingTasks,
    pub released_addresses: ReleasedAddresses,
    /// The sending end of [`Inbox::flushed`].
    pub flushed: mpsc::Sender<Vec<draining::DrainingTask>>,
    pub tracker: TaskTracker,
    pub events: mpsc::UnboundedSender<Event>,
    pub stop: CancellationToken,
    pub sandboxes: BTreeMap<String, AttachedSandbox>,
    /// Sandboxes whose containers have exited, with their addresses.
    pub retired: BTreeMap<String, Vec<(NetworkId, Ipv4Addr)>>,
    pub problems: BTreeMap<NetworkId, String>,
    /// A copy of `problems` after each pass, readable while this task is busy.
    pub reported_problems: watch::Sender<BTreeMap<NetworkId, String>>,
    /// When the next full reconciliation of the kernel state is due.
    pub reconcile_at: Instant,
}

/// The messages that the reconciler receives from the overlay's other components.
pub(super) struct Inbox {
    pub peers: mpsc::UnboundedReceiver<peer::Event>,
    pub ports: mpsc::UnboundedReceiver<PortEvent>,
    /// Reports from nodes that one of their tasks has exited.
    pub exit_reports: mpsc::Receiver<(NodeId, NetworkId, Ipv4Addr)>,
    /// Leaving tasks whose in-flight packets have all arrived.
    pub flushed: mpsc::Receiver<Vec<draining::DrainingTask>>,
}

impl Reconciler {
    pub async fn run(mut self, mut calls: mpsc::Receiver<Call>, mut inbox: Inbox) {
        if let Err(error) = self.remove_local_leftovers().await {
            tracing::warn!(
                error = format_error_chain(&error),
                "cannot remove the node-local network of an earlier daemon"
            );
        }
        let mut part = Supervised::new("networks");
        while part.run_catching_panic(self.run_event_loop(&mut calls, &mut inbox)).await {
            // After a panic, reconcile immediately to finish any interrupted work.
            self.reconcile_at = Instant::now();
        }
        self.stop.cancel();
        let mesh = self.mesh.clone();
        // `Mesh::stop` blocks until the data thread has exited.
        if tokio::task::spawn_blocking(move || mesh.stop()).await.is_err() {
            tracing::error!("cannot stop the overlay's data thread");
        }
    }

    async fn run_event_loop(&mut self, calls: &mut mpsc::Receiver<Call>, inbox: &mut Inbox) {
        loop {
            let pruned_at = [
                self.exited_tasks.next_deadline(),
                self.draining_tasks.next_deadline(),
                self.released_addresses.next_deadline(),
            ];
            let pruned_at = pruned_at.into_iter().flatten().min();
            let pruned_at = pruned_at.map_or(self.reconcile_at, Instant::from_std);
            tokio::select! {
                () = self.stop.cancelled() => break,
                call = calls.recv() => match call {
                    Some(call) => self.handle_call(call).await,
                    None => break,
                },
                event = inbox.peers.recv() => match event {
                    Some(event) => self.handle_peer_event(event).await,
                    None => {
                        tracing::error!("the overlay's data thread exited; stopping the overlay");
                        break;
                    }
                },
                Some(event) = inbox.ports.recv() => self.emit(Event::Port(event)),
                Some((node, network, address)) = inbox.exit_reports.recv() => {
                    self.record_exits(&node, &[(network, address)]).await;
                }
                Some(addresses) = inbox.flushed.recv() => {
                    let now = std::time::Instant::now();
                    addresses.iter().for_each(|entry| self.draining_tasks.record_flushed(entry, now));
                    self.render().await;
                }
                () = sleep_until(self.reconcile_at) => self.repair().await,
                () = sleep_until(pruned_at) => self.refresh().await,
            }
        }
    }

    async fn handle_call(&mut self, call: Call) {
        // Errors from sending a reply are ignored, because the caller may have stopped waiting.
        match call {
            Call::Apply(table, reply) => drop(reply.send(self.apply(table).await)),
            Call::Join(attach, reply) => drop(reply.send(self.join(attach, false).await)),
            Call::JoinLocal(name, reply) => drop(reply.send(self.join_local(name).await)),
            Call::Resume(attach, reply) => drop(reply.send(self.join(attach, true).await)),
            Call::Detach(sandbox, reply) => drop(reply.send(self.detach(&sandbox).await)),
            Call::Ended(addresses, reply) => {
                self.notify_peers(&addresses);
                let node = self.node.clone();
                self.record_exits(&node, &addresses).await;
                drop(reply.send(Ok(())));
            }
            Call::Retire(sandbox, addresses, reply) => {
                self.retired.insert(sandbox, addresses);
                self.remove_retired().await;
                drop(reply.send(Ok(())));
            }
            Call::Repair(reply) => {
                self.repair().await;
                drop(reply.send(Ok(())));
            }
            Call::Status(reply) => drop(reply.send(self.status().await)),
            Call::Purge(reply) => drop(reply.send(self.purge().await)),
        }
    }

    fn emit(&self, event: Event) {
        // Ignore a send error, which happens only while the node is shutting down.
        let _ = self.events.send(event);
    }

    async fn apply(&mut self, table: Table) -> Result<(), Error> {
        table.check()?;
        let current = self.view.borrow().table.generation;
        if table.generation < current {
            return Err(InvalidTable::Stale { given: table.generation, current }.into());
        }
        self.networks.set_foreign_subnets(ForeignSubnets::new(&table));
        self.desired = Arc::new(table);
        self.released_addresses.update(&self.desired, std::time::Instant::now());
        self.send_routes();
        self.publish_view();
        self.reconcile().await;
        if let Some(ready) = self.ready.take() {
            // Ignore a send error, which happens only while the overlay is shutting down.
            let _ = ready.send(());
        }
        Ok(())
    }

    /// Sends the current routes to the data thread.
    fn send_routes(&self) {
        let mut routes = Routes::new(&self.desired, &self.node);
        routes.add_released(&self.released_addresses, &self.node);
        self.mesh.set_routes(routes);
    }

    /// Publishes the managers' table, without the tasks known to have exited.
    fn publish_view(&mut self) {
        self.exited_tasks.prune(&self.desired, std::time::Instant::now());
        let table = self.exited_tasks.remove_from((*self.desired).clone());
        let suspects: BTreeSet<NodeId> = {
            let view = self.view.borrow();
            let listed = |node: &&NodeId| table.nodes.iter().any(|listed| listed.id == **node);
            view.suspects.iter().filter(listed).cloned().collect()
        };
        self.view.send_replace(View { suspects: Arc::new(suspects), ..View::new(table) });
    }

    /// Handles expired deadlines: a task reported as exited is used again if the managers still list it.
    async fn refresh(&mut self) {
        if self.released_addresses.prune(std::time::Instant::now()) {
            self.send_routes();
        }
        self.publish_view();
        self.remove_retired().await;
        self.render().await;
    }

    /// Removes retired sandboxes once their addresses are neither assigned to this node nor still routed.
    async fn remove_retired(&mut self) {
        if self.retired.is_empty() {
            return;
        }
        let endpoints = self.desired.endpoints.iter().filter(|endpoint| endpoint.node == self.node);
        let local_addresses: BTreeSet<_> =
            endpoints.map(|endpoint| (endpoint.network, endpoint.address)).collect();
        let is_unused = |entry| !local_addresses.contains(entry) && !self.released_addresses.contains(entry);
        let expired = self.retired.iter().filter(|(_, addresses)| addresses.iter().all(is_unused));
        for name in expired.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            if let Err(error) = self.remove_sandbox(&name).await {
                tracing::warn!(
                    sandbox = name,
                    error = format_error_chain(&error),
                    "cannot remove the sandbox yet"
                );
            }
        }
    }

    /// Handles a report from `node` that its tasks at these addresses have exited.
    async fn record_exits(&mut self, node: &NodeId, addresses: &[(NetworkId, Ipv4Addr)]) {
        let now = std::time::Instant::now();
        let mut changed = false;
        for entry in addresses {
            changed |= self.exited_tasks.record_exit(&self.desired, node, *entry, now);
        }
        if changed {
            tracing::debug!(%node, ?addresses, "tasks exited and receive no new connections");
            self.refresh().await;
        }
    }

    /// Notifies all peers that tasks of this node have exited. An unreachable peer learns it from the managers.
    fn notify_peers(&self, addresses: &[(NetworkId, Ipv4Addr)]) {
        for node in self.desired.nodes.iter().filter(|node| node.id != self.node) {
            for (network, address) in addresses {
                let mesh = self.mesh.clone();
                let stop = self.stop.clone();
                let id = node.id.clone();
                let notice = ingress::exit_notice(*network, *address);
                self.tracker.spawn(async move {
                    let delivery = async {
                        let mut stream = mesh.open(id.clone()).await.ok()?;
                        stream.sender.send(notice).await.ok()?;
                        stream.sender.finish().await.ok()?;
                        // Wait for the peer to close its side of the stream, which acknowledges the notice.
                        stream.receiver.receive().await.ok()
                    };
                    tokio::select! {
                        () = stop.cancelled() => {}
                        heard = tokio::time::timeout(NOTIFY_TIMEOUT, delivery) => {
                            tracing::debug!(peer = %id, heard = matches!(heard, Ok(Some(_))), "notified a peer that a task exited");
                        }
                    }
                });
            }
        }
    }

    /// Compares the kernel state with the table and with everything created earlier, and repairs any drift.
    async fn repair(&mut self) {
        self.reconcile_at = Instant::now() + RECONCILE_INTERVAL;
        for id in self.networks.ids() {
            let Some(network) = self.networks.get(id) else { continue };
            if let Err(error) = self.repair_network(id, &network).await {
                self.record_problem(id, &error);
                // Drop the broken network, so that the next reconciliation recreates it.
                self.mesh.remove_device(id);
                self.networks.remove(id);
            }
        }
        self.reconcile().await;
        self.update_routes(routes::Scope::All).await;
    }

    async fn repair_network(&mut self, id: NetworkId, network: &network::Network) -> Result<(), Error> {
        network.repair_settings().await?;
        let internal = self.desired.network(id).is_some_and(|network| network.internal);
        if let Some(uplink) = self.uplink(id).filter(|_| !internal) {
            uplink.ensure(network.links(), network.spec().mtu).await?;
        }
        self.attach_all(id, network).await
    }

    /// Attaches the containers that belong to this network.
    async fn attach_all(&self, id: NetworkId, network: &network::Network) -> Result<(), Error> {
        let mut result = Ok(());
        for (name, attached) in &self.sandboxes {
            let addresses = attached.networks.iter().zip(0..);
            for (_, number) in addresses.filter(|((network, _), _)| *network == id) {
                let attached =
                    match Sandbox::open_or_create(name, &sandbox_netns_path(&self.run_dir, name)).await {
                        Ok(sandbox) => {
                            network.attach(&sandbox, &self.attachment(&attached.networks, number)).await
                        }
                        Err(error) => Err(error),
                    };
                // A broken container must not keep the others off the network.
                result = result.and(attached);
            }
        }
        Ok(result?)
    }

    async fn handle_peer_event(&mut self, event: peer::Event) {
        let mut suspects = (*self.view.borrow().suspects).clone();
        let changed = match &event {
            peer::Event::Suspect(node) => suspects.insert(node.clone()),
            peer::Event::Recovered(node) => suspects.remove(node),
            peer::Event::Connected(_) | peer::Event::Refused { .. } | peer::Event::Restarted { .. } => false,
        };
        if changed {
            self.view.send_modify(|view| view.suspects = Arc::new(suspects));
            self.render().await;
        } else if matches!(event, peer::Event::Connected(_)) {
            // Notify the view's watchers, which may be waiting for this peer to reconnect.
            self.view.send_modify(|_| ());
        }
        self.emit(Event::Peer(event));
    }

    /// Reconciles the kernel state with the table.
    async fn reconcile(&mut self) {
        self.remove_retired().await;
        let table = self.view.borrow().table.clone();
        let mut needed: BTreeSet<NetworkId> = table
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.node == self.node)
            .map(|endpoint| endpoint.network)
            .collect();
        needed
            .extend(self.sandboxes.values().flat_map(|attached| attached.networks.iter().map(|(id, _)| *id)));
        self.problems.retain(|id, _| needed.contains(id));
        for id in &needed {
            let was_healthy = self.networks.get(*id).is_some() && !self.problems.contains_key(id);
            let ensured = match self.ensure_network(*id).await {
                // Containers may have been attached before the network was created.
                Ok(network) if !was_healthy => self.attach_all(*id, &network).await,
                ensured => ensured.map(drop),
            };
            if let Err(error) = ensured
                && table.network(*id).is_some()
            {
                self.record_problem(*id, &error);
            } else {
                self.problems.remove(id);
            }
        }
        for id in self.networks.ids().difference(&needed) {
            if let Err(error) = self.remove_network(*id).await {
                self.record_problem(*id, &error);
            }
        }
        // Remove networks that an earlier daemon left behind and that the cluster no longer has.
        for id in self.pinned_networks() {
            if !needed.contains(&id) && table.network(id).is_none() && table.generation != CACHED_GENERATION {
                tracing::info!(network = %id, "removing a network left by an earlier daemon");
                if let Err(error) = self.remove_network(id).await {
                    self.record_problem(id, &error);
                }
            }
        }
        self.update_routes(routes::Scope::Changed).await;
        self.render().await;
    }

    fn record_problem(&mut self, network: NetworkId, error: &dyn std::error::Error) {
        let why = format_error_chain(error);
        if self.problems.get(&network) != Some(&why) {
            tracing::warn!(%network, why, "cannot configure the network");
            self.emit(Event::Network { network, why: why.clone() });
            self.problems.insert(network, why);
        }
    }

    /// Points the virtual IPs of all networks at their responsive backends.
    async fn render(&mut self) {
        let view = self.view.borrow().clone();
        let endpoints = view.table.endpoints.iter();
        let address_nodes: AddressNodes<'_> =
            endpoints.map(|endpoint| ((endpoint.network, endpoint.address), &endpoint.node)).collect();
        let backends_of = |id: NetworkId| (id, backends(&view, &address_nodes, &self.node, id));
        let mut rendered = self.networks.ids().into_iter().map(backends_of).collect();
        self.keep_draining(&view, &address_nodes, &mut rendered);
        for (id, backends) in rendered {
            let Some(network) = self.networks.get(id) else { continue };
            let rendered = tokio::task::spawn_blocking(move || network.render(&backends)).await;
            match rendered {
                Ok(Ok(rendered)) => {
                    tracing::debug!(network = %id, rendered.changed, rendered.forgotten, "updated virtual IPs");
                }
                Ok(Err(error)) => self.record_problem(id, &error),
                Err(error) => self.record_problem(id, &error),
            }
        }
        self.send_barriers();
        self.reported_problems.send_replace(self.problems.clone());
        // Only move the retry earlier, or frequent changes would postpone the repair forever.
        if !self.problems.is_empty() {
            self.reconcile_at = self.reconcile_at.min(Instant::now() + RETRY_AFTER);
        }
    }

    /// Briefly retains the connections of tasks that have just left a service.
    fn keep_draining(
        &mut self,
        view: &View,
        address_nodes: &AddressNodes<'_>,
        rendered: &mut BTreeMap<NetworkId, Backends>,
    ) {
        let vips = rendered.iter().flat_map(|(id, backends)| backends.vips.iter().map(|vip| (*id, vip)));
        let tasks = vips.map(|(id, vip)| {
            let with_node = |task: &Ipv4Addr| (*task, address_nodes.get(&(id, *task)).copied().cloned());
            let tasks: Tasks =
                vip.backends.iter().chain(&vip.draining).chain(&vip.closed).map(with_node).collect();
            ((id, vip.address), tasks)
        });
        let vips = rendered.iter().flat_map(|(id, backends)| backends.vips.iter().map(|vip| (*id, vip)));
        let draining =
            vips.flat_map(|(id, vip)| vip.draining.iter().map(move |task| ((id, vip.address), *task)));
        self.draining_tasks.update(tasks.collect(), draining, &view.suspects, std::time::Instant::now());
        for (id, backends) in rendered {
            for vip in &mut backends.vips {
                vip.draining.extend(
                    self.draining_tasks.removed_backends(*id, vip.address).chain(vip.closed.iter().copied()),
                );
                vip.closed.extend(self.draining_tasks.closed_backends(*id, vip.address));
            }
        }
    }

    /// Sends a barrier for each task that has just started leaving, to learn when its in-flight packets have arrived.
    fn send_barriers(&mut self) {
        let mut by_node: BTreeMap<NodeId, Vec<draining::DrainingTask>> = BTreeMap::new();
        for (entry, node) in self.draining_tasks.take_newly_draining() {
            // A barrier cannot be sent to an unknown node, so such a task waits for the in-flight timeout.
            let Some(node) = node else { continue };
            by_node.entry(node).or_default().push(entry);
        }
        for (node, addresses) in by_node {
            let mesh = self.mesh.clone();
            let stop = self.stop.clone();
            let arrived = self.flushed.clone();
            let is_local_node = node == self.node;
            self.tracker.spawn(async move {
                let settled = async {
                    // Local packets are delivered synchronously, so a local task needs no barrier.
                    is_local_node || mesh.flush_barrier(&node).await
                };
                tokio::select! {
                    () = stop.cancelled() => {}
                    settled = tokio::time::timeout(draining::IN_FLIGHT_TIMEOUT, settled) => {
                        tracing::debug!(peer = %node, ?settled, "finished waiting for packets to draining tasks");
                        // Ignore a send error, which happens only while the overlay is shutting down.
                        let _ = arrived.send(addresses).await;
                    }
                }
            });
        }
    }

    async fn status(&self) -> Status {
        let counters = self.mesh.counters();
        let generation = self.view.borrow().table.generation;
        Status {
            generation,
            peers: self.mesh.status().await,
            ports: self.ports.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            networks: self
                .networks
                .ids()
                .into_iter()
                .chain(self.problems.keys().copied())
                .map(|id| (id, self.problems.get(&id).cloned()))
                .collect(),
            sandboxes: self.sandboxes.keys().cloned().collect(),
            packets_sent: counters.sent(),
            packets_received: counters.received(),
            packets_dropped: DropReason::ALL
                .into_iter()
                .map(|reason| (reason, counters.dropped(reason)))
                .filter(|(_, count)| *count > 0)
                .collect(),
            restarts: counters.restarts(),
        }
    }
}

/// The virtual IPs of `network` with the backends to use, its policy, and the ports for the gateway of `node`.
fn backends(view: &View, address_nodes: &AddressNodes<'_>, node: &NodeId, network: NetworkId) -> Backends {
    let services = view.table.services.iter().filter(|service| service.network == network);
    let vips = services.flat_map(|service| service.vips().map(move |vip| (service, vip)));
    let vips = vips.map(|(service, (address, ports))| {
        let node_of = |address: &Ipv4Addr| address_nodes.get(&(network, *address)).copied().cloned();
        let set = |tasks: Vec<Ipv4Addr>| tasks.into_iter().collect::<BTreeSet<_>>();
        let name = service.endpoint_at(address);
        let members = |tasks: &[Ipv4Addr]| {
            Vec::from_iter(
                tasks.iter().copied().filter(|task| name.is_none_or(|it| service.is_member(it, *task))),
            )
        };
        let serving = members(&service.backends);
        let leaving = members(&service.draining);
        let backends = set(balance::usable_backends(&serving, &view.suspects, node_of));
        let draining = set(balance::responsive_backends(&leaving, &view.suspects, node_of));
        let all_backends = set([serving, leaving].concat());
        let own_ports = |task: &Ipv4Addr| {
            let subset_ports = service
                .subset_of(*task)?
                .named
                .get(name?)
                .filter(|subset_ports| Some(*subset_ports) != ports)?;
            Some((*task, subset_ports.clone()))
        };
        Vip {
            address,
            task_ports: all_backends.iter().filter_map(own_ports).collect(),
            // Tasks on unresponsive nodes get no new connections but keep established ones, because the node may only
            // be stalled.
            closed: &(&all_backends - &backends) - &draining,
            backends,
            draining,
            affinity: service.client_affinity,
            split: service.split.clone(),
            ports: ports.cloned(),
        }
    });
    let mut merged: Vec<Vip> = vips.collect();
    let endpoints = view.table.endpoints.iter().filter(|endpoint| endpoint.network == network);
    merged.extend(
        endpoints.filter_map(|endpoint| Some(Vip::of_task(endpoint.primary?.address, endpoint.address))),
    );
    merged.sort_by_key(|vip| vip.address);
    merged.dedup_by(|next, first| {
        let is_shared = next.address == first.address;
        if is_shared {
            first.merge(next.clone());
        }
        is_shared
    });
    let local = local::network(network);
    let policy =
        view.table.network(network).or(local.as_ref()).map(|network| Policy::new(&view.table, network));
    Backends {
        vips: merged,
        policy: policy.unwrap_or_default(),
        gateway: GatewayPorts::new(&view.table, node, network),
        outdated: view.table.generation == CACHED_GENERATION,
    }
}
