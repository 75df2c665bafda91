//! The default seccomp policy: the system calls that Docker allows by default, plus calls enabled by capabilities.
//! Calls for namespaces, mounts, keyrings, BPF, `io_uring`, kernel modules, clocks and the like fail with `EPERM`.

use super::abi::{AF_ALG, CLONE_NAMESPACES, ENOSYS, EPERM};
use super::program::{Comparison, Condition};
use super::{ALLOW, ERRNO, Policy, Rule};

/// Harmless arguments of `personality`: Linux, 32-bit Linux, each of these with `UNAME26`, and the read-only query.
const PERSONALITIES: [u64; 5] = [0, 0x8, 0x2_0000, 0x2_0008, 0xffff_ffff];

/// Socket families below `AF_ALG` are allowed, plus an explicit list of higher families. This excludes `AF_ALG` and
/// `AF_VSOCK`, which have been used for container escapes. (A 32-bit process can also use `socketcall`, which passes
/// the family in memory, where a filter cannot read it.)
const SOCKET_FAMILY_LIMIT: u64 = AF_ALG;
const EXTRA_SOCKET_FAMILIES: [u64; 6] = [39, 41, 42, 43, 44, 45];

/// Calls that are allowed to all containers, with any arguments.
const ALWAYS_ALLOWED: &str = "\
    accept accept4 access adjtimex alarm arch_prctl arm_fadvise64_64 arm_sync_file_range bind breakpoint \
    brk cacheflush cachestat capget capset chdir chmod chown chown32 chroot clock_adjtime \
    clock_adjtime64 clock_getres clock_getres_time64 clock_gettime clock_gettime64 clock_nanosleep \
    clock_nanosleep_time64 close close_range connect copy_file_range creat dup dup2 dup3 epoll_create \
    epoll_create1 epoll_ctl epoll_ctl_old epoll_pwait epoll_pwait2 epoll_wait epoll_wait_old eventfd \
    eventfd2 execve execveat exit exit_group faccessat faccessat2 fadvise64 fadvise64_64 fallocate \
    fanotify_mark fchdir fchmod fchmodat fchmodat2 fchown fchown32 fchownat fcntl fcntl64 fdatasync \
    fgetxattr flistxattr flock fork fremovexattr fsetxattr fstat fstat64 fstatat64 fstatfs fstatfs64 \
    fsync ftruncate ftruncate64 futex futex_requeue futex_time64 futex_wait futex_waitv futex_wake \
    futimesat get_robust_list get_thread_area getcpu getcwd getdents getdents64 getegid getegid32 \
    geteuid geteuid32 getgid getgid32 getgroups getgroups32 getitimer getpeername getpgid getpgrp getpid \
    getppid getpriority getrandom getresgid getresgid32 getresuid getresuid32 getrlimit getrusage getsid \
    getsockname getsockopt gettid gettimeofday getuid getuid32 getxattr getxattrat inotify_add_watch \
    inotify_init inotify_init1 inotify_rm_watch io_cancel io_destroy io_getevents io_pgetevents \
    io_pgetevents_time64 io_setup io_submit ioctl ioprio_get ioprio_set ipc kill landlock_add_rule \
    landlock_create_ruleset landlock_restrict_self lchown lchown32 lgetxattr link linkat listen \
    listmount listxattr listxattrat llistxattr _llseek lremovexattr lseek lsetxattr lstat lstat64 \
    madvise map_shadow_stack membarrier memfd_create memfd_secret mincore mkdir mkdirat mknod mknodat \
    mlock mlock2 mlockall mmap mmap2 modify_ldt mprotect mq_getsetattr mq_notify mq_open mq_timedreceive \
    mq_timedreceive_time64 mq_timedsend mq_timedsend_time64 mq_unlink mremap mseal msgctl msgget msgrcv \
    msgsnd msync munlock munlockall munmap name_to_handle_at nanosleep newfstatat _newselect open openat \
    openat2 pause pidfd_getfd pidfd_open pidfd_send_signal pipe pipe2 pkey_alloc pkey_free pkey_mprotect \
    poll ppoll ppoll_time64 prctl pread64 preadv preadv2 prlimit64 process_mrelease process_vm_readv \
    process_vm_writev pselect6 pselect6_time64 ptrace pwrite64 pwritev pwritev2 read readahead readlink \
    readlinkat readv recv recvfrom recvmmsg recvmmsg_time64 recvmsg remap_file_pages removexattr \
    removexattrat rename renameat renameat2 restart_syscall rmdir rseq rt_sigaction rt_sigpending \
    rt_sigprocmask rt_sigqueueinfo rt_sigreturn rt_sigsuspend rt_sigtimedwait rt_sigtimedwait_time64 \
    rt_tgsigqueueinfo sched_get_priority_max sched_get_priority_min sched_getaffinity sched_getattr \
    sched_getparam sched_getscheduler sched_rr_get_interval sched_rr_get_interval_time64 \
    sched_setaffinity sched_setattr sched_setparam sched_setscheduler sched_yield seccomp select semctl \
    semget semop semtimedop semtimedop_time64 send sendfile sendfile64 sendmmsg sendmsg sendto \
    set_robust_list set_thread_area set_tid_address set_tls setfsgid setfsgid32 setfsuid setfsuid32 \
    setgid setgid32 setgroups setgroups32 setitimer setpgid setpriority setregid setregid32 setresgid \
    setresgid32 setresuid setresuid32 setreuid setreuid32 setrlimit setsid setsockopt setuid setuid32 \
    setxattr setxattrat shmat shmctl shmdt shmget shutdown sigaltstack signalfd signalfd4 sigprocmask \
    sigreturn socketcall socketpair splice stat stat64 statfs statfs64 statmount statx symlink symlinkat \
    sync sync_file_range sync_file_range2 syncfs sysinfo tee tgkill time timer_create timer_delete \
    timer_getoverrun timer_gettime timer_gettime64 timer_settime timer_settime64 timerfd_create \
    timerfd_gettime timerfd_gettime64 timerfd_settime timerfd_settime64 times tkill truncate truncate64 \
    ugetrlimit umask uname unlink unlinkat uretprobe utime utimensat utimensat_time64 utimes vfork \
    vmsplice wait4 waitid waitpid write writev";

