//! Benchmark machines: network namespaces that run the real overlay. The only state outside this process is a
//! directory of namespace bind mounts (pins), which is removed at the end.

use super::flow;
use anyhow::{Context, Result, anyhow};
use futures_util::future::BoxFuture;
use nix::sched::{CloneFlags, unshare};
use rswarm_base::identity::{ca, tls};
use rswarm_netoverlay::device::{link::Links, link::Route, netns::Netns};
use rswarm_netoverlay::peer::{self, Underlay};
use rswarm_netoverlay::table::{self, NodeId, Table};
use rswarm_netoverlay::{AttachRequest, Config, Event, Overlay, Sockets};
use rswarm_proto::secret::random_bytes;
use rustls::pki_types::CertificateDer;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};

const CLUSTER: &str = "bench";
const ALPN: &[u8] = b"rswarm-data/1";
const PORT: u16 = 2377;
/// The MTU of the links between machines.
pub const LINK_MTU: u32 = 1500;
/// How long certificates are valid.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// How long nodes may take to connect to each other.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// A new network namespace, which is destroyed when its last handle is dropped.
pub fn new_netns() -> Result<Netns> {
    std::thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNET).context("cannot create a network namespace; this needs root")?;
        anyhow::Ok(Netns::current()?)
    })
    .join()
    .map_err(|_| anyhow!("the namespace's thread panicked"))?
}

/// A machine: a namespace, and threads inside it.
pub struct Machine {
    pub netns: Netns,
    runtime: Runtime,
}

impl Machine {
    /// A new machine with only a loopback device. It forwards packets.
    pub fn new() -> Result<Self> {
        let netns = new_netns()?;
        netns.set_sysctls(&[("net/ipv4/ip_forward", "1")])?;
        let machine = Self { runtime: flow::runtime(&netns)?, netns };
        machine.with_links(async |links| Ok(links.set_up("lo").await?))?;
        Ok(machine)
    }

    /// Runs `future` inside the machine, and waits for it.
    pub fn block_on<T: Send>(&self, future: impl Future<Output = T> + Send) -> Result<T> {
        self.block_on_boxed(Box::pin(future))
    }

    /// Boxes the future, because the runtime would otherwise instantiate its code once for each way of blocking.
    fn block_on_boxed<T: Send>(&self, future: BoxFuture<'_, T>) -> Result<T> {
        Ok(self.netns.run(|| self.runtime.block_on(future))?)
    }

    pub fn with_links(&self, change: impl AsyncFnOnce(Links) -> Result<()> + Send) -> Result<()> {
        self.netns.run(|| self.runtime.block_on(async { change(Links::open(&self.netns)?).await }))?
    }
}

/// Joins two namespaces by a veth pair; each end has a name, an address and a prefix length. Returns when the
/// pair is up.
pub fn connect_veth(
    machine: &Machine,
    (near, near_name, near_address): (&Netns, &str, Option<(Ipv4Addr, u8)>),
    (far, far_name, far_address): (&Netns, &str, Option<(Ipv4Addr, u8)>),
    mtu: u32,
) -> Result<()> {
    let near = near.clone();
    let far = far.clone();
    let names = (near_name.to_owned(), far_name.to_owned());
    machine.with_links(async move |_| {
        let near_links = Links::open(&near)?;
        let far_links = Links::open(&far)?;
        near_links.create_veth(&names.0, mtu, &names.1, &far).await?;
        for (links, name, address) in
            [(&near_links, &names.0, near_address), (&far_links, &names.1, far_address)]
        {
            links.set_up("lo").await?;
            if let Some((address, prefix_len)) = address {
                links.ensure_address(name, IpAddr::V4(address), prefix_len).await?;
            }
            links.set_up(name).await?;
        }
        Ok(())
    })
}

/// Sets the default route of `netns` to `gateway`.
pub fn set_default_route(machine: &Machine, netns: &Netns, gateway: Ipv4Addr) -> Result<()> {
    let netns = netns.clone();
    machine.with_links(async move |_| {
        Ok(Links::open(&netns)?.ensure_route(&Route::default_via(gateway.into())).await?)
    })
}

/// The CA that signs the nodes' certificates.
pub struct TestCa(ca::RootCa);

impl TestCa {
    /// Generates a new CA.
    pub fn new() -> Result<Self> {
        ca::RootCa::generate(CLUSTER, SystemTime::now()).map(Self)
    }

