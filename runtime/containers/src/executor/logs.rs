//! Reads a container's log across rotated files, with support for tailing, following and searching.

mod pattern;
mod search;

pub use pattern::{InvalidPattern, LineFilter, LogPattern, MatchedLine};

use std::collections::VecDeque;
use std::fs::{File, Metadata};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::thread;

use flate2::bufread::GzDecoder;
use rswarm_shim::protocol::{COMPRESSED_SUFFIX, LOG_FILE};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::inotify;
use tokio::sync::mpsc;

/// The maximum line length, in bytes. A shim never writes longer lines, so they are corrupt and are truncated.
const LINE_MAX: u64 = 64 * 1024;
/// The maximum number of entries to read ahead.
const READ_AHEAD_MAX: usize = 256;
/// The maximum number of entries to read ahead in a search, where entries are whole lines and can be much larger.
const SEARCH_READ_AHEAD_MAX: usize = 16;
/// How often a thread that follows a log checks whether its reader was dropped, in seconds.
const FOLLOW_POLL_TIMEOUT_S: i64 = 1;

/// The stream to which a container wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogStream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

/// A line, or a part of a very long one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// RFC 3339 with nanoseconds, in UTC, so that timestamps sort lexicographically.
    pub timestamp: String,
    /// The stream to which the line was written.
    pub stream: LogStream,
    /// The text without the newline.
    pub text: Vec<u8>,
    /// The line continues in the next entry of this stream.
    pub is_partial: bool,
}

/// Options that select which log entries to return.
#[derive(Clone, Debug)]
pub struct LogQuery {
    /// Continue with new entries until the container exits.
    pub follow: bool,
    /// If set, return only the last N existing lines.
    pub tail: Option<usize>,
    /// Skip entries before this timestamp, which has the format of [`LogEntry::timestamp`].
    pub since: Option<String>,
    /// Skip entries after this timestamp.
    pub until: Option<String>,
    /// Include standard output.
    pub stdout: bool,
    /// Include standard error.
    pub stderr: bool,
    /// Return only the lines that match, each as one entry. `tail` then counts matches.
    pub pattern: Option<LogPattern>,
}

impl Default for LogQuery {
    fn default() -> Self {
        Self {
            follow: false,
            tail: None,
            since: None,
            until: None,
            stdout: true,
            stderr: true,
            pattern: None,
        }
    }
}

impl LogQuery {
    /// How many entries to buffer ahead of the consumer for this query.
    pub fn read_ahead(&self) -> usize {
        if self.pattern.is_some() { SEARCH_READ_AHEAD_MAX } else { READ_AHEAD_MAX }
    }

    fn matches(&self, stream: LogStream, timestamp: &str) -> bool {
        let stream = match stream {
            LogStream::Stdout => self.stdout,
            LogStream::Stderr => self.stderr,
        };
        let early = self.since.as_ref().is_some_and(|since| timestamp < since.as_str());
        let is_too_late = self.until.as_ref().is_some_and(|until| timestamp > until.as_str());
        stream && !early && !is_too_late
    }
}

/// A container's log entries, in the order in which they were written.
pub struct LogReceiver {
    entries: mpsc::Receiver<LogEntry>,
    error: Arc<OnceLock<io::Error>>,
}

impl LogReceiver {
    /// The next entry, or `None` at the end of the log. With `follow`, that means the container has exited.
    pub async fn next(&mut self) -> Option<LogEntry> {
        self.entries.recv().await
    }

    /// The error that ended the log early, if any. Check it after the last entry.
    pub fn error(&self) -> Option<&io::Error> {
        self.error.get()
    }
}

/// Appends a warning from rswarm to a container's log. Like the container's output, it is lost if the disk is full.
pub(super) fn append_warning(directory: &Path, text: &str) {
    let now = jiff::Timestamp::now();
    let line = format!("{now:.9} stderr F rswarm: {}\n", text.replace(char::is_control, " "));
    let file = File::options().create(true).append(true).open(directory.join(LOG_FILE));
    let _ = file.and_then(|mut file| file.write_all(line.as_bytes()));
}

