//! This node's gateway: a separate process that serves HTTP. The daemon opens the listening ports for the gateway,
//! sends it the routing table, and connects to tasks on its behalf.
//!
//! The gateway outlives the daemon. The next daemon finds it by its socket, and replaces it if its version differs. The
//! listeners are handed over, so no connection is refused.

mod checks;
mod counts;
mod frames;
mod leader_link;
mod ports;
pub mod process;
mod route_files;
mod route_updates;
mod routes;
pub mod sandbox;
mod tasks;
pub mod ui_relay;
mod unreachable;
mod wakeups;

pub use counts::{read_counts, read_load_counts, read_request_tallies, request_tallies};
pub use leader_link::LeaderLink;
pub use ports::PortStatus;
pub use route_updates::{RouteReceiver, RouteSender, channel};
pub use routes::Routes;

use crate::handover;
use anyhow::{Context as _, Result, ensure};
use ports::Listeners;
use process::{CONTROL_SOCKET, Hello};
use rswarm_control::dispatch::assignment::Assignment;
use rswarm_control::ids::PayloadId;
use rswarm_control::rules::http::{TLS_PORT, webhooks};
use rswarm_gateway::table::{Certificate, Table, Webhook};
use rswarm_netoverlay::Overlay;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
use std::collections::BTreeSet;
use std::io::Write as _;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// How long a gateway may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a failure, or after a gateway exited immediately.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The inputs from which the gateway's routing table is built.
pub struct TableInputs {
    /// The routes from the node's current endpoint table.
    pub table: RouteReceiver,
    /// The node's assignment from the leader, which lists the certificates to serve.
    pub assignment: watch::Receiver<Arc<Assignment>>,
    /// Reads the payload of a secret or config: a certificate, or a route's password file or maintenance page.
    pub read: Box<dyn Fn(PayloadId) -> Option<String> + Send>,
}

/// Waits until the assignment's certificates, files or settings change. Returns false if the channel has closed.
async fn assignment_changed(assignment: &mut watch::Receiver<Arc<Assignment>>, current: &Assignment) -> bool {
    let has_changed = |it: &Arc<Assignment>| {
        (&it.certificate_ids, &it.route_files, &it.gateway)
            != (&current.certificate_ids, &current.route_files, &current.gateway)
    };
    assignment.wait_for(has_changed).await.is_ok()
}

/// Reconciles this node's gateway with the cluster state.
pub struct GatewayReconciler {
    directory: PathBuf,
    /// The path of the gateway cgroup.
    cgroup_path: String,
    running: Option<RunningGateway>,
    port_status: watch::Sender<PortStatus>,
}

/// The connection to the running gateway.
struct RunningGateway {
    stream: UnixStream,
    hello: Hello,
}

/// The directory of a gateway's sockets.
fn socket_directory(run_dir: &Path) -> PathBuf {
    run_dir.join("gateway")
}

/// Stops the gateways of a leaving node, closes their connections, and removes their sockets and cgroup.
pub async fn stop_gateways(run_dir: &Path, cgroup_parent: &str) {
    let reconciler = GatewayReconciler::new(run_dir, cgroup_parent);
    if let Some(running) = reconciler.connect_to_running().await
        && let Err(error) = running.stop().await
    {
        tracing::warn!("the gateway did not stop in time: {error:#}");
    }
    // Remove the cgroup, which also kills any replaced gateways that are still draining connections.
    let _ = tokio::task::spawn_blocking(move || crate::sandbox::remove_cgroup(&reconciler.cgroup_path)).await;
    let _ = std::fs::remove_dir_all(socket_directory(run_dir));
}

impl GatewayReconciler {
    /// Creates a reconciler with its sockets in the run directory and the gateway cgroup below `cgroup_parent`.
    pub fn new(run_dir: &Path, cgroup_parent: &str) -> Self {
        let group = format!("{cgroup_parent}/gateway");
        Self {
            directory: socket_directory(run_dir),
            cgroup_path: group,
            running: None,
            port_status: watch::Sender::default(),
        }
    }

    /// Watches which ports the gateway needs, and which of them another process is using.
    pub fn port_status(&self) -> watch::Receiver<PortStatus> {
        self.port_status.subscribe()
    }

    /// Sends each change to the gateway and connects it to tasks until `stop` is canceled. The gateway keeps running.
    pub async fn run(
        self,
        overlay: Overlay,
        inputs: TableInputs,
        leader: LeaderLink,
        stop: CancellationToken,
    ) {
        // The unprivileged gateway can access only this directory.
        let readable = std::fs::Permissions::from_mode(0o755);
        let created = std::fs::create_dir_all(&self.directory);
        if let Err(error) = created.and_then(|()| std::fs::set_permissions(&self.directory, readable)) {
            tracing::warn!(%error, "cannot prepare {}, so the gateway has no sockets", self.directory.display());
        }
        tokio::select! {
            () = stop.cancelled() => {}
            () = serve_tasks(self.directory.clone(), overlay.clone(), Arc::new(leader)) => {}
            () = self.reconcile_loop(&overlay, inputs) => {}
        }
    }

