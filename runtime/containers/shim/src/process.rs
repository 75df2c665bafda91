//! The final setup before `execve`: standard streams, user, capabilities, seccomp filters and the `PATH` lookup.
//! Also covers how the child reports a failure.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::mem;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::ptr;

use rswarm_shim::ALL_CAPABILITIES;
use rswarm_shim::protocol::WindowSize;

use crate::bundle::{Process, Rlimit};
use crate::init;
use crate::rootfs;
use crate::sys::{self, RESOLVE_IN_ROOT, Result, StartFailure, c_string, check, error_message};
use crate::terminal;
use crate::users::UserNamespace;

/// A command to execute, with its process settings.
pub struct ProcessLaunch<'a> {
    pub process: &'a Process,
    /// The container's user namespace, if it has one.
    pub user_namespace: Option<&'a UserNamespace>,
    pub user: &'a str,
    /// Supplementary groups.
    pub supplementary_groups: &'a [String],
    pub seccomp_filters: &'a [Vec<libc::sock_filter>],
    pub stdio: [RawFd; 3],
    /// Whether this is the container's main process, which gets ownership of its output pipes.
    pub is_main_process: bool,
    /// Whether the process runs as a child of rswarm's init (PID 1).
    pub init: bool,
    /// Whether the process runs under a [subreaper](crate::reaper) that cleans up its descendants.
    pub has_reaper: bool,
    /// If set, the process gets a terminal of this size instead of `stdio`.
    pub tty_size: Option<WindowSize>,
}

/// Runs `work` in an already forked child. `work` either calls `execve` or returns an error, which is sent to the shim.
pub fn report_and_exit(report: &OwnedFd, work: impl FnOnce() -> Result<()>) -> ! {
    if let Err(failure) = work() {
        let mut message = vec![b'E'];
        message.extend_from_slice(&failure.code.to_le_bytes());
        message.extend_from_slice(failure.message.as_bytes());
        let _ = sys::send_with_fds(report.as_raw_fd(), &message, &[]);
    }
    // SAFETY: exits without running the shim's exit handlers or destructors.
    unsafe { libc::_exit(125) }
}

/// Waits until a child has called `execve` or failed. Returns the master side of its terminal, if it has one.
pub fn wait_for_exec(socket: &OwnedFd) -> Result<Option<OwnedFd>> {
    let mut terminal = None;
    let mut buffer = [0_u8; 4096];
    loop {
        match sys::receive_with_fds(socket.as_raw_fd(), &mut buffer) {
            Ok((0, _)) => return Ok(terminal),
            Ok((1, mut fds)) if buffer[0] == b'T' => terminal = fds.pop(),
            Ok((length, _)) => return Err(decode_failure(&buffer[..length])),
            Err(error) => return Err(StartFailure::from_io("read from the child process", &error)),
        }
    }
}

/// Decodes a child's report of a failure.
pub fn decode_failure(message: &[u8]) -> StartFailure {
    match message.get(1..).and_then(<[u8]>::split_first_chunk::<4>) {
        Some((code, text)) => {
            StartFailure { code: i32::from_le_bytes(*code), message: String::from_utf8_lossy(text).into() }
        }
        None => StartFailure::setup_error("the child process failed without an error message"),
    }
}

/// Executes the command on a new terminal, after sending the master side to the shim.
pub fn exec_on_terminal(program: &ProcessLaunch<'_>, size: WindowSize, report: &OwnedFd) -> Result<()> {
    let (master, slave) = terminal::open(size)?;
    sys::send_with_fds(report.as_raw_fd(), b"T", &[master.as_raw_fd()])
        .map_err(|error| StartFailure::from_io("send the terminal to the shim", &error))?;
    drop(master);
    if program.is_main_process {
        rootfs::mount_console(&slave)?;
    }
    exec_program(&ProcessLaunch { stdio: [slave.as_raw_fd(); 3], ..*program })
}

