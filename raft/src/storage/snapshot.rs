//! Snapshot files. They are encrypted in chunks, written under a temporary name and renamed when complete, and never
//! held in memory as a whole.
//!
//! A file consists of a header, encrypted snapshot metadata, and chunks. Each chunk's authentication tag also covers
//! whether it is the last one, so a truncated file is detected.

use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message;

use super::medium::is_out_of_space;
use super::seal::{FileKey, SALT_BYTES, TAG_BYTES, random_bytes, staged_path, sync_dir};
use super::{Dir, FORMAT};
use crate::OpenError;
use crate::failpoint::check_failpoint;
use crate::format::SnapshotMetaPb;
use crate::types::{LogId, SnapshotMeta};

const MAGIC: &[u8; 8] = b"RSWRSNP\n";
const HEADER_BYTES: usize = 64;
/// The plaintext size of a snapshot chunk, in bytes.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;
/// Number of complete snapshots that are kept: the newest, and one as a fallback.
const RETAINED_MAX: usize = 2;
const META_BYTES_MAX: usize = 1 << 20;

/// A complete snapshot file, either installed or received and awaiting installation.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotFile {
    pub(crate) path: PathBuf,
    pub(crate) meta: SnapshotMeta,
}

#[derive(Clone)]
pub(crate) struct Snapshots {
    dir: Arc<Dir>,
    state: Arc<Mutex<State>>,
}

struct State {
    newest: Option<SnapshotFile>,
    /// Set when the log shuts down, after which a snapshot that is still being written must not be installed.
    closed: bool,
}

impl Snapshots {
    /// Scans the existing snapshot files. If the newest is unreadable, falls back to an older file.
    pub(crate) fn open(dir: Arc<Dir>) -> Result<Self, OpenError> {
        let io = |error| OpenError::io(&dir.path, error);
        for file in std::fs::read_dir(&dir.path).map_err(io)? {
            let path = file.map_err(io)?.path();
            if path.extension().is_some_and(|extension| extension == "tmp") {
                std::fs::remove_file(&path).map_err(|error| OpenError::io(&path, error))?;
            }
        }
        let mut newest = None;
        let mut last_error = None;
        for path in complete_files(&dir.path).map_err(io)?.into_iter().rev() {
            match Reader::verify(&dir, &path) {
                Ok(meta) => {
                    newest = Some(SnapshotFile { path, meta });
                    break;
                }
                Err(error) => {
                    tracing::error!(file = %path.display(), %error, "skipping an unusable snapshot");
                    last_error.get_or_insert(error);
                }
            }
        }
        if let (None, Some(error)) = (&newest, last_error) {
            return Err(error);
        }
        let state = Mutex::new(State { newest, closed: false });
        Ok(Self { dir, state: Arc::new(state) })
    }

    pub(crate) fn newest(&self) -> Option<SnapshotFile> {
        self.state().newest.clone()
    }

    /// Size of the newest snapshot's file; 0 if there is none.
    pub(crate) fn newest_bytes(&self) -> u64 {
        let size = self.newest().and_then(|file| std::fs::metadata(file.path).ok());
        size.map_or(0, |file| file.len())
    }

    /// Checks that the newest readable snapshot covers all purged entries. Can fail if a newer snapshot is corrupt.
    pub(crate) fn check_covers(&self, purged: Option<LogId>) -> Result<(), OpenError> {
        let newest = self.newest();
        if newest.as_ref().and_then(|file| file.meta.last_log_id) >= purged {
            return Ok(());
        }
        let path = newest.map_or_else(|| self.dir.path.clone(), |file| file.path);
        Err(OpenError::damaged(&path, 0, "no readable snapshot covers the entries that were compacted"))
    }

    /// Creates a new file under a temporary name.
    pub(crate) fn create(&self, meta: SnapshotMeta) -> io::Result<Writer> {
        self.create_file(meta, None)
    }

