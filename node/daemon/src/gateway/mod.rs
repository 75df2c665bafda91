//! This node's gateway: a process of its own that answers HTTP. The daemon opens its ports, tells it the services, and makes
//! its connections to tasks.
//!
//! The gateway outlives the daemon. The next daemon finds it by its socket, and replaces it if it is of another version; the
//! ports change hands without a client being refused.

mod again;
mod checks;
mod confine;
mod counts;
mod frames;
mod news;
mod ports;
pub mod process;
mod route_files;
mod routes;
mod tasks;
mod unreachable;

pub use counts::counts;
pub use news::{Listener, Teller, channel};
pub use ports::PortStatus;
pub use routes::Routes;

use crate::handover;
use anyhow::{Context as _, Result, ensure};
use ports::Listeners;
use process::{CONTROL, Hello};
use rswarm_control::assignment::Assignment;
use rswarm_control::http::TLS_PORT;
use rswarm_control::ids::PayloadId;
use rswarm_control::model::GatewaySettings;
use rswarm_gateway::table::{Certificate, Table};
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

/// How long a gateway may take to answer.
const ANSWER: Duration = Duration::from_secs(10);
/// The pause after a failure, and after a gateway that ended at once.
const AGAIN: Duration = Duration::from_secs(2);

/// The knowledge of this node that its gateway needs.
pub struct News {
    /// The routes of the table in force.
    pub table: Listener,
    /// The assignment, which names the certificates.
    pub assignment: watch::Receiver<Arc<Assignment>>,
    /// Reads a certificate, or a file of a route.
    pub read: Box<dyn Fn(PayloadId) -> Option<String> + Send>,
}

/// Waits until the assignment has other certificates, files or settings. Returns whether there will be further assignments.
async fn others(assignment: &mut watch::Receiver<Arc<Assignment>>, known: &Assignment) -> bool {
    let differs = |it: &Arc<Assignment>| {
        (&it.certificates, &it.route_files, &it.gateway)
            != (&known.certificates, &known.route_files, &known.gateway)
    };
    assignment.wait_for(differs).await.is_ok()
}

/// Keeps this node's gateway in step with the cluster.
pub struct Keeper {
    directory: PathBuf,
    /// The path of the gateways' control group.
    group: String,
    running: Option<Running>,
    port_status: watch::Sender<PortStatus>,
}

/// The gateway that runs.
struct Running {
    stream: UnixStream,
    hello: Hello,
}

/// The directory of a gateway's sockets.
fn directory(run_dir: &Path) -> PathBuf {
    run_dir.join("gateway")
}

/// Ends the gateways of a node that leaves its cluster, with their connections, and removes their sockets and their group.
pub async fn end(run_dir: &Path, cgroup_parent: &str) {
    let keeper = Keeper::new(run_dir, cgroup_parent);
    if let Some(running) = keeper.find().await
        && let Err(error) = running.stop().await
    {
        tracing::warn!("the gateway did not end in time: {error:#}");
    }
    // Former gateways may still have connections, and the group outlives them all.
    let _ = tokio::task::spawn_blocking(move || confine::end_group(&keeper.group)).await;
    let _ = std::fs::remove_dir_all(directory(run_dir));
}

impl Keeper {
    /// A keeper with its sockets in the run directory, and its gateways' control group below `cgroup_parent`.
    pub fn new(run_dir: &Path, cgroup_parent: &str) -> Self {
        let group = format!("{cgroup_parent}/gateway");
        Self { directory: directory(run_dir), group, running: None, port_status: watch::Sender::default() }
    }

    /// The ports that the gateway needs, and those that another program holds.
    pub fn port_status(&self) -> watch::Receiver<PortStatus> {
        self.port_status.subscribe()
    }

