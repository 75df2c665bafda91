//! The settings of registries: their mirrors, certificates and credentials.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;

use super::credentials::{self, Credentials};
use super::endpoint::{Endpoint, cidr_contains, strip_port};
use super::lookup::UnresponsiveHosts;
use super::registry::{RepositoryClient, RequestError};
use super::{Error, Reference, Result};

/// A request is aborted if the registry sends nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The settings of all registries.
#[derive(Clone, Debug)]
pub struct RegistrySettings {
    /// Hosts (with the port, if not the default) and CIDR ranges that are accessed over plain HTTP. `localhost` and
    /// 127.0.0.0/8 also use plain HTTP, unless `ca_files` has a certificate for them.
    pub insecure_hosts: Vec<String>,
    /// Hosts that are always accessed over TLS, whatever their address.
    pub tls_only_hosts: BTreeSet<String>,
    /// For each registry, the mirrors to try first, in order: `docker.io` → `["mirror.lan:5000"]`.
    pub mirrors: BTreeMap<String, Vec<String>>,
    /// Per-host CA certificates (PEM), in addition to the system's trust store.
    pub ca_files: BTreeMap<String, PathBuf>,
    /// The file in which `rswarm login` stores credentials, if any.
    pub login_file: Option<PathBuf>,
    /// The encryption applied to `login_file`.
    pub login_encryption: super::login_file::LoginEncryption,
    /// Docker's `config.json` to read credentials from, if any.
    pub docker_config_file: Option<PathBuf>,
    /// The cluster's credentials, by registry. They are used where this machine has none of its own.
    pub cluster_credentials: BTreeMap<String, Credentials>,
    /// Credentials that came with a request, and their registry. They are used before all others.
    pub request_credentials: Option<(String, Credentials)>,
    /// The idle timeout for a registry's response.
    pub idle_timeout: Duration,
    /// Registries that are temporarily skipped because they were slow to fail.
    pub unresponsive_hosts: UnresponsiveHosts,
}

impl Default for RegistrySettings {
    fn default() -> Self {
        Self {
            insecure_hosts: Vec::new(),
            tls_only_hosts: BTreeSet::new(),
            mirrors: BTreeMap::new(),
            ca_files: BTreeMap::new(),
            login_file: None,
            login_encryption: Default::default(),
            docker_config_file: None,
            cluster_credentials: BTreeMap::new(),
            request_credentials: None,
            idle_timeout: IDLE_TIMEOUT,
            unresponsive_hosts: UnresponsiveHosts::default(),
        }
    }
}

