//! Searches a container's log. Like grep, it runs the pattern over whole blocks, and parses only the records around
//! a match.

use super::pattern::{ESCAPE, LineFilter, LogPattern, MatchedLine};
use super::{FileReader, LINE_MAX, LogEntry, LogReader, LogStream, OpenLogFile, Record, try_open_log_files};
use crate::rfc3339::parse_nanos;
use memchr::{memchr, memmem, memrchr};
use std::collections::VecDeque;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::fd::OwnedFd;

/// The size of the read buffer: larger than any log record, but small enough to stay in the CPU cache.
const BLOCK_BYTES: usize = 2 * LINE_MAX as usize;
/// The memory limit for buffering the last `tail` matches. Beyond it, the oldest matches are sent early, so the result
/// may exceed `tail` lines.
const TAIL_BYTES_MAX: usize = 4 << 20;
/// The approximate memory overhead of a log entry, excluding its text.
const ENTRY_OVERHEAD_BYTES: usize = 96;
/// How far a file's modification time may lag behind the timestamps in it.
const MTIME_SLACK_S: i64 = 3600;

/// Sends the matching lines. An unreadable file is an error, but the others are searched first.
pub(super) fn run(reader: &LogReader, pattern: LogPattern, watch: Option<OwnedFd>) -> io::Result<()> {
    let mut search = Search {
        reader,
        filter: LineFilter::new(pattern),
        tail: reader.query.tail,
        tail_entries: VecDeque::new(),
        tail_bytes: 0,
    };
    let mut buffer = vec![0; BLOCK_BYTES];
    let since_ns = reader.query.since.as_deref().and_then(parse_nanos).filter(|_| watch.is_none());
    let mtime_min = since_ns.map_or(i64::MIN, |ns| (ns / 1_000_000_000) as i64 - MTIME_SLACK_S);
    let (files, mut result) = try_open_log_files(&reader.path);
    let mut current = None;
    for mut file in files.into_iter().filter(|file| file.source_file.mtime.0 >= mtime_min) {
        result = result.and(search.scan_file(&mut file, &mut buffer));
        current = Some(file);
    }
    if let Some(watch) = watch.filter(|_| result.is_ok()) {
        search.send_tail()?;
        reader.follow(current, &watch, &mut |file| search.scan_file(file, &mut buffer))?;
    }
    search.filter.finish().into_iter().try_for_each(|line| search.emit(line))?;
    search.send_tail()?;
    result
}

struct Search<'a> {
    reader: &'a LogReader,
    filter: LineFilter<String>,
    /// How many matches to retain; `None` once matches are sent immediately.
    tail: Option<usize>,
    tail_entries: VecDeque<LogEntry>,
    tail_bytes: usize,
}

