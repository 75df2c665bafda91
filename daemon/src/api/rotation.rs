//! Root CA rotation: generates a new root certificate, and reports how many nodes trust it.

use rswarm_base::identity::{ca, token};
use rswarm_base::rpc::Sink;
use rswarm_containers::wall_clock;
use rswarm_control::model::{Cluster as Model, JoinTokens, SecretString};
use rswarm_control::reconcile::root_ca::{self, NextRoot};
use rswarm_control::rules::access::View;
use rswarm_control::state::State;
use rswarm_manager::cluster::CallerCluster;
use rswarm_proto::secret::random_bytes;
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use tonic::Status;

/// The maximum number of pending nodes that are listed.
const LISTED_NODES_MAX: usize = 20;

fn cluster_settings(state: &State) -> Result<&Arc<Model>, Status> {
    state.cluster().ok_or_else(|| Status::unavailable("the cluster is not initialized"))
}

fn internal_error(error: anyhow::Error) -> Status {
    Status::internal(format!("{error:#}"))
}

/// The digest of the root certificate, as pinned in join tokens.
pub fn digest(cluster: &Model) -> Result<String, Status> {
    ca::pem_to_der(&cluster.ca_cert_pem).map(|der| token::digest(&der)).map_err(internal_error)
}

/// Generates a new root CA, with join tokens that pin it.
pub fn generate_next_root(state: &State) -> Result<NextRoot, Status> {
    let cluster = cluster_settings(state)?;
    let root = ca::RootCa { cert_pem: cluster.ca_cert_pem.clone(), key_pem: cluster.ca_key_pem.0.clone() };
    let (next, cross_pem) = root.next(&cluster.id.to_string(), wall_clock::now()).map_err(internal_error)?;
    let secret = || SecretString(token::generate_secret(random_bytes()));
    Ok(NextRoot {
        replaced_root: cluster.ca_cert_pem.clone(),
        digest: token::digest(&ca::pem_to_der(&next.cert_pem).map_err(internal_error)?),
        cert_pem: next.cert_pem,
        key_pem: SecretString(next.key_pem),
        cross_pem,
        join_tokens: JoinTokens { worker: secret(), manager: secret() },
    })
}

/// The progress of a rotation; `None` if none is in progress.
pub fn rotation_progress(state: &View) -> Option<pb::RotationProgress> {
    let progress = root_ca::rotation_progress(state)?;
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    let awaited = progress.pending_nodes.iter().filter_map(|node| state.node(*node)).take(LISTED_NODES_MAX);
    Some(pb::RotationProgress {
        rotating: true,
        digest: progress.digest,
        began_at_ms: progress.began_at.0,
        signs: progress.next_root_signs,
        nodes: count(progress.nodes),
        trusting: count(progress.trusting_nodes),
        moved: count(progress.reissued_nodes),
        awaited_count: count(progress.pending_nodes.len()),
        awaited: awaited
            .map(|node| pb::rotation_progress::Awaited {
                node_id: node.id.to_string(),
                hostname: node.hostname.clone(),
                status: pb::NodeStatus::from(node.status).into(),
                since_ms: node.status_since.0,
            })
            .collect(),
    })
}

/// Returns the progress of the root CA rotation. If none is in progress, only the current root's digest is set.
pub fn current_progress(state: &View) -> Result<pb::RotationProgress, Status> {
    match rotation_progress(state) {
        Some(progress) => Ok(progress),
        None => Ok(pb::RotationProgress { digest: digest(cluster_settings(state)?)?, ..Default::default() }),
    }
}

/// Sends the progress at once and after each change, until the rotation has ended or the client disconnects.
pub async fn stream_progress(cluster: CallerCluster, sink: Sink<pb::RotationProgress>) {
    let mut watch = cluster.watch();
    let mut last = None;
    loop {
        watch.mark_unchanged();
        let now = current_progress(&cluster.state());
        let is_finished = !now.as_ref().is_ok_and(|now| now.rotating);
        let is_change = now.as_ref().ok() != last.as_ref();
        last = now.as_ref().ok().cloned();
        let is_gone = (is_change || is_finished) && sink.send(now).await.is_err();
        if is_gone || is_finished {
            return;
        }
        tokio::select! {
            () = sink.closed() => return,
            changed = watch.changed() => if changed.is_err() { return },
        }
    }
}
