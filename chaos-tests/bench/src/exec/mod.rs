//! The container runtime without a cluster: the latency from the call to the first instruction, the throughput for
//! 100 containers, and the memory of each shim. rswarm's executor alternates with the installed OCI runtimes.
//!
//! All of them use cgroup v2, without limits. On a host that also has cgroup v1, this process mounts its own view
//! of the hierarchy, which it can do only while it is single-threaded.

mod docker;
pub mod floor;
mod oci;
mod program;

use super::figure::{Figure, Samples, Stat};
use super::log_progress;
use anyhow::{Context, Result, ensure};
use docker::Docker;
use floor::Floor;
use oci::{Bundle, OciRuntime};
use program::TimestampPipe;
use rswarm_chaos::process;
use rswarm_containers::executor::{Config, ContainerRequest, Executor, Mount};
use rswarm_demo::stamp;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;
use tokio::runtime::Runtime;

/// Trials that are not counted.
const WARM_UP_TRIALS: usize = 4;
/// How many containers are started in one run, and how many of them at the same time.
const BATCH_SIZE: usize = 100;
const CONCURRENCY: usize = 8;
/// How often each runtime starts the hundred containers.
const BATCH_ROUNDS: usize = 3;
/// How many containers run when their shims' memory is measured.
const SHIMS: usize = 20;

/// Gives this process its own view of the cgroups, on a host that has more than the unified hierarchy. Must be
/// called while the process is single-threaded.
pub fn prepare() -> Result<()> {
    let unified = Path::new("/sys/fs/cgroup/unified");
    if !unified.join("cgroup.procs").exists() {
        let is_v2_only = Path::new("/sys/fs/cgroup/cgroup.procs").exists();
        ensure!(is_v2_only, "cgroup v2 is not mounted at /sys/fs/cgroup");
        return Ok(());
    }
    use nix::mount::{MsFlags, mount};
    let none = None::<&str>;
    let mount_private = || -> nix::Result<()> {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS)?;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
        mount(Some(unified), "/sys/fs/cgroup", none, MsFlags::MS_BIND, none)
    };
    mount_private().context("cannot mount a private cgroup v2 hierarchy")
}

/// Measures `trials` starts of each kind. Blocks. Once interrupted, it removes what it created and returns.
pub fn run(trials: usize, interrupted: Arc<AtomicBool>) -> Result<Vec<Figure>> {
    let base = create_directory_in(&std::env::temp_dir())?;
    // A daemon keeps the state of running containers below `/run`, which is in memory on most machines.
    let memory = Path::new("/dev/shm");
    let run = if memory.is_dir() { create_directory_in(memory)? } else { base.join("run") };
    let testbed = Testbed::new(base.clone(), run.clone(), interrupted);
    let measured = testbed.and_then(|mut testbed| {
        let measured = testbed.measure(trials);
        let cleaned = testbed.clean_up();
        measured.and_then(|figures| cleaned.map(|()| figures))
    });
    let removed =
        [&run, &base].into_iter().filter(|directory| directory.exists()).try_for_each(|directory| {
            std::fs::remove_dir_all(directory)
                .with_context(|| format!("cannot remove {}", directory.display()))
        });
    measured.and_then(|figures| removed.map(|()| figures))
}

fn create_directory_in(parent: &Path) -> Result<PathBuf> {
    let directory = parent.join(format!("rswarm-bench-exec-{}", std::process::id()));
    std::fs::create_dir(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
    Ok(directory)
}

struct Testbed {
    base: PathBuf,
    image: PathBuf,
    /// A separate runtime, so that cleanup still works after everything else has been canceled.
    runtime: Runtime,
    executor: Executor,
    floor: Floor,
    peers: Vec<OtherRuntime>,
    /// Containers created so far, by any runtime.
    created: AtomicUsize,
    interrupted: Arc<AtomicBool>,
}

/// Another container runtime.
enum OtherRuntime {
    OciRuntime(OciRuntime),
    Docker(Docker),
}

impl OtherRuntime {
    fn name(&self) -> &'static str {
        match self {
            Self::OciRuntime(runtime) => runtime.name(),
            Self::Docker(_) => "docker",
        }
    }

    fn bundle(&self, id: &str, stamp: &TimestampPipe) -> Result<Bundle> {
        match self {
            Self::OciRuntime(runtime) => runtime.bundle(id, stamp),
            Self::Docker(docker) => docker.bundle(id, stamp),
        }
    }

    fn clean_up(&self) {
        match self {
            Self::OciRuntime(runtime) => runtime.clean_up(),
            Self::Docker(docker) => docker.clean_up(),
        }
    }
}

