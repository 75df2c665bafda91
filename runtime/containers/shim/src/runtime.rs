//! Runs a container with an external OCI runtime. The shim prepares the rootfs and the cgroup, has the runtime
//! create and start the container, and then supervises it like any other.

use std::ffi::CString;
use std::fs;
use std::io::{Read, Write};
use std::mem;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::ptr;
use std::time::{Duration, Instant};

use rswarm_shim::cgroup::Cgroup;
use rswarm_shim::protocol::{CONFIG_FILE, ROOT_DIR, RUNTIME_DIR, WindowSize};
use serde_json::Value;

use crate::bundle::Bundle;
use crate::child::{decode_wait_status, kill_and_reap};
use crate::container::{self, StartedContainer};
use crate::guard::KillGuard;
use crate::oci::{self, HostFacts};
use crate::process::{self, User};
use crate::rootfs;
use crate::sys::{self, Child, ForkResult, Result, StartFailure, c_path, c_string, check};

/// How long a runtime may take for one command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(25);
/// How long to wait for a started container to execute its command. Some runtimes interpret it instead.
const EXEC_TIMEOUT: Duration = Duration::from_secs(5);
/// The runtime's log file and PID file, in [`RUNTIME_DIR`].
const LOG_FILE: &str = "log.json";
const PID_FILE: &str = "pid";
const CONSOLE_SOCKET: &str = "console";
/// The directory for the runtime's state of the container.
const STATE_DIR: &str = "state";
/// The maximum number of bytes read from a runtime's log.
const LOG_BYTES_MAX: u64 = 64 * 1024;

/// An external OCI runtime, such as runc, set up to run one container.
pub struct OciRuntime<'a> {
    bundle: &'a Bundle,
    path: &'a Path,
    /// The directory for the runtime's state and log.
    state_dir: PathBuf,
}

impl<'a> OciRuntime<'a> {
    /// Returns the container's external runtime, or `None` if the shim creates the container itself.
    pub fn for_bundle(bundle: &'a Bundle, run_directory: &Path) -> Option<Self> {
        let path = bundle.launch_options.runtime.as_deref()?;
        Some(Self { bundle, path, state_dir: run_directory.join(RUNTIME_DIR) })
    }

    /// Starts the container, and returns when its command has been executed.
    pub fn start(&self, stdio: [RawFd; 3]) -> Result<StartedContainer> {
        let started = self.create_and_start(stdio);
        if started.is_err() {
            self.remove();
        }
        started
    }

    /// Cleans up the runtime's state for a container that has exited or failed to start.
    pub fn remove(&self) {
        let cgroup = self.bundle.launch_options.cgroup.as_ref();
        cgroup.map(Cgroup::kill);
        let id = self.bundle.launch_options.id.as_str();
        if self.state_dir.join(STATE_DIR).join(id).exists()
            && let Err(failure) = self.run(&["delete", "--force", id])
        {
            eprintln!("{}", failure.message);
        }
        if let Some(cgroup) = cgroup {
            container::remove(cgroup);
            cgroup.remove_from_other_hierarchies();
        }
    }

