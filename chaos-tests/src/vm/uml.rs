//! User-mode Linux: a kernel that runs as a process. It needs no KVM, and is much faster than CPU emulation.
//! Debian's build lacks nftables for IPv4, so its VMs can run containers but not container networks.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Kernel, Machine};

const PROGRAM: &str = "usr/bin/linux.uml";
const MODULES: &str = "usr/lib/uml/modules";

/// The kernel below a directory, if it is installed there with its modules.
pub(super) fn find_under(root: &Path) -> Option<Kernel> {
    let image = root.join(PROGRAM);
    let modules: Option<PathBuf> =
        fs::read_dir(root.join(MODULES)).ok()?.flatten().map(|entry| entry.path()).max();
    let modules = modules.filter(|_| image.is_file())?;
    let release = modules.file_name()?.to_str()?.to_owned();
    Some(Kernel { release, image, modules })
}

/// Whether this kernel is user-mode Linux.
pub(super) fn is_uml(kernel: &Kernel) -> bool {
    kernel.image.ends_with(PROGRAM)
}

/// The command that boots a VM from `image`.
pub(super) fn command(machine: &Machine, image: &Path) -> Command {
    let mut command = Command::new(&machine.kernel.image);
    command.arg(format!("mem={}M", machine.memory_mib)).arg(format!("initrd={}", image.display())).args([
        "con0=fd:0,fd:1",
        "con=null",
        "quiet",
        "rdinit=/init",
        "root=/dev/ram",
    ]);
    if let Some(disk) = &machine.disk {
        command.arg(format!("ubda={}", disk.display()));
    }
    // The VM's memory is a file in this directory.
    if let Some(directory) = image.parent() {
        command.env("TMPDIR", directory);
    }
    command
}
