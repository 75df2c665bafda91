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
    machine::{announce_ready, become_child, leave_caller},
    orders::spawn,
    process::{Process, with_arguments},
};

/// `lab-ground BASE`: holds a user's namespaces until it is killed.
pub(in crate::lab) const GROUND: &str = "lab-ground";

/// The namespaces that the holder keeps alive.
const NAMESPACES: CloneFlags =
    CloneFlags::CLONE_NEWUSER.union(CloneFlags::CLONE_NEWNS).union(CloneFlags::CLONE_NEWNET);

#[derive(Debug, Clone, Copy)]
pub(super) struct Ground {
    process: Process,
}

impl Ground {
    /// Makes the command run as root in the holder's namespaces.
    pub fn put(self, command: &mut Command) -> Result<()> {
        let holder: OwnedFd =
            self.process.open().context("the process that holds the user namespace has exited")?;
        // A process that enters a mount namespace starts at its root, but paths are relative to the user's
        // directory.
        let here = std::env::current_dir().context("the current directory no longer exists")?;
        let here = CString::new(here.into_os_string().into_vec()).context("a path without NUL")?;
        let step = move || {
            setns(&holder, NAMESPACES)?;
            // Fails if one of a lab's own mounts covers the directory.
            let _ = chdir(here.as_c_str());
            Ok(())
        };
        // SAFETY: the closure makes two system calls and touches no memory of the parent's.
        unsafe { command.pre_exec(step) };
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
pub(super) struct Claim {
    base: PathBuf,
    _lock: Flock<File>,
}

pub(super) fn claim(base: &Path) -> Result<Claim> {
    super::own_directory(base)?;
    let path = base.join("ground.lock");
    let file = File::options().create(true).append(true).mode(0o600).open(&path);
    let file = file.with_context(|| format!("cannot open {}", path.display()))?;
    let lock = Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, error)| error);
    let base = fs::canonicalize(base).with_context(|| format!("cannot resolve {}", base.display()))?;
    Ok(Claim { base, _lock: lock.with_context(|| format!("cannot lock {}", path.display()))? })
}

impl Claim {
    /// Returns the namespace holder, starting it if necessary.
    pub fn ground(&self) -> Result<Ground> {
        if let Some(process) = find(&self.base).filter(|process| process.is_alive()) {
            return Ok(Ground { process });
        }
        let log = self.base.join("ground.log");
        // The file may hold an error of an earlier attempt.
        let _ = fs::remove_file(&log);
        let program = super::own_program()?;
        let process =
            spawn(&program, GROUND, &[self.base.as_os_str()], Stdio::null(), &log).map_err(|error| {
                let why = fs::read_to_string(&log).unwrap_or_default();
                match why.trim().strip_prefix(&format!("{GROUND}: ")) {
                    Some(why) => anyhow!("{why}"),
                    None => error,
                }
            });
        match process {
            Ok(process) => Ok(Ground { process }),
            Err(error) => {
                let _ = fs::remove_file(&log);
                let _ = fs::remove_file(self.base.join("ground.lock"));
                let _ = fs::remove_dir(&self.base);
                Err(error)
            }
        }
    }

    /// Stops the namespace holder, and removes the remaining files of the user's labs.
    pub fn end(self) -> Result<()> {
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
    let own = |process: &Process| {
        fs::metadata(format!("/proc/{}", process.pid)).is_ok_and(|found| found.uid() == geteuid().as_raw())
    };
    with_arguments(&[GROUND.as_bytes(), base.as_os_str().as_bytes()]).into_iter().find(own)
}

/// The namespace holder that another process has started for the labs in this directory.
pub(super) fn existing(base: &Path) -> Result<Ground> {
    Ok(Ground { process: find(base).context("the process that holds the user namespace has exited")? })
}

/// Runs the hidden command.
pub(in crate::lab) fn hold(arguments: &[OsString]) -> Result<ExitCode> {
    let [_base] = arguments else { bail!("usage: {GROUND} BASE") };
    leave_caller()?;
    let (user, group) = (geteuid(), getegid());
    unshare(CloneFlags::CLONE_NEWUSER).map_err(|error| forbidden("create a user namespace", error))?;
    let map = |file: &str, text: String| fs::write(format!("/proc/self/{file}"), text);
    map("setgroups", "deny".into()).context("cannot disable setgroups")?;
    map("uid_map", format!("0 {user} 1")).context("cannot map the user")?;
    map("gid_map", format!("0 {group} 1")).context("cannot map the group")?;
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET)
        .map_err(|error| forbidden("use the user namespace", error))?;
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(None::<&str>, "/", None::<&str>, private, None::<&str>).context("cannot make mounts private")?;
    if become_child()? {
        announce_ready()?;
        loop {
            pause();
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Explains why an unprivileged user cannot create a lab here, and how to fix it.
fn forbidden(what: &str, error: Errno) -> anyhow::Error {
    let fix = match error {
        Errno::ENOSPC | Errno::EUSERS => "the limit is in /proc/sys/user/max_user_namespaces".to_string(),
        Errno::ENOSYS | Errno::EINVAL => "this kernel does not support user namespaces".to_string(),
        _ => {
            let switches = [
                ("kernel/unprivileged_userns_clone", "1"),
                ("kernel/apparmor_restrict_unprivileged_userns", "0"),
            ];
            let there = switches.iter().filter(|(file, _)| Path::new("/proc/sys").join(file).exists());
            let words: Vec<String> =
                there.map(|(file, value)| format!("sysctl {}={value}", file.replace('/', "."))).collect();
            if words.is_empty() {
                "this machine forbids it".into()
            } else {
                format!("allow it with {}", words.join(" and "))
            }
        }
    };
    anyhow!("a rootless lab cannot {what}: {} ({fix}); alternatively, run the lab with sudo", error.desc())
}