    /// Tells the gateway each change, and serves its connections to tasks, until `stop`. The gateway goes on.
    pub async fn keep(self, overlay: Overlay, news: News, stop: CancellationToken) {
        // The gateway has no rights to see more than this directory.
        let readable = std::fs::Permissions::from_mode(0o755);
        let made = std::fs::create_dir_all(&self.directory);
        if let Err(error) = made.and_then(|()| std::fs::set_permissions(&self.directory, readable)) {
            tracing::warn!(%error, "cannot prepare {}, so the gateway has no sockets", self.directory.display());
        }
        tokio::select! {
            () = stop.cancelled() => {}
            () = serve_tasks(self.directory.clone(), overlay.clone()) => {}
            () = self.follow_all(&overlay, news) => {}
        }
    }

    async fn follow_all(mut self, overlay: &Overlay, mut news: News) {
        let mut unreachable = unreachable::Unreachable::default();
        self.running = self.find().await;
        let (mut first, mut files) = (news.assignment.clone(), route_files::FileCache::default());
        // A running gateway has certificates, which this daemon does not know before its first assignment.
        let mut is_assigned = self.running.is_some() && first.changed().await.is_ok();
        loop {
            let wanted = news.table.routes.borrow_and_update().clone();
            let assignment = news.assignment.borrow().clone();
            let read = |id: &PayloadId| Some(Certificate { name: id.to_string(), pem: (news.read)(*id)? });
            let own = &assignment.route_files.own_certificates;
            let certificates = [
                assignment.certificates.difference(own).filter_map(read).collect(),
                own.iter().filter_map(read).collect(),
            ];
            let cut_off = unreachable.nodes();
            let mut routes = wanted.avoiding(&cut_off);
            files.fill(&mut routes.services, &assignment.route_files, &news.read);
            // A load balancer must not send clients here before the certificates have arrived.
            routes.ports.retain(|port| is_assigned || *port != TLS_PORT);
            let followed = self.follow(routes, certificates, assignment.gateway.clone()).await;
            match &followed {
                Ok(()) => news.table.follows(wanted),
                Err(error) => {
                    tracing::warn!("the gateway does not follow: {error:#}");
                    self.running = None;
                }
            }
            let told_at = Instant::now();
            let taken: BTreeSet<_> = self.port_status.borrow().unavailable.keys().copied().collect();
            tokio::select! {
                changed = news.table.routes.changed() => if changed.is_err() { return },
                goes_on = others(&mut news.assignment, &assignment), if is_assigned => if !goes_on { return },
                changed = first.changed(), if !is_assigned => if changed.is_ok() { is_assigned = true } else { return },
                () = again::ended(self.running.as_ref().map(|running| &running.stream)) => {
                    tracing::warn!("the gateway has ended, and another takes its place");
                    self.running = None;
                    if told_at.elapsed() < AGAIN {
                        sleep(AGAIN).await;
                    }
                }
                () = unreachable.changed(overlay, &cut_off) => {}
                () = again::freed(&taken), if !taken.is_empty() => {}
                () = sleep(AGAIN), if followed.is_err() => {}
            }
        }
    }

