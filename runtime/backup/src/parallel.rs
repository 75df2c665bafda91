//! Overlaps storage requests, to hide their latency.

use crate::error::Result;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

pub const THREADS: usize = 6;

/// Maps the items on several threads and keeps their order. No further item starts after an error.
pub fn map<T: Sync, U: Send>(items: &[T], function: impl Fn(&T) -> Result<U> + Sync) -> Result<Vec<U>> {
    let next = AtomicUsize::new(0);
    let work = || -> Result<Vec<(usize, U)>> {
        let mut outputs = Vec::new();
        loop {
            let position = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(position) else { return Ok(outputs) };
            outputs.push((
                position,
                function(item).inspect_err(|_| next.store(items.len(), Ordering::Relaxed))?,
            ));
        }
    };
    thread::scope(|scope| {
        let spawn = |_| thread::Builder::new().spawn_scoped(scope, work).ok();
        let workers: Vec<_> = (1..items.len().min(THREADS)).filter_map(spawn).collect();
        let mut outputs = work()?;
        for worker in workers {
            outputs.extend(worker.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        outputs.sort_unstable_by_key(|output| output.0);
        Ok(outputs.into_iter().map(|output| output.1).collect())
    })
}