/// Executes the command; returns only on failure.
pub fn exec_program(program: &ProcessLaunch<'_>) -> Result<()> {
    let process = program.process;
    let mut user = User::find(Path::new("/"), program.user, program.supplementary_groups)?;
    if sys::maps_only_root() {
        user.restrict_to_root(program.supplementary_groups)?;
    } else if !process.no_new_privileges && user.uid != 0 && !user.groups.contains(&user.gid) {
        // Add the primary group to the supplementary groups, so that a setgid binary cannot drop it (CVE-2022-36109).
        user.groups.push(user.gid);
    }
    set_up_stdio(program, &user)?;
    // SAFETY: `umask` takes only an integer and affects only this process.
    unsafe {
        libc::umask(0o022);
    }
    process.rlimits.iter().try_for_each(set_rlimit)?;
    let adjustment = process.oom_score_adj.unwrap_or(0).to_string();
    // Lowering the value needs a privilege that the daemon may lack; the current value is then kept.
    let _ = std::fs::write("/proc/self/oom_score_adj", adjustment);
    enter_workdir(&process.cwd)?;
    let mut env = process.env.clone();
    if !env.iter().any(|entry| entry.starts_with("HOME=")) {
        env.push(format!("HOME={}", user.home_dir));
    }
    let command = PreparedCommand::new(&process.args, &env)?;
    process.apparmor_profile.as_deref().map_or(Ok(()), apply_apparmor_on_exec)?;
    let capabilities = capability_mask(&process.capabilities.bounding)?;
    // SAFETY: the call takes only integers, and only marks this process's descriptors close-on-exec.
    check(
        unsafe { libc::syscall(libc::SYS_close_range, 3_u32, u32::MAX, libc::CLOSE_RANGE_CLOEXEC) },
        "close_range",
    )?;
    // Without `no_new_privs`, loading a filter takes CAP_SYS_ADMIN, so it precedes the change of user, as in runc.
    let load_filters = |is_due: bool| {
        program.seccomp_filters.iter().filter(|_| is_due).try_for_each(|filter| load_filter(filter))
    };
    switch_user(&user, program.user_namespace, capabilities, || load_filters(!process.no_new_privileges))?;
    // SAFETY: the calls affect only this process, and the signal set is initialized before use.
    unsafe {
        if process.no_new_privileges {
            check(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "PR_SET_NO_NEW_PRIVS")?;
        }
        // Die with the shim, without which the container would have no log and no exit record. This comes after the
        // user switch, which clears the setting.
        check(libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL), "PR_SET_PDEATHSIG")?;
        for signal in 1..=64 {
            libc::signal(signal, libc::SIG_DFL);
        }
        let mut empty_set: libc::sigset_t = mem::zeroed();
        libc::sigemptyset(&raw mut empty_set);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const empty_set, ptr::null_mut());
    }
    load_filters(process.no_new_privileges)?;
    if program.init {
        init::fork_and_supervise()?;
    } else if program.has_reaper {
        crate::reaper::fork_and_supervise();
    }
    Err(command.execute())
}

/// Makes the next `execve` enter an AppArmor profile, as `aa_change_onexec(2)` does.
fn apply_apparmor_on_exec(profile: &str) -> Result<()> {
    let confine = || -> io::Result<()> {
        let file =
            File::options().write(true).custom_flags(libc::O_NOFOLLOW).open("/proc/self/attr/apparmor/exec");
        let mut file = file?;
        // SAFETY: `file` is open, and an all-zero `statfs` is a valid buffer.
        let is_proc = unsafe {
            let mut system: libc::statfs = mem::zeroed();
            libc::fstatfs(file.as_raw_fd(), &raw mut system) == 0 && system.f_type == libc::PROC_SUPER_MAGIC
        };
        // Without this check, an image could escape its profile by faking the `/proc` file (CVE-2019-16884).
        if !is_proc {
            return Err(io::Error::other("/proc is not a procfs mount"));
        }
        file.write_all(format!("exec {profile}").as_bytes())
    };
    confine().map_err(|error| StartFailure::from_io(format_args!("apply AppArmor profile {profile}"), &error))
}

