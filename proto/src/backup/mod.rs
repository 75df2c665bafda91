//! Backups: the whole state of a cluster, including its CA key and its join secrets, as one encrypted file.
//!
//! A file consists of an 8-byte magic number, the header's length (4 bytes, little-endian), the header as a plaintext
//! message, the SHA-256 of all that, and the chunks. Each chunk is a 4-byte length, whose top bit marks the last chunk,
//! followed by that many encrypted bytes. This framing is the same in every format version, so that an older binary
//! can name the version that wrote a newer file. The decrypted chunks form a snapshot ([`crate::store`]).
//!
//! The chunk key is derived from the header, the nonce is a chunk counter, and the last-chunk flag is authenticated,
//! so any modification, reordering or truncation is detected. Bytes are untrusted until their chunk has been
//! authenticated, and at most one chunk is held in memory.

pub mod key;

use crate::store::{self, SnapshotError};
use crate::v1::store::BackupHeader;
use anyhow::{Context as _, Result};
use key::BackupKey;
use prost::Message;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use rswarm_control::state::State;
use std::io::{self, Read, Write};

const MAGIC: &[u8; 8] = b"RSWBACK\n";
/// The format version of the chunks' content.
pub const FORMAT: u32 = 1;
/// The version of this binary.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
const HEADER_BYTES_MAX: usize = 4096;
const CHECKSUM_BYTES: usize = 32;
/// The plaintext size of a chunk.
const CHUNK_BYTES: usize = 256 << 10;
const TAG_BYTES: usize = 16;
const LAST_CHUNK_FLAG: u32 = 1 << 31;

/// The reasons why a file cannot be used as a backup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidBackup {
    /// The file does not begin with the magic number.
    #[error("this is not a backup made by `rswarm backup`")]
    NotABackup,
    /// The file was written by a newer version, and might contain data that this version would lose.
    #[error(
        "the backup was written by rswarm {0}, and this is rswarm {VERSION}: restore it with {0} or newer"
    )]
    Newer(String),
    /// The file is corrupt or was modified.
    #[error("the backup is corrupt at byte {at}: {what}; use another copy of it")]
    Damaged {
        /// The position in the file.
        at: u64,
        /// A description of the corruption.
        what: String,
    },
    /// The file is incomplete.
    #[error("the backup is truncated at byte {0}; use another copy of it")]
    Truncated(u64),
    /// The key belongs to another backup.
    #[error("wrong recovery key for this backup")]
    WrongKey,
    /// The passphrase belongs to another backup.
    #[error("wrong passphrase for this backup")]
    WrongPassphrase,
}

impl From<InvalidBackup> for io::Error {
    fn from(unusable: InvalidBackup) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, unusable)
    }
}

/// The plaintext start of a backup file, before the encrypted chunks.
#[derive(Clone, Debug, PartialEq)]
pub struct Preamble {
    /// The decoded backup header.
    pub header: BackupHeader,
    /// The raw bytes of the file up to the first encrypted chunk.
    pub bytes: Vec<u8>,
}

impl Preamble {
    fn new(header: BackupHeader) -> Self {
        let body = header.encode_to_vec();
        let length = u32::try_from(body.len()).expect("a header is far below 4 GiB");
        let mut bytes = MAGIC.to_vec();
        bytes.extend(length.to_le_bytes());
        bytes.extend(body);
        bytes.extend(digest(&SHA256, &bytes).as_ref());
        Self { header, bytes }
    }

    /// Reads a file up to the first chunk.
    ///
    /// # Errors
    /// [`InvalidBackup`], or an I/O error from the reader.
    pub fn read(from: &mut dyn Read) -> Result<Self> {
        let mut from = CountingReader { reader: from, offset: 0 };
        let mut bytes = vec![0; MAGIC.len() + 4];
        let magic_result = from.fill(&mut bytes[..MAGIC.len()]);
        anyhow::ensure!(bytes.starts_with(MAGIC), InvalidBackup::NotABackup);
        magic_result?;
        from.fill(&mut bytes[MAGIC.len()..])?;
        let length = u32::from_le_bytes(bytes[MAGIC.len()..].try_into().expect("four bytes")) as usize;
        let damaged = |at: usize, reason: &str| InvalidBackup::Damaged { at: at as u64, what: reason.into() };
        anyhow::ensure!(length <= HEADER_BYTES_MAX, damaged(MAGIC.len(), "invalid header length"));
        let start = bytes.len();
        bytes.resize(start + length + CHECKSUM_BYTES, 0);
        from.fill(&mut bytes[start..])?;
        let (body, sum) = bytes.split_at(start + length);
        anyhow::ensure!(digest(&SHA256, body).as_ref() == sum, damaged(start, "header checksum mismatch"));
        let header =
            BackupHeader::decode(&body[start..]).map_err(|_| damaged(start, "cannot decode the header"))?;
        if header.format > FORMAT || is_newer_version(&header.version) {
            return Err(InvalidBackup::Newer(header.version).into());
        }
        Ok(Self { header, bytes })
    }

