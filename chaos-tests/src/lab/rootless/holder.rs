//! The namespace holder: the process that keeps a user's namespaces alive, and how other processes enter them.

use std::{
    ffi::{CString, OsString},
    fs::{self, File},
    os::{
        fd::OwnedFd,
        unix::{ffi::OsStringExt, fs::OpenOptionsExt, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
};

use anyhow::{Context, Result, anyhow, bail};
use nix::{
    errno::Errno,
    fcntl::{Flock, FlockArg},
    mount::{MsFlags, mount},
    sched::{CloneFlags, setns, unshare},
    unistd::{chdir, getegid, geteuid, pause},
};
use rustix::process::Signal;

use crate::lab::{
    OPERATION_TIMEOUT,
    control::spawn,
    machine::{announce_ready, detach_from_caller, fork_and_report},
    process::{Process, find_by_arguments},
};

/// `lab-ground BASE`: holds a user's namespaces until it is killed.
pub(in crate::lab) const HOLDER_COMMAND: &str = "lab-ground";

/// The namespaces that the holder keeps alive.
const NAMESPACES: CloneFlags =
    CloneFlags::CLONE_NEWUSER.union(CloneFlags::CLONE_NEWNS).union(CloneFlags::CLONE_NEWNET);

#[derive(Debug, Clone, Copy)]
pub(super) struct NamespaceHolder {
    process: Process,
}

impl NamespaceHolder {
    /// Makes the command run as root in the holder's namespaces.
    pub fn enter_on_exec(self, command: &mut Command) -> Result<()> {
        let holder: OwnedFd =
            self.process.open().context("the process that holds the user namespace has exited")?;
        // A process that enters a mount namespace starts at its root, but paths are relative to the user's
        // directory.
        let working_directory = std::env::current_dir().context("the current directory no longer exists")?;
        let working_directory = CString::new(working_directory.into_os_string().into_vec())
            .context("the path contains a NUL byte")?;
        let enter_namespaces = move || {
            setns(&holder, NAMESPACES)?;
            // Fails if one of a lab's own mounts covers the directory.
            let _ = chdir(working_directory.as_c_str());
            Ok(())
        };
        // SAFETY: the closure makes two system calls and touches no memory of the parent's.
        unsafe { command.pre_exec(enter_namespaces) };
        Ok(())
    }

    /// Moves this process, which must have one thread, into the user and network namespaces.
    pub fn enter(self) -> Result<()> {
        let holder = self.process.open().context("the process that holds the user namespace has exited")?;
        setns(holder, CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNET)
            .context("cannot enter the user namespace")
    }

    /// Moves this process, which must have one thread, into the user namespace only.
    pub fn enter_user(self) -> Result<()> {
        let holder = self.process.open().context("the process that holds the user namespace has exited")?;
        setns(holder, CloneFlags::CLONE_NEWUSER).context("cannot enter the user namespace")
    }
}

/// The lock for starting and stopping a user's namespace holder.
pub(super) struct HolderLock {
    base: PathBuf,
    _lock: Flock<File>,
}

pub(super) fn acquire_lock(base: &Path) -> Result<HolderLock> {
    super::ensure_user_directory(base)?;
    let path = base.join("ground.lock");
    let file = File::options().create(true).append(true).mode(0o600).open(&path);
    let file = file.with_context(|| format!("cannot open {}", path.display()))?;
    let lock = Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, error)| error);
    let base = fs::canonicalize(base).with_context(|| format!("cannot resolve {}", base.display()))?;
    Ok(HolderLock { base, _lock: lock.with_context(|| format!("cannot lock {}", path.display()))? })
}

impl HolderLock {
    /// Returns the namespace holder, starting it if necessary.
    pub fn ensure_holder(&self) -> Result<NamespaceHolder> {
        if let Some(process) = find(&self.base).filter(|process| process.is_alive()) {
            return Ok(NamespaceHolder { process });
        }
        let log = self.base.join("ground.log");
        // The file may hold an error of an earlier attempt.
        let _ = fs::remove_file(&log);
        let program = super::own_program()?;
        let process =
            spawn(&program, HOLDER_COMMAND, &[self.base.as_os_str()], Stdio::null(), &log).map_err(|error| {
                let reason = fs::read_to_string(&log).unwrap_or_default();
                match reason.trim().strip_prefix(&format!("{HOLDER_COMMAND}: ")) {
                    Some(reason) => anyhow!("{reason}"),
                    None => error,
                }
            });
        match process {
            Ok(process) => Ok(NamespaceHolder { process }),
            Err(error) => {
                let _ = fs::remove_file(&log);
                let _ = fs::remove_file(self.base.join("ground.lock"));
                let _ = fs::remove_dir(&self.base);
                Err(error)
            }
        }
    }