    async fn reconcile_loop(mut self, overlay: &Overlay, mut inputs: TableInputs) {
        let mut unreachable = unreachable::UnreachableNodes::default();
        self.running = self.connect_to_running().await;
        let mut first = inputs.assignment.clone();
        let mut files = route_files::FileCache::default();
        // Wait for the first assignment before updating a running gateway, or it would lose its certificates.
        let mut is_assigned = self.running.is_some() && first.changed().await.is_ok();
        loop {
            let wanted = inputs.table.routes.borrow_and_update().clone();
            let assignment = inputs.assignment.borrow().clone();
            let read = |id: &PayloadId| Some(Certificate { name: id.to_string(), pem: (inputs.read)(*id)? });
            let custom_certificates = &assignment.route_files.own_certificates;
            let certificates = [
                assignment.certificate_ids.difference(custom_certificates).filter_map(read).collect(),
                custom_certificates.iter().filter_map(read).collect(),
            ];
            let unreachable_nodes = unreachable.nodes();
            let mut routes = wanted.without_nodes(&unreachable_nodes);
            files.fill_middlewares(&mut routes.services, &assignment.route_files, &inputs.read);
            if !assignment.route_files.webhooks.is_empty() || !assignment.route_files.ui_host.is_empty() {
                routes.ports.clone_from(&wanted.allowed_ports);
            }
            // Keep the TLS port closed until the certificates have arrived, so that a load balancer does not send
            // clients here too early.
            routes.ports.retain(|port| is_assigned || *port != TLS_PORT);
            let apply_result = self.apply_routes(routes, certificates, &assignment).await;
            match &apply_result {
                Ok(()) => inputs.table.acknowledge(wanted),
                Err(error) => {
                    tracing::warn!("cannot update the gateway: {error:#}");
                    self.running = None;
                }
            }
            let sent_at = Instant::now();
            let unavailable_ports: BTreeSet<_> =
                self.port_status.borrow().unavailable.keys().copied().collect();
            tokio::select! {
                changed = inputs.table.routes.changed() => if changed.is_err() { return },
                is_open = assignment_changed(&mut inputs.assignment, &assignment), if is_assigned => if !is_open { return },
                changed = first.changed(), if !is_assigned => if changed.is_ok() { is_assigned = true } else { return },
                () = wakeups::wait_for_exit(self.running.as_ref().map(|running| &running.stream)) => {
                    tracing::warn!("the gateway exited; restarting it");
                    self.running = None;
                    if sent_at.elapsed() < RETRY_DELAY {
                        sleep(RETRY_DELAY).await;
                    }
                }
                () = unreachable.changed(overlay, &unreachable_nodes) => {}
                () = wakeups::wait_for_free_address(&unavailable_ports), if !unavailable_ports.is_empty() => {}
                () = sleep(RETRY_DELAY), if apply_result.is_err() => {}
            }
        }
    }

    /// Makes the gateway serve these routes, starting or replacing it if necessary.
    async fn apply_routes(
        &mut self,
        wanted: Routes,
        [certificates, own_certificates]: [Vec<Certificate>; 2],
        assignment: &Assignment,
    ) -> Result<()> {
        let (challenge_responses, checks) = checks::split_by_challenge_type(&wanted.challenge_responses);
        let default_certificate = checks::default_certificate();
        let webhook = |(sync, host): (&String, &String)| Webhook {
            host: host.clone(),
            path: webhooks::path(sync),
            sync: sync.clone(),
        };
        let table = Table {
            services: wanted.services,
            certificates,
            own_certificates,
            challenge_responses,
            checks,
            default_certificate,
            settings: assignment.gateway.clone(),
            webhooks: assignment.route_files.webhooks.iter().map(webhook).collect(),
            ui_host: assignment.route_files.ui_host.clone(),
        };
        if self.running.is_none() {
            self.running = self.connect_to_running().await;
        }
        let open = self.running.as_ref().map(|running| running.hello.addresses()).unwrap_or_default();
        let new = self.bind(&wanted.ports, &open);
        let is_current = |running: &RunningGateway| {
            let is_wanted = open.iter().all(|addr| wanted.ports.contains(&addr.port()));
            running.hello == Hello::new(&open) && is_wanted && new.is_empty()
        };
        if !self.running.as_ref().is_some_and(is_current) || wanted.ports.is_empty() {
            // Update the old gateway before replacing it, because its queued requests need the current tasks. A gateway
            // of another version may reject the table; in that case, reconnect to it.
            if let Some(process) = &mut self.running
                && process.send_table(&table).await.is_err()
            {
                self.running = None;
                self.running = self.connect_to_running().await;
            }
            let mut ports = match self.running.take() {
                Some(process) => {
                    process.drain().await.context("the previous gateway did not release its ports")?
                }
                None => Listeners::new(),
            };
            ports.retain(|addr, _| wanted.ports.contains(&addr.port()));
            ports.extend(new);
            if ports.is_empty() {
                return Ok(());
            }
            self.running = Some(self.start(&ports).await?);
        }
        let Some(running) = &mut self.running else { return Ok(()) };
        running.send_table(&table).await
    }