/// Starts reading in a new thread, which exits at the end of the log or when the receiver is dropped.
/// A followed log is complete once the file `end_marker` exists.
pub(super) fn open_until(directory: &Path, end_marker: &str, query: LogQuery) -> io::Result<LogReceiver> {
    let watch = if query.follow { Some(watch(directory)?) } else { None };
    let (sender, entries) = mpsc::channel(query.read_ahead());
    let error = Arc::new(OnceLock::new());
    let receiver = LogReceiver { entries, error: error.clone() };
    let reader = LogReader {
        path: directory.join(LOG_FILE),
        end_marker_path: directory.join(end_marker),
        query,
        sender,
    };
    thread::Builder::new().name("log-reader".into()).spawn(move || {
        let result = match reader.query.pattern.clone() {
            Some(pattern) => search::run(&reader, pattern, watch),
            None => reader.run(watch),
        };
        // `reader` still holds the sender, so the error is stored before the receiver sees the channel close.
        if let Err(cause) = result {
            let _ = error.set(cause);
        }
    })?;
    Ok(receiver)
}

/// Reads a log that [`Executor::save_log`](super::Executor::save_log) has put into a directory.
pub fn read_saved_log(directory: &Path, query: LogQuery) -> io::Result<LogReceiver> {
    open_until(directory, "", LogQuery { follow: false, ..query })
}

impl super::Executor {
    /// Puts a container's log files into an empty directory, where they outlive it. Returns the space that they take.
    pub fn save_log(&self, id: &str, directory: &Path) -> io::Result<u64> {
        let mut bytes = 0;
        for file in std::fs::read_dir(&self.entry(id).map_err(io::Error::other)?.directory)? {
            let file = file?;
            let name = file.file_name();
            let Some(suffix) = name.to_str().and_then(|name| name.strip_prefix(LOG_FILE)) else { continue };
            let number = suffix.trim_end_matches(COMPRESSED_SUFFIX).trim_start_matches('.');
            if number.bytes().all(|byte| byte.is_ascii_digit()) {
                let saved = directory.join(&name);
                std::fs::hard_link(file.path(), &saved)
                    .or_else(|_| std::fs::copy(file.path(), &saved).map(drop))?;
                bytes += file.metadata()?.len().next_multiple_of(4096);
            }
        }
        Ok(bytes)
    }
}

fn watch(directory: &Path) -> io::Result<OwnedFd> {
    let watch = inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK)?;
    let events = inotify::WatchFlags::MODIFY | inotify::WatchFlags::CREATE | inotify::WatchFlags::MOVED_TO;
    inotify::add_watch(&watch, directory, events | inotify::WatchFlags::DELETE_SELF)?;
    Ok(watch)
}

struct LogReader {
    path: PathBuf,
    end_marker_path: PathBuf,
    query: LogQuery,
    sender: mpsc::Sender<LogEntry>,
}

/// A callback that sends a log file's unread entries to the receiver.
type ReadFile<'a> = dyn FnMut(&mut OpenLogFile) -> io::Result<()> + 'a;

impl LogReader {
    fn run(&self, watch: Option<OwnedFd>) -> io::Result<()> {
        let mut current = None;
        let mut waiting = VecDeque::new();
        let mut lines = 0;
        for mut file in open_log_files(&self.path) {
            while let Some(entry) = file.next()? {
                if !self.query.matches(entry.stream, &entry.timestamp) {
                    continue;
                }
                let Some(tail) = self.query.tail else {
                    self.send(entry)?;
                    continue;
                };
                lines += usize::from(!entry.is_partial);
                waiting.push_back(entry);
                while lines > tail {
                    let dropped = waiting.pop_front();
                    lines -= usize::from(dropped.is_some_and(|entry| !entry.is_partial));
                }
            }
            current = Some(file);
        }
        waiting.into_iter().try_for_each(|entry| self.send(entry))?;
        let Some(watch) = watch else {
            return Ok(());
        };
        self.follow(current, &watch, &mut |file| {
            while let Some(entry) = file.next()? {
                if self.query.matches(entry.stream, &entry.timestamp) {
                    self.send(entry)?;
                }
            }
            Ok(())
        })
    }

    /// Reads new entries until the container exits or the receiver is dropped.
    fn follow(
        &self,
        mut current: Option<OpenLogFile>,
        watch: &OwnedFd,
        read: &mut ReadFile<'_>,
    ) -> io::Result<()> {
        while !self.sender.is_closed() {
            // Check for the end marker before reading: it is written after the last line, so the read below then misses
            // nothing.
            let has_ended = self.end_marker_path.exists() || !self.path.parent().is_some_and(Path::exists);
            self.drain(&mut current, read)?;
            if has_ended {
                break;
            }
            self.wait_for_change(watch)?;
        }
        Ok(())
    }