    /// The configuration of `node`'s mesh.
    pub fn mesh(&self, node: &NodeId, listen: SocketAddr) -> Result<peer::Config> {
        let (key, csr) = ca::generate_key_and_csr()?;
        let certificate =
            self.0.sign(&csr, node.as_str(), CLUSTER, SystemTime::now(), CERTIFICATE_LIFETIME)?;
        let credentials = tls::Credentials::new(&certificate, &self.0.cert_pem, &key)?;
        let identify = |chain: &[CertificateDer<'_>]| Some(NodeId::new(ca::parse_subject(chain.first()?)?.1));
        Ok(peer::Config {
            node: node.clone(),
            listen,
            server: tls::mutual_tls_server(credentials.clone(), ALPN)?,
            client: tls::client(credentials, ALPN)?,
            server_name: ca::any_node_name(CLUSTER),
            identity: Arc::new(identify),
            reset_key: Some(random_bytes()),
            underlay: ethernet(),
        })
    }
}

/// The directory of all namespace pins, with a directory for each node.
pub struct NetnsPins {
    path: PathBuf,
    nodes: AtomicUsize,
}

impl NetnsPins {
    /// Creates a directory under `/run`.
    pub fn new() -> Result<Self> {
        let path = Path::new("/run").join(format!("rswarm-bench-overlay-{}", std::process::id()));
        std::fs::create_dir_all(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self { path, nodes: AtomicUsize::new(0) })
    }

    fn next_node_dir(&self) -> PathBuf {
        self.path.join(self.nodes.fetch_add(1, Ordering::Relaxed).to_string())
    }
}

impl Drop for NetnsPins {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            tracing::warn!(%error, path = %self.path.display(), "cannot remove the directory of namespace pins");
        }
    }
}

/// A node: a machine with the overlay.
pub struct Node {
    pub machine: Machine,
    overlay: Overlay,
    /// Kept open, but never read.
    _events: mpsc::UnboundedReceiver<Event>,
}

impl Node {
    /// Starts the overlay on `machine`, at `underlay`.
    pub fn start(
        machine: Machine,
        test_ca: &TestCa,
        id: &NodeId,
        underlay: Ipv4Addr,
        pins: &NetnsPins,
    ) -> Result<Self> {
        let config = Config {
            mesh: test_ca.mesh(id, (underlay, PORT).into())?,
            run_dir: pins.next_node_dir(),
            ingress: underlay.into(),
            upstreams: watch::channel(Vec::new()).1,
            uplink: false,
            sockets: Sockets::new(),
        };
        let (overlay, events) = machine.block_on(async { Overlay::start(config) })??;
        Ok(Self { machine, overlay, _events: events })
    }

    /// Applies the table and attaches a container; returns its namespace.
    pub fn attach(&self, table: &Table, container: &str, address: Ipv4Addr) -> Result<Netns> {
        let networks = table.networks.iter().map(|network| (network.id, address)).collect();
        let attach = AttachRequest { sandbox: container.to_owned(), networks, upstreams: Vec::new() };
        let pin = self.machine.block_on(async {
            self.overlay.apply(table.clone()).await?;
            self.overlay.attach(attach).await
        })??;
        Ok(Netns::open(&pin)?)
    }

    /// Waits until this node is connected to `peers` nodes.
    pub fn wait_for_peers(&self, peers: usize) -> Result<()> {
        self.machine.block_on(async {
            let deadline = Instant::now() + WAIT_TIMEOUT;
            loop {
                let status = self.overlay.status().await?;
                if status.peers.iter().filter(|peer| peer.connected).count() == peers {
                    return Ok(());
                }
                anyhow::ensure!(Instant::now() < deadline, "timed out waiting for the nodes to connect");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })?
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let purged = self.machine.block_on(self.overlay.purge());
        if let Err(error) = purged.and_then(|purged| Ok(purged?)) {
            tracing::warn!(%error, "cannot clean up a benchmark node");
        }
    }
}

pub fn id(number: usize) -> NodeId {
    NodeId::new(format!("n{number}"))
}

/// An underlay with the MTU of the links.
fn ethernet() -> Underlay {
    Underlay::with_mtu(LINK_MTU, Ipv4Addr::UNSPECIFIED.into())
}

/// A table of one network, with one container on each of these nodes: `10.50.0.10`, `10.50.0.11`, …
pub fn table(underlays: &[Ipv4Addr]) -> Result<Table> {
    let network = table::NetworkId::new(0x50).context("the network ID does not fit in 24 bits")?;
    let nodes = underlays.iter().enumerate();
    Ok(Table {
        generation: 1,
        nodes: nodes.clone().map(|(n, ip)| table::Node { id: id(n), underlay: (*ip, PORT).into() }).collect(),
        networks: vec![table::Network {
            mtu: ethernet().packet_max(),
            ..table::Network::new(network, [10, 50, 0, 0], 24)
        }],
        endpoints: nodes.map(|(n, _)| table::Endpoint::new(network, container_address(n), id(n))).collect(),
        ..Table::default()
    })
}

/// The address of the container on the node with this number.
pub fn container_address(number: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 50, 0, 10 + number as u8)
}
