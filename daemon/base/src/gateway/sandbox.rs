//! Sandboxes the gateway process, which untrusted clients could compromise or make use excessive memory. Even a
//! compromised gateway cannot open files, execute binaries, or connect to anything but the daemon.

use crate::machine_load;
use anyhow::{Context as _, Result};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::chroot;
use rswarm_containers::executor::seccomp_filter;
use rswarm_shim::call_filter;
use rswarm_shim::cgroup::{Cgroup, CgroupLayout, Limits};
use rswarm_shim::dial_filter;
use serde_json::{Value, json};
use std::io::ErrorKind;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::time::Duration;

/// The thread limit for all gateways of a node.
const THREADS_MAX: u64 = 4_096;
/// The gateways' memory limit is the machine's memory divided by this number.
const MEMORY_DIVISOR: u64 = 2;
/// How long a cgroup may stay busy after its processes were killed.
const CGROUP_REMOVE_TIMEOUT: Duration = Duration::from_secs(2);

/// System calls that are allowed with any arguments: I/O on open sockets, threading, and memory management.
const ALLOWED_SYSCALLS: &str = "accept4 brk clock_getres clock_gettime clock_nanosleep close connect dup epoll_create1 epoll_ctl \
    epoll_pwait epoll_pwait2 epoll_wait eventfd2 exit exit_group fcntl fstat futex getcpu getpeername getpid getrandom \
    getrusage getsockname getsockopt gettid gettimeofday lseek madvise membarrier mremap munmap nanosleep poll ppoll read \
    readv recvfrom recvmsg restart_syscall rseq rt_sigaction rt_sigprocmask rt_sigreturn sched_getaffinity sched_yield \
    sendmsg sendto set_robust_list setsockopt shutdown sigaltstack tgkill write writev";

/// The `clone` flags that create namespaces.
const CLONE_NAMESPACES: u64 = 0x7e02_0000;
const PROT_EXEC: u64 = 4;
const AF_UNIX: u64 = 1;
const FIONBIO: u64 = 0x5421;
const PR_SET_NAME: u64 = 15;
const PR_SET_VMA: u64 = 0x5356_4d41;
const ENOSYS: u64 = 38;

/// The cgroup of a node's gateways.
fn gateway_cgroup(path: &str) -> Option<Cgroup> {
    Some(Cgroup { layout: CgroupLayout::detect(Path::new("/sys/fs/cgroup"))?, path: path.to_owned() })
}

/// Moves this process into the gateway cgroup. The process must be single-threaded.
pub fn enter_cgroup(path: &str) -> Result<()> {
    let group = gateway_cgroup(path).context("cgroups are not mounted")?;
    group.create()?;
    let (memory, _) = machine_load::memory_total_and_used();
    let limits = Limits {
        memory_bytes: Some(memory / MEMORY_DIVISOR).filter(|bytes| *bytes > 0),
        pids: Some(THREADS_MAX),
        ..Limits::default()
    };
    group.apply_limits(&limits.without_unsupported(&group.missing_controllers()))?;
    Ok(group.add_current_process(false)?)
}

/// Kills the gateways that remain in the cgroup, and removes it.
pub(super) fn remove_cgroup(path: &str) {
    let Some(group) = gateway_cgroup(path) else { return };
    group.kill();
    if let Err(error) = group.remove(CGROUP_REMOVE_TIMEOUT) {
        tracing::debug!(%error, "cannot remove the gateway cgroup");
    }
}

/// Restricts this process to the Unix sockets in its working directory, since seccomp cannot inspect the address passed
/// to `connect`. The chroot hides other socket files, and the new network namespace hides abstract sockets. Listeners
/// and connections passed to the gateway stay in their own network namespace.
pub(super) fn isolate() -> Result<()> {
    chroot(".").context("chroot failed")?;
    unshare(CloneFlags::CLONE_NEWNET).context("cannot create a network namespace")
}

/// Prevents a socket passed to the gateway from being connected to another address. The system calls that a gateway
/// needs would be enough to reconnect it.
pub(super) fn forbid_connect(socket: BorrowedFd<'_>) {
    match dial_filter::forbid_connect(socket) {
        // The listener was already restricted for a previous gateway.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
        Err(error) => tracing::debug!(%error, "cannot prevent a gateway socket from being reconnected"),
        Ok(()) => {}
    }
}

