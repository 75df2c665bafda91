//! CPU and memory usage over the last hour and the last day, for investigating incidents afterward. The history is
//! bounded, lives only in this process's memory, and is handed over to the next daemon with the sockets.

mod rings;
mod traffic;

use super::ledger::{UsageLedger, add_usage};
use super::volume_sizes::VolumeSizes;
use super::{task_runner, usage_since};
use prost::Message as _;
use rings::{Measurement, MeasurementsByTask, RingBuffers};
use rswarm_base::{machine, machine_load};
use rswarm_containers::executor::{Executor, UsageSample};
use rswarm_control::dispatch::assignment::Assignment;
use rswarm_control::model::namespace_of;
use rswarm_control::time::Timestamp;
use rswarm_netoverlay::Sockets;
use rswarm_proto::v1 as pb;
use rustix::fs::{MemfdFlags, memfd_create};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

/// The sampling interval, and the number of samples per hour.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const SAMPLES_PER_HOUR: usize = 360;
/// How many samples are averaged into one daily data point, and the number of such points in a day.
const SAMPLES_PER_BUCKET: u64 = 30;
const BUCKETS_PER_DAY: usize = 288;
/// The name under which the history is handed over to the next daemon, alongside the sockets.
const HANDOVER_NAME: &str = "history of use";
/// The maximum size read from the previous daemon, in bytes. A thousand tasks take less than half of it.
const HANDOVER_BYTES_MAX: u64 = 16 << 20;

/// The measurements of the last hour and the last day.
#[derive(Debug, Default)]
pub struct History {
    samples: Mutex<Samples>,
    pub(super) volume_sizes: VolumeSizes,
}

#[derive(Debug)]
struct Samples {
    /// The index of this process's first sample. The previous daemon's samples have lower indexes.
    first_index: u64,
    last_hour: RingBuffers,
    last_day: RingBuffers,
    ledger: UsageLedger,
    traffic: traffic::Traffic,
}

impl Default for Samples {
    fn default() -> Self {
        Self {
            first_index: 0,
            last_hour: RingBuffers::new(SAMPLES_PER_HOUR),
            last_day: RingBuffers::new(BUCKETS_PER_DAY),
            ledger: UsageLedger::default(),
            traffic: traffic::Traffic::default(),
        }
    }
}

impl History {
    /// The history that the previous daemon handed over with its sockets, or an empty one.
    pub fn from_handover(sockets: &mut Sockets, now: Timestamp) -> Self {
        let Some(memfd) = sockets.remove(HANDOVER_NAME) else { return Self::default() };
        match read(memfd) {
            Ok(memfd) => Self { samples: Mutex::new(Samples::from_handover(memfd, now)), ..Self::default() },
            Err(error) => {
                tracing::debug!(%error, "cannot read the resource usage history from the previous daemon");
                Self::default()
            }
        }
    }

    /// Hands the samples over to the next daemon, if there are any.
    pub fn hand_over(&self, sockets: &mut Sockets, now: Timestamp) {
        let handover = self.lock_samples().to_handover(now);
        if handover.hour.is_empty() {
            return;
        }
        match write_to_memfd(&handover) {
            Ok(file) => drop(sockets.insert(HANDOVER_NAME.to_owned(), file)),
            Err(error) => {
                tracing::debug!(%error, "cannot hand over the resource usage history to the next daemon")
            }
        }
    }

    /// The samples of the last hour, or of the last day if `use_last_day` is set. `now` is the current time.
    pub fn to_proto(&self, now: Timestamp, use_last_day: bool) -> pb::UseHistory {
        let samples = self.lock_samples();
        let step_ms = SAMPLE_INTERVAL.as_millis() as u64;
        let (rings, end_ms, step_ms) = if use_last_day {
            let since =
                samples.last_hour.end_step().saturating_sub(samples.last_day.end_step() * SAMPLES_PER_BUCKET);
            (&samples.last_day, now.0.saturating_sub(since * step_ms), SAMPLES_PER_BUCKET * step_ms)
        } else {
            (&samples.last_hour, now.0, step_ms)
        };
        pb::UseHistory { end_ms, step_ms: step_ms as u32, series: rings.to_proto() }
    }

    /// The gateway's responses in the last hour, or in the last day if `use_last_day` is set.
    pub fn traffic(&self, use_last_day: bool) -> Vec<pb::TrafficStep> {
        self.lock_samples().traffic.steps(use_last_day)
    }

    /// The usage of each namespace in the last `seconds`.
    pub fn namespace_usage(&self, seconds: u32) -> pb::UsePeriod {
        self.lock_samples().ledger.sum(u64::from(seconds) * 1000)
    }

    /// The cumulative resource usage of each namespace.
    pub fn namespace_totals(&self) -> BTreeMap<String, pb::NamespaceUse> {
        self.lock_samples().ledger.0.total.clone()
    }

