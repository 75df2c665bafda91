//! Nodes that are QEMU virtual machines with their own kernels.
//!
//! To the rest of the lab, a VM node looks like any other: it has an init process on the host that handles control
//! commands, takes the whole node down when it dies, and has the daemon's socket in its `/run`. That process is the
//! VM's supervisor ([`supervisor`]). The guest's own init process ([`guest_init`]) is the same as in other nodes.
//! Requests reach the guest [`agent`] over the lab's network, because a serial line carries only one connection
//! at a time and many hosts have no vsock device.

pub(super) mod agent;
pub mod debian;
mod emulator;
pub(super) mod enter;
pub(super) mod guest_init;
mod monitor;
mod supervisor;

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

pub(super) use supervisor::run;

use super::record::{NodeRecord, Record};
use crate::vm::{Kernel, REQUIRED_MODULES, image, qemu};

/// The minimum memory of a VM, in MiB. It briefly holds two copies of its boot image.
pub const MEMORY_MIN: u32 = 256;
/// The default memory, in MiB.
pub const DEFAULT_MEMORY_MIB: u32 = 512;
/// The default disk size, in bytes. The image is sparse.
const DEFAULT_DISK_BYTES: u64 = 4 << 30;

/// The modules that a VM needs in addition to [`REQUIRED_MODULES`]: for its disks, its network and its log port.
const DEVICE_MODULES: [&str; 2] = ["virtio_net", "virtio_console"];

/// The timeout for a VM to boot, even an emulated one beside others.
pub(super) const BOOT_TIMEOUT: Duration = Duration::from_secs(300);
/// The timeout for its daemon to listen.
pub(super) const DAEMON_TIMEOUT: Duration = Duration::from_secs(120);

/// A file that is written when KVM does not work.
const NO_KVM_MARKER: &str = "no-kvm";
/// A VM's disk, in its directory.
const DISK_FILE: &str = "disk.img";
/// The output of its console.
pub(super) const CONSOLE_LOG: &str = "console.log";
/// The socket for commands to the VM, in the supervisor's mount namespace.
pub(super) const GUEST_SOCKET: &str = "/run/lab/guest.sock";

/// The kind of a lab's nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Backend {
    /// Namespaces of this machine's kernel.
    #[default]
    Namespaces,
    /// VMs with a kernel of their own.
    Vm {
        /// The memory of each, in MiB.
        memory_mib: u32,
    },
    /// VMs that boot Debian with systemd.
    Debian {
        /// The memory of each, in MiB.
        memory_mib: u32,
    },
}

impl Backend {
    /// Whether nodes are VMs with a kernel of their own.
    pub fn is_vm(self) -> bool {
        self != Self::Namespaces
    }

    /// Whether nodes are VMs that boot Debian.
    pub fn is_debian(self) -> bool {
        matches!(self, Self::Debian { .. })
    }

    fn memory_mib(self) -> Option<u32> {
        match self {
            Self::Namespaces => None,
            Self::Vm { memory_mib } | Self::Debian { memory_mib } => Some(memory_mib),
        }
    }

    /// Fails if this host cannot run nodes with this backend.
    pub(super) fn check(self) -> Result<()> {
        let Some(memory_mib) = self.memory_mib() else { return Ok(()) };
        let minimum = if self.is_debian() { debian::MEMORY_MIN } else { MEMORY_MIN };
        if memory_mib < minimum {
            bail!("a VM cannot boot with {memory_mib} MiB of memory; the minimum is {minimum} MiB");
        }
        if super::rootless::is_in_user_namespace() {
            bail!("VM nodes require root: use sudo, or omit --backend vm");
        }
        match if self.is_debian() { debian::missing() } else { missing() } {
            Some(reason) => bail!("{reason}"),
            None => Ok(()),
        }
    }
}

/// Whether the CPUs of this lab's VMs are emulated.
pub(super) fn is_emulated(directory: &Path) -> bool {
    directory.join(NO_KVM_MARKER).exists() || !qemu::has_kvm()
}