impl Search<'_> {
    /// Reads a file up to its last complete record.
    fn scan_file(&mut self, file: &mut OpenLogFile, buffer: &mut [u8]) -> io::Result<()> {
        let mut filled = 0;
        while !self.reader.sender.is_closed() {
            let count = match &mut file.reader {
                FileReader::Plain(reader) => reader.read(&mut buffer[filled..])?,
                FileReader::Compressed(reader) => reader.read(&mut buffer[filled..])?,
            };
            if count == 0 {
                break;
            }
            filled += count;
            let end = memrchr(b'\n', &buffer[..filled]).map_or(0, |at| at + 1);
            self.scan_block(&buffer[..end])?;
            buffer.copy_within(end..filled, 0);
            filled -= end;
            // Discard an overlong record as corrupt, because the shim never writes one.
            if filled >= LINE_MAX as usize {
                filled = 0;
            }
        }
        if let FileReader::Plain(reader) = &mut file.reader {
            reader.seek(SeekFrom::Current(-(filled as i64)))?;
        }
        Ok(())
    }

    fn scan_block(&mut self, mut records: &[u8]) -> io::Result<()> {
        // Use the prefilter only if no line is fragmented, because it would miss a match that spans fragments.
        let can_skip = !self.filter.has_unfinished_line() && !may_contain_fragment(records);
        // The prefilter would miss text that an ANSI escape sequence splits, so every record that contains one is a
        // candidate.
        let mut escape = memchr(ESCAPE, records);
        while !records.is_empty() {
            let plain_prefix = &records[..escape.unwrap_or(records.len())];
            let candidate =
                if can_skip { self.filter.pattern.find_candidate(plain_prefix).or(escape) } else { Some(0) };
            let Some(at) = candidate else { break };
            let Some(length) = memchr(b'\n', &records[at..]) else { break };
            let start = memrchr(b'\n', &records[..at]).map_or(0, |before| before + 1);
            if let Some(Record { timestamp, stream, text, is_partial }) =
                Record::parse(&records[start..at + length])
                && self.reader.query.matches(stream, timestamp)
                && let Some(line) = self.filter.push(timestamp, stream == LogStream::Stderr, text, is_partial)
            {
                self.emit(line)?;
            }
            let end = at + length + 1;
            records = &records[end..];
            escape = escape.and_then(|at| at.checked_sub(end).or_else(|| memchr(ESCAPE, records)));
        }
        Ok(())
    }

    fn emit(&mut self, line: MatchedLine<String>) -> io::Result<()> {
        let stream = if line.is_stderr { LogStream::Stderr } else { LogStream::Stdout };
        let entry = LogEntry { timestamp: line.at, stream, text: line.text, is_partial: false };
        let Some(tail) = self.tail else { return self.reader.send(entry) };
        self.tail_bytes += entry.text.len() + ENTRY_OVERHEAD_BYTES;
        self.tail_entries.push_back(entry);
        while (self.tail_entries.len() > tail || self.tail_bytes > TAIL_BYTES_MAX)
            && let Some(oldest) = self.tail_entries.pop_front()
        {
            self.tail_bytes -= oldest.text.len() + ENTRY_OVERHEAD_BYTES;
            if self.tail_entries.len() < tail {
                self.reader.send(oldest)?;
            }
        }
        Ok(())
    }

    fn send_tail(&mut self) -> io::Result<()> {
        self.tail = None;
        self.tail_entries.drain(..).try_for_each(|entry| self.reader.send(entry))
    }
}

fn may_contain_fragment(records: &[u8]) -> bool {
    memmem::find_iter(records, b" P ")
        .any(|at| records[..at].ends_with(b"stdout") || records[..at].ends_with(b"stderr"))
}

#[cfg(test)]
mod tests {
    use super::super::pattern::LINE_BYTES_MAX;
    use super::super::{LogQuery, open_until};
    use super::*;
    use std::fs::{self, File};
    use std::io::Write as _;
    use std::path::Path;

    fn query(pattern: &str) -> LogQuery {
        LogQuery { pattern: Some(LogPattern::new(pattern, false, false).unwrap()), ..LogQuery::default() }
    }

    fn record(second: u8, rest: &str) -> String {
        format!("2020-01-01T00:00:{second:02}.000000000Z {rest}\n")
    }

    /// The matches, followed by `!` if the search failed.
    fn search_files(directory: &Path, query: LogQuery) -> Vec<String> {
        let mut logs = open_until(directory, "exit", query).unwrap();
        let entries = std::iter::from_fn(|| logs.entries.blocking_recv());
        let mut texts: Vec<_> = entries.map(|entry| String::from_utf8(entry.text).unwrap()).collect();
        texts.extend(logs.error().map(|_| "!".to_owned()));
        texts
    }