    fn lock_samples(&self) -> MutexGuard<'_, Samples> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Samples {
    /// Adds the samples of one sampling interval. The first sample of a new daily bucket completes the previous bucket.
    fn add(&mut self, step: u64, measured: MeasurementsByTask) {
        if let Some(last) = self.last_hour.end_step().checked_sub(1) {
            let part = last / SAMPLES_PER_BUCKET;
            if step / SAMPLES_PER_BUCKET > part {
                let steps = part * SAMPLES_PER_BUCKET..(part + 1) * SAMPLES_PER_BUCKET;
                self.last_day.add(part, self.last_hour.means_by_task(&steps));
            }
        }
        self.last_hour.add(step, measured);
    }

    fn to_handover(&self, now: Timestamp) -> pb::UseLeft {
        pb::UseLeft {
            at_ms: now.0,
            end: self.last_hour.end_step(),
            hour: self.last_hour.to_proto(),
            day: self.last_day.to_proto(),
            day_end: self.last_day.end_step(),
            ledger: Some(self.ledger.0.clone()),
            traffic_hour: self.traffic.steps(false),
            traffic_day: self.traffic.steps(true),
        }
    }

    fn from_handover(handover: pb::UseLeft, now: Timestamp) -> Self {
        let away_ms = now.0.saturating_sub(handover.at_ms);
        Self {
            first_index: handover.end.saturating_add(away_ms / SAMPLE_INTERVAL.as_millis() as u64),
            last_hour: RingBuffers::from_proto(SAMPLES_PER_HOUR, handover.end, handover.hour),
            last_day: RingBuffers::from_proto(BUCKETS_PER_DAY, handover.day_end, handover.day),
            ledger: UsageLedger(handover.ledger.unwrap_or_default()),
            traffic: traffic::Traffic::new(handover.traffic_hour, handover.traffic_day),
        }
    }
}

/// Writes the message to a memfd.
fn write_to_memfd(handover: &pb::UseLeft) -> io::Result<OwnedFd> {
    let mut file = File::from(memfd_create("rswarm-use", MemfdFlags::CLOEXEC)?);
    file.write_all(&handover.encode_to_vec())?;
    Ok(file.into())
}

fn read(file: OwnedFd) -> io::Result<pb::UseLeft> {
    let mut file = File::from(file);
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(HANDOVER_BYTES_MAX).read_to_end(&mut bytes)?;
    pb::UseLeft::decode(&bytes[..]).map_err(io::Error::other)
}

/// A snapshot of the kernel's counters.
struct CounterSnapshot {
    taken_at: Instant,
    machine_ticks: machine_load::CpuTicks,
    tasks: UsageSample,
}

impl CounterSnapshot {
    async fn capture(executor: &Executor) -> Self {
        Self {
            taken_at: Instant::now(),
            machine_ticks: machine_load::CpuTicks::now(),
            tasks: executor.sample_usage().await,
        }
    }

    /// The usage since `before`, summed by namespace.
    fn namespace_usage_since(&self, before: &Self, assignment: &Assignment) -> pb::UsePeriod {
        let elapsed = self.taken_at - before.taken_at;
        let end_ms = rswarm_base::clock::now().0;
        let sampled_ms = (elapsed.as_secs_f64() * 1e3).round() as u64;
        let mut namespaces = BTreeMap::new();
        for (id, now) in &self.tasks.by_container {
            let Some(task) = task_runner::parse_task_id(id).and_then(|id| assignment.tasks.get(&id)) else {
                continue;
            };
            let used = usage_since(now, before.tasks.by_container.get(id), elapsed);
            let reserved = task.spec.total_reservations();
            let per_second = pb::NamespaceUse {
                cpu_seconds: used.nano_cpus as f64 / 1e9,
                memory_byte_seconds: used.memory_bytes as f64,
                reserved_cpu_seconds: reserved.nano_cpus as f64 / 1e9,
                reserved_memory_byte_seconds: reserved.memory_bytes as f64,
            };
            let name = namespace_of(&task.service_name).to_owned();
            add_usage(&mut namespaces, [(&name, &per_second)], sampled_ms as f64 / 1e3);
        }
        pb::UsePeriod { start_ms: end_ms.saturating_sub(sampled_ms), end_ms, sampled_ms, namespaces }
    }

    /// The average usage since `before`, by task.
    fn usage_since(&self, before: &Self) -> MeasurementsByTask {
        let machine = pb::Used {
            nano_cpus: self.machine_ticks.used_since(before.machine_ticks, machine::nano_cpus()),
            memory_bytes: machine_load::memory_total_and_used().1,
            pids: 0,
        };
        let elapsed = self.taken_at - before.taken_at;
        let tasks = self.tasks.by_container.iter().filter_map(|(id, now)| {
            let task = task_runner::parse_task_id(id)?;
            Some((
                task.to_string(),
                to_measurement(usage_since(now, before.tasks.by_container.get(id), elapsed)),
            ))
        });
        std::iter::once((String::new(), to_measurement(machine))).chain(tasks).collect()
    }
}

