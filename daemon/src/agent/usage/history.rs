//! CPU and memory usage over the last hour and the last day, for investigating incidents afterward. The history is
//! bounded, lives only in this process's memory, and is handed over to the next daemon with the sockets.

mod rings;

use super::{task_runner, used};
use crate::{machine, machine_load};
use prost::Message as _;
use rings::{Measured, Measurement, Rings};
use rswarm_containers::executor::{Executor, UsageSample};
use rswarm_control::time::Timestamp;
use rswarm_netoverlay::Sockets;
use rswarm_proto::v1 as pb;
use rustix::fs::{MemfdFlags, memfd_create};
use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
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
#[derive(Debug)]
pub struct History(Mutex<Samples>);

#[derive(Debug)]
struct Samples {
    /// The index of this process's first sample. The previous daemon's samples have lower indexes.
    first: u64,
    hour: Rings,
    day: Rings,
}

impl Default for History {
    fn default() -> Self {
        Self(Mutex::new(Samples {
            first: 0,
            hour: Rings::new(SAMPLES_PER_HOUR),
            day: Rings::new(BUCKETS_PER_DAY),
        }))
    }
}

impl History {
    /// The history that the previous daemon handed over with its sockets, or an empty one.
    pub fn taken_from(sockets: &mut Sockets, now: Timestamp) -> Self {
        let Some(left) = sockets.remove(HANDOVER_NAME) else { return Self::default() };
        match read(left) {
            Ok(left) => Self(Mutex::new(Samples::restored(left, now))),
            Err(error) => {
                tracing::debug!(%error, "cannot read the resource usage history from the previous daemon");
                Self::default()
            }
        }
    }

    /// Hands the samples over to the next daemon, if there are any.
    pub fn leave(&self, sockets: &mut Sockets, now: Timestamp) {
        let left = self.samples().left(now);
        if left.hour.is_empty() {
            return;
        }
        match written(&left) {
            Ok(file) => drop(sockets.insert(HANDOVER_NAME.to_owned(), file)),
            Err(error) => {
                tracing::debug!(%error, "cannot hand over the resource usage history to the next daemon")
            }
        }
    }

    /// The samples of the last hour, or of the last day if `of_day` is set. `now` is the current time.
    pub fn all(&self, now: Timestamp, of_day: bool) -> pb::UseHistory {
        let samples = self.samples();
        let step_ms = SAMPLE_INTERVAL.as_millis() as u64;
        let (rings, end_ms, step_ms) = if of_day {
            let since = samples.hour.end().saturating_sub(samples.day.end() * SAMPLES_PER_BUCKET);
            (&samples.day, now.0.saturating_sub(since * step_ms), SAMPLES_PER_BUCKET * step_ms)
        } else {
            (&samples.hour, now.0, step_ms)
        };
        pb::UseHistory { end_ms, step_ms: step_ms as u32, series: rings.messages() }
    }

    fn samples(&self) -> MutexGuard<'_, Samples> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Samples {
    /// Adds the samples of a step. The first sample of a new daily bucket completes the previous bucket.
    fn add(&mut self, step: u64, measured: Measured) {
        if let Some(last) = self.hour.end().checked_sub(1) {
            let part = last / SAMPLES_PER_BUCKET;
            if step / SAMPLES_PER_BUCKET > part {
                let steps = part * SAMPLES_PER_BUCKET..(part + 1) * SAMPLES_PER_BUCKET;
                self.day.add(part, self.hour.means(&steps));
            }
        }
        self.hour.add(step, measured);
    }

    fn left(&self, now: Timestamp) -> pb::UseLeft {
        pb::UseLeft {
            at_ms: now.0,
            end: self.hour.end(),
            hour: self.hour.messages(),
            day: self.day.messages(),
            day_end: self.day.end(),
        }
    }

    fn restored(left: pb::UseLeft, now: Timestamp) -> Self {
        let away_ms = now.0.saturating_sub(left.at_ms);
        Self {
            first: left.end.saturating_add(away_ms / SAMPLE_INTERVAL.as_millis() as u64),
            hour: Rings::restored(SAMPLES_PER_HOUR, left.end, left.hour),
            day: Rings::restored(BUCKETS_PER_DAY, left.day_end, left.day),
        }
    }
}

/// Writes the message to a memfd.
fn written(left: &pb::UseLeft) -> io::Result<OwnedFd> {
    let mut file = File::from(memfd_create("rswarm-use", MemfdFlags::CLOEXEC)?);
    file.write_all(&left.encode_to_vec())?;
    Ok(file.into())
}

fn read(file: OwnedFd) -> io::Result<pb::UseLeft> {
    let (mut file, mut bytes) = (File::from(file), Vec::new());
    file.rewind()?;
    file.take(HANDOVER_BYTES_MAX).read_to_end(&mut bytes)?;
    pb::UseLeft::decode(&bytes[..]).map_err(io::Error::other)
}

