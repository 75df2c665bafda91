//! A cluster of real daemons for test scenarios, with helpers to run commands, wait for conditions and probe services.

use std::{
    collections::BTreeSet,
    fmt::Write as _,
    fs,
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    sync::{Mutex, OnceLock, PoisonError},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, bail, ensure};
pub use rswarm_chaos::drill::Task;
use rswarm_chaos::lab::{CommandOutput, Lab, Options, require_root};
use rswarm_netoverlay::device::netns::Netns;
use serde_json::Value;

/// Allows one cluster at a time under `cargo test`, so that scenarios do not compete for the machine. nextest gives each
/// test a process, and has the test group `labs` for this.
static CLUSTER_LOCK: Mutex<()> = Mutex::new(());

/// The number of lines of a daemon's log that a failed scenario prints.
const LOG_LINES: usize = 40;

/// Timeouts are multiplied by this factor to allow for a busy machine.
const TIMEOUT_FACTOR: u64 = 3;

const SHORT_STABILITY_PERIOD: Duration = Duration::from_millis(100);

/// How long a write that is not retried may take, including the start of two unoptimized processes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3 * TIMEOUT_FACTOR);

/// The shortest and the longest pause between checks of a condition.
const POLL_INTERVAL_RANGE: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(100)];

/// Runs a scenario on a new cluster of `nodes` nodes, of which the first `managers` are managers. If it fails, the tail
/// of each daemon's log is printed. Rollouts succeed as soon as their tasks run.
pub fn scenario(name: &str, nodes: u8, managers: u8, test: impl FnOnce(&Cluster) -> Result<()>) {
    let shorten = |options: &mut Options| options.stability_period = Some(SHORT_STABILITY_PERIOD);
    run_scenario(name, nodes, managers, shorten, once_ready(test));
}

/// As [`scenario`], for tests of faults, and those in which a rollout has to notice a failing task or take a while.
pub fn scenario_with_default_periods(
    name: &str,
    nodes: u8,
    managers: u8,
    test: impl FnOnce(&Cluster) -> Result<()>,
) {
    run_scenario(name, nodes, managers, |_| {}, once_ready(test));
}

fn once_ready(test: impl FnOnce(&Cluster) -> Result<()>) -> impl FnOnce(&Cluster) -> Result<()> {
    |cluster| {
        for node in cluster.lab.names()? {
            eventually(&format!("{node} is ready"), 20, || {
                let reachable = cluster.node_column("n1", &node, "ManagerStatus")?;
                Ok(cluster.node_column("n1", &node, "Status")? == "Ready" && reachable != "Unreachable")
            })?;
        }
        test(cluster)
    }
}

/// As [`scenario`], on bare machines: `rswarm` is on their path, and nothing runs. No cluster is formed, and the
/// machines' own daemons write their logs.
pub fn bare_machines(name: &str, nodes: u8, test: impl FnOnce(&Cluster) -> Result<()>) {
    let idle = ["sleep", "1000000"].map(String::from).to_vec();
    run_scenario(name, nodes, 1, |options| options.daemon_command = Some(idle), test);
}

/// As [`scenario`], on nodes whose daemons run but have not formed a cluster.
pub fn unjoined_nodes(name: &str, nodes: u8, test: impl FnOnce(&Cluster) -> Result<()>) {
    run_scenario(name, nodes, 1, |options| options.forms_cluster = false, test);
}

fn run_scenario(
    name: &str,
    nodes: u8,
    managers: u8,
    configure: impl FnOnce(&mut Options),
    test: impl FnOnce(&Cluster) -> Result<()>,
) {
    if let Err(why) = require_root() {
        rswarm_testing::skip!("{why:#}");
        return;
    }
    // The scenario that poisoned the lock has already reported its failure.
    let _guard = CLUSTER_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let base = Path::new(env!("CARGO_TARGET_TMPDIR")).join("labs");
    let mut options =
        Options { name: name.to_string(), nodes, managers, base: base.clone(), ..Options::new(binary()) };
    configure(&mut options);
    Lab::down(&base, name).expect("cannot remove the lab of an earlier run");
    let started_at = Instant::now();
    let lab = Lab::up(&options).unwrap_or_else(|error| panic!("cannot start the cluster: {error:#}"));
    eprintln!("{name}: started {nodes} nodes in {:.1?}", started_at.elapsed());
    let cluster = Cluster { lab };
    if let Err(error) = test(&cluster) {
        panic!("{name}: {error:#}");
    }
    eprintln!("{name}: passed in {:.1?}", started_at.elapsed());
}

