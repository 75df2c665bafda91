//! The node's control port, which serves RPCs from other nodes.

use super::backups::driver::drive_backups;
use crate::blobs::Blobs;
use crate::identity::tls;
use crate::manager::{self, Manager, dispatcher::Dispatcher, session_encoder::SessionService};
use crate::member::Member;
use crate::rpc::access;
use crate::rpc::dial::ALPN;
use crate::rpc::forward;
use crate::rpc::listen;
use anyhow::{Context, Result};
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
    let this = member.clone();
    let manager: Arc<dyn Fn() -> Option<Arc<Manager>> + Send + Sync> = Arc::new(move || this.manager());
    let router = Server::builder()
        .initial_connection_window_size(windows::CONNECTION_BYTES)
        .http2_max_pending_accept_reset_streams(Some(crate::rpc::CANCELED_STREAMS_MAX))
        .layer(access::layer(member.clone()))
        .layer(forward::layer(member.clone()))
        .add_routes(super::control::Control::for_member(member).routes())
        .add_service(pb::join_server::JoinServer::new(super::join::Join::new(manager.clone())))
        .add_service(SessionService::new(Dispatcher::new(manager.clone()), MESSAGE_MAX))
        .add_service(
            pb::raft_server::RaftServer::new(manager::transport::RaftService::new(
                manager.clone(),
                member.dialer().clone(),
            ))
            .max_decoding_message_size(MESSAGE_MAX)
            .max_encoding_message_size(MESSAGE_MAX),
        )
        .add_service(pb::agent_server::AgentServer::new(member.agent().node_api()))
        .add_service(pb::volume_transfer_server::VolumeTransferServer::new(member.agent().transfer_service()))
        .add_service(super::uploads::Uploads::for_nodes(member.clone()))
        .add_service(pb::blobs_server::BlobsServer::new(Blobs::new(
            member.host_services().images.clone(),
            manager.clone(),
        )))
        .add_service(super::webhooks::server(manager.clone()))
        .add_service(crate::web_ui::server(member))
        .add_service(super::registries::server(member.host_services(), manager.clone()))
        .add_service(pb::backup_agent_server::BackupAgentServer::new(member.agent().backup_service()))
        .add_service(crate::backups::store::server(&member.host_services().config, member.clone()));
    let stop = member.stop_token().clone();
    let serving = async move {
        let shutdown = async {
            stop.cancelled().await;
            tokio::time::sleep(SHUTDOWN_GRACE).await;
        };
        tokio::select! {
            () = shutdown => {}
            served = router.serve_with_incoming_shutdown(incoming, stop.cancelled()) => {
                if let Err(error) = served {
                    tracing::error!(%error, "the control port server failed");
                }
            }
        }
    };
    member.tracker().spawn_on(serving, port);
    let (this, stop) = (member.clone(), member.stop_token().clone());
    let driver = crate::supervisor::supervise("backups", stop.clone(), move || drive_backups(this.clone()));
    member.tracker().spawn(stop.run_until_cancelled_owned(driver));
    let (this, stop) = (member.clone(), member.stop_token().clone());
    let checks = Arc::new(super::control::Control::for_member(&this));
    let syncs = crate::supervisor::supervise("syncs", stop.clone(), move || {
        crate::sync::run(this.clone(), checks.clone())
    });
    member.tracker().spawn(stop.run_until_cancelled_owned(syncs));
    let (this, stop) = (member.clone(), member.stop_token().clone());
    let manifests = crate::supervisor::supervise("manifests", stop.clone(), move || {
        super::control::Control::for_member(&this).drive_manifests()
    });
    member.tracker().spawn(stop.run_until_cancelled_owned(manifests));
    let (this, stop) = (member.clone(), member.stop_token().clone());
    let audit = crate::supervisor::supervise("audit", stop.clone(), move || super::audit::run(this.clone()));
    member.tracker().spawn(stop.run_until_cancelled_owned(audit));
    let (this, stop) = (member.clone(), member.stop_token().clone());
    let alerts =
        crate::supervisor::supervise("alerts", stop.clone(), move || super::alerts::run(this.clone()));
    member.tracker().spawn(stop.run_until_cancelled_owned(alerts));
    Ok(())
}
