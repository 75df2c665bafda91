//! A consistency check of the writes to and reads of a grow-only set.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use anyhow::Result;

/// Writes of names, each written once, and reads of all of them.
#[derive(Debug, Default)]
pub struct History(Mutex<Records>);

#[derive(Debug, Default)]
struct Records {
    /// The record of each name, by its number.
    names: Vec<WriteRecord>,
    numbers: HashMap<String, usize>,
    reads: Vec<Read>,
}

#[derive(Debug)]
struct WriteRecord {
    name: String,
    /// When its write was requested, if it ever was.
    requested_at: Option<Instant>,
    /// When its write was acknowledged. A write without acknowledgement may have happened or not.
    acknowledged: Option<Instant>,
}

#[derive(Debug)]
struct Read {
    started_at: Instant,
    finished_at: Instant,
    found: BitSet,
}

/// A bitset, because thousands of reads of thousands of names are stored.
#[derive(Debug, Default)]
struct BitSet(Vec<u64>);

impl BitSet {
    fn insert(&mut self, number: usize) {
        if self.0.len() <= number / 64 {
            self.0.resize(number / 64 + 1, 0);
        }
        self.0[number / 64] |= 1 << (number % 64);
    }

    fn contains(&self, number: usize) -> bool {
        self.0.get(number / 64).is_some_and(|word| word >> (number % 64) & 1 == 1)
    }

    fn len(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    fn is_subset(&self, other: &Self) -> bool {
        self.0.iter().enumerate().all(|(at, word)| word & !other.0.get(at).copied().unwrap_or(0) == 0)
    }
}

impl Records {
    fn number(&mut self, name: &str) -> usize {
        if let Some(number) = self.numbers.get(name) {
            return *number;
        }
        let number = self.names.len();
        self.names.push(WriteRecord { name: name.to_owned(), requested_at: None, acknowledged: None });
        self.numbers.insert(name.to_owned(), number);
        number
    }
}

impl History {
    fn records(&self) -> MutexGuard<'_, Records> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes a name, and records when the write began and whether it was acknowledged.
    pub fn write(&self, name: &str, write: impl FnOnce() -> Result<()>) -> Result<()> {
        self.asked(name);
        write()?;
        self.acknowledged(name);
        Ok(())
    }

    /// Records that the write of a name begins.
    pub fn asked(&self, name: &str) {
        let mut records = self.records();
        let number = records.number(name);
        records.names[number].requested_at = Some(Instant::now());
    }

    /// Records that the write of a name has just been acknowledged.
    pub fn acknowledged(&self, name: &str) {
        let mut records = self.records();
        let number = records.number(name);
        records.names[number].acknowledged = Some(Instant::now());
    }

    /// Reads all names.
    pub fn read(&self, read: impl FnOnce() -> Result<BTreeSet<String>>) -> Result<()> {
        let started_at = Instant::now();
        let names = read()?;
        self.seen(started_at, &names);
        Ok(())
    }

    /// Records that a read that began at `started_at` has just returned these names.
    pub fn seen(&self, started_at: Instant, names: &BTreeSet<String>) {
        let finished_at = Instant::now();
        let mut records = self.records();
        let mut found = BitSet::default();
        names.iter().for_each(|name| found.insert(records.number(name)));
        records.reads.push(Read { started_at, finished_at, found });
    }

    /// The name whose write was acknowledged last.
    pub fn newest(&self) -> Option<String> {
        let records = self.records();
        records
            .names
            .iter()
            .filter_map(|entry| Some((entry.acknowledged?, &entry.name)))
            .max()
            .map(|(_, name)| name.clone())
    }

    /// The numbers of acknowledged writes and of reads.
    pub fn counts(&self) -> (usize, usize) {
        let records = self.records();
        (records.names.iter().filter(|entry| entry.acknowledged.is_some()).count(), records.reads.len())
    }

