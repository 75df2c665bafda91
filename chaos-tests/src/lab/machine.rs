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
    cgroup::Cgroups,
    cgroups_of, disks, egress, links,
    process::Process,
    program,
    record::{Capacity, NodeRecord, Record},
    rootless, status, switch, vm,
};

pub(super) const INIT_COMMAND: &str = "lab-init";
pub(super) const SWITCH_COMMAND: &str = "lab-switch";
pub(super) const ENTER_COMMAND: &str = "lab-enter";

/// The socket of a node's daemon, inside the node.
pub(super) const SOCKET: &str = "/run/rswarm/rswarm.sock";

/// The socket of its Docker API, inside the node.
pub(super) const DOCKER_SOCKET: &str = "/run/rswarm/docker.sock";

/// The daemon's configuration file, inside the node. It exists only if the lab has one, but the daemon is always given
/// this path, because it would otherwise read the host's file.
const CONFIG_PATH: &str = "/run/lab/rswarm.toml";

/// A file that tells `rswarm init` and similar commands not to start a daemon for this node; see `libs/client/src/lab.rs`.
const MANAGED_DAEMON_MARKER: &str = "/run/lab/manages-daemon";

/// The control socket of a node's init process, inside the node.
pub(super) const CONTROL_SOCKET: &str = "/run/lab/init.sock";

/// The environment variable that names the file with the clock offset, for the daemon and the CLI in a node.
const CLOCK_VARIABLE: &str = "RSWARM_LAB_CLOCK";

/// The environment variable with the capacity that a daemon reports: nano-CPUs and bytes of memory.
const CAPACITY_VARIABLE: &str = "RSWARM_LAB_CAPACITY";

/// The environment variable that tells a daemon whether its lab has Internet access, for hints in its errors.
const INTERNET_VARIABLE: &str = "RSWARM_LAB_INTERNET";

/// The environment variable with the stability period of a cluster that a daemon creates.
const STABILITY_PERIOD_VARIABLE: &str = "RSWARM_STABILITY_PERIOD";

/// The name of the clock's file, in a node's directory.
pub(super) const CLOCK_FILE: &str = "clock";

/// The directory that holds `rswarm`, inside the node.
const BIN_DIRECTORY: &str = "/run/lab/bin";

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
    if let Some(code) = vm::guest_init::dispatch() {
        return Some(code);
    }
    let mut arguments = std::env::args_os().skip(1);
    let command = arguments.next()?;
    let arguments: Vec<OsString> = arguments.collect();
    let result = match command.to_str()? {
        INIT_COMMAND => init(&arguments),
        SWITCH_COMMAND => run_switch(&arguments),
        ENTER_COMMAND => enter(&arguments),
        egress::EGRESS_COMMAND => egress::run(&arguments),
        vm::agent::AGENT_COMMAND => vm::agent::serve(),
        vm::debian::guest::GUEST_COMMAND => vm::debian::guest::serve(),
        vm::debian::network::PRIVATE_NETWORK_COMMAND => vm::debian::network::run(&arguments),
        disks::FILL_COMMAND => disks::run_fill_command(&arguments),
        status::CONTAINERS_COMMAND => status::print_containers(),
        rootless::HOLDER_COMMAND => rootless::run_holder(&arguments),
        rootless::FORWARDER_COMMAND => rootless::run_forwarder(&arguments),
        _ => return None,
    };
    Some(result.unwrap_or_else(|error| {
        eprintln!("{}: {error:#}", command.display());
        ExitCode::from(125)
    }))
}