    fn create_and_start(&self, stdio: [RawFd; 3]) -> Result<StartedContainer> {
        let cgroup = self.bundle.launch_options.cgroup.as_ref();
        let failed = |error: std::io::Error| StartFailure::setup_error(error.to_string());
        if let Some(cgroup) = cgroup {
            cgroup.create().map_err(failed)?;
            cgroup.apply_limits(&self.bundle.spec.linux.resources.limits()).map_err(failed)?;
        }
        fs::create_dir_all(self.state_dir.join(STATE_DIR)).map_err(|error| {
            StartFailure::from_io(format_args!("create {}", self.state_dir.display()), &error)
        })?;
        let console =
            self.bundle.launch_options.tty.map(|size| self.listen().map(|at| (at, size))).transpose()?;
        self.create(stdio, console.is_some())?;
        let child = self.main_process()?;
        let start_container = || -> Result<(Option<OwnedFd>, KillGuard)> {
            let terminal = console.map(|(listener, size)| receive_terminal(&listener, size)).transpose()?;
            if let Some(cgroup) = cgroup {
                // Add the process ourselves, because the runtime may have skipped some cgroup hierarchies.
                cgroup.add(child.pid).map_err(failed)?;
            }
            let guard = KillGuard::spawn(&child, cgroup)?;
            self.run(&["start", &self.bundle.launch_options.id])?;
            wait_for_command(&child);
            Ok((terminal, guard))
        };
        match start_container() {
            Ok((terminal, guard)) => {
                Ok(StartedContainer { child, pty_master: terminal, kill_guard: Some(guard) })
            }
            Err(failure) => {
                // Reap the process now, because some runtimes mistake a zombie for a running process and wait for it.
                kill_and_reap(&child);
                Err(failure)
            }
        }
    }

    /// Opens the console socket, over which the runtime sends the terminal's master side.
    fn listen(&self) -> Result<UnixListener> {
        let state_dir = sys::open(&self.state_dir, libc::O_PATH | libc::O_DIRECTORY)?;
        // Bind through `/proc/self/fd`, because the real path may be too long for a socket address.
        let path = format!("/proc/self/fd/{}/{CONSOLE_SOCKET}", state_dir.as_raw_fd());
        UnixListener::bind(path).map_err(|error| StartFailure::from_io("bind the console socket", &error))
    }

    fn create(&self, stdio: [RawFd; 3], terminal: bool) -> Result<()> {
        let state_dir = sys::open(&self.state_dir, libc::O_PATH | libc::O_DIRECTORY)?;
        let bundle = self.state_dir.display().to_string();
        let pid_file = self.state_dir.join(PID_FILE).display().to_string();
        let mut arguments = vec!["create", "--bundle", &bundle, "--pid-file", &pid_file];
        let socket = format!("/proc/{}/fd/{}/{CONSOLE_SOCKET}", std::process::id(), state_dir.as_raw_fd());
        if terminal {
            arguments.extend(["--console-socket", &socket]);
        }
        arguments.push(&self.bundle.launch_options.id);
        let prepare = || {
            // Join the unified hierarchy, which has no controllers on a hybrid host. The runtime may skip it, and the
            // container's cgroup namespace would then be rooted in the wrong cgroup.
            if let Some(cgroup) = &self.bundle.launch_options.cgroup {
                cgroup
                    .add_to_unified_if_hybrid(std::process::id() as i32)
                    .map_err(|error| StartFailure::setup_error(error.to_string()))?;
            }
            let root = self.bundle.directory.join(ROOT_DIR);
            rootfs::build_for_external_runtime(self.bundle, &root)?;
            self.write_spec(&root)
        };
        self.command(&arguments, stdio, prepare)
    }

    /// Runs a command of the runtime that prints nothing on success.
    fn run(&self, arguments: &[&str]) -> Result<()> {
        let null = sys::open(Path::new("/dev/null"), libc::O_RDWR)?;
        self.command(arguments, [null.as_raw_fd(); 3], || Ok(()))
    }

