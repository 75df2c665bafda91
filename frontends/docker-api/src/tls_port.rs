//! The TCP port for remote clients, secured with mutual TLS. There is no authorization: every client with a valid
//! certificate has full access.

use crate::Api;
use crate::connections::Connections;
use anyhow::{Context, Result};
use futures_util::future::LocalBoxFuture;
use rswarm_system::accept::next_connection;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// How long a client may take for its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between attempts to bind: the host may get the address later, or another process may release the port.
const BIND_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The PEM files for the port, the same as for `dockerd --tlsverify`.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// The CAs that sign client certificates.
    pub ca: PathBuf,
    /// The server certificate, followed by any intermediates.
    pub cert: PathBuf,
    /// The server's private key.
    pub key: PathBuf,
}

/// The identity, size and last change time of each file that exists.
type FileVersions = [Option<(u64, u64, i64, i64)>; 3];

/// The versions of the changed TLS files, and the result of reloading them.
type ReloadResult = (FileVersions, Result<Arc<ServerConfig>>);

/// How long a new connection waits while the TLS files are checked for changes.
const RELOAD_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

impl TlsFiles {
    fn versions(&self) -> FileVersions {
        [&self.ca, &self.cert, &self.key].map(|path| {
            let file = fs::metadata(path).ok()?;
            Some((file.ino(), file.size(), file.ctime(), file.ctime_nsec()))
        })
    }

    fn load(&self) -> Result<Arc<ServerConfig>> {
        let mut roots = RootCertStore::empty();
        for certificate in read_certificates(&self.ca)? {
            let added = roots.add(certificate);
            added.with_context(|| format!("{} is not a valid CA certificate", self.ca.display()))?;
        }
        let key = PrivateKeyDer::from_pem_slice(&read(&self.key)?).map_err(|error| {
            anyhow::anyhow!("{} contains no PEM private key: {error}", self.key.display())
        })?;
        let provider = Arc::new(ring::default_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
        let clients = clients.build().context("cannot set up client certificate verification")?;
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .context("TLS is not available")?
            .with_client_cert_verifier(clients)
            .with_single_cert(read_certificates(&self.cert)?, key);
        let config = config.with_context(|| {
            format!("certificate {} does not match key {}", self.cert.display(), self.key.display())
        });
        config.map(Arc::new)
    }
}

fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Reads the certificates in a file, which must contain at least one.
fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let pem = read(path)?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let certificates =
        certificates.map_err(|error| anyhow::anyhow!("{} is not valid PEM: {error}", path.display()))?;
    anyhow::ensure!(!certificates.is_empty(), "{} contains no PEM certificate", path.display());
    Ok(certificates)
}

/// A port for clients on other machines.
pub struct TlsPort {
    addr: SocketAddr,
    files: TlsFiles,
    versions: FileVersions,
    config: Arc<ServerConfig>,
    /// The background task, if one is running, that reloads the TLS files if they have changed.
    reload_task: Option<tokio::task::JoinHandle<Option<ReloadResult>>>,
}

impl TlsPort {
    /// Loads the certificates without binding the port yet.
    ///
    /// # Errors
    /// If one of the files cannot be used.
    pub fn new(addr: SocketAddr, files: TlsFiles) -> Result<Self> {
        let versions = files.versions();
        let config = files.load()?;
        Ok(Self { addr, files, versions, config, reload_task: None })
    }

    /// Serves the API, backed by the daemon at `daemon`, until the future is dropped.
    ///
    /// # Errors
    /// None at present: failed connections do not stop the server.
    pub fn serve(self, daemon: PathBuf) -> LocalBoxFuture<'static, Result<()>> {
        // The future is boxed, so that it is compiled here and not in the crate that awaits it.
        Box::pin(self.accept(Api::for_host(&daemon)))
    }

    async fn accept(mut self, api: Api) -> Result<()> {
        let listener = self.listen().await;
        let mut connections = Connections::new(api);
        loop {
            let permit = connections.acquire_permit().await?;
            let (stream, addr) = next_connection("the Docker API port", || listener.accept()).await;
            let acceptor = TlsAcceptor::from(self.current_config().await);
            connections.serve_connection(permit, Some(addr.ip()), handshake(acceptor, stream, addr));
        }
    }

    async fn listen(&self) -> TcpListener {
        let mut is_first = true;
        loop {
            match TcpListener::bind(self.addr).await {
                Ok(listener) => return listener,
                Err(error) if is_first => {
                    tracing::warn!(addr = %self.addr, %error, "cannot listen on the Docker API port; retrying");
                }
                Err(_) => {}
            }
            is_first = false;
            sleep(BIND_RETRY_DELAY).await;
        }
    }

    /// The TLS configuration for the next connection. If changed files fail to load, the old configuration is kept.
    async fn current_config(&mut self) -> Arc<ServerConfig> {
        let files = self.files.clone();
        let known_versions = self.versions;
        // One check at a time, so that a hung file system blocks only one thread.
        let reload_task = self.reload_task.get_or_insert_with(|| {
            tokio::task::spawn_blocking(move || {
                let versions = files.versions();
                (versions != known_versions).then(|| (versions, files.load()))
            })
        });
        let Ok(checked) = timeout(RELOAD_TIMEOUT, reload_task).await else { return self.config.clone() };
        self.reload_task = None;
        if let Ok(Some((versions, loaded))) = checked {
            self.versions = versions;
            match loaded {
                Ok(config) => self.config = config,
                Err(error) => {
                    tracing::warn!(
                        "cannot reload the Docker API certificates; keeping the previous ones: {error:#}"
                    );
                }
            }
        }
        self.config.clone()
    }
}

async fn handshake(
    acceptor: TlsAcceptor,
    stream: TcpStream,
    addr: SocketAddr,
) -> Option<TlsStream<TcpStream>> {
    let _ = stream.set_nodelay(true);
    match timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => Some(stream),
        Ok(Err(error)) => {
            tracing::info!(%addr, %error, "TLS handshake with a Docker client failed");
            None
        }
        Err(_) => None,
    }
}
