//! A network for one test, with only a loopback device, and real daemons in it. The test decides which of them
//! form a cluster.
#![allow(dead_code, reason = "each test binary uses a part of it")]

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rswarm_netoverlay::device::{link::Links, netns::Netns};

/// The longest time that any condition is waited for.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// A directory and a network with only a loopback device, which are removed together.
pub struct Sandbox {
    pub directory: tempfile::TempDir,
    pub netns: Netns,
    pub cgroup: String,
    /// `None` for the product's own 5 s.
    stability_period: Option<&'static str>,
}

impl Sandbox {
    /// Creates a sandbox, or reports a skip and returns `None` without root. Its rollouts succeed as soon as their
    /// tasks have run for a moment.
    pub fn open() -> Option<Self> {
        Self::with_stability_period(Some("100ms"))
    }

    /// Like [`Self::open`], for tests that need a rollout to notice a failing task, or to last.
    pub fn open_with_default_periods() -> Option<Self> {
        Self::with_stability_period(None)
    }

    fn with_stability_period(stability_period: Option<&'static str>) -> Option<Self> {
        static NEXT_ID: AtomicU32 = AtomicU32::new(0);
        if !rustix::process::geteuid().is_root() {
            rswarm_testing::skip!("creating a network namespace needs root");
            return None;
        }
        let directory = tempfile::Builder::new().prefix("refusals").tempdir().expect("a directory");
        let netns = Netns::create(&directory.path().join("netns")).expect("a network namespace");
        let cgroup = format!("refusals-{}-{}", std::process::id(), NEXT_ID.fetch_add(1, Ordering::Relaxed));
        let sandbox = Self { directory, netns, cgroup, stability_period };
        sandbox.inside(async |netns| {
            Links::open(netns).expect("the links").set_up("lo").await.expect("loopback comes up");
        });
        Some(sandbox)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Runs `action` in the sandbox's network.
    pub fn inside<T: Send>(&self, action: impl AsyncFnOnce(&Netns) -> T + Send) -> T {
        let run = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(action(&self.netns))
        };
        self.netns.run(run).expect("the namespace exists")
    }

    /// Starts a daemon and waits until it responds.
    pub fn daemon(&self, name: &str) -> Node<'_> {
        let mut node =
            Node { sandbox: self, name: name.to_owned(), state: self.path(name).join("state"), child: None };
        node.start();
        node
    }

    /// Starts a daemon and initializes a single-node cluster.
    pub fn manager(&self, name: &str) -> Node<'_> {
        let node = self.daemon(name);
        node.init("127.0.0.1").success();
        node
    }

    /// A node without a running daemon.
    pub fn machine(&self, name: &str) -> Node<'_> {
        fs::create_dir_all(self.path(name)).expect("a directory");
        Node { sandbox: self, name: name.to_owned(), state: self.path(name).join("state"), child: None }
    }

    /// Sends a request such as `GET /` to a loopback port in the sandbox, and returns the response; empty on failure.
    pub fn exchange(&self, port: u16, request: &str, host: &str) -> String {
        let exchange = || -> io::Result<String> {
            let mut stream = TcpStream::connect(("127.0.0.1", port))?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            write!(
                stream,
                "{request} HTTP/1.1\r\nHost: {host}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
            )?;
            let mut text = String::new();
            stream.read_to_string(&mut text)?;
            Ok(text)
        };
        self.netns.run(exchange).expect("the namespace exists").unwrap_or_default()
    }

    /// The processes that have a path of this sandbox on their command line.
    pub fn processes(&self) -> Vec<i32> {
        let ours = self.directory.path().to_str().expect("a UTF-8 path");
        let mut found = Vec::new();
        for entry in fs::read_dir("/proc").expect("processes").flatten() {
            let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            let cmdline = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            if String::from_utf8_lossy(&cmdline).contains(ours) {
                found.push(pid);
            }
        }
        found.extend(self.cgroups().iter().flat_map(|group| {
            let text = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
            text.lines().filter_map(|line| line.parse().ok()).collect::<Vec<i32>>()
        }));
        found.sort_unstable();
        found.dedup();
        found
    }

    /// The sandbox's cgroups in all hierarchies, innermost first.
    pub fn cgroups(&self) -> Vec<PathBuf> {
        fn collect_cgroups(path: PathBuf, found: &mut Vec<PathBuf>) {
            for entry in fs::read_dir(&path).into_iter().flatten().flatten() {
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    collect_cgroups(entry.path(), found);
                }
            }
            found.push(path);
        }
        let root = Path::new("/sys/fs/cgroup");
        let hierarchies = fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut found = Vec::new();
        for hierarchy in hierarchies.chain([root.to_owned()]) {
            let group = hierarchy.join(&self.cgroup);
            if group.is_dir() {
                collect_cgroups(group, &mut found);
            }
        }
        found
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            for pid in self.processes() {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
            for group in self.cgroups() {
                let _ = fs::remove_dir(group);
            }
            if (self.processes().is_empty() && self.cgroups().is_empty()) || Instant::now() > deadline {
                break;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let points = mounts.lines().filter_map(|line| line.split(' ').nth(1)).map(Path::new);
        let ours: Vec<&Path> = points.filter(|point| point.starts_with(self.directory.path())).collect();
        for point in ours.iter().rev() {
            let _ = umount2(*point, MntFlags::MNT_DETACH);
        }
    }
}

