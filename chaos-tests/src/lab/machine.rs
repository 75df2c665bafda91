//! The processes inside a lab: a node's init process, the process that holds the switch's network namespace, and
//! the command that enters a node.
//!
//! These are hidden subcommands of the binary. They change namespaces, so they must run before any thread is
//! started: `main` must call [`dispatch`] first.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{BufRead, BufReader, Read, Write},
    os::{
        fd::AsRawFd,
        unix::{
            ffi::OsStrExt,
            net::{UnixListener, UnixStream},
            process::{CommandExt, ExitStatusExt},
        },
    },
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use nix::{
    errno::Errno,
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, setns, unshare},
    sys::{
        signal::{SigHandler, SigSet, Signal, kill, signal},
        signalfd::{SfdFlags, SignalFd},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::{ForkResult, Pid, close, dup2_stdout, fork, sethostname, setsid},
};
use rustix::event::{PollFd, PollFlags, poll};

use super::{
    cgroup::Groups,
    disks, egress, groups_of, links,
    process::Process,
    program,
    record::{Capacity, NodeRecord, Record},
    rootless, status, vm, wire,
};

pub(super) const INIT: &str = "lab-init";
pub(super) const SWITCH: &str = "lab-switch";
pub(super) const ENTER: &str = "lab-enter";

/// The socket of a node's daemon, inside the node.
pub(super) const SOCKET: &str = "/run/rswarm/rswarm.sock";

/// The socket of its Docker API, inside the node.
pub(super) const DOCKER_SOCKET: &str = "/run/rswarm/docker.sock";

/// The daemon's configuration file, inside the node, if the lab has one.
const CONFIG: &str = "/run/lab/rswarm.toml";

/// The control socket of a node's init process, inside the node.
pub(super) const ORDERS: &str = "/run/lab/init.sock";

/// The environment variable that names the file with the clock offset, for the daemon and the CLI in a node.
const CLOCK: &str = "RSWARM_LAB_CLOCK";

/// The environment variable with the capacity that a daemon reports: nano-CPUs and bytes of memory.
const CAPACITY: &str = "RSWARM_LAB_CAPACITY";

/// The environment variable that tells a daemon whether its lab has Internet access, for hints in its errors.
const INTERNET: &str = "RSWARM_LAB_INTERNET";

/// The name of the clock's file, in a node's directory.
pub(super) const CLOCK_FILE: &str = "clock";

/// The directory that holds `rswarm`, inside the node.
const BIN: &str = "/run/lab/bin";

/// The search path of root on an ordinary system.
pub(super) const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The namespaces of a node. There is no cgroup namespace, because the daemon is given the path of its containers'
/// cgroups.
const NAMESPACES: CloneFlags = CloneFlags::CLONE_NEWNS
    .union(CloneFlags::CLONE_NEWPID)
    .union(CloneFlags::CLONE_NEWNET)
    .union(CloneFlags::CLONE_NEWUTS)
    .union(CloneFlags::CLONE_NEWIPC);

/// Runs the hidden command that this process was started for, if any.
///
/// Call it at the very beginning of `main`, before there is a second thread, and exit with the code that it
/// returns.
pub fn dispatch() -> Option<ExitCode> {
    if let Some(code) = vm::inside::dispatch() {
        return Some(code);
    }
    let mut arguments = std::env::args_os().skip(1);
    let command = arguments.next()?;
    let arguments: Vec<OsString> = arguments.collect();
    let result = match command.to_str()? {
        INIT => init(&arguments),
        SWITCH => switch(&arguments),
        ENTER => enter(&arguments),
        egress::EGRESS => egress::run(&arguments),
        vm::agent::AGENT => vm::agent::serve(),
        vm::debian::guest::GUEST => vm::debian::guest::serve(),
        vm::debian::network::PRIVATE => vm::debian::network::hold(&arguments),
        disks::FILL => disks::obey(&arguments),
        status::CONTAINERS => status::print_containers(),
        rootless::GROUND => rootless::hold_ground(&arguments),
        rootless::DOOR => rootless::hold_door(&arguments),
        _ => return None,
    };
    Some(result.unwrap_or_else(|error| {
        eprintln!("{}: {error:#}", command.display());
        ExitCode::from(125)
    }))
}

