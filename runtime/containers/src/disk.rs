//! Atomic replacement of small files, so that readers never see a partial write.

use anyhow::{Context, Result};
use std::fs;
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

/// Replaces a file durably: a new one is written, synced and renamed. Its mode is 0600.
pub fn write_atomically(path: &Path, bytes: &[u8]) -> Result<()> {
    replace(path, bytes, true, |_| ())
}

/// Like [`write_atomically`]; `failpoint` is called after each step, so that tests can crash the process there.
pub fn write_with_failpoints(path: &Path, bytes: &[u8], failpoint: impl Fn(&str)) -> Result<()> {
    replace(path, bytes, true, failpoint)
}

/// Replaces a file without syncing. A power failure may leave the old file, an empty one or none.
pub fn write_without_sync(path: &Path, bytes: &[u8]) -> Result<()> {
    replace(path, bytes, false, |_| ())
}

fn replace(path: &Path, bytes: &[u8], durably: bool, failpoint: impl Fn(&str)) -> Result<()> {
    let dir = path.parent().context("the file path has no parent directory")?;
    let tmp = path.with_extension("tmp");
    let write = || -> std::io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let mut file =
            fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&tmp)?;
        failpoint("opened");
        file.write_all(bytes)?;
        failpoint("written");
        if durably {
            file.sync_all()?;
        }
        failpoint("synced");
        fs::rename(&tmp, path)?;
        failpoint("named");
        if durably {
            fs::File::open(dir)?.sync_all()?;
        }
        failpoint("durable");
        Ok(())
    };
    write()
        .inspect_err(|_| {
            // Remove the partly written temporary file, because the disk may be full.
            let _ = fs::remove_file(&tmp);
        })
        .with_context(|| format!("cannot write {}", path.display()))
}