fn set_up_stdio(program: &ProcessLaunch<'_>, user: &User) -> Result<()> {
    let to_host = |id: u32| program.user_namespace.map_or(Ok(id), |users| users.host_id(id));
    let uid = to_host(user.uid)?;
    let gid = to_host(user.gid)?;
    redirect_stdio(program.stdio)?;
    // SAFETY: descriptors 0 to 2 belong to this process, and an all-zero `stat` is a valid buffer.
    unsafe {
        for stream in 0..3 {
            let mut status: libc::stat = mem::zeroed();
            let has_status = libc::fstat(stream, &raw mut status) == 0;
            // Make the container's user the owner of the stdio pipes, so that applications can reopen `/dev/stdout`.
            if program.is_main_process && has_status && status.st_mode & libc::S_IFMT == libc::S_IFIFO {
                let _ = libc::fchown(stream, uid, gid);
            }
            if program.tty_size.is_some() {
                // Change only the terminal's owner: a GID of -1 leaves its group unchanged.
                let _ = libc::fchown(stream, uid, libc::gid_t::MAX);
            }
        }
    }
    Ok(())
}

/// Makes these descriptors the process's standard streams.
pub fn redirect_stdio(stdio: [RawFd; 3]) -> Result<()> {
    let mut copies = [0; 3];
    // SAFETY: the calls only duplicate descriptors that this process owns.
    unsafe {
        for (copy, fd) in copies.iter_mut().zip(stdio) {
            *copy =
                check(libc::fcntl(fd, libc::F_DUPFD_CLOEXEC, 10), "duplicate a standard stream")? as RawFd;
        }
        for (number, copy) in copies.iter().enumerate() {
            check(libc::dup2(*copy, number as RawFd), "redirect a standard stream")?;
        }
    }
    Ok(())
}

fn rlimit_resource(kind: &str) -> Result<libc::__rlimit_resource_t> {
    Ok(match kind {
        "RLIMIT_CORE" => libc::RLIMIT_CORE,
        "RLIMIT_CPU" => libc::RLIMIT_CPU,
        "RLIMIT_DATA" => libc::RLIMIT_DATA,
        "RLIMIT_FSIZE" => libc::RLIMIT_FSIZE,
        "RLIMIT_LOCKS" => libc::RLIMIT_LOCKS,
        "RLIMIT_MEMLOCK" => libc::RLIMIT_MEMLOCK,
        "RLIMIT_MSGQUEUE" => libc::RLIMIT_MSGQUEUE,
        "RLIMIT_NICE" => libc::RLIMIT_NICE,
        "RLIMIT_NOFILE" => libc::RLIMIT_NOFILE,
        "RLIMIT_NPROC" => libc::RLIMIT_NPROC,
        "RLIMIT_RSS" => libc::RLIMIT_RSS,
        "RLIMIT_RTPRIO" => libc::RLIMIT_RTPRIO,
        "RLIMIT_RTTIME" => libc::RLIMIT_RTTIME,
        "RLIMIT_SIGPENDING" => libc::RLIMIT_SIGPENDING,
        "RLIMIT_STACK" => libc::RLIMIT_STACK,
        other => return Err(StartFailure::setup_error(format!("limit {other} is not supported"))),
    })
}

/// The current rlimit of this process, by its OCI name.
pub fn current_rlimit(kind: &str) -> Result<libc::rlimit> {
    let mut value = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `value` is valid for writing.
    check(unsafe { libc::getrlimit(rlimit_resource(kind)?, &raw mut value) }, "getrlimit")?;
    Ok(value)
}

fn set_rlimit(limit: &Rlimit) -> Result<()> {
    let resource = rlimit_resource(&limit.kind)?;
    let mut value = libc::rlimit { rlim_cur: limit.soft, rlim_max: limit.hard };
    // SAFETY: `value` is valid for reading and writing.
    unsafe {
        if libc::setrlimit(resource, &raw const value) == 0 {
            return Ok(());
        }
        // Raising the hard limit needs `CAP_SYS_RESOURCE`; without it, keep the current hard limit.
        value.rlim_max = current_rlimit(&limit.kind)?.rlim_max;
        value.rlim_cur = limit.soft.min(value.rlim_max);
        check(libc::setrlimit(resource, &raw const value), format_args!("set {}", limit.kind))?;
    }
    Ok(())
}

