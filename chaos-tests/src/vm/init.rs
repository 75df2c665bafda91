//! The init process of a VM: switches to a usable root, runs the command, reports its exit code, and powers off.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};
use nix::mount::{MsFlags, mount};
use nix::sys::wait::{WaitStatus, wait};
use rustix::system::{RebootCommand, finit_module, reboot};

use super::DISK_MOUNT_POINT;
use super::disk::is_xfs;
use super::image::{COMMAND_FILE, MODULE_LIST_FILE, MODULES};
use super::qemu::{EXIT_CODE_PREFIX, UP_MESSAGE};

/// The new root. Containers need `pivot_root`, which does not work from the initramfs.
const NEW_ROOT: &str = "/mnt";
/// The disk, if there is one: QEMU's, or that of user-mode Linux.
const DISK_DEVICES: [&str; 2] = ["/dev/vda", "/dev/ubda"];

pub(super) fn main() -> ExitCode {
    println!("{UP_MESSAGE}");
    let code = set_up_and_run().unwrap_or_else(|error| {
        eprintln!("cannot set up the VM: {error:#}");
        125
    });
    println!("{EXIT_CODE_PREFIX}{code}");
    nix::unistd::sync();
    // Returns only on failure; the VM also stops when its init process exits.
    let _ = reboot(RebootCommand::PowerOff);
    ExitCode::FAILURE
}

fn set_up_and_run() -> Result<i32> {
    switch_root()?;
    mount_all()?;
    let console = File::options().read(true).write(true).open("/dev/console").context("no console")?;
    nix::unistd::dup2_stdin(&console)?;
    nix::unistd::dup2_stdout(&console)?;
    nix::unistd::dup2_stderr(&console)?;
    load_modules()?;
    delegate()?;
    bring_up("lo")?;
    if let Some(device) = DISK_DEVICES.into_iter().find(|device| Path::new(device).exists()) {
        fs::create_dir_all(DISK_MOUNT_POINT)?;
        let (kind, options) = if is_xfs(Path::new(device))? { ("xfs", "prjquota") } else { ("ext4", "") };
        mount(Some(device), DISK_MOUNT_POINT, Some(kind), MsFlags::empty(), Some(options))
            .with_context(|| format!("cannot mount {device}"))?;
    }
    run()
}

pub(crate) fn switch_root() -> Result<()> {
    mount_file_system("tmpfs", NEW_ROOT, "mode=755")?;
    for entry in fs::read_dir("/").context("cannot list /")?.flatten() {
        let name = entry.file_name();
        if entry.file_type()?.is_dir() {
            fs::create_dir_all(Path::new(NEW_ROOT).join(&name))?;
            let has_files = name == "bin" || name == MODULES.trim_start_matches('/');
            for file in fs::read_dir(entry.path())?.flatten().filter(|_| has_files) {
                move_file(&file.path())?;
            }
        } else if entry.file_type()?.is_file() {
            move_file(&entry.path())?;
        }
    }
    std::env::set_current_dir(NEW_ROOT)?;
    mount(Some("."), "/", None::<&str>, MsFlags::MS_MOVE, None::<&str>).context("cannot move the root")?;
    nix::unistd::chroot(".").context("cannot enter the root")?;
    std::env::set_current_dir("/").context("cannot enter the root")
}

/// Copies a file, and then removes it from the ramdisk to free its memory.
fn move_file(path: &Path) -> Result<()> {
    let to = Path::new(NEW_ROOT).join(path.strip_prefix("/")?);
    fs::copy(path, &to).with_context(|| format!("cannot copy {}", path.display()))?;
    fs::remove_file(path).with_context(|| format!("cannot remove {}", path.display()))
}

pub(crate) fn mount_all() -> Result<()> {
    mount_file_system("proc", "/proc", "")?;
    mount_file_system("sysfs", "/sys", "")?;
    mount_file_system("devtmpfs", "/dev", "")?;
    for (kind, target, data) in
        [("devpts", "/dev/pts", ""), ("tmpfs", "/dev/shm", ""), ("tmpfs", "/run", "mode=755")]
    {
        fs::create_dir_all(target)?;
        mount_file_system(kind, target, data)?;
    }
    mount_file_system("cgroup2", "/sys/fs/cgroup", "")?;
    let _ = std::os::unix::fs::symlink("/proc/self/fd", "/dev/fd");
    nix::unistd::sethostname("vm").context("cannot set the hostname")
}

pub(crate) fn mount_file_system(kind: &str, target: &str, data: &str) -> Result<()> {
    mount(Some(kind), target, Some(kind), MsFlags::empty(), Some(data))
        .with_context(|| format!("cannot mount {kind} at {target}"))
}

/// Enables all controllers for new cgroups, as systemd does for a unit with `Delegate=yes`.
pub(crate) fn delegate() -> Result<()> {
    let controllers = fs::read_to_string("/sys/fs/cgroup/cgroup.controllers")?;
    for controller in controllers.split_whitespace() {
        // Some controllers cannot be enabled; a program that needs one reports that itself.
        let _ = fs::write("/sys/fs/cgroup/cgroup.subtree_control", format!("+{controller}"));
    }
    Ok(())
}

pub(crate) fn load_modules() -> Result<()> {
    for name in fs::read_to_string(MODULE_LIST_FILE).context("cannot read the list of modules")?.lines() {
        let file = File::open(Path::new(MODULES).join(name)).with_context(|| format!("no module {name}"))?;
        finit_module(&file, c"", 0).with_context(|| format!("cannot load the module {name}"))?;
    }
    Ok(())
}

fn bring_up(link: &str) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let current_netns = rswarm_netoverlay::device::netns::Netns::current()?;
        rswarm_netoverlay::device::link::Links::open(&current_netns)?.set_up(link).await
    })?;
    Ok(())
}

fn run() -> Result<i32> {
    let command = fs::read_to_string(COMMAND_FILE).context("cannot read the command")?;
    let args: Vec<&str> = command.split('\0').collect();
    ensure!(!args[0].is_empty(), "no command was given");
    let child = Command::new(args[0])
        .args(&args[1..])
        .env("PATH", "/bin")
        .env("HOME", "/")
        .spawn()
        .with_context(|| format!("cannot run {}", args[0]))?;
    let pid = i32::try_from(child.id())?;
    // The init process must also reap orphans.
    loop {
        match wait().context("cannot wait for the command")? {
            WaitStatus::Exited(exited, code) if exited.as_raw() == pid => return Ok(code),
            WaitStatus::Signaled(exited, signal, _) if exited.as_raw() == pid => {
                return Ok(128 + signal as i32);
            }
            _ => {}
        }
    }
}
