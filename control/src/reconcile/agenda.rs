//! Skips the cron jobs and backup policies that only wait for their next time.

use crate::state::State;
use crate::time::WallTime;
use crate::util::diff::changed_keys;
use imbl::OrdMap;
use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::sync::Arc;

/// An object with a schedule.
pub(crate) trait Scheduled: PartialEq + Sized {
    /// All such objects, by name.
    fn table(state: &State) -> &OrdMap<String, Arc<Self>>;

    /// The names of the objects that need a visit because of changes to other tables.
    fn woken_between(before: &State, after: &State) -> Vec<String>;
}

/// Which objects are *due*. The others sleep until they change, their time comes, or the clock goes back.
pub(crate) struct Agenda<T> {
    seen: State,
    now: WallTime,
    due: BTreeSet<String>,
    wakeups: BTreeMap<String, WallTime>,
    wakeups_by_time: BTreeSet<(WallTime, String)>,
    kind: PhantomData<fn(T)>,
}

impl<T> Default for Agenda<T> {
    fn default() -> Self {
        Self {
            seen: State::default(),
            now: WallTime::default(),
            due: BTreeSet::new(),
            wakeups: BTreeMap::new(),
            wakeups_by_time: BTreeSet::new(),
            kind: PhantomData,
        }
    }
}

impl<T: Scheduled> Agenda<T> {
    /// The objects that are due, by name. Without a time, none wakes up for it.
    pub(crate) fn due(&mut self, state: &State, now: Option<WallTime>) -> Vec<Arc<T>> {
        let table = T::table(state);
        let now = now.unwrap_or(self.now);
        self.due.extend(changed_keys(T::table(&self.seen), table).cloned());
        if now < self.now {
            self.due.extend(table.keys().cloned());
        } else if !T::table(&self.seen).is_empty() {
            self.due.extend(T::woken_between(&self.seen, state));
        }
        let passed = self.wakeups_by_time.iter().take_while(|(at, _)| *at <= now);
        self.due.extend(passed.map(|(_, name)| name.clone()));
        self.seen = state.clone();
        self.now = now;

        for name in &self.due {
            if let Some(at) = self.wakeups.remove(name) {
                self.wakeups_by_time.remove(&(at, name.clone()));
            }
        }
        self.due.retain(|name| table.contains_key(name));
        self.due.iter().map(|name| table[name].clone()).collect()
    }

    /// Records that a visit has found nothing to do, and that none will before `until`.
    pub(crate) fn sleep(&mut self, name: &str, until: Option<WallTime>) {
        self.due.remove(name);
        if let Some(until) = until {
            self.wakeups.insert(name.to_owned(), until);
            self.wakeups_by_time.insert((until, name.to_owned()));
        }
    }

    /// When the first of the sleeping objects wakes up.
    pub(crate) fn next_wakeup(&self) -> Option<WallTime> {
        self.wakeups_by_time.first().map(|(at, _)| *at)
    }
}