/// The `rswarm` binary in the Cargo profile of these tests, which Cargo first brings up to date.
pub fn binary() -> PathBuf {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| build().unwrap_or_else(|error| panic!("no rswarm to test: {error:#}"))).clone()
}

fn build() -> Result<PathBuf> {
    let test_binary = std::env::current_exe().context("cannot find this test")?;
    let directory =
        test_binary.parent().and_then(Path::parent).context("the test is not in target/PROFILE/deps")?;
    let binary = directory.join("rswarm");
    // `.ci/test` has just built it.
    if std::env::var_os("RSWARM_IS_BUILT").is_some() {
        return Ok(binary);
    }
    let profile = match directory.file_name().and_then(|name| name.to_str()) {
        Some("debug") | None => "dev",
        Some(profile) => profile,
    };
    eprintln!("building {}", binary.display());
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| env!("CARGO").into());
    let mut build = Command::new(cargo);
    // The whole workspace, as `cargo test` does: a package alone gets other features of its dependencies.
    build.args(["build", "--locked", "--workspace", "--bin", "rswarm", "--profile", profile]);
    build.args(["--features", "tokio/test-util,rswarm-raft/sim"]);
    build.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    // The variables that cargo sets for a test would cause dependencies that read them to be built again.
    for (name, _) in std::env::vars_os() {
        let is_set_by_cargo = name.to_str().is_some_and(|name| {
            ["CARGO_MANIFEST_", "CARGO_PKG_"].iter().any(|prefix| name.starts_with(prefix))
        });
        if is_set_by_cargo {
            build.env_remove(name);
        }
    }
    let built = build.status().context("cannot run cargo")?;
    ensure!(built.success(), "cargo cannot build rswarm");
    ensure!(binary.exists(), "cargo built rswarm, but not as {}", binary.display());
    Ok(binary)
}

pub struct Cluster {
    pub lab: Lab,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        for node in self.lab.names().unwrap_or_default() {
            let bare = self.state(&node).join("daemon.log");
            let path = if bare.exists() { bare } else { self.lab.node(&node).log() };
            let log = fs::read(path).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let lines: Vec<&str> = log.lines().collect();
            let tail = &lines[lines.len().saturating_sub(LOG_LINES)..];
            eprintln!("--- the end of {node}'s log ---\n{}", tail.join("\n"));
        }
    }
}

impl Cluster {
    pub fn state(&self, node: &str) -> PathBuf {
        self.lab.directory().join(node).join("state")
    }

    pub fn rswarm(&self, node: &str, args: &[&str]) -> Result<CommandOutput> {
        self.lab.node(node).rswarm(args)
    }

    /// Runs `rswarm` on a node, where it must succeed, and returns what it printed.
    pub fn ok(&self, node: &str, args: &[&str]) -> Result<String> {
        self.rswarm(node, args)?.ok()
    }

    /// Creates a service without tasks.
    pub fn write(&self, node: &str, name: &str) -> Result<()> {
        self.write_within(node, name, WRITE_TIMEOUT)
    }

    /// As [`Self::write`], as a client that gives up after a second in order to try again. Use a new name for each
    /// attempt, because one that timed out may still be applied.
    pub fn attempt_write(&self, node: &str, name: &str) -> Result<()> {
        self.write_within(node, name, Duration::from_secs(1))
    }

