//! VM nodes that boot Debian with systemd, for testing on a real distribution.
//!
//! Each node boots a copy-on-write overlay of a cached [`image`], and [`setup`] configures it on its first boot.
//! The lab does not run the daemon there: `rswarm init` and `rswarm join` do, as on a server.

pub(in crate::lab) mod guest;
mod image;
pub(in crate::lab) mod network;
mod server;
mod setup;

use std::{
    fs,
    path::Path,
    process::Command,
    sync::atomic::AtomicBool,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};

pub(in crate::lab) use image::link_into as link_image;
pub(super) use image::{INITRD, KERNEL};
pub use network::PRIVATE_SERVER;
pub use setup::HostService;

use super::{find_tool, is_emulated};
use crate::{
    lab::{CommandOutput, Lab, Node, control::send_command, record::Record, running_init},
    vm::qemu,
};

/// The default memory of a node, in MiB.
pub const DEFAULT_MEMORY_MIB: u32 = 1024;
/// The minimum memory of a node, in MiB.
pub(super) const MEMORY_MIN: u32 = 512;
/// The time allowed for a boot, a shutdown or a command that starts units, on an emulated CPU of a busy host.
pub(in crate::lab) const TIMEOUT: Duration = Duration::from_secs(900);

/// A node's root disk, in its directory.
pub(super) const OVERLAY: &str = "disk.qcow2";
/// The read-only disk with the lab's binary, in the lab's directory.
pub(super) const TOOLS: &str = "tools.img";
/// Marks a node whose first-boot setup has completed, in its directory.
const CONFIGURED: &str = "configured";

/// The kernel command line. The last three parameters save time in an emulated boot, and the single UART saves
/// work for udev.
pub(super) const KERNEL_PARAMETERS: &str = "root=/dev/vda rw net.ifnames=0 systemd.show_status=error \
     systemd.log_color=0 systemd.service_watchdogs=0 8250.nr_uarts=1 cryptomgr.notests init_on_alloc=0 nokaslr";

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The programs that this mode runs, with their Debian packages.
const PREREQUISITES: [(&str, &str); 4] = [
    (qemu::PROGRAM, "qemu-system-x86"),
    ("qemu-img", "qemu-utils"),
    ("mke2fs", "e2fsprogs"),
    ("mmdebstrap", "mmdebstrap"),
];

/// Why this host cannot run Debian nodes, with the packages to install; `None` if it can.
pub fn missing() -> Option<String> {
    if !cfg!(target_arch = "x86_64") {
        return qemu::missing();
    }
    let absent = PREREQUISITES.into_iter().filter(|(program, _)| find_tool(program).is_none());
    let (programs, packages): (Vec<_>, Vec<_>) = absent.unzip();
    (!programs.is_empty()).then(|| {
        format!("Debian nodes need {}: `apt-get install {}`", programs.join(", "), packages.join(" "))
    })
}

impl Lab {
    /// Runs `systemctl reboot` on a Debian node, and returns once systemd has started all units again.
    pub fn reboot(&self, name: &str) -> Result<()> {
        let record = self.record()?;
        let supervisor = running_init(record.node(name)?)?;
        ensure!(
            record.backend.is_debian(),
            "{name} has no init system to shut it down: use `rswarm lab reset {name}`, or create the lab with \
             --backend vm --distro debian"
        );
        // The lab stays unlocked meanwhile, so that another command can cut the power during the shutdown.
        let before = send_command(supervisor, "reboots")?;
        self.node(name).exec_within(&["systemctl", "reboot"], TIMEOUT)?.ok()?;
        let deadline = Instant::now() + TIMEOUT;
        while send_command(supervisor, "reboots")
            .with_context(|| format!("{name} powered off during its reboot"))?
            == before
        {
            if Instant::now() > deadline {
                let console = self.directory.join(name).join(super::CONSOLE_LOG);
                bail!("{name} did not shut down within {TIMEOUT:?}; see {}", console.display());
            }
            thread::sleep(POLL_INTERVAL);
        }
        self.update_record(|record| {
            record.node_mut(name)?.boots += 1;
            Ok(())
        })?;
        self.start_daemons(&record, &[name.to_owned()], &mut |_, _| (), &AtomicBool::new(false))
    }
}