    /// Like [`Snapshots::create`], but if the disk is full, writing waits until there is space or the log is
    /// closed.
    pub(crate) fn create_waiting_for_space(&self, meta: SnapshotMeta) -> io::Result<Writer> {
        self.create_file(meta, Some(self.state.clone()))
    }

    fn create_file(&self, meta: SnapshotMeta, until: Option<Arc<Mutex<State>>>) -> io::Result<Writer> {
        check_failpoint("snapshot.create")?;
        // Use a random name, so that a writer that outlives its log cannot touch a file of the reopened log.
        let name = format!("snapshot-{:016x}.tmp", u64::from_le_bytes(random_bytes()));
        Writer::create(&self.dir, self.dir.path.join(name), meta, until)
    }

    pub(crate) fn read(&self, file: &SnapshotFile) -> io::Result<Reader> {
        check_failpoint("snapshot.read")?;
        Reader::open(&self.dir, &file.path).map_err(io::Error::other)
    }

    /// Makes a file completed by [`Writer::finish`] the newest snapshot, unless a newer one exists.
    pub(crate) fn install(&self, file: SnapshotFile) -> io::Result<SnapshotFile> {
        let mut state = self.state();
        if state.closed {
            drop(std::fs::remove_file(&file.path));
            return Err(io::Error::other("the log is closed"));
        }
        if let Some(newest) = &state.newest
            && newest.meta.last_log_id >= file.meta.last_log_id
        {
            if newest.path != file.path {
                std::fs::remove_file(&file.path)?;
            }
            return Ok(newest.clone());
        }
        let path = self.dir.path.join(file_name(&file.meta));
        check_failpoint("snapshot.adopt")?;
        std::fs::rename(&file.path, &path)?;
        check_failpoint("snapshot.named")?;
        sync_dir(&self.dir.path)?;
        check_failpoint("snapshot.durable")?;
        let file = SnapshotFile { path, meta: file.meta };
        state.newest = Some(file.clone());
        let mut old = complete_files(&self.dir.path)?;
        old.truncate(old.len().saturating_sub(RETAINED_MAX));
        for path in old {
            std::fs::remove_file(path)?;
            check_failpoint("snapshot.old")?;
        }
        Ok(file)
    }

    /// Stops all changes to the directory through this handle, and unlocks it.
    pub(crate) fn close(&self) {
        self.state().closed = true;
        self.dir.release();
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }
}

/// Stages a copy of each snapshot, re-encrypted with the key of `new`. Corrupt snapshots are skipped, since they are
/// never used.
pub(super) fn stage_rekeyed(old: &Dir, new: &Dir) -> io::Result<()> {
    for path in complete_files(&old.path)? {
        if matches!(Reader::verify(old, &path), Err(OpenError::Damaged { .. })) {
            continue;
        }
        let mut reader = Reader::open(old, &path).map_err(io::Error::other)?;
        let mut writer = Writer::create(new, staged_path(&path), reader.meta.clone(), None)?;
        io::copy(&mut reader, &mut writer)?;
        writer.finish()?;
    }
    Ok(())
}

/// A snapshot's file name. Names sort in log order, oldest first.
fn file_name(meta: &SnapshotMeta) -> String {
    let (index, term) = meta.last_log_id.map_or((0, 0), |id| (id.index, id.leader_id.term));
    format!("{index:016x}-{term:016x}.snapshot")
}

/// Returns the paths of the complete snapshot files in `dir`, oldest first.
fn complete_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for file in std::fs::read_dir(dir)? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "snapshot") {
            paths.push(path);
        }
    }
    paths.sort_unstable();
    Ok(paths)
}

fn file_key(dir: &Dir, salt: &[u8; SALT_BYTES]) -> FileKey {
    let mut purpose = b"rswarm raft snapshot".to_vec();
    purpose.extend_from_slice(&dir.identity.encode());
    dir.key.derive(salt, &purpose)
}

/// The additional authenticated data (AAD) of a chunk.
fn aad(last: bool) -> [u8; 1] {
    [last.into()]
}