fn enter_workdir(path: &str) -> Result<()> {
    let path = if path.is_empty() { "/" } else { path };
    let name = c_string(path)?;
    let mut buffer = [0_u8; libc::PATH_MAX as usize];
    // SAFETY: `name` is a C string that outlives the call, and `buffer` has the given length.
    unsafe {
        check(libc::chdir(name.as_ptr()), format_args!("enter workdir {path}"))?;
        check(libc::syscall(libc::SYS_getcwd, buffer.as_mut_ptr(), buffer.len()), "getcwd")?;
    }
    // Reject a workdir outside the container's root, which `getcwd` reports with an "(unreachable)" prefix.
    if buffer[0] == b'/' {
        Ok(())
    } else {
        Err(StartFailure::setup_error(format!("workdir {path} is outside the root")))
    }
}

/// Changes the user and drops capabilities. `while_privileged` runs just before they are lost.
fn switch_user(
    user: &User,
    users: Option<&UserNamespace>,
    capabilities: u64,
    while_privileged: impl FnOnce() -> Result<()>,
) -> Result<()> {
    const CAPABILITY_VERSION_3: u32 = 0x2008_0522;
    // In an unprivileged user namespace, `setgroups` is denied, and there are no groups to drop.
    let may_have_groups = !sys::in_user_namespace();
    if let Some(users) = users {
        users.enter()?;
    }
    // SAFETY: the calls affect only this process, and the group list and the `capset` arguments outlive them.
    unsafe {
        if !user.groups.is_empty() || may_have_groups {
            check(libc::setgroups(user.groups.len(), user.groups.as_ptr()), "setgroups")?;
        }
        for capability in 0..64 {
            let dropped = capabilities & (1 << capability) == 0;
            if dropped && libc::prctl(libc::PR_CAPBSET_READ, capability) == 1 {
                check(libc::prctl(libc::PR_CAPBSET_DROP, capability), "drop a capability")?;
            }
        }
        check(libc::prctl(libc::PR_SET_KEEPCAPS, 1), "PR_SET_KEEPCAPS")?;
        check(libc::setresgid(user.gid, user.gid, user.gid), "setresgid")?;
        while_privileged()?;
        check(libc::setresuid(user.uid, user.uid, user.uid), "setresuid")?;
        check(libc::prctl(libc::PR_SET_KEEPCAPS, 0), "PR_SET_KEEPCAPS")?;
        let retained = if user.uid == 0 { capabilities } else { 0 };
        let low = retained as u32;
        let high = (retained >> 32) as u32;
        let header: [u32; 2] = [CAPABILITY_VERSION_3, 0];
        // The effective, permitted and inheritable sets: first their low 32 bits, then their high 32 bits.
        let data: [u32; 6] = [low, low, 0, high, high, 0];
        check(libc::syscall(libc::SYS_capset, header.as_ptr(), data.as_ptr()), "capset").map(drop)
    }
}

fn capability_mask(names: &[String]) -> Result<u64> {
    names.iter().try_fold(0, |mask, name| {
        let bare = name.strip_prefix("CAP_").unwrap_or(name);
        let number = ALL_CAPABILITIES.iter().position(|capability| *capability == bare);
        number
            .map(|number| mask | 1 << number)
            .ok_or_else(|| StartFailure::setup_error(format!("unknown capability {name}")))
    })
}

fn load_filter(filter: &[libc::sock_filter]) -> Result<()> {
    let length = u16::try_from(filter.len())
        .map_err(|_| StartFailure::setup_error("the seccomp filter is too long"))?;
    let program = libc::sock_fprog { len: length, filter: filter.as_ptr().cast_mut() };
    // SAFETY: the kernel copies the program during the call and does not write to it.
    let result =
        unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &raw const program) };
    check(result, "load the seccomp filter").map(drop)
}

/// A command whose arguments and candidate paths are validated before the seccomp filters are loaded.
struct PreparedCommand {
    name: String,
    candidate_paths: Vec<CString>,
    args: Vec<CString>,
    env: Vec<CString>,
}

impl PreparedCommand {
    fn new(args: &[String], env: &[String]) -> Result<Self> {
        let name = args.first().filter(|name| !name.is_empty()).cloned();
        let name =
            name.ok_or_else(|| StartFailure::setup_error("no command was given, and the image has none"))?;
        let candidates = if name.contains('/') {
            vec![c_string(&name)?]
        } else {
            let path = env.iter().find_map(|entry| entry.strip_prefix("PATH=")).unwrap_or(DEFAULT_PATH);
            let directories =
                path.split(':').map(|directory| if directory.is_empty() { "." } else { directory });
            directories.map(|directory| c_string(format!("{directory}/{name}"))).collect::<Result<_>>()?
        };
        let strings = |list: &[String]| list.iter().map(c_string).collect::<Result<Vec<_>>>();
        Ok(Self { candidate_paths: candidates, args: strings(args)?, env: strings(env)?, name })
    }