impl RegistrySettings {
    /// Creates default settings that read credentials from `$DOCKER_CONFIG/config.json` or `~/.docker/config.json`.
    pub fn from_environment() -> Self {
        let directory = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from);
        // Fall back to `/root`, because service managers do not set `HOME` for services that run as root.
        let root = || rustix::process::geteuid().is_root().then(|| PathBuf::from("/root"));
        let home = || std::env::var_os("HOME").map(PathBuf::from).or_else(root);
        let directory = directory.or_else(|| Some(home()?.join(".docker")));
        let credentials = directory.map(|directory| directory.join("config.json"));
        Self { docker_config_file: credentials, ..Self::default() }
    }

    /// The same settings with the cluster's credentials for a registry.
    #[must_use]
    pub fn with_cluster_credentials(&self, registry: &str, credentials: Credentials) -> Self {
        let mut registries = self.clone();
        registries.cluster_credentials.insert(registry.to_owned(), credentials);
        registries
    }

    /// The same settings with the credentials that came with a request.
    #[must_use]
    pub fn with_request_credentials(&self, registry: &str, credentials: Credentials) -> Self {
        Self { request_credentials: Some((registry.to_owned(), credentials)), ..self.clone() }
    }

    /// Verifies the credentials with `registry` (empty for Docker Hub), and stores them if they are accepted.
    /// Returns the registry's name.
    ///
    /// # Errors
    /// [`Error::Login`] with the registry's message, or an error if the credentials cannot be stored.
    pub async fn login(&self, registry: &str, username: &str, password: &str) -> Result<String> {
        let host = self.verify_login(registry, username, password).await?;
        let Some(file) = &self.login_file else {
            return Err(registry_error(&host, "no credentials file is configured"));
        };
        credentials::save_credentials(file, &self.login_encryption, &host, username, password)?;
        Ok(host)
    }

    /// Like [`RegistrySettings::login`], but stores nothing.
    pub async fn verify_login(&self, registry: &str, username: &str, password: &str) -> Result<String> {
        let host = normalize_host(registry)?;
        if username.is_empty() || password.is_empty() || username.contains(':') {
            return Err(registry_error(&host, "a username (without `:`) and a password are required"));
        }
        let login = Credentials::Basic { username: username.into(), password: password.into() };
        self.verify_credentials(&host, login).await?;
        Ok(host)
    }

    /// Asks a registry whether it accepts credentials.
    ///
    /// # Errors
    /// If it denies them, or does not answer.
    pub async fn verify_credentials(&self, host: &str, login: Credentials) -> Result<()> {
        let remote = RepositoryClient::new(host, "", "", self, vec![login])?;
        remote.ping().await.map_err(|error| match error {
            RequestError::Denied { error_message, .. } => {
                registry_error(host, &format!("registry error: {error_message}"))
            }
            other => registry_error(host, &other.to_string()),
        })?;
        Ok(())
    }

    /// Removes the credentials of [`RegistrySettings::login`]. Returns the registry's name, and whether there were
    /// any.
    ///
    /// # Errors
    /// If `registry` is not a hostname, or on an I/O error.
    pub fn logout(&self, registry: &str) -> Result<(String, bool)> {
        let host = normalize_host(registry)?;
        let existed = self
            .login_file
            .as_deref()
            .map_or(Ok(false), |file| credentials::remove_credentials(file, &self.login_encryption, &host))?;
        Ok((host, existed))
    }

    /// The credentials for `registry` in the form in which the cluster stores them, if there are any. Blocks while a
    /// credential helper runs.
    pub fn stored_login(&self, registry: &str) -> Option<Vec<u8>> {
        let auth_json = match credentials::find(self, registry) {
            Credentials::None => return None,
            Credentials::Basic { username, password } => {
                json!({ "username": username, "password": password })
            }
            Credentials::Token(token) => json!({ "identitytoken": token }),
        };
        Some(auth_json.to_string().into_bytes())
    }

    /// Adds a registry that is accessed over plain HTTP: a host, a URL or a CIDR range.
    pub fn add_plain_http(&mut self, registry: &str) {
        // Keep the text unchanged if it does not parse as an endpoint, which is the case for a CIDR range.
        let host = Endpoint::parse(registry).map_or_else(|_| registry.to_owned(), |endpoint| endpoint.host);
        self.insecure_hosts.push(host);
    }

    /// Adds a mirror, which is tried after the existing mirrors of `registry`. If it is a URL, its scheme decides
    /// whether TLS is used.
    ///
    /// # Errors
    /// If it is neither a host nor a URL without a path.
    pub fn add_mirror(&mut self, registry: &str, mirror: &str) -> Result<()> {
        let Endpoint { host, tls } = Endpoint::parse(mirror)?;
        match tls {
            Some(true) => {
                self.tls_only_hosts.insert(host.clone());
            }
            Some(false) => self.insecure_hosts.push(host.clone()),
            None => {}
        }
        self.mirrors.entry(registry.to_owned()).or_default().push(host);
        Ok(())
    }

    /// The hosts to try for a registry's images, in order: its mirrors, then the registry itself.
    pub(super) fn candidate_hosts(&self, registry: &str) -> Vec<String> {
        let mut hosts = self.mirrors.get(registry).cloned().unwrap_or_default();
        hosts.push(registry.to_owned());
        hosts
    }

    /// Whether `host[:port]` is accessed over plain HTTP.
    pub(super) fn is_insecure(&self, registry: &str) -> bool {
        if self.ca_files.contains_key(registry) || self.tls_only_hosts.contains(registry) {
            return false;
        }
        let host = strip_port(registry);
        let ip: Option<IpAddr> = host.parse().ok();
        let is_listed = |entry: &String| entry == registry || ip.is_some_and(|ip| cidr_contains(entry, ip));
        host == "localhost"
            || ip.is_some_and(|ip| ip.is_loopback())
            || self.insecure_hosts.iter().any(is_listed)
    }
}

