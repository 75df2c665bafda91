//! `rswarm bench`: each benchmark creates a lab of real nodes, injects faults, takes measurements and removes it.
//! The names of the results are stable across releases.

pub mod acme;
mod api;
pub mod browser;
mod build;
mod cluster;
pub mod command;
pub mod exec;
mod failover;
mod figure;
pub mod gateway;
pub mod host_image;
mod idle;
mod lab;
mod load;
mod log_search;
mod machine;
mod node_loss;
mod observe;
mod overlay;
mod page;
mod ports;
pub mod raft;
mod restart;
mod rollout;
mod schedule;
mod stack;
mod start;
mod sync;
mod task_exit;
mod testbed;
mod volume_move;

use anyhow::{Context, Result, bail};
pub use cluster::Size;
use failover::Failure;
pub use figure::{Figure, table};
use figure::{Samples, Stat};
use rswarm_control::model::{ContainerSpec, PortMode, PortSpec, Protocol, ServiceSpec};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
pub use sync::RepositorySize;
use testbed::Testbed;
use tokio::signal::unix::{SignalKind, signal};

/// A benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Kind {
    /// Container start latency on a single-node cluster, from the API call to the first line of output
    Start,
    /// Memory, disk writes and CPU time of an idle cluster
    Idle,
    /// The container runtime compared with runc and crun: start latency, starting 100 containers, and shim memory
    Exec,
    /// Pulling a new 100 MB image on five nodes compared with one, and how often the registry serves each blob
    Rollout,
    /// Image builds compared with buildah, and the time from an edit until three nodes serve it; needs 12 GB of disk
    Build,
    /// Deploying a stack of 100 services on three nodes: planning, starting tasks, and redeploying without changes
    Stack,
    /// The Docker API: listing 1,000 services and their tasks, and streaming events to clients
    Api,
    /// The gateway compared with nginx, Traefik and Caddy: throughput by connection type, and idle WebSockets;
    /// as root, also how quickly three nodes apply a route change and serve a new service's certificate
    Gateway,
    /// A published port compared with kernel DNAT and the host network: throughput, requests and new connections
    Ports,
    /// The cost of metrics and of the CPU and memory history on a node with 100 tasks
    Observe,
    /// The web UI in Chromium, with 1,000 nodes and 20,000 tasks
    Page,
    /// Time from a task's exit until none of five nodes sends it new connections
    TaskExit,
    /// Moving a 1 GB volume to another node compared with tar, and the downtime of a service that writes to it
    VolumeMove,
    /// Searching 1 GB of logs on three nodes, compared with grep
    LogSearch,
    /// Reading one stack from a repository of 100,000 files and 2 GB, compared with git's sparse clone
    Sync,
    /// Time from a node failure until its tasks run elsewhere
    NodeLoss,
    /// Time from a leader failure until writes succeed again
    Failover,
    /// Repeatedly kill the leader while a client writes and reads, and check for data loss
    LeaderKill,
    /// Raft compared with etcd: writes and linearizable reads per second
    Raft,
    /// Adding a manager to a cluster with 200 MB of state under 1,000 writes per second
    Join,
    /// Restarting a manager with 100,000 objects in its state
    Restart,
    /// Spurious elections while all CPUs are busy
    Elections,
    /// Scheduler decisions per second on 5,000 nodes, and the cost of an idle reconcile pass
    Schedule,
    /// 1,000 nodes and 30,000 tasks on three managers; the nodes are real but run no containers
    Cluster,
    /// The overlay network compared with the kernel's VXLAN, and the impact of a node failure on clients
    Overlay,
    /// Time to create and to remove a five-node lab
    Lab,
    /// All of the above except leader-kill, exec, rollout, build, stack, api, gateway, observe, page, task-exit,
    /// ports, volume-move, log-search, sync and lab, in this order
    All,
}

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The benchmark to run.
    pub kind: Kind,
    /// The number of trials; each benchmark has its own default.
    pub trials: Option<usize>,
    /// How long idling and the wait for elections last, in seconds.
    pub seconds: u64,
    /// Busy threads per CPU during the elections benchmark.
    pub hogs: usize,
    /// The number of grants among which the API benchmark measures authorization; 0 skips that.
    pub grants: u16,
    /// The name of the lab.
    pub name: String,
    /// The size of the cluster without containers.
    pub size: Size,
    /// The size of the repository that is synced.
    pub repository: RepositorySize,
}

