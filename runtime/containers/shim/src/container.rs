//! Starts a container: creates its cgroup and namespaces, and forks the child that sets up the rootfs and executes
//! the container's command.

use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::time::Duration;

use rswarm_shim::cgroup::Cgroup;

use crate::bundle::{Bundle, Namespace};
use crate::child::kill_and_reap;
use crate::guard::KillGuard;
use crate::process::{self, ProcessLaunch};
use crate::rootfs;
use crate::sys::{self, Child, ForkResult, Result, StartFailure, check};
use crate::users::UserNamespace;

/// How long the kernel may take to release a cgroup whose processes are dead.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);

/// A container whose command has been executed.
pub struct StartedContainer {
    pub child: Child,
    /// The master side of the container's pseudoterminal, if it has one.
    pub pty_master: Option<OwnedFd>,
    /// Kills the container when the shim exits, if nothing else does.
    pub kill_guard: Option<KillGuard>,
}

/// Starts the container, and returns once its command has been executed.
pub fn start(bundle: &Bundle, users: Option<&UserNamespace>, stdio: [RawFd; 3]) -> Result<StartedContainer> {
    let cgroup = bundle.launch_options.cgroup.as_ref();
    let started = prepare_cgroup(bundle).and_then(|()| spawn(bundle, users, stdio));
    if started.is_err() {
        cgroup.map(remove);
    }
    started
}

/// Removes the cgroup of an exited container. If that fails, the daemon removes it later.
pub fn remove(cgroup: &Cgroup) {
    cgroup.kill();
    if let Err(error) = cgroup.remove(REMOVAL_TIMEOUT) {
        eprintln!("{error}");
    }
}

fn prepare_cgroup(bundle: &Bundle) -> Result<()> {
    let Some(cgroup) = &bundle.launch_options.cgroup else {
        return Ok(());
    };
    let failed = |error: std::io::Error| StartFailure::setup_error(error.to_string());
    cgroup.create().map_err(failed)?;
    let resources = &bundle.spec.linux.resources;
    cgroup.apply_limits(&resources.limits()).map_err(failed)?;
    cgroup
        .restrict_devices(&resources.device_rules())
        .map_err(|error| StartFailure::from_io("restrict devices", &error))
}

fn spawn(bundle: &Bundle, users: Option<&UserNamespace>, stdio: [RawFd; 3]) -> Result<StartedContainer> {
    let namespaces = Namespaces::open(&bundle.spec.linux.namespaces)?;
    let cgroup = bundle.launch_options.cgroup.as_ref();
    let unified = cgroup.and_then(Cgroup::open_unified);
    let (errors, child_errors) = sys::seqpacket_pair()?;
    let child = match sys::clone_process(namespaces.create, unified.as_ref().map(AsFd::as_fd))? {
        ForkResult::Child => {
            // Close the shim's end of the channel, or this child would not notice if the shim died.
            drop(errors);
            process::report_and_exit(&child_errors, || {
                let cgroup_result =
                    cgroup.map_or(Ok(()), |cgroup| cgroup.add_current_process(unified.is_some()));
                cgroup_result.map_err(|error| StartFailure::setup_error(error.to_string()))?;
                exec_container(bundle, users, &namespaces, stdio, &child_errors)
            })
        }
        ForkResult::Parent(child) => child,
    };
    drop(child_errors);
    match process::wait_for_exec(&errors) {
        Ok(terminal) => Ok(StartedContainer { child, pty_master: terminal, kill_guard: None }),
        Err(failure) => {
            kill_and_reap(&child);
            Err(failure)
        }
    }
}

/// Runs in the forked child: sets up the container and executes its command.
fn exec_container(
    bundle: &Bundle,
    users: Option<&UserNamespace>,
    namespaces: &Namespaces,
    stdio: [RawFd; 3],
    report: &OwnedFd,
) -> Result<()> {
    // SAFETY: calls on this process only, with plain integers.
    unsafe {
        check(libc::prctl(libc::PR_SET_DUMPABLE, 0), "PR_SET_DUMPABLE")?;
        check(libc::setsid(), "setsid")?;
    }
    namespaces.join()?;
    rootfs::build(bundle, users)?;
    if let Some(name) = &bundle.spec.hostname {
        // SAFETY: the pointer and length come from `name`, which outlives the call.
        check(unsafe { libc::sethostname(name.as_ptr().cast(), name.len()) }, "sethostname")?;
    }
    let launch = &bundle.launch_options;
    if launch.run_as_non_root {
        process::User::find("/".as_ref(), &launch.user, &[])?.require_non_root()?;
    }
    let program = ProcessLaunch {
        process: &bundle.spec.process,
        user_namespace: users,
        user: &launch.user,
        supplementary_groups: &launch.groups,
        seccomp_filters: &bundle.seccomp_filters,
        stdio,
        is_main_process: true,
        init: launch.init,
        has_reaper: false,
        tty_size: launch.tty,
    };
    match launch.tty {
        None => process::exec_program(&program),
        Some(size) => process::exec_on_terminal(&program, size, report),
    }
}

/// The namespaces that `clone` creates, and those that are joined or created afterward.
struct Namespaces {
    create: libc::c_int,
    join: Vec<(libc::c_int, OwnedFd, String)>,
    cgroup: bool,
}

impl Namespaces {
    fn open(list: &[Namespace]) -> Result<Self> {
        let mut namespaces = Self { create: 0, join: Vec::new(), cgroup: false };
        for Namespace { kind, path } in list {
            let flag = match kind.as_str() {
                "mount" => libc::CLONE_NEWNS,
                "pid" => libc::CLONE_NEWPID,
                "network" => libc::CLONE_NEWNET,
                "ipc" => libc::CLONE_NEWIPC,
                "uts" => libc::CLONE_NEWUTS,
                "cgroup" if path.is_none() => {
                    namespaces.cgroup = true;
                    continue;
                }
                // The user namespace is entered last, separately.
                "user" if path.is_none() => continue,
                _ => return Err(StartFailure::setup_error(format!("namespace {kind:?} is not supported"))),
            };
            match path {
                None => namespaces.create |= flag,
                Some(path)
                    if matches!(flag, libc::CLONE_NEWNET | libc::CLONE_NEWIPC | libc::CLONE_NEWUTS) =>
                {
                    let namespace = sys::open(path, libc::O_RDONLY)?;
                    namespaces.join.push((flag, namespace, path.display().to_string()));
                }
                Some(_) => {
                    return Err(StartFailure::setup_error(format!(
                        "a {kind} namespace cannot be joined by path"
                    )));
                }
            }
        }
        if namespaces.create & libc::CLONE_NEWNS == 0 {
            return Err(StartFailure::setup_error("a container needs a mount namespace of its own"));
        }
        Ok(namespaces)
    }

    fn join(&self) -> Result<()> {
        for (flag, namespace, path) in &self.join {
            // SAFETY: `namespace` is an open descriptor, and the process is single-threaded.
            let result = unsafe { libc::setns(namespace.as_raw_fd(), *flag) };
            check(result, format_args!("join namespace {path}"))?;
        }
        if self.cgroup {
            // SAFETY: `unshare` takes only a flag, and the process is single-threaded. It has already joined its
            // cgroup, which becomes the namespace's root.
            check(unsafe { libc::unshare(libc::CLONE_NEWCGROUP) }, "unshare cgroup namespace")?;
        }
        Ok(())
    }
}