/// A machine of the sandbox, with or without a running daemon.
pub struct Node<'sandbox> {
    pub sandbox: &'sandbox Sandbox,
    pub name: String,
    pub state: PathBuf,
    pub child: Option<Child>,
}

impl Node<'_> {
    pub fn socket(&self) -> PathBuf {
        self.sandbox.path(&self.name).join("sock")
    }

    pub fn config(&self) -> PathBuf {
        self.sandbox.path(&self.name).join("rswarm.toml")
    }

    pub fn identity(&self) -> PathBuf {
        self.state.join("identity.json")
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.sandbox.path(&self.name).join("log")).unwrap_or_default()
    }

    pub fn daemon_command(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rswarm"));
        command.arg("daemon").arg("--socket").arg(self.socket()).arg("--state-dir").arg(&self.state);
        // The file does not exist, unless a test has written it.
        command
            .arg("--config")
            .arg(self.config())
            .arg("--cgroup-parent")
            .arg(format!("{}/{}", self.sandbox.cgroup, self.name));
        command.stdin(Stdio::null()).env_remove("RUST_LOG").env("RSWARM_EGRESS_TARGET", "none");
        if let Some(period) = self.sandbox.stability_period {
            command.env("RSWARM_STABILITY_PERIOD", period);
        }
        command
    }

    pub fn start(&mut self) {
        self.start_with(|command| command);
    }

    /// Starts the daemon with further arguments or variables.
    pub fn start_with(&mut self, adjust: impl FnOnce(&mut Command) -> &mut Command) {
        let directory = self.sandbox.path(&self.name);
        fs::create_dir_all(&directory).expect("a directory");
        let log = File::options().create(true).append(true).open(directory.join("log")).expect("a log");
        let mut command = self.daemon_command();
        adjust(&mut command).stdout(log.try_clone().expect("a file")).stderr(log);
        let child =
            self.sandbox.netns.run(|| command.spawn()).expect("the namespace").expect("the binary runs");
        self.child = Some(child);
        self.wait_for_daemon();
    }

    /// Waits until the daemon serves its socket. `version` alone would also succeed without a daemon.
    pub fn wait_for_daemon(&mut self) {
        self.until("its daemon responds", |node| {
            node.socket_exists()
                && std::os::unix::net::UnixStream::connect(node.socket()).is_ok()
                && node.rswarm(&["version"]).code == 0
        });
    }

    pub fn socket_exists(&self) -> bool {
        fs::metadata(self.socket()).is_ok_and(|metadata| metadata.file_type().is_socket())
    }

    /// Stops the daemon as systemd would.
    pub fn stop(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        let pid = Pid::from_raw(child.id().try_into().expect("a process id"));
        kill(pid, Signal::SIGTERM).expect("the process is running");
        assert!(child.wait().expect("the child process exists").success(), "{}", self.log());
    }

    /// Sends a signal to the daemon.
    pub fn signal(&self, signal: Signal) {
        let id = self.child.as_ref().expect("a daemon").id();
        kill(Pid::from_raw(id.try_into().expect("a process id")), signal).expect("the process is running");
    }

    /// Runs the command against this node.
    pub fn rswarm(&self, args: &[&str]) -> CommandOutput {
        self.rswarm_with(args, &[])
    }

    /// Runs the command against this node, with further environment variables.
    pub fn rswarm_with(&self, args: &[&str], variables: &[(&str, &str)]) -> CommandOutput {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rswarm"));
        command
            .envs(variables.iter().copied())
            .args(args)
            .env("RSWARM_SOCKET", self.socket())
            .stdin(Stdio::null());
        for name in ["RSWARM_STATE_DIR", "RSWARM_RUN_DIR", "RSWARM_TOKEN", "RUST_LOG"] {
            command.env_remove(name);
        }
        let output =
            self.sandbox.netns.run(|| command.output()).expect("the namespace").expect("the binary runs");
        CommandOutput {
            argv: args.iter().map(|&arg| arg.to_owned()).collect(),
            code: output.status.code().unwrap_or(-1),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Runs `action` with a gRPC client of the node's daemon.
    pub fn call<T: Send>(&self, action: impl AsyncFnOnce(rswarm_client::Client) -> T + Send) -> T {
        let socket = self.socket();
        self.sandbox.inside(async |_| {
            action(rswarm_client::connect(&socket, None).await.expect("the daemon responds")).await
        })
    }

    /// Starts the web UI for this node's cluster.
    pub fn ui(&self) -> Ui {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rswarm"));
        command.args(["ui", "--no-open", "--socket"]).arg(self.socket());
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let process =
            self.sandbox.netns.run(|| command.spawn()).expect("the namespace").expect("the binary runs");
        let mut ui = Ui { process, address: String::new() };
        let output = ui.process.stdout.as_mut().expect("stdout is piped");
        BufReader::new(output).read_line(&mut ui.address).expect("an address");
        ui.address.truncate(ui.address.trim_end().len());
        ui
    }

    pub fn state(&self) -> String {
        self.rswarm(&["status", "--format", "{{.State}}"]).success().trim().to_owned()
    }

    /// Asserts that nothing is left of an attempt to join or create a cluster.
    pub fn assert_untouched(&self, after: &str) {
        assert_eq!(self.state(), "inactive", "after {after}");
        for name in ["identity.json", "identity.tmp", "raft.seat", "raft.tmp"] {
            assert!(!self.state.join(name).exists(), "{name} is left after {after}");
        }
    }

    pub fn init(&self, ip: &str) -> CommandOutput {
        let addr = format!("{ip}:2377");
        self.rswarm(&["init", "--advertise-addr", &addr, "--listen-addr", &addr])
    }

    pub fn token(&self, role: &str) -> String {
        self.rswarm(&["join-token", "-q", role]).success().trim().to_owned()
    }

    pub fn join(&self, token: &str, manager: &str, ip: &str) -> CommandOutput {
        self.rswarm(&["join", "--token", token, "--listen-addr", &format!("{ip}:2377"), manager])
    }

    pub fn node_id(&self) -> String {
        self.rswarm(&["status", "--format", "{{.NodeID}}"]).success().trim().to_owned()
    }

    #[track_caller]
    pub fn until(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !condition(self) {
            assert!(
                Instant::now() < deadline,
                "{}: timed out waiting until {what}\n{}",
                self.name,
                self.log()
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Node<'_> {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill().and_then(|()| child.wait());
        }
        let log = self.log();
        if !std::thread::panicking() {
            assert!(!log.contains("panicked"), "{}: {log}", self.name);
        } else {
            eprintln!("--- log of {}\n{log}", self.name);
        }
    }
}

/// A running `rswarm ui`.
pub struct Ui {
    process: Child,
    /// The URL that it prints, with the one-time login token.
    pub address: String,
}

impl Drop for Ui {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// A cluster in a sandbox: first the managers, then the workers.
pub fn cluster(sandbox: &Sandbox, managers: usize, workers: usize) -> Vec<Node<'_>> {
    let nodes: Vec<Node<'_>> =
        (1..=managers + workers).map(|number| sandbox.daemon(&format!("n{number}"))).collect();
    nodes[0].init("127.0.0.1").success();
    for (at, node) in nodes.iter().enumerate().skip(1) {
        let role = if at < managers { "manager" } else { "worker" };
        node.join(&nodes[0].token(role), "127.0.0.1:2377", &format!("127.0.0.{}", at + 1)).success();
    }
    let count = nodes.len();
    nodes[0].until("all are ready", |node| {
        let listed = node.rswarm(&["node", "ls", "--format", "{{.Status}}"]).out;
        listed.lines().filter(|line| *line == "Ready").count() == count
    });
    nodes
}

/// The output and the exit code of a command.
pub struct CommandOutput {
    pub argv: Vec<String>,
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl CommandOutput {
    /// The standard output of a command, which must have succeeded.
    #[track_caller]
    pub fn success(self) -> String {
        assert_eq!(self.code, 0, "{self}");
        self.out
    }

    /// Asserts that the command failed with this exit code, and with a message that contains all of these
    /// texts.
    #[track_caller]
    pub fn rejected(&self, code: i32, expected: &[&str]) {
        assert_eq!(self.code, code, "{self}");
        for part in expected {
            assert!(self.err.contains(part), "`{part}` is missing from {self}");
        }
        let errors = self.err.lines().filter(|line| line.to_lowercase().starts_with("error")).count();
        assert_eq!(errors, 1, "expected one error from {self}");
    }
}

impl std::fmt::Display for CommandOutput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "rswarm {}: exit {}\n{}--- stderr\n{}", self.argv.join(" "), self.code, self.out, self.err)
    }
}
