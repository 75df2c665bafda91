//! Formats a VM's disk with e2fsprogs or xfsprogs.

use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};

/// Creates an empty ext4 image of size `bytes`, with project quotas if `quotas` is set. Returns false if the tools
/// are missing.
pub fn format(image: &Path, bytes: u64, quotas: bool) -> Result<bool> {
    create_sparse_file(image, bytes)?;
    let features: &[&str] = if quotas { &["-O", "quota,project", "-E", "quotatype=prjquota"] } else { &[] };
    let is_installed =
        run(Command::new("mke2fs").args(["-q", "-F", "-t", "ext4"]).args(features).arg(image))?;
    if is_installed && quotas {
        // Then the file system is always mounted with quotas.
        run(Command::new("tune2fs").args(["-E", "mount_opts=prjquota"]).arg(image))?;
    }
    Ok(is_installed)
}

/// Creates an empty XFS image of size `bytes`, which must be at least 300 MB. Returns false if the tool is missing.
pub fn format_xfs(image: &Path, bytes: u64) -> Result<bool> {
    create_sparse_file(image, bytes)?;
    run(Command::new("mkfs.xfs").args(["-q", "-f"]).arg(image))
}

/// Whether an image holds an XFS file system.
pub(super) fn is_xfs(image: &Path) -> Result<bool> {
    let mut magic = [0; 4];
    let read = File::open(image).and_then(|mut file| file.read_exact(&mut magic));
    read.with_context(|| format!("cannot read {}", image.display()))?;
    Ok(magic == *b"XFSB")
}

fn create_sparse_file(image: &Path, bytes: u64) -> Result<()> {
    let created = File::create(image).and_then(|file| file.set_len(bytes));
    created.with_context(|| format!("cannot create {}", image.display()))
}

fn run(tool: &mut Command) -> Result<bool> {
    let status = match tool.stdin(Stdio::null()).stdout(Stdio::null()).status() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        status => status.context("cannot run the file system tool")?,
    };
    ensure!(status.success(), "{} failed with {status}", tool.get_program().display());
    Ok(true)
}
