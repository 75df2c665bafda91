//! Compares overlay and VXLAN throughput under controlled conditions: with every thread pinned to a CPU, with the
//! congestion control of most distributions, with parallel streams, and on links with loss or delay. The kernel's
//! CPU placement can change the throughput of the same binary by half, so small improvements show in the pinned case.

use super::flow::Conditions;
use crate::figure::{Figure, Samples, Stat};
use crate::log_progress;
use anyhow::{Context, Result, ensure};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use rswarm_chaos::lab::Link;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The name of the threads that carry the overlay's packets.
const DATA_THREAD: &str = "overlay";
/// How long a thread may take to appear under its name.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The throughput and CPU cost of a stream.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct StreamResult {
    /// Megabits a second.
    pub mbit: f64,
    /// CPU seconds per gigabyte.
    pub cpu_s_per_gb: f64,
}

/// Measurements under the same conditions.
pub struct Scenario {
    /// A human-readable description.
    pub name: &'static str,
    pub conditions: Conditions,
    /// The faults of the link, in each direction.
    pub link: Link,
    /// The name and the description of each figure: speed, then CPU time.
    figures: [(&'static str, &'static str); 2],
    samples: [Samples; 2],
}

impl Scenario {
    fn new(name: &'static str, conditions: Conditions, figures: [(&'static str, &'static str); 2]) -> Self {
        Self { name, conditions, link: Link::default(), figures, samples: Default::default() }
    }

    /// Adds a measurement of the overlay, and one of VXLAN from the same round.
    pub fn push(&mut self, overlay: StreamResult, vxlan: StreamResult) {
        let values = [overlay.mbit / vxlan.mbit, overlay.cpu_s_per_gb / vxlan.cpu_s_per_gb];
        self.samples.iter_mut().zip(values).for_each(|(samples, value)| samples.push(value));
    }

    pub fn figures(&self) -> impl Iterator<Item = Figure> {
        let pairs = self.figures.into_iter().zip(&self.samples);
        pairs.filter_map(|((goal, description), samples)| {
            Figure::new(goal, description, Stat::Median, samples, "x")
        })
    }
}

/// The scenarios that this machine can measure.
pub fn supported() -> Result<Vec<Scenario>> {
    let mut scenarios = Vec::new();
    match two_cpus()? {
        Some(cpus) => scenarios.push(Scenario::new(
            "pinned",
            Conditions { cpus: Some(cpus), ..Conditions::default() },
            [
                ("overlay.pinned.tcp1.vs_vxlan", "one TCP stream / VXLAN's, threads pinned to two CPUs"),
                ("overlay.pinned.cpu.vs_vxlan", "CPU time per GB / VXLAN's, same conditions"),
            ],
        )),
        None => log_progress("overlay: not measured with pinned threads (there is only one CPU)"),
    }
    let cubic = Conditions { congestion_control: Some("cubic"), ..Conditions::default() };
    let has_cubic = cubic.are_supported();
    if has_cubic {
        let figures = [
            ("overlay.cubic.tcp1.vs_vxlan", "one TCP stream / VXLAN's, containers use cubic"),
            ("overlay.cubic.cpu.vs_vxlan", "CPU time per GB / VXLAN's, same conditions"),
        ];
        scenarios.push(Scenario::new("cubic", cubic, figures));
    } else {
        log_progress("overlay: not measured with cubic (this kernel lacks it)");
    }
    let figures = [
        ("overlay.tcp4.vs_vxlan", "four TCP streams at once / VXLAN's"),
        ("overlay.tcp4.cpu.vs_vxlan", "CPU time per GB / VXLAN's, same conditions"),
    ];
    scenarios.push(Scenario::new(
        "four streams",
        Conditions { extra_streams: 3, ..Conditions::default() },
        figures,
    ));

    let default = if has_cubic { cubic } else { Conditions::default() };
    let figures = [
        ("overlay.loss.tcp1.vs_vxlan", "one TCP stream / VXLAN's, 1% packet loss"),
        ("overlay.loss.cpu.vs_vxlan", "CPU time per GB / VXLAN's, including the link emulation"),
    ];
    scenarios.push(Scenario {
        link: Link { loss: 100, ..Link::default() },
        ..Scenario::new("1% loss", default, figures)
    });
    let figures = [
        ("overlay.delay.tcp1.vs_vxlan", "one TCP stream / VXLAN's, 20 ms delay each way"),
        ("overlay.delay.cpu.vs_vxlan", "CPU time per GB / VXLAN's, including the link emulation"),
    ];
    let link = Link { delay_us: 20_000, ..Link::default() };
    scenarios.push(Scenario { link, ..Scenario::new("20 ms delay", default, figures) });
    Ok(scenarios)
}

