//! `rswarm daemon`: runs the node, along with the Docker API, Kubernetes API and metrics servers that are built on its
//! API.

use crate::memory;
use anyhow::{Context as _, Result, ensure};
use rswarm::api_listener::{DockerConnection, RemoteAccess};
use rswarm_base::config::{Config, DockerPort, Flags, Otlp};
use rswarm_base::idle_memory;
use rswarm_base::task_sockets::TaskSocket;
use rswarm_client::lab;
use rswarm_control::model::Identity;
use rswarm_control::rules::access::Caller;
use rswarm_docker_api::{Authenticator, RemoteClients, TlsFiles, TlsPort};
use rswarm_metrics::OtlpEndpoint;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};

/// How long a stopping daemon waits for its blocking work.
const BLOCKING_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// How many new container sockets or remote connections may wait to be served.
const SOCKET_QUEUE_CAPACITY: usize = 64;

/// The Docker, Kubernetes and metrics APIs have their own threads, so that rendering large lists delays neither
/// heartbeats nor published ports.
const HTTP_API_THREADS: usize = 2;

/// Runs a node until it is asked to stop.
pub fn run_in_foreground(flags: Flags, socket: PathBuf) -> ExitCode {
    memory::configure();
    rswarm_base::telemetry::init();
    let run = || -> Result<()> {
        // Unblock all signals before any thread starts: a signal mask inherited from the parent process could block
        // SIGTERM, and threads inherit the mask too.
        nix::sys::signal::SigSet::empty().thread_set_mask().context("cannot unblock signals")?;
        let has_own_state = flags.state_dir.is_some() && flags.cgroup_parent.is_some();
        ensure!(
            has_own_state || !lab::manages_daemon(&socket),
            "without --state-dir and --cgroup-parent, the daemon of a lab node would use the host's state; {}",
            lab::START_HELP
        );
        let config = Config::new(flags, Some(socket))?;
        let port = tls_port(&config)?;
        let otlp = otlp_endpoint(&config)?;
        idle_memory::set_release_hook(memory::release);
        let runtime = idle_memory::watch(&mut Builder::new_multi_thread()).enable_all().build();
        let runtime = runtime.context("cannot start the async runtime")?;
        let http_runtime = idle_memory::watch(&mut Builder::new_multi_thread())
            .worker_threads(HTTP_API_THREADS)
            .thread_name("http-api")
            .enable_all()
            .build()
            .context("cannot start the threads of the HTTP APIs")?;
        let result = runtime.block_on(async {
            let docker = config.run_dir.join("docker.sock");
            let daemon = config.socket.clone();
            let metrics = serve_metrics(config.metrics_addr, daemon.clone());
            let (report, export_problems) = watch::channel(BTreeSet::new());
            let exported = export_telemetry(otlp, daemon.clone(), report);
            let (sender, sockets) = mpsc::channel(SOCKET_QUEUE_CAPACITY);
            let (remote_sender, remote) = mpsc::channel(SOCKET_QUEUE_CAPACITY);
            let mut http_apis = pin!(async {
                tokio::join!(
                    serve_docker_api(&docker, daemon.clone()),
                    serve_docker_api_tls(port, daemon.clone()),
                    serve_http_apis_to_users(remote),
                    serve_docker_api_in_containers(sockets),
                    metrics,
                    exported,
                )
            });
            let http_apis = poll_fn(|context| {
                // The servers spawn their connections on the runtime that is current while they are polled.
                let _runtime = http_runtime.enter();
                http_apis.as_mut().poll(context)
            });
            tokio::select! {
                ended = rswarm::daemon::run(config, sender, remote_sender, export_problems) => ended,
                _ = http_apis => unreachable!("never completes"),
                never = idle_memory::release_periodically() => match never {},
            }
        });
        // Use a timeout, because dropping the runtime would wait for threads that are blocked on a hung file system.
        http_runtime.shutdown_background();
        runtime.shutdown_timeout(BLOCKING_TIMEOUT);
        result
    };
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Standard error may be a file on a full disk; then only the exit code reports the error.
            let priority = if rswarm_base::telemetry::is_journal() { "<3>" } else { "" };
            let _ = writeln!(std::io::stderr(), "{priority}Error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Serves the Docker API. The node keeps running if this fails.
async fn serve_docker_api(socket: &Path, daemon: PathBuf) {
    if let Err(error) = rswarm_docker_api::serve(socket, daemon).await {
        tracing::warn!("cannot serve the Docker API: {error:#}");
    }
    std::future::pending().await
}

/// The TLS listener for remote Docker clients, if configured.
fn tls_port(config: &Config) -> Result<Option<TlsPort>> {
    let Some(DockerPort { addr, ca, cert, key }) = config.docker_port.clone() else { return Ok(None) };
    TlsPort::new(addr, TlsFiles { ca, cert, key }).context("cannot use docker-addr").map(Some)
}

/// Serves the Docker API to remote clients.
async fn serve_docker_api_tls(port: Option<TlsPort>, daemon: PathBuf) {
    if let Some(port) = port
        && let Err(error) = port.serve(daemon).await
    {
        tracing::warn!("cannot serve the Docker API over TLS: {error:#}");
    }
    std::future::pending().await
}

/// Serves the Docker and Kubernetes APIs on the connections that the daemon accepts at `api-addr`.
async fn serve_http_apis_to_users(mut connections: mpsc::Receiver<DockerConnection>) {
    let clients = RemoteClients::default();
    while let Some(DockerConnection { requests, responses, access }) = connections.recv().await {
        let clients = clients.clone();
        let daemon = Arc::new(DaemonAuthenticator(access));
        tokio::spawn(async move {
            match rswarm_kube_api::detect_client(requests, responses).await {
                Ok((true, stream)) => rswarm_kube_api::serve(stream, daemon).await,
                Ok((false, stream)) => clients.serve(stream, daemon),
                Err(error) => tracing::debug!(%error, "a client of api-addr sent no request"),
            }
        });
    }
    std::future::pending().await
}

struct DaemonAuthenticator(RemoteAccess);

impl Authenticator for DaemonAuthenticator {
    fn authenticate(&self, headers: &tonic::codegen::http::HeaderMap) -> Result<Identity, tonic::Status> {
        Ok(self.0.authenticate(headers)?.identity)
    }

    fn connect(&self, identity: Identity) -> std::io::Result<tokio::net::UnixStream> {
        self.0.connect(identity)
    }
}

impl rswarm_kube_api::Authenticator for DaemonAuthenticator {
    fn audit(&self, record: rswarm_control::model::AuditRecord) {
        rswarm_base::audit_queue::push(record);
    }

    fn authenticate(&self, headers: &tonic::codegen::http::HeaderMap) -> Result<Caller, tonic::Status> {
        self.0.authenticate(headers)
    }

    fn connect(&self, identity: Identity) -> std::io::Result<tokio::net::UnixStream> {
        self.0.connect(identity)
    }
}

/// Serves the Docker API to containers, each on its own socket.
async fn serve_docker_api_in_containers(mut sockets: mpsc::Receiver<TaskSocket>) {
    while let Some(TaskSocket { task, listener, access, ended }) = sockets.recv().await {
        tokio::spawn(async move {
            tokio::select! {
                () = ended.cancelled() => {}
                served = rswarm_docker_api::serve_container(task, listener, move || access.connect()) => {
                    if let Err(error) = served {
                        tracing::warn!("cannot serve the Docker API to a container: {error:#}");
                    }
                }
            }
        });
    }
    std::future::pending().await
}

/// Serves metrics at this address, if there is one.
async fn serve_metrics(addr: Option<SocketAddr>, daemon: PathBuf) {
    if let Some(addr) = addr {
        rswarm_metrics::serve_metrics(addr, daemon).await;
    }
    std::future::pending().await
}

/// The OpenTelemetry collector endpoint, if configured.
fn otlp_endpoint(config: &Config) -> Result<Option<OtlpEndpoint>> {
    let Some(Otlp { endpoint, headers }) = &config.otlp else { return Ok(None) };
    OtlpEndpoint::new(endpoint, headers).context("cannot use otlp.endpoint").map(Some)
}

/// Exports OpenTelemetry data to this endpoint, if there is one.
async fn export_telemetry(
    endpoint: Option<OtlpEndpoint>,
    daemon: PathBuf,
    problems: watch::Sender<BTreeSet<String>>,
) {
    if let Some(endpoint) = endpoint {
        rswarm_metrics::export_otlp(endpoint, daemon, problems).await;
    }
    std::future::pending().await
}

/// Validates a configuration file in the same way as the daemon does at startup.
pub fn validate_config(path: &Path) -> Result<()> {
    let config = Config::new(Flags { config: path.into(), ..Flags::default() }, None)?;
    tls_port(&config)?;
    otlp_endpoint(&config).map(drop)
}
