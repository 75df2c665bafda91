//! The board: a versioned store of the JSON objects that the web UI shows. Each object records the version at which it
//! last changed, so a reconnecting page receives exactly the changes that it missed.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The maximum number of object removals that are remembered. A browser that missed more must reload all objects.
const REMOVED_MAX: usize = 50_000;
/// The maximum number of objects in one server-sent event, because a browser cannot render while it parses an event.
const OBJECTS_PER_EVENT: usize = 2_000;

/// The JSON-encoded objects, by keys such as `task/0000000000001`. The keys never need JSON escaping.
pub(super) type Objects = BTreeMap<String, String>;

#[derive(Debug)]
pub(super) struct Board {
    version: Cursor,
    /// Each object with the version at which it last changed.
    objects: BTreeMap<String, (u64, String)>,
    /// The versions at which objects were removed.
    removed: BTreeMap<String, u64>,
    /// Removals up to this version are no longer tracked.
    pruned_through: u64,
}

/// A version of the object store. A browser sends the last version that it has seen in order to resume its change
/// stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    /// Identifies the `rswarm ui` process, because the board's version numbers restart with it.
    run: u64,
    number: u64,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.run, self.number)
    }
}

impl FromStr for Cursor {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (run, number) = text.split_once('-').unwrap_or((text, ""));
        Ok(Self { run: run.parse()?, number: number.parse()? })
    }
}

impl Board {
    /// Creates an empty object store. `run` is a random number that distinguishes its versions from those of earlier
    /// processes.
    pub(super) fn new(run: u64) -> Self {
        let version = Cursor { run, number: 0 };
        Self { version, objects: BTreeMap::new(), removed: BTreeMap::new(), pruned_through: 0 }
    }

    pub(super) fn version(&self) -> Cursor {
        self.version
    }

    /// Replaces all objects. Returns whether anything changed.
    pub(super) fn replace(&mut self, next: Objects) -> bool {
        let version = self.version.number + 1;
        let mut before = std::mem::take(&mut self.objects);
        let mut is_changed = false;
        for (key, object) in next {
            let since = match before.remove(&key) {
                Some((since, same)) if same == object => since,
                _ => {
                    is_changed = true;
                    self.removed.remove(&key);
                    version
                }
            };
            self.objects.insert(key, (since, object));
        }
        is_changed |= !before.is_empty();
        self.removed.extend(before.into_keys().map(|key| (key, version)));
        if is_changed {
            self.version.number = version;
        }
        if self.removed.len() > REMOVED_MAX {
            self.removed.clear();
            self.pruned_through = self.version.number;
        }
        is_changed
    }