    fn execute(&self) -> StartFailure {
        let pointers = |list: &[CString]| {
            list.iter().map(|text| text.as_ptr()).chain([ptr::null()]).collect::<Vec<*const libc::c_char>>()
        };
        let args = pointers(&self.args);
        let env = pointers(&self.env);
        let mut rejected = None;
        for candidate in &self.candidate_paths {
            // SAFETY: `args` and `env` are null-terminated arrays of C strings that outlive the call.
            unsafe { libc::execve(candidate.as_ptr(), args.as_ptr(), env.as_ptr()) };
            let error = io::Error::last_os_error();
            match error.raw_os_error() {
                Some(libc::ENOENT | libc::ENOTDIR) => {}
                // Keep searching, because a later `PATH` entry may have an executable file.
                Some(libc::EACCES) => rejected = Some(error),
                _ => return self.exec_failure(126, &error_message(&error)),
            }
        }
        match rejected {
            Some(error) => self.exec_failure(126, &error_message(&error)),
            None if self.name.contains('/') => self.exec_failure(127, "no such file or directory"),
            None => self.exec_failure(127, "executable file not found in $PATH"),
        }
    }

    fn exec_failure(&self, code: i32, reason: &str) -> StartFailure {
        StartFailure { code, message: format!("exec {:?}: {reason}", self.name) }
    }
}

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The user that a process runs as.
pub struct User {
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
    pub home_dir: String,
}

impl User {
    /// Resolves `""`, `uid[:gid]` or `name[:group]`, and supplementary groups, against the files under `root`.
    pub fn find(root: &Path, text: &str, groups: &[String]) -> Result<Self> {
        let group = read_small_file(root, "/etc/group");
        let mut user = Self::find_in(text, &read_small_file(root, "/etc/passwd"), &group)?;
        for requested_group in groups {
            let gid = resolve_gid(requested_group, &group)?;
            if !user.groups.contains(&gid) {
                user.groups.push(gid);
            }
        }
        Ok(user)
    }

    /// Fails if the user is root.
    pub fn require_non_root(&self) -> Result<()> {
        if self.uid != 0 {
            return Ok(());
        }
        Err(StartFailure::setup_error(
            "the container must run as non-root, but its user is root; set another user",
        ))
    }

    /// For a user namespace that maps only root: rejects any other user, and any other group in `added`. Root's
    /// supplementary groups from the image (Alpine lists some) are dropped, since root owns all files anyway.
    fn restrict_to_root(&mut self, added: &[String]) -> Result<()> {
        let (what, fix) = if (self.uid, self.gid) != (0, 0) {
            (format!("as user {}:{}", self.uid, self.gid), "run the container as root with --user 0:0")
        } else if !added.is_empty() {
            (format!("with group {}", added.join(", ")), "remove the container's additional groups")
        } else {
            self.groups.clear();
            return Ok(());
        };
        Err(StartFailure::setup_error(format!(
            "cannot run {what}: only root exists on this node, as in any rootless lab; create the lab with sudo, \
             or {fix}"
        )))
    }

