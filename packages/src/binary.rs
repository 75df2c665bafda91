//! The binary to package: verifies its version and target, and runs it to generate completions and man pages.

use crate::toolchain::command_output;
use crate::{Target, VERSION, read};
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// A statically linked rswarm binary whose version matches this checkout.
pub(crate) struct Binary {
    pub bytes: Vec<u8>,
    path: PathBuf,
    /// The emulator command that runs a binary of another architecture; empty for a native binary.
    runner: Vec<String>,
}

impl Binary {
    pub fn open(path: &Path, target: Target) -> Result<Self> {
        let bytes = read(path)?;
        check_elf(&bytes, target).with_context(|| format!("cannot package {}", path.display()))?;
        let variable = target.cargo_variable("RUNNER");
        let is_native = target.name() == env::consts::ARCH;
        let runner = env::var(&variable).ok().filter(|_| !is_native).unwrap_or_default();
        let runner = runner.split_whitespace().map(Into::into).collect();
        let binary = Self { bytes, path: std::path::absolute(path)?, runner };

        let mut version = command_output(binary.command().arg("--version"));
        if !is_native {
            let hint = format!("packaging runs the binary; set {variable}=qemu-{}", target.name());
            version = version.context(hint);
        }
        let version = version?;
        ensure!(
            version.trim() == format!("rswarm {VERSION}"),
            "{} is {:?}, but this checkout is rswarm {VERSION}; package it from its own checkout",
            path.display(),
            version.trim()
        );
        Ok(binary)
    }

    pub fn commit(&self) -> Result<String> {
        // Use an empty directory, so that `version` does not query a daemon running on this machine.
        let empty = tempfile::tempdir()?;
        let mut command = self.command();
        command.arg("--socket").arg(empty.path().join("none.sock"));
        Ok(command_output(command.args(["version", "--format", "{{.Client.GitCommit}}"]))?.trim().into())
    }

    pub fn completion(&self, shell: &str) -> Result<String> {
        command_output(self.command().args(["completion", shell]))
    }

    /// The man pages by file name, such as `rswarm.1`.
    pub fn man_pages(&self) -> Result<BTreeMap<String, Vec<u8>>> {
        let directory = tempfile::tempdir()?;
        command_output(
            self.command().args(["reference", "--format", "man", "--output"]).arg(directory.path()),
        )?;
        let mut pages = BTreeMap::new();
        for entry in fs::read_dir(directory.path())? {
            let entry = entry?;
            pages.insert(entry.file_name().to_string_lossy().into_owned(), read(&entry.path())?);
        }
        Ok(pages)
    }

    fn command(&self) -> Command {
        let Some((runner, args)) = self.runner.split_first() else { return Command::new(&self.path) };
        let mut command = Command::new(runner);
        command.args(args).arg(&self.path);
        command
    }
}

/// Checks that `bytes` is a static executable for `target`. The offsets follow the 64-bit layout in elf(5).
fn check_elf(bytes: &[u8], target: Target) -> Result<()> {
    const PT_INTERP: u64 = 3;
    ensure!(bytes.starts_with(b"\x7fELF\x02\x01"), "the file is not a 64-bit Linux executable");
    let number = |offset: u64, size: usize| -> Result<u64> {
        let field = usize::try_from(offset).ok().and_then(|offset| bytes.get(offset..)?.get(..size));
        Ok(field
            .context("the binary is truncated")?
            .iter()
            .rev()
            .fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    };
    if number(18, 2)? != target.elf_machine() {
        bail!("the binary is not built for {}; check --target", target.name());
    }
    let table = number(32, 8)?;
    let entry_size = number(54, 2)?;
    let entries = number(56, 2)?;
    for index in 0..entries {
        if number(table.saturating_add(index * entry_size), 4)? == PT_INTERP {
            bail!("the binary is dynamically linked; build it inside the checkout, without RUSTFLAGS");
        }
    }
    Ok(())
}