/// `lab-switch LAB_DIRECTORY`: holds the switch's network namespace and applies the faults of its links until
/// it is killed.
fn switch(arguments: &[OsString]) -> Result<ExitCode> {
    let [directory] = arguments else { bail!("usage: {SWITCH} LAB_DIRECTORY") };
    close_inherited()?;
    leave_caller()?;
    groups_of(Path::new(directory)).enter()?;
    unshare(CloneFlags::CLONE_NEWNET).context("cannot create a network namespace")?;
    wire::settle_switch()?;
    if become_child()? {
        links::serve(Path::new(directory))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// `lab-init LAB_DIRECTORY NODE`: boots a node.
fn init(arguments: &[OsString]) -> Result<ExitCode> {
    let [directory, name] = arguments else { bail!("usage: {INIT} LAB_DIRECTORY NODE") };
    close_inherited()?;
    let (directory, name) = (Path::new(directory), name.to_string_lossy());
    let record = Record::read(directory)?.context("there is no lab here")?;
    let node = record.node(&name)?.clone();
    let groups = groups_of(directory).node(&name);
    if record.backend.is_vm() {
        return vm::hold(directory, &record, &node, &groups);
    }
    leave_caller()?;
    groups.enter()?;
    // The mount namespace follows after the fork, so that the parent keeps this machine's /proc.
    unshare(NAMESPACES.difference(CloneFlags::CLONE_NEWNS)).context("cannot create the node's namespaces")?;
    if become_child()? {
        unshare(CloneFlags::CLONE_NEWNS).context("cannot create a mount namespace")?;
        let mut machine = Machine::boot(directory, &record, &node, &groups)?;
        announce_ready()?;
        machine.run()?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Closes the files inherited from the caller: a lock among them must not be held for as long as the lab
/// exists.
pub(super) fn close_inherited() -> Result<()> {
    let open = fs::read_dir("/proc/self/fd").context("cannot list open files")?;
    let numbers = open.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    // Collected first: the descriptor of this listing is among them, and closed by then.
    for number in numbers.filter(|number| *number > 2).collect::<Vec<_>>() {
        match close(number) {
            Ok(()) | Err(Errno::EBADF) => {}
            Err(error) => return Err(error).context("cannot close an inherited file"),
        }
    }
    Ok(())
}

/// Detaches this process from the caller's terminal and directory.
pub(super) fn leave_caller() -> Result<()> {
    std::env::set_current_dir("/").context("cannot change to /")?;
    // Fails only if this process leads its process group, and then it has a session already.
    let _ = setsid();
    Ok(())
}

/// Forks. The parent reports the child on standard output and gets `false`, the child gets `true`.
pub(super) fn become_child() -> Result<bool> {
    // SAFETY: `dispatch` runs before any other thread exists, so the child inherits no lock.
    match unsafe { fork() }.context("cannot fork")? {
        ForkResult::Child => Ok(true),
        ForkResult::Parent { child } => {
            let process = Process::find(child.as_raw()).context("the new process exited immediately")?;
            println!("process {} {}", process.pid, process.started);
            Ok(false)
        }
    }
}

pub(super) fn announce_ready() -> Result<()> {
    println!("ready");
    // The caller reads until the last writer has closed this.
    dup2_stdout(std::io::stderr()).context("cannot redirect standard output")
}

/// The state of a node's init process.
pub(super) struct Machine {
    command: Vec<OsString>,
    /// The file from which the daemon runs after an upgrade.
    next_program: PathBuf,
    log: Log,
    /// The file with the clock offset. A VM node has its own clock instead.
    clock: Option<PathBuf>,
    capacity: Option<Capacity>,
    /// Whether the lab has Internet access; `None` in a VM, which cannot have it.
    internet: Option<bool>,
    daemon: Daemon,
    orders: UnixListener,
    signals: SignalFd,
}

/// The destination of the daemon's log.
pub(super) enum Log {
    At(PathBuf),
    Open(File),
}

#[derive(Clone, Copy)]
enum Daemon {
    NeverStarted,
    Running(Pid),
    Ended(WaitStatus),
}

impl Machine {
    fn boot(directory: &Path, record: &Record, node: &NodeRecord, groups: &Groups) -> Result<Self> {
        let own = directory.join(&node.name);
        let signals = catch_signals()?;
        sethostname(&node.name).context("cannot set the hostname")?;
        set_up_mounts(directory, record, node)?;
        let orders = listen()?;
        let command = match &record.daemon {
            Some(words) => words.iter().map(OsString::from).collect(),
            None => daemon_command(&own, groups, record.config.is_some()),
        };
        let clock = own.join(CLOCK_FILE);
        // The daemon opens the file once, and reads it again and again.
        File::options()
            .create(true)
            .append(true)
            .open(&clock)
            .with_context(|| format!("cannot make {}", clock.display()))?;
        Ok(Self {
            command,
            next_program: own.join(program::FILE),
            log: Log::At(own.join("daemon.log")),
            clock: Some(clock),
            capacity: node.capacity,
            internet: Some(record.internet),
            daemon: Daemon::NeverStarted,
            orders,
            signals,
        })
    }

    /// The state of the init process in a VM that is already set up.
    pub(super) fn inside(command: Vec<String>, log: Log, capacity: Option<Capacity>) -> Result<Self> {
        let signals = catch_signals()?;
        let command = command.into_iter().map(OsString::from).collect();
        let daemon = Daemon::NeverStarted;
        let next_program = Path::new(vm::inside::DISK_POINT).join(program::FILE);
        Ok(Self {
            command,
            next_program,
            log,
            clock: None,
            capacity,
            internet: None,
            daemon,
            orders: listen()?,
            signals,
        })
    }

    /// Clears the child's signal mask, which it would otherwise inherit from the init process.
    pub(super) fn without_mask(command: &mut Command) -> &mut Command {
        // SAFETY: the closure makes one system call and touches no memory of the parent's.
        unsafe { command.pre_exec(|| SigSet::empty().thread_set_mask().map_err(std::io::Error::from)) }
    }

    /// Reaps children and handles control commands until told to power off.
    pub(super) fn run(&mut self) -> Result<()> {
        loop {
            let mut ready =
                [PollFd::new(&self.signals, PollFlags::IN), PollFd::new(&self.orders, PollFlags::IN)];
            match poll(&mut ready, None) {
                Err(rustix::io::Errno::INTR) => continue,
                polled => polled.context("cannot wait for signals and commands")?,
            };
            let [signalled, ordered] = ready.map(|fd| fd.revents().contains(PollFlags::IN));
            if signalled {
                while let Ok(Some(info)) = self.signals.read_signal() {
                    if info.ssi_signo == Signal::SIGTERM as u32 {
                        self.stop(Signal::SIGTERM);
                        return Ok(());
                    }
                }
                self.reap();
            }
            if ordered && let Ok((stream, _)) = self.orders.accept() {
                // A client that disconnects or sends an invalid command affects only itself.
                if let Err(error) = self.obey(stream) {
                    eprintln!("{INIT}: a command failed: {error:#}");
                }
            }
        }
    }

    fn reap(&mut self) {
        while let Ok(status) = waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            let Some(pid) = status.pid() else { return };
            if matches!(self.daemon, Daemon::Running(daemon) if daemon == pid) {
                eprintln!("{INIT}: the daemon exited: {}", ended(status));
                self.daemon = Daemon::Ended(status);
            }
        }
    }

    /// Handles one control command: one request line, one response line.
    fn obey(&mut self, stream: UnixStream) -> Result<()> {
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        stream.set_write_timeout(Some(Duration::from_secs(1)))?;
        let mut order = String::new();
        BufReader::new((&stream).take(100)).read_line(&mut order)?;
        let response = match order.trim() {
            "start" => match self.start() {
                Ok(()) => self.describe(),
                Err(error) => format!("error: {error:#}"),
            },
            "kill" => {
                self.stop(Signal::SIGKILL);
                self.describe()
            }
            "stop" => {
                self.stop(Signal::SIGTERM);
                self.describe()
            }
            "upgrade" => match self.upgrade() {
                Ok(()) => self.describe(),
                Err(error) => format!("error: {error:#}"),
            },
            "upgraded" => match program::has_gateway(Path::new(&self.command[0])) {
                true => "yes".to_string(),
                false => "no".to_string(),
            },
            "status" => self.describe(),
            "listens" => match UnixStream::connect(SOCKET) {
                Ok(_) => "yes".to_string(),
                Err(_) => "no".to_string(),
            },
            other if other.starts_with("clock ") => match self.step_clock(&other[6..]) {
                Ok(()) => "set".to_string(),
                Err(error) => format!("error: {error:#}"),
            },
            other => format!("error: unknown command: {other}"),
        };
        writeln!(&stream, "{response}")?;
        Ok(())
    }

    fn start(&mut self) -> Result<()> {
        if let Daemon::Running(pid) = self.daemon {
            bail!("the daemon is already running (PID {pid} in the node)");
        }
        let log = match &self.log {
            Log::Open(log) => log.try_clone().context("cannot duplicate a descriptor")?,
            Log::At(path) => File::options()
                .create(true)
                .append(true)
                .open(path)
                .with_context(|| format!("cannot open {}", path.display()))?,
        };
        let program = &self.command[0];
        let mut command = Command::new(program);
        let child = Self::without_mask(&mut command)
            .args(&self.command[1..])
            .env_clear()
            .envs(environment())
            .envs(self.clock.as_ref().map(|clock| (CLOCK, clock)))
            .envs(self.capacity.map(|has| (CAPACITY, format!("{} {}", has.nano_cpus, has.memory))))
            .envs(self.internet.map(|internet| (INTERNET, internet.to_string())))
            .current_dir("/")
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("cannot duplicate a descriptor")?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("cannot start {}", program.display()))?;
        self.daemon = Daemon::Running(Pid::from_raw(child.id() as i32));
        Ok(())
    }

    /// Starts the daemon from another file than before.
    fn upgrade(&mut self) -> Result<()> {
        program::copy(Path::new(&self.command[0]), &self.next_program)?;
        self.command[0] = self.next_program.clone().into();
        self.start()
    }

    fn step_clock(&self, by_ms: &str) -> Result<()> {
        ensure!(self.clock.is_none(), "the node shares the host's clock");
        vm::inside::step_clock(by_ms.parse().context("invalid number of milliseconds")?)
    }

    fn stop(&mut self, signal: Signal) {
        if let Daemon::Running(pid) = self.daemon {
            // The child has not been reaped, so its PID cannot have been reused.
            let _ = kill(pid, signal);
        }
    }

    fn describe(&self) -> String {
        match self.daemon {
            Daemon::NeverStarted => "not started".to_string(),
            Daemon::Running(pid) => format!("running {pid}"),
            Daemon::Ended(status) => ended(status),
        }
    }
}

/// The signals that an init process handles: child exit and termination requests.
fn catch_signals() -> Result<SignalFd> {
    let mut mask = SigSet::empty();
    mask.add(Signal::SIGCHLD);
    mask.add(Signal::SIGTERM);
    mask.thread_block().context("cannot block signals")?;
    SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)
        .context("cannot receive signals")
}

fn listen() -> Result<UnixListener> {
    UnixListener::bind(ORDERS).with_context(|| format!("cannot listen on {ORDERS}"))
}

fn ended(status: WaitStatus) -> String {
    match status {
        WaitStatus::Exited(_, code) => format!("exited {code}"),
        WaitStatus::Signaled(_, signal, _) => format!("killed by {signal}"),
        other => format!("{other:?}"),
    }
}

fn daemon_command(own: &Path, groups: &Groups, has_config: bool) -> Vec<OsString> {
    let state = own.join("state");
    let mut words: Vec<OsString> = vec![format!("{BIN}/rswarm").into(), "daemon".into()];
    for (flag, value) in [
        ("--state-dir", state.as_os_str()),
        ("--socket", OsStr::new(SOCKET)),
        ("--run-dir", OsStr::new("/run/rswarm")),
        ("--cgroup-parent", OsStr::new(groups.path())),
        ("--listen-addr", OsStr::new("0.0.0.0:2377")),
    ] {
        words.extend([flag.into(), value.into()]);
    }
    if has_config {
        words.extend(["--config".into(), CONFIG.into()]);
    }
    words
}

/// The clock offset of the node with this directory, in milliseconds.
pub(super) fn clock_of(own: &Path) -> i64 {
    let output = fs::read_to_string(own.join(CLOCK_FILE));
    output.ok().and_then(|output| output.trim().parse().ok()).unwrap_or(0)
}

/// The variables of this process's environment that nodes inherit: those that control rswarm.
pub(super) fn kept_environment() -> Vec<(String, String)> {
    let kept = ["LANG", "TERM", "NO_COLOR", "RUST_LOG", "RUST_BACKTRACE", "FAILPOINTS"];
    kept.iter().filter_map(|name| Some(((*name).to_owned(), std::env::var(name).ok()?))).collect()
}

/// The environment of programs in a node: empty, apart from the variables that control rswarm.
pub(super) fn environment() -> Vec<(OsString, OsString)> {
    let kept = kept_environment().into_iter().map(|(name, value)| (name.into(), value.into()));
    let path = format!("{BIN}:{SYSTEM_PATH}");
    kept.chain([
        ("PATH".into(), path.into()),
        ("HOME".into(), "/root".into()),
        ("RSWARM_SOCKET".into(), SOCKET.into()),
        // A lab must not probe this machine's resolver on its own.
        ("RSWARM_EGRESS_TARGET".into(), "none".into()),
    ])
    .collect()
}

/// Makes the mount namespace of a node: the files that identify a machine are its own, all others are this
/// machine's.
fn set_up_mounts(directory: &Path, record: &Record, node: &NodeRecord) -> Result<()> {
    attach(None, "/", None, MsFlags::MS_REC | MsFlags::MS_PRIVATE)?;
    unmount_namespaces()?;
    disks::unmount_other_disks(directory, &directory.join(&node.name))?;
    let program = File::open(&record.program)
        .with_context(|| format!("cannot open the binary {}", record.program.display()))?;
    let resolv_conf = record.subnet.filter(|_| record.internet).map(egress::node_resolv_conf);

    attach(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV)?;
    for directory in [BIN, "/run/rswarm", "/run/lock", "/run/lab/cgroup"] {
        fs::create_dir_all(directory).with_context(|| format!("cannot make {directory}"))?;
    }
    let binary = format!("{BIN}/rswarm");
    File::create(&binary).with_context(|| format!("cannot make {binary}"))?;
    attach(Some(&format!("/proc/self/fd/{}", program.as_raw_fd())), &binary, None, MsFlags::MS_BIND)?;

    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    attach(Some("proc"), "/proc", Some("proc"), flags)?;
    let cgroups = Path::new("/sys/fs/cgroup").is_dir();
    if cgroups {
        attach(Some("/sys/fs/cgroup"), "/run/lab/cgroup", None, MsFlags::MS_BIND | MsFlags::MS_REC)?;
    }
    attach(Some("sysfs"), "/sys", Some("sysfs"), flags)?;
    if cgroups {
        attach(Some("/run/lab/cgroup"), "/sys/fs/cgroup", None, MsFlags::MS_MOVE)?;
    }
    if Path::new("/dev/shm").is_dir() {
        attach(Some("tmpfs"), "/dev/shm", Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV)?;
    }

    if let Some(config) = &record.config {
        fs::write(CONFIG, config.text()).with_context(|| format!("cannot write {CONFIG}"))?;
    }
    if let Some(text) = resolv_conf {
        replace(egress::resolv_conf_mount_point()?, "/run/lab/resolv.conf", &text)?;
    }
    let mut hosts = "127.0.0.1 localhost\n::1 localhost\n".to_string();
    if let Some(subnet) = record.subnet {
        hosts.extend(record.nodes.iter().map(|node| format!("{} {}\n", subnet.node(node.number), node.name)));
    }
    replace("/etc/hosts", "/run/lab/hosts", &hosts)?;
    replace("/etc/hostname", "/run/lab/hostname", &format!("{}\n", node.name))
}

/// Replaces a file by `text`, in this mount namespace only. A missing file stays missing.
fn replace(target: &str, source: &str, text: &str) -> Result<()> {
    fs::write(source, text).with_context(|| format!("cannot write {source}"))?;
    if Path::new(target).exists() {
        attach(Some(source), target, None, MsFlags::MS_BIND)?;
    }
    Ok(())
}

fn attach(source: Option<&str>, target: &str, kind: Option<&str>, flags: MsFlags) -> Result<()> {
    let data = (kind == Some("tmpfs")).then_some(if target == "/run" { "mode=755" } else { "mode=1777" });
    mount(source, target, kind, flags, data).with_context(|| format!("cannot mount on {target}"))
}

/// Detaches every namespace that is pinned in this machine's file system: a copy of the pin in the node would
/// keep the namespace alive for as long as the node runs.
pub(super) fn unmount_namespaces() -> Result<()> {
    let table = fs::read_to_string("/proc/self/mountinfo").context("cannot read the mounts")?;
    for line in table.lines().filter(|line| line.contains(" - nsfs ")) {
        if let Some(point) = line.split(' ').nth(4) {
            match umount2(point, MntFlags::MNT_DETACH) {
                // The pin's owner has removed it since the table was read.
                Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
                Err(error) => return Err(error).with_context(|| format!("cannot detach {point}")),
            }
        }
    }
    Ok(())
}

/// `lab-enter LAB_DIRECTORY NODE -- COMMAND…`: runs a command inside a node, and exits with its code.
fn enter(arguments: &[OsString]) -> Result<ExitCode> {
    let [directory, name, dashes, program, rest @ ..] = arguments else {
        bail!("usage: {ENTER} LAB_DIRECTORY NODE -- COMMAND…");
    };
    ensure!(dashes.as_bytes() == b"--", "usage: {ENTER} LAB_DIRECTORY NODE -- COMMAND…");
    let (directory, name) = (Path::new(directory), name.to_string_lossy());
    let record = Record::read(directory)?.context("there is no lab here")?;
    let process = record.node(&name)?.init;
    let init = process.and_then(Process::open);
    let init = init.with_context(|| format!("{name} is off; power it on with `rswarm lab start {name}`"))?;

    if let Some(case) = process.filter(|_| record.backend.is_vm()) {
        let words = [program].into_iter().chain(rest).map(|word| word.to_str().map(str::to_owned));
        let words: Option<Vec<String>> = words.collect();
        return vm::enter::run(case, words.context("a command for a VM node must be valid UTF-8")?);
    }
    let here = std::env::current_dir();
    groups_of(directory).node(&name).enter()?;
    setns(init, NAMESPACES).with_context(|| format!("cannot enter the namespaces of {name}"))?;
    // The node has the files of this machine, except for those in /run. In a user namespace, /root belongs to
    // another user.
    let mut places = here.into_iter().chain(["/root".into(), "/".into()]);
    if !places.any(|place| std::env::set_current_dir(place).is_ok()) {
        bail!("cannot change to / in {name}");
    }

    let mut command = Command::new(program);
    command.args(rest).env_clear().envs(environment());
    command.env(CLOCK, directory.join(&*name).join(CLOCK_FILE));
    // The program is looked up in this process's own path.
    // SAFETY: there is no other thread that could read the environment meanwhile.
    unsafe { std::env::set_var("PATH", lookup_path()) };
    // SAFETY: the closure makes one system call and touches no memory of the parent's.
    unsafe {
        command.pre_exec(|| nix::sys::prctl::set_pdeathsig(Signal::SIGKILL).map_err(std::io::Error::from))
    };
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            eprintln!("cannot run {} on {name}: {error}", program.display());
            let missing = error.kind() == std::io::ErrorKind::NotFound;
            return Ok(ExitCode::from(if missing { 127 } else { 126 }));
        }
    };
    // Signals from the terminal reach the command directly; this process only waits for it to exit.
    for typed in [Signal::SIGINT, Signal::SIGQUIT] {
        // SAFETY: ignoring a signal installs no code of ours.
        unsafe { signal(typed, SigHandler::SigIgn) }.context("cannot ignore a signal")?;
    }
    let status = child.wait().context("cannot wait for the command")?;
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    Ok(ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX)))
}

fn lookup_path() -> OsString {
    environment().into_iter().find(|(name, _)| name == "PATH").map(|(_, path)| path).unwrap_or_default()
}