    fn chunk_key(&self, key: &BackupKey) -> LessSafeKey {
        let file = key.derive(&[b"rswarm backup file", digest(&SHA256, &self.bytes).as_ref()]);
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &file).expect("the key has the cipher's length"))
    }
}

fn key_check_value(key: &BackupKey, salt: &[u8]) -> Vec<u8> {
    key.derive(&[b"rswarm backup proof", salt])[..16].to_vec()
}

/// Whether `version` is newer than this binary's. A version that cannot be parsed is treated as newer.
fn is_newer_version(version: &str) -> bool {
    let parts = |text: &str| -> Option<[u64; 3]> {
        let version_core = text.split(['-', '+']).next()?;
        let parts: Vec<u64> = version_core.split('.').map(|part| part.parse().ok()).collect::<Option<_>>()?;
        parts.try_into().ok()
    };
    match (parts(version), parts(VERSION)) {
        (Some(its), Some(ours)) => its > ours,
        _ => version != VERSION,
    }
}

fn nonce(chunk: u64) -> Nonce {
    let mut bytes = [0; 12];
    bytes[4..].copy_from_slice(&chunk.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

/// Writes an encrypted backup of `state`, using blocking I/O. Fills in the header's format, version, salt, key check
/// value (`proof`) and state metadata.
///
/// # Errors
/// If writing to `to` fails.
pub fn write(state: &State, header: BackupHeader, key: &BackupKey, to: &mut dyn Write) -> io::Result<()> {
    write_with_salt(state, header, key, crate::secret::random_bytes::<16>(), to)
}

fn write_with_salt(
    state: &State,
    header: BackupHeader,
    key: &BackupKey,
    salt: [u8; 16],
    to: &mut dyn Write,
) -> io::Result<()> {
    let cluster = state.cluster();
    let head = Preamble::new(BackupHeader {
        format: FORMAT,
        version: VERSION.into(),
        cluster_id: cluster.map(|cluster| cluster.id.to_string()).unwrap_or_default(),
        cluster_name: cluster.map(|cluster| cluster.name.clone()).unwrap_or_default(),
        index: state.applied_index(),
        epoch: cluster.map_or(0, |cluster| cluster.epoch),
        salt: salt.to_vec().into(),
        proof: key_check_value(key, &salt).into(),
        ..header
    });
    write_encrypted(&head, key, to, |to| store::write_snapshot(state, to))
}

fn write_encrypted(
    head: &Preamble,
    key: &BackupKey,
    to: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    to.write_all(&head.bytes)?;
    let mut chunks = ChunkEncryptor {
        writer: to,
        key: head.chunk_key(key),
        chunk: Vec::with_capacity(CHUNK_BYTES + TAG_BYTES),
        count: 0,
    };
    write(&mut chunks)?;
    chunks.write_chunk(true)?;
    chunks.writer.flush()
}

/// A writer that encrypts its input chunk by chunk.
struct ChunkEncryptor<'a> {
    writer: &'a mut dyn Write,
    key: LessSafeKey,
    chunk: Vec<u8>,
    count: u64,
}

impl ChunkEncryptor<'_> {
    fn write_chunk(&mut self, last: bool) -> io::Result<()> {
        self.key
            .seal_in_place_append_tag(nonce(self.count), Aad::from([last.into()]), &mut self.chunk)
            .map_err(|_| io::Error::other("cannot encrypt a chunk"))?;
        self.count += 1;
        let length = u32::try_from(self.chunk.len()).expect("a chunk is small")
            | if last { LAST_CHUNK_FLAG } else { 0 };
        self.writer.write_all(&length.to_le_bytes())?;
        self.writer.write_all(&self.chunk)?;
        self.chunk.clear();
        Ok(())
    }
}

impl Write for ChunkEncryptor<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == CHUNK_BYTES {
            self.write_chunk(false)?;
        }
        let length = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a backup's header and cluster state, using blocking I/O.