/// The first two CPUs that this process may use.
fn two_cpus() -> Result<Option<[CpuSet; 2]>> {
    let allowed_cpus = sched_getaffinity(Pid::from_raw(0)).context("cannot get the CPU affinity")?;
    let mut cpu_ids = (0..CpuSet::count()).filter(|number| allowed_cpus.is_set(*number).unwrap_or(false));
    let (Some(first), Some(second)) = (cpu_ids.next(), cpu_ids.next()) else { return Ok(None) };
    let mut one = CpuSet::new();
    let mut other = CpuSet::new();
    one.set(first)?;
    other.set(second)?;
    Ok(Some([one, other]))
}

/// Data threads that stay pinned to their CPUs until this value is dropped.
pub struct Pinned<'t> {
    threads: &'t [Pid],
    all: CpuSet,
}

impl<'t> Pinned<'t> {
    /// Pins the threads between sender and receiver alternately to the CPUs of `conditions`, so that adjacent threads
    /// never share one. Does nothing if `conditions` specifies no CPUs.
    pub fn new(threads: &'t [Pid], conditions: &Conditions) -> Result<Self> {
        let all = sched_getaffinity(Pid::from_raw(0)).context("cannot get the CPU affinity")?;
        let Some([sender_cpu, receiver_cpu]) = conditions.cpus else {
            return Ok(Self { threads: &[], all });
        };
        let pinned = Self { threads, all };
        for (thread, cpu) in threads.iter().zip([receiver_cpu, sender_cpu].iter().cycle()) {
            sched_setaffinity(*thread, cpu).context("cannot set a data thread's CPU affinity")?;
        }
        Ok(pinned)
    }
}

impl Drop for Pinned<'_> {
    fn drop(&mut self) {
        for thread in self.threads {
            if let Err(error) = sched_setaffinity(*thread, &self.all) {
                tracing::warn!(%error, "cannot restore a data thread's CPU affinity");
            }
        }
    }
}

/// Calls `start`, which starts an overlay in this process. Returns its result, and the overlay's data thread.
pub fn with_data_thread<T>(start: impl FnOnce() -> Result<T>) -> Result<(T, Pid)> {
    let before = data_threads()?;
    let started = start()?;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        // The thread sets its name itself, which may come a moment later.
        if let Some(thread) = data_threads()?.difference(&before).next() {
            return Ok((started, Pid::from_raw(*thread)));
        }
        ensure!(Instant::now() < deadline, "the overlay has no thread called {DATA_THREAD}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn data_threads() -> Result<BTreeSet<i32>> {
    let threads = std::fs::read_dir("/proc/self/task").context("cannot list the threads of this process")?;
    let data_thread = |entry: std::fs::DirEntry| {
        let name = std::fs::read_to_string(entry.path().join("comm")).ok()?;
        (name.trim_end() == DATA_THREAD).then(|| entry.file_name().to_str()?.parse::<i32>().ok())?
    };
    Ok(threads.flatten().filter_map(data_thread).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_compares_measurements_of_the_same_round() {
        let mut scenarios = supported().unwrap();
        let Some(scenario) = scenarios.first_mut() else { return };
        for speed in [10.0, 20.0, 30.0] {
            let vxlan = StreamResult { mbit: speed, cpu_s_per_gb: 1.0 };
            let overlay = StreamResult { mbit: speed / 2.0, cpu_s_per_gb: 1.5 };
            scenario.push(overlay, vxlan);
        }
        let values: Vec<f64> = scenario.figures().map(|figure| figure.value).collect();
        assert_eq!(values, [0.5, 1.5]);
    }

    #[test]
    fn a_data_thread_is_pinned_only_as_long_as_it_is_measured() {
        let Some(cpus) = two_cpus().unwrap() else { return };
        let (stop, stopped) = std::sync::mpsc::channel::<()>();
        let (handle, thread) = with_data_thread(|| {
            let builder = std::thread::Builder::new().name(DATA_THREAD.into());
            Ok(builder.spawn(move || stopped.recv())?)
        })
        .unwrap();
        let before = sched_getaffinity(thread).unwrap();
        let conditions = Conditions { cpus: Some(cpus), ..Conditions::default() };
        let threads = [thread];
        let pinned = Pinned::new(&threads, &conditions).unwrap();
        assert_eq!(sched_getaffinity(thread).unwrap(), cpus[1], "the thread is not on the sender's CPU");
        drop(pinned);
        assert_eq!(sched_getaffinity(thread).unwrap(), before);
        drop(stop);
        let _ = handle.join().unwrap();
    }
}
