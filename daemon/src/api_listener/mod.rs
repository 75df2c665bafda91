//! The `api-addr` listener of a manager: one TLS port for gRPC and the Docker and Kubernetes APIs. It follows the
//! cluster's setting, the node's role and the root certificate while the daemon runs.

mod connection;
mod pipe;
mod server_tls;

pub use connection::{DockerConnection, RemoteAccess};
pub use pipe::PipeWriter;

use crate::member::Member;
use crate::membership::Daemon;
use connection::Server;
use rswarm_base::authentication::{self, certificates, token_uses};
use rswarm_base::timer::sleep_coalesced;
use rswarm_base::{background, sockets, supervisor};
use rswarm_control::State;
use rswarm_control::model::{AccountKind, NodeCondition};
use rswarm_control::report::problems::Kind;
use rswarm_control::rules::accounts::parse_api_addr;
use rswarm_proto::v1 as pb;
use rswarm_system::accept::next_connection;
use server_tls::ServerTls;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

static WAKE: Notify = Notify::const_new();
/// The listener's status, and the log index that it reflects.
static STATUS: LazyLock<watch::Sender<(u64, pb::ListenerStatus)>> = LazyLock::new(watch::Sender::default);

struct Listener {
    addr: SocketAddr,
    socket: TcpListener,
    server: Arc<Server>,
    _close_connections: DropGuard,
}

/// Serves remote clients whenever this node is a manager with an `api-addr`. Docker clients are sent to `docker`.
pub(crate) async fn run(
    daemon: Arc<Daemon>,
    docker: mpsc::Sender<DockerConnection>,
    stop: CancellationToken,
) {
    token_uses::load_uses(&daemon.host_services.config.state_dir).await;
    let work = supervisor::supervise("api-listener", stop.clone(), || follow_settings(&daemon, &docker));
    stop.run_until_cancelled(work).await;
}

/// Waits until the listener reflects the Raft log entry at `index`, and returns the listener's status.
pub(crate) async fn status_at(index: u64) -> pb::ListenerStatus {
    let mut status = STATUS.subscribe();
    WAKE.notify_one();
    let _ = status.changed().await;
    status.wait_for(|(applied, _)| *applied >= index).await.map(|it| it.1.clone()).unwrap_or_default()
}

async fn follow_settings(daemon: &Arc<Daemon>, docker: &mpsc::Sender<DockerConnection>) {
    let mut listener = None;
    loop {
        let member = daemon.member().ok();
        let state = member.as_ref().and_then(|member| Some(member.manager()?.cluster().state()));
        match (member, state) {
            (Some(member), Some(state)) => {
                let status = reconcile_listener(&mut listener, daemon, docker, &member, &state);
                let fix = "free the port, or choose another address with `rswarm update --api-addr` or in rswarm.toml";
                let failure =
                    (!status.error.is_empty()).then(|| NodeCondition::new(Kind::Port, &status.error, fix));
                member.set_conditions(
                    "api",
                    failure.into_iter().chain(outdated_tokens_condition(&member, &state)).collect(),
                );
                token_uses::save_uses(&daemon.host_services.config.state_dir, &state).await;
                STATUS.send_replace((state.applied_index(), status));
            }
            (member, _) => {
                listener = None;
                member.iter().for_each(|member| member.set_conditions("api", Vec::new()));
            }
        }
        tokio::select! {
            () = sleep_coalesced(POLL_INTERVAL) => {}
            () = WAKE.notified() => {}
            () = accept_clients(listener.as_ref()) => {}
        }
    }
}

fn reconcile_listener(
    listener: &mut Option<Listener>,
    daemon: &Arc<Daemon>,
    docker: &mpsc::Sender<DockerConnection>,
    member: &Member,
    state: &State,
) -> pb::ListenerStatus {
    let addr_override = daemon.host_services.config.api_addr.as_ref();
    let mut status = pb::ListenerStatus { is_overridden: addr_override.is_some(), ..Default::default() };
    let desired = state.cluster().and_then(|cluster| {
        let text = Some(addr_override.unwrap_or(&cluster.settings.access.api_addr))
            .filter(|text| !text.is_empty())?;
        let identity = member.identity();
        let ip = |addr: &str| Some(addr.parse::<SocketAddr>().ok()?.ip());
        Some((
            cluster,
            parse_api_addr(text, ip(&identity.listen_addr)?).ok()??,
            ip(&identity.advertise_addr)?,
        ))
    });
    let Some((cluster, addr, advertised)) = desired else {
        *listener = None;
        return status;
    };
    listener.take_if(|it| it.addr != addr || it.server.tls.root.cert_pem != cluster.ca_cert_pem);
    if listener.is_none() {
        let socket = match sockets::listen_dual_stack(addr).and_then(TcpListener::from_std) {
            Ok(socket) => socket,
            Err(error) => {
                return pb::ListenerStatus {
                    error: format!("cannot listen on api-addr {addr}: {error}"),
                    ..status
                };
            }
        };
        tracing::info!(%addr, "serving the API");
        let closed = CancellationToken::new();
        let tls = ServerTls::new(certificates::root_of(cluster));
        let server =
            Arc::new(Server { daemon: daemon.clone(), docker: docker.clone(), tls, closed: closed.clone() });
        *listener = Some(Listener { addr, socket, server, _close_connections: closed.drop_guard() });
    }
    let ip = if addr.ip().is_unspecified() { advertised } else { addr.ip() };
    status.address = SocketAddr::new(ip, addr.port()).to_string();
    status
}

async fn accept_clients(listener: Option<&Listener>) {
    let Some(Listener { socket, server, .. }) = listener else { return std::future::pending().await };
    loop {
        let (stream, peer) = next_connection("api-addr", || socket.accept()).await;
        drop(background::spawn(server.clone().serve_client(stream, peer)));
    }
}

/// On the leader, returns a condition if a root CA rotation has invalidated API tokens, because CI pipelines fail until
/// those tokens are replaced.
fn outdated_tokens_condition(member: &Member, state: &State) -> Option<NodeCondition> {
    member.manager()?.leadership()?;
    let ca_hash = certificates::ca_hash(state).ok()?;
    let now = authentication::now();
    let mut tokens = state.accounts_of(AccountKind::Token).flat_map(|account| &account.token);
    tokens.any(|token| token.ca_hash != ca_hash && !token.has_expired(now)).then(|| {
        let message = "API tokens from before the root CA rotation no longer work";
        NodeCondition::new(Kind::Host, message, "replace or remove them; `rswarm token ls` lists them")
    })
}
