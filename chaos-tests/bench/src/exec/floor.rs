//! The baseline cost of a container: a single-threaded process clones itself into five namespaces, where the child
//! bind-mounts and enters its root, mounts proc and executes the binary. There is no cgroup, overlay or seccomp
//! filter, and no process supervises the container.
//!
//! The process starts one container for each line that it reads, and responds with the start time.

use super::program;
use anyhow::{Context, Result, bail};
use nix::libc;
use nix::sched::{CloneFlags, clone};
use nix::sys::wait::{WaitStatus, waitpid};
use rswarm_demo::stamp;
use std::ffi::{CStr, CString};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitCode, Stdio};
use std::ptr;

/// The hidden command: `rswarm bench-floor ROOT`.
pub const COMMAND: &str = "bench-floor";

/// Runs the hidden command, if this process was started for it. Must be called while the process has only one
/// thread.
pub fn dispatch() -> Option<ExitCode> {
    let mut args = std::env::args_os().skip(1);
    if args.next()? != COMMAND {
        return None;
    }
    let root = args.next().map(PathBuf::from);
    Some(match root.context("usage: rswarm bench-floor ROOT").and_then(|root| serve(&root)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("Error: {error:#}");
            ExitCode::FAILURE
        }
    })
}

fn serve(root: &Path) -> Result<()> {
    let root = CString::new(root.as_os_str().as_bytes()).context("invalid root path")?;
    let program = CString::new(program::PATH).context("invalid binary path")?;
    for line in std::io::stdin().lines() {
        line.context("cannot read a request")?;
        let started_at = stamp::boot_time_ns();
        start(&root, &program)?;
        println!("{started_at}");
    }
    Ok(())
}

fn start(root: &CStr, program: &CStr) -> Result<()> {
    let flags = CloneFlags::CLONE_VM | CloneFlags::CLONE_VFORK;
    let namespaces = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWPID | CloneFlags::CLONE_NEWNET;
    let namespaces = namespaces | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWUTS;
    let mut stack = vec![0; 64 * 1024];
    // SAFETY: the child shares this memory, but makes only system calls, on its own stack. This thread, the
    // only one, is suspended until the child has called exec or exited.
    let child = unsafe {
        clone(
            Box::new(|| become_container(root, program)),
            &mut stack,
            flags | namespaces,
            Some(libc::SIGCHLD),
        )
    };
    match waitpid(child.context("cannot clone")?, None).context("cannot wait for the bare container")? {
        WaitStatus::Exited(_, 0) => Ok(()),
        other => bail!("the bare container exited with {other:?}"),
    }
}

/// Returns only if something fails.
fn become_container(root: &CStr, program: &CStr) -> isize {
    // SAFETY: the pointers are C strings, or null where the calls allow it.
    unsafe {
        let null = ptr::null::<libc::c_char>();
        let current_dir = c".".as_ptr();
        let is_ready = libc::mount(null, c"/".as_ptr(), null, libc::MS_REC | libc::MS_PRIVATE, ptr::null())
            == 0
            && libc::mount(root.as_ptr(), root.as_ptr(), null, libc::MS_BIND, ptr::null()) == 0
            && libc::chdir(root.as_ptr()) == 0
            && libc::syscall(libc::SYS_pivot_root, current_dir, current_dir) == 0
            && libc::umount2(current_dir, libc::MNT_DETACH) == 0
            && libc::mount(c"proc".as_ptr(), c"/proc".as_ptr(), c"proc".as_ptr(), 0, ptr::null()) == 0;
        if is_ready {
            let args = [program.as_ptr(), ptr::null()];
            let env = [ptr::null()];
            libc::execve(program.as_ptr(), args.as_ptr(), env.as_ptr());
        }
    }
    1
}

/// The process that starts the containers.
pub struct Floor {
    child: Child,
    requests: ChildStdin,
    responses: BufReader<ChildStdout>,
}

impl Floor {
    /// Starts the process. `root` is a root directory with the program in it.
    pub fn new(root: &Path) -> Result<Self> {
        let mut command = Command::new("/proc/self/exe");
        command.arg(COMMAND).arg(root).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().context("cannot start the bench-floor process")?;
        let requests = child.stdin.take().context("the bench-floor process has no stdin pipe")?;
        let responses =
            BufReader::new(child.stdout.take().context("the bench-floor process has no stdout pipe")?);
        Ok(Self { child, requests, responses })
    }

    /// Requests the start of one container.
    pub fn request_start(&mut self) -> Result<()> {
        self.requests.write_all(b"go\n").context("the bench-floor process has exited")
    }

    /// The time at which the process began to start the container. Waits until the program has exited.
    pub fn read_start_time(&mut self) -> Result<u64> {
        let mut line = String::new();
        self.responses.read_line(&mut line).context("the bench-floor process has exited")?;
        line.trim().parse().context("the bench-floor process reported no start time")
    }
}

impl Drop for Floor {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
