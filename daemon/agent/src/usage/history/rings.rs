//! Bounded ring buffers with the latest samples of the host and of each task, at a fixed interval.

use rswarm_proto::v1 as pb;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// The maximum number of tasks whose usage is retained.
const TASKS_MAX: usize = 1_000;
/// The sentinel for a time step without a sample, as encoded on the wire.
const MISSING_SAMPLE: Measurement = Measurement { milli_cpus: u32::MAX, memory_kib: u32::MAX };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Measurement {
    pub(super) milli_cpus: u32,
    pub(super) memory_kib: u32,
}

/// Measurements by task ID. The machine's own measurement has an empty ID.
pub(super) type MeasurementsByTask = BTreeMap<String, Measurement>;

#[derive(Debug)]
pub(super) struct RingBuffers {
    /// The maximum number of time steps (samples per series) retained.
    steps_max: usize,
    /// The index one past the newest time step.
    end_step: u64,
    series: BTreeMap<String, Series>,
}

#[derive(Debug)]
struct Series {
    /// The step index one past the last value.
    end_step: u64,
    values: VecDeque<Measurement>,
}

impl RingBuffers {
    pub(super) fn new(steps_max: usize) -> Self {
        Self { steps_max, end_step: 0, series: BTreeMap::new() }
    }

    /// Rebuilds the ring buffers from the output of [`Self::to_proto`].
    pub(super) fn from_proto(steps_max: usize, end: u64, messages: Vec<pb::UseSeries>) -> Self {
        let series = messages.into_iter().take(TASKS_MAX + 1).filter_map(|message| {
            let values = message.milli_cpus.into_iter().zip(message.memory_kib).take(steps_max);
            let values = values.map(|(milli_cpus, memory_kib)| Measurement { milli_cpus, memory_kib });
            let mut values: VecDeque<Measurement> = values.collect();
            let mut series_end = end;
            while *values.back()? == MISSING_SAMPLE {
                values.pop_back();
                series_end = series_end.checked_sub(1)?;
            }
            Some((message.task, Series { end_step: series_end, values }))
        });
        Self { steps_max, end_step: end, series: series.collect() }
    }

    pub(super) fn end_step(&self) -> u64 {
        self.end_step
    }

    /// Adds the measurements for the time step `step`. Skipped steps become gaps.
    pub(super) fn add(&mut self, step: u64, measured: MeasurementsByTask) {
        if step < self.end_step {
            return;
        }
        let end = step + 1;
        self.end_step = end;
        for (key, value) in measured {
            let series =
                self.series.entry(key).or_insert_with(|| Series { end_step: step, values: VecDeque::new() });
            let gap = usize::try_from(step - series.end_step).unwrap_or(usize::MAX).min(self.steps_max);
            series.values.extend(std::iter::repeat_n(MISSING_SAMPLE, gap));
            series.values.push_back(value);
            series.end_step = end;
            let excess = series.values.len().saturating_sub(self.steps_max);
            series.values.drain(..excess);
        }
        // Drop an exited task's series only once all of its samples have aged out.
        let steps_max = self.steps_max as u64;
        self.series.retain(|_, series| series.end_step + steps_max > end);
        while self.series.len() > TASKS_MAX + 1 {
            let tasks = self.series.iter().filter(|(key, _)| !key.is_empty());
            let oldest = tasks.min_by_key(|(_, series)| series.end_step).map(|(key, _)| key.clone());
            self.series.remove(&oldest.unwrap_or_default());
        }
    }

    /// The average usage over these steps, by task.
    pub(super) fn means_by_task(&self, steps: &Range<u64>) -> MeasurementsByTask {
        let means = self.series.iter().filter_map(|(of, series)| Some((of.clone(), series.mean(steps)?)));
        means.collect()
    }

    /// Encodes all series, padded so that each ends at the newest time step.
    pub(super) fn to_proto(&self) -> Vec<pb::UseSeries> {
        let message = |(task, series): (&String, &Series)| {
            let steps_behind = usize::try_from(self.end_step - series.end_step).unwrap_or(self.steps_max);
            let values =
                series.values.iter().copied().chain(std::iter::repeat_n(MISSING_SAMPLE, steps_behind));
            // Padding can make the series longer than the limit, so drop the oldest values.
            let values = values.skip((series.values.len() + steps_behind).saturating_sub(self.steps_max));
            let (milli_cpus, memory_kib) = values.map(|value| (value.milli_cpus, value.memory_kib)).unzip();
            pb::UseSeries { task: task.clone(), milli_cpus, memory_kib }
        };
        self.series.iter().map(message).collect()
    }
}

