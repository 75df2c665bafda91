//! Runs a VM under QEMU, with KVM if available, or under user-mode Linux.

use std::io::{BufRead, BufReader};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::{Machine, RunResult, uml};

/// The line with which a VM reports that its command exited; the exit code follows.
pub(super) const EXIT_CODE_PREFIX: &str = "rswarm-vm: the command ended with ";
/// The line with which a VM reports that its init process is running.
pub(crate) const UP_MESSAGE: &str = "rswarm-vm: up";
/// How long to wait before giving up on KVM: under nested virtualization, it may not support everything that a CPU
/// does, and then fails or hangs.
pub(crate) const KVM_TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const PROGRAM: &str = "qemu-system-x86_64";

/// The reason why QEMU cannot be used here, if so.
pub(crate) fn missing() -> Option<String> {
    if !cfg!(target_arch = "x86_64") {
        return Some("QEMU VMs are supported only on x86-64".into());
    }
    find().is_none().then(|| format!("{PROGRAM} is not installed (Debian's package is qemu-system-x86)"))
}

fn find() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|directory| directory.join(PROGRAM)).find(|program| program.is_file())
}

nix::ioctl_write_int_bad!(
    /// Creates a virtual machine, and returns its descriptor.
    kvm_create_vm,
    nix::request_code_none!(0xAE, 0x01)
);

/// Whether KVM can create virtual machines here. Whether they run is only known when one does.
pub(crate) fn has_kvm() -> bool {
    use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
    let Ok(kvm) = std::fs::File::options().read(true).write(true).open("/dev/kvm") else { return false };
    // SAFETY: the call takes a number, and returns a new descriptor that nobody else owns.
    match unsafe { kvm_create_vm(kvm.as_raw_fd(), 0) } {
        Ok(machine) => {
            // SAFETY: as above.
            drop(unsafe { OwnedFd::from_raw_fd(machine) });
            true
        }
        Err(_) => false,
    }
}

pub(super) fn run(
    machine: &Machine,
    image: &Path,
    timeout: Duration,
    watch: &mut dyn FnMut(&str) -> ControlFlow<()>,
) -> Result<Option<RunResult>> {
    let is_uml = uml::is_uml(&machine.kernel);
    if let Some(reason) = missing().filter(|_| !is_uml) {
        bail!("{reason}");
    }
    let deadline = Instant::now() + timeout;
    let has_kvm = !is_uml && has_kvm();
    for accelerated in [true, false] {
        if accelerated && !has_kvm {
            continue;
        }
        let mut console = String::new();
        match boot(machine, image, accelerated, deadline, &mut console, watch)? {
            Outcome::Exited(code) => return Ok(Some(RunResult { code, console, accelerated })),
            Outcome::PowerCut => return Ok(None),
            Outcome::NoExitCode if accelerated && !console.contains(UP_MESSAGE) => {
                let _ = watch("KVM does not work here: falling back to CPU emulation");
            }
            Outcome::NoExitCode if Instant::now() >= deadline => {
                bail!("the VM did not finish within {timeout:?}; console output:\n{}", tail(&console));
            }
            Outcome::NoExitCode => {
                bail!("the VM stopped before its command exited; console output:\n{}", tail(&console))
            }
        }
    }
    bail!("the VM could not be run")
}

/// The arguments for KVM or CPU emulation. Emulated CPUs share one thread, which is 10% slower: with a thread each,
/// QEMU 7.2 sometimes left one of two CPUs asleep forever while the other waited for it.
pub(crate) fn cpu_args(accelerated: bool) -> [&'static str; 4] {
    if accelerated {
        ["-accel", "kvm", "-cpu", "host"]
    } else {
        ["-accel", "tcg,thread=single", "-cpu", "max"]
    }
}

/// The kernel parameters. An emulated CPU needs no side-channel mitigations. On a busy host its timer fires late,
/// which the kernel would treat as a fatal fault.
pub(crate) fn kernel_parameters(accelerated: bool) -> &'static str {
    if accelerated { "" } else { "mitigations=off no_timer_check" }
}