/// Applies the gateway's seccomp filter to the whole process, or only to this thread and the threads it spawns.
pub(super) fn apply_seccomp(all_threads: bool) -> Result<()> {
    apply_seccomp_with(vec![allow("socket", argument_equals(0, AF_UNIX))], all_threads)
}

/// Allows only threads, memory management, I/O on open sockets, and `rules`, in the format of Docker's profiles.
pub fn apply_seccomp_with(mut rules: Vec<Value>, all_threads: bool) -> Result<()> {
    rules.extend([
        allow(ALLOWED_SYSCALLS, json!([])),
        allow("mmap mprotect", argument_lacks_bits(2, PROT_EXEC)),
        allow("clone", argument_lacks_bits(0, CLONE_NAMESPACES)),
        // Seccomp cannot read the flags of `clone3`, which are in memory. On ENOSYS, libc falls back to `clone`.
        json!({ "names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": ENOSYS }),
        allow("ioctl", argument_equals(1, FIONBIO)),
        allow("prctl", argument_equals(0, PR_SET_NAME)),
        allow("prctl", argument_equals(0, PR_SET_VMA)),
        // Allow reading resource limits but not setting them: `new_limit` must be null.
        allow("prlimit64", argument_equals(2, 0)),
    ]);
    let policy = json!({ "defaultAction": "SCMP_ACT_ERRNO", "syscalls": rules });
    let filter = seccomp_filter(&policy.to_string()).map_err(anyhow::Error::msg)?;
    call_filter::load(&filter, all_threads).context("the kernel rejected the seccomp filter")
}

/// A seccomp rule that allows these system calls if their arguments meet a condition.
pub fn allow(names: &str, args: Value) -> Value {
    let names: Vec<&str> = names.split_whitespace().collect();
    json!({ "names": names, "action": "SCMP_ACT_ALLOW", "args": args })
}

/// A seccomp condition: the argument at `index` equals `value`.
pub fn argument_equals(index: u8, value: u64) -> Value {
    json!([{ "index": index, "value": value, "op": "SCMP_CMP_EQ" }])
}

/// A seccomp condition: the argument at `index` has none of these bits set.
fn argument_lacks_bits(index: u8, bits: u64) -> Value {
    json!([{ "index": index, "value": bits, "valueTwo": 0, "op": "SCMP_CMP_MASKED_EQ" }])
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;
    use rustix::net::{connect, connect_unspec};
    use std::fs::File;
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream, UdpSocket};
    use std::os::fd::AsFd as _;
    use std::os::unix::net::UnixStream;
    use std::process::Command;
    use std::thread;

    #[test]
    fn a_gateway_opens_no_files_starts_no_programs_and_makes_no_sockets_to_elsewhere() {
        let confined = thread::spawn(|| {
            rustix::thread::set_no_new_privs(true).expect("everybody may give that up");
            apply_seccomp(false).expect("the kernel has filters");
            let file = File::open("/proc/self/status").map(drop).map_err(|error| error.kind());
            let socket = UdpSocket::bind("127.0.0.1:0").map(drop).map_err(|error| error.kind());
            let program = Command::new("/proc/self/exe").arg("--help").status().is_ok();
            let daemon = UnixStream::connect("/nowhere").map(drop).map_err(|error| error.kind());
            let thread = thread::spawn(|| vec![0_u8; 1 << 20].len()).join().is_ok();
            (file, socket, program, daemon, thread)
        });
        let rejected = Err(ErrorKind::PermissionDenied);
        let expected = (rejected, rejected, false, Err(ErrorKind::NotFound), true);
        assert_eq!(confined.join().expect("it goes on"), expected);
    }

    #[test]
    fn the_socket_of_a_client_cannot_be_connected_to_anything_else() {
        let listen = || TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = |listener: &TcpListener| listener.local_addr().expect("it listens");
        let port = listen();
        let other = listen();
        forbid_connect(port.as_fd());
        let mut client = TcpStream::connect(address(&port)).expect("it listens");
        let (mut accepted, _) = port.accept().expect("a client");
        client.write_all(b"?").expect("it is open");
        accepted.read_exact(&mut [0]).expect("a question");

        connect_unspec(&accepted).expect("its connection ends");
        accepted.set_nonblocking(true).expect("it is a socket");
        assert_eq!(connect(&accepted, &address(&other)), Err(Errno::INPROGRESS));
        let later = TcpStream::connect(address(&other)).expect("it listens");
        let (_, first) = other.accept().expect("a client");
        assert_eq!(first, later.local_addr().expect("it is connected"), "the earlier attempt had to fail");
    }
}
