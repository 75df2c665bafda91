//! A container's exit record, in the container's directory: written once, by its shim, or by the daemon
//! if the shim is lost.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use crate::protocol::ExitRecord;

/// The file with the [`ExitRecord`].
pub const EXIT_FILE: &str = "exit.json";
/// The file in which the record is written before it is renamed. It is created together with the container, so
/// that there is space for the record when logs have filled the disk.
const TEMPORARY_FILE: &str = ".exit.json.tmp";
/// The longest record, in bytes.
const MAX_RECORD_BYTES: usize = 8192;

/// Reserves disk space for the record. Uses a write instead of `fallocate`, so that file systems with delayed
/// allocation never have to allocate blocks for a short-lived container.
pub fn preallocate(directory: &Path) -> io::Result<()> {
    fs::write(directory.join(TEMPORARY_FILE), [b' '; MAX_RECORD_BYTES])
}

/// Writes the record atomically. To survive a power failure, the file must still be synced. That is left to the caller
/// because it can take longer than a short-lived container ran. On journaling file systems it also persists the rename.
pub fn write(directory: &Path, exit: &ExitRecord) -> io::Result<File> {
    let temporary = directory.join(TEMPORARY_FILE);
    let mut file = OpenOptions::new().create(true).write(true).truncate(false).open(&temporary)?;
    let mut bytes = serde_json::to_vec(exit)?;
    // Pad with spaces, which JSON parsers ignore, so that the file keeps its preallocated length.
    bytes.resize(bytes.len().max(MAX_RECORD_BYTES), b' ');
    file.write_all(&bytes)?;
    fs::rename(temporary, directory.join(EXIT_FILE))?;
    Ok(file)
}

/// Reads the record. A record that a power failure has corrupted is treated as missing.
pub fn read(directory: &Path) -> Option<ExitRecord> {
    serde_json::from_slice(&fs::read(directory.join(EXIT_FILE)).ok()?).ok()
}