    /// Reads the entries written since the last call, following any rotations in between.
    fn drain(&self, current: &mut Option<OpenLogFile>, read: &mut ReadFile<'_>) -> io::Result<()> {
        loop {
            let files = open_log_files(&self.path);
            let known =
                current.as_ref().and_then(|known| files.iter().position(|file| file.is_same_file(known)));
            if let Some(file) = current {
                read(file)?;
            }
            // The files were listed before the current file was drained, so none of its entries were missed. Continue
            // with the next file, or with the oldest if the current file has been deleted.
            let next = known.map_or(0, |position| position + 1);
            let Some(file) = files.into_iter().nth(next) else {
                return Ok(());
            };
            *current = Some(file);
        }
    }

    /// Sends an entry, blocking while the channel is full. Fails if the receiver was dropped.
    fn send(&self, entry: LogEntry) -> io::Result<()> {
        self.sender.blocking_send(entry).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn wait_for_change(&self, watch: &OwnedFd) -> io::Result<()> {
        let mut watched = [PollFd::new(watch, PollFlags::IN)];
        match rustix::event::poll(&mut watched, Some(&Timespec { tv_sec: FOLLOW_POLL_TIMEOUT_S, tv_nsec: 0 }))
        {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        // Discard the inotify events, which serve only as a wakeup.
        let mut events = [0_u8; 4096];
        while rustix::io::read(watch, &mut events).is_ok_and(|count| count > 0) {}
        Ok(())
    }
}

/// Opens all of the log's files, oldest first, so that they stay readable even if a rotation deletes them.
fn open_log_files(path: &Path) -> Vec<OpenLogFile> {
    try_open_log_files(path).0
}

/// Like [`open_log_files`], with an error if a file exists but cannot be opened.
fn try_open_log_files(path: &Path) -> (Vec<OpenLogFile>, io::Result<()>) {
    let mut files = Vec::new();
    let mut result = Ok(());
    let mut check = |opened: io::Result<OpenLogFile>| match opened {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            result = Err(error);
            None
        }
        opened => opened.ok(),
    };
    // The current file is opened first: a file that is rotated or compressed meanwhile is then seen twice
    // rather than missed.
    files.extend(check(OpenLogFile::open_plain(path)));
    for index in 1.. {
        let numbered = |end: &str| {
            let mut name = path.as_os_str().to_owned();
            name.push(format!(".{index}{end}"));
            PathBuf::from(name)
        };
        match check(OpenLogFile::open_plain(&numbered("")))
            .or_else(|| check(OpenLogFile::open_compressed(&numbered(COMPRESSED_SUFFIX))))
        {
            Some(file) => files.push(file),
            None => break,
        }
    }
    let mut unique: Vec<OpenLogFile> = Vec::with_capacity(files.len());
    for file in files.into_iter().rev() {
        if !unique.iter().any(|existing| existing.is_same_file(&file)) {
            unique.push(file);
        }
    }
    (unique, result)
}

struct OpenLogFile {
    reader: FileReader,
    source_file: FileIdentity,
}

/// Identifies a log file across compression, by the inode and mtime of the uncompressed original. The inode alone is
/// not enough, because it can be reused once the original is deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct FileIdentity {
    inode: u64,
    mtime: (i64, i64),
}

impl FileIdentity {
    fn from_metadata(data: &Metadata) -> Self {
        Self { inode: data.ino(), mtime: (data.mtime(), data.mtime_nsec()) }
    }

    /// Parses the inode and mtime from the gzip header comment that the shim wrote.
    fn parse(comment: &[u8]) -> Option<Self> {
        let mut tokens = str::from_utf8(comment).ok()?.split(' ');
        let inode = tokens.next()?.parse().ok()?;
        Some(Self { inode, mtime: (tokens.next()?.parse().ok()?, tokens.next()?.parse().ok()?) })
    }
}

enum FileReader {
    Plain(BufReader<File>),
    Compressed(Box<BufReader<GzDecoder<BufReader<File>>>>),
}

impl OpenLogFile {
    fn open_plain(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        Ok(Self {
            source_file: FileIdentity::from_metadata(&file.metadata()?),
            reader: FileReader::Plain(BufReader::new(file)),
        })
    }

