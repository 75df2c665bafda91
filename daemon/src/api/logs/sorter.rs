//! Sorts the matches of a log search by time, in bounded memory. A merge would need a stream and a buffer for each
//! container at once.

use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;

/// The approximate memory of a line besides its text.
const LINE_OVERHEAD_BYTES: usize = 320;

pub(super) struct Sorter {
    /// The buffered lines, keyed by timestamp and then arrival order, because lines that were written together share a
    /// timestamp.
    lines: BTreeMap<(u64, u64), pb::LogLine>,
    arrivals: u64,
    bytes: usize,
    bytes_max: usize,
    /// How many of the newest lines to retain.
    tail: usize,
}

impl Sorter {
    pub(super) fn new(tail: Option<u32>, bytes_max: usize) -> Self {
        let tail = tail.map_or(usize::MAX, |tail| tail as usize);
        Self { lines: BTreeMap::new(), arrivals: 0, bytes: 0, bytes_max, tail }
    }

    pub(super) fn push(&mut self, mut line: pb::LogLine) {
        // Copy the text, because a `Bytes` slice would keep the whole receive buffer alive.
        line.line = line.line.to_vec().into();
        self.arrivals += 1;
        self.bytes += line.line.len() + LINE_OVERHEAD_BYTES;
        self.lines.insert((line.at_ns, self.arrivals), line);
        if self.lines.len() > self.tail {
            self.pop();
        }
    }

    /// Removes the oldest line if the memory limit is exceeded.
    pub(super) fn pop_overflow(&mut self) -> Option<pb::LogLine> {
        if self.bytes > self.bytes_max { self.pop() } else { None }
    }

    /// Removes the oldest line.
    pub(super) fn pop(&mut self) -> Option<pb::LogLine> {
        let (_, line) = self.lines.pop_first()?;
        self.bytes -= line.line.len() + LINE_OVERHEAD_BYTES;
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_sorted_while_they_fit_and_never_lost() {
        for (tail, capacity, expected) in
            [(None, 9, "abcd"), (Some(2), 2, "cd"), (Some(0), 9, ""), (None, 1, "bcad")]
        {
            let mut sorter = Sorter::new(tail, capacity * (LINE_OVERHEAD_BYTES + 1));
            let mut lines = Vec::new();
            for (at_ns, text) in [(3, "d"), (2, "b"), (2, "c"), (1, "a")] {
                sorter.push(pb::LogLine { at_ns, line: text.into(), ..Default::default() });
                lines.extend(sorter.pop_overflow());
            }
            lines.extend(std::iter::from_fn(|| sorter.pop()));
            assert_eq!(Vec::from_iter(lines.iter().map(|line| line.line[0])), expected.as_bytes());
        }
    }
}