    /// The acknowledged names that are missing in `last`, the final set.
    pub fn lost(&self, last: &BTreeSet<String>) -> Vec<String> {
        let records = self.records();
        let lost =
            records.names.iter().filter(|entry| entry.acknowledged.is_some() && !last.contains(&entry.name));
        lost.map(|entry| entry.name.clone()).collect()
    }

    /// The violations of linearizability. For a set that only grows, in which each name is written once, this
    /// check is exact: a read contains every name acknowledged before it and no name whose write was not requested,
    /// and of any two reads, one is a superset of the other (the later of the earlier).
    pub fn violations(&self) -> Vec<String> {
        let records = self.records();
        let mut violations = Vec::new();
        for read in &records.reads {
            for (number, WriteRecord { name, requested_at: requested, acknowledged }) in
                records.names.iter().enumerate()
            {
                match (read.found.contains(number), requested) {
                    (false, _) if acknowledged.is_some_and(|at| at < read.started_at) => {
                        violations.push(format!("a read misses {name}, acknowledged before it"));
                    }
                    (true, None) => {
                        violations.push(format!("a read contains {name}, which was never written"))
                    }
                    (true, Some(requested)) if *requested > read.finished_at => {
                        violations.push(format!("a read contains {name} before its write began"));
                    }
                    _ => {}
                }
            }
        }
        let mut ordered: Vec<&Read> = records.reads.iter().collect();
        ordered.sort_by_key(|read| read.found.len());
        for pair in ordered.windows(2) {
            if !pair[0].found.is_subset(&pair[1].found) {
                violations.push("two reads diverge: each contains a name that the other lacks".to_owned());
            } else if pair[0].found.len() < pair[1].found.len() && pair[1].finished_at < pair[0].started_at {
                violations.push("a later read contains fewer names than an earlier one".to_owned());
            }
        }
        violations
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn written(names: &[&str]) -> History {
        let history = History::default();
        for name in names {
            history.write(name, || Ok(())).unwrap();
        }
        history
    }

    #[test]
    fn acknowledged_writes_must_stay_and_be_read() {
        let history = written(&["a", "b"]);
        assert_eq!(history.lost(&set(&["a"])), ["b"]);
        history.read(|| Ok(set(&["a", "b"]))).unwrap();
        assert!(history.violations().is_empty());
        history.read(|| Ok(set(&["a"]))).unwrap();
        assert!(history.violations().iter().any(|message| message.contains("misses b")));
    }

    #[test]
    fn unacknowledged_writes_may_exist_or_not() {
        let history = History::default();
        let failed = history.write("a", || anyhow::bail!("no response"));
        assert!(failed.is_err() && history.lost(&set(&[])).is_empty());
        history.read(|| Ok(set(&[]))).unwrap();
        history.read(|| Ok(set(&["a"]))).unwrap();
        assert!(history.violations().is_empty());
        history.read(|| Ok(set(&[]))).unwrap();
        assert!(!history.violations().is_empty(), "a name that was read has disappeared");
    }

    #[test]
    fn phantom_and_divergent_reads_are_detected() {
        let history = History::default();
        history.read(|| Ok(set(&["x"]))).unwrap();
        assert!(history.violations()[0].contains("never written"));

        let fork = History::default();
        for name in ["a", "b"] {
            let _ = fork.write(name, || anyhow::bail!("no response"));
        }
        fork.read(|| Ok(set(&["a"]))).unwrap();
        fork.read(|| Ok(set(&["b"]))).unwrap();
        assert!(fork.violations()[0].contains("two reads diverge"));
    }

    #[test]
    fn any_number_of_names_is_distinguished() {
        let names: Vec<String> = (0..200).map(|number| format!("n{number}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let history = written(&names);
        history.read(|| Ok(set(&names))).unwrap();
        assert!(history.violations().is_empty());
        history.read(|| Ok(set(&names[..199]))).unwrap();
        assert!(history.violations()[0].contains("misses n199"));
    }
}
