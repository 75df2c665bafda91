//! Starts the web UI's process for the first request, stops it when it is idle, and reports its failures.

use super::child::{COMMAND, ControlSocket, READY};
use crate::member::Member;
use anyhow::{Context as _, Result, bail, ensure};
use rswarm_base::authentication::UI_FRONT_END;
use rswarm_base::rpc::access::Peer;
use rswarm_base::sandbox;
use rswarm_control::model::{Identity, IdentityKind, NodeCondition};
use rswarm_control::report::problems::Kind;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::UnixStream;
use tokio::process::Child;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const REQUESTS_MAX: usize = 2048;
/// The maximum number of API connections from the web UI process, which needs one for each active browser session.
const API_CONNECTIONS_MAX: usize = 512;
const START_TIMEOUT: Duration = Duration::from_secs(30);
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const RESTART_DELAY: Duration = Duration::from_secs(2);

/// A handle to the background task that starts and supervises the web UI process.
pub(super) struct UiProcess {
    requests: mpsc::Sender<oneshot::Sender<UnixStream>>,
    permits: Arc<Semaphore>,
}

struct Supervisor {
    member: Arc<Member>,
    requests: mpsc::Receiver<oneshot::Sender<UnixStream>>,
    permits: Arc<Semaphore>,
}

impl UiProcess {
    pub(super) fn on_demand(member: &Arc<Member>) -> Self {
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        let permits = Arc::new(Semaphore::new(REQUESTS_MAX));
        let supervisor = Supervisor { member: member.clone(), requests, permits: permits.clone() };
        member
            .tracker()
            .spawn(member.stop_token().clone().run_until_cancelled_owned(supervisor.supervise_ui()));
        Self { requests: sender, permits }
    }

    /// Opens an HTTP connection. The process keeps running while the permit is held.
    pub(super) async fn open_connection(&self) -> Result<(UnixStream, OwnedSemaphorePermit)> {
        let permit = self.permits.clone().try_acquire_owned().context("the web UI has too many requests")?;
        let (sender, stream) = oneshot::channel();
        // If the request cannot be queued, `sender` is dropped and the await below returns the error.
        let _ = self.requests.try_send(sender);
        Ok((stream.await.context("the web UI's process is not running")?, permit))
    }
}

impl Supervisor {
    async fn supervise_ui(mut self) {
        while let Some(first) = self.requests.recv().await {
            let mut first = Some(first);
            while super::serves_ui(&self.member)
                && let Err(error) = Box::pin(self.run_until_idle(first.take())).await
            {
                let message = format!("the web UI's process failed: {error:#}");
                let fix = "check this node's free memory and its daemon's log";
                self.member.set_conditions("ui", vec![NodeCondition::new(Kind::Host, &message, fix)]);
                // Reject requests until the restart, so that other managers serve them instead.
                let reject = async { while self.requests.recv().await.is_some() {} };
                let _ = timeout(RESTART_DELAY, reject).await;
            }
            self.member.set_conditions("ui", Vec::new());
        }
    }

    async fn run_until_idle(&mut self, mut pending: Option<oneshot::Sender<UnixStream>>) -> Result<()> {
        let (mut child, control) = spawn_ui(&self.member.host_services().config.cgroup_parent)?;
        let (greeting, _) =
            timeout(START_TIMEOUT, control.receive_socket()).await.context("the process did not start")??;
        ensure!(greeting == READY, "the process did not start: {greeting}");
        let mut api = JoinSet::new();
        let mut used_at = Instant::now();
        let mut check = Box::pin(sleep(CHECK_INTERVAL));
        loop {
            if let Some(request) = pending.take() {
                let opened = timeout(START_TIMEOUT, control.open_when_writable()).await;
                drop(request.send(opened.context("the process is unresponsive")??));
                used_at = Instant::now();
            }
            tokio::select! {
                Some(request) = self.requests.recv() => pending = Some(request),
                Some(_) = api.join_next() => {}
                received = control.receive_socket() => match received {
                    Ok((_, Some(stream))) => self.connect_to_api(stream, &mut api),
                    _ => {
                        child.start_kill()?;
                        bail!("the process exited ({})", child.wait().await?);
                    }
                },
                () = &mut check => {
                    check.set(sleep(CHECK_INTERVAL));
                    self.member.set_conditions("ui", Vec::new());
                    if self.permits.available_permits() < REQUESTS_MAX {
                        used_at = Instant::now();
                    }
                    if used_at.elapsed() > IDLE_TIMEOUT || !super::serves_ui(&self.member) {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Connects a stream from the web UI process to the API as an anonymous client. The process is trusted only to
    /// report its clients' addresses.
    fn connect_to_api(&self, mut stream: UnixStream, open: &mut JoinSet<()>) {
        let identity =
            Identity { front_end: UI_FRONT_END.into(), ..Identity::new(IdentityKind::Anonymous, "") };
        let connector = self.member.host_services().task_sockets.connector();
        if open.len() < API_CONNECTIONS_MAX
            && let Ok(mut api) = connector.connect_as(Peer::OwnProcess(Arc::new(identity)))
        {
            open.spawn(async move { drop(tokio::io::copy_bidirectional(&mut stream, &mut api).await) });
        }
    }
}

fn spawn_ui(cgroup_parent: &str) -> Result<(Child, ControlSocket)> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let (control, input) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
    let child = sandbox::command(COMMAND)
        .arg(format!("{cgroup_parent}/gateway"))
        .stdin(input)
        .stdout(Stdio::null())
        .spawn()
        .context("the process did not start")?;
    Ok((child, ControlSocket::new(control)?))
}