    fn write_within(&self, node: &str, name: &str, timeout: Duration) -> Result<()> {
        let args = ["service", "create", "--detach", "--name", name, "--replicas", "0", "rswarm/demo"];
        self.lab.node(node).rswarm_within(&args, timeout)?.ok().map(drop)
    }

    /// Runs `rswarm` on a node, where it must fail, and returns its error.
    pub fn rejected(&self, node: &str, args: &[&str]) -> Result<String> {
        let result = self.rswarm(node, args)?;
        ensure!(result.code != 0, "{} should have failed; it printed: {}", result.command, result.stdout);
        ensure!(
            result.stderr.contains("rror"),
            "{} failed without an error: {}",
            result.command,
            result.stderr
        );
        Ok(result.stderr)
    }

    /// As [`Self::rejected`], with an error that contains `why`.
    pub fn rejects(&self, node: &str, args: &[&str], why: &str) -> Result<()> {
        let output = self.rejected(node, args)?;
        ensure!(output.contains(why), "{args:?} should be rejected because of \"{why}\": {output}");
        Ok(())
    }

    /// Creates a service of the demo image on a node, and waits until it runs.
    pub fn create(&self, node: &str, name: &str, options: &[&str]) -> Result<()> {
        let args = [&["service", "create", "--name", name], options, &["rswarm/demo"]].concat();
        self.ok(node, &args).map(drop)
    }

    /// The tasks of a service, newest first in each slot.
    pub fn tasks(&self, node: &str, service: &str) -> Result<Vec<Task>> {
        let printed = self.ok(node, &["service", "ps", service, "--no-trunc", "--format", "json"])?;
        let mut tasks: Vec<Task> = json_lines(&printed)?;
        for task in &mut tasks {
            task.name = task.name.trim_start_matches(" \\_ ").to_string();
        }
        Ok(tasks)
    }

    pub fn running(&self, node: &str, service: &str) -> Result<Vec<Task>> {
        Ok(self.tasks(node, service)?.into_iter().filter(Task::runs).collect())
    }

    /// Waits until exactly `count` tasks of a service run and no others are desired.
    pub fn wait_for_replicas(
        &self,
        node: &str,
        service: &str,
        count: usize,
        seconds: u64,
    ) -> Result<Vec<Task>> {
        let mut found = Vec::new();
        eventually(&format!("{service} has {count} running tasks"), seconds, || {
            let tasks = self.tasks(node, service)?;
            found = tasks.iter().filter(|task| task.runs()).cloned().collect();
            let wanted = tasks.iter().filter(|task| task.is_wanted()).count();
            ensure!(found.len() == count && wanted == count, "{}", describe_tasks(&tasks));
            Ok(true)
        })?;
        Ok(found)
    }

    pub fn services(&self, node: &str) -> Result<Vec<String>> {
        let printed = self.ok(node, &["service", "ls", "--format", "{{.Name}}"])?;
        Ok(printed.lines().map(String::from).collect())
    }

    /// One column of `node ls` for a node, such as `Status`.
    pub fn node_column(&self, from: &str, node: &str, column: &str) -> Result<String> {
        let format = format!("{{{{.Hostname}}}} {{{{.{column}}}}}");
        let printed = self.ok(from, &["node", "ls", "--format", &format])?;
        let found = printed.lines().find_map(|line| line.strip_prefix(&format!("{node} ")));
        let found = found.or_else(|| printed.lines().any(|line| line.trim() == node).then_some(""));
        Ok(found.with_context(|| format!("{from} knows no node {node}: {printed}"))?.trim().to_string())
    }

    /// The leader, as a node sees it.
    pub fn leader(&self, from: &str) -> Result<String> {
        let printed =
            self.ok(from, &["node", "ls", "--format", "{{.ManagerStatus}} {{.Status}} {{.Hostname}}"])?;
        let found = printed.lines().find_map(|line| line.strip_prefix("Leader Ready "));
        Ok(found.with_context(|| format!("{from} knows no leader: {printed}"))?.to_string())
    }

