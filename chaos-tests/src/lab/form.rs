//! Forms a cluster in a lab with the same commands as a user, and runs the demo service.

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    os::unix::net::UnixStream,
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};

use super::{
    Backend, Lab, OPERATION_TIMEOUT, Options, Progress, Ran,
    machine::SOCKET,
    orders::{order, tail},
    running, vm,
};

/// The port of the control plane, on every node.
pub(super) const CONTROL_PORT: u16 = 2377;

/// The published port of the demo service, on every node.
pub const DEMO_PORT: u16 = 8080;

/// The number of workers that join at a time.
const JOIN_CONCURRENCY: usize = 8;

/// The timeout for one command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout from creating the demo service to its first response.
const DEMO_TIMEOUT: Duration = Duration::from_secs(120);

impl Lab {
    /// Waits for the daemons, and makes one cluster of the nodes.
    pub(super) fn form(&self, progress: Progress<'_>, interrupted: &AtomicBool) -> Result<()> {
        let nodes = self.record()?.nodes;
        let first = nodes.first().context("a lab has a node")?;
        for node in &nodes {
            self.await_daemon(&node.name, interrupted)?;
        }
        let started_at = Instant::now();
        let address = self.node(&first.name).address()?;
        self.run(&first.name, &["init", "--advertise-addr", &address.to_string()])?;
        progress(&first.name, &format!("{address} manager, cluster created in {}", seconds(started_at)));

        // Managers join one after the other, because each changes the set of voters. Workers do not affect
        // each other.
        let (managers, workers): (Vec<_>, Vec<_>) = nodes[1..].iter().partition(|node| node.manager);
        for (role, at_once, nodes) in [("manager", 1, managers), ("worker", JOIN_CONCURRENCY, workers)] {
            if nodes.is_empty() {
                continue;
            }
            let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
            self.join(&names, role, at_once, progress, interrupted)?;
        }
        Ok(())
    }

    /// Lets nodes join as workers, all at the same time.
    pub fn join_at_once(&self, names: &[&str]) -> Result<()> {
        self.join(names, "worker", names.len().max(1), &mut |_, _| (), &AtomicBool::new(false))
    }

    /// Lets nodes join the cluster of the first node.
    pub(super) fn join(
        &self,
        names: &[&str],
        role: &str,
        at_once: usize,
        progress: Progress<'_>,
        interrupted: &AtomicBool,
    ) -> Result<()> {
        let first = self.record()?.nodes.first().context("a lab has a node")?.name.clone();
        let meeting_point = format!("{}:{CONTROL_PORT}", self.node(&first).address()?);
        let token = self.run(&first, &["join-token", role, "-q"])?;
        for some in names.chunks(at_once) {
            ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
            let (report, output) = mpsc::channel();
            thread::scope(|scope| {
                for name in some {
                    let (report, token, meeting_point) = (report.clone(), token.trim(), &meeting_point);
                    scope.spawn(move || {
                        let started_at = Instant::now();
                        let joined = self.run(name, &["join", "--token", token, meeting_point]);
                        // The receiver is gone only when another node has failed.
                        let _ = report.send((*name, joined.map(|_| seconds(started_at))));
                    });
                }
                drop(report);
                let mut all = Ok(());
                for (name, joined) in output {
                    match joined.and_then(|took| Ok((self.node(name).address()?, took))) {
                        Ok((own, took)) => progress(name, &format!("{own} {role}, joined in {took}")),
                        Err(error) => all = Err(error),
                    }
                }
                all
            })?;
        }
        Ok(())
    }

    /// Labels the nodes: with the zones in turn, and with the labels of the options.
    pub(super) fn label(&self, options: &Options) -> Result<()> {
        for (number, node) in self.names()?.into_iter().enumerate() {
            let mut labels = Vec::new();
            if options.zones > 1 {
                labels.push(format!("zone=z{}", number % usize::from(options.zones) + 1));
            }
            labels
                .extend(options.labels.iter().filter(|(of, _)| *of == node).map(|(_, label)| label.clone()));
            if labels.is_empty() {
                continue;
            }
            let mut words = vec!["node", "update"];
            labels.iter().for_each(|label| words.extend(["--label-add", label]));
            words.push(&node);
            self.run("n1", &words)?;
        }
        Ok(())
    }

