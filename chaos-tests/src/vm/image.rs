//! The initramfs of a VM: a cpio archive in `newc` format.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cpio::newc::{Builder, ModeFileType, trailer};

use super::{Kernel, Machine};

/// The file with the command's NUL-separated arguments.
pub(super) const COMMAND_FILE: &str = "/rswarm-vm-command";
/// The names of the files in [`MODULES`], a line each, in the order in which they are loaded.
pub(super) const MODULE_LIST_FILE: &str = "/rswarm-vm-modules";
pub(super) const MODULES: &str = "/modules";
pub(crate) const DISK_MODULES: [&str; 3] = ["virtio_pci", "virtio_blk", "ext4"];
const NIC_MODULES: [&str; 2] = ["virtio_pci", "virtio_net"];
/// Directories that are created empty.
const DIRECTORIES: [&str; 8] = ["bin", "dev", "mnt", "modules", "proc", "run", "sys", "tmp"];

pub(crate) struct Contents<'a> {
    pub kernel: &'a Kernel,
    /// Modules to load; those that they depend on are added.
    pub modules: Vec<String>,
    /// Binaries: their paths in the image and on the host.
    pub programs: Vec<(String, PathBuf)>,
    /// Symbolic links: their names and targets.
    pub links: Vec<(&'static str, &'static str)>,
    /// Files: their names and contents.
    pub texts: Vec<(&'static str, String)>,
}

pub(super) fn write(machine: &Machine, path: &Path) -> Result<()> {
    let disk = machine.disk.iter().flat_map(|_| DISK_MODULES);
    let nic = machine.is_networked.then_some(NIC_MODULES).into_iter().flatten();
    let devices = disk.chain(nic).map(str::to_owned);
    let binaries = machine.programs.iter().map(|(program, name)| (format!("bin/{name}"), program.clone()));
    let contents = Contents {
        kernel: &machine.kernel,
        modules: machine.modules.iter().cloned().chain(devices).collect(),
        programs: [("init".to_owned(), machine.init.clone())].into_iter().chain(binaries).collect(),
        links: Vec::new(),
        texts: vec![(COMMAND_FILE, machine.command.join("\0"))],
    };
    contents.write(path)
}

impl Contents<'_> {
    pub(crate) fn write(&self, path: &Path) -> Result<()> {
        let file = File::create(path).with_context(|| format!("cannot create {}", path.display()))?;
        let mut out = BufWriter::new(file);
        for name in DIRECTORIES {
            out = Builder::new(name)
                .mode(0o755)
                .set_mode_file_type(ModeFileType::Directory)
                .write(out, 0)
                .finish()?;
        }
        for (name, program) in &self.programs {
            out = append_file(out, name, program)?;
        }
        for (name, target) in &self.links {
            out = append_bytes(out, name, ModeFileType::Symlink, target.as_bytes())?;
        }
        let mut order = String::new();
        for module in self.kernel.files_of(&self.modules)? {
            let name = module
                .file_name()
                .and_then(|name| name.to_str())
                .context("the module name is not valid UTF-8")?;
            out = append_file(out, &format!("modules/{name}"), &module)?;
            order = order + name + "\n";
        }
        out = append_bytes(out, MODULE_LIST_FILE, ModeFileType::Regular, order.as_bytes())?;
        for (name, text) in &self.texts {
            out = append_bytes(out, name, ModeFileType::Regular, text.as_bytes())?;
        }
        trailer(out)?.into_inner().map_err(|error| error.into_error())?;
        Ok(())
    }
}

