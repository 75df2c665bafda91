//! The container's log: its output, line by line. A line longer than [`LINE_MAX`] is split. Output that
//! cannot be stored is dropped and counted; it never blocks the container.

use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use rswarm_shim::protocol::{LogDriver, LogOptions};

use crate::journal::JournaldWriter;
use crate::log_file::LogFile;
use crate::stream::Stream;

/// The maximum length of a line fragment, in bytes. Longer lines are split.
pub const LINE_MAX: usize = 16 * 1024;

pub struct LogWriter {
    sink: LogSink,
    partial_lines: [Vec<u8>; 2],
}

enum LogSink {
    File(LogFile),
    Journal(JournaldWriter),
    None,
}

impl LogWriter {
    pub fn open(path: PathBuf, options: LogOptions, journal: &[(String, String)]) -> Self {
        let sink = match options.driver {
            LogDriver::Local => LogSink::File(LogFile::open(path, options)),
            LogDriver::Journald => LogSink::Journal(JournaldWriter::open(journal)),
            LogDriver::None => LogSink::None,
        };
        Self { sink, partial_lines: [Vec::new(), Vec::new()] }
    }

    /// Bytes that could not be written.
    pub fn dropped_bytes(&self) -> u64 {
        match &self.sink {
            LogSink::File(file) => file.dropped_bytes(),
            LogSink::Journal(journal) => journal.dropped_bytes(),
            LogSink::None => 0,
        }
    }

    /// Adds output of the container. An unfinished line is kept until the next call.
    pub fn push(&mut self, stream: Stream, bytes: &[u8]) {
        let pending = &mut self.partial_lines[stream as usize];
        let rest = match &mut self.sink {
            LogSink::None => return,
            LogSink::File(file) => {
                pending.extend_from_slice(bytes);
                let (lines, rest) = format_cri_lines(stream, pending, &format_rfc3339(now_unix_ns()));
                file.write(&lines);
                rest
            }
            LogSink::Journal(journal) => {
                pending.extend_from_slice(bytes);
                let mut at = 0;
                while let Some((tag, part, next)) = next_fragment(pending, at) {
                    journal.write(stream, part, tag == b'P');
                    at = next;
                }
                pending.len() - at
            }
        };
        pending.drain(..pending.len() - rest);
    }

    /// Writes out any buffered partial lines as if they were complete.
    pub fn finish(&mut self) {
        for stream in [Stream::Stdout, Stream::Stderr] {
            if !self.partial_lines[stream as usize].is_empty() {
                self.push(stream, b"\n");
            }
        }
        if let LogSink::File(file) = &mut self.sink {
            file.finish();
        }
    }

    /// Handles an exited child that was neither the container's main process nor an exec process.
    pub fn handle_child_exit(&mut self, pid: i32, status: i32) {
        if let LogSink::File(file) = &mut self.sink {
            file.handle_compressor_exit(pid, status);
        }
    }
}

/// Returns the next line or fragment starting at `at`: its CRI tag, its text, and the offset of the next one. Returns
/// `None` if the line is incomplete.
fn next_fragment(text: &[u8], at: usize) -> Option<(u8, &[u8], usize)> {
    let rest = &text[at..];
    let window = &rest[..rest.len().min(LINE_MAX + 1)];
    match window.iter().position(|byte| *byte == b'\n') {
        Some(end) => Some((b'F', &rest[..end], at + end + 1)),
        None if rest.len() > LINE_MAX => Some((b'P', &rest[..LINE_MAX], at + LINE_MAX)),
        None => None,
    }
}

/// Formats the complete lines of `text` in the CRI log format (`2026-01-31T12:00:00.000000000Z stdout F text`). Also
/// returns the number of leftover bytes.
fn format_cri_lines(stream: Stream, text: &[u8], time: &str) -> (Vec<u8>, usize) {
    let mut lines = Vec::new();
    let mut at = 0;
    let name: &[u8] = if stream == Stream::Stdout { b" stdout " } else { b" stderr " };
    while let Some((tag, part, next)) = next_fragment(text, at) {
        lines.extend_from_slice(time.as_bytes());
        lines.extend_from_slice(name);
        lines.extend_from_slice(&[tag, b' ']);
        lines.extend_from_slice(part);
        lines.push(b'\n');
        at = next;
    }
    (lines, text.len() - at)
}

/// Nanoseconds since the epoch.
pub fn now_unix_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |age| age.as_nanos() as u64)
}

/// RFC 3339 with nanoseconds, in UTC.
fn format_rfc3339(unix_ns: u64) -> String {
    let seconds = unix_ns / 1_000_000_000;
    let nanoseconds = unix_ns % 1_000_000_000;
    // Days are counted in eras of 400 years that begin on 1 March, so that the leap day is the last of its
    // year.
    let days = seconds / 86_400 + 719_468;
    let era = days / 146_097;
    let day_of_era = days % 146_097;
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    let hour = seconds / 3_600 % 24;
    let minute = seconds / 60 % 60;
    let second = seconds % 60;
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{nanoseconds:09}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_is_a_date_in_utc() {
        assert_eq!(format_rfc3339(0), "1970-01-01T00:00:00.000000000Z");
        assert_eq!(format_rfc3339(951_782_400_000_000_001), "2000-02-29T00:00:00.000000001Z");
        assert_eq!(format_rfc3339(1_798_761_599_999_999_999), "2026-12-31T23:59:59.999999999Z");
    }

    #[test]
    fn a_partial_line_is_buffered_until_its_newline() {
        let (lines, rest) = format_cri_lines(Stream::Stderr, b"one\ntwo", "T");
        assert_eq!(lines, b"T stderr F one\n");
        assert_eq!(rest, 3);
    }

    #[test]
    fn a_long_line_is_split_into_fragments() {
        let text = vec![b'x'; LINE_MAX + 1];
        let (lines, rest) = format_cri_lines(Stream::Stdout, &text, "T");
        assert!(lines.starts_with(b"T stdout P x"));
        assert_eq!(rest, 1);
        let mut exact = vec![b'x'; LINE_MAX];
        exact.push(b'\n');
        assert!(format_cri_lines(Stream::Stdout, &exact, "T").0.starts_with(b"T stdout F x"));
    }
}
