//! Formats a VM's disk with e2fsprogs or xfsprogs.

use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};

/// Makes the image of an empty ext4 file system of so many bytes, with project quotas if `quotas` is set.
/// Returns false if the tools are missing.
pub fn format(image: &Path, bytes: u64, quotas: bool) -> Result<bool> {
    empty(image, bytes)?;
    let features: &[&str] = if quotas { &["-O", "quota,project", "-E", "quotatype=prjquota"] } else { &[] };
    let is_there = run(Command::new("mke2fs").args(["-q", "-F", "-t", "ext4"]).args(features).arg(image))?;
    if is_there && quotas {
        // Then the file system is always mounted with quotas.
        run(Command::new("tune2fs").args(["-E", "mount_opts=prjquota"]).arg(image))?;
    }
    Ok(is_there)
}

/// Makes the image of an empty XFS file system of so many bytes, 300 MB at least. Returns false if the tool is
/// missing.
pub fn format_xfs(image: &Path, bytes: u64) -> Result<bool> {
    empty(image, bytes)?;
    run(Command::new("mkfs.xfs").args(["-q", "-f"]).arg(image))
}

/// Whether an image holds an XFS file system.
pub(super) fn is_xfs(image: &Path) -> Result<bool> {
    let mut magic = [0; 4];
    let read = File::open(image).and_then(|mut file| file.read_exact(&mut magic));
    read.with_context(|| format!("cannot read {}", image.display()))?;
    Ok(magic == *b"XFSB")
}

fn empty(image: &Path, bytes: u64) -> Result<()> {
    let made = File::create(image).and_then(|file| file.set_len(bytes));
    made.with_context(|| format!("cannot make {}", image.display()))
}

fn run(tool: &mut Command) -> Result<bool> {
    let ended = match tool.stdin(Stdio::null()).stdout(Stdio::null()).status() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        ended => ended.context("cannot run the file system tool")?,
    };
    ensure!(ended.success(), "{} failed with {ended}", tool.get_program().display());
    Ok(true)
}
