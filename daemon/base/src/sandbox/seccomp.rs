//! The system calls that a sandboxed process may make.

use anyhow::{Context as _, Result};
use nix::libc;
use rswarm_containers::executor::seccomp_filter;
use rswarm_shim::call_filter;
use serde_json::{Value, json};

/// System calls that are allowed with any arguments: I/O on open sockets, threading, and memory management.
const ALLOWED_SYSCALLS: &str = "accept4 brk clock_getres clock_gettime clock_nanosleep close connect dup epoll_create1 epoll_ctl \
    epoll_pwait epoll_pwait2 epoll_wait eventfd2 exit exit_group fcntl fstat futex getcpu getpeername getpid getrandom \
    getrusage getsockname getsockopt gettid gettimeofday lseek madvise membarrier mremap munmap nanosleep poll ppoll read \
    readv recvfrom recvmsg restart_syscall rseq rt_sigaction rt_sigprocmask rt_sigreturn sched_getaffinity sched_yield \
    sendmsg sendto set_robust_list setsockopt shutdown sigaltstack tgkill write writev";
/// The system calls that the C library's DNS resolver needs in addition to [`ALLOWED_SYSCALLS`].
const NETWORK_SYSCALLS: &str = "newfstatat openat sendmmsg stat statx uname";
/// The only `socketpair` type allowed, which is the one that Tokio uses. Datagram sockets are excluded because they
/// could be reconnected to abstract addresses.
pub const STREAM_PAIR: u64 = (libc::SOCK_STREAM | libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC) as u64;
const FIONREAD: u64 = 0x541b;
/// The `clone` flags that create namespaces.
const CLONE_NAMESPACES: u64 = 0x7e02_0000;
const PROT_EXEC: u64 = 4;
const FIONBIO: u64 = 0x5421;
const PR_SET_NAME: u64 = 15;
const PR_SET_VMA: u64 = 0x5356_4d41;
const ENOSYS: u64 = 38;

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

/// The seccomp rules for a client of Internet servers.
pub fn network_rules() -> Vec<Value> {
    vec![
        allow(NETWORK_SYSCALLS, json!([])),
        allow("socket", argument_equals(0, libc::AF_INET as u64)),
        allow("socket", argument_equals(0, libc::AF_INET6 as u64)),
        allow("ioctl", argument_equals(1, FIONREAD)),
        allow("socketpair", argument_equals(1, STREAM_PAIR)),
    ]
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