/// Runs the benchmarks in a lab of their own, which is removed in every case. Progress goes to standard error,
/// results to `figures`, where they remain if a later benchmark fails.
///
/// # Errors
/// If the lab cannot be created, the run is interrupted, or a cluster operation times out.
pub fn run(options: &Options, figures: &mut Vec<Figure>) -> Result<()> {
    if needs_root(options.kind) {
        rswarm_chaos::lab::require_root()?;
    }
    if options.kind == Kind::Exec {
        exec::prepare()?;
    }
    if options.kind == Kind::Page
        && let Some(reason) = browser::missing()
    {
        bail!(reason);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    let interrupted = Arc::new(AtomicBool::new(false));
    let result = runtime.block_on(async {
        tokio::select! {
            outcome = measure(options, figures, interrupted.clone()) => outcome,
            error = wait_for_signal() => {
                interrupted.store(true, Ordering::Relaxed);
                log_progress("interrupted; the lab is being removed");
                Err(error)
            }
        }
    });
    // Waits for the threads that still run. The lab is removed with the last of them.
    drop(runtime);
    result
}

async fn measure(options: &Options, figures: &mut Vec<Figure>, interrupted: Arc<AtomicBool>) -> Result<()> {
    if needs_root(options.kind) {
        figures.push(binary_size()?);
    }
    match options.kind {
        Kind::Raft | Kind::Join | Kind::Restart | Kind::Elections | Kind::Schedule => {}
        Kind::Exec => {
            machine::facts(&std::env::temp_dir())?.iter().for_each(|fact| log_progress(fact));
            let trials = options.trials.unwrap_or(40);
            let interrupted = interrupted.clone();
            let measured = tokio::task::spawn_blocking(move || exec::run(trials, interrupted)).await;
            figures.extend(measured.context("the benchmark panicked")?.context("exec")?);
        }
        Kind::Lab => {
            let name = options.name.clone();
            let trials = options.trials.unwrap_or(5);
            let interrupted = interrupted.clone();
            let measured = tokio::task::spawn_blocking(move || lab::run(&name, trials, &interrupted)).await;
            figures.extend(measured.context("the benchmark panicked")?.context("lab")?);
        }
        Kind::Gateway => {
            machine::facts(&std::env::temp_dir())?.iter().for_each(|fact| log_progress(fact));
            let trials = options.trials.unwrap_or(3);
            let halted = interrupted.clone();
            let measured = tokio::task::spawn_blocking(move || gateway::run(trials, halted)).await;
            figures.extend(measured.context("the benchmark panicked")?.context("gateway")?);
            if let Err(reason) = rswarm_chaos::lab::require_root() {
                log_progress(&format!("the gateways of a cluster: not measured ({reason})"));
            } else {
                let testbed =
                    Testbed::up(&options.name, gateway::cluster::NODES, interrupted.clone()).await?;
                figures.extend(gateway::cluster::run(&testbed, trials).await.context("gateway")?);
            }
        }
        Kind::Overlay => machine::facts(&std::env::temp_dir())?.iter().for_each(|fact| log_progress(fact)),
        Kind::Start => run_on_one_node(options, figures, interrupted.clone()).await?,
        _ => {
            if options.kind == Kind::All {
                run_on_one_node(options, figures, interrupted.clone()).await?;
            }
            run_on_cluster(options, figures, interrupted.clone()).await?;
        }
    }
    if matches!(options.kind, Kind::Raft | Kind::All) {
        figures.extend(raft::run(options.trials.unwrap_or(5)).await.context("raft")?);
    }
    if matches!(options.kind, Kind::Join | Kind::All) {
        figures.extend(raft::join::run(options.trials.unwrap_or(1)).await.context("join")?);
    }
    if matches!(options.kind, Kind::Restart | Kind::All) {
        figures.extend(restart::run(options.trials.unwrap_or(5)).await.context("restart")?);
    }
    if matches!(options.kind, Kind::Elections | Kind::All) {
        figures.extend(raft::elections::run(options.seconds, options.hogs).await.context("elections")?);
    }
    if matches!(options.kind, Kind::Schedule | Kind::All) {
        let trials = options.trials.unwrap_or(5);
        let measured = tokio::task::spawn_blocking(move || schedule::run(trials)).await;
        figures.extend(measured.context("schedule")?.context("schedule")?);
    }
    if matches!(options.kind, Kind::Overlay | Kind::All) {
        let trials = options.trials;
        let measured = tokio::task::spawn_blocking(move || {
            let mut figures = Vec::new();
            let outcome = overlay::run(trials, &interrupted, &mut figures);
            (figures, outcome)
        });
        let (measured, outcome) = measured.await.context("the benchmark panicked")?;
        figures.extend(measured);
        outcome.context("overlay")?;
    }
    Ok(())
}

/// Whether the benchmark creates network namespaces, which needs root.
fn needs_root(kind: Kind) -> bool {
    !matches!(
        kind,
        Kind::Gateway | Kind::Raft | Kind::Join | Kind::Restart | Kind::Elections | Kind::Schedule
    )
}

/// Measures container starts on a single node, without Raft replication or updates to other nodes.
async fn run_on_one_node(
    options: &Options,
    figures: &mut Vec<Figure>,
    interrupted: Arc<AtomicBool>,
) -> Result<()> {
    let testbed = create_lab(options, 1, interrupted).await?;
    figures.extend(start::run(&testbed, options.trials.unwrap_or(20)).await.context("start")?);
    Ok(())
}

/// Creates a lab, and prints the machine details that affect its results.
async fn create_lab(options: &Options, nodes: u8, interrupted: Arc<AtomicBool>) -> Result<Testbed> {
    let testbed = Testbed::up(&options.name, nodes, interrupted).await?;
    for fact in machine::facts(testbed.directory())?.into_iter().chain(machine::peers()) {
        log_progress(&fact);
    }
    Ok(testbed)
}

async fn run_on_cluster(
    options: &Options,
    figures: &mut Vec<Figure>,
    interrupted: Arc<AtomicBool>,
) -> Result<()> {
    let nodes = match options.kind {
        Kind::Rollout => rollout::NODES,
        Kind::Build => build::NODES,
        Kind::Stack => stack::NODES,
        Kind::Api => api::NODES,
        Kind::Ports => ports::NODES,
        Kind::Observe => observe::NODES,
        Kind::TaskExit => task_exit::NODES,
        Kind::VolumeMove => volume_move::NODES,
        Kind::LogSearch => log_search::NODES,
        Kind::Sync => sync::NODES,
        _ => testbed::NODES,
    };
    let testbed = create_lab(options, nodes, interrupted.clone()).await?;
    let trials = |default: usize| options.trials.unwrap_or(default);
    let is_selected = |kind| options.kind == Kind::All || options.kind == kind;
    if is_selected(Kind::Idle) {
        figures.extend(idle::run(&testbed, options.seconds).await.context("idle")?);
    }
    if options.kind == Kind::Rollout {
        figures.extend(rollout::run(&testbed, trials(5)).await.context("rollout")?);
    }
    if options.kind == Kind::Build {
        build::run(&testbed, trials(3), figures).await.context("build")?;
    }
    if options.kind == Kind::Stack {
        figures.extend(stack::run(&testbed, trials(5)).await.context("stack")?);
    }
    if options.kind == Kind::Api {
        figures.extend(api::run(&testbed, options.seconds, trials(20), options.grants).await.context("api")?);
    }
    if options.kind == Kind::Ports {
        figures.extend(ports::run(&testbed, trials(5)).await.context("ports")?);
    }
    if options.kind == Kind::Observe {
        figures.extend(observe::run(&testbed, trials(40)).await.context("observe")?);
    }
    if options.kind == Kind::Page {
        let measured = page::run(&testbed, options.size, options.seconds, trials(3), interrupted);
        figures.extend(measured.await.context("page")?);
    }
    if options.kind == Kind::TaskExit {
        figures.extend(task_exit::run(&testbed, trials(100)).await.context("task-exit")?);
    }
    if options.kind == Kind::VolumeMove {
        figures.extend(volume_move::run(&testbed, trials(3)).await.context("volume-move")?);
    }
    if options.kind == Kind::LogSearch {
        figures.extend(log_search::run(&testbed, trials(5)).await.context("log-search")?);
    }
    if options.kind == Kind::Sync {
        figures.extend(sync::run(&testbed, options.repository, trials(5)).await.context("sync")?);
    }
    if is_selected(Kind::NodeLoss) {
        figures.extend(node_loss::run(&testbed, trials(10)).await.context("node-loss")?);
    }
    if is_selected(Kind::Failover) {
        figures.extend(failover::run(&testbed, Failure::ALL, trials(20)).await.context("failover")?);
    }
    // Not a part of `all`: it repeats the first third of `failover`, with more trials.
    if options.kind == Kind::LeaderKill {
        figures
            .extend(failover::run(&testbed, &[Failure::Killed], trials(100)).await.context("leader-kill")?);
    }
    // This one is last, because its nodes stay in the cluster.
    if is_selected(Kind::Cluster) {
        figures.extend(cluster::run(&testbed, options.size, trials(3)).await.context("cluster")?);
    }
    Ok(())
}

/// The size of this binary.
fn binary_size() -> Result<Figure> {
    let size = Path::new("/proc/self/exe").metadata().context("cannot stat the current executable")?.len();
    let samples: Samples = [size as f64 / 1e6].into_iter().collect();
    Figure::new("binary_mb", "size of the rswarm binary", Stat::Max, &samples, "MB")
        .context("the binary size has no sample")
}

/// Resolves when the user interrupts the program.
async fn wait_for_signal() -> anyhow::Error {
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let Ok(mut signals) = kinds.map(signal).into_iter().collect::<Result<Vec<_>, _>>() else {
        return anyhow::anyhow!("cannot catch signals");
    };
    let [first, second, third] = signals.as_mut_slice() else { return std::future::pending().await };
    tokio::select! {
        _ = first.recv() => {}
        _ = second.recv() => {}
        _ = third.recv() => {}
    }
    anyhow::anyhow!("interrupted; the lab is removed")
}

fn log_progress(message: &str) {
    eprintln!("{message}");
}

/// A service of the built-in image that runs `command`, or the image's own command if it is empty.
fn service(name: &str, replicas: u32, command: &[&str]) -> ServiceSpec {
    let mut container = ContainerSpec::new(rswarm_containers::image::BUILTIN_IMAGE);
    container.command = command.iter().map(|arg| (*arg).to_owned()).collect();
    ServiceSpec::new(name, replicas, container)
}

/// A service that runs the built-in image's own command.
fn demo_service(name: &str, replicas: u32) -> ServiceSpec {
    service(name, replicas, &[])
}

fn ingress_port(published: u16, target: u16) -> PortSpec {
    PortSpec {
        published: Some(published),
        target,
        protocol: Protocol::Tcp,
        mode: PortMode::Ingress,
        proxy_protocol: false,
        host_ip: None,
    }
}