/// The retry interval for writes to a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The file to which a [`Writer`] writes.
struct SnapshotOutput {
    file: File,
    /// If set, writes to a full disk are retried until this state says that the log is closed.
    shutdown_state: Option<Arc<Mutex<State>>>,
}

impl Write for SnapshotOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            let written = self.file.write(bytes);
            let (Err(error), Some(until)) = (&written, &self.shutdown_state) else { return written };
            let closed = || until.lock().expect("nothing panics while it holds this lock").closed;
            if !is_out_of_space(error) || closed() {
                return written;
            }
            tracing::warn!("no space left for a snapshot; waiting for free space");
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Writes a snapshot. Dropping an unfinished writer removes the file.
pub(crate) struct Writer {
    file: Option<BufWriter<SnapshotOutput>>,
    path: PathBuf,
    meta: SnapshotMeta,
    key: FileKey,
    chunk: Vec<u8>,
    chunks: u64,
}

impl Writer {
    fn create(
        dir: &Dir,
        path: PathBuf,
        meta: SnapshotMeta,
        until: Option<Arc<Mutex<State>>>,
    ) -> io::Result<Self> {
        let salt = random_bytes();
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(MAGIC);
        header[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        header[12..28].copy_from_slice(&dir.identity.encode());
        header[28..44].copy_from_slice(&salt);
        let sum = crc32c::crc32c(&header[..60]);
        header[60..].copy_from_slice(&sum.to_le_bytes());

        let file = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&path)?;
        let mut writer = Self {
            file: Some(BufWriter::new(SnapshotOutput { file, shutdown_state: until })),
            path,
            key: file_key(dir, &salt),
            chunk: Vec::with_capacity(CHUNK_BYTES + TAG_BYTES),
            chunks: 0,
            meta,
        };
        writer.out().write_all(&header)?;
        SnapshotMetaPb::from(&writer.meta).encode(&mut writer.chunk).map_err(io::Error::other)?;
        writer.seal_chunk(false)?;
        Ok(writer)
    }

    /// Completes the file and makes it durable, still under its temporary name.
    pub(crate) fn finish(mut self) -> io::Result<SnapshotFile> {
        check_failpoint("snapshot.finish")?;
        self.seal_chunk(true)?;
        let file = self.file.take().expect("the file is open until `finish`");
        file.into_inner().map_err(io::IntoInnerError::into_error)?.file.sync_all()?;
        check_failpoint("snapshot.synced")?;
        Ok(SnapshotFile { path: std::mem::take(&mut self.path), meta: self.meta.clone() })
    }

    fn seal_chunk(&mut self, last: bool) -> io::Result<()> {
        check_failpoint("snapshot.chunk")?;
        let mut chunk = std::mem::take(&mut self.chunk);
        self.key.seal(self.chunks, &aad(last), &mut chunk, 0);
        self.chunks += 1;
        // The top bit of the length marks the last chunk; the AAD authenticates that.
        let len = chunk.len() as u32 | if last { 1 << 31 } else { 0 };
        self.out().write_all(&len.to_le_bytes())?;
        self.out().write_all(&chunk)?;
        chunk.clear();
        self.chunk = chunk;
        Ok(())
    }

    fn out(&mut self) -> &mut BufWriter<SnapshotOutput> {
        self.file.as_mut().expect("the file is open until `finish`")
    }
}

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == CHUNK_BYTES {
            self.seal_chunk(false)?;
        }
        let len = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if self.file.take().is_some() {
            drop(std::fs::remove_file(&self.path));
        }
    }
}

fn unreadable_error(path: &Path, error: io::Error) -> OpenError {
    match error.kind() {
        io::ErrorKind::InvalidData => {
            OpenError::damaged(path, 0, "a chunk is truncated or fails authentication")
        }
        _ => OpenError::io(path, error),
    }
}