    fn command(
        &self,
        arguments: &[&str],
        stdio: [RawFd; 3],
        prepare: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let log = self.state_dir.join(LOG_FILE);
        let _ = fs::remove_file(&log);
        let state = self.state_dir.join(STATE_DIR).display().to_string();
        let log_name = log.display().to_string();
        let global_args = ["--root", &state, "--log", &log_name, "--log-format", "json"];
        let program = c_path(self.path)?;
        let args = global_args.iter().chain(arguments).map(c_string).collect::<Result<Vec<_>>>()?;
        let (reports, child_reports) = sys::seqpacket_pair()?;
        let child = match sys::clone_process(0, None)? {
            ForkResult::Child => {
                drop(reports);
                process::report_and_exit(&child_reports, || {
                    prepare()?;
                    exec_runtime(&program, &args, stdio)
                })
            }
            ForkResult::Parent(child) => child,
        };
        drop(child_reports);
        if let Err(failure) = process::wait_for_exec(&reports) {
            kill_and_reap(&child);
            return Err(failure);
        }
        let name = self.path.display();
        match wait(&child, Instant::now() + COMMAND_TIMEOUT) {
            Some(0) => Ok(()),
            Some(status) => Err(self.command_failure(arguments[0], status, &log)),
            None => {
                kill_and_reap(&child);
                Err(StartFailure::setup_error(format!(
                    "{name} {} timed out after {COMMAND_TIMEOUT:?}",
                    arguments[0]
                )))
            }
        }
    }

    /// The reason why a command failed, from the runtime's log, with the exit code that Docker would use.
    fn command_failure(&self, command: &str, status: i32, log: &Path) -> StartFailure {
        let mut text = Vec::new();
        if let Ok(file) = fs::File::open(log) {
            let _ = file.take(LOG_BYTES_MAX).read_to_end(&mut text);
        }
        let text = String::from_utf8_lossy(&text);
        let last_error =
            last_error(&text).unwrap_or_else(|| format!("exit code {}", decode_wait_status(status).0));
        StartFailure {
            code: exit_code_for(&last_error),
            message: format!("{} {command}: {last_error}", self.path.display()),
        }
    }

    /// The container's main process, which is now a child of the shim.
    fn main_process(&self) -> Result<Child> {
        let path = self.state_dir.join(PID_FILE);
        let text = fs::read_to_string(&path)
            .map_err(|error| StartFailure::from_io(format_args!("read {}", path.display()), &error))?;
        let unusable = || {
            StartFailure::setup_error(format!("{} does not contain a valid PID: {text:?}", path.display()))
        };
        let pid: i32 = text.trim().parse().ok().filter(|pid| *pid > 1).ok_or_else(unusable)?;
        // SAFETY: `waitpid` accepts a null status pointer, all other arguments are integers, and nothing else owns the
        // new pidfd.
        unsafe {
            let pidfd = check(libc::syscall(libc::SYS_pidfd_open, pid, 0), "open the container's process")?;
            let pidfd = <OwnedFd as std::os::fd::FromRawFd>::from_raw_fd(pidfd as RawFd);
            // Check that the process is a live child of the shim, which guarantees that its PID has not been reused.
            let wait_result = libc::waitpid(pid, ptr::null_mut(), libc::WNOHANG | libc::__WALL);
            match wait_result {
                0 => Ok(Child { pid, pidfd }),
                _ => Err(StartFailure::setup_error(format!(
                    "{}: process {pid} exited immediately, or is not a child of the shim",
                    self.path.display()
                ))),
            }
        }
    }