/// The runtime that starts a container.
#[derive(Clone, Copy)]
enum Launcher {
    Rswarm,
    Floor,
    OtherRuntime(usize),
}

impl Testbed {
    fn new(base: PathBuf, run: PathBuf, interrupted: Arc<AtomicBool>) -> Result<Self> {
        let runtime = Runtime::new().context("cannot start the async runtime")?;
        let image = base.join("image");
        program::create_image(&image)?;
        let config = Config {
            root_dir: base.join("root"),
            run_dir: run.join("containers"),
            cgroup_parent: format!("rswarm-bench-exec-{}", std::process::id()),
            cgroup_mount: "/sys/fs/cgroup".into(),
            user_ids: Default::default(),
            runtime: None,
        };
        let executor = runtime.block_on(Executor::open(config)).context("cannot open an executor")?;
        let root = base.join("bare");
        program::create_image(&root)?;
        let floor = Floor::new(&root)?;
        let spec = runtime.block_on(spec(&executor, &base, &image))?;
        let mut peers = Vec::new();
        for name in ["runc", "crun"] {
            match OciRuntime::find(name, &base, &run, &spec)? {
                Some(mut peer) => {
                    match peer.probe(&TimestampPipe::new(base.join(format!("stamp-{name}")))?) {
                        Ok(()) => {
                            log_progress(&format!("{name}: {}", peer.version()));
                            peers.push(OtherRuntime::OciRuntime(peer));
                        }
                        Err(error) => log_progress(&format!("{name}: not measured: {error:#}")),
                    }
                }
                None => log_progress(&format!("{name}: not measured (not installed)")),
            }
        }
        match Docker::find(&base)? {
            Some(docker) => {
                log_progress(&format!("docker: {}", docker.version()));
                peers.push(OtherRuntime::Docker(docker));
            }
            None => log_progress("docker: not measured (dockerd is not responding)"),
        }
        Ok(Self { base, image, runtime, executor, floor, peers, created: AtomicUsize::new(0), interrupted })
    }

    fn clean_up(&mut self) -> Result<()> {
        self.peers.iter().for_each(OtherRuntime::clean_up);
        self.runtime.block_on(self.executor.purge()).context("cannot purge the executor")
    }

    fn launchers(&self) -> Vec<Launcher> {
        [Launcher::Rswarm, Launcher::Floor]
            .into_iter()
            .chain((0..self.peers.len()).map(Launcher::OtherRuntime))
            .collect()
    }

    fn measure(&mut self, trials: usize) -> Result<Vec<Figure>> {
        let latency = self.measure_latency(trials)?;
        let throughput = self.measure_throughput()?;
        let shims = self.measure_shim_memory()?;
        let kb = Figure::new(
            "exec.shim_private_kb",
            "private memory per shim, with 20 running",
            Stat::Median,
            &shims,
            "kB",
        );
        let kb = kb.map(|figure| figure.target("<=200"));
        Ok(latency.into_iter().chain(throughput).chain(kb).collect())
    }

    /// The time from the call to the first instruction. The runtimes take turns, in an order that changes from
    /// round to round.
    fn measure_latency(&mut self, trials: usize) -> Result<Vec<Figure>> {
        let launchers = self.launchers();
        let mut times: Vec<Samples> = launchers.iter().map(|_| Samples::default()).collect();
        for round in 0..WARM_UP_TRIALS + trials {
            for offset in 0..launchers.len() {
                let index = (round + offset) % launchers.len();
                let ms = self.time_start(launchers[index]).with_context(|| self.name(launchers[index]))?;
                if round >= WARM_UP_TRIALS {
                    times[index].push(ms);
                }
            }
        }
        let mut figures = Vec::new();
        for (launcher, times) in launchers.iter().zip(&times) {
            let [p50, p99, description] = match self.name(*launcher).as_str() {
                "us" => {
                    ["exec.first.p50_ms", "exec.first.p99_ms", "create and start to the first instruction"]
                }
                "floor" => ["floor.first.p50_ms", "floor.first.p99_ms", "the same with a bare clone"],
                "runc" => ["runc.first.p50_ms", "runc.first.p99_ms", "the same with runc, without a shim"],
                "docker" => ["docker.first.p50_ms", "docker.first.p99_ms", "the same with docker run"],
                _ => ["crun.first.p50_ms", "crun.first.p99_ms", "the same with crun, without a shim"],
            };
            figures.extend(Figure::new(p50, description, Stat::Median, times, "ms"));
            figures.extend(Figure::new(p99, description, Stat::P99, times, "ms"));
        }
        for (launcher, baseline_times) in launchers.iter().zip(&times).skip(1) {
            let (metric, description, target) = match self.name(*launcher).as_str() {
                "floor" => ("exec.first.vs_floor", "latency relative to the bare clone's", "<=6"),
                "runc" => ("exec.first.vs_runc", "latency relative to runc's", "<=0.35"),
                "docker" => continue,
                _ => ("exec.first.vs_crun", "latency relative to crun's", "<=1"),
            };
            let ratios: Samples =
                times[0].iter().zip(baseline_times.iter()).map(|(us, other)| us / other).collect();
            figures.extend(
                Figure::new(metric, description, Stat::Median, &ratios, "")
                    .map(|figure| figure.target(target)),
            );
        }
        Ok(figures)
    }

