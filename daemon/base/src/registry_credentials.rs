//! Registry credentials that the cluster stores for all nodes. A manager reads them from the state; other nodes
//! receive them with the tasks that need them.

use rswarm_containers::image::{Credentials, RegistrySettings};
use rswarm_control::model::{DEFAULT_NAMESPACE, FileObjectKind, qualify};
use rswarm_control::state::State;
use std::sync::Arc;

/// The registry settings, plus the credentials for `registry` that are encoded in `bytes`.
pub fn with_encoded_credentials(
    registries: &Arc<RegistrySettings>,
    registry: &str,
    bytes: &[u8],
) -> Arc<RegistrySettings> {
    match Credentials::from_json(bytes) {
        Ok(credentials) => Arc::new(registries.with_cluster_credentials(registry, credentials)),
        Err(error) => {
            // Continue without credentials, because the image may be public.
            tracing::warn!(registry, %error, "cannot parse the cluster's registry credentials");
            registries.clone()
        }
    }
}

/// Returns the registry settings to use for a namespace's private images, without this machine's own logins. With
/// `None`, the settings are unchanged.
pub fn for_namespace(registries: &Arc<RegistrySettings>, namespace: Option<&str>) -> Arc<RegistrySettings> {
    match namespace {
        Some(_) => Arc::new(RegistrySettings {
            login_file: None,
            docker_config_file: None,
            ..(**registries).clone()
        }),
        None => registries.clone(),
    }
}

/// The [settings for a namespace](for_namespace), plus its stored credentials for `registry`, if any.
pub fn with_stored_credentials(
    registries: &Arc<RegistrySettings>,
    registry: &str,
    state: &State,
    namespace: Option<&str>,
) -> Arc<RegistrySettings> {
    let registries = &for_namespace(registries, namespace);
    let name = qualify(namespace.unwrap_or(DEFAULT_NAMESPACE), registry);
    let stored = state.file_object_by_name(FileObjectKind::Credential, &name);
    match stored.and_then(|file_object| state.payload(file_object.current_version().1.payload)) {
        Some(payload) => with_encoded_credentials(registries, registry, &payload.bytes.0),
        None => registries.clone(),
    }
}
