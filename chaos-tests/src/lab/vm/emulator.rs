//! Runs QEMU for one VM, with KVM if available, and reads its console output.

use std::{
    fs::File,
    io::Write,
    ops::ControlFlow,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::process::CommandExt,
    },
    path::Path,
    process::{Child, Command},
    sync::{
        atomic::{AtomicI32, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    time::Instant,
};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{SigHandler, Signal, signal};
use rustix::{
    io::{FdFlags, fcntl_setfd},
    process::{Pid, Resource, Rlimit},
};

use super::{CONSOLE_LOG, DISK_FILE, NO_KVM_MARKER, debian, image_for};
use crate::vm::{
    Kernel,
    qemu::{self, KVM_TIMEOUT},
};

/// The QEMU monitor socket, in the supervisor's mount namespace.
pub(super) const MONITOR_SOCKET: &str = "/run/lab/monitor.sock";
/// The file with the VM's boot settings, in the supervisor's mount namespace.
pub(super) const BOOT_CONFIG_PATH: &str = "/run/lab/facts";
/// The QEMU drive ID of the VM's disk, used to throttle it.
pub(super) const DRIVE_ID: &str = "state";

/// The maximum number of bytes of console output to keep.
const CONSOLE_MAX: u64 = 16 << 20;

pub(super) struct EmulatorConfig<'a> {
    pub lab: &'a Path,
    /// The node's directory.
    pub node_dir: &'a Path,
    pub memory_mib: u32,
    pub is_debian: bool,
    /// The last byte of its MAC address.
    pub number: u8,
    /// The TAP devices behind its network interfaces, in their order.
    pub taps: Vec<OwnedFd>,
    /// Receives the emulator's process id.
    pub pid: &'a AtomicI32,
}

/// Makes all of the emulator's file writes fail, or succeed again, so that the VM sees a broken disk. The QEMU
/// monitor has no command for this.
pub(super) fn set_disk_failing(emulator: &AtomicI32, failing: bool) -> Result<()> {
    let pid = Pid::from_raw(emulator.load(Ordering::Relaxed)).context("there is no emulator")?;
    let limit = Rlimit { current: failing.then_some(0), maximum: None };
    rustix::process::prlimit(Some(pid), Resource::Fsize, limit).context("cannot limit the emulator")?;
    Ok(())
}

/// Kills the emulator.
pub(super) fn kill(emulator: &AtomicI32) -> Result<()> {
    let pid = Pid::from_raw(emulator.load(Ordering::Relaxed)).context("there is no emulator")?;
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).context("cannot kill the emulator")
}