    fn name(&self, launcher: Launcher) -> String {
        match launcher {
            Launcher::Rswarm => "us".into(),
            Launcher::Floor => "floor".into(),
            Launcher::OtherRuntime(index) => self.peers[index].name().into(),
        }
    }

    fn next_container(&self) -> Result<(String, TimestampPipe)> {
        ensure!(!self.interrupted.load(Ordering::Relaxed), "interrupted");
        let number = self.created.fetch_add(1, Ordering::Relaxed);
        let id = format!("bench-exec-{}-{number}", std::process::id());
        let stamp = TimestampPipe::new(self.base.join(format!("stamp-{number}")))?;
        Ok((id, stamp))
    }

    /// Milliseconds from the call to the first instruction.
    fn time_start(&mut self, launcher: Launcher) -> Result<f64> {
        let (id, stamp) = self.next_container()?;
        let (called_at, started_at) = match launcher {
            Launcher::Rswarm => {
                let called_at = stamp::boot_time_ns();
                let starting =
                    self.runtime.spawn(start(self.executor.clone(), self.request(&id, &stamp, false)));
                let started_at = stamp.read()?;
                self.runtime.block_on(starting).context("the task that starts the container panicked")??;
                self.runtime.block_on(finish(&self.executor, &id))?;
                (called_at, started_at)
            }
            Launcher::Floor => {
                // The bare container's pipe is inside its root.
                let stamp = TimestampPipe::new(self.base.join("bare/stamp"))?;
                self.floor.request_start()?;
                let started_at = stamp.read()?;
                (self.floor.read_start_time()?, started_at)
            }
            Launcher::OtherRuntime(index) => {
                let container = self.peers[index].bundle(&id, &stamp)?;
                let called_at = stamp::boot_time_ns();
                let running = container.run()?;
                let started_at = stamp.read()?;
                running.finish()?;
                (called_at, started_at)
            }
        };
        Ok(started_at.saturating_sub(called_at) as f64 / 1e6)
    }

    fn request(&self, id: &str, stamp: &TimestampPipe, keeps_running: bool) -> ContainerRequest {
        let args = [program::PATH, "stay"].into_iter().take(1 + usize::from(keeps_running)).map(String::from);
        let mut request = ContainerRequest::new(id, vec![self.image.clone()], args.collect());
        let source = stamp.directory().to_path_buf();
        request.mounts.push(Mount::Bind {
            source,
            target: program::STAMP_MOUNT_PATH.into(),
            readonly: false,
        });
        request
    }

    /// Runs 100 containers to completion, eight at a time. The runtimes take turns.
    fn measure_throughput(&mut self) -> Result<Vec<Figure>> {
        let launchers: Vec<Launcher> =
            self.launchers().into_iter().filter(|launcher| !matches!(launcher, Launcher::Floor)).collect();
        let mut rates: Vec<Samples> = launchers.iter().map(|_| Samples::default()).collect();
        for round in 0..BATCH_ROUNDS {
            for offset in 0..launchers.len() {
                let index = (round + offset) % launchers.len();
                let rate = self.run_batch(launchers[index]).with_context(|| self.name(launchers[index]))?;
                log_progress(&format!(
                    "{BATCH_SIZE} containers by {}: {rate:.1} a second",
                    self.name(launchers[index])
                ));
                rates[index].push(rate);
            }
        }
        let mut figures = Vec::new();
        for (launcher, samples) in launchers.iter().zip(&rates) {
            let (metric, description) = match self.name(*launcher).as_str() {
                "us" => ("exec.hundred.per_s", "containers run to completion per second, 8 at a time"),
                "runc" => ("runc.hundred.per_s", "the same with runc"),
                "docker" => ("docker.hundred.per_s", "the same with docker run"),
                _ => ("crun.hundred.per_s", "the same with crun"),
            };
            figures.extend(Figure::new(metric, description, Stat::Median, samples, "/s"));
        }
        for (launcher, baseline_rates) in launchers.iter().zip(&rates).skip(1) {
            let ratios: Samples =
                rates[0].iter().zip(baseline_rates.iter()).map(|(us, other)| us / other).collect();
            let figure = match self.name(*launcher).as_str() {
                "runc" => Figure::new(
                    "exec.hundred.vs_runc",
                    "throughput relative to runc's",
                    Stat::Median,
                    &ratios,
                    "",
                )
                .map(|figure| figure.target(">=3")),
                "docker" => {
                    let description = "throughput relative to docker run's";
                    Figure::new("exec.hundred.vs_docker", description, Stat::Median, &ratios, "")
                        .map(|figure| figure.target(">=15"))
                }
                _ => Figure::new(
                    "exec.hundred.vs_crun",
                    "throughput relative to crun's",
                    Stat::Median,
                    &ratios,
                    "",
                ),
            };
            figures.extend(figure);
        }
        Ok(figures)
    }

