//! QEMU virtual machines for tests that depend on the kernel, such as those that need cgroup v2 or another
//! distribution's kernel.
//!
//! A VM has a network card or a disk only if configured. It boots from an initramfs with static binaries and the
//! modules they need, runs one command as root, and then shuts down or loses power. Its init process is the
//! calling binary, which must call [`dispatch`] before anything else.

pub mod clock;
pub mod disk;
pub(crate) mod image;
pub(crate) mod init;
mod kernel;
pub(crate) mod qemu;
mod uml;

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};

pub use kernel::{Kernel, REQUIRED_MODULES};

/// The variable with the directory in which [`Kernel::find`] looks for `boot/` and `lib/modules/`, such as an
/// unpacked kernel package; by default `/`.
pub const ROOT_VARIABLE: &str = "RSWARM_VM_ROOT";

/// The mount point of a VM's disk.
pub const DISK_MOUNT_POINT: &str = "/var/lib";

/// The settings of a VM.
#[derive(Debug, Clone)]
pub struct Machine {
    /// The kernel to boot.
    pub kernel: Kernel,
    /// Its init process: a static binary that calls [`dispatch`].
    pub init: PathBuf,
    /// Static programs in its `/bin`: their paths on the host, and their names in the VM.
    pub programs: Vec<(PathBuf, String)>,
    /// The modules that it loads before the command; those that they depend on are added.
    pub modules: Vec<String>,
    /// The image of its disk at [`DISK_MOUNT_POINT`], with ext4 or XFS; XFS is mounted with project quotas.
    /// Data that the VM has not flushed when its power is cut is lost.
    pub disk: Option<PathBuf>,
    /// Whether it has the interface `eth0`. It may use 10.0.2.15, and reaches this host's loopback device at
    /// 10.0.2.2.
    pub is_networked: bool,
    /// The command that it runs, with `/bin` as its path.
    pub command: Vec<String>,
    /// Its memory in MiB, half of which its files may take.
    pub memory_mib: u32,
    /// The number of CPUs.
    pub cpus: u32,
}

/// The result of the command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunResult {
    /// Its exit code, or 128 plus the signal number if it was killed by a signal.
    pub code: i32,
    /// The output of the VM's console, from its firmware on.
    pub console: String,
    /// Whether the VM used KVM rather than CPU emulation.
    pub accelerated: bool,
}

impl Machine {
    /// Boots the VM, runs the command, and powers it off. Each line of the console is passed to `on_line`.
    ///
    /// # Errors
    /// If QEMU is missing, the image cannot be created, or the command does not exit within `timeout`.
    pub fn run(&self, timeout: Duration, mut on_line: impl FnMut(&str)) -> Result<RunResult> {
        let result = self.run_until(timeout, |line| {
            on_line(line);
            ControlFlow::Continue(())
        });
        result?.context("the VM lost power unexpectedly")
    }

    /// As [`Self::run`]; if `watch` breaks, the VM's power is cut, and `None` is returned.
    ///
    /// # Errors
    /// As for [`Self::run`].
    pub fn run_until(
        &self,
        timeout: Duration,
        mut watch: impl FnMut(&str) -> ControlFlow<()>,
    ) -> Result<Option<RunResult>> {
        let directory = tempfile::tempdir().context("cannot create a directory for the VM image")?;
        let path = directory.path().join("initrd");
        image::write(self, &path).context("cannot create the VM image")?;
        qemu::run(self, &path, timeout, &mut watch)
    }
}

/// The reason why no machine can run here, with the packages to install; `None` if one can.
pub fn missing() -> Option<String> {
    let kernel = Kernel::find().err().map(|error| format!("{error:#}"));
    qemu::missing().or(kernel)
}

/// If this is the init process of a [`Machine`], runs it and never returns.
pub fn dispatch() -> Option<ExitCode> {
    let is_init = std::process::id() == 1 && Path::new(image::COMMAND_FILE).exists();
    is_init.then(init::main)
}