/// For each capability, the additional system calls that it allows.
const ALLOWED_WITH_CAPABILITY: [(&str, &str); 14] = [
    ("BPF", "bpf"),
    ("DAC_READ_SEARCH", "open_by_handle_at"),
    ("PERFMON", "perf_event_open"),
    (
        "SYS_ADMIN",
        "bpf clone clone3 fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie lsm_get_self_attr \
         lsm_list_modules lsm_set_self_attr mount mount_setattr move_mount open_tree open_tree_attr \
         perf_event_open quotactl quotactl_fd setdomainname sethostname setns syslog umount umount2 unshare",
    ),
    ("SYSLOG", "syslog"),
    ("SYS_BOOT", "reboot"),
    ("SYS_MODULE", "delete_module finit_module init_module"),
    ("SYS_NICE", "get_mempolicy mbind set_mempolicy set_mempolicy_home_node"),
    ("SYS_PACCT", "acct"),
    ("SYS_PTRACE", "kcmp process_madvise"),
    ("SYS_RAWIO", "ioperm iopl"),
    ("SYS_TIME", "clock_settime clock_settime64 settimeofday stime"),
    ("SYS_TTY_CONFIG", "vhangup"),
    // Without `SYS_ADMIN`, `clone3` fails with `ENOSYS`, because it passes its flags in memory, which a filter cannot
    // read. The C library then falls back to `clone`.
    ("", "clone3"),
];

/// Whether `capability` changes which system calls the default policy allows.
pub(super) fn depends_on_capability(capability: &str) -> bool {
    ALLOWED_WITH_CAPABILITY.iter().any(|(name, _)| *name == capability)
}

pub(super) fn default_policy() -> Policy {
    let rule = |names: &str, verdict| Rule {
        names: names.split(' ').map(str::to_owned).collect(),
        verdict,
        ..Rule::default()
    };
    let conditional_rule = |name: &str, comparison, value| Rule {
        conditions: vec![Condition { index: 0, comparison, value }],
        ..rule(name, ALLOW)
    };
    // Compare only the low 32 bits of the `personality` and `socket` arguments, because the kernel ignores the rest.
    let lower = Comparison::Masked { mask: u32::MAX.into() };
    let mut rules = vec![
        rule(ALWAYS_ALLOWED, ALLOW),
        conditional_rule("clone", Comparison::Masked { mask: CLONE_NAMESPACES }, 0),
        conditional_rule("socket", Comparison::Less, SOCKET_FAMILY_LIMIT),
    ];
    rules.extend(PERSONALITIES.map(|value| conditional_rule("personality", lower, value)));
    rules.extend(EXTRA_SOCKET_FAMILIES.map(|family| conditional_rule("socket", lower, family)));
    rules.extend(ALLOWED_WITH_CAPABILITY.map(|(capability, names)| match capability {
        "" => Rule { excluded_capabilities: vec!["SYS_ADMIN".into()], ..rule(names, ERRNO | ENOSYS) },
        _ => Rule { required_capabilities: vec![capability.into()], ..rule(names, ALLOW) },
    }));
    Policy::new(ERRNO | EPERM, rules)
}