    /// Containers run to completion per second.
    fn run_batch(&self, launcher: Launcher) -> Result<f64> {
        let remaining = AtomicUsize::new(BATCH_SIZE);
        let take = || {
            remaining
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |remaining| remaining.checked_sub(1))
                .is_ok()
        };
        let run_one = || -> Result<()> {
            let (id, stamp) = self.next_container()?;
            match launcher {
                Launcher::Rswarm | Launcher::Floor => {
                    let request = self.request(&id, &stamp, false);
                    let starting = self.runtime.spawn(start(self.executor.clone(), request));
                    stamp.read()?;
                    self.runtime
                        .block_on(starting)
                        .context("the task that starts the container panicked")??;
                    self.runtime.block_on(finish(&self.executor, &id))
                }
                Launcher::OtherRuntime(index) => {
                    let running = self.peers[index].bundle(&id, &stamp)?.run()?;
                    stamp.read()?;
                    running.finish()
                }
            }
        };
        let started_at = Instant::now();
        let workers = || -> Result<()> {
            while take() {
                run_one()?;
            }
            Ok(())
        };
        std::thread::scope(|scope| {
            let handles: Vec<_> = (0..CONCURRENCY).map(|_| scope.spawn(workers)).collect();
            handles.into_iter().try_for_each(|worker| worker.join().expect("a worker thread panicked"))
        })?;
        if let Launcher::Rswarm = launcher {
            self.runtime.block_on(self.executor.wait_for_deletions());
        }
        Ok(BATCH_SIZE as f64 / started_at.elapsed().as_secs_f64())
    }

    /// The private memory of each shim while its container runs, in kB.
    fn measure_shim_memory(&self) -> Result<Samples> {
        let mut running = Vec::new();
        for _ in 0..SHIMS {
            let (id, stamp) = self.next_container()?;
            let starting = self.runtime.spawn(start(self.executor.clone(), self.request(&id, &stamp, true)));
            stamp.read()?;
            running.push((
                id,
                self.runtime.block_on(starting).context("the task that starts the container panicked")??,
            ));
        }
        let private =
            running.iter().map(|(_, shim)| Ok(process::usage(*shim)?.private_bytes as f64 / 1000.0));
        let private = private.collect::<Result<Samples>>()?;
        for (id, _) in &running {
            self.runtime.block_on(self.executor.remove(id))?;
        }
        Ok(private)
    }
}

/// The OCI specification of a container of this executor.
async fn spec(executor: &Executor, base: &Path, image: &Path) -> Result<serde_json::Value> {
    let id = "bench-exec-spec";
    let request = ContainerRequest::new(id, vec![image.to_path_buf()], vec![program::PATH.into()]);
    executor.create(request).await?;
    let path = base.join("root/containers").join(id).join("config.json");
    let bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    // The container is not removed: the other runtimes' containers bind files that were made for it.
    serde_json::from_slice(&bytes).context("cannot parse the OCI specification")
}

/// Creates and starts a container. Returns the process id of its shim.
async fn start(executor: Executor, request: ContainerRequest) -> Result<i32> {
    let id = request.id.clone();
    executor.create(request).await?;
    Ok(executor.start(&id).await?.shim_pid)
}

/// Waits for a container to exit, and removes it.
async fn finish(executor: &Executor, id: &str) -> Result<()> {
    let exit = executor.wait(id).await?;
    ensure!(exit.code == 0, "the container exited with {exit:?}");
    Ok(executor.remove(id).await?)
}