    fn write_spec(&self, root: &Path) -> Result<()> {
        let bundle_config = self.bundle.directory.join(CONFIG_FILE);
        let mut spec: Value = fs::read(&bundle_config)
            .map_err(|error| StartFailure::from_io(format_args!("read {}", bundle_config.display()), &error))
            .and_then(|bytes| {
                serde_json::from_slice(&bytes).map_err(|error| {
                    StartFailure::setup_error(format!("{}: {error}", bundle_config.display()))
                })
            })?;
        let launch = &self.bundle.launch_options;
        if launch.run_as_non_root {
            User::find(root, &launch.user, &[])?.require_non_root()?;
        }
        spec["process"]["env"] = self.bundle.spec.process.env.clone().into();
        spec["process"]["args"] = self.bundle.spec.process.args.clone().into();
        // An external runtime would follow symlinks in subpaths, so mount each subpath safely in the runtime's private
        // mount namespace and pass that mount as the source.
        for (index, mount) in self.bundle.spec.mounts.iter().enumerate() {
            let subpath =
                launch.subpaths.get(&mount.destination).filter(|_| mount.kind.as_deref() == Some("bind"));
            let (Some(source), Some(_)) = (&mount.source, subpath) else { continue };
            let tree = crate::subpath::clone_source(source, subpath, true)?;
            let name = format!("subpath-{index}");
            rootfs::attach_mount(&sys::open(&self.state_dir, libc::O_PATH)?, &tree, &name)?;
            spec["mounts"][index]["source"] = self.state_dir.join(name).to_string_lossy().into();
        }
        let adjustment = fs::read_to_string("/proc/self/oom_score_adj").unwrap_or_default();
        let host_facts = HostFacts {
            root,
            user: &User::find(root, &launch.user, &launch.groups)?,
            may_raise_limits: can_raise_rlimits(),
            hard_limit: &|name| process::current_rlimit(name).ok().map(|limit| limit.rlim_max),
            oom_score_adj: adjustment.trim().parse().unwrap_or(0),
            has_sysctl: &|name| Path::new("/proc/sys").join(name.replace('.', "/")).exists(),
        };
        let path = self.state_dir.join(CONFIG_FILE);
        let bytes = serde_json::to_vec(&oci::adapt_spec(spec, &host_facts)).unwrap_or_default();
        // Use mode 0600, because the spec's environment variables may contain secrets.
        let file = fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
        file.and_then(|mut file| file.write_all(&bytes))
            .map_err(|error| StartFailure::from_io(format_args!("write {}", path.display()), &error))
    }
}

/// Whether this process has `CAP_SYS_RESOURCE`.
fn can_raise_rlimits() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = effective.and_then(|text| u64::from_str_radix(text.trim(), 16).ok());
    effective.is_some_and(|set| set & 1 << 24 != 0)
}

fn exec_runtime(program: &CString, args: &[CString], stdio: [RawFd; 3]) -> Result<()> {
    let path = c_string("PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")?;
    let env = [path.as_ptr(), ptr::null()];
    let argv: Vec<*const libc::c_char> =
        [program].into_iter().chain(args).map(|text| text.as_ptr()).chain([ptr::null()]).collect();
    // SAFETY: the calls affect only this process; `argv` and `env` are null-terminated arrays of C strings that outlive
    // the call; the signal set is initialized before use.
    unsafe {
        check(libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL), "PR_SET_PDEATHSIG")?;
        process::redirect_stdio(stdio)?;
        libc::signal(libc::SIGPIPE, libc::SIG_DFL);
        let mut empty_set: libc::sigset_t = mem::zeroed();
        libc::sigemptyset(&raw mut empty_set);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const empty_set, ptr::null_mut());
        let closed = libc::syscall(libc::SYS_close_range, 3_u32, u32::MAX, libc::CLOSE_RANGE_CLOEXEC);
        check(closed, "close_range")?;
        libc::execve(program.as_ptr(), argv.as_ptr(), env.as_ptr());
    }
    Err(StartFailure::from_errno(format_args!("run the runtime {}", program.to_string_lossy())))
}

/// Waits until the container's process has executed its command, or has exited. A runtime's `start` may return
/// earlier, and a signal would then reach the runtime's own code, which dies of it.
fn wait_for_command(child: &Child) {
    let deadline = Instant::now() + EXEC_TIMEOUT;
    let mut entry = libc::pollfd { fd: child.pidfd.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    while is_before_exec(child.pid) && Instant::now() < deadline {
        // SAFETY: `entry` is a single `pollfd` that outlives the call.
        let has_exited = unsafe { libc::poll(&raw mut entry, 1, 1) } > 0;
        if has_exited {
            return;
        }
    }
}

/// Whether a process has not called `execve` since it was forked, according to the `flags` field of proc_pid_stat(5).
fn is_before_exec(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let flags = stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(6));
    let flags = flags.and_then(|flags| flags.parse::<i64>().ok());
    flags.is_some_and(|flags| flags & i64::from(libc::PF_FORKNOEXEC) != 0)
}