fn to_measurement(used: pb::Used) -> Measurement {
    let number = |value: u64| u32::try_from(value).unwrap_or(u32::MAX - 1);
    Measurement {
        milli_cpus: number(used.nano_cpus / 1_000_000),
        memory_kib: number(used.memory_bytes >> 10),
    }
}

/// Samples resource usage until `stop` is canceled.
pub async fn run_sampler(
    executor: Arc<Executor>,
    history: Arc<History>,
    assignment: watch::Receiver<Arc<Assignment>>,
    run_dir: std::path::PathBuf,
    stop: CancellationToken,
) {
    let started_at = Instant::now();
    let first = history.lock_samples().first_index;
    let mut steps = interval(SAMPLE_INTERVAL);
    steps.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut before: Option<CounterSnapshot> = None;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = steps.tick() => {}
        }
        let now = CounterSnapshot::capture(&executor).await;
        if let Some(before) = &before {
            let step = first.saturating_add(started_at.elapsed().as_secs() / SAMPLE_INTERVAL.as_secs());
            history.lock_samples().add(step, now.usage_since(before));
            let sample = now.namespace_usage_since(before, &assignment.borrow());
            history.lock_samples().ledger.add(sample);
        }
        before = Some(now);
        let Some(http) = stop.run_until_cancelled(rswarm_base::gateway::read_counts(&run_dir)).await else {
            return;
        };
        history.lock_samples().traffic.add(rswarm_base::clock::now().0, http.counts);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A history with one measurement in each of these steps.
    fn measured(history: &History, steps: std::ops::Range<u64>) {
        for step in steps {
            let value = Measurement { milli_cpus: step as u32, memory_kib: 1 };
            history.lock_samples().add(step, [(String::new(), value)].into());
        }
    }

    fn series_values(history: &pb::UseHistory) -> &[u32] {
        &history.series[0].milli_cpus
    }

    #[test]
    fn daily_history_holds_five_minute_averages() {
        let history = History::default();
        measured(&history, 0..30);
        let now = Timestamp(10_000_000);
        assert!(history.to_proto(now, true).series.is_empty(), "the first part is not complete");
        // A bucket's last sample may be missing, and so may whole buckets.
        measured(&history, 30..59);
        measured(&history, 125..127);
        let day = history.to_proto(now, true);
        assert_eq!(series_values(&day), [14, 44]);
        assert_eq!((day.step_ms, day.end_ms), (300_000, now.0 - 67 * 10_000));
        measured(&history, 127..30 * 400);
        assert_eq!(series_values(&history.to_proto(now, true)).len(), BUCKETS_PER_DAY);
        let hour = history.to_proto(now, false);
        assert_eq!(
            (series_values(&hour).len(), hour.step_ms, hour.end_ms),
            (SAMPLES_PER_HOUR, 10_000, now.0)
        );
    }

    #[test]
    fn history_survives_a_daemon_restart() {
        let history = History::default();
        let mut sockets = Sockets::new();
        let now = Timestamp(10_000_000);
        history.hand_over(&mut sockets, now);
        assert!(sockets.is_empty(), "nothing was measured yet");
        measured(&history, 0..100);
        history.hand_over(&mut sockets, now);

        let next = History::from_handover(&mut sockets, Timestamp(now.0 + 25_000));
        assert!(sockets.is_empty());
        assert_eq!(next.lock_samples().first_index, 102, "two steps have passed without a daemon");
        assert_eq!(next.to_proto(now, true), history.to_proto(now, true));
        assert_eq!(next.to_proto(now, false), history.to_proto(now, false));
        measured(&next, 103..121);
        let hour = next.to_proto(now, false);
        let day = next.to_proto(now, true);
        assert_eq!(series_values(&hour)[98..105], [98, 99, u32::MAX, u32::MAX, u32::MAX, 103, 104]);
        assert_eq!(series_values(&day).len(), 4, "the part of the restart is there, too");
    }

    #[test]
    fn corrupt_history_is_discarded() {
        let mut file = File::from(memfd_create("rswarm-use", MemfdFlags::CLOEXEC).expect("a file"));
        file.write_all(b"nonsense").expect("it takes everything");
        let mut sockets = Sockets::from([(HANDOVER_NAME.to_owned(), file.into())]);
        let history = History::from_handover(&mut sockets, Timestamp(0));
        assert!(history.to_proto(Timestamp(0), false).series.is_empty());
    }
}
