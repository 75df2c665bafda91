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

use super::{Machine, Ran, uml};

/// The line with which a machine reports the end of its command; the exit code follows.
pub(super) const ENDED: &str = "rswarm-vm: the command ended with ";
/// The line with which a machine reports that its first process runs.
pub(crate) const UP: &str = "rswarm-vm: up";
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
    /// Makes a virtual machine, and returns its descriptor.
    kvm_create_vm,
    nix::request_code_none!(0xAE, 0x01)
);

/// Whether KVM can make virtual machines here. Whether they run is only known when one does.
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
) -> Result<Option<Ran>> {
    let is_program = uml::is_program(&machine.kernel);
    if let Some(why) = missing().filter(|_| !is_program) {
        bail!("{why}");
    }
    let deadline = Instant::now() + timeout;
    let has_kvm = !is_program && has_kvm();
    for accelerated in [true, false] {
        if accelerated && !has_kvm {
            continue;
        }
        let mut console = String::new();
        match boot(machine, image, accelerated, deadline, &mut console, watch)? {
            End::Command(code) => return Ok(Some(Ran { code, console, accelerated })),
            End::PowerCut => return Ok(None),
            End::Silence if accelerated && !console.contains(UP) => {
                let _ = watch("KVM does not work here: the processor is emulated");
            }
            End::Silence if Instant::now() >= deadline => {
                bail!("the VM did not finish within {timeout:?}; console output:\n{}", tail(&console));
            }
            End::Silence => {
                bail!("the machine stopped before its command ended; its console:\n{}", tail(&console))
            }
        }
    }
    bail!("the machine could not be run")
}

/// The arguments for KVM or CPU emulation. Emulated CPUs share one thread, which is 10% slower: with a thread each,
/// QEMU 7.2 sometimes left one of two CPUs asleep forever while the other waited for it.
pub(crate) fn cpu(accelerated: bool) -> [&'static str; 4] {
    if accelerated {
        ["-accel", "kvm", "-cpu", "host"]
    } else {
        ["-accel", "tcg,thread=single", "-cpu", "max"]
    }
}

/// The kernel parameters. An emulated CPU needs no side-channel mitigations. On a busy host its timer fires late,
/// which the kernel would treat as a fatal fault.
pub(crate) fn parameters(accelerated: bool) -> &'static str {
    if accelerated { "" } else { "mitigations=off no_timer_check" }
}

enum End {
    /// Its command ended, with this code.
    Command(i32),
    /// The watcher cut its power.
    PowerCut,
    /// It stopped by itself, or time was up.
    Silence,
}

fn boot(
    machine: &Machine,
    image: &Path,
    accelerated: bool,
    deadline: Instant,
    console: &mut String,
    watch: &mut dyn FnMut(&str) -> ControlFlow<()>,
) -> Result<End> {
    let command = match uml::is_program(&machine.kernel) {
        true => uml::command(machine, image),
        false => emulator(machine, image, accelerated),
    };
    let (child, heard) = start(command)?;
    let _child = Running(child);
    let kvm_deadline = deadline.min(Instant::now() + KVM_TIMEOUT);
    let mut end = End::Silence;
    loop {
        let until = if accelerated && !console.contains(UP) { kvm_deadline } else { deadline };
        match heard.recv_timeout(until.saturating_duration_since(Instant::now())) {
            Ok(line) => {
                console.push_str(&line);
                console.push('\n');
                if let Some(code) = line.strip_prefix(ENDED).and_then(|code| code.trim().parse().ok()) {
                    end = End::Command(code);
                }
                if watch(&line).is_break() {
                    end = End::PowerCut;
                    break;
                }
            }
            Err(RecvTimeoutError::Disconnected | RecvTimeoutError::Timeout) => break,
        }
    }
    Ok(end)
}

/// The command that boots a machine under QEMU.
fn emulator(machine: &Machine, image: &Path, accelerated: bool) -> Command {
    let mut command = Command::new(PROGRAM);
    if let Some(disk) = &machine.disk {
        command.arg("-drive").arg(format!("file={},format=raw,if=virtio", option(disk)));
    }
    if machine.is_networked {
        command.args(["-netdev", "user,id=card", "-device", "virtio-net-pci,netdev=card,romfile="]);
    }
    command
        .args(["-nodefaults", "-no-user-config", "-no-reboot", "-display", "none", "-serial", "stdio"])
        .args(cpu(accelerated))
        .args(["-m", &machine.memory_mib.to_string(), "-smp", &machine.cpus.to_string()])
        .args(["-append", &format!("console=ttyS0 panic=-1 quiet {}", parameters(accelerated))])
        .arg("-kernel")
        .arg(&machine.kernel.image)
        .arg("-initrd")
        .arg(image);
    command
}

/// A path in an option: a comma in it would begin another option, and is written twice.
pub(crate) fn option(path: &Path) -> String {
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
    let (lines, heard) = mpsc::channel();
    std::thread::spawn(move || listen(BufReader::new(reader), &lines));
    Ok((child, heard))
}

/// Longer lines are split: a faulty machine must not fill our memory.
const LINE_BYTES_MAX: u64 = 64 << 10;

fn listen(mut console: impl BufRead, lines: &mpsc::Sender<String>) {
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
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // User-mode Linux leads a group with the processes of its machine. Either may have ended by itself.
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
