//! Registry credentials. In order of precedence, they come from the request, `rswarm login`, Docker's `config.json`
//! and its credential helpers, or the cluster.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use super::login_file::LoginEncryption;
use super::{IoContext as _, RegistrySettings, Result, rejected_error};

/// How long a credential helper may take.
const HELPER_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a credential helper's output, in bytes.
const HELPER_OUTPUT_MAX: u64 = 64 << 10;
/// The maximum size of a configuration file, in bytes.
const CONFIG_FILE_BYTES_MAX: u64 = 4 << 20;

/// Credentials for a registry.
#[derive(Clone, PartialEq, Eq, Default)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum Credentials {
    /// No credentials.
    #[default]
    None,
    /// A username and a password.
    Basic { username: String, password: String },
    /// An identity token, which a token server exchanges for access tokens.
    Token(String),
}

impl Credentials {
    /// Parses the credentials that a cluster stores: an entry of Docker's `config.json`, with `username` and `password`,
    /// or with `identitytoken`.
    ///
    /// # Errors
    /// If the bytes are not such an entry. The error message never includes them.
    pub fn from_json(bytes: &[u8]) -> Result<Self> {
        let read = serde_json::from_slice(bytes).ok().and_then(|auth: AuthEntry| auth.credentials());
        match read {
            Some(credentials) => Ok(credentials),
            None => {
                rejected_error("cluster registry credentials", "expected a username and password, or a token")
            }
        }
    }

    /// Serializes the credentials in the format that [`Credentials::from_json`] parses.
    pub fn to_json(&self) -> Vec<u8> {
        let entry = match self {
            Self::None => serde_json::json!({}),
            Self::Basic { username, password } => {
                serde_json::json!({"username": username, "password": password})
            }
            Self::Token(token) => serde_json::json!({"identitytoken": token}),
        };
        entry.to_string().into_bytes()
    }
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Basic { .. } => "a password",
            Self::Token(_) => "a token",
        })
    }
}

/// The credentials for `registry`. An unusable file or credential helper is logged and skipped.
///
/// Blocks while a helper runs.
pub fn find(registries: &RegistrySettings, registry: &str) -> Credentials {
    find_all(registries, registry).into_iter().next().unwrap_or_default()
}

/// All credentials for `registry`, in the order to try them. If the request has credentials, only those are used.
///
/// Blocks while a helper runs.
pub fn find_all(registries: &RegistrySettings, registry: &str) -> Vec<Credentials> {
    if let Some((key, credentials)) = &registries.request_credentials
        && is_same_registry(key, registry)
    {
        return vec![credentials.clone()];
    }
    let stored_login = registries
        .login_file
        .as_deref()
        .and_then(|file| registries.login_encryption.read_logins(file).ok())
        .and_then(|bytes| serde_json::from_slice::<DockerConfig>(&bytes).ok())
        .and_then(|config| config.stored_credentials(registry));
    let docker = registries.docker_config_file.as_deref().map(DockerConfig::read).and_then(|config| {
        config
            .credential_helper(registry)
            .and_then(|helper| query_helper(&helper, helper_server_name(registry)))
            .or_else(|| config.stored_credentials(registry))
    });
    let shared = registries.cluster_credentials.iter().find(|(key, _)| is_same_registry(key, registry));
    let mut candidates = Vec::new();
    for credentials in stored_login.into_iter().chain(docker).chain(shared.map(|(_, found)| found.clone())) {
        if !candidates.contains(&credentials) {
            candidates.push(credentials);
        }
    }
    candidates
}

/// Stores a username and password for `registry` in `file`, which only its owner can read.
///
/// # Errors
/// On an I/O error, or if the file is not a credentials file.
pub fn save_credentials(
    file: &Path,
    encryption: &LoginEncryption,
    registry: &str,
    username: &str,
    password: &str,
) -> Result<()> {
    let auth = Some(STANDARD.encode(format!("{username}:{password}")));
    update_auth_file(file, encryption, |auths| {
        drop(auths.insert(registry.to_owned(), AuthEntry { auth, ..AuthEntry::default() }))
    })
}

/// Removes the credentials for `registry`. Returns whether there were any.
pub fn remove_credentials(file: &Path, encryption: &LoginEncryption, registry: &str) -> Result<bool> {
    let mut existed = false;
    update_auth_file(file, encryption, |auths| existed = auths.remove(registry).is_some())?;
    Ok(existed)
}

