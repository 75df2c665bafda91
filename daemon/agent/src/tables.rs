//! Receives endpoint tables from the leader, applies them to the overlay, acknowledges them, and caches them in a file.
//! If several tables are pending, only the last is applied.

use super::confirmation::PendingTableAck;
use super::directory_replica::{DeltaError, DirectoryReplica};
use super::route_ports::TargetPorts;
use super::session::Outbox;
use super::table;
use super::table_cache::TableCache;
use rswarm_base::gateway::{RouteSender, Routes};
use rswarm_control::dispatch::endpoints::EndpointTable;
use rswarm_control::ids::{NodeId, ServiceId};
use rswarm_control::model::PublishedPort;
use rswarm_netoverlay::{Error, Overlay, table as overlay};
use rswarm_proto::v1 as pb;
use std::net::SocketAddr;
use std::path::PathBuf;
use tokio::sync::watch;

/// The ports published on this node, with their services.
pub(super) type PublishedPorts = Vec<(ServiceId, PublishedPort)>;

/// A consumer of endpoint tables: the overlay network, or a fake in tests.
pub(super) trait TableSink {
    /// Applies a table, or rejects it.
    async fn take(&self, table: overlay::Table) -> Result<(), Error>;
}

impl TableSink for Overlay {
    async fn take(&self, table: overlay::Table) -> Result<(), Error> {
        self.apply(table).await
    }
}

/// A table that is waiting to be applied.
struct PendingTable {
    generation: u64,
    /// The full table as received; `None` if it must be derived from the local replica of the endpoint directory.
    full_table: Option<EndpointTable>,
}

pub(super) struct TableManager {
    node: NodeId,
    my_addr: SocketAddr,
    replica: DirectoryReplica,
    /// The latest endpoint table that has been received but not yet applied.
    pending_table: Option<PendingTable>,
    /// The overlay's generation. It never falls, although a leader whose state has gone back in time numbers its tables
    /// lower. Tables arrive in order, and only from a leader that has committed the session.
    overlay_generation: u64,
    cache: TableCache,
    outbox: Outbox,
    pending_ack: PendingTableAck,
    /// Publishes the applied table's ports to local clients.
    ports: watch::Sender<PublishedPorts>,
    /// Sends the applied table's routes to the gateway.
    route_sender: RouteSender,
    target_ports: watch::Sender<TargetPorts>,
}

impl TableManager {
    /// Starts without a table. The applied table is cached in the file `path`.
    pub(super) fn new(
        node: NodeId,
        my_addr: SocketAddr,
        path: PathBuf,
        outbox: Outbox,
        gateway: RouteSender,
    ) -> Self {
        Self {
            node,
            my_addr,
            replica: DirectoryReplica::default(),
            pending_table: None,
            overlay_generation: overlay::CACHED_GENERATION,
            cache: TableCache::new(path),
            pending_ack: PendingTableAck::new(outbox.clone()),
            outbox,
            ports: watch::Sender::default(),
            route_sender: gateway,
            target_ports: watch::Sender::default(),
        }
    }

    /// Subscribes to the target ports of the HTTP routes in the applied endpoint table.
    pub(super) fn target_ports(&self) -> watch::Receiver<TargetPorts> {
        self.target_ports.subscribe()
    }

    pub(super) fn published_ports(&self) -> watch::Receiver<PublishedPorts> {
        self.ports.subscribe()
    }

    pub(super) fn receive_table(&mut self, message: pb::Table) {
        let generation = message.generation;
        match EndpointTable::try_from(message) {
            Ok(table) => self.pending_table = Some(PendingTable { generation, full_table: Some(table) }),
            Err(error) => tracing::error!(%error, "cannot decode the endpoint table from the leader"),
        }
    }

    /// Applies a delta to the local replica of the endpoint directory, or requests a full resync if that fails.
    pub(super) fn update(&mut self, message: &pb::TableUpdate) {
        let followed = self.replica.apply_delta(message);
        if !self.replica.is_consistent() {
            self.pending_table.take_if(|due| due.full_table.is_none());
        }
        match followed {
            Ok(()) => {
                self.pending_table = Some(PendingTable { generation: message.generation, full_table: None })
            }
            Err(DeltaError::Missed { had }) => {
                let follows = message.follows;
                tracing::warn!(
                    had,
                    follows,
                    "directory delta does not match the local generation; requesting a full resync"
                );
                self.outbox.request_resync(had);
            }
            Err(DeltaError::Unreadable { had, error }) => {
                tracing::error!(%error, "cannot decode the endpoint table from the leader");
                // If a full directory cannot be decoded, resending it would not help. A resync is requested when
                // the next delta fails to apply.
                if message.follows != 0 {
                    self.outbox.request_resync(had);
                }
            }
        }
    }