fn registry_error(registry: &str, reason: &str) -> Error {
    Error::Login { registry: registry.to_owned(), why: reason.to_owned() }
}

/// The host of a registry, which users may write with `https://` or as Docker Hub's legacy address.
pub fn normalize_host(registry: &str) -> Result<String> {
    let host = registry.trim_start_matches("https://").trim_start_matches("http://");
    let host = host.split('/').next().unwrap_or_default();
    if matches!(host, "" | "docker.io" | "index.docker.io" | "registry-1.docker.io") {
        return Ok("docker.io".into());
    }
    // Parse the host as part of an image name, so that the stored credentials match the registry of image references. A
    // bare `localhost` also counts as a host.
    let reference: Reference = format!("{host}/x").parse()?;
    if reference.registry() == host {
        Ok(host.to_owned())
    } else {
        Err(registry_error(host, "expected a hostname with a dot or a port"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_can_be_serialized_for_the_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("logins.json");
        credentials::save_credentials(&file, &Default::default(), "lan:5000", "u", "p").unwrap();
        let registries = RegistrySettings { login_file: Some(file), ..RegistrySettings::default() };
        let form: serde_json::Value =
            serde_json::from_slice(&registries.stored_login("lan:5000").unwrap()).unwrap();
        assert_eq!(form, json!({ "username": "u", "password": "p" }));
        assert_eq!(registries.stored_login("elsewhere:5000"), None);
    }

    #[test]
    fn plain_http_is_used_for_loopback_and_insecure_registries() {
        let mut registries = RegistrySettings {
            ca_files: [("localhost:5443".to_owned(), "/ca.pem".into())].into(),
            ..RegistrySettings::default()
        };
        for describe_error in ["lan:5000", "http://old.lan/", "10.0.0.0/8"] {
            registries.add_plain_http(describe_error);
        }
        for (registry, insecure) in [
            ("localhost:5000", true),
            ("localhost:5443", false),
            ("127.0.0.1", true),
            ("127.9.9.9:80", true),
            ("[::1]:5000", true),
            ("lan:5000", true),
            ("old.lan", true),
            ("[::1]", true),
            ("10.1.2.3:5000", true),
            ("11.1.2.3:5000", false),
            ("lan", false),
            ("docker.io", false),
            ("localhost.example.com", false),
            ("127.0.0.1.example.com:5000", false),
        ] {
            assert_eq!(registries.is_insecure(registry), insecure, "{registry}");
        }
    }

    #[test]
    fn the_scheme_of_a_mirror_url_is_honored() {
        let mut registries = RegistrySettings::default();
        for mirror in ["https://mirror.lan/", "http://old.lan:5000", "https://127.0.0.1:5443", "plain.lan"] {
            registries.add_mirror("docker.io", mirror).unwrap();
        }
        let hosts = registries.candidate_hosts("docker.io");
        assert_eq!(hosts, ["mirror.lan", "old.lan:5000", "127.0.0.1:5443", "plain.lan", "docker.io"]);
        let insecure: Vec<bool> = hosts.iter().map(|host| registries.is_insecure(host)).collect();
        assert_eq!(insecure, [false, true, false, false, false]);
        assert!(registries.add_mirror("docker.io", "https://mirror.lan/hub").is_err());
    }
}