fn update_auth_file(
    file: &Path,
    encryption: &LoginEncryption,
    change: impl FnOnce(&mut BTreeMap<String, AuthEntry>),
) -> Result<()> {
    let mut config = match encryption.read_logins(file) {
        Ok(bytes) => match serde_json::from_slice::<DockerConfig>(&bytes) {
            Ok(config) => config,
            Err(error) => {
                return rejected_error(file.display().to_string(), format!("the file is corrupt: {error}"));
            }
        },
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => DockerConfig::default(),
        Err(error) => return Err(error).io_context(|| format!("read {}", file.display())),
    };
    change(&mut config.auths);
    let write = || encryption.write_logins(file, &serde_json::to_vec_pretty(&config)?);
    write().io_context(|| format!("write {}", file.display()))
}

/// The relevant parts of Docker's `config.json`.
#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct DockerConfig {
    auths: BTreeMap<String, AuthEntry>,
    #[serde(rename = "credsStore", skip_serializing)]
    store: String,
    #[serde(rename = "credHelpers", skip_serializing)]
    helpers: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize, Default, Clone)]
#[serde(default)]
struct AuthEntry {
    #[serde(skip_serializing_if = "Option::is_none")]
    auth: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    username: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    password: Option<String>,
    #[serde(rename = "identitytoken", skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

impl AuthEntry {
    fn credentials(&self) -> Option<Credentials> {
        if let Some(token) = self.token.as_ref().filter(|token| !token.is_empty()) {
            return Some(Credentials::Token(token.clone()));
        }
        match (&self.auth, &self.username, &self.password) {
            (Some(encoded), _, _) if !encoded.is_empty() => {
                let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
                let (username, password) = decoded.trim_end_matches('\0').split_once(':')?;
                Some(Credentials::Basic { username: username.into(), password: password.into() })
            }
            (_, Some(username), Some(password)) => {
                Some(Credentials::Basic { username: username.clone(), password: password.clone() })
            }
            _ => None,
        }
    }
}

impl DockerConfig {
    fn read(path: &Path) -> Self {
        let mut bytes = Vec::new();
        let read = std::fs::File::open(path)
            .and_then(|file| file.take(CONFIG_FILE_BYTES_MAX).read_to_end(&mut bytes));
        if read.is_err() {
            return Self::default();
        }
        serde_json::from_slice(&bytes).unwrap_or_else(|error| {
            tracing::warn!("{} is not a valid Docker config file: {error}", path.display());
            Self::default()
        })
    }

    /// The credentials for `registry` in the file's `auths` section. Credential helpers are not consulted.
    fn stored_credentials(&self, registry: &str) -> Option<Credentials> {
        self.auths.iter().find(|(key, _)| is_same_registry(key, registry))?.1.credentials()
    }

    /// The name of the helper for a registry's credentials.
    fn credential_helper(&self, registry: &str) -> Option<String> {
        let registry_helper =
            self.helpers.iter().find(|(key, _)| is_same_registry(key, registry)).map(|(_, helper)| helper);
        registry_helper.or(Some(&self.store)).filter(|name| !name.is_empty()).cloned()
    }
}

/// Whether a configuration key refers to `registry`. Docker stores Docker Hub credentials under a legacy address.
fn is_same_registry(key: &str, registry: &str) -> bool {
    let is_hub = |host: &str| matches!(host, "docker.io" | "index.docker.io" | "registry-1.docker.io");
    let key = key.trim_start_matches("https://").trim_start_matches("http://");
    let host = key.split('/').next().unwrap_or_default();
    host == registry || is_hub(registry) && is_hub(host)
}

/// The registry's name in the form that Docker credential helpers expect.
fn helper_server_name(registry: &str) -> &str {
    if registry == "docker.io" { "https://index.docker.io/v1/" } else { registry }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperOutput {
    username: String,
    secret: String,
}

fn query_helper(name: &str, server: &str) -> Option<Credentials> {
    let is_valid = name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
    if !is_valid {
        tracing::warn!("invalid credential helper name `{name}`");
        return None;
    }
    let program = format!("docker-credential-{name}");
    let server = server.to_owned();
    // Spawn the helper from a dedicated thread, like all other subprocesses.
    let thread = std::thread::spawn(move || run_helper(&program, &server).map_err(|error| (program, error)));
    let response = match thread.join() {
        Ok(Ok(response)) => response?,
        Ok(Err((program, error))) => {
            tracing::warn!("credential helper {program} failed: {error}");
            return None;
        }
        Err(_) => return None,
    };
    let HelperOutput { username, secret } = serde_json::from_slice(&response).ok()?;
    Some(match &*username {
        "<token>" => Credentials::Token(secret),
        _ => Credentials::Basic { username, password: secret },
    })
}

/// Runs a credential helper's `get` command and returns its output; `None` if it has no credentials for `server`.
fn run_helper(program: &str, server: &str) -> std::io::Result<Option<Vec<u8>>> {
    let mut child = Command::new(program)
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let stdin = child.stdin.take();
    let stdout = child.stdout.take();
    if let Some(mut stdin) = stdin {
        // A helper may exit without reading its input, so ignore write errors.
        let _ = stdin.write_all(server.as_bytes());
    }
    let reader = std::thread::spawn(move || {
        let mut bytes = Vec::new();
        stdout.map_or(Ok(0), |out| out.take(HELPER_OUTPUT_MAX).read_to_end(&mut bytes)).map(|_| bytes)
    });
    let deadline = Instant::now() + HELPER_TIMEOUT;
    let status = loop {
        match child.try_wait()? {
            Some(status) => break status,
            None if Instant::now() > deadline => {
                child.kill()?;
                child.wait()?;
                return Err(std::io::Error::new(std::io::ErrorKind::TimedOut, "timed out"));
            }
            None => std::thread::sleep(Duration::from_millis(5)),
        }
    };
    let response = reader.join().map_err(|_| std::io::Error::other("cannot read the helper's output"))??;
    Ok(status.success().then_some(response))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn basic(username: &str, password: &str) -> Option<Credentials> {
        Some(Credentials::Basic { username: username.into(), password: password.into() })
    }

    #[test]
    fn credentials_are_found_by_host() {
        let config: DockerConfig = serde_json::from_str(
            r#"{"auths": {"https://index.docker.io/v1/": {"auth": "dXNlcjpwYXNzOndvcmQ="},
                "lan:5000": {"username": "u", "password": "p"}, "azure": {"auth": "eDp5", "identitytoken": "t"},
                "empty": {}}, "credsStore": "x", "credHelpers": {"gcr.io": "gcloud"}}"#,
        )
        .unwrap();
        assert_eq!(config.stored_credentials("docker.io"), basic("user", "pass:word"));
        assert_eq!(config.stored_credentials("lan:5000"), basic("u", "p"));
        assert_eq!(config.stored_credentials("azure"), Some(Credentials::Token("t".into())));
        for registry in ["empty", "lan", "elsewhere"] {
            assert_eq!(config.stored_credentials(registry), None);
        }
        assert_eq!(config.credential_helper("gcr.io").as_deref(), Some("gcloud"));
        assert_eq!(config.credential_helper("lan:5000").as_deref(), Some("x"));
    }