    /// Binds the wanted ports that are not open yet. Ports that are in use are skipped and retried later.
    fn bind(&mut self, wanted: &BTreeSet<u16>, open: &BTreeSet<std::net::SocketAddr>) -> Listeners {
        let (listeners, status) = ports::open_missing(wanted, open);
        self.port_status.send_replace(status);
        listeners
    }

    /// Connects to the gateway that is already running, if any.
    async fn connect_to_running(&self) -> Option<RunningGateway> {
        let mut stream = UnixStream::connect(self.directory.join(CONTROL_SOCKET)).await.ok()?;
        let Ok(hello) = timeout(RESPONSE_TIMEOUT, frames::receive(&mut stream)).await else {
            // An unresponsive gateway would hold its ports and keep a new one from starting.
            tracing::warn!("the gateway is not responding; killing it");
            let group = self.cgroup_path.clone();
            let _ = tokio::task::spawn_blocking(move || crate::sandbox::remove_cgroup(&group)).await;
            return None;
        };
        Some(RunningGateway { stream, hello: hello.ok()?? })
    }

    /// Starts a gateway that serves these listeners.
    async fn start(&self, ports: &Listeners) -> Result<RunningGateway> {
        let path = self.directory.join(CONTROL_SOCKET);
        let _ = std::fs::remove_file(&path);
        let control =
            UnixListener::bind(&path).with_context(|| format!("cannot listen on {}", path.display()))?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
        ports.values().for_each(|port| sandbox::forbid_connect(port.as_fd()));
        // IPv4 comes last, because an older daemon keeps only the last socket of each port.
        let names = ports.keys().rev().map(|addr| addr.port().to_string()).chain([CONTROL_SOCKET.to_owned()]);
        let names = names.collect::<Vec<_>>().join("\n");
        let sockets: Vec<BorrowedFd<'_>> =
            ports.values().rev().map(|port| port.as_fd()).chain([control.as_fd()]).collect();
        // The message waits in the socket's receiving end, which becomes the gateway's standard input.
        let (sender, input) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        handover::send(sender.as_fd(), names.as_bytes(), &sockets)?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("rswarm").arg(process::COMMAND).arg(&self.directory).arg(&self.cgroup_path);
        command.stdin(input).stdout(Stdio::null()).process_group(0);
        // Pass only the logging variables, because the daemon's environment may contain passwords, such as proxy
        // credentials.
        let inherited = ["JOURNAL_STREAM", "NO_COLOR", "RUST_LOG"].into_iter();
        command.env_clear().envs(inherited.filter_map(|name| Some((name, std::env::var_os(name)?))));
        // Tokio reaps the child when it exits.
        drop(tokio::process::Command::from(command).spawn().context("cannot start the gateway")?);
        self.connect_to_running().await.context("the new gateway did not respond")
    }
}

async fn serve_tasks(directory: PathBuf, overlay: Overlay, leader: Arc<LeaderLink>) {
    loop {
        if let Err(error) = tasks::serve(&directory, &overlay, &leader).await {
            tracing::warn!("the gateway cannot reach tasks: {error:#}");
        }
        sleep(RETRY_DELAY).await;
    }
}

impl RunningGateway {
    /// Sends a routing table, and waits until the gateway has applied it.
    async fn send_table(&mut self, table: &Table) -> Result<()> {
        let sent = async {
            frames::send(&mut self.stream, table).await?;
            ensure!(self.stream.read_u8().await? == 1, "the gateway rejected the routing table");
            Ok(())
        };
        timeout(RESPONSE_TIMEOUT, sent).await.context("the gateway did not respond")?
    }

    /// Takes the listeners back. The gateway exits once its connections have closed.
    async fn drain(self) -> Result<Listeners> {
        Ok(self.hand_over().await?.0)
    }

    /// Stops the gateway immediately.
    async fn stop(self) -> Result<()> {
        let (_, mut stream) = self.hand_over().await?;
        Ok(stream.write_all(&[process::STOP_MESSAGE])?)
    }

    /// Takes the listeners back, and leaves the control connection open.
    async fn hand_over(mut self) -> Result<(Listeners, std::os::unix::net::UnixStream)> {
        self.stream.write_u32(0).await?;
        let stream = self.stream.into_std()?;
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let take = move || (handover::receive_with_fds(stream.as_fd()), stream);
        let (received, stream) = tokio::task::spawn_blocking(take).await?;
        Ok((ports::inherit_listeners(received?.1)?, stream))
    }
}
