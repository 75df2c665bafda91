//! Runs seeded trials in parallel.

use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

/// Runs `trial` for each seed, one per CPU at a time, and returns the seeds in order with their results.
///
/// # Panics
/// If a trial does.
pub fn run_seeds<T: Send>(seeds: Range<u64>, trial: impl Fn(u64) -> T + Sync) -> Vec<(u64, T)> {
    let next_seed = AtomicU64::new(seeds.start);
    let take_seed = || Some(next_seed.fetch_add(1, Ordering::Relaxed)).filter(|seed| *seed < seeds.end);
    let work = || std::iter::from_fn(take_seed).map(|seed| (seed, trial(seed))).collect::<Vec<_>>();
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    let mut results = Vec::new();
    thread::scope(|scope| {
        let workers: Vec<_> = (0..cpus).map(|_| scope.spawn(work)).collect();
        for worker in workers {
            results.extend(worker.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
    });
    results.sort_by_key(|(seed, _)| *seed);
    results
}

#[cfg(test)]
mod tests {
    use super::run_seeds;

    #[test]
    fn each_seed_runs_once() {
        let expected: Vec<_> = (3..100).map(|seed| (seed, 2 * seed)).collect();
        assert_eq!(run_seeds(3..100, |seed| 2 * seed), expected);
    }

    #[test]
    #[should_panic(expected = "seed 7 fails")]
    fn a_failed_trial_fails_the_test() {
        run_seeds(0..10, |seed| assert!(seed != 7, "seed {seed} fails"));
    }
}