    /// Makes the gateway answer for these routes.
    async fn follow(
        &mut self,
        wanted: Routes,
        [certificates, own_certificates]: [Vec<Certificate>; 2],
        settings: GatewaySettings,
    ) -> Result<()> {
        let (answers, checks) = checks::split(&wanted.answers);
        let default_certificate = checks::default_certificate();
        let table = Table {
            services: wanted.services,
            certificates,
            own_certificates,
            answers,
            checks,
            default_certificate,
            settings,
        };
        if self.running.is_none() {
            self.running = self.find().await;
        }
        let open = self.running.as_ref().map(|running| running.hello.addresses()).unwrap_or_default();
        let new = self.bind(&wanted.ports, &open);
        let is_current = |running: &Running| {
            let is_wanted = open.iter().all(|addr| wanted.ports.contains(&addr.port()));
            running.hello == Hello::new(&open) && is_wanted && new.is_empty()
        };
        if !self.running.as_ref().is_some_and(is_current) || wanted.ports.is_empty() {
            // Requests that wait in the former gateway need today's tasks. One of another version may not understand.
            if let Some(former) = &mut self.running
                && former.tell(&table).await.is_err()
            {
                self.running = None;
                self.running = self.find().await;
            }
            let mut ports = match self.running.take() {
                Some(former) => former.end().await.context("the former gateway keeps its ports")?,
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
        running.tell(&table).await
    }

    /// Opens ports. Those that another program holds are left out, and tried again later.
    fn bind(&mut self, wanted: &BTreeSet<u16>, open: &BTreeSet<std::net::SocketAddr>) -> Listeners {
        let (listeners, status) = ports::open_missing(wanted, open);
        self.port_status.send_replace(status);
        listeners
    }

    /// The gateway that runs already, if there is one.
    async fn find(&self) -> Option<Running> {
        let mut stream = UnixStream::connect(self.directory.join(CONTROL)).await.ok()?;
        let Ok(hello) = timeout(ANSWER, frames::receive(&mut stream)).await else {
            // It would keep its ports, and no other gateway could start.
            tracing::warn!("the gateway does not respond, and is killed");
            let group = self.group.clone();
            let _ = tokio::task::spawn_blocking(move || confine::end_group(&group)).await;
            return None;
        };
        Some(Running { stream, hello: hello.ok()?? })
    }

    /// Starts a gateway that answers at these ports.
    async fn start(&self, ports: &Listeners) -> Result<Running> {
        let path = self.directory.join(CONTROL);
        let _ = std::fs::remove_file(&path);
        let control =
            UnixListener::bind(&path).with_context(|| format!("cannot listen on {}", path.display()))?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
        ports.values().for_each(|port| confine::never_dial(port.as_fd()));
        // IPv4 comes last: a daemon of an earlier version keeps the last socket of each port.
        let names = ports.keys().rev().map(|addr| addr.port().to_string()).chain([CONTROL.to_owned()]);
        let names = names.collect::<Vec<_>>().join("\n");
        let sockets: Vec<BorrowedFd<'_>> =
            ports.values().rev().map(|port| port.as_fd()).chain([control.as_fd()]).collect();
        // The message stays in the receiving end, which becomes the process's standard input.
        let (sender, input) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        handover::send(sender.as_fd(), names.as_bytes(), &sockets)?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("rswarm").arg(process::COMMAND).arg(&self.directory).arg(&self.group);
        command.stdin(input).stdout(Stdio::null()).process_group(0);
        // The daemon's variables may contain passwords, such as that of a proxy.
        let kept = ["JOURNAL_STREAM", "NO_COLOR", "RUST_LOG"].into_iter();
        command.env_clear().envs(kept.filter_map(|name| Some((name, std::env::var_os(name)?))));
        // The runtime notices its end.
        drop(tokio::process::Command::from(command).spawn().context("cannot start the gateway")?);
        self.find().await.context("the new gateway does not answer")
    }
}

async fn serve_tasks(directory: PathBuf, overlay: Overlay) {
    loop {
        if let Err(error) = tasks::serve(&directory, &overlay).await {
            tracing::warn!("the gateway cannot reach tasks: {error:#}");
        }
        sleep(AGAIN).await;
    }
}

impl Running {
    /// Sends a table, and waits until it counts.
    async fn tell(&mut self, table: &Table) -> Result<()> {
        let told = async {
            frames::send(&mut self.stream, table).await?;
            ensure!(self.stream.read_u8().await? == 1, "the gateway refuses its table");
            Ok(())
        };
        timeout(ANSWER, told).await.context("the gateway does not answer")?
    }

    /// Takes the ports back. The gateway ends when its connections do.
    async fn end(self) -> Result<Listeners> {
        Ok(self.hand_over().await?.0)
    }

    /// Ends the gateway at once.
    async fn stop(self) -> Result<()> {
        let (_, mut stream) = self.hand_over().await?;
        Ok(stream.write_all(&[process::STOP])?)
    }

    /// Takes the ports back, and leaves the stream open.
    async fn hand_over(mut self) -> Result<(Listeners, std::os::unix::net::UnixStream)> {
        self.stream.write_u32(0).await?;
        let stream = self.stream.into_std()?;
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(ANSWER))?;
        let take = move || (handover::take(stream.as_fd()), stream);
        let (received, stream) = tokio::task::spawn_blocking(take).await?;
        Ok((ports::inherit(received?.1)?, stream))
    }
}
