//! Starts the components of a node in order, and shuts them down. This is the only file that knows all of them.
//!
//! Shutdown order: leadership is transferred, sessions and listeners close, then the process exits.
//! Containers are the children of their shims and keep running, unless the whole machine is shutting down.

use crate::address_change;
use crate::api;
use crate::api_listener::{self, DockerConnection};
use crate::membership::{Daemon, Membership};
use crate::systemd;
use anyhow::{Context, Result};
use futures_util::future::LocalBoxFuture;
use rswarm_agent::shutdown::{running_tasks, stop_containers};
use rswarm_base::config::{Config, GroupSocket};
use rswarm_base::handover;
use rswarm_base::host::HostServices;
use rswarm_base::rpc::{Connector, access, forward, unix_socket};
use rswarm_base::task_sockets::{TaskSocket, TaskSockets};
use rswarm_containers::executor::Executor;
use rswarm_containers::image::{RegistrySettings, Store};
use rswarm_containers::volume::VolumeStore;
use rswarm_control::model::{ALL_NAMESPACES, AccessRole, Grant};
use rswarm_proto::rpc::Router;
use rswarm_proto::v1 as pb;
use rswarm_proto::windows;
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;

/// How long a graceful shutdown may take before the process exits anyway.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of concurrent gRPC calls on one connection. It is high because all Docker API clients share one
/// connection, and may follow many logs.
const STREAMS_MAX: u32 = 8192;

/// Runs a node until it receives a stop signal. Each container's Docker API socket is sent to `sockets`, and the
/// connections of remote Docker clients to `docker`. `export_problems` provides the OpenTelemetry exporter's current
/// errors.
pub fn run(
    config: Config,
    sockets: mpsc::Sender<TaskSocket>,
    docker: mpsc::Sender<DockerConnection>,
    export_problems: watch::Receiver<BTreeSet<String>>,
) -> LocalBoxFuture<'static, Result<()>> {
    // Box the future: otherwise the calling crate would recompile this `async fn` and everything it calls, which is
    // most of the daemon.
    Box::pin(run_components(config, sockets, docker, export_problems))
}

