//! The credentials that `rswarm auth login` stores for a context, and the renewal of their certificates.

use super::contexts::config_directory;
use super::docker;
use super::managers::KnownManagers;
use crate::output::units::{format_time_ago, now_ms};
use crate::{Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_client::Connection;
use rswarm_client::tls::{ApiAddress, ClientCertificate};
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Timeout for renewing the login certificate. It is short so that commands stay usable without a leader.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
const RENEWAL_POLL_INTERVAL: Duration = Duration::from_secs(20);

/// The contents of `~/.config/rswarm/credentials/CONTEXT.json`.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Credentials {
    pub ca_hash: String,
    pub ca_pem: String,
    pub secret: Secret,
    #[serde(default)]
    pub managers: KnownManagers,
}

#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Secret {
    Token { token: String, namespace: Option<String> },
    Certificate { cert_pem: String, key_pem: String, expires_at_ms: u64, renew_at_ms: Option<u64> },
}

impl Credentials {
    pub fn from_certificate(ca_hash: String, key_pem: String, issued: pb::UserCertificate) -> Self {
        let pb::UserCertificate { cert_pem, ca_pem, expires_at_ms, renewable_until_ms, .. } = issued;
        // Renew after 1/48 of the certificate's lifetime: an expired certificate cannot be renewed, and hours may pass
        // before the user's next command.
        let renew_at_ms = now_ms() + expires_at_ms.saturating_sub(now_ms()) / 48;
        let renew_at_ms = (expires_at_ms < renewable_until_ms).then_some(renew_at_ms);
        Self {
            ca_hash,
            ca_pem,
            secret: Secret::Certificate { cert_pem, key_pem, expires_at_ms, renew_at_ms },
            managers: KnownManagers::default(),
        }
    }

    pub fn load(context: &str) -> Result<Option<Self>> {
        let path = path(context)?;
        let unreadable = || format!("cannot read the credentials in {}", path.display());
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            // Discard the JSON parse error, because it may quote the secret.
            read => serde_json::from_slice::<Option<Self>>(&read.with_context(unreadable)?)
                .ok()
                .with_context(unreadable),
        }
    }

    pub fn save(&self, context: &str) -> Result<()> {
        write_private(&path(context)?, &serde_json::to_string_pretty(self)?)
    }

    /// Deletes a context's credentials, if it has any, and its Docker context.
    pub fn remove(context: &str) -> Result<()> {
        let path = path(context)?;
        if path.exists() {
            docker::remove_login(context)?;
            fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
        }
        Ok(())
    }

    /// Replaces a context's credentials with a file that records the logout.
    pub fn log_out(context: &str) -> Result<()> {
        Self::remove(context)?;
        write_private(&path(context)?, "null")
    }

    /// Whether a context has credentials, or had them until a logout.
    pub fn has_file(context: &str) -> bool {
        path(context).is_ok_and(|path| path.exists())
    }

    pub async fn connect(&self, address: &ApiAddress) -> Result<Connection> {
        match &self.secret {
            Secret::Token { token, namespace } => {
                let connection = address.connect(&self.ca_hash, None).await?.with_token(token)?;
                Ok(namespace.iter().try_fold(connection, |it, namespace| it.with_namespace(namespace))?)
            }
            Secret::Certificate { expires_at_ms, .. } if *expires_at_ms <= now_ms() => {
                let ago = format_time_ago(*expires_at_ms, now_ms()).to_lowercase();
                Err(Failure::general(format!("your login to {address} expired {ago}"))
                    .with_help(
                        "run `rswarm auth login` again, with --oidc or a token from `rswarm user reset`",
                    )
                    .into())
            }
            Secret::Certificate { cert_pem, key_pem, .. } => {
                Ok(address.connect(&self.ca_hash, Some(ClientCertificate { cert_pem, key_pem })).await?)
            }
        }
    }

    /// Keeps the certificate renewed while the command runs, and the known managers current.
    pub async fn maintain(mut self, address: &ApiAddress, context: String, connection: &Connection) {
        // Ignore failures: the credentials are still valid, and the background task or a later command retries.
        let _ = self.renew_if_due(address, &context, connection).await;
        let _ = self.refresh_managers_if_due(&context, connection).await;
        let address = address.clone();
        let renewed = connection.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(RENEWAL_POLL_INTERVAL).await;
                let _ = self.renew_if_due(&address, &context, &renewed).await;
            }
        });
    }

    async fn refresh_managers_if_due(&mut self, context: &str, connection: &Connection) -> Result<()> {
        if !self.managers.is_outdated() {
            return Ok(());
        }
        self.managers.refresh(connection).await;
        // Another command may have renewed or replaced the login meanwhile.
        match Self::load(context)? {
            Some(stored) if stored.secret == self.secret => self.save(context),
            _ => Ok(()),
        }
    }

    /// Renews the login certificate if it is due. The private key is reused, so concurrent commands and the Docker CLI
    /// always read a matching key and certificate.
    async fn renew_if_due(
        &mut self,
        address: &ApiAddress,
        context: &str,
        connection: &Connection,
    ) -> Result<()> {
        let key_pem = match &self.secret {
            Secret::Certificate { key_pem, renew_at_ms: Some(at_ms), .. } if *at_ms <= now_ms() => key_pem,
            _ => return Ok(()),
        };
        let mut login = connection.client(None).login;
        let request = pb::RenewLoginRequest { csr_pem: create_csr(key_pem)? };
        let issued =
            tokio::time::timeout(RENEWAL_TIMEOUT, login.renew_login(request)).await?.into_message()?;
        let renewed = Self::from_certificate(self.ca_hash.clone(), key_pem.clone(), issued);
        connection.switch_to(&renewed.connect(address).await?);
        *self = Self { managers: self.managers.clone(), ..renewed };
        // Save the renewed certificate only if the user has not logged out or logged in again since this command
        // started.
        if Self::load(context)?.is_some_and(|stored| stored.key_pem() == self.key_pem()) {
            self.save(context)?;
            docker::update_login(context, self)?;
        }
        Ok(())
    }

    pub fn key_pem(&self) -> Option<&str> {
        match &self.secret {
            Secret::Certificate { key_pem, .. } => Some(key_pem),
            Secret::Token { .. } => None,
        }
    }
}

/// A certificate signing request. The manager uses only its public key.
pub(crate) fn create_csr(key_pem: &str) -> Result<String> {
    Ok(rcgen::CertificateParams::default().serialize_request(&rcgen::KeyPair::from_pem(key_pem)?)?.pem()?)
}

/// Atomically writes a file that only the current user can read.
pub(super) fn write_private(path: &Path, text: &str) -> Result<()> {
    let write = || -> io::Result<()> {
        let directory = path.parent().unwrap_or(path);
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        // `NamedTempFile` creates the file with mode 0600.
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        Ok(file.persist(path).map(drop)?)
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

fn path(context: &str) -> Result<PathBuf> {
    docker::validate_name(context)?;
    Ok(config_directory()?.join(format!("credentials/{context}.json")))
}