    fn open_compressed(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let file_identity = FileIdentity::from_metadata(&file.metadata()?);
        let mut decoder = GzDecoder::new(BufReader::new(file));
        // An empty read makes the decoder parse the gzip header.
        let _ = io::Read::read(&mut decoder, &mut [])?;
        let source_file = decoder.header().and_then(|header| header.comment()).and_then(FileIdentity::parse);
        let reader = FileReader::Compressed(Box::new(BufReader::new(decoder)));
        Ok(Self { source_file: source_file.unwrap_or(file_identity), reader })
    }

    /// Whether both refer to the same log file, compressed or not.
    fn is_same_file(&self, other: &Self) -> bool {
        match (&self.reader, &other.reader) {
            // Both files are open, so their inodes cannot have been reused. Modification times may differ,
            // since one may still be written to.
            (FileReader::Plain(_), FileReader::Plain(_)) => self.source_file.inode == other.source_file.inode,
            _ => self.identity() == other.identity(),
        }
    }

    fn identity(&self) -> FileIdentity {
        match &self.reader {
            FileReader::Plain(reader) => reader
                .get_ref()
                .metadata()
                .map_or(self.source_file, |data| FileIdentity::from_metadata(&data)),
            FileReader::Compressed(_) => self.source_file,
        }
    }

    /// The next complete entry; damaged lines are skipped.
    fn next(&mut self) -> io::Result<Option<LogEntry>> {
        loop {
            let mut line = Vec::new();
            let count = match &mut self.reader {
                FileReader::Plain(reader) => io::Read::take(reader, LINE_MAX).read_until(b'\n', &mut line)?,
                FileReader::Compressed(reader) => {
                    match io::Read::take(&mut **reader, LINE_MAX).read_until(b'\n', &mut line) {
                        Ok(count) => count,
                        // Treat a corrupt gzip file as EOF, so that reading continues with the next log file.
                        Err(error) if error.kind() != io::ErrorKind::Interrupted => return Ok(None),
                        Err(error) => return Err(error),
                    }
                }
            };
            if line.pop_if(|last| *last == b'\n').is_none() {
                // Rewind to reread a partial line once it is complete. An overlong line is corrupt and is not reread.
                if let FileReader::Plain(reader) = &mut self.reader
                    && count > 0
                    && count < LINE_MAX as usize
                {
                    reader.seek(SeekFrom::Current(-(count as i64)))?;
                }
                if count < LINE_MAX as usize {
                    return Ok(None);
                }
                continue;
            }
            if let Some(Record { timestamp, stream, text, is_partial }) = Record::parse(&line) {
                return Ok(Some(LogEntry {
                    timestamp: timestamp.into(),
                    stream,
                    text: text.into(),
                    is_partial,
                }));
            }
        }
    }
}

/// A [`LogEntry`] that borrows from a line of a log file.
struct Record<'a> {
    timestamp: &'a str,
    stream: LogStream,
    text: &'a [u8],
    is_partial: bool,
}