enum Outcome {
    /// The command exited with this code.
    Exited(i32),
    /// The watcher cut its power.
    PowerCut,
    /// The VM stopped or timed out without reporting an exit code.
    NoExitCode,
}

fn boot(
    machine: &Machine,
    image: &Path,
    accelerated: bool,
    deadline: Instant,
    console: &mut String,
    watch: &mut dyn FnMut(&str) -> ControlFlow<()>,
) -> Result<Outcome> {
    let command = if uml::is_uml(&machine.kernel) {
        uml::command(machine, image)
    } else {
        qemu_command(machine, image, accelerated)
    };
    let (child, lines) = start(command)?;
    let _child = KillOnDrop(child);
    let kvm_deadline = deadline.min(Instant::now() + KVM_TIMEOUT);
    let mut outcome = Outcome::NoExitCode;
    loop {
        let until = if accelerated && !console.contains(UP_MESSAGE) { kvm_deadline } else { deadline };
        match lines.recv_timeout(until.saturating_duration_since(Instant::now())) {
            Ok(line) => {
                console.push_str(&line);
                console.push('\n');
                if let Some(code) =
                    line.strip_prefix(EXIT_CODE_PREFIX).and_then(|code| code.trim().parse().ok())
                {
                    outcome = Outcome::Exited(code);
                }
                if watch(&line).is_break() {
                    outcome = Outcome::PowerCut;
                    break;
                }
            }
            Err(RecvTimeoutError::Disconnected | RecvTimeoutError::Timeout) => break,
        }
    }
    Ok(outcome)
}

/// The command that boots a VM under QEMU.
fn qemu_command(machine: &Machine, image: &Path, accelerated: bool) -> Command {
    let mut command = Command::new(PROGRAM);
    if let Some(disk) = &machine.disk {
        command.arg("-drive").arg(format!("file={},format=raw,if=virtio", escape_option(disk)));
    }
    if machine.is_networked {
        command.args(["-netdev", "user,id=card", "-device", "virtio-net-pci,netdev=card,romfile="]);
    }
    command
        .args(["-nodefaults", "-no-user-config", "-no-reboot", "-display", "none", "-serial", "stdio"])
        .args(cpu_args(accelerated))
        .args(["-m", &machine.memory_mib.to_string(), "-smp", &machine.cpus.to_string()])
        .args(["-append", &format!("console=ttyS0 panic=-1 quiet {}", kernel_parameters(accelerated))])
        .arg("-kernel")
        .arg(&machine.kernel.image)
        .arg("-initrd")
        .arg(image);
    command
}

/// Escapes a path for a QEMU option by doubling its commas.
pub(crate) fn escape_option(path: &Path) -> String {
    path.display().to_string().replace(',', ",,")
}

/// Starts a command, such as the emulator; returns its process and the lines of its output.
pub(crate) fn start(mut command: Command) -> Result<(Child, mpsc::Receiver<String>)> {
    let (reader, writer) = std::io::pipe().context("cannot create a pipe")?;
    let child = command
        .stdin(Stdio::null())
        .stdout(writer.try_clone().context("cannot duplicate a pipe")?)
        .stderr(writer)
        .spawn()
        .with_context(|| format!("cannot run {}", command.get_program().display()))?;
    // The `Command` holds write ends of the pipe, which would prevent EOF.
    drop(command);
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || read_lines(BufReader::new(reader), &sender));
    Ok((child, lines))
}

/// Longer lines are split: a faulty machine must not fill our memory.
const LINE_BYTES_MAX: u64 = 64 << 10;

fn read_lines(mut console: impl BufRead, lines: &mpsc::Sender<String>) {
    loop {
        let mut line = Vec::new();
        match std::io::Read::take(&mut console, LINE_BYTES_MAX).read_until(b'\n', &mut line) {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
        let text = String::from_utf8_lossy(&line).trim_end().to_owned();
        if lines.send(text).is_err() {
            return;
        }
    }
}

/// An emulator that is killed on drop.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // User-mode Linux leads a process group with its guest's processes. Either may have exited already.
        let _ = killpg(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGKILL);
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) fn tail(console: &str) -> String {
    const LINES: usize = 30;
    let lines: Vec<&str> = console.lines().collect();
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}
