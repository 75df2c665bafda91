//! Credentials for registries: first those that came with a request, then those of `rswarm login`, those in Docker's
//! `config.json` and its helpers, and at last those that the cluster keeps for all nodes.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use super::{Doing as _, Registries, Result, refused};

/// How long a credential helper may take.
const HELPER_TIMEOUT: Duration = Duration::from_secs(10);
/// How much is read of a helper's answer, in bytes.
const HELPER_ANSWER_MAX: u64 = 64 << 10;
/// How much is read of a configuration file, in bytes.
const FILE_MAX: u64 = 4 << 20;

/// Credentials for a registry.
#[derive(Clone, PartialEq, Eq, Default)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum Credentials {
    /// No credentials.
    #[default]
    None,
    /// A name and a password.
    Basic { username: String, password: String },
    /// A token that a token server exchanges for others.
    Token(String),
}

impl Credentials {
    /// Reads the credentials that a cluster keeps: an entry of Docker's `config.json`, with `username` and `password`,
    /// or with `identitytoken`.
    ///
    /// # Errors
    /// If the bytes are no such entry. The message has nothing of them.
    pub fn from_json(bytes: &[u8]) -> Result<Self> {
        let read = serde_json::from_slice(bytes).ok().and_then(|auth: Auth| auth.credentials());
        match read {
            Some(credentials) => Ok(credentials),
            None => {
                refused("the cluster's credentials", "they are neither a name and a password nor a token")
            }
        }
    }

    /// The bytes that [`Credentials::from_json`] reads.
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

/// The credentials for `registry`. If a file or helper cannot be used, that is logged, and it counts as
/// having none.
///
/// Blocks while a helper runs.
pub fn find(registries: &Registries, registry: &str) -> Credentials {
    find_all(registries, registry).into_iter().next().unwrap_or_default()
}

/// All credentials for `registry`, in the order in which they are tried. Those of a request stand alone.
///
/// Blocks while a helper runs.
pub fn find_all(registries: &Registries, registry: &str) -> Vec<Credentials> {
    if let Some((key, credentials)) = &registries.given
        && same(key, registry)
    {
        return vec![credentials.clone()];
    }
    let own = registries.logins.as_deref().map(Config::read).and_then(|config| config.kept(registry));
    let docker = registries.credentials.as_deref().map(Config::read).and_then(|config| {
        config
            .helper(registry)
            .and_then(|helper| ask(&helper, server(registry)))
            .or_else(|| config.kept(registry))
    });
    let shared = registries.shared.iter().find(|(key, _)| same(key, registry));
    let mut all = Vec::new();
    for credentials in own.into_iter().chain(docker).chain(shared.map(|(_, found)| found.clone())) {
        if !all.contains(&credentials) {
            all.push(credentials);
        }
    }
    all
}

/// Stores a name and a password for `registry` in `file`, which only its owner can read.
///
/// # Errors
/// If the disk refuses, or the file has another content.
pub fn keep(file: &Path, registry: &str, username: &str, password: &str) -> Result<()> {
    let auth = Some(STANDARD.encode(format!("{username}:{password}")));
    change(file, |auths| drop(auths.insert(registry.to_owned(), Auth { auth, ..Auth::default() })))
}

/// Removes the credentials for `registry`. Returns whether there were any.
pub fn forget(file: &Path, registry: &str) -> Result<bool> {
    let mut known = false;
    change(file, |auths| known = auths.remove(registry).is_some())?;
    Ok(known)
}

fn change(file: &Path, change: impl FnOnce(&mut BTreeMap<String, Auth>)) -> Result<()> {
    let mut config = match std::fs::read(file) {
        Ok(bytes) => match serde_json::from_slice::<Config>(&bytes) {
            Ok(config) => config,
            Err(error) => return refused(file.display().to_string(), format!("it is damaged: {error}")),
        },
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Config::default(),
        Err(error) => return Err(error).doing(|| format!("read {}", file.display())),
    };
    change(&mut config.auths);
    let write = || {
        let new = file.with_extension("new");
        let mut options = std::fs::File::options();
        let _ = std::fs::remove_file(&new);
        let mut out = options.write(true).create_new(true).mode(0o600).open(&new)?;
        out.write_all(&serde_json::to_vec_pretty(&config)?)?;
        out.sync_all()?;
        std::fs::rename(&new, file)
    };
    write().doing(|| format!("write {}", file.display()))
}

/// The relevant parts of Docker's `config.json`.
#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct Config {
    auths: BTreeMap<String, Auth>,
    #[serde(rename = "credsStore", skip_serializing)]
    store: String,
    #[serde(rename = "credHelpers", skip_serializing)]
    helpers: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize, Default, Clone)]
#[serde(default)]
struct Auth {
    #[serde(skip_serializing_if = "Option::is_none")]
    auth: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    username: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    password: Option<String>,
    #[serde(rename = "identitytoken", skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

impl Auth {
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

impl Config {
    fn read(path: &Path) -> Self {
        let mut bytes = Vec::new();
        let read = std::fs::File::open(path).and_then(|file| file.take(FILE_MAX).read_to_end(&mut bytes));
        if read.is_err() {
            return Self::default();
        }
        serde_json::from_slice(&bytes).unwrap_or_else(|error| {
            tracing::warn!("{} is no docker configuration: {error}", path.display());
            Self::default()
        })
    }

    /// The credentials in the file itself.
    fn kept(&self, registry: &str) -> Option<Credentials> {
        self.auths.iter().find(|(key, _)| same(key, registry))?.1.credentials()
    }