impl Series {
    /// The mean over these steps, or `None` if they have no samples.
    fn mean(&self, steps: &Range<u64>) -> Option<Measurement> {
        let begin = self.end_step.saturating_sub(self.values.len() as u64);
        let mut count = 0;
        let mut milli_cpus = 0;
        let mut memory_kib = 0;
        for (step, value) in (begin..).zip(&self.values) {
            if steps.contains(&step) && *value != MISSING_SAMPLE {
                count += 1;
                milli_cpus += u64::from(value.milli_cpus);
                memory_kib += u64::from(value.memory_kib);
            }
        }
        let mean = |sum: u64| u32::try_from(sum.checked_div(count)?).ok();
        Some(Measurement { milli_cpus: mean(milli_cpus)?, memory_kib: mean(memory_kib)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEPS: usize = 360;

    fn measured(all: &[(&str, u32)]) -> MeasurementsByTask {
        let one = |(of, milli_cpus): &(&str, u32)| {
            ((*of).to_owned(), Measurement { milli_cpus: *milli_cpus, memory_kib: 0 })
        };
        all.iter().map(one).collect()
    }

    fn series_values(rings: &RingBuffers) -> Vec<(String, Vec<u32>)> {
        rings.to_proto().into_iter().map(|series| (series.task, series.milli_cpus)).collect()
    }

    #[test]
    fn a_step_without_a_measurement_is_a_gap_and_no_zero() {
        let mut rings = RingBuffers::new(STEPS);
        rings.add(5, measured(&[("", 10), ("a", 1)]));
        rings.add(7, measured(&[("", 30), ("b", 3)]));
        let gap = u32::MAX;
        let wanted = [("", vec![10, gap, 30]), ("a", vec![1, gap, gap]), ("b", vec![3])];
        let wanted = wanted.map(|(of, values)| (of.to_owned(), values));
        assert_eq!(series_values(&rings), wanted);
        let again = RingBuffers::from_proto(STEPS, rings.end_step(), rings.to_proto());
        assert_eq!(series_values(&again), wanted);
        let means = again.means_by_task(&(0..8));
        assert_eq!((means[""].milli_cpus, means["a"].milli_cpus), (20, 1), "gaps do not count");
        assert!(!again.means_by_task(&(6..8)).contains_key("a"));
    }

    #[test]
    fn an_hour_is_kept_and_no_more() {
        let mut rings = RingBuffers::new(STEPS);
        rings.add(0, measured(&[("", 0), ("ended", 7)]));
        for step in 1..STEPS as u64 {
            rings.add(step, measured(&[("", step as u32)]));
        }
        assert_eq!(series_values(&rings).len(), 2);
        rings.add(STEPS as u64, measured(&[("", 9)]));
        let left = series_values(&rings);
        assert_eq!(left.len(), 1, "what ended an hour ago is forgotten");
        assert_eq!((left[0].1.len(), left[0].1[0], left[0].1[STEPS - 1]), (STEPS, 1, 9));
    }

    #[test]
    fn many_tasks_take_no_more_than_their_share_of_memory() {
        let mut rings = RingBuffers::new(STEPS);
        for step in 0..8 {
            let names: Vec<String> = (0..200).map(|task| format!("{step}.{task}")).collect();
            let mut all: Vec<(&str, u32)> = names.iter().map(|name| (name.as_str(), 1)).collect();
            all.push(("", 1));
            rings.add(step, measured(&all));
        }
        assert_eq!(rings.series.len(), TASKS_MAX + 1);
        assert!(rings.series.contains_key("") && rings.series.contains_key("7.0"));
        assert!(!rings.series.contains_key("0.0"));

        let names: Vec<String> = (0..2 * TASKS_MAX).map(|task| task.to_string()).collect();
        let mut all: Vec<(&str, u32)> = names.iter().map(|name| (name.as_str(), 1)).collect();
        all.push(("", 1));
        rings.add(8, measured(&all));
        assert!(rings.series.contains_key(""), "the machine is never left out");
    }

    #[test]
    fn invalid_handover_data_is_tolerated() {
        let series = |task: &str, length: usize| pb::UseSeries {
            task: task.into(),
            milli_cpus: vec![u32::MAX; length],
            memory_kib: vec![u32::MAX; length],
        };
        let mut long = series("long", 2 * STEPS);
        long.milli_cpus.fill(1);
        let rings = RingBuffers::from_proto(STEPS, 2, vec![series("", 0), series("gaps", 9), long]);
        assert_eq!(series_values(&rings), [("long".to_owned(), vec![1; STEPS])]);
        assert_eq!(rings.means_by_task(&(0..2))["long"].milli_cpus, 1);
    }
}
