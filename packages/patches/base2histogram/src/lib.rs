//! A replacement for the crate of this name, with which openraft counts the size and duration of its batches.
//! Nothing here reads these statistics (that needs openraft's feature `runtime-stats`), and the original
//! keeps tables of 26 MB for them in each manager.
//!
//! This crate has what openraft uses without that feature. Values are only distinguished by their number of
//! bits.

use std::fmt;
use std::marker::PhantomData;

/// Number of recorded values for each number of bits.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Histogram<T = ()> {
    counts: [u64; u64::BITS as usize + 1],
    of: PhantomData<T>,
}

impl<T> Histogram<T> {
    /// An empty histogram.
    pub fn new() -> Self {
        Self { counts: [0; u64::BITS as usize + 1], of: PhantomData }
    }

    /// Records a value.
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Records a value `times` times.
    pub fn record_n(&mut self, value: u64, times: u64) {
        let count = &mut self.counts[(u64::BITS - value.leading_zeros()) as usize];
        *count = count.saturating_add(times);
    }

    /// The distribution of the values.
    pub fn percentile_stats(&self) -> PercentileStats {
        let samples = self.counts.iter().fold(0, |sum: u64, count| sum.saturating_add(*count));
        let at = |permille: u64| self.value_at(u128::from(samples) * u128::from(permille));
        PercentileStats {
            samples,
            p0_1: at(1),
            p1: at(10),
            p5: at(50),
            p10: at(100),
            p50: at(500),
            p90: at(900),
            p99: at(990),
            p99_9: at(999),
        }
    }

    /// The smallest number with as many bits as the value at this position, given in thousandths of a value.
    fn value_at(&self, thousandths: u128) -> u64 {
        let mut passed = 0;
        let reached = |count: &u64| {
            passed += u128::from(*count) * 1_000;
            passed > 0 && passed >= thousandths
        };
        match self.counts.iter().position(reached) {
            None | Some(0) => 0,
            Some(bits) => 1 << (bits - 1),
        }
    }
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self::new()
    }
}

/// The distribution of recorded values: half of them are at most `p50`, and so on.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[expect(missing_docs, reason = "the names say it")]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The chart that openraft draws with its feature `runtime-stats`. It is never used without that.
#[derive(Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// An empty chart.
    pub fn new() -> Self {
        Self
    }

    /// The unchanged chart.
    pub fn add(self, _name: impl ToString, _histogram: Histogram) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_differ_by_their_leading_bits() {
        let mut histogram = Histogram::<()>::new();
        assert_eq!((histogram.percentile_stats().samples, histogram.percentile_stats().p50), (0, 0));
        histogram.record(0);
        histogram.record_n(5, 98);
        histogram.record(u64::MAX);
        let stats = histogram.percentile_stats();
        assert_eq!((stats.samples, stats.p1, stats.p10, stats.p50, stats.p99), (100, 0, 4, 4, 4));
        assert_eq!(stats.p99_9, 1 << 63);
    }
}