///
/// # Errors
/// [`InvalidBackup`], or an I/O error from the reader. Never panics on any input.
pub fn read(from: &mut dyn Read, key: &BackupKey) -> Result<(BackupHeader, State)> {
    let head = Preamble::read(from)?;
    let header = &head.header;
    if key_check_value(key, &header.salt) != header.proof {
        return Err(match header.passphrase {
            Some(_) => InvalidBackup::WrongPassphrase.into(),
            None => InvalidBackup::WrongKey.into(),
        });
    }
    let mut chunks = ChunkDecryptor {
        reader: CountingReader { reader: from, offset: head.bytes.len() as u64 },
        key: head.chunk_key(key),
        chunk: Vec::new(),
        plaintext_range: 0..0,
        count: 0,
        is_last_chunk: false,
    };
    let state = store::read_snapshot(&mut chunks).map_err(|error| chunks.to_backup_error(error))?;
    chunks.finish()?;
    Ok((head.header, state))
}

/// A reader that decrypts chunks one by one.
struct ChunkDecryptor<'a> {
    reader: CountingReader<'a>,
    key: LessSafeKey,
    chunk: Vec<u8>,
    plaintext_range: std::ops::Range<usize>,
    count: u64,
    is_last_chunk: bool,
}

impl ChunkDecryptor<'_> {
    fn read_chunk(&mut self) -> io::Result<()> {
        let at = self.reader.offset;
        let damaged = |reason: &str| InvalidBackup::Damaged { at, what: reason.into() };
        let mut length = [0; 4];
        self.reader.fill(&mut length)?;
        let length = u32::from_le_bytes(length);
        let last = length & LAST_CHUNK_FLAG != 0;
        let length = (length & !LAST_CHUNK_FLAG) as usize;
        if length > CHUNK_BYTES + TAG_BYTES {
            return Err(damaged("invalid chunk length").into());
        }
        self.chunk.resize(length, 0);
        self.reader.fill(&mut self.chunk)?;
        let opened = self.key.open_in_place(nonce(self.count), Aad::from([last.into()]), &mut self.chunk);
        let plaintext_len = opened.map_err(|_| damaged("a chunk failed authentication"))?.len();
        self.plaintext_range = 0..plaintext_len;
        self.is_last_chunk = last;
        self.count += 1;
        Ok(())
    }

    /// Checks that the backup has no trailing data after the snapshot.
    fn finish(&mut self) -> Result<()> {
        let reason = "unexpected data after the state";
        let at = self.reader.offset;
        let trailing_error = InvalidBackup::Damaged { at, what: reason.into() };
        anyhow::ensure!(self.read(&mut [0])? == 0, trailing_error);
        let extra_bytes = self.reader.reader.read(&mut [0]).context("cannot read the backup")?;
        anyhow::ensure!(extra_bytes == 0, trailing_error);
        Ok(())
    }

    /// Maps a snapshot error to the backup file error that caused it, if there is one.
    fn to_backup_error(&self, error: SnapshotError) -> anyhow::Error {
        let SnapshotError::Io(error) = error else {
            return anyhow::Error::new(error).context("the backup is intact, but its state cannot be read");
        };
        match error.get_ref().and_then(|inner| inner.downcast_ref::<InvalidBackup>()) {
            Some(unusable) => unusable.clone().into(),
            None if error.kind() == io::ErrorKind::UnexpectedEof => {
                InvalidBackup::Truncated(self.reader.offset).into()
            }
            None => anyhow::Error::new(error).context("cannot read the backup"),
        }
    }
}

impl Read for ChunkDecryptor<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.plaintext_range.is_empty() {
            if self.is_last_chunk {
                return Ok(0);
            }
            self.read_chunk()?;
        }
        let length = out.len().min(self.plaintext_range.len());
        out[..length]
            .copy_from_slice(&self.chunk[self.plaintext_range.start..self.plaintext_range.start + length]);
        self.plaintext_range.start += length;
        Ok(length)
    }
}

/// A reader that counts its bytes.
struct CountingReader<'a> {
    reader: &'a mut dyn Read,
    offset: u64,
}

impl CountingReader<'_> {
    /// Fills all of `out`, or reports where the file ends.
    fn fill(&mut self, out: &mut [u8]) -> io::Result<()> {
        let mut filled = 0;
        while filled < out.len() {
            match self.reader.read(&mut out[filled..]) {
                Ok(0) => return Err(InvalidBackup::Truncated(self.offset).into()),
                Ok(read) => {
                    filled += read;
                    self.offset += read as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