/// A snapshot of the kernel's counters.
struct CounterSnapshot {
    at: Instant,
    machine: machine_load::Ticks,
    tasks: UsageSample,
}

impl CounterSnapshot {
    async fn now(executor: &Executor) -> Self {
        Self { at: Instant::now(), machine: machine_load::Ticks::now(), tasks: executor.in_use().await }
    }

    /// The average usage since `before`, by task.
    fn since(&self, before: &Self) -> Measured {
        let machine = pb::Used {
            nano_cpus: self.machine.used_since(before.machine, machine::nano_cpus()),
            memory_bytes: machine_load::memory().1,
            pids: 0,
        };
        let passed = self.at - before.at;
        let tasks = self.tasks.each.iter().filter_map(|(id, now)| {
            let task = task_runner::task_of(id)?;
            Some((task.to_string(), rounded(used(now, before.tasks.each.get(id), passed))))
        });
        std::iter::once((String::new(), rounded(machine))).chain(tasks).collect()
    }
}

fn rounded(used: pb::Used) -> Measurement {
    let number = |value: u64| u32::try_from(value).unwrap_or(u32::MAX - 1);
    Measurement {
        milli_cpus: number(used.nano_cpus / 1_000_000),
        memory_kib: number(used.memory_bytes >> 10),
    }
}

/// Samples resource usage until `stop` is canceled.
pub async fn keep(executor: Arc<Executor>, history: Arc<History>, stop: CancellationToken) {
    let (begun, first) = (Instant::now(), history.samples().first);
    let mut steps = interval(SAMPLE_INTERVAL);
    steps.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut before: Option<CounterSnapshot> = None;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = steps.tick() => {}
        }
        let now = CounterSnapshot::now(&executor).await;
        if let Some(before) = &before {
            let step = first.saturating_add(begun.elapsed().as_secs() / SAMPLE_INTERVAL.as_secs());
            history.samples().add(step, now.since(before));
        }
        before = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A history with one measurement in each of these steps.
    fn measured(history: &History, steps: std::ops::Range<u64>) {
        for step in steps {
            let value = Measurement { milli_cpus: step as u32, memory_kib: 1 };
            history.samples().add(step, [(String::new(), value)].into());
        }
    }

    fn shown(history: &pb::UseHistory) -> &[u32] {
        &history.series[0].milli_cpus
    }

    #[test]
    fn the_day_has_the_means_of_five_minutes() {
        let history = History::default();
        measured(&history, 0..30);
        let now = Timestamp(10_000_000);
        assert!(history.all(now, true).series.is_empty(), "the first part is not complete");
        // A bucket's last sample may be missing, and so may whole buckets.
        measured(&history, 30..59);
        measured(&history, 125..127);
        let day = history.all(now, true);
        assert_eq!(shown(&day), [14, 44]);
        assert_eq!((day.step_ms, day.end_ms), (300_000, now.0 - 67 * 10_000));
        measured(&history, 127..30 * 400);
        assert_eq!(shown(&history.all(now, true)).len(), BUCKETS_PER_DAY);
        let hour = history.all(now, false);
        assert_eq!((shown(&hour).len(), hour.step_ms, hour.end_ms), (SAMPLES_PER_HOUR, 10_000, now.0));
    }

    #[test]
    fn the_next_daemon_goes_on_with_the_history() {
        let history = History::default();
        let (mut sockets, now) = (Sockets::new(), Timestamp(10_000_000));
        history.leave(&mut sockets, now);
        assert!(sockets.is_empty(), "nothing was measured yet");
        measured(&history, 0..100);
        history.leave(&mut sockets, now);

        let next = History::taken_from(&mut sockets, Timestamp(now.0 + 25_000));
        assert!(sockets.is_empty());
        assert_eq!(next.samples().first, 102, "two steps have passed without a daemon");
        assert_eq!(next.all(now, true), history.all(now, true));
        assert_eq!(next.all(now, false), history.all(now, false));
        measured(&next, 103..121);
        let (hour, day) = (next.all(now, false), next.all(now, true));
        assert_eq!(shown(&hour)[98..105], [98, 99, u32::MAX, u32::MAX, u32::MAX, 103, 104]);
        assert_eq!(shown(&day).len(), 4, "the part of the restart is there, too");
    }

    #[test]
    fn a_broken_history_is_none() {
        let mut file = File::from(memfd_create("rswarm-use", MemfdFlags::CLOEXEC).expect("a file"));
        file.write_all(b"nonsense").expect("it takes everything");
        let mut sockets = Sockets::from([(HANDOVER_NAME.to_owned(), file.into())]);
        let history = History::taken_from(&mut sockets, Timestamp(0));
        assert!(history.all(Timestamp(0), false).series.is_empty());
    }
}
