//! The process between rswarm and one container: it starts the container, reaps it, keeps its log and its
//! exit record, and serves a socket. It has one thread and outlives the daemon.
//!
//! Usage: `rswarm-shim CONTAINER_DIR RUN_DIR`. Standard input is the run directory's lock file. Standard output is a
//! pipe to which the shim writes one line, a `StartOutcome`.

mod attach;
mod bundle;
mod cgroup_queue;
mod child;
mod container;
mod exec_process;
mod execs;
mod guard;
mod init;
mod journal;
mod log;
mod log_file;
mod oci;
mod overlay;
mod owners;
mod paths;
mod process;
mod reaper;
mod rootfs;
mod runtime;
mod serve;
mod stream;
mod subpath;
mod sys;
mod terminal;
mod users;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::mem;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::ptr;

use rswarm_shim::cgroup::Cgroup;
use rswarm_shim::protocol::{
    ExitRecord, LOG_FILE, RunningRecord, SOCKET_FILE, STATE_FILE, StartOutcome, start_ticks,
};

use crate::bundle::Bundle;
use crate::container::StartedContainer;
use crate::log::{LogWriter, now_unix_ns};
use crate::runtime::OciRuntime;
use crate::serve::{ContainerStreams, Shim};
use crate::stream::Stream;
use crate::sys::{ForkResult, Result, StartFailure, check};
use crate::users::UserNamespace;

fn main() -> ExitCode {
    let mut args = std::env::args_os().skip(1).map(PathBuf::from);
    let (Some(directory), Some(run_directory)) = (args.next(), args.next()) else {
        eprintln!("usage: rswarm-shim CONTAINER_DIR RUN_DIR");
        return ExitCode::from(2);
    };
    let bundle = Bundle::read(&directory);
    // Fork into the cgroup for shims, so that the shim survives when the daemon's whole cgroup is killed.
    let shims = bundle.as_ref().ok().and_then(|bundle| bundle.launch_options.shims.as_ref());
    let unified = shims.and_then(Cgroup::open_unified);
    let forked = match sys::clone_process(0, unified.as_ref().map(AsFd::as_fd)) {
        Ok(side) => Some((side, unified.is_some())),
        // Retry without the cgroup, so that a missing one does not prevent the container from starting.
        Err(_) => sys::clone_process(0, None).ok().map(|side| (side, false)),
    };
    let cloned = match forked {
        None => return ExitCode::FAILURE,
        Some((ForkResult::Child, cloned)) => cloned,
        // The parent exits immediately, so that init inherits the shim.
        // SAFETY: exits without running exit handlers or destructors.
        Some((ForkResult::Parent(_), _)) => unsafe { libc::_exit(0) },
    };
    if let Some(Err(error)) = shims.map(|shims| shims.add_current_process(cloned)) {
        eprintln!("{error}");
    }
    drop(unified);
    // SAFETY: the calls affect only this process, and their only pointers are C string literals.
    unsafe {
        libc::setsid();
        libc::prctl(libc::PR_SET_NAME, c"rswarm-shim".as_ptr());
        libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1);
        // The daemon disables transparent huge pages. Containers must not inherit that.
        libc::prctl(libc::PR_SET_THP_DISABLE, 0, 0, 0, 0);
        libc::signal(libc::SIGPIPE, libc::SIG_IGN);
        reset_internal_signals();
        libc::umask(0o022);
        // The shim must not keep the daemon's working directory in use.
        libc::chdir(c"/".as_ptr());
    }
    // Undo the daemon's setting that excludes memory from core dumps. Without `/proc`, there is nothing to undo.
    let _ = rswarm_shim::include_memory_in_core_dumps(true);
    match bundle.and_then(|bundle| run(&bundle, &run_directory)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            let exit = ExitRecord {
                code: failure.code,
                error: Some(failure.message),
                finished_unix_ns: now_unix_ns(),
                ..ExitRecord::default()
            };
            let written = serve::write_record(&directory, &exit);
            report_ready(&StartOutcome::Failed(exit));
            let _ = written.map(|file| file.sync_all());
            ExitCode::FAILURE
        }
    }
}

/// Resets the two signals that glibc reserves. `posix_spawn`, which the daemon uses to start the shim, leaves them
/// ignored, and the libc wrappers reject any change to them. Containers would inherit that disposition.
fn reset_internal_signals() {
    // The default action, no flags and an empty mask, in the kernel's layout on any architecture.
    let default = [0_u64; 4];
    for signal in [32, 33] {
        let null = ptr::null_mut::<u64>();
        // SAFETY: the structure has the kernel's size and outlives the call; 8 is the size of its signal set.
        unsafe { libc::syscall(libc::SYS_rt_sigaction, signal, default.as_ptr(), null, 8_usize) };
    }
}