    /// The output of `inspect` for one object.
    pub fn inspect(&self, node: &str, kind: &str, name: &str) -> Result<Value> {
        let printed = self.ok(node, &[kind, "inspect", name])?;
        let mut all: Vec<Value> = serde_json::from_str(&printed).context("inspect prints JSON")?;
        ensure!(all.len() == 1, "expected one object: {printed}");
        Ok(all.remove(0))
    }

    pub fn address(&self, node: &str) -> Result<Ipv4Addr> {
        self.lab.node(node).address()
    }

    /// Waits until a port responds on each of these nodes.
    pub fn wait_for_port(&self, nodes: &[&str], port: u16, seconds: u64) -> Result<()> {
        for node in nodes {
            let address = self.address(node)?;
            eventually(&format!("{node} responds on port {port}"), seconds, || {
                get(address, port, "/").map(|_| true)
            })?;
        }
        Ok(())
    }
}

/// The daemons of a machine, and all other processes that use its state.
pub fn daemons(cluster: &Cluster, node: &str) -> Result<Vec<i32>> {
    let state = cluster.state(node);
    let state = state.to_str().context("the path is not UTF-8")?;
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")?.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let line = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        if String::from_utf8_lossy(&line).split('\0').any(|word| word.starts_with(state)) {
            found.push(pid);
        }
    }
    Ok(found)
}

/// Stops the daemon of a machine, as an upgrade does.
pub fn stop_daemon(cluster: &Cluster, node: &str) -> Result<()> {
    let is_daemon = |pid: i32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split(|byte| *byte == 0).nth(1) == Some(b"daemon")
    };
    let running: Vec<i32> = daemons(cluster, node)?.into_iter().filter(|pid| is_daemon(*pid)).collect();
    ensure!(running.len() == 1, "{node} has one daemon, not {running:?}");
    let pid = nix::unistd::Pid::from_raw(running[0]);
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).context("cannot stop a daemon")?;
    eventually(&format!("the daemon of {node} has exited"), 20, || Ok(!is_daemon(running[0]))).map(drop)
}

/// Parses the output of `--format json`: one object a line.
pub fn json_lines<T: serde::de::DeserializeOwned>(printed: &str) -> Result<Vec<T>> {
    let lines = printed.lines().filter(|line| !line.trim().is_empty());
    lines.map(|line| serde_json::from_str(line).with_context(|| format!("not JSON: {line}"))).collect()
}

/// A short description of tasks, for messages.
pub fn describe_tasks(tasks: &[Task]) -> String {
    let mut text = String::new();
    for task in tasks {
        let Task { name, node, desired_state, current_state, error, .. } = task;
        let _ = write!(text, "{name} on {node}: {desired_state}/{current_state} {error}; ");
    }
    if text.is_empty() { "no tasks".to_string() } else { text }
}

/// Waits until a condition holds, and returns how long that took. `seconds` is the timeout on an idle machine, and
/// is scaled up to allow for a busy one. On timeout, the error includes the last failure.
pub fn eventually(what: &str, seconds: u64, mut condition: impl FnMut() -> Result<bool>) -> Result<Duration> {
    let started_at = Instant::now();
    let timeout = Duration::from_secs(seconds * TIMEOUT_FACTOR);
    loop {
        let check_started = Instant::now();
        let why = match condition() {
            Ok(true) => return Ok(started_at.elapsed()),
            Ok(false) => anyhow!("the condition is false"),
            Err(error) => error,
        };
        if started_at.elapsed() > timeout {
            return Err(why.context(format!("timed out after {} s waiting until {what}", timeout.as_secs())));
        }
        // Most checks run commands, which would otherwise take CPU time from the cluster.
        thread::sleep(check_started.elapsed().clamp(POLL_INTERVAL_RANGE[0], POLL_INTERVAL_RANGE[1]));
    }
}

/// `GET path` by plain HTTP: the body of a 200.
pub fn get(address: Ipv4Addr, port: u16, path: &str) -> Result<String> {
    get_within(address, port, path, Duration::from_secs(2))
}

