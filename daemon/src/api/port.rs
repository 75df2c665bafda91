//! The node's control port, which serves RPCs from other nodes.

use super::backups::driver::BackupController;
use super::backups::listing::ListingController;
use super::backups::space::SpaceController;
use super::control::{Control, ManifestController};
use crate::leader_runner;
use crate::member::Member;
use crate::sync::SyncController;
use anyhow::{Context, Result};
use rswarm_base::blobs::Blobs;
use rswarm_base::identity::tls;
use rswarm_base::rpc::access;
use rswarm_base::rpc::dial::ALPN;
use rswarm_base::rpc::forward;
use rswarm_base::rpc::listen;
use rswarm_manager::{self as manager, Manager, dispatcher::Dispatcher, session_encoder};
use rswarm_proto::rpc::Router;
use rswarm_proto::v1 as pb;
use rswarm_proto::windows;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::transport::Server;

/// How long open calls may continue when the node stops.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
/// The largest message accepted, in bytes: enough for the endpoint table or an assignment in a large cluster.
const MESSAGE_MAX: usize = 64 << 20;

/// Serves the node's control port, and runs the background tasks for backups, Git syncs, Kubernetes objects, auditing
/// and alerts, until the node stops.
pub fn serve(member: &Arc<Member>, listener: TcpListener) -> Result<()> {
    let identity = member.identity();
    let config = tls::control_server(member.credentials().clone(), ALPN)?;
    let port = manager::threads::port_runtime().context("cannot start the threads of the control port")?;
    let incoming = {
        let _runtime_guard = port.enter();
        listen::accept_tls(listener, config, identity.cluster, member.stop_token().clone())
    };
    let server = Server::builder()
        .initial_connection_window_size(windows::CONNECTION_BYTES)
        .http2_max_pending_accept_reset_streams(Some(rswarm_base::rpc::CANCELED_STREAMS_MAX))
        .layer(access::layer(member.clone()))
        .layer(forward::layer(member.clone()));
    let router = router(member);
    let stop = member.stop_token().clone();
    let serving = async move {
        let shutdown = async {
            stop.cancelled().await;
            tokio::time::sleep(SHUTDOWN_GRACE).await;
        };
        tokio::select! {
            () = shutdown => {}
            served = server.serve_with_incoming_shutdown(router, incoming, stop.cancelled()) => {
                if let Err(error) = served {
                    tracing::error!(%error, "the control port server failed");
                }
            }
        }
    };
    member.tracker().spawn_on(serving, port);
    let this = member.clone();
    let stop = member.stop_token().clone();
    leader_runner::spawn(member, "backups", |_| BackupController);
    leader_runner::spawn(member, "backup listings", |_| ListingController);
    leader_runner::spawn(member, "backup space", |_| SpaceController);
    leader_runner::spawn(member, "syncs", |term| {
        SyncController::new(term, Arc::new(Control::for_member(&term.member)))
    });
    leader_runner::spawn(member, "manifests", |term| ManifestController(Control::for_member(&term.member)));
    leader_runner::spawn(member, "alerts", |_| super::alerts::AlertController);
    let audit =
        rswarm_base::supervisor::supervise("audit", stop.clone(), move || super::audit::run(this.clone()));
    member.tracker().spawn(stop.run_until_cancelled_owned(audit));
    let this = member.clone();
    let stop = member.stop_token().clone();
    let alerts =
        rswarm_base::supervisor::supervise("alerts", stop.clone(), move || super::alerts::run(this.clone()));
    member.tracker().spawn(stop.run_until_cancelled_owned(alerts));
    Ok(())
}

fn router(member: &Arc<Member>) -> Router {
    let this = member.clone();
    let manager: Arc<dyn Fn() -> Option<Arc<Manager>> + Send + Sync> = Arc::new(move || this.manager());
    let current = manager.clone();
    let state = Arc::new(move || Some(current()?.replicated_state()));
    let host_services = member.host_services();
    let raft = manager::transport::RaftService::new(manager.clone(), member.dialer().clone());

    let this = member.clone();
    let dispatcher = Dispatcher::new(manager.clone(), Box::new(move || known_managers(&this)));

    let mut services = super::control::Control::for_member(member).grpc_services();
    services.extend([
        pb::join_server::service(super::join::Join::new(manager.clone())),
        session_encoder::service(dispatcher).max_decoding_message_size(MESSAGE_MAX),
        pb::raft_server::service(raft)
            .max_decoding_message_size(MESSAGE_MAX)
            .max_encoding_message_size(MESSAGE_MAX),
        pb::agent_server::service(member.agent().node_api()),
        pb::volume_transfer_server::service(member.agent().transfer_service()),
        super::uploads::Uploads::for_nodes(member.clone()),
        pb::blobs_server::service(Blobs::new(host_services.images.clone(), state)),
        super::webhooks::server(manager.clone()),
        crate::web_ui::server(member),
        super::registries::server(host_services, manager),
        pb::backup_agent_server::service(member.agent().backup_service()),
        rswarm_base::backups::store::server(&host_services.config, member.clone()),
    ]);
    Router::new(services)
}

/// The managers, if this node has a session with their leader. An old list could replace a better one.
fn known_managers(member: &Member) -> Option<pb::ManagerList> {
    const AGE_MAX: Duration = Duration::from_secs(2);
    member.agent().time_since_contact().filter(|age| *age < AGE_MAX)?;
    let leader = member.agent().leader()?;
    let managers = member.agent().managers().into_iter().map(|manager| pb::Manager {
        node_id: manager.node,
        addr: manager.addr,
        raft_id: manager.raft_id,
        behind_since_ms: 0,
    });
    Some(pb::ManagerList {
        managers: managers.collect(),
        leader_id: leader.node,
        epoch: member.identity().epoch,
        ..Default::default()
    })
}