async fn run_components(
    mut config: Config,
    sockets: mpsc::Sender<TaskSocket>,
    docker: mpsc::Sender<DockerConnection>,
    export_problems: watch::Receiver<BTreeSet<String>>,
) -> Result<()> {
    let _locks = lock_directories(&config)?;
    if let Err(error) = rswarm_base::machine::raise_file_limit() {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
    if let Err(error) = rswarm_base::machine::disable_transparent_huge_pages() {
        tracing::warn!(%error, "cannot disable transparent huge pages; memory usage will be higher");
    }
    if let Err(error) = rswarm_base::machine::exclude_memory_from_core_dumps() {
        tracing::warn!(%error, "cannot exclude memory from core dumps; they may contain secrets");
    }
    let mut service = systemd::SystemdService::detect();
    if let Some(service) = &mut service
        && let Err(error) = service.delegate_cgroup(&mut config).await
    {
        let error = format!("{error:#}");
        let parent = &config.cgroup_parent;
        tracing::warn!(error, "systemd delegates no cgroup: new containers run in /{parent}");
    }
    config.obsolete_key_warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let config = Arc::new(config);
    // Install the handlers before creating the socket, so that a daemon that responds can also be stopped gracefully.
    let stop_signal = stop_signal()?;
    let stop = CancellationToken::new();
    let (connector, incoming) = Connector::new(&rswarm_base::machine::hostname());
    let admin = Grant::new(AccessRole::Admin, ALL_NAMESPACES);
    unix_socket::serve(&config.socket, None, admin, connector.clone(), stop.clone()).await?;
    if let Some(GroupSocket { path, group, grant }) = config.group_socket.clone() {
        let served = unix_socket::serve(&path, Some(group), grant, connector.clone(), stop.clone()).await;
        served.context("cannot listen on the socket configured in [group-socket]")?;
    }
    let images = Store::open(config.state_dir.join("images"))
        .with_context(|| format!("cannot open the image store in {}", config.state_dir.display()))?;
    let volumes = VolumeStore::open(config.state_dir.join("volumes"), config.run_dir.join("mounts"))
        .with_context(|| format!("cannot open the volumes in {}", config.state_dir.display()))?;
    let uploads = rswarm_containers::upload::Store::open(config.state_dir.join("uploads"))
        .with_context(|| format!("cannot open the uploads in {}", config.state_dir.display()))?;
    let executor = open_executor(&config, "/sys/fs/cgroup").await?;
    let builder = rswarm_base::builds::open(&config, &executor, &images).await?;
    let task_sockets = TaskSockets::new(sockets, connector);
    let activity = Arc::<rswarm_base::activity::EventLog>::default();
    let observer = activity.clone();
    volumes.set_observer(move |name, exists| observer.record_volume_event(name, exists));
    let host_services = HostServices {
        activity,
        builder,
        config: config.clone(),
        executor: Arc::new(executor),
        export_problems,
        images: Arc::new(images),
        registries: Arc::new(registry_settings(&config)),
        volumes: Arc::new(volumes),
        uploads: Arc::new(uploads),
        task_sockets: Arc::new(task_sockets),
    };
    let daemon = Arc::new(Daemon::new(host_services, api::port::serve));
    let mut first = None;
    let resuming = stop.child_token();
    if !daemon.attempt_resume(&mut first).await {
        rswarm_base::background::spawn(daemon.clone().resume(resuming, first));
    }

    rswarm_base::background::spawn(address_change::watch_address(daemon.clone(), stop.child_token()));
    rswarm_base::background::spawn(api_listener::run(daemon.clone(), docker, stop.child_token()));

    let owner = daemon.clone();
    let control = api::control::Control::new(Arc::new(move || owner.member().ok()));
    let owner = daemon.clone();
    let manager = Arc::new(move || owner.member().ok().and_then(|member| member.manager()));
    let stop_builds = stop.child_token();
    let mut services = control.grpc_services();
    services.extend([
        api::autolock::unlock_server(daemon.clone()),
        api::builds::server(daemon.clone(), stop_builds.clone()),
        api::registries::server(&daemon.host_services, manager),
        pb::containers_server::service(api::containers::ContainersService::new(daemon.clone())),
        api::uploads::Uploads::for_clients({
            let daemon = daemon.clone();
            move || daemon.member()
        }),
        pb::local_server::service(api::local::Local::new(daemon.clone())),
    ]);
    let server = Server::builder()
        .initial_stream_window_size(windows::LOCAL_STREAM_BYTES)
        .initial_connection_window_size(windows::CONNECTION_BYTES)
        .http2_max_pending_accept_reset_streams(Some(rswarm_base::rpc::CANCELED_STREAMS_MAX))
        .max_concurrent_streams(STREAMS_MAX)
        .layer(access::layer(daemon.clone()))
        .layer(crate::scoped_names::layer())
        .layer(forward::layer(daemon.clone()));
    let served = rswarm_base::background::spawn(server.serve_with_incoming(Router::new(services), incoming));
    tracing::info!(socket = %config.socket.display(), state = %config.state_dir.display(), "ready");
    systemd::notify("READY=1");

    let why = stop_signal.await;
    systemd::notify("STOPPING=1");
    stop_builds.cancel();
    // If this times out, the next daemon process removes the remaining build containers.
    let _ = tokio::time::timeout(
        SHUTDOWN_TIMEOUT,
        rswarm_base::builds::stop(&config, &daemon.host_services.executor),
    )
    .await;
    let is_shutdown = match &service {
        Some(service) => service.is_system_stopping().await,
        None => false,
    };
    if !is_shutdown {
        tracing::info!(why, "stopping; containers keep running");
        if let Ok(member) = daemon.member() {
            member.agent().announce_restart().await;
        }
    } else if let Err(error) = systemd::with_extended_timeout(crate::shutdown::stop_tasks(&daemon)).await {
        tracing::error!("{error:#}");
    }
    let shutdown = async {
        let _changing = daemon.membership_lock.lock().await;
        let Membership::Active(member) = daemon.membership() else { return Ok(()) };
        let sockets = member.stop().await;
        if !is_shutdown
            && let Some(holder) = handover::hand_over(&config.run_dir, sockets)?
            && let Some(service) = &service
        {
            service.move_to_companion_unit(holder);
        }
        anyhow::Ok(())
    };
    match tokio::time::timeout(SHUTDOWN_TIMEOUT, shutdown).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(
            error = format!("{error:#}"),
            "cannot hand over sockets to the next daemon; connections will be refused until it starts"
        ),
        Err(_) => tracing::warn!("shutdown timed out after {} s, exiting anyway", SHUTDOWN_TIMEOUT.as_secs()),
    }
    stop.cancel();
    served.abort();
    crate::sync::source::Sources::new(&config.cgroup_parent).stop().await;
    daemon.host_services.executor.remove_parent_cgroups().await;
    let group_socket = config.group_socket.as_ref().map(|socket| &socket.path);
    for file in group_socket.into_iter().chain([&config.socket, &config.run_dir.join(RUN_LOCK)]) {
        let _ = std::fs::remove_file(file);
    }
    Ok(())
}