impl EmulatorConfig<'_> {
    /// Runs the VM until its emulator exits. `on_line` receives each console line and whether KVM is in use, and may
    /// stop the VM.
    pub fn run(&self, on_line: &mut dyn FnMut(&str, bool) -> ControlFlow<()>) -> Result<()> {
        let marker = self.lab.join(NO_KVM_MARKER);
        if qemu::has_kvm() && !marker.exists() {
            if self.try_boot(true, on_line)? {
                return Ok(());
            }
            // The next machine need not try KVM.
            File::create(&marker).with_context(|| format!("cannot write {}", marker.display()))?;
        }
        if self.try_boot(false, on_line)? {
            Ok(())
        } else {
            bail!("the emulator exited before the kernel started")
        }
    }

    /// Returns whether the kernel started its init process.
    fn try_boot(
        &self,
        accelerated: bool,
        on_line: &mut dyn FnMut(&str, bool) -> ControlFlow<()>,
    ) -> Result<bool> {
        let (mut child, lines) = self.start(accelerated)?;
        let path = self.node_dir.join(CONSOLE_LOG);
        let log = File::options().create(true).append(true).open(&path);
        let mut log = log.with_context(|| format!("cannot open {}", path.display()))?;
        let mut written = log.metadata().map_or(0, |metadata| metadata.len());
        let mut is_up = false;
        let deadline = Instant::now() + KVM_TIMEOUT;
        loop {
            let line = if accelerated && !is_up {
                lines.recv_timeout(deadline.saturating_duration_since(Instant::now()))
            } else {
                lines.recv().map_err(|_| RecvTimeoutError::Disconnected)
            };
            let Ok(line) = line else { break };
            is_up |= line == qemu::UP_MESSAGE;
            if written < CONSOLE_MAX {
                written += line.len() as u64 + 1;
                // A full disk only loses the console's output.
                let _ = writeln!(log, "{line}");
            }
            if on_line(&line, accelerated).is_break() {
                break;
            }
        }
        // The emulator may have exited already.
        let _ = child.kill();
        child.wait().context("cannot wait for QEMU")?;
        Ok(is_up)
    }

    fn start(&self, accelerated: bool) -> Result<(Child, mpsc::Receiver<String>)> {
        let mut command = Command::new(qemu::PROGRAM);
        command
            .args(["-nodefaults", "-no-user-config", "-display", "none", "-serial", "stdio"])
            .args(["-m", &self.memory_mib.to_string(), "-smp", "1"])
            .args(["-qmp", &format!("unix:{MONITOR_SOCKET},server=on,wait=off")]);
        if self.is_debian {
            self.boot_debian(&mut command, accelerated)
        } else {
            self.boot_initramfs(&mut command, accelerated)?
        }
        for (index, tap) in self.taps.iter().enumerate() {
            fcntl_setfd(tap, FdFlags::empty()).context("cannot pass the TAP device to QEMU")?;
            command.args(["-netdev", &format!("tap,id=cable{index},fd={}", tap.as_raw_fd())]);
            let address = format!("52:54:00:72:{:02x}:{:02x}", 0x73 + index, self.number);
            command.args(["-device", &format!("virtio-net-pci,netdev=cable{index},mac={address},romfile=")]);
        }
        // A write beyond the limit fails, and does not kill the emulator.
        let ignore = || {
            // SAFETY: ignoring a signal runs no handler.
            unsafe { signal(Signal::SIGXFSZ, SigHandler::SigIgn) }.map(drop).map_err(std::io::Error::from)
        };
        // SAFETY: the closure makes one system call and touches no memory of the parent's.
        unsafe { command.pre_exec(ignore) };
        let (child, lines) = qemu::start(command)?;
        self.pid.store(child.id().cast_signed(), Ordering::Relaxed);
        Ok((child, lines))
    }

    /// Adds the arguments of a VM that runs from its initramfs.
    fn boot_initramfs(&self, command: &mut Command, accelerated: bool) -> Result<()> {
        let kernel = Kernel::find()?;
        command.args(qemu::cpu_args(accelerated));
        command.arg("-kernel").arg(&kernel.image).arg("-initrd").arg(image_for(self.lab, &kernel));
        command.args(["-append", &format!("console=ttyS0 quiet {}", qemu::kernel_parameters(accelerated))]);
        self.add_disks(command, DISK_FILE, "raw");
        let log = qemu::escape_option(&self.node_dir.join("daemon.log"));
        command.args(["-chardev", &format!("file,id=log,path={log},append=on")]);
        command.args(["-device", "virtio-serial-pci", "-device", "virtserialport,chardev=log,name=log"]);
        Ok(())
    }

    /// Adds the arguments of a VM that boots Debian from its disk.
    fn boot_debian(&self, command: &mut Command, accelerated: bool) {
        let [accel, accelerator, cpu, model] = qemu::cpu_args(accelerated);
        // This model has AES-NI but no AVX and no five-level paging, which are slow to emulate.
        command.args([accel, accelerator, cpu, if accelerated { model } else { "Westmere,+rdrand" }]);
        command.arg("-kernel").arg(self.lab.join(debian::KERNEL));
        command.arg("-initrd").arg(self.lab.join(debian::INITRD));
        let parameters = [debian::KERNEL_PARAMETERS, qemu::kernel_parameters(accelerated)].join(" ");
        command.args(["-append", &format!("console=ttyS0 quiet {parameters}")]);
        self.add_disks(command, debian::OVERLAY, "qcow2");
        let tools = qemu::escape_option(&self.lab.join(debian::TOOLS));
        command.args(["-drive", &format!("file={tools},format=raw,if=virtio,readonly=on")]);
    }

    /// Adds the VM's own disk as `vda` and its boot settings as `vdb`.
    fn add_disks(&self, command: &mut Command, file: &str, format: &str) {
        // Data that the VM has flushed is on this host's disk; the rest may be lost with its memory.
        let disk = qemu::escape_option(&self.node_dir.join(file));
        command.args([
            "-drive",
            &format!("id={DRIVE_ID},file={disk},format={format},if=virtio,cache=writeback"),
        ]);
        command.args(["-drive", &format!("file={BOOT_CONFIG_PATH},format=raw,if=virtio,readonly=on")]);
    }
}