/// Why this host cannot run VMs, with the packages to install; `None` if it can.
pub fn missing() -> Option<String> {
    let kernel = Kernel::find().err().map(|_| ("a kernel with its modules", "linux-image-cloud-amd64"));
    let emulator = qemu::missing().map(|_| (qemu::PROGRAM, "qemu-system-x86"));
    let formatter = find_tool("mke2fs").is_none().then_some(("mke2fs", "e2fsprogs"));
    if !cfg!(target_arch = "x86_64") {
        return qemu::missing();
    }
    let missing: Vec<_> = [emulator, kernel, formatter].into_iter().flatten().collect();
    if missing.is_empty() {
        return None;
    }
    let (descriptions, packages): (Vec<_>, Vec<_>) = missing.into_iter().unzip();
    Some(format!(
        "VM nodes need {}: on Debian, run `apt-get install {}`",
        descriptions.join(" and "),
        packages.join(" ")
    ))
}

/// Creates the image that the lab's VMs boot from, unless there is one newer than the program.
pub(super) fn prepare_lab(directory: &Path, record: &Record) -> Result<()> {
    if record.backend.is_debian() {
        return debian::prepare_lab(directory, record);
    }
    let kernel = Kernel::find()?;
    let path = image_for(directory, &kernel);
    let temp_path = directory.join("initramfs.new");
    if is_newer(&path, &record.program) {
        return Ok(());
    }
    let contents = image::Contents {
        kernel: &kernel,
        modules: image::DISK_MODULES
            .iter()
            .chain(&DEVICE_MODULES)
            .chain(&REQUIRED_MODULES)
            .map(ToString::to_string)
            .collect(),
        programs: vec![(guest_init::PROGRAM.trim_start_matches('/').to_owned(), record.program.clone())],
        links: vec![("init", guest_init::PROGRAM)],
        texts: vec![(guest_init::MARKER_FILE, kernel.release.clone())],
    };
    contents.write(&temp_path).context("cannot create the VM boot image")?;
    fs::rename(&temp_path, &path).with_context(|| format!("cannot write {}", path.display()))
}

/// Whether both files exist and the first was modified later.
fn is_newer(path: &Path, reference: &Path) -> bool {
    let modified = |path: &Path| fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
    modified(path).zip(modified(reference)).is_some_and(|(one, other)| one > other)
}

/// The image that a lab's VMs boot from, in its directory. It holds modules of one kernel.
fn image_for(directory: &Path, kernel: &Kernel) -> PathBuf {
    directory.join(format!("initramfs-{}", kernel.release))
}

/// Creates the disk of a VM, which survives a power cycle.
pub(super) fn prepare_node(node_dir: &Path, node: &NodeRecord, backend: Backend) -> Result<()> {
    if backend.is_debian() {
        return debian::prepare_node(node_dir);
    }
    let path = node_dir.join(DISK_FILE);
    if path.exists() {
        return Ok(());
    }
    let temp_path = node_dir.join("disk.new");
    let file =
        fs::File::create(&temp_path).with_context(|| format!("cannot create {}", temp_path.display()))?;
    file.set_len(node.disk.unwrap_or(DEFAULT_DISK_BYTES)).context("cannot create a disk of that size")?;
    let program = find_tool("mke2fs").context("mke2fs not found; on Debian, install e2fsprogs")?;
    let result = Command::new(program)
        .args(["-q", "-F", "-t", "ext4", "-m", "0", "-E", "lazy_itable_init=1,lazy_journal_init=1,nodiscard"])
        .arg(&temp_path)
        .stdin(Stdio::null())
        .output()
        .context("cannot run mke2fs")?;
    if !result.status.success() {
        bail!(
            "mke2fs cannot create a file system on {}: {}",
            temp_path.display(),
            output_text(&result.stderr)
        );
    }
    fs::rename(&temp_path, &path).with_context(|| format!("cannot write {}", path.display()))
}

fn output_text(output: &[u8]) -> String {
    String::from_utf8_lossy(output).trim().to_owned()
}

/// Finds a program on the path or in the `sbin` directories, which an ordinary user's path seldom includes.
fn find_tool(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let default = ["/usr/sbin", "/sbin"].map(PathBuf::from);
    std::env::split_paths(&path)
        .chain(default)
        .map(|directory| directory.join(name))
        .find(|path| path.is_file())
}
