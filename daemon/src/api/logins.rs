//! Registry logins. A cluster admin's credentials stay on this machine unless they are shared, while other users'
//! credentials are stored in their namespace. The daemon sends credentials directly to the leader, so that no call ever
//! returns a password.

use super::local_access::LocalCall;
use anyhow::{Context as _, Result};
use hyper_util::rt::TokioIo;
use rswarm_base::background::spawn_blocking;
use rswarm_containers::image::{Credentials, normalize_host};
use rswarm_control::model::{DEFAULT_NAMESPACE, Identity, qualify};
use rswarm_control::rules::access::Action;
use rswarm_control::rules::images::registry_host;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::control_client::ControlClient;
use std::collections::BTreeSet;
use tonic::Code;
use tonic::transport::Endpoint;

const CREDENTIAL_KIND: i32 = pb::FileObjectKind::Credential as i32;

/// Stores credentials after the registry has accepted them.
pub(super) async fn login(call: &LocalCall, request: pb::LoginRequest) -> Result<pb::LoginResponse> {
    let pb::LoginRequest { registry, username, password } = request;
    let registries = &call.host().registries;
    let Some(namespace) = call.image_namespace(Action::WriteFileObject)? else {
        let registry = registries.login(&registry, &username, &password).await?;
        call.audit("registry.login", None, &registry, "");
        return Ok(pb::LoginResponse { registry });
    };
    let registry = normalize_host(&registry)?;
    if let Some(state) = call.state_for_check("log in to registries")? {
        rswarm_control::admission::image_access::check_registry_login_allowed(&state, namespace, &registry)
            .map_err(super::control::rejected)?;
    }
    registries.verify_login(&registry, &username, &password).await?;
    let credentials = serde_json::json!({ "username": username, "password": password });
    store_in_cluster(call, qualify(namespace, &registry), credentials.to_string().into()).await?;
    Ok(pb::LoginResponse { registry })
}

/// Removes stored credentials.
pub(super) async fn logout(call: &LocalCall, request: pb::LogoutRequest) -> Result<pb::LogoutResponse> {
    let Some(namespace) = call.image_namespace(Action::WriteFileObject)? else {
        let registries = call.host().registries.clone();
        let (registry, known) = spawn_blocking(move || registries.logout(&request.registry)).await??;
        call.audit("registry.logout", None, &registry, "");
        return Ok(pb::LogoutResponse { registry, known });
    };
    call.state_for_check("log out of registries")?;
    let registry = normalize_host(&request.registry)?;
    let request =
        pb::RemoveFileObjectRequest { kind: CREDENTIAL_KIND, file_object: qualify(namespace, &registry) };
    let known = match control_client(call).remove_file_object(request).await {
        Err(status) if status.code() == Code::NotFound => false,
        removed => removed.map(|_| true)?,
    };
    Ok(pb::LogoutResponse { registry, known })
}

/// Stores this machine's credentials for the registries of these images in the cluster. Returns the registries that
/// had credentials.
pub(super) async fn share_credentials(call: &LocalCall, images: &[String]) -> Result<Vec<String>> {
    let mut shared = Vec::new();
    // Only cluster admins have local credentials to share. Other users' logins are already stored in the cluster.
    if !call.caller.is_cluster_admin() {
        return Ok(shared);
    }
    let namespace = call.image_namespace(Action::WriteFileObject)?.unwrap_or(DEFAULT_NAMESPACE);
    let registries: BTreeSet<String> = images.iter().map(|image| registry_host(image).to_owned()).collect();
    for registry in registries {
        let settings = call.host().registries.clone();
        let host = registry.clone();
        // Use a blocking thread, because reading the login may run a credential helper.
        let Some(credentials) = spawn_blocking(move || settings.stored_login(&host)).await? else { continue };
        let name = qualify(namespace, &registry);
        // Every node pulls with the cluster's login, and this machine's may have expired.
        if is_stored(call, &name).await? {
            let login = Credentials::from_json(&credentials)?;
            call.host().registries.verify_credentials(&registry, login).await.with_context(|| {
                format!("the cluster keeps its login for {registry}, because this node's does not work")
            })?;
        }
        store_in_cluster(call, name, credentials).await?;
        shared.push(registry);
    }
    Ok(shared)
}

async fn is_stored(call: &LocalCall, name: &str) -> Result<bool> {
    let request = pb::ListFileObjectsRequest { kind: CREDENTIAL_KIND, ..Default::default() };
    let logins = control_client(call).list_file_objects(request).await?.into_inner().file_objects;
    Ok(logins.iter().any(|login| login.name == name))
}

async fn store_in_cluster(call: &LocalCall, name: String, credentials: Vec<u8>) -> Result<()> {
    let mut cluster = control_client(call);
    let kind = CREDENTIAL_KIND;
    let added = cluster.add_payload(pb::AddPayloadRequest { bytes: credentials.into() }).await?;
    let payload = added.into_inner().payload;
    if is_stored(call, &name).await? {
        let request = pb::UpdateFileObjectRequest { kind, file_object: name, payload, ..Default::default() };
        cluster.update_file_object(request).await?;
    } else {
        let request = pb::CreateFileObjectRequest { kind, name, payload, ..Default::default() };
        cluster.create_file_object(request).await?;
    }
    Ok(())
}

/// A control API client that acts as the caller, but without a home namespace, so that it takes fully qualified names.
fn control_client(call: &LocalCall) -> ControlClient {
    let identity = Identity { home_namespace: String::new(), ..call.caller.identity.clone() };
    let connector = call.daemon.connector.clone();
    let connect =
        tower::service_fn(move |_| std::future::ready(connector.connect(identity.clone()).map(TokioIo::new)));
    ControlClient::new(Endpoint::from_static("http://rswarm.local").connect_with_connector_lazy(connect))
}