impl Node<'_> {
    /// The last lines that the rswarm units of a Debian node wrote to its journal.
    pub fn journal(&self, lines: usize) -> Result<String> {
        let lines = format!("--lines={lines}");
        self.exec(&[
            "journalctl",
            "--quiet",
            "-urswarm",
            "-urswarm-containers",
            "--output=short-iso",
            &lines,
        ])?
        .ok()
    }
}

/// Creates the disk with the lab's binary, unless there is one that is newer than the binary.
pub(super) fn prepare_lab(directory: &Path, record: &Record) -> Result<()> {
    let path = directory.join(TOOLS);
    if super::is_newer(&path, &record.program) {
        return Ok(());
    }
    let files = tempfile::tempdir_in(directory).context("cannot create a temporary directory")?;
    let size = fs::copy(&record.program, files.path().join("rswarm"))
        .with_context(|| format!("cannot copy {}", record.program.display()))?;
    let temp_path = path.with_extension("new");
    create_file_system(&temp_path, size + size / 8 + (64 << 20), files.path())?;
    fs::rename(&temp_path, &path).with_context(|| format!("cannot write {}", path.display()))
}

/// Creates the root disk in a node's directory, unless it exists.
pub(super) fn prepare_node(node_dir: &Path) -> Result<()> {
    let path = node_dir.join(OVERLAY);
    if path.exists() {
        return Ok(());
    }
    let base = format!("../{}", image::ROOT);
    run(tool("qemu-img")?.args(["create", "-q", "-f", "qcow2", "-F", "raw", "-b", &base]).arg(path)).map(drop)
}

/// Waits until systemd has started all units of a node whose agent is up, and configures the node on its first
/// boot. Returns the system's state, such as `running_init` or `degraded`.
pub(in crate::lab) fn finish_boot(lab: &Lab, name: &str) -> Result<String> {
    let node = lab.node(name);
    let state = node.exec_within(&["systemctl", "is-system-running", "--wait"], TIMEOUT)?;
    // A failed unit makes the command fail, but the node is up.
    let state = if state.stdout.trim() == "degraded" { state.stdout } else { state.ok()? };
    let marker = lab.directory.join(name).join(CONFIGURED);
    if !marker.exists() {
        let record = lab.record()?;
        let script = setup::script(&record, record.node(name)?, is_emulated(&lab.directory))?;
        let result = node.exec_within(&["sh", "-ec", &script], TIMEOUT)?;
        CommandOutput { command: format!("the first-boot setup of {name}"), ..result }.ok()?;
        fs::write(&marker, "").with_context(|| format!("cannot write {}", marker.display()))?;
    }
    Ok(state.trim().to_owned())
}

/// Writes a sparse ext4 image of `size_bytes` that holds the files below `contents`.
fn create_file_system(path: &Path, size_bytes: u64, contents: &Path) -> Result<()> {
    fs::File::create(path)
        .and_then(|file| file.set_len(size_bytes))
        .with_context(|| format!("cannot create {}", path.display()))?;
    let options = ["-q", "-F", "-t", "ext4", "-m", "0", "-E", "lazy_itable_init=1,lazy_journal_init=1"];
    run(tool("mke2fs")?.args(options).arg("-d").arg(contents).arg(path)).map(drop)
}

fn tool(name: &str) -> Result<Command> {
    find_tool(name).map(Command::new).with_context(|| missing().unwrap_or(format!("{name} is not installed")))
}

/// Runs a command to completion and returns its standard output.
fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(
        output.status.success(),
        "{command:?} failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