    /// The name of the helper for a registry's credentials.
    fn helper(&self, registry: &str) -> Option<String> {
        let own = self.helpers.iter().find(|(key, _)| same(key, registry)).map(|(_, helper)| helper);
        own.or(Some(&self.store)).filter(|name| !name.is_empty()).cloned()
    }
}

/// Whether an entry of the configuration belongs to a registry. Docker stores the credentials for its own
/// registry under an old address.
fn same(key: &str, registry: &str) -> bool {
    let is_hub = |host: &str| matches!(host, "docker.io" | "index.docker.io" | "registry-1.docker.io");
    let key = key.trim_start_matches("https://").trim_start_matches("http://");
    let host = key.split('/').next().unwrap_or_default();
    host == registry || is_hub(registry) && is_hub(host)
}

/// The registry's name as helpers expect it.
fn server(registry: &str) -> &str {
    if registry == "docker.io" { "https://index.docker.io/v1/" } else { registry }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Answer {
    username: String,
    secret: String,
}

fn ask(name: &str, server: &str) -> Option<Credentials> {
    let sound = name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
    if !sound {
        tracing::warn!("`{name}` cannot be the name of a credential helper");
        return None;
    }
    let (program, server) = (format!("docker-credential-{name}"), server.to_owned());
    // On a thread of its own, as for all code that starts processes.
    let asked = std::thread::spawn(move || run(&program, &server).map_err(|error| (program, error)));
    let answer = match asked.join() {
        Ok(Ok(answer)) => answer?,
        Ok(Err((program, error))) => {
            tracing::warn!("{program} does not help: {error}");
            return None;
        }
        Err(_) => return None,
    };
    let Answer { username, secret } = serde_json::from_slice(&answer).ok()?;
    Some(match &*username {
        "<token>" => Credentials::Token(secret),
        _ => Credentials::Basic { username, password: secret },
    })
}

/// The helper's output; `None` if it has no credentials for this registry.
fn run(program: &str, server: &str) -> std::io::Result<Option<Vec<u8>>> {
    let mut child = Command::new(program)
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let (stdin, stdout) = (child.stdin.take(), child.stdout.take());
    if let Some(mut stdin) = stdin {
        // Fails if the helper has ended without reading its input, which is no error.
        let _ = stdin.write_all(server.as_bytes());
    }
    let reader = std::thread::spawn(move || {
        let mut bytes = Vec::new();
        stdout.map_or(Ok(0), |out| out.take(HELPER_ANSWER_MAX).read_to_end(&mut bytes)).map(|_| bytes)
    });
    let deadline = Instant::now() + HELPER_TIMEOUT;
    let status = loop {
        match child.try_wait()? {
            Some(status) => break status,
            None if Instant::now() > deadline => {
                child.kill()?;
                child.wait()?;
                return Err(std::io::Error::new(std::io::ErrorKind::TimedOut, "it does not answer"));
            }
            None => std::thread::sleep(Duration::from_millis(5)),
        }
    };
    let answer = reader.join().map_err(|_| std::io::Error::other("its answer cannot be read"))??;
    Ok(status.success().then_some(answer))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn basic(username: &str, password: &str) -> Option<Credentials> {
        Some(Credentials::Basic { username: username.into(), password: password.into() })
    }

    #[test]
    fn credentials_are_found_by_host() {
        let config: Config = serde_json::from_str(
            r#"{"auths": {"https://index.docker.io/v1/": {"auth": "dXNlcjpwYXNzOndvcmQ="},
                "lan:5000": {"username": "u", "password": "p"}, "azure": {"auth": "eDp5", "identitytoken": "t"},
                "empty": {}}, "credsStore": "x", "credHelpers": {"gcr.io": "gcloud"}}"#,
        )
        .unwrap();
        assert_eq!(config.kept("docker.io"), basic("user", "pass:word"));
        assert_eq!(config.kept("lan:5000"), basic("u", "p"));
        assert_eq!(config.kept("azure"), Some(Credentials::Token("t".into())));
        for registry in ["empty", "lan", "elsewhere"] {
            assert_eq!(config.kept(registry), None);
        }
        assert_eq!(config.helper("gcr.io").as_deref(), Some("gcloud"));
        assert_eq!(config.helper("lan:5000").as_deref(), Some("x"));
    }

    #[test]
    fn a_login_is_kept_for_its_owner_alone_and_forgotten() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("logins.json");
        let registries = Registries { logins: Some(file.clone()), ..Registries::default() };
        keep(&file, "lan:5000", "u", "p:q").unwrap();
        assert_eq!(Some(find(&registries, "lan:5000")), basic("u", "p:q"));
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(forget(&file, "lan:5000").unwrap());
        assert!(!forget(&file, "lan:5000").unwrap());
        assert_eq!(find(&registries, "lan:5000"), Credentials::None);
    }

    #[test]
    fn the_clusters_credentials_help_a_node_without_a_login() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("logins.json");
        let registries = Registries { logins: Some(file.clone()), ..Registries::default() };
        let shared = basic("team", "p:q").unwrap();
        let registries = registries.with_shared("lan:5000", shared.clone());
        let registries = registries.with_shared("docker.io", Credentials::Token("t".into()));
        assert_eq!(find(&registries, "lan:5000"), shared);
        assert_eq!(find(&registries, "index.docker.io"), Credentials::Token("t".into()));
        assert_eq!(find(&registries, "lan"), Credentials::None);
        keep(&file, "lan:5000", "own", "password").unwrap();
        assert_eq!(Some(find(&registries, "lan:5000")), basic("own", "password"));
        let given = registries.with_given("lan:5000", Credentials::Token("g".into()));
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
    fn secrets_do_not_show() {
        assert!(!format!("{:?}", basic("u", "hunter2")).contains("hunter2"));
    }
}