/// Stops the containers of a node whose daemon is not running, and returns how many there were.
///
/// # Errors
/// If a daemon uses the directories, or a container cannot be stopped.
pub async fn shut_down_offline(mut config: Config) -> Result<usize> {
    if !tokio::fs::try_exists(config.run_dir.join("containers")).await? {
        return Ok(0);
    }
    // Reject a wrong state directory. Otherwise the command would find no containers and report success.
    anyhow::ensure!(
        tokio::fs::try_exists(config.state_dir.join("containers")).await?,
        "{} is not the state directory of the daemon that used {}: pass --state-dir",
        config.state_dir.display(),
        config.run_dir.display()
    );
    let _locks = lock_directories(&config)?;
    // No container is started, so skip the runtime check and cgroup creation. Containers record their own settings.
    config.runtime = None;
    let executor = open_executor(&config, "/dev/null").await?;
    let tasks = running_tasks(&executor).len();
    systemd::with_extended_timeout(stop_containers(&executor, &config.run_dir)).await?;
    Ok(tasks)
}

/// Opens the executor, which adopts the containers that exist.
async fn open_executor(config: &Config, cgroup_mount: &str) -> Result<Executor> {
    Executor::open(rswarm_containers::executor::Config {
        root_dir: config.state_dir.join("containers"),
        run_dir: config.run_dir.join("containers"),
        cgroup_parent: config.cgroup_parent.clone(),
        cgroup_mount: cgroup_mount.into(),
        user_ids: config.user_ids,
        runtime: config.runtime.clone(),
    })
    .await
    .context("cannot open the container executor")
}

/// The registry settings from the configuration, with this machine's credentials.
fn registry_settings(config: &Config) -> RegistrySettings {
    let mut registries = RegistrySettings::from_environment();
    registries.login_file = Some(config.state_dir.join("registry-logins.json"));
    config.insecure_registries.iter().for_each(|host| registries.add_plain_http(host));
    for (host, settings) in &config.registries {
        if settings.plain_http {
            registries.add_plain_http(host);
        }
        for mirror in &settings.mirrors {
            if let Err(error) = registries.add_mirror(host, mirror) {
                tracing::warn!("ignoring a mirror of {host}: {error}");
            }
        }
        if let Some(ca) = &settings.ca {
            registries.ca_files.insert(host.clone(), ca.clone());
        }
    }
    registries
}

/// The lock file in the run directory. A stopping daemon removes it, leaving only the sockets for the next daemon.
const RUN_LOCK: &str = "run.lock";

/// Locks the state directory and the run directory, so that only one daemon uses each. The run directory needs a lock
/// because it holds the state of containers and networks.
fn lock_directories(config: &Config) -> Result<[File; 2]> {
    Ok([
        lock_directory(&config.state_dir, "lock", "state directory", "--state-dir")?,
        lock_directory(&config.run_dir, RUN_LOCK, "run directory", "--run-dir")?,
    ])
}

fn is_same_file(metadata: &std::fs::Metadata, file: &File) -> bool {
    file.metadata().is_ok_and(|opened| (opened.dev(), opened.ino()) == (metadata.dev(), metadata.ino()))
}

fn lock_directory(dir: &Path, name: &str, description: &str, flag: &str) -> Result<File> {
    std::fs::create_dir_all(dir)
        .with_context(|| format!("cannot create the {description} {}", dir.display()))?;
    let path = dir.join(name);
    loop {
        let mut options = File::options();
        let file = options.write(true).create(true).truncate(false).open(&path);
        let file = file.with_context(|| format!("cannot write to the {description} {}", dir.display()))?;
        match file.try_lock() {
            // Check that the locked file is still the one at `path`, because a stopping daemon may have deleted it
            // after it was opened here.
            Ok(()) if std::fs::metadata(&path).is_ok_and(|now| is_same_file(&now, &file)) => return Ok(file),
            Ok(()) => {}
            Err(std::fs::TryLockError::WouldBlock) => {
                anyhow::bail!(
                    "another daemon uses the {description} {}: start this one with a different {flag}",
                    dir.display()
                )
            }
            Err(std::fs::TryLockError::Error(error)) => {
                return Err(error).with_context(|| format!("cannot lock {}", path.display()));
            }
        }
    }
}

/// Installs the signal handlers, and returns a future that waits for a stop signal.
fn stop_signal() -> Result<impl Future<Output = &'static str>> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut term = signal(SignalKind::terminate()).context("cannot install a signal handler")?;
    let mut int = signal(SignalKind::interrupt()).context("cannot install a signal handler")?;
    Ok(async move {
        tokio::select! {
            _ = term.recv() => "SIGTERM",
            _ = int.recv() => "SIGINT",
        }
    })
}