    /// Applies the last received table to the overlay, if that has not happened yet. Only an applied table is
    /// confirmed and cached.
    pub(super) async fn apply_pending(&mut self, overlay: &impl TableSink) {
        let Some(PendingTable { generation, full_table }) = self.pending_table.take() else { return };
        let table = full_table.unwrap_or_else(|| self.replica.table_for_node(self.node));
        self.overlay_generation = self.overlay_generation.max(generation);
        if self.apply(&table, self.overlay_generation, overlay).await {
            self.pending_ack.begin(generation, &self.route_sender);
            self.cache.queue_write(table, generation);
        }
    }

    /// Resolves when an [acknowledgment](Self::acknowledge) that was waiting for the gateway is due.
    pub(super) fn wait_until_ack_due(&self) -> impl Future<Output = ()> + use<> {
        self.pending_ack.wait_until_due(&self.route_sender)
    }

    /// Acknowledges the applied table to the leader.
    pub(super) fn acknowledge(&mut self) {
        self.pending_ack.finish(&self.route_sender);
    }

    async fn apply(&self, table: &EndpointTable, generation: u64, overlay: &impl TableSink) -> bool {
        let routes = Routes::new(table, self.node);
        let targets = routes.target_ports(table);
        let translated = table::to_overlay_table(table, &targets, generation, self.node, self.my_addr);
        if let Err(error) = overlay.take(translated).await {
            tracing::warn!(%error, "the overlay rejected the endpoint table");
            return false;
        }
        self.ports.send_replace(published_ports(table));
        self.target_ports.send_replace(targets);
        self.route_sender.send_and_wait(routes).await;
        true
    }

    /// Applies the cached table until the leader sends one, so that networks work without
    /// managers.
    pub(super) async fn apply_cached_table(&self, overlay: &impl TableSink) {
        if let Some(table) = self.cache.load().await {
            self.apply(&table, overlay::CACHED_GENERATION, overlay).await;
        }
    }

    /// Waits until the next write of the cache file is due.
    pub(super) async fn wait_for_cache_write(&mut self) {
        self.cache.wait_until_due().await;
    }

    /// Starts writing the applied endpoint table to the cache file.
    pub(super) fn write(&mut self) {
        self.cache.write();
    }

    /// Writes the applied endpoint table to the cache file, and waits for the write to finish.
    pub(super) async fn finish(&mut self) {
        self.cache.finish().await;
    }
}