fn append_file<W: Write>(out: W, name: &str, path: &Path) -> Result<W> {
    let open = || -> Result<(File, u32, Vec<u8>)> {
        let mut file = File::open(path)?;
        let size = file.metadata()?.len();
        let mut header = vec![0; HEADER_LEN.min(usize::try_from(size)?)];
        file.read_exact(&mut header)?;
        file.seek(SeekFrom::Start(header.len() as u64))?;
        let loaded = strip_symbols(&mut header).filter(|loaded| *loaded <= size).unwrap_or(size);
        Ok((file, loaded.try_into().context("the file is larger than 4 GiB")?, header))
    };
    let (file, size, header) = open().with_context(|| format!("cannot read {}", path.display()))?;
    let mut entry = Builder::new(name).mode(0o755).set_mode_file_type(ModeFileType::Regular).write(out, size);
    io::copy(&mut header.as_slice().chain(file).take(size.into()), &mut entry)
        .with_context(|| format!("cannot copy {}", path.display()))?;
    Ok(entry.finish()?)
}

fn append_bytes<W: Write>(out: W, name: &str, kind: ModeFileType, content: &[u8]) -> Result<W> {
    let name = name.trim_start_matches('/');
    let size = content.len().try_into().context("the list is too long")?;
    let mut entry = Builder::new(name).mode(0o644).set_mode_file_type(kind).write(out, size);
    entry.write_all(content)?;
    Ok(entry.finish()?)
}

/// The number of leading bytes that contain a binary's ELF and program headers.
const HEADER_LEN: usize = 4096;

/// Removes the section table from an ELF header, and returns the length of the part that the kernel loads. The rest
/// is debug information, which would fill a small VM's memory. Returns `None`, and changes nothing, unless this is
/// a 64-bit little-endian executable.
fn strip_symbols(header: &mut [u8]) -> Option<u64> {
    const LOAD: u32 = 1;
    const EXECUTABLE: [u16; 2] = [2, 3];
    let read_integer = |header: &[u8], at: usize, length: usize| -> Option<u64> {
        let bytes = header.get(at..at.checked_add(length)?)?;
        Some(bytes.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    };
    // 64 bits, little-endian.
    if !header.starts_with(b"\x7fELF\x02\x01") || !EXECUTABLE.contains(&(read_integer(header, 16, 2)? as u16))
    {
        return None;
    }
    let table = read_integer(header, 32, 8)?;
    let entry_size = read_integer(header, 54, 2)?;
    let count = read_integer(header, 56, 2)?;
    let mut end = table.checked_add(entry_size.checked_mul(count)?)?.max(64);
    for index in 0..count {
        let at = usize::try_from(table.checked_add(index * entry_size)?).ok()?;
        let kind = read_integer(header, at, 4)?;
        let offset = read_integer(header, at + 8, 8)?;
        let length = read_integer(header, at + 32, 8)?;
        if kind == u64::from(LOAD) {
            end = end.max(offset.checked_add(length)?);
        }
    }
    header[40..48].fill(0);
    header[60..64].fill(0);
    Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_without_its_symbols_still_runs() {
        let directory = tempfile::tempdir().expect("a directory");
        let executable = std::env::current_exe().expect("a path");
        let mut bytes = std::fs::read(&executable).expect("a program");
        let full_size = bytes.len();
        let loaded = strip_symbols(&mut bytes).expect("this is a program");
        bytes.truncate(loaded as usize);
        assert!(bytes.len() < full_size, "{loaded} of {full_size}");
        let copy = directory.path().join("copy");
        std::fs::write(&copy, &bytes).expect("a file");
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(&copy, mode).expect("a mode");
        assert!(std::process::Command::new(&copy).arg("--list").output().expect("it runs").status.success());
    }

    #[test]
    fn files_that_are_not_executables_stay_unchanged() {
        for text in [&b""[..], b"\x7fELF\x02\x01", b"#!/bin/sh\n", &[0xff; 200]] {
            let mut same = text.to_vec();
            assert_eq!(strip_symbols(&mut same), None);
            assert_eq!(same, text);
        }
        let mut hostile = vec![0xff; 64];
        hostile[..6].copy_from_slice(b"\x7fELF\x02\x01");
        hostile[16..18].copy_from_slice(&[2, 0]);
        assert_eq!(strip_symbols(&mut hostile), None);
    }
}
