//! Wraps (encrypts) and unwraps the key that encrypts the Raft log.
//!
//! A key that was ever stored in plaintext is replaced rather than wrapped. Every file is first copied and re-encrypted
//! with the new key. Storing that key is the commit point: after a crash, the copies replace the original files if the
//! key is wrapped, and are deleted otherwise.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use super::seal::{self, KEY_FILE, MasterKey, sync_dir};
use super::{Dir, Identity, snapshot, wal};
use crate::{Config, OpenError, WrappingKey};

/// Whether the log in `dir` needs [`Config::wrapping_key`].
pub fn is_key_wrapped(dir: &Path) -> bool {
    seal::is_wrapped(dir).unwrap_or(false)
}

/// Encrypts a closed log with a new key, which is wrapped with [`Config::wrapping_key`]. Does nothing if the key is
/// wrapped already. Blocks.
///
/// # Errors
/// See [`OpenError`]. The log can still be opened with the same settings.
pub fn wrap_new_key(config: &Config) -> Result<(), OpenError> {
    let path = &config.dir;
    let io = |error| OpenError::io(&config.dir, error);
    let wrapping = config.wrapping_key.as_ref().ok_or(OpenError::Config("wrapping_key is not set".into()))?;
    let old = Dir::open(path, Identity { cluster: config.cluster, id: config.id }, Some(wrapping))?;
    if seal::is_wrapped(path)? {
        return Ok(());
    }
    let mut key_file = OpenOptions::new().write(true).open(path.join(KEY_FILE)).map_err(io)?;
    let key = Arc::new(MasterKey::generate());
    let new = Dir {
        path: path.clone(),
        identity: old.identity,
        key,
        gauge: old.gauge.clone(),
        lock: Mutex::new(None),
    };
    let committed = wal::stage_rekeyed(&old, &new.key)
        .and_then(|()| snapshot::stage_rekeyed(&old, &new).and_then(|()| sync_dir(path)).map_err(io))
        .and_then(|()| new.key.store(path, Some(wrapping)));
    committed.and(seal::finish_or_revert_rekey(path))?;
    // Zero the old key file, so that the key does not linger in free disk blocks. This works only on file systems that
    // overwrite in place.
    let metadata = key_file.metadata().map_err(io)?;
    if metadata.nlink() == 0 {
        key_file
            .write_all(&vec![0; metadata.len() as usize])
            .and_then(|()| key_file.sync_all())
            .map_err(io)?;
    }
    Ok(())
}

/// Rewrites the key file of the open log in `dir` so that the key is stored in plaintext. This function blocks.
///
/// # Errors
/// If the key file cannot be read or replaced.
pub fn unwrap_key(dir: &Path, wrapping: &WrappingKey) -> Result<(), OpenError> {
    seal::finish_or_revert_rekey(dir)?;
    MasterKey::load(dir, false, Some(wrapping))?.store(dir, None)
}