/// Reads the plaintext of a snapshot. It reports EOF only after a chunk that is authenticated as the last one.
pub(crate) struct Reader {
    file: BufReader<File>,
    path: PathBuf,
    key: FileKey,
    chunk: Vec<u8>,
    offset: usize,
    chunks: u64,
    is_last_chunk: bool,
    pub(crate) meta: SnapshotMeta,
}

impl Reader {
    fn open(dir: &Dir, path: &Path) -> Result<Self, OpenError> {
        let io = |error| OpenError::io(path, error);
        let damaged = |reason| OpenError::damaged(path, 0, reason);
        let mut file = BufReader::new(File::open(path).map_err(io)?);
        let mut header = [0; HEADER_BYTES];
        file.read_exact(&mut header).map_err(|_| damaged("truncated header"))?;
        if &header[..8] != MAGIC || header[60..] != crc32c::crc32c(&header[..60]).to_le_bytes() {
            return Err(damaged("header checksum mismatch"));
        }
        let format = u32::from_le_bytes(header[8..12].try_into().expect("four bytes"));
        if format != FORMAT {
            return Err(OpenError::Format { file: path.to_owned(), found: format, known: FORMAT });
        }
        dir.identity.check(&header[12..28], path)?;
        let salt = header[28..44].try_into().expect("sixteen bytes");
        let mut reader = Self {
            file,
            path: path.to_owned(),
            key: file_key(dir, &salt),
            chunk: Vec::new(),
            offset: 0,
            chunks: 0,
            is_last_chunk: false,
            meta: SnapshotMeta::default(),
        };
        reader.next_chunk().map_err(|error| unreadable_error(path, error))?;
        if reader.chunk.len() > META_BYTES_MAX {
            return Err(damaged("the snapshot metadata is too long"));
        }
        let meta = SnapshotMetaPb::decode(&*reader.chunk)
            .map_err(|_| damaged("cannot decode the snapshot metadata"))?;
        reader.meta = meta.try_into().map_err(|_| damaged("invalid snapshot metadata"))?;
        reader.offset = reader.chunk.len();
        Ok(reader)
    }

    /// Verifies the whole file, and returns the snapshot's metadata.
    fn verify(dir: &Dir, path: &Path) -> Result<SnapshotMeta, OpenError> {
        let mut reader = Self::open(dir, path)?;
        while !reader.is_last_chunk {
            reader.next_chunk().map_err(|error| unreadable_error(path, error))?;
        }
        Ok(reader.meta)
    }

    fn next_chunk(&mut self) -> io::Result<()> {
        let damaged = |path: &Path, chunk: u64| {
            let message = format!("chunk {chunk} of {} is corrupt", path.display());
            io::Error::new(io::ErrorKind::InvalidData, message)
        };
        let cut = |error: io::Error| match error.kind() {
            io::ErrorKind::UnexpectedEof => damaged(&self.path, self.chunks),
            _ => error,
        };
        let mut len = [0; 4];
        self.file.read_exact(&mut len).map_err(cut)?;
        let len = u32::from_le_bytes(len);
        let last = len >> 31 == 1;
        let len = (len & !(1 << 31)) as usize;
        if len > CHUNK_BYTES + TAG_BYTES {
            return Err(damaged(&self.path, self.chunks));
        }
        self.chunk.resize(len, 0);
        self.file.read_exact(&mut self.chunk).map_err(cut)?;
        let plaintext = self
            .key
            .open(self.chunks, &aad(last), &mut self.chunk)
            .ok_or_else(|| damaged(&self.path, self.chunks))?
            .len();
        self.chunk.truncate(plaintext);
        self.offset = 0;
        self.chunks += 1;
        self.is_last_chunk = last;
        Ok(())
    }
}

impl Read for Reader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.offset == self.chunk.len() {
            if self.is_last_chunk {
                return Ok(0);
            }
            self.next_chunk()?;
        }
        let len = out.len().min(self.chunk.len() - self.offset);
        out[..len].copy_from_slice(&self.chunk[self.offset..self.offset + len]);
        self.offset += len;
        Ok(len)
    }
}