fn run(bundle: &Bundle, run_directory: &Path) -> Result<()> {
    let signals = block_signals()?;
    let listener = listen(run_directory)?;
    let null_failed = |error| StartFailure::from_io("open /dev/null", &error);
    let null = OpenOptions::new().read(true).write(true).open("/dev/null").map_err(null_failed)?;
    let (stdout, stdout_child) = sys::pipe()?;
    let (stderr, stderr_child) = sys::pipe()?;
    let (stdin_child, stdin) = if bundle.launch_options.stdin && bundle.launch_options.tty.is_none() {
        let (reader, writer) = sys::pipe()?;
        (Some(reader), Some(writer))
    } else {
        (None, None)
    };
    let input = stdin_child.as_ref().map_or(null.as_raw_fd(), AsRawFd::as_raw_fd);
    let stdio = [input, stdout_child.as_raw_fd(), stderr_child.as_raw_fd()];
    let started_unix_ns = now_unix_ns();
    let users = UserNamespace::from_spec(&bundle.spec.linux)?;
    let runtime = OciRuntime::for_bundle(bundle, run_directory);
    let StartedContainer { child, pty_master: terminal, kill_guard: guard } = match &runtime {
        None => container::start(bundle, users.as_ref(), stdio)?,
        Some(runtime) => runtime.start(stdio)?,
    };
    drop((stdin_child, stdout_child, stderr_child));

    let running = RunningRecord {
        pid: child.pid,
        start_ticks: start_ticks(child.pid).unwrap_or(0),
        shim_pid: std::process::id() as i32,
        started_unix_ns,
    };
    if let Err(error) = save_state(run_directory, &running) {
        eprintln!("cannot save the state in {}: {error}", run_directory.display());
    }
    // Protect the shim from the OOM killer only after the container has started, so that the container does not inherit
    // the protection.
    let _ = fs::write("/proc/self/oom_score_adj", "-999");
    report_ready(&StartOutcome::Running(running.clone()));
    let log = LogWriter::open(
        bundle.directory.join(LOG_FILE),
        bundle.launch_options.log,
        &bundle.launch_options.journal,
    );
    let mut outputs = vec![(Stream::Stdout, stdout), (Stream::Stderr, stderr)];
    if let Some(terminal) = &terminal {
        // A container with a terminal does not use the pipes.
        let copy = terminal
            .try_clone()
            .map_err(|error| StartFailure::from_io("duplicate the terminal descriptor", &error))?;
        outputs = vec![(Stream::Stdout, copy)];
    }
    for (_, output) in &outputs {
        // Use non-blocking reads, because data that `poll` reported may be gone: a terminal may have been flushed, or
        // the container may have read from /dev/stdout itself.
        sys::set_nonblocking(output)
            .map_err(|error| StartFailure::from_io("set non-blocking mode", &error))?;
    }
    let streams = ContainerStreams { outputs, input: terminal.or(stdin), dev_null: null };
    let outside = (runtime.as_ref(), users.as_ref());
    Shim::new(bundle, outside, child, running, log, streams).run(&listener, &signals);
    drop(guard);
    let _ = fs::remove_file(run_directory.join(SOCKET_FILE));
    Ok(())
}

/// Writes the `StartOutcome` line to stdout, then redirects stdout to `/dev/null`.
fn report_ready(ready: &StartOutcome) {
    let mut line = serde_json::to_vec(ready).unwrap_or_default();
    line.push(b'\n');
    let _ = io::stdout().write_all(&line).and_then(|()| io::stdout().flush());
    if let Ok(null) = File::open("/dev/null") {
        // SAFETY: `null` and stdout are both open descriptors of this process.
        unsafe { libc::dup2(null.as_raw_fd(), 1) };
    }
}

/// Blocks SIGCHLD and SIGTERM, and returns a descriptor from which the poll loop reads them.
fn block_signals() -> Result<OwnedFd> {
    // SAFETY: the signal set is initialized before use, and nothing else owns the descriptor that `signalfd` returns.
    unsafe {
        let mut set: libc::sigset_t = mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, libc::SIGCHLD);
        libc::sigaddset(&raw mut set, libc::SIGTERM);
        check(libc::sigprocmask(libc::SIG_BLOCK, &raw const set, ptr::null_mut()), "sigprocmask")?;
        let fd = libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK);
        Ok(OwnedFd::from_raw_fd(check(fd, "signalfd")? as i32))
    }
}

/// Listens on the socket in the run directory. The path may be too long for a socket address, so it goes through
/// `/proc/self/fd`.
fn listen(run_directory: &Path) -> Result<UnixListener> {
    let directory = sys::open(run_directory, libc::O_PATH | libc::O_DIRECTORY)?;
    let path = format!("/proc/self/fd/{}/{SOCKET_FILE}", directory.as_raw_fd());
    let _ = fs::remove_file(&path);
    let failed = |error| StartFailure::from_io(format_args!("listen in {}", run_directory.display()), &error);
    let listener = UnixListener::bind(path).map_err(failed)?;
    listener.set_nonblocking(true).map_err(failed)?;
    Ok(listener)
}

fn save_state(run_directory: &Path, running: &RunningRecord) -> io::Result<()> {
    let temporary = run_directory.join(".state.json.tmp");
    fs::write(&temporary, serde_json::to_vec(running)?)?;
    fs::rename(temporary, run_directory.join(STATE_FILE))
}