/// Waits for a child to exit. Returns `None` if it is still running at `deadline`.
fn wait(child: &Child, deadline: Instant) -> Option<i32> {
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let mut entry = libc::pollfd { fd: child.pidfd.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        let timeout_ms = i32::try_from(remaining.as_millis()).unwrap_or(i32::MAX);
        let mut status = 0;
        // SAFETY: `entry` is a single `pollfd` that outlives the call, and `status` is valid for writing.
        unsafe {
            libc::poll(&raw mut entry, 1, timeout_ms);
            if libc::waitpid(child.pid, &raw mut status, libc::WNOHANG | libc::__WALL) == child.pid {
                return Some(status);
            }
        }
        if remaining.is_zero() {
            return None;
        }
    }
}

/// Receives the PTY master from the console socket. It does not block, because the runtime that sent it has already
/// exited.
fn receive_terminal(listener: &UnixListener, size: WindowSize) -> Result<OwnedFd> {
    let failed = |error| StartFailure::from_io("receive the terminal", &error);
    listener.set_nonblocking(true).map_err(failed)?;
    let (stream, _) = listener.accept().map_err(failed)?;
    stream.set_nonblocking(true).map_err(failed)?;
    let (_, mut descriptors) = sys::receive_with_fds(stream.as_raw_fd(), &mut [0; 4096]).map_err(failed)?;
    let terminal =
        descriptors.pop().ok_or_else(|| StartFailure::setup_error("the runtime did not send a terminal"))?;
    let window = libc::winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: `terminal` is an open descriptor, and `window` outlives the call.
    check(
        unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSWINSZ, &raw const window) },
        "resize the terminal",
    )?;
    Ok(terminal)
}

/// The last error in a runtime's log. All runtimes write JSON, each in its own form.
fn last_error(log: &str) -> Option<String> {
    let message = |line: &str| {
        let Ok(entry) = serde_json::from_str::<Value>(line) else { return Some(line.trim().to_owned()) };
        let level = entry["level"].as_str().unwrap_or_default().to_ascii_lowercase();
        let text = entry["msg"].as_str().or_else(|| entry["fields"]["message"].as_str())?;
        matches!(level.as_str(), "error" | "fatal").then(|| text.trim().to_owned())
    };
    log.lines().rev().filter(|line| !line.trim().is_empty()).find_map(message)
}

/// The exit code for a runtime error; Docker derives it from the same phrases.
fn exit_code_for(message: &str) -> i32 {
    let message = message.to_ascii_lowercase();
    let any = |phrases: &[&str]| phrases.iter().any(|phrase| message.contains(phrase));
    if !any(&["exec", "executable"]) {
        125
    } else if any(&["executable file not found", "no such file or directory", "not found in $path"]) {
        127
    } else if any(&["permission denied", "exec format error", "is a directory"]) {
        126
    } else {
        125
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_runtime_error_is_read_from_its_log() {
        let runc = "{\"level\":\"warning\",\"msg\":\"old\"}\n{\"level\":\"error\",\"msg\":\"runc create failed: \
                    exec: \\\"x\\\": executable file not found in $PATH\",\"time\":\"now\"}\n";
        assert_eq!(exit_code_for(&last_error(runc).unwrap()), 127);
        let youki = "{\"level\":\"ERROR\",\"fields\":{\"message\":\"failed: permission denied (exec)\"}}\n";
        assert_eq!(last_error(youki).unwrap(), "failed: permission denied (exec)");
        assert_eq!(exit_code_for(&last_error(youki).unwrap()), 126);
        assert_eq!(last_error("not JSON\n\n").unwrap(), "not JSON");
        assert_eq!(last_error(""), None);
        assert_eq!(exit_code_for("cannot mount proc: no such file or directory"), 125);
    }
}