    /// Runs the built-in demo service, one replica per node, and waits until it responds to the host. Returns its
    /// address.
    pub fn demo(&self, progress: Progress<'_>, interrupted: &AtomicBool) -> Result<String> {
        let nodes = self.record()?.nodes;
        let first = nodes.first().context("a lab has a node")?;
        let started_at = Instant::now();
        progress("web", "creating, one replica per node");
        let (replicas, publish) =
            (format!("--replicas={}", nodes.len()), format!("--publish={DEMO_PORT}:80"));
        let words = ["service", "create", "--name=web", &replicas, &publish, "rswarm/demo"];
        let created = self.node(&first.name).rswarm_within(&words, DEMO_TIMEOUT).and_then(Ran::ok);
        created.with_context(|| self.log_tail(&first.name))?;
        let address = self.node(&first.name).address()?;
        let url = format!("http://{address}:{DEMO_PORT}");
        let mut reason = String::new();
        while started_at.elapsed() < DEMO_TIMEOUT {
            ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
            match get(address, DEMO_PORT) {
                Ok(()) => {
                    progress("web", &format!("serving at {url} after {}", seconds(started_at)));
                    return Ok(url);
                }
                Err(error) => reason = format!("{error:#}"),
            }
            thread::sleep(Duration::from_millis(20));
        }
        bail!("{url} did not respond within {DEMO_TIMEOUT:?}: {reason}")
    }

    fn run(&self, node: &str, words: &[&str]) -> Result<String> {
        let ran = match self.backend()?.is_debian() {
            // `init` and `join` install and start the daemon, so they have to run in the node.
            true => self.node(node).rswarm_within(words, vm::debian::TIMEOUT),
            false => self.node(node).call(words, COMMAND_TIMEOUT),
        };
        ran.and_then(Ran::ok).with_context(|| self.log_tail(node))
    }

    pub(super) fn await_daemon(&self, name: &str, interrupted: &AtomicBool) -> Result<()> {
        if self.backend()?.is_debian() {
            // Its daemon does not run before `init` or `join`.
            return Ok(());
        }
        let init = running(self.record()?.node(name)?)?;
        let socket = format!("/proc/{}/root{SOCKET}", init.pid);
        let is_vm = self.record()?.backend.is_vm();
        // A VM's socket exists before its daemon listens.
        let listens = || match is_vm {
            true => order(init, "listens").is_ok_and(|output| output == "yes"),
            false => UnixStream::connect(&socket).is_ok(),
        };
        let timeout = if is_vm { vm::DAEMON_TIMEOUT } else { OPERATION_TIMEOUT };
        let end = Instant::now() + timeout;
        while !listens() {
            let state = order(init, "status")?;
            ensure!(state.starts_with("running"), "the daemon of {name} {state}. {}", self.log_tail(name));
            if Instant::now() > end {
                bail!(
                    "the daemon of {name} did not start listening within {timeout:?}. {}",
                    self.log_tail(name)
                );
            }
            ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
            thread::sleep(Duration::from_millis(if is_vm { 50 } else { 2 }));
        }
        Ok(())
    }

    /// The end of a daemon's log, for an error: the log itself is removed with the lab.
    fn log_tail(&self, node: &str) -> String {
        let log = match self.backend().is_ok_and(Backend::is_debian) {
            true => self.node(node).journal(15).unwrap_or_else(|error| format!("{error:#}")),
            false => tail(&self.node(node).log(), 15),
        };
        if log.is_empty() {
            format!("{node}'s log is empty")
        } else {
            format!("last lines of {node}'s log:\n{log}")
        }
    }
}

/// Succeeds if an HTTP server answers `200` to `GET /`.
fn get(address: Ipv4Addr, port: u16) -> Result<()> {
    let bound = Duration::from_secs(2);
    let mut stream = TcpStream::connect_timeout(&SocketAddr::from((address, port)), bound)?;
    stream.set_read_timeout(Some(bound))?;
    stream.set_write_timeout(Some(bound))?;
    write!(stream, "GET / HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut head = [0; 12];
    stream.read_exact(&mut head).context("connected, but received no response")?;
    let head = String::from_utf8_lossy(&head);
    ensure!(head.ends_with(" 200"), "unexpected response: {head}");
    Ok(())
}

fn seconds(since: Instant) -> String {
    format!("{:.1}s", since.elapsed().as_secs_f32())
}