    fn find_in(text: &str, passwd: &str, group: &str) -> Result<Self> {
        let (name, group_name) = match text.split_once(':') {
            Some((name, group)) => (name, Some(group).filter(|group| !group.is_empty())),
            None => (text, None),
        };
        let name = if name.is_empty() { "0" } else { name };
        let number = name.parse::<u32>().ok();
        // Lines of /etc/passwd are `name:password:uid:gid:comment:home:shell`.
        let entry = passwd.lines().map(|line| line.split(':').collect::<Vec<_>>()).find(|fields| {
            fields.len() >= 6 && (fields[0] == name || number.is_some() && fields[2].parse().ok() == number)
        });
        let field = |index: usize| entry.as_ref().and_then(|fields| fields[index].parse::<u32>().ok());
        let Some(uid) = field(2).or(number) else {
            return Err(StartFailure::setup_error(format!(
                "user {name:?} is not in the image's /etc/passwd"
            )));
        };
        // Lines of /etc/group are `name:password:gid:members`.
        let groups = group.lines().map(|line| line.split(':').collect::<Vec<_>>());
        let (gid, extra) = match group_name {
            None => {
                let login = entry.as_ref().map_or("", |fields| fields[0]);
                let member = |fields: &Vec<&str>| {
                    fields.len() >= 4
                        && !login.is_empty()
                        && fields[3].split(',').any(|member| member == login)
                };
                let extra = groups.filter(member).filter_map(|fields| fields[2].parse().ok()).collect();
                (field(3).unwrap_or(0), extra)
            }
            Some(wanted) => (resolve_gid(wanted, group)?, Vec::new()),
        };
        let home = entry.map_or("/", |fields| fields[5]);
        let home = if home.is_empty() { "/" } else { home };
        Ok(Self { uid, gid, groups: extra, home_dir: home.into() })
    }
}

/// The id of a group given by name or number.
fn resolve_gid(name_or_id: &str, group: &str) -> Result<u32> {
    // Lines of /etc/group are `name:password:gid:members`.
    let mut groups = group.lines().map(|line| line.split(':').collect::<Vec<_>>());
    let by_name = groups.find(|fields| fields.len() >= 3 && fields[0] == name_or_id);
    let gid = by_name.and_then(|fields| fields[2].parse().ok()).or(name_or_id.parse().ok());
    gid.ok_or_else(|| {
        StartFailure::setup_error(format!("group {name_or_id:?} is not in the image's /etc/group"))
    })
}

/// The first megabyte of a regular file; empty if there is no such file.
fn read_small_file(root: &Path, path: &str) -> String {
    const BYTES_MAX: u64 = 1 << 20;
    let read = || -> io::Result<String> {
        let root = File::open(root)?;
        let flags = libc::O_RDONLY | libc::O_NONBLOCK | libc::O_NOCTTY;
        let file = File::from(sys::open_beneath(root.as_fd(), path, flags, RESOLVE_IN_ROOT)?);
        if !file.metadata()?.is_file() {
            return Ok(String::new());
        }
        let mut bytes = Vec::new();
        file.take(BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into())
    };
    read().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34::/var/www:/bin/false\n";
    const GROUP: &str = "root:x:0:\nwww:x:34:\nlogs:x:40:other,web\n";

    fn find(text: &str) -> (u32, u32, Vec<u32>, String) {
        let user = User::find_in(text, PASSWD, GROUP).unwrap();
        (user.uid, user.gid, user.groups, user.home_dir)
    }

    #[test]
    fn a_user_is_a_name_or_a_number_with_or_without_a_group() {
        assert_eq!(find(""), (0, 0, vec![], "/root".into()));
        assert_eq!(find("web"), (33, 34, vec![40], "/var/www".into()));
        assert_eq!(find("33"), (33, 34, vec![40], "/var/www".into()));
        assert_eq!(find("1000"), (1000, 0, vec![], "/".into()));
        assert_eq!(find("1000:1001"), (1000, 1001, vec![], "/".into()));
        assert_eq!(find("web:logs"), (33, 40, vec![], "/var/www".into()));
        assert_eq!(find(":logs"), (0, 40, vec![], "/root".into()));
    }

    #[test]
    fn where_only_root_exists_its_image_groups_are_dropped_and_other_users_are_rejected() {
        let restrict = |text, added: &[String]| {
            let mut user = User::find_in(text, PASSWD, "wheel:x:10:root\n").unwrap();
            user.restrict_to_root(added).map(|()| user.groups).map_err(|failure| failure.message)
        };
        assert_eq!(restrict("root", &[]), Ok(vec![]));
        assert!(restrict("web", &[]).unwrap_err().contains("as user 33:34: only root exists"));
        assert!(restrict("root", &["wheel".into()]).unwrap_err().contains("with group wheel"));
    }

    #[test]
    fn an_unknown_user_or_group_is_named() {
        let message = |text| User::find_in(text, PASSWD, GROUP).err().unwrap().message;
        assert!(message("nobody").contains("\"nobody\" is not in the image's /etc/passwd"));
        assert!(message("web:ghosts").contains("\"ghosts\" is not in the image's /etc/group"));
    }
}