    /// Stops the namespace holder, and removes the remaining files of the user's labs.
    pub fn stop_holder(self) -> Result<()> {
        if let Some(process) = find(&self.base) {
            process.signal(Signal::KILL).context("cannot kill the process that holds the user namespace")?;
            if !process.wait(OPERATION_TIMEOUT).context("cannot wait for a process to exit")? {
                bail!("process {} did not exit after SIGKILL; check its state in /proc", process.pid);
            }
        }
        for file in ["ground.log", "ground.lock"] {
            let _ = fs::remove_file(self.base.join(file));
        }
        let _ = fs::remove_dir(&self.base);
        Ok(())
    }
}

/// Finds the namespace holder of this directory's labs by its command line, because a record could be stale.
fn find(base: &Path) -> Option<Process> {
    use std::os::unix::{ffi::OsStrExt, fs::MetadataExt};
    let is_owned_by_user = |process: &Process| {
        fs::metadata(format!("/proc/{}", process.pid))
            .is_ok_and(|metadata| metadata.uid() == geteuid().as_raw())
    };
    find_by_arguments(&[HOLDER_COMMAND.as_bytes(), base.as_os_str().as_bytes()])
        .into_iter()
        .find(is_owned_by_user)
}

/// The namespace holder that another process has started for the labs in this directory.
pub(super) fn existing(base: &Path) -> Result<NamespaceHolder> {
    Ok(NamespaceHolder {
        process: find(base).context("the process that holds the user namespace has exited")?,
    })
}

/// Runs the hidden command.
pub(in crate::lab) fn run(arguments: &[OsString]) -> Result<ExitCode> {
    let [_base] = arguments else { bail!("usage: {HOLDER_COMMAND} BASE") };
    detach_from_caller()?;
    let user = geteuid();
    let group = getegid();
    unshare(CloneFlags::CLONE_NEWUSER)
        .map_err(|error| explain_namespace_error("create a user namespace", error))?;
    let map = |file: &str, text: String| fs::write(format!("/proc/self/{file}"), text);
    map("setgroups", "deny".into()).context("cannot disable setgroups")?;
    map("uid_map", format!("0 {user} 1")).context("cannot map the user")?;
    map("gid_map", format!("0 {group} 1")).context("cannot map the group")?;
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET)
        .map_err(|error| explain_namespace_error("use the user namespace", error))?;
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(None::<&str>, "/", None::<&str>, private, None::<&str>).context("cannot make mounts private")?;
    if fork_and_report()? {
        announce_ready()?;
        loop {
            pause();
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Explains why an unprivileged user cannot create a lab here, and how to fix it.
fn explain_namespace_error(what: &str, error: Errno) -> anyhow::Error {
    let fix = match error {
        Errno::ENOSPC | Errno::EUSERS => "the limit is in /proc/sys/user/max_user_namespaces".to_string(),
        Errno::ENOSYS | Errno::EINVAL => "this kernel does not support user namespaces".to_string(),
        _ => {
            let sysctls = [
                ("kernel/unprivileged_userns_clone", "1"),
                ("kernel/apparmor_restrict_unprivileged_userns", "0"),
            ];
            let present = sysctls.iter().filter(|(file, _)| Path::new("/proc/sys").join(file).exists());
            let commands: Vec<String> =
                present.map(|(file, value)| format!("sysctl {}={value}", file.replace('/', "."))).collect();
            if commands.is_empty() {
                "this machine forbids it".into()
            } else {
                format!("allow it with {}", commands.join(" and "))
            }
        }
    };
    anyhow!("a rootless lab cannot {what}: {} ({fix}); alternatively, run the lab with sudo", error.desc())
}