impl<'a> Record<'a> {
    fn parse(line: &'a [u8]) -> Option<Self> {
        let mut parts = line.splitn(4, |byte| *byte == b' ');
        let timestamp = str::from_utf8(parts.next()?).ok()?;
        let stream = match parts.next()? {
            b"stdout" => LogStream::Stdout,
            b"stderr" => LogStream::Stderr,
            _ => return None,
        };
        let partial = match parts.next()? {
            b"F" => false,
            b"P" => true,
            _ => return None,
        };
        Some(Self { timestamp, stream, text: parts.next()?, is_partial: partial })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use rswarm_shim::record;

    fn open(directory: &Path, query: LogQuery) -> io::Result<LogReceiver> {
        open_until(directory, record::EXIT_FILE, query)
    }

    fn line(index: usize) -> String {
        let stream = if index.is_multiple_of(2) { "stdout" } else { "stderr" };
        format!("2026-01-01T00:00:{index:02}.000000000Z {stream} F line {index}\n")
    }

    fn texts(directory: &Path, query: LogQuery) -> Vec<String> {
        let mut logs = open(directory, query).unwrap();
        let mut texts = Vec::new();
        while let Some(entry) = logs.entries.blocking_recv() {
            texts.push(String::from_utf8(entry.text).unwrap());
        }
        texts
    }

    fn rotated() -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("log.2"), line(0) + &line(1)).unwrap();
        fs::write(directory.path().join("log.1"), line(2) + "damage\n" + &line(3)).unwrap();
        fs::write(directory.path().join("log"), line(4) + &line(5) + "2026-01-01T00:00:06Z stdout F unfini")
            .unwrap();
        directory
    }

    #[test]
    fn rotated_files_are_read_in_order_without_damage() {
        let directory = rotated();
        let all: Vec<String> = (0..6).map(|index| format!("line {index}")).collect();
        assert_eq!(texts(directory.path(), LogQuery::default()), all);
    }

    #[test]
    fn compressed_files_are_read_too_and_identified_by_their_originals() {
        let directory = rotated();
        let path = directory.path();
        let source_file = FileIdentity::from_metadata(&fs::metadata(path.join("log.2")).unwrap());
        let FileIdentity { inode, mtime: (seconds, nanoseconds) } = source_file;
        let comment = format!("{inode} {seconds} {nanoseconds}");
        let plain = fs::read(path.join("log.2")).unwrap();
        let to = File::create(path.join("log.2.gz")).unwrap();
        let mut out = flate2::GzBuilder::new().comment(comment).write(to, Default::default());
        out.write_all(&plain).unwrap();
        out.finish().unwrap();
        let all: Vec<String> = (0..6).map(|index| format!("line {index}")).collect();
        // While both files exist, and after the original has been deleted.
        assert_eq!(texts(path, LogQuery::default()), all);
        assert_eq!(OpenLogFile::open_compressed(&path.join("log.2.gz")).unwrap().source_file, source_file);
        fs::remove_file(path.join("log.2")).unwrap();
        assert_eq!(texts(path, LogQuery::default()), all);
        // A damaged file is read as far as possible.
        let whole = fs::read(path.join("log.2.gz")).unwrap();
        fs::write(path.join("log.2.gz"), &whole[..whole.len() - 12]).unwrap();
        assert!(texts(path, LogQuery::default()).ends_with(&all[2..]));
        fs::write(path.join("log.2.gz"), "nothing of the kind").unwrap();
        assert_eq!(texts(path, LogQuery::default()), all[2..]);
    }

    #[test]
    fn a_reused_inode_is_recognized_as_another_file() {
        let directory = rotated();
        let path = directory.path();
        let reused = fs::metadata(path.join("log.1")).unwrap().ino();
        let to = File::create(path.join("log.2.gz")).unwrap();
        let mut out = flate2::GzBuilder::new().comment(format!("{reused} 1 0")).write(to, Default::default());
        out.write_all(&fs::read(path.join("log.2")).unwrap()).unwrap();
        out.finish().unwrap();
        fs::remove_file(path.join("log.2")).unwrap();
        let all: Vec<String> = (0..6).map(|index| format!("line {index}")).collect();
        assert_eq!(texts(path, LogQuery::default()), all);
    }

    #[test]
    fn a_tail_reaches_into_older_files() {
        let directory = rotated();
        let query = LogQuery { tail: Some(3), ..LogQuery::default() };
        assert_eq!(texts(directory.path(), query), ["line 3", "line 4", "line 5"]);
        let query = LogQuery { tail: Some(0), ..LogQuery::default() };
        assert!(texts(directory.path(), query).is_empty());
        let query = LogQuery { tail: Some(2), stderr: false, ..LogQuery::default() };
        assert_eq!(texts(directory.path(), query), ["line 2", "line 4"]);
    }

    #[test]
    fn entries_before_since_are_omitted() {
        let directory = rotated();
        let query = LogQuery { since: Some("2026-01-01T00:00:04".into()), ..LogQuery::default() };
        assert_eq!(texts(directory.path(), query), ["line 4", "line 5"]);
    }

    #[test]
    fn following_crosses_rotations_and_ends_with_the_container() {
        let directory = rotated();
        let path = directory.path();
        let mut logs = open(path, LogQuery { follow: true, tail: Some(1), ..LogQuery::default() }).unwrap();
        assert_eq!(logs.entries.blocking_recv().unwrap().text, b"line 5");
        let mut log = fs::OpenOptions::new().append(true).open(path.join("log")).unwrap();
        log.write_all(b"shed\n").unwrap();
        assert_eq!(logs.entries.blocking_recv().unwrap().text, b"unfinished");
        fs::rename(path.join("log"), path.join("log.1")).unwrap();
        fs::write(path.join("log"), line(7)).unwrap();
        assert_eq!(logs.entries.blocking_recv().unwrap().text, b"line 7");
        fs::write(path.join("exit.json"), "{}").unwrap();
        assert!(logs.entries.blocking_recv().is_none());
    }
}