/// As [`get`], with a time limit for each step.
pub fn get_within(address: Ipv4Addr, port: u16, path: &str, timeout: Duration) -> Result<String> {
    let url = format!("http://{address}:{port}{path}");
    let request = || -> Result<String> {
        let mut stream = TcpStream::connect_timeout(&SocketAddr::from((address, port)), timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.take(1 << 20).read_to_string(&mut response)?;
        let (head, body) = response.split_once("\r\n\r\n").context("incomplete response")?;
        ensure!(
            head.split(' ').nth(1) == Some("200"),
            "unexpected status: {}",
            head.lines().next().unwrap_or("")
        );
        Ok(body.to_string())
    };
    request().with_context(|| format!("no response from {url}"))
}

/// A field of the demo app's response.
pub fn demo_field(body: &str, name: &str) -> Result<String> {
    let found = body.lines().find_map(|line| line.strip_prefix(&format!("{name}: ")));
    Ok(found.with_context(|| format!("the demo does not report its {name}: {body}"))?.to_string())
}

/// The host PID and start time of a task's container.
pub fn container(task: &str) -> Result<(i32, u64)> {
    let wanted = format!("RSWARM_TASK={task}");
    for entry in fs::read_dir("/proc").context("cannot list processes")?.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else {
            continue;
        };
        let environment = fs::read(entry.path().join("environ")).unwrap_or_default();
        if environment.split(|byte| *byte == 0).any(|variable| variable == wanted.as_bytes()) {
            let stat = fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
            let started = stat.rsplit_once(") ").and_then(|(_, rest)| rest.split(' ').nth(19)?.parse().ok());
            return Ok((pid, started.with_context(|| format!("process {pid} has exited"))?));
        }
    }
    bail!("no process of task {task} runs on this machine")
}

/// The processes of tasks, with their start times.
pub fn processes_of(tasks: &[Task]) -> Result<BTreeSet<(i32, u64)>> {
    tasks.iter().map(|task| container(&task.id)).collect()
}

/// Whether a task is in a list, in whatever state.
pub fn includes(tasks: &[Task], task: &Task) -> bool {
    tasks.iter().any(|other| other.id == task.id)
}

/// Runs a function in the network namespace of a process.
pub fn in_netns<T: Send>(pid: i32, action: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    Netns::open(Path::new(&format!("/proc/{pid}/ns/net")))?.run(action)?
}

/// The IPv4 addresses of a name, from a container's own DNS server. Call it through [`in_netns`].
pub fn lookup(name: &str) -> Result<Vec<Ipv4Addr>> {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0")?;
    socket.set_read_timeout(Some(Duration::from_secs(2)))?;
    socket.connect("127.0.0.11:53").context("cannot reach the container's DNS server")?;
    let mut query = vec![0x5a, 0xa5, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        query.push(label.len() as u8);
        query.extend(label.as_bytes());
    }
    query.extend([0, 0, 1, 0, 1]);
    socket.send(&query)?;
    let mut response = [0; 1500];
    let length = socket.recv(&mut response).with_context(|| format!("no response for {name}"))?;
    let response = &response[..length];
    ensure!(length >= query.len() && response[..2] == query[..2], "mismatched DNS response");
    ensure!(response[3] & 15 == 0, "the lookup of {name} failed with RCODE {}", response[3] & 15);
    // An address follows type A, class IN, any time to live, and the length 4.
    let records = &response[query.len()..];
    let mut addresses: Vec<Ipv4Addr> = Vec::new();
    let mut at = 0;
    while let Some(record) = records.get(at..at + 12) {
        ensure!(record[0] >= 0xc0, "the name is not a compression pointer: {record:?}");
        let size = usize::from(u16::from_be_bytes([record[10], record[11]]));
        if record[2..6] == [0, 1, 0, 1]
            && let Some(&[a, b, c, d]) = records.get(at + 12..at + 12 + size)
        {
            addresses.push(Ipv4Addr::new(a, b, c, d));
        }
        at += 12 + size;
    }
    addresses.sort();
    Ok(addresses)
}
