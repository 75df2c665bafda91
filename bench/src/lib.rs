//! `rswarm bench`: each benchmark creates a lab of real nodes, injects faults, takes measurements and removes it.
//! The names of the results are stable across releases.

mod api;
pub mod authority;
pub mod browser;
mod cluster;
pub mod command;
pub mod exec;
mod failover;
mod figure;
pub mod gateway;
mod idle;
mod lab;
mod load;
mod machine;
mod node_loss;
mod observe;
mod overlay;
mod page;
pub mod raft;
mod restart;
mod rollout;
mod schedule;
mod site;
mod stack;
mod start;
mod task_exit;
mod volume_move;

use anyhow::{Context, Result, bail};
pub use cluster::Size;
use failover::End;
pub use figure::{Figure, table};
use figure::{Of, Samples};
use rswarm_control::model::{ContainerSpec, PortMode, PortSpec, Protocol, ServiceSpec};
use site::Site;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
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
    /// Deploying a stack of 100 services on three nodes: planning, starting tasks, and redeploying without changes
    Stack,
    /// The Docker API: listing 1,000 services and their tasks, and streaming events to clients
    Api,
    /// The gateway compared with nginx, Traefik and Caddy: throughput by connection type, and idle WebSockets;
    /// as root, also how quickly three nodes apply a route change and serve a new service's certificate
    Gateway,
    /// The cost of metrics and of the CPU and memory history on a node with 100 tasks
    Observe,
    /// The web UI in Chromium, with 1,000 nodes and 20,000 tasks
    Page,
    /// Time from a task's exit until none of five nodes sends it new connections
    TaskExit,
    /// Moving a 1 GB volume to another node compared with tar, and the downtime of a service that writes to it
    VolumeMove,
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
    /// All of the above except leader-kill, exec, rollout, stack, api, gateway, observe, page, task-exit, volume-move
    /// and lab, in this order
    All,
}

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The benchmark to run.
    pub kind: Kind,
    /// How often each is repeated; by default as often as it needs.
    pub trials: Option<usize>,
    /// How long idling and the wait for elections last, in seconds.
    pub seconds: u64,
    /// Busy threads per CPU during the elections benchmark.
    pub hogs: usize,
    /// The name of the lab.
    pub name: String,
    /// The size of the cluster without containers.
    pub size: Size,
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
        && let Some(why) = browser::missing()
    {
        bail!(why);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start")?;
    let interrupted = Arc::new(AtomicBool::new(false));
    let result = runtime.block_on(async {
        tokio::select! {
            done = measure(options, figures, interrupted.clone()) => done,
            error = interrupt() => {
                interrupted.store(true, Ordering::Relaxed);
                note("interrupted; the lab is being removed");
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
        figures.push(binary()?);
    }
    match options.kind {
        Kind::Raft | Kind::Join | Kind::Restart | Kind::Elections | Kind::Schedule => {}
        Kind::Exec => {
            machine::facts(&std::env::temp_dir())?.iter().for_each(|fact| note(fact));
            let (trials, interrupted) = (options.trials.unwrap_or(40), interrupted.clone());
            let measured = tokio::task::spawn_blocking(move || exec::run(trials, interrupted)).await;
            figures.extend(measured.context("the benchmark broke off")?.context("exec")?);
        }
        Kind::Lab => {
            let (name, trials, interrupted) =
                (options.name.clone(), options.trials.unwrap_or(5), interrupted.clone());
            let measured = tokio::task::spawn_blocking(move || lab::run(&name, trials, &interrupted)).await;
            figures.extend(measured.context("the benchmark broke off")?.context("lab")?);
        }
        Kind::Gateway => {
            machine::facts(&std::env::temp_dir())?.iter().for_each(|fact| note(fact));
            let (trials, halted) = (options.trials.unwrap_or(3), interrupted.clone());
            let measured = tokio::task::spawn_blocking(move || gateway::run(trials, halted)).await;
            figures.extend(measured.context("the benchmark broke off")?.context("gateway")?);
            if let Err(why) = rswarm_chaos::lab::require_root() {
                note(&format!("the gateways of a cluster: not measured ({why})"));
            } else {
                let site = Site::up(&options.name, gateway::cluster::NODES, interrupted.clone()).await?;
                figures.extend(gateway::cluster::run(&site, trials).await.context("gateway")?);
            }
        }
        Kind::Overlay => machine::facts(&std::env::temp_dir())?.iter().for_each(|fact| note(fact)),
        Kind::Start => on_one_node(options, figures, interrupted.clone()).await?,
        _ => {
            if options.kind == Kind::All {
                on_one_node(options, figures, interrupted.clone()).await?;
            }
            on_a_lab(options, figures, interrupted.clone()).await?;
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
            let done = overlay::run(trials, &interrupted, &mut figures);
            (figures, done)
        });
        let (measured, done) = measured.await.context("the benchmark broke off")?;
        figures.extend(measured);
        done.context("overlay")?;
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

/// A start on a single node, where no other manager is asked and no other node is updated.
async fn on_one_node(
    options: &Options,
    figures: &mut Vec<Figure>,
    interrupted: Arc<AtomicBool>,
) -> Result<()> {
    let site = lay_out(options, 1, interrupted).await?;
    figures.extend(start::run(&site, options.trials.unwrap_or(20)).await.context("start")?);
    Ok(())
}

/// Creates a lab, and prints the machine details that affect its results.
async fn lay_out(options: &Options, nodes: u8, interrupted: Arc<AtomicBool>) -> Result<Site> {
    let site = Site::up(&options.name, nodes, interrupted).await?;
    for fact in machine::facts(site.directory())?.into_iter().chain(machine::peers()) {
        note(&fact);
    }
    Ok(site)
}

async fn on_a_lab(options: &Options, figures: &mut Vec<Figure>, interrupted: Arc<AtomicBool>) -> Result<()> {
    let nodes = match options.kind {
        Kind::Rollout => rollout::NODES,
        Kind::Stack => stack::NODES,
        Kind::Api => api::NODES,
        Kind::Observe => observe::NODES,
        Kind::TaskExit => task_exit::NODES,
        Kind::VolumeMove => volume_move::NODES,
        _ => site::NODES,
    };
    let site = lay_out(options, nodes, interrupted.clone()).await?;
    let trials = |default: usize| options.trials.unwrap_or(default);
    let chosen = |kind| options.kind == Kind::All || options.kind == kind;
    if chosen(Kind::Idle) {
        figures.extend(idle::run(&site, options.seconds).await.context("idle")?);
    }
    if options.kind == Kind::Rollout {
        figures.extend(rollout::run(&site, trials(5)).await.context("rollout")?);
    }
    if options.kind == Kind::Stack {
        figures.extend(stack::run(&site, trials(5)).await.context("stack")?);
    }
    if options.kind == Kind::Api {
        figures.extend(api::run(&site, options.seconds, trials(20)).await.context("api")?);
    }
    if options.kind == Kind::Observe {
        figures.extend(observe::run(&site, trials(40)).await.context("observe")?);
    }
    if options.kind == Kind::Page {
        let measured = page::run(&site, options.size, options.seconds, trials(3), interrupted);
        figures.extend(measured.await.context("page")?);
    }
    if options.kind == Kind::TaskExit {
        figures.extend(task_exit::run(&site, trials(100)).await.context("task-exit")?);
    }
    if options.kind == Kind::VolumeMove {
        figures.extend(volume_move::run(&site, trials(3)).await.context("volume-move")?);
    }
    if chosen(Kind::NodeLoss) {
        figures.extend(node_loss::run(&site, trials(10)).await.context("node-loss")?);
    }
    if chosen(Kind::Failover) {
        figures.extend(failover::run(&site, End::ALL, trials(20)).await.context("failover")?);
    }
    // Not a part of `all`: it repeats the first third of `failover`, with more trials.
    if options.kind == Kind::LeaderKill {
        figures.extend(failover::run(&site, &[End::Killed], trials(100)).await.context("leader-kill")?);
    }
    // This one is last, because its nodes stay in the cluster.
    if chosen(Kind::Cluster) {
        figures.extend(cluster::run(&site, options.size, trials(3)).await.context("cluster")?);
    }
    Ok(())
}

/// The size of this binary.
fn binary() -> Result<Figure> {
    let size = Path::new("/proc/self/exe").metadata().context("cannot stat the current executable")?.len();
    let samples: Samples = [size as f64 / 1e6].into_iter().collect();
    Figure::new("binary_mb", "this program", Of::Max, &samples, "MB").context("one sample makes a figure")
}

/// Resolves when the user interrupts the program.
async fn interrupt() -> anyhow::Error {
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

fn note(message: &str) {
    eprintln!("{message}");
}

/// A service of the built-in image that runs `command`, or the image's own command if it is empty.
fn service(name: &str, replicas: u32, command: &[&str]) -> ServiceSpec {
    let mut container = ContainerSpec::new(rswarm_containers::image::BUILTIN_IMAGE);
    container.command = command.iter().map(|word| (*word).to_owned()).collect();
    ServiceSpec::new(name, replicas, container)
}

/// A service that runs the built-in image's own command.
fn demo_service(name: &str, replicas: u32) -> ServiceSpec {
    service(name, replicas, &[])
}

fn published(published: u16, target: u16) -> PortSpec {
    PortSpec {
        published: Some(published),
        target,
        protocol: Protocol::Tcp,
        mode: PortMode::Ingress,
        proxy_protocol: false,
        host_ip: None,
    }
}