    fn search(log: &str, query: LogQuery) -> Vec<String> {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("log"), log).unwrap();
        search_files(directory.path(), query)
    }

    #[test]
    fn searching_blocks_equals_matching_each_line() {
        let texts = ["", "a", "b a", "ab\r", "stdout", "É 2020", " ", "aab"];
        let lines = || texts.iter().copied().cycle().take(4_000);
        let log: String = lines().map(|text| record(1, &format!("stdout F {text}"))).collect();
        assert!(log.len() > BLOCK_BYTES);
        let patterns =
            r",^$,^a,b$,\Aa\z,\ba\b,stdout,2020,F a,a\s+2,a\n,(?s)a.*b,[^a]+$,(?i)é,^b|^ ,(a+)?b,(?-u)\xc3";
        for pattern in patterns.split(',') {
            let exact = LogPattern::new(pattern, false, false).unwrap();
            let expected: Vec<_> = lines().filter(|text| exact.is_match(text.as_bytes())).collect();
            assert!(search(&log, query(pattern)) == expected, "{pattern}");
        }
        assert_eq!(search(&log, query("^ab$")).len(), 500);
    }

    #[test]
    fn escape_sequences_are_printed_but_not_matched() {
        let texts = [
            "ERROR red",
            "\x1b[1;31mERROR\x1b[0m red",
            "ERROR\x1b(B\x1b[m red\x1b[K\r",
            "\x1b]8;;file:///31\x1b\\ERROR\x1b]8;;\x07 red",
            "ERROR red\x1b[31",
            "ERROR red\x1b",
            "ERROR red",
        ];
        let log =
            texts.map(|text| record(1, "stdout F other") + &record(1, &format!("stdout F {text}"))).concat();
        assert_eq!(search(&log, query("^ERROR red$")), texts);
        assert!(search(&log, query("31")).is_empty());
        let fragments = record(1, "stdout P a\x1b[3") + &record(2, "stdout F 1mb");
        assert_eq!(search(&fragments, query("ab")), ["a\x1b[31mb"]);
    }

    #[test]
    fn a_match_may_span_fragments_and_blocks() {
        let between = record(2, "stderr F dle").repeat(8_000);
        let log =
            [record(1, "stdout P nee"), between, record(3, "stdout F dle"), record(4, "stderr P needles")];
        assert_eq!(search(&log.concat(), query("needle")), ["needle", "needles"]);
        let endless = record(1, &format!("stdout P {}", "x".repeat(16 << 10))).repeat(65);
        let lengths = Vec::from_iter(search(&endless, query("x")).iter().map(String::len));
        assert_eq!(lengths, [LINE_BYTES_MAX, 16 << 10]);
    }

    #[test]
    fn the_tail_counts_matches_within_the_time_range() {
        let log: String = (0..10).map(|at| record(at, &format!("stdout F {at}"))).collect();
        let at = |second| Some(record(second, "").trim().to_owned());
        let even = LogQuery { since: at(2), until: at(7), ..query("[02468]") };
        assert_eq!(search(&log, even.clone()), ["2", "4", "6"]);
        assert_eq!(search(&log, LogQuery { tail: Some(2), ..even.clone() }), ["4", "6"]);
        assert!(search(&log, LogQuery { tail: Some(0), ..even }).is_empty());
        let large = record(1, &format!("stdout F {}", "x".repeat(16 << 10))).repeat(300);
        assert_eq!(search(&large, LogQuery { tail: Some(300), ..query("x") }).len(), 300);
    }

    #[test]
    fn a_damaged_archive_is_reported_after_the_other_matches() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let archive = directory.path().join("log.1.gz");
        fs::write(path.join("log"), "\0".repeat(3 * BLOCK_BYTES) + "\n" + &record(2, "stdout F a2")).unwrap();
        let mut out = flate2::GzBuilder::new().write(File::create(&archive).unwrap(), Default::default());
        out.write_all(record(1, "stdout F a1").as_bytes()).unwrap();
        let file = out.finish().unwrap();
        assert_eq!(search_files(path, query("a")), ["a1", "a2"]);
        for length in [20, 3] {
            file.set_len(length).unwrap();
            assert_eq!(search_files(path, query("a")), ["a2", "!"]);
        }
    }

    #[test]
    fn following_resumes_within_a_record_and_crosses_rotations() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let mut log = File::create(path("log")).unwrap();
        write!(log, "{}{}", record(1, "stdout F a1"), record(2, "stdout F a").trim()).unwrap();
        let following = LogQuery { follow: true, tail: Some(1), ..query("a") };
        let mut logs = open_until(directory.path(), "exit", following).unwrap().entries;
        assert_eq!(logs.blocking_recv().unwrap().text, b"a1");
        log.write_all(b"2\n").unwrap();
        assert_eq!(logs.blocking_recv().unwrap().text, b"a2");
        fs::rename(path("log"), path("log.1")).unwrap();
        fs::write(path("log"), record(3, "stdout F b") + &record(4, "stdout F a4")).unwrap();
        fs::write(path("exit"), "").unwrap();
        assert_eq!(logs.blocking_recv().unwrap().text, b"a4");
        assert!(logs.blocking_recv().is_none());
    }

    #[test]
    fn patterns_have_limits() {
        let nested = "(".repeat(99) + &")".repeat(99);
        for text in ["(", "a\nb", "((a{999}){999}){999}", &"a".repeat(1025), &nested] {
            assert!(LogPattern::new(text, false, false).is_err(), "{text}");
        }
        assert!(LogPattern::new("A(", true, true).unwrap().is_match(b"a("));
    }
}