    #[test]
    fn a_login_is_stored_with_private_permissions_and_can_be_removed() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("logins.json");
        let registries = RegistrySettings { login_file: Some(file.clone()), ..RegistrySettings::default() };
        save_credentials(&file, &registries.login_encryption, "lan:5000", "u", "p:q").unwrap();
        assert_eq!(Some(find(&registries, "lan:5000")), basic("u", "p:q"));
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(remove_credentials(&file, &registries.login_encryption, "lan:5000").unwrap());
        assert!(!remove_credentials(&file, &registries.login_encryption, "lan:5000").unwrap());
        assert_eq!(find(&registries, "lan:5000"), Credentials::None);
    }

    #[test]
    fn a_node_without_a_login_uses_the_cluster_credentials() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("logins.json");
        let registries = RegistrySettings { login_file: Some(file.clone()), ..RegistrySettings::default() };
        let shared = basic("team", "p:q").unwrap();
        let registries = registries.with_cluster_credentials("lan:5000", shared.clone());
        let registries = registries.with_cluster_credentials("docker.io", Credentials::Token("t".into()));
        assert_eq!(find(&registries, "lan:5000"), shared);
        assert_eq!(find(&registries, "index.docker.io"), Credentials::Token("t".into()));
        assert_eq!(find(&registries, "lan"), Credentials::None);
        save_credentials(&file, &registries.login_encryption, "lan:5000", "own", "password").unwrap();
        assert_eq!(Some(find(&registries, "lan:5000")), basic("own", "password"));
        let given = registries.with_request_credentials("lan:5000", Credentials::Token("g".into()));
        assert_eq!(find(&given, "lan:5000"), Credentials::Token("g".into()));
        assert_eq!(find(&given, "docker.io"), Credentials::Token("t".into()));
    }

    #[test]
    fn credentials_are_stored_as_in_dockers_configuration() {
        for (credentials, text) in [
            (basic("u", "p\"q").unwrap(), r#"{"password":"p\"q","username":"u"}"#),
            (Credentials::Token("t".into()), r#"{"identitytoken":"t"}"#),
        ] {
            assert_eq!(String::from_utf8(credentials.to_json()).unwrap(), text);
            assert_eq!(Credentials::from_json(text.as_bytes()).unwrap(), credentials);
        }
        for bad in ["", "{}", "hunter2", r#"{"username":"hunter2"}"#] {
            let error = Credentials::from_json(bad.as_bytes()).unwrap_err().to_string();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn secrets_are_redacted() {
        assert!(!format!("{:?}", basic("u", "hunter2")).contains("hunter2"));
    }
}
