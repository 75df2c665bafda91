//! Tracks how much of each container's log has arrived. A single timestamp would not do: containers are read at
//! different speeds, their clocks differ, and lines that were written together have the same time.

use crate::pb;
use rswarm_control::model::{local_name, split_container_name};
use std::collections::BTreeMap;

const NS_PER_MS: u64 = 1_000_000;

pub(super) struct Progress {
    /// The position in each container's log, keyed by task ID and task name. For a sidecar, the name includes the
    /// container's name.
    positions: BTreeMap<(String, String), Position>,
    /// The `--tail` line count of the original request.
    tail: Option<u32>,
    started_at_ms: u64,
    is_resumed: bool,
}

#[derive(Default)]
struct Position {
    first_ns: u64,
    last_ns: u64,
    /// The number of messages with the time `last_ns`.
    count: u64,
    /// The number of messages with the timestamp `last_ns` that must still be skipped as duplicates after a reconnect.
    duplicates: u64,
    whole_lines: u64,
}

impl Progress {
    pub(super) fn new(tail: Option<u32>, started_at_ms: u64) -> Self {
        Self { positions: BTreeMap::new(), tail, started_at_ms, is_resumed: false }
    }

    /// Records a received line or line fragment. Returns `false` if it should be skipped, for example as a duplicate.
    pub(super) fn advance(&mut self, line: &pb::LogLine) -> bool {
        let key = (line.task_id.clone(), line.task_name.clone());
        let at_ns = line.at_ns;
        let precedes_tail = self.is_resumed && self.tail == Some(0) && at_ns / NS_PER_MS < self.started_at_ms;
        if precedes_tail && !self.positions.contains_key(&key) {
            return false;
        }
        let position =
            self.positions.entry(key).or_insert(Position { first_ns: at_ns, ..Default::default() });
        if position.duplicates > 0 && at_ns <= position.last_ns {
            position.duplicates -= u64::from(at_ns == position.last_ns);
            return false;
        }
        position.count = if at_ns == position.last_ns { position.count + 1 } else { 1 };
        position.last_ns = at_ns;
        position.duplicates = 0;
        position.whole_lines += u64::from(!line.partial);
        true
    }

    /// The timestamp to resume from after a reconnect. It is early enough to cover containers that have sent nothing
    /// yet.
    pub(super) fn resume_from_ms(&self) -> u64 {
        match (self.tail, self.positions.values().map(|it| it.last_ns / NS_PER_MS).min()) {
            (Some(_), Some(oldest_ms)) => oldest_ms.min(self.started_at_ms),
            (Some(0), None) => self.started_at_ms,
            _ => 0,
        }
    }

    /// Prepares to skip the lines that the new stream repeats after a reconnect.
    pub(super) fn start_replay(&mut self) {
        self.is_resumed = true;
        for position in self.positions.values_mut() {
            // `--tail` may have omitted an unknown number of lines with this timestamp. In that case, skip all lines
            // that have it.
            let is_truncated = position.first_ns == position.last_ns
                && self.tail.is_some_and(|tail| tail > 0 && u64::from(tail) == position.whole_lines);
            position.duplicates = if is_truncated { u64::MAX } else { position.count };
        }
    }

    /// Replaces the task name in `target` with the task's ID, because a replacement task would have the same name.
    pub(super) fn pin_task(&self, target: &mut String) {
        let (name, _) = split_container_name(target);
        let mut tasks = self.positions.keys();
        if let Some((id, _)) =
            tasks.find(|(_, it)| local_name(split_container_name(it).0) == local_name(name))
        {
            *target = target.replacen(name, id, 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the new lines. A line is a task's ID, a time in milliseconds, and any text.
    fn receive(progress: &mut Progress, lines: &str) -> String {
        let new = lines.split_whitespace().filter(|text| {
            let task_id = text[..1].to_owned();
            let at_ns = text[1..2].parse::<u64>().unwrap() * NS_PER_MS;
            progress.advance(&pb::LogLine { task_id, task_name: "web.1".into(), at_ns, ..Default::default() })
        });
        Vec::from_iter(new).join(" ")
    }

    #[test]
    fn a_resumed_stream_neither_repeats_nor_loses_lines() {
        for (tail, first, from_ms, second, expected) in [
            (None, "a1 a2x b8", 0, "a1 a2x a2y b8 c1 b9", "a2y c1 b9"),
            (Some(2), "a3y a3z", 3, "a3x a3y a3z a6 a7 a8", "a6 a7 a8"),
            (Some(2), "a3 a7x", 5, "a7x a7y b6", "a7y b6"),
            (Some(2), "", 0, "a6 a7 a8", "a6 a7 a8"),
            (Some(0), "", 5, "a6", "a6"),
            // The clock of a's node is behind.
            (Some(0), "a3", 3, "a3 a4 b4 b6", "a4 b6"),
            // Rotation has deleted the last line.
            (None, "a1", 0, "a3", "a3"),
        ] {
            let mut progress = Progress::new(tail, 5);
            assert_eq!(receive(&mut progress, first), first);
            assert_eq!(progress.resume_from_ms(), from_ms, "{first}");
            for expected in [expected, ""] {
                progress.start_replay();
                assert_eq!(receive(&mut progress, second), expected, "{first}");
            }
        }
    }

    #[test]
    fn a_task_is_resumed_by_its_id() {
        let mut progress = Progress::new(None, 5);
        receive(&mut progress, "a1");
        let mut targets = ["web", "web.1", "shop/web.1:proxy"].map(String::from);
        targets.iter_mut().for_each(|it| progress.pin_task(it));
        assert_eq!(targets, ["web", "a", "a:proxy"]);
    }
}
