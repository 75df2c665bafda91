//! Registry credentials stored in the cluster, so that nodes can pull without a local login. They are named after the
//! registry host.

use super::list;
use crate::{Client, IntoMessage, pb};
use anyhow::Result;
use rswarm_control::model::FileObjectKind;
use serde_json::json;

const KIND: FileObjectKind = FileObjectKind::Credential;

/// The registries for which the cluster has credentials.
pub async fn list_registries(client: &mut Client) -> Result<Vec<String>> {
    let mut names: Vec<String> =
        list(client, KIND, &[], false).await?.into_iter().map(|(credential, _)| credential.name).collect();
    names.sort();
    Ok(names)
}

/// Stores a username and password in the cluster, replacing any existing ones.
pub async fn store(client: &mut Client, registry: &str, username: &str, password: &str) -> Result<()> {
    let credentials = json!({ "username": username, "password": password }).to_string();
    let payload = client.add_payload(credentials.into()).await?;
    Ok(client.store_credentials(registry, &payload, &crate::change_author()).await?)
}

/// Removes the credentials for a registry from the cluster. Returns whether there were any.
pub async fn remove(client: &mut Client, registry: &str) -> Result<bool> {
    let known = list_registries(client).await?.iter().any(|known| known == registry);
    if known {
        let kind = pb::FileObjectKind::from(KIND).into();
        let file_object = registry.to_owned();
        let request = pb::RemoveFileObjectRequest { kind, file_object };
        client.control.remove_file_object(request).await.into_message()?;
    }
    Ok(known)
}
