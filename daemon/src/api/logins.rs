//! Stores this machine's registry credentials in the cluster. The daemon sends them directly to the leader, so that no
//! call ever returns a password.

use super::control::Control;
use crate::membership::Daemon;
use crate::rpc::forward;
use rswarm_control::images::registry_host;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::control_client::ControlClient;
use rswarm_proto::v1::control_server::ControlServer;
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::Status;
use tower::Layer as _;

/// Stores this machine's credentials for the registries of these images in the cluster. Returns the registries that
/// had credentials.
pub(super) async fn share_credentials(
    daemon: &Arc<Daemon>,
    images: &[String],
) -> Result<Vec<String>, Status> {
    let registries: BTreeSet<String> = images.iter().map(|image| registry_host(image).to_owned()).collect();
    let mut shared = Vec::new();
    for registry in registries {
        let (settings, host) = (daemon.host_services.registries.clone(), registry.clone());
        // This may run a credential helper.
        let found = crate::background::spawn_blocking(move || settings.stored_login(&host)).await;
        if let Some(credentials) = found.map_err(|error| Status::internal(error.to_string()))? {
            store(daemon, &registry, credentials).await?;
            shared.push(registry);
        }
    }
    Ok(shared)
}

async fn store(daemon: &Arc<Daemon>, registry: &str, credentials: Vec<u8>) -> Result<(), Status> {
    let owner = daemon.clone();
    let control = ControlServer::new(Control::new(Arc::new(move || owner.member().ok())));
    // Forward these calls to the leader, like CLI calls.
    let mut cluster = ControlClient::new(forward::layer(daemon.clone()).layer(control));
    let kind = pb::ContentKind::Credential.into();
    let added = cluster.add_payload(pb::AddPayloadRequest { bytes: credentials.into() }).await?;
    let payload = added.into_inner().payload;
    let existing = cluster.list_contents(pb::ListContentsRequest { kind, ..Default::default() }).await?;
    let name = registry.to_owned();
    if existing.into_inner().contents.iter().any(|existing| existing.name == name) {
        let request = pb::UpdateContentRequest { kind, content: name, payload, ..Default::default() };
        cluster.update_content(request).await?;
    } else {
        let request = pb::CreateContentRequest { kind, name, payload, ..Default::default() };
        cluster.create_content(request).await?;
    }
    Ok(())
}