fn published_ports(table: &EndpointTable) -> PublishedPorts {
    let port = |port: &rswarm_control::dispatch::endpoints::PublishedPort| PublishedPort {
        published: port.published_port,
        target: port.target,
        protocol: port.protocol,
        mode: port.mode,
        proxy_protocol: port.proxy_protocol,
        host_ip: port.host_ip,
    };
    table.ports.iter().map(|entry| (entry.service, port(entry))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::{PortMode, Protocol};
    use rswarm_proto::v1::from_node::What as Up;
    use std::cell::{Cell, RefCell};

    /// A fake overlay that accepts or rejects tables, and records the generations that it receives.
    struct Fake(Cell<bool>, RefCell<Vec<u64>>);

    impl TableSink for Fake {
        async fn take(&self, table: overlay::Table) -> Result<(), Error> {
            self.1.borrow_mut().push(table.generation);
            if self.0.get() { Ok(()) } else { Err(Error::Stopped) }
        }
    }

    fn tables(dir: &tempfile::TempDir) -> (TableManager, Outbox, Fake) {
        let outbox = Outbox::default();
        let path = dir.path().join("table.pb");
        let my_addr = SocketAddr::from(([192, 0, 2, 1], 2377));
        (
            TableManager::new(NodeId(1), my_addr, path, outbox.clone(), rswarm_base::gateway::channel().0),
            outbox,
            Fake(Cell::new(true), RefCell::default()),
        )
    }

    #[tokio::test]
    async fn clients_get_the_ports_of_the_applied_table() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut tables, _, overlay) = tables(&dir);
        let port = rswarm_control::dispatch::endpoints::PublishedPort {
            published_port: 8080,
            protocol: Protocol::Tcp,
            target: 80,
            mode: PortMode::Host,
            service: ServiceId(7),
            service_name: "web".into(),
            proxy_protocol: false,
            client_affinity: false,
            split: None,
            vni: 0,
            backends: Vec::new(),
            host_ip: None,
            overrides: Vec::new(),
        };
        let table = pb::Table::from(&EndpointTable { ports: vec![port], ..EndpointTable::default() });
        let replica = tables.published_ports();
        for (is_taken, ports) in [(false, 0), (true, 1)] {
            overlay.0.set(is_taken);
            tables.receive_table(pb::Table { generation: 3, ..table.clone() });
            tables.apply_pending(&overlay).await;
            assert_eq!(replica.borrow().len(), ports);
        }
        let (service, port) = replica.borrow()[0];
        assert_eq!((service, port.published, port.target), (ServiceId(7), 8080, 80));
    }

    fn update(follows: u64, generation: u64) -> pb::TableUpdate {
        pb::TableUpdate { follows, generation, ..pb::TableUpdate::default() }
    }

    #[tokio::test]
    async fn a_table_that_the_overlay_rejects_is_neither_confirmed_nor_kept() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut tables, outbox, overlay) = tables(&dir);
        tables.update(&update(0, 3));
        tables.apply_pending(&overlay).await;
        assert_eq!(outbox.take(), [Up::Taken(3)]);
        overlay.0.set(false);
        tables.finish().await;
        tables.update(&update(3, 4));
        tables.apply_pending(&overlay).await;
        tables.receive_table(pb::Table { generation: 5, ..pb::Table::default() });
        tables.apply_pending(&overlay).await;
        assert_eq!(outbox.take(), []);
        assert!(
            futures_util::FutureExt::now_or_never(tables.wait_for_cache_write()).is_none(),
            "nothing is to be written"
        );
        overlay.0.set(true);
        tables.update(&update(4, 6));
        tables.apply_pending(&overlay).await;
        assert_eq!(outbox.take(), [Up::Taken(6)], "it has followed all the same");
    }

    #[tokio::test]
    async fn an_undecodable_delta_triggers_one_resync() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut tables, outbox, overlay) = tables(&dir);
        let noise = |update| pb::TableUpdate { parts: vec![vec![0xff; 9].into()], ..update };
        tables.update(&update(0, 3));
        tables.apply_pending(&overlay).await;
        outbox.take();
        tables.update(&noise(update(3, 4)));
        tables.apply_pending(&overlay).await;
        assert_eq!(outbox.take(), [Up::Missed(3)]);
        tables.update(&noise(update(0, 5)));
        tables.apply_pending(&overlay).await;
        assert_eq!(outbox.take(), [], "or the two would go on for ever");
        tables.update(&update(5, 6));
        tables.apply_pending(&overlay).await;
        assert_eq!(outbox.take(), [Up::Missed(3)], "but when something has changed");
        tables.update(&update(0, 7));
        tables.apply_pending(&overlay).await;
        assert_eq!(outbox.take(), [Up::Taken(7)]);
    }

    #[tokio::test]
    async fn only_the_latest_pending_table_is_applied() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut tables, outbox, overlay) = tables(&dir);
        tables.update(&update(0, 1));
        for generation in 1..100 {
            tables.update(&update(generation, generation + 1));
        }
        // A delta that cannot be applied does not discard the earlier tables.
        tables.update(&update(7, 500));
        tables.apply_pending(&overlay).await;
        assert_eq!(*overlay.1.borrow(), [100]);
        assert_eq!(outbox.take(), [Up::Taken(100), Up::Missed(100)]);
        tables.apply_pending(&overlay).await;
        assert_eq!(*overlay.1.borrow(), [100], "once");
        // Older leaders send full tables.
        tables.update(&update(0, 101));
        tables.receive_table(pb::Table { generation: 102, ..pb::Table::default() });
        tables.apply_pending(&overlay).await;
        assert_eq!(*overlay.1.borrow(), [100, 102]);
    }
}
