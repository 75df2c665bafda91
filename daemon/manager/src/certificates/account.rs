//! The cluster's ACME account: one for each CA, kept in a secret.

use super::https::HttpsClient;
use super::{OrderManager, secret_with_label};
use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use instant_acme::{Account, AccountCredentials, ExternalAccountKey, NewAccount};
use rswarm_control::model::{Acme, FileObject, FileObjectKind, Labels};
use rswarm_control::report::interpreted_secrets::ACME_ACCOUNT_LABEL;
use rswarm_control::state::State;
use std::sync::Arc;

/// The labels that hold the contact address registered with the CA, and the external account binding (EAB) key ID.
const EMAIL_LABEL: &str = "rswarm.acme.email";
const EAB_LABEL: &str = "rswarm.acme.eab-kid";

/// The account could not be registered.
#[derive(Debug, thiserror::Error)]
#[error("ACME account registration failed")]
pub(super) struct RegistrationFailed;

/// An account that is registered but not yet stored. Retained so that a failed write does not cause a second
/// registration.
pub(super) struct UnstoredAccount {
    acme: Acme,
    credentials: Vec<u8>,
}

impl OrderManager {
    /// Returns the cluster's account at a CA, registering one if needed. `lost` is the ID of an account that the CA no
    /// longer recognizes, and that must be replaced.
    pub(super) async fn get_or_register_account(
        &self,
        acme: &Acme,
        https: &HttpsClient,
        lost: Option<&str>,
    ) -> Result<Account> {
        let mut unstored = self.account.lock().await;
        let state = self.cluster.state();
        let secret = secret_with_label(&state, ACME_ACCOUNT_LABEL, &acme.server);
        let is_bound = |it: &&Arc<FileObject>| {
            acme.eab_kid.is_empty() || it.labels.get(EAB_LABEL) == Some(&acme.eab_kid)
        };
        if let Some(secret) = secret.filter(is_bound) {
            let stored = state
                .payload(secret.current_version().1.payload)
                .context("the stored ACME account is missing")?;
            let account = load_account(&stored.bytes.0, https).await?;
            if lost != Some(account.id()) {
                return Ok(account);
            }
        }
        let credentials = match unstored.take().filter(|unstored| unstored.acme == *acme) {
            Some(unstored) => unstored.credentials,
            None => register(&state, acme, https).await.context(RegistrationFailed)?,
        };
        *unstored = Some(UnstoredAccount { acme: acme.clone(), credentials: credentials.clone() });
        let mut labels = Labels::from([
            (ACME_ACCOUNT_LABEL.into(), acme.server.clone()),
            (EMAIL_LABEL.into(), acme.email.clone()),
        ]);
        labels.extend((!acme.eab_kid.is_empty()).then(|| (EAB_LABEL.into(), acme.eab_kid.clone())));
        self.store_secret(secret, "acme-account", labels, credentials.clone()).await?;
        *unstored = None;
        load_account(&credentials, https).await
    }

    /// Sends a changed contact address to the CA.
    pub(super) async fn update_contact(&self, acme: &Acme) -> Result<()> {
        let state = self.cluster.state();
        let secret = secret_with_label(&state, ACME_ACCOUNT_LABEL, &acme.server);
        let Some(secret) = secret.filter(|it| it.labels.get(EMAIL_LABEL) != Some(&acme.email)) else {
            return Ok(());
        };
        let stored = state
            .payload(secret.current_version().1.payload)
            .context("the stored ACME account is missing")?;
        let account = load_account(&stored.bytes.0, &HttpsClient::new()?).await?;
        account.update_contacts(&[&format!("mailto:{}", acme.email)]).await?;
        let mut labels = secret.labels.clone();
        labels.insert(EMAIL_LABEL.into(), acme.email.clone());
        self.store_secret(Some(secret), "", labels, stored.bytes.0.to_vec()).await.map(drop)
    }
}

async fn load_account(credentials: &[u8], https: &HttpsClient) -> Result<Account> {
    let credentials: AccountCredentials =
        serde_json::from_slice(credentials).context("the stored ACME account is corrupt")?;
    let builder = Account::builder_with_http(Box::new(https.clone()));
    builder.from_credentials(credentials).await.context("cannot reach the CA")
}

async fn register(state: &State, acme: &Acme, https: &HttpsClient) -> Result<Vec<u8>> {
    let binding = (!acme.eab_kid.is_empty()).then(|| external_account_key(state, acme)).transpose()?;
    let contact = format!("mailto:{}", acme.email);
    let new = NewAccount { contact: &[&contact], terms_of_service_agreed: true, only_return_existing: false };
    let builder = Account::builder_with_http(Box::new(https.clone()));
    let (_, credentials) = builder.create(&new, acme.server.clone(), binding.as_ref()).await?;
    Ok(serde_json::to_vec(&credentials)?)
}

/// The external account binding (EAB) key.
fn external_account_key(state: &State, acme: &Acme) -> Result<ExternalAccountKey> {
    let name = &acme.eab_secret;
    let secret = state.file_object_by_name(FileObjectKind::Secret, name);
    let text = secret
        .and_then(|it| super::payload_text(state, it.current_version().1.payload))
        .with_context(|| format!("no such secret: {name}"))?;
    let key = decode_external_account_key(&text)
        .with_context(|| format!("secret {name} is not a base64-encoded HMAC key"))?;
    Ok(ExternalAccountKey::new(acme.eab_kid.clone(), &key))
}

/// Decodes an external account binding key from base64url or standard base64, with or without padding.
pub(crate) fn decode_external_account_key(text: &str) -> Option<Vec<u8>> {
    let text = text.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
    URL_SAFE_NO_PAD.decode(text).ok().filter(|key| !key.is_empty())
}