    /// Builds the message that updates a page from version `last_seen` to the current version. It is a full reload if `last_seen`
    /// is `None` or too old for a delta. Only the message's last event carries the version, so a page that is
    /// disconnected midway gets the whole message again.
    pub(super) fn message(&self, last_seen: Option<Cursor>, with_tasks: bool) -> String {
        let is_known = |last_seen: &Cursor| {
            last_seen.run == self.version.run
                && (self.pruned_through..=self.version.number).contains(&last_seen.number)
        };
        let last_seen = last_seen.filter(is_known).map(|last_seen| last_seen.number);
        let is_new = |key: &str, since: u64| {
            (with_tasks || !key.starts_with("task/")) && last_seen.is_none_or(|last_seen| since > last_seen)
        };
        let set = self.objects.iter().filter(|(key, (since, _))| is_new(key, *since));
        let set: Vec<String> = set.map(|(key, (_, object))| format!("\"{key}\":{object}")).collect();
        let removed = self.removed.iter().filter(|(key, since)| last_seen.is_some() && is_new(key, **since));
        let removed: Vec<String> = removed.map(|(key, _)| format!("\"{key}\"")).collect();
        let mut event = if last_seen.is_some() { "change" } else { "all" };
        let mut message = String::new();
        let mut rest = &set[..];
        while let Some((first, tail)) =
            rest.split_at_checked(OBJECTS_PER_EVENT).filter(|(_, tail)| !tail.is_empty())
        {
            message.push_str(&format!(
                "event: {event}\ndata: {{\"set\":{{{}}},\"gone\":[],\"goes_on\":true}}\n\n",
                first.join(",")
            ));
            rest = tail;
            event = "change";
        }
        message.push_str(&format!(
            "id: {}\nevent: {event}\ndata: {{\"set\":{{{}}},\"gone\":[{}]}}\n\n",
            self.version,
            rest.join(","),
            removed.join(",")
        ));
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects(all: &[(&str, &str)]) -> Objects {
        all.iter().map(|(key, object)| ((*key).to_owned(), (*object).to_owned())).collect()
    }

    /// The event and the data of a message.
    fn parts(message: &str) -> (&str, &str) {
        let mut lines = message.lines().skip(1).filter_map(|line| line.split_once(": "));
        (lines.next().expect("an event").1, lines.next().expect("data").1)
    }

    #[test]
    fn a_reconnecting_browser_gets_the_changes_it_missed() {
        let mut board = Board::new(7);
        assert!(board.replace(objects(&[("a", "1"), ("b", "1"), ("c", "1")])));
        let seen = board.version();
        assert!(!board.replace(objects(&[("a", "1"), ("b", "1"), ("c", "1")])));
        assert_eq!(board.version(), seen);
        assert!(board.replace(objects(&[("a", "1"), ("b", "2")])));
        assert!(board.replace(objects(&[("a", "1"), ("b", "3"), ("d", "1")])));
        assert_eq!(
            parts(&board.message(Some(seen), true)),
            ("change", r#"{"set":{"b":3,"d":1},"gone":["c"]}"#)
        );
        assert_eq!(parts(&board.message(None, true)), ("all", r#"{"set":{"a":1,"b":3,"d":1},"gone":[]}"#));
    }

    #[test]
    fn a_long_message_advances_the_cursor_only_with_its_last_event() {
        let mut board = Board::new(7);
        let many = (0..=2 * OBJECTS_PER_EVENT).map(|number| (format!("{number:04}"), "1".to_owned()));
        board.replace(many.collect());
        let message = board.message(None, true);
        let events: Vec<&str> = message.split_terminator("\n\n").collect();
        let names = events.iter().map(|event| event.split("\ndata: ").next().unwrap_or_default());
        assert_eq!(names.collect::<Vec<_>>(), ["event: all", "event: change", "id: 7-1\nevent: change"]);
        let count = |event: &&str| event.matches(":1").count();
        assert_eq!(events.iter().map(count).collect::<Vec<_>>(), [OBJECTS_PER_EVENT, OBJECTS_PER_EVENT, 1]);
        let goes_on = events.iter().map(|event| event.ends_with(",\"goes_on\":true}"));
        assert_eq!(goes_on.collect::<Vec<_>>(), [true, true, false]);
    }

    #[test]
    fn an_object_that_came_back_is_not_gone() {
        let mut board = Board::new(7);
        board.replace(objects(&[("a", "1")]));
        let seen = board.version();
        board.replace(objects(&[]));
        board.replace(objects(&[("a", "1")]));
        assert_eq!(parts(&board.message(Some(seen), true)), ("change", r#"{"set":{"a":1},"gone":[]}"#));
    }

    #[test]
    fn a_browser_from_an_earlier_run_gets_a_full_snapshot() {
        let mut board = Board::new(7);
        board.replace(objects(&[("a", "1")]));
        let text = board.version().to_string();
        let same: Cursor = text.parse().expect("it is a cursor");
        assert_eq!(parts(&board.message(Some(same), true)).0, "change");
        for other in ["8-1", "7-2"] {
            assert_eq!(parts(&board.message(other.parse().ok(), true)).0, "all", "{other}");
        }
        assert!("".parse::<Cursor>().is_err() && "7".parse::<Cursor>().is_err());
    }

    #[test]
    fn removals_are_forgotten_together() {
        let mut board = Board::new(7);
        let many = (0..=REMOVED_MAX).map(|number| (number.to_string(), "1".to_owned()));
        board.replace(many.collect());
        let seen = board.version();
        board.replace(Objects::new());
        assert_eq!(parts(&board.message(Some(seen), true)), ("all", r#"{"set":{},"gone":[]}"#));
        assert_eq!(parts(&board.message(Some(board.version()), true)).0, "change");
    }
}