/// `lab-switch LAB_DIRECTORY`: holds the switch's network namespace and applies the faults of its links until
/// it is killed.
fn run_switch(arguments: &[OsString]) -> Result<ExitCode> {
    let [directory] = arguments else { bail!("usage: {SWITCH_COMMAND} LAB_DIRECTORY") };
    close_inherited()?;
    detach_from_caller()?;
    cgroups_of(Path::new(directory)).enter()?;
    unshare(CloneFlags::CLONE_NEWNET).context("cannot create a network namespace")?;
    switch::set_sysctls()?;
    if fork_and_report()? {
        links::serve(Path::new(directory))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// `lab-init LAB_DIRECTORY NODE`: boots a node.
fn init(arguments: &[OsString]) -> Result<ExitCode> {
    let [directory, name] = arguments else { bail!("usage: {INIT_COMMAND} LAB_DIRECTORY NODE") };
    close_inherited()?;
    let directory = Path::new(directory);
    let name = name.to_string_lossy();
    let record = Record::read(directory)?.context("the directory contains no lab")?;
    let node = record.node(&name)?.clone();
    let cgroups = cgroups_of(directory).node(&name);
    if record.backend.is_vm() {
        return vm::run(directory, &record, &node, &cgroups);
    }
    detach_from_caller()?;
    cgroups.enter()?;
    // The mount namespace follows after the fork, so that the parent keeps this machine's /proc.
    unshare(NAMESPACES.difference(CloneFlags::CLONE_NEWNS)).context("cannot create the node's namespaces")?;
    if fork_and_report()? {
        unshare(CloneFlags::CLONE_NEWNS).context("cannot create a mount namespace")?;
        let mut node_init = NodeInit::boot(directory, &record, &node, &cgroups)?;
        announce_ready()?;
        node_init.run()?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Closes the files inherited from the caller: a lock among them must not be held for as long as the lab
/// exists.
pub(super) fn close_inherited() -> Result<()> {
    let open = fs::read_dir("/proc/self/fd").context("cannot list open files")?;
    let fds = open.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    // Collected first: the descriptor of this listing is among them, and closed by then.
    for number in fds.filter(|number| *number > 2).collect::<Vec<_>>() {
        match close(number) {
            Ok(()) | Err(Errno::EBADF) => {}
            Err(error) => return Err(error).context("cannot close an inherited file"),
        }
    }
    Ok(())
}

/// Detaches this process from the caller's terminal and directory.
pub(super) fn detach_from_caller() -> Result<()> {
    std::env::set_current_dir("/").context("cannot change to /")?;
    // Fails only if this process leads its process group, and then it has a session already.
    let _ = setsid();
    Ok(())
}

/// Forks. The parent reports the child on standard output and gets `false`, the child gets `true`.
pub(super) fn fork_and_report() -> Result<bool> {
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
pub(super) struct NodeInit {
    command: Vec<OsString>,
    /// The file from which the daemon runs after an upgrade.
    next_program: PathBuf,
    log: Log,
    /// The file with the clock offset. A VM node has its own clock instead.
    clock: Option<PathBuf>,
    capacity: Option<Capacity>,
    /// Whether the lab has Internet access; `None` in a VM, which cannot have it.
    internet: Option<bool>,
    stability_period: Option<Duration>,
    daemon: DaemonState,
    control_listener: UnixListener,
    signals: SignalFd,
}

/// The destination of the daemon's log.
pub(super) enum Log {
    Path(PathBuf),
    Open(File),
}

#[derive(Clone, Copy)]
enum DaemonState {
    NeverStarted,
    Running(Pid),
    Exited(WaitStatus),
}

impl NodeInit {
    fn boot(directory: &Path, record: &Record, node: &NodeRecord, cgroups: &Cgroups) -> Result<Self> {
        let node_dir = directory.join(&node.name);
        let signals = catch_signals()?;
        sethostname(&node.name).context("cannot set the hostname")?;
        set_up_mounts(directory, record, node)?;
        let control_listener = listen()?;
        let command = match &record.daemon {
            Some(args) => args.iter().map(OsString::from).collect(),
            None => {
                mark_daemon_as_managed()?;
                daemon_command(&node_dir, cgroups)
            }
        };
        let clock = node_dir.join(CLOCK_FILE);
        // The daemon opens the file once, and rereads it.
        File::options()
            .create(true)
            .append(true)
            .open(&clock)
            .with_context(|| format!("cannot create {}", clock.display()))?;
        Ok(Self {
            command,
            next_program: node_dir.join(program::FILE),
            log: Log::Path(node_dir.join("daemon.log")),
            clock: Some(clock),
            capacity: node.capacity,
            internet: Some(record.internet),
            stability_period: record.stability_period,
            daemon: DaemonState::NeverStarted,
            control_listener,
            signals,
        })
    }

    /// The state of the init process in a VM that is already set up.
    pub(super) fn for_vm(command: Vec<String>, log: Log, capacity: Option<Capacity>) -> Result<Self> {
        let signals = catch_signals()?;
        let command = command.into_iter().map(OsString::from).collect();
        let daemon = DaemonState::NeverStarted;
        let next_program = Path::new(vm::guest_init::DISK_MOUNT_POINT).join(program::FILE);
        Ok(Self {
            command,
            next_program,
            log,
            clock: None,
            capacity,
            internet: None,
            stability_period: None,
            daemon,
            control_listener: listen()?,
            signals,
        })
    }

    /// Clears the child's signal mask, which it would otherwise inherit from the init process.
    pub(super) fn clear_signal_mask(command: &mut Command) -> &mut Command {
        // SAFETY: the closure makes one system call and touches no memory of the parent's.
        unsafe { command.pre_exec(|| SigSet::empty().thread_set_mask().map_err(std::io::Error::from)) }
    }

    /// Reaps children and handles control commands until told to power off.
    pub(super) fn run(&mut self) -> Result<()> {
        loop {
            let mut ready = [
                PollFd::new(&self.signals, PollFlags::IN),
                PollFd::new(&self.control_listener, PollFlags::IN),
            ];
            match poll(&mut ready, None) {
                Err(rustix::io::Errno::INTR) => continue,
                polled => polled.context("cannot wait for signals and commands")?,
            };
            let [has_signal, has_client] = ready.map(|fd| fd.revents().contains(PollFlags::IN));
            if has_signal {
                while let Ok(Some(info)) = self.signals.read_signal() {
                    if info.ssi_signo == Signal::SIGTERM as u32 {
                        self.stop(Signal::SIGTERM);
                        return Ok(());
                    }
                }
                self.reap();
            }
            if has_client && let Ok((stream, _)) = self.control_listener.accept() {
                // A client that disconnects or sends an invalid command affects only itself.
                if let Err(error) = self.handle_command(stream) {
                    eprintln!("{INIT_COMMAND}: a command failed: {error:#}");
                }
            }
        }
    }

    fn reap(&mut self) {
        while let Ok(status) = waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            let Some(pid) = status.pid() else { return };
            if matches!(self.daemon, DaemonState::Running(daemon) if daemon == pid) {
                eprintln!("{INIT_COMMAND}: the daemon exited: {}", describe_exit(status));
                self.daemon = DaemonState::Exited(status);
            }
        }
    }

    /// Handles one control command: one request line, one response line.
    fn handle_command(&mut self, stream: UnixStream) -> Result<()> {
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        stream.set_write_timeout(Some(Duration::from_secs(1)))?;
        let mut request = String::new();
        BufReader::new((&stream).take(100)).read_line(&mut request)?;
        let response = match request.trim() {
            "start" => match self.start() {
                Ok(()) => self.daemon_status(),
                Err(error) => format!("error: {error:#}"),
            },
            "kill" => {
                self.stop(Signal::SIGKILL);
                self.daemon_status()
            }
            "stop" => {
                self.stop(Signal::SIGTERM);
                self.daemon_status()
            }
            "upgrade" => match self.upgrade() {
                Ok(()) => self.daemon_status(),
                Err(error) => format!("error: {error:#}"),
            },
            "upgraded" => {
                if program::has_gateway(Path::new(&self.command[0])) {
                    "yes".to_string()
                } else {
                    "no".to_string()
                }
            }
            "status" => self.daemon_status(),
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
        if let DaemonState::Running(pid) = self.daemon {
            bail!("the daemon is already running (PID {pid} in the node)");
        }
        let log = match &self.log {
            Log::Open(log) => log.try_clone().context("cannot duplicate a descriptor")?,
            Log::Path(path) => File::options()
                .create(true)
                .append(true)
                .open(path)
                .with_context(|| format!("cannot open {}", path.display()))?,
        };
        let stability_period = self.stability_period.map(|period| format!("{}ms", period.as_millis()));
        let program = &self.command[0];
        let mut command = Command::new(program);
        let child =
            Self::clear_signal_mask(&mut command)
                .args(&self.command[1..])
                .env_clear()
                .envs(environment())
                .envs(self.clock.as_ref().map(|clock| (CLOCK_VARIABLE, clock)))
                .envs(self.capacity.map(|capacity| {
                    (CAPACITY_VARIABLE, format!("{} {}", capacity.nano_cpus, capacity.memory))
                }))
                .envs(self.internet.map(|internet| (INTERNET_VARIABLE, internet.to_string())))
                .envs(stability_period.map(|period| (STABILITY_PERIOD_VARIABLE, period)))
                .current_dir("/")
                .process_group(0)
                .stdin(Stdio::null())
                .stdout(log.try_clone().context("cannot duplicate a descriptor")?)
                .stderr(log)
                .spawn()
                .with_context(|| format!("cannot start {}", program.display()))?;
        self.daemon = DaemonState::Running(Pid::from_raw(child.id() as i32));
        Ok(())
    }

    /// Starts the daemon from a new copy of its binary.
    fn upgrade(&mut self) -> Result<()> {
        program::copy(Path::new(&self.command[0]), &self.next_program)?;
        self.command[0] = self.next_program.clone().into();
        self.start()
    }

    fn step_clock(&self, by_ms: &str) -> Result<()> {
        ensure!(self.clock.is_none(), "the node shares the host's clock");
        vm::guest_init::step_clock(by_ms.parse().context("invalid number of milliseconds")?)
    }

    fn stop(&mut self, signal: Signal) {
        if let DaemonState::Running(pid) = self.daemon {
            // The child has not been reaped, so its PID cannot have been reused.
            let _ = kill(pid, signal);
        }
    }

    fn daemon_status(&self) -> String {
        match self.daemon {
            DaemonState::NeverStarted => "not started".to_string(),
            DaemonState::Running(pid) => format!("running {pid}"),
            DaemonState::Exited(status) => describe_exit(status),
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
    UnixListener::bind(CONTROL_SOCKET).with_context(|| format!("cannot listen on {CONTROL_SOCKET}"))
}

fn describe_exit(status: WaitStatus) -> String {
    match status {
        WaitStatus::Exited(_, code) => format!("exited {code}"),
        WaitStatus::Signaled(_, signal, _) => format!("killed by {signal}"),
        other => format!("{other:?}"),
    }
}

/// Creates [`MANAGED_DAEMON_MARKER`]. The caller must have mounted the node's own `/run`.
pub(super) fn mark_daemon_as_managed() -> Result<()> {
    fs::write(MANAGED_DAEMON_MARKER, "").with_context(|| format!("cannot create {MANAGED_DAEMON_MARKER}"))
}

fn daemon_command(node_dir: &Path, cgroups: &Cgroups) -> Vec<OsString> {
    let state = node_dir.join("state");
    let mut args: Vec<OsString> = vec![format!("{BIN_DIRECTORY}/rswarm").into(), "daemon".into()];
    for (flag, value) in [
        ("--state-dir", state.as_os_str()),
        ("--socket", OsStr::new(SOCKET)),
        ("--run-dir", OsStr::new("/run/rswarm")),
        ("--cgroup-parent", OsStr::new(cgroups.path())),
        ("--listen-addr", OsStr::new("0.0.0.0:2377")),
        ("--config", OsStr::new(CONFIG_PATH)),
    ] {
        args.extend([flag.into(), value.into()]);
    }
    args
}

/// The clock offset of the node with this directory, in milliseconds.
pub(super) fn read_clock_offset(node_dir: &Path) -> i64 {
    let output = fs::read_to_string(node_dir.join(CLOCK_FILE));
    output.ok().and_then(|output| output.trim().parse().ok()).unwrap_or(0)
}

/// The variables of this process's environment that nodes inherit: those that control rswarm.
pub(super) fn inherited_environment() -> Vec<(String, String)> {
    let inherited = ["LANG", "TERM", "NO_COLOR", "RUST_LOG", "RUST_BACKTRACE", "FAILPOINTS"];
    inherited.iter().filter_map(|name| Some(((*name).to_owned(), std::env::var(name).ok()?))).collect()
}

/// The environment of programs in a node: empty, apart from the variables that control rswarm.
pub(super) fn environment() -> Vec<(OsString, OsString)> {
    let inherited = inherited_environment().into_iter().map(|(name, value)| (name.into(), value.into()));
    let path = format!("{BIN_DIRECTORY}:{SYSTEM_PATH}");
    inherited
        .chain([
            ("PATH".into(), path.into()),
            ("HOME".into(), "/root".into()),
            ("RSWARM_SOCKET".into(), SOCKET.into()),
            // A lab must not probe this machine's resolver on its own.
            ("RSWARM_EGRESS_TARGET".into(), "none".into()),
        ])
        .collect()
}

/// Sets up a node's mounts: it gets its own copies of the files that identify a machine, and shares all others with
/// the host.
fn set_up_mounts(directory: &Path, record: &Record, node: &NodeRecord) -> Result<()> {
    mount_at(None, "/", None, MsFlags::MS_REC | MsFlags::MS_PRIVATE)?;
    unmount_namespaces()?;
    disks::unmount_other_disks(directory, &directory.join(&node.name))?;
    let program = File::open(&record.program)
        .with_context(|| format!("cannot open the binary {}", record.program.display()))?;
    let resolv_conf = record.subnet.filter(|_| record.internet).map(egress::node_resolv_conf);

    mount_at(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV)?;
    for directory in [BIN_DIRECTORY, "/run/rswarm", "/run/lock", "/run/lab/cgroup"] {
        fs::create_dir_all(directory).with_context(|| format!("cannot create {directory}"))?;
    }
    let binary = format!("{BIN_DIRECTORY}/rswarm");
    File::create(&binary).with_context(|| format!("cannot create {binary}"))?;
    mount_at(Some(&format!("/proc/self/fd/{}", program.as_raw_fd())), &binary, None, MsFlags::MS_BIND)?;

    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount_at(Some("proc"), "/proc", Some("proc"), flags)?;
    let has_cgroups = Path::new("/sys/fs/cgroup").is_dir();
    if has_cgroups {
        mount_at(Some("/sys/fs/cgroup"), "/run/lab/cgroup", None, MsFlags::MS_BIND | MsFlags::MS_REC)?;
    }
    mount_at(Some("sysfs"), "/sys", Some("sysfs"), flags)?;
    if has_cgroups {
        mount_at(Some("/run/lab/cgroup"), "/sys/fs/cgroup", None, MsFlags::MS_MOVE)?;
    }
    if Path::new("/dev/shm").is_dir() {
        mount_at(Some("tmpfs"), "/dev/shm", Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV)?;
    }

    if let Some(config) = &record.config {
        fs::write(CONFIG_PATH, config.text()).with_context(|| format!("cannot write {CONFIG_PATH}"))?;
    }
    if let Some(text) = resolv_conf {
        shadow_file(egress::resolv_conf_mount_point()?, "/run/lab/resolv.conf", &text)?;
    }
    let mut hosts = "127.0.0.1 localhost\n::1 localhost\n".to_string();
    if let Some(subnet) = record.subnet {
        hosts.extend(record.nodes.iter().map(|node| format!("{} {}\n", subnet.node(node.number), node.name)));
    }
    shadow_file("/etc/hosts", "/run/lab/hosts", &hosts)?;
    shadow_file("/etc/hostname", "/run/lab/hostname", &format!("{}\n", node.name))
}

/// Replaces a file by `text`, in this mount namespace only. A missing file stays missing.
fn shadow_file(target: &str, source: &str, text: &str) -> Result<()> {
    fs::write(source, text).with_context(|| format!("cannot write {source}"))?;
    if Path::new(target).exists() {
        mount_at(Some(source), target, None, MsFlags::MS_BIND)?;
    }
    Ok(())
}

fn mount_at(source: Option<&str>, target: &str, kind: Option<&str>, flags: MsFlags) -> Result<()> {
    let data = (kind == Some("tmpfs")).then_some(if target == "/run" { "mode=755" } else { "mode=1777" });
    mount(source, target, kind, flags, data).with_context(|| format!("cannot mount on {target}"))
}

/// Detaches every namespace that is pinned in this machine's file system: a copy of the pin in the node would
/// keep the namespace alive for as long as the node runs.
pub(super) fn unmount_namespaces() -> Result<()> {
    let table = fs::read_to_string("/proc/self/mountinfo").context("cannot read the mounts")?;
    for line in table.lines().filter(|line| line.contains(" - nsfs ")) {
        if let Some(mount_point) = line.split(' ').nth(4) {
            match umount2(mount_point, MntFlags::MNT_DETACH) {
                // The pin's owner has removed it since the table was read.
                Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
                // A rootless lab cannot reach another user's pin. The kernel detaches it when its file is removed.
                Err(Errno::EACCES) => {}
                Err(error) => return Err(error).with_context(|| format!("cannot detach {mount_point}")),
            }
        }
    }
    Ok(())
}

/// `lab-enter LAB_DIRECTORY NODE -- COMMAND…`: runs a command inside a node, and exits with its code.
fn enter(arguments: &[OsString]) -> Result<ExitCode> {
    let [directory, name, dashes, program, rest @ ..] = arguments else {
        bail!("usage: {ENTER_COMMAND} LAB_DIRECTORY NODE -- COMMAND…");
    };
    ensure!(dashes.as_bytes() == b"--", "usage: {ENTER_COMMAND} LAB_DIRECTORY NODE -- COMMAND…");
    let directory = Path::new(directory);
    let name = name.to_string_lossy();
    let record = Record::read(directory)?.context("the directory contains no lab")?;
    let process = record.node(&name)?.init;
    let init = process.and_then(Process::open);
    let init = init.with_context(|| format!("{name} is off; power it on with `rswarm lab start {name}`"))?;

    if let Some(supervisor) = process.filter(|_| record.backend.is_vm()) {
        let args = [program].into_iter().chain(rest).map(|arg| arg.to_str().map(str::to_owned));
        let args: Option<Vec<String>> = args.collect();
        return vm::enter::run(supervisor, args.context("a command for a VM node must be valid UTF-8")?);
    }
    let working_directory = std::env::current_dir();
    cgroups_of(directory).node(&name).enter()?;
    setns(init, NAMESPACES).with_context(|| format!("cannot enter the namespaces of {name}"))?;
    // The node has the files of this machine, except for those in /run. In a user namespace, /root belongs to
    // another user.
    let mut candidates = working_directory.into_iter().chain(["/root".into(), "/".into()]);
    if !candidates.any(|path| std::env::set_current_dir(path).is_ok()) {
        bail!("cannot change to / in {name}");
    }

    let mut command = Command::new(program);
    command.args(rest).env_clear().envs(environment());
    command.env(CLOCK_VARIABLE, directory.join(&*name).join(CLOCK_FILE));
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
    for terminal_signal in [Signal::SIGINT, Signal::SIGQUIT] {
        // SAFETY: ignoring a signal installs no code of ours.
        unsafe { signal(terminal_signal, SigHandler::SigIgn) }.context("cannot ignore a signal")?;
    }
    let status = child.wait().context("cannot wait for the command")?;
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    Ok(ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX)))
}

fn lookup_path() -> OsString {
    environment().into_iter().find(|(name, _)| name == "PATH").map(|(_, path)| path).unwrap_or_default()
}
