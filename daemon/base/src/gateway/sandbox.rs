//! Sandboxes the gateway process, which untrusted clients could compromise or make use excessive memory. Even a
//! compromised gateway cannot open files, execute binaries, or connect to anything but the daemon.

use crate::machine_load;
use crate::sandbox::{self, allow, apply_seccomp_with, argument_equals};
use anyhow::{Context as _, Result};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::chroot;
use rswarm_shim::dial_filter;
use std::io::ErrorKind;
use std::os::fd::BorrowedFd;

/// The thread limit for all gateways of a node.
const THREADS_MAX: u64 = 4_096;
/// The gateways' memory limit is the machine's memory divided by this number.
const MEMORY_DIVISOR: u64 = 2;

const AF_UNIX: u64 = 1;

/// Moves this process into the gateway cgroup. The process must be single-threaded.
pub fn enter_cgroup(path: &str) -> Result<()> {
    let (memory, _) = machine_load::memory_total_and_used();
    let memory_bytes = Some(memory / MEMORY_DIVISOR).filter(|bytes| *bytes > 0);
    sandbox::enter_cgroup(path, memory_bytes, THREADS_MAX)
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
