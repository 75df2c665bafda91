//! A consistency check of the writes to and reads of a grow-only set.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use anyhow::Result;

/// Writes of names, each written once, and reads of all of them.
#[derive(Debug, Default)]
pub struct History(Mutex<Account>);

#[derive(Debug, Default)]
struct Account {
    /// The record of each name, by its number.
    names: Vec<Name>,
    numbers: HashMap<String, usize>,
    reads: Vec<Read>,
}

#[derive(Debug)]
struct Name {
    name: String,
    /// When its write was requested, if it ever was.
    asked: Option<Instant>,
    /// When its write was acknowledged. A write without acknowledgement may have happened or not.
    acknowledged: Option<Instant>,
}

#[derive(Debug)]
struct Read {
    begun: Instant,
    ended: Instant,
    found: Numbers,
}

/// A bitset, because thousands of reads of thousands of names are stored.
#[derive(Debug, Default)]
struct Numbers(Vec<u64>);

impl Numbers {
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

impl Account {
    fn number(&mut self, name: &str) -> usize {
        if let Some(number) = self.numbers.get(name) {
            return *number;
        }
        let number = self.names.len();
        self.names.push(Name { name: name.to_owned(), asked: None, acknowledged: None });
        self.numbers.insert(name.to_owned(), number);
        number
    }
}

impl History {
    fn account(&self) -> MutexGuard<'_, Account> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes a name, and records when the write began and whether it was acknowledged.
    pub fn write(&self, name: &str, write: impl FnOnce() -> Result<()>) -> Result<()> {
        self.asked(name);
        write()?;
        self.acknowledged(name);
        Ok(())
    }

    /// Notes that the write of a name begins.
    pub fn asked(&self, name: &str) {
        let mut account = self.account();
        let number = account.number(name);
        account.names[number].asked = Some(Instant::now());
    }

    /// Notes that the write of a name has just been acknowledged.
    pub fn acknowledged(&self, name: &str) {
        let mut account = self.account();
        let number = account.number(name);
        account.names[number].acknowledged = Some(Instant::now());
    }

    /// Reads all names.
    pub fn read(&self, read: impl FnOnce() -> Result<BTreeSet<String>>) -> Result<()> {
        let begun = Instant::now();
        let names = read()?;
        self.seen(begun, &names);
        Ok(())
    }

    /// Notes that a read that began at `begun` has just returned these names.
    pub fn seen(&self, begun: Instant, names: &BTreeSet<String>) {
        let ended = Instant::now();
        let mut account = self.account();
        let mut found = Numbers::default();
        names.iter().for_each(|name| found.insert(account.number(name)));
        account.reads.push(Read { begun, ended, found });
    }

    /// The name whose write was acknowledged last.
    pub fn newest(&self) -> Option<String> {
        let account = self.account();
        account
            .names
            .iter()
            .filter_map(|one| Some((one.acknowledged?, &one.name)))
            .max()
            .map(|(_, name)| name.clone())
    }

    /// The numbers of acknowledged writes and of reads.
    pub fn counts(&self) -> (usize, usize) {
        let account = self.account();
        (account.names.iter().filter(|one| one.acknowledged.is_some()).count(), account.reads.len())
    }

    /// The acknowledged names that are missing in `last`, the final set.
    pub fn lost(&self, last: &BTreeSet<String>) -> Vec<String> {
        let account = self.account();
        let lost = account.names.iter().filter(|one| one.acknowledged.is_some() && !last.contains(&one.name));
        lost.map(|one| one.name.clone()).collect()
    }

    /// The violations of linearizability. For a set that only grows, in which each name is written once, this
    /// check is exact: a read contains every name acknowledged before it and no name whose write was not requested,
    /// and of any two reads, one is a superset of the other (the later of the earlier).
    pub fn violations(&self) -> Vec<String> {
        let account = self.account();
        let mut wrong = Vec::new();
        for read in &account.reads {
            for (number, Name { name, asked: requested, acknowledged }) in account.names.iter().enumerate() {
                match (read.found.contains(number), requested) {
                    (false, _) if acknowledged.is_some_and(|at| at < read.begun) => {
                        wrong.push(format!("a read misses {name}, acknowledged before it"));
                    }
                    (true, None) => wrong.push(format!("a read holds {name}, which nobody asked for")),
                    (true, Some(requested)) if *requested > read.ended => {
                        wrong.push(format!("a read holds {name} before it was asked for"));
                    }
                    _ => {}
                }
            }
        }
        let mut ordered: Vec<&Read> = account.reads.iter().collect();
        ordered.sort_by_key(|read| read.found.len());
        for two in ordered.windows(2) {
            if !two[0].found.is_subset(&two[1].found) {
                wrong.push("two reads each hold what the other misses".to_owned());
            } else if two[0].found.len() < two[1].found.len() && two[1].ended < two[0].begun {
                wrong.push("a later read holds less than an earlier one".to_owned());
            }
        }
        wrong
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
        let failed = history.write("a", || anyhow::bail!("no answer"));
        assert!(failed.is_err() && history.lost(&set(&[])).is_empty());
        history.read(|| Ok(set(&[]))).unwrap();
        history.read(|| Ok(set(&["a"]))).unwrap();
        assert!(history.violations().is_empty());
        history.read(|| Ok(set(&[]))).unwrap();
        assert!(!history.violations().is_empty(), "it was there, and is gone");
    }

    #[test]
    fn a_phantom_and_a_fork_are_seen() {
        let history = History::default();
        history.read(|| Ok(set(&["x"]))).unwrap();
        assert!(history.violations()[0].contains("nobody asked for"));

        let fork = History::default();
        for name in ["a", "b"] {
            let _ = fork.write(name, || anyhow::bail!("no answer"));
        }
        fork.read(|| Ok(set(&["a"]))).unwrap();
        fork.read(|| Ok(set(&["b"]))).unwrap();
        assert!(fork.violations()[0].contains("what the other misses"));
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
