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
    Backend, CommandOutput, Lab, OPERATION_TIMEOUT, Options, Progress,
    control::{send_command, tail},
    machine::SOCKET,
    running_init, vm,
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
    /// Joins the nodes into one cluster.
    pub(super) fn form_cluster(&self, progress: Progress<'_>, interrupted: &AtomicBool) -> Result<()> {
        let nodes = self.record()?.nodes;
        let first = nodes.first().context("the lab has no nodes")?;
        let started_at = Instant::now();
        let address = self.node(&first.name).address()?;
        self.run(&first.name, &["init", "--advertise-addr", &address.to_string()])?;
        progress(
            &first.name,
            &format!("{address} manager, cluster created in {}", format_elapsed(started_at)),
        );

        // Managers join one after the other, because each changes the set of voters. Workers do not affect
        // each other.
        let (managers, workers): (Vec<_>, Vec<_>) = nodes[1..].iter().partition(|node| node.manager);
        for (role, concurrency, nodes) in [("manager", 1, managers), ("worker", JOIN_CONCURRENCY, workers)] {
            if nodes.is_empty() {
                continue;
            }
            let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
            self.join(&names, role, concurrency, progress, interrupted)?;
        }
        Ok(())
    }

    /// Joins nodes as workers, all concurrently.
    pub fn join_at_once(&self, names: &[&str]) -> Result<()> {
        self.join(names, "worker", names.len().max(1), &mut |_, _| (), &AtomicBool::new(false))
    }

    /// Joins nodes to the cluster of the first node.
    pub(super) fn join(
        &self,
        names: &[&str],
        role: &str,
        concurrency: usize,
        progress: Progress<'_>,
        interrupted: &AtomicBool,
    ) -> Result<()> {
        let first = self.record()?.nodes.first().context("the lab has no nodes")?.name.clone();
        let manager_address = format!("{}:{CONTROL_PORT}", self.node(&first).address()?);
        let token = self.run(&first, &["join-token", role, "-q"])?;
        for batch in names.chunks(concurrency) {
            ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
            let (sender, receiver) = mpsc::channel();
            thread::scope(|scope| {
                for name in batch {
                    let sender = sender.clone();
                    let token = token.trim();
                    let manager_address = &manager_address;
                    scope.spawn(move || {
                        let started_at = Instant::now();
                        let joined = self.run(name, &["join", "--token", token, manager_address]);
                        // The receiver is gone only when another node has failed.
                        let _ = sender.send((*name, joined.map(|_| format_elapsed(started_at))));
                    });
                }
                drop(sender);
                let mut result = Ok(());
                for (name, joined) in receiver {
                    match joined.and_then(|elapsed| Ok((self.node(name).address()?, elapsed))) {
                        Ok((address, elapsed)) => {
                            progress(name, &format!("{address} {role}, joined in {elapsed}"))
                        }
                        Err(error) => result = Err(error),
                    }
                }
                result
            })?;
        }
        Ok(())
    }

    /// Assigns zone labels round-robin, and adds the labels from the options.
    pub(super) fn label_nodes(&self, options: &Options) -> Result<()> {
        for (number, node) in self.names()?.into_iter().enumerate() {
            let mut labels = Vec::new();
            if options.zones > 1 {
                labels.push(format!("zone=z{}", number % usize::from(options.zones) + 1));
            }
            labels.extend(
                options.labels.iter().filter(|(target, _)| *target == node).map(|(_, label)| label.clone()),
            );
            if labels.is_empty() {
                continue;
            }
            let mut args = vec!["node", "update"];
            labels.iter().for_each(|label| args.extend(["--label-add", label]));
            args.push(&node);
            self.run("n1", &args)?;
        }
        Ok(())
    }

    /// Runs the built-in demo service, one replica per node, and waits until it responds to the host. Returns its
    /// address.
    pub fn demo(&self, progress: Progress<'_>, interrupted: &AtomicBool) -> Result<String> {
        let nodes = self.record()?.nodes;
        let first = nodes.first().context("the lab has no nodes")?;
        let started_at = Instant::now();
        progress("web", "creating, one replica per node");
        let replicas = format!("--replicas={}", nodes.len());
        let publish = format!("--publish={DEMO_PORT}:80");
        let args = ["service", "create", "--name=web", &replicas, &publish, "rswarm/demo"];
        let created = self.node(&first.name).rswarm_within(&args, DEMO_TIMEOUT).and_then(CommandOutput::ok);
        created.with_context(|| self.log_tail(&first.name))?;
        let address = self.node(&first.name).address()?;
        let url = format!("http://{address}:{DEMO_PORT}");
        let mut reason = String::new();
        while started_at.elapsed() < DEMO_TIMEOUT {
            ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
            match check_http(address, DEMO_PORT) {
                Ok(()) => {
                    progress("web", &format!("serving at {url} after {}", format_elapsed(started_at)));
                    return Ok(url);
                }
                Err(error) => reason = format!("{error:#}"),
            }
            thread::sleep(Duration::from_millis(20));
        }
        bail!("{url} did not respond within {DEMO_TIMEOUT:?}: {reason}")
    }

    fn run(&self, node: &str, args: &[&str]) -> Result<String> {
        let result = if self.backend()?.is_debian() {
            // `init` and `join` install and start the daemon, so they have to run in the node.
            self.node(node).rswarm_within(args, vm::debian::TIMEOUT)
        } else {
            self.node(node).call(args, COMMAND_TIMEOUT)
        };
        result.and_then(CommandOutput::ok).with_context(|| self.log_tail(node))
    }

    pub(super) fn await_daemon(&self, name: &str, interrupted: &AtomicBool) -> Result<()> {
        if self.backend()?.is_debian() {
            // Its daemon does not run before `init` or `join`.
            return Ok(());
        }
        let init = running_init(self.record()?.node(name)?)?;
        let socket = format!("/proc/{}/root{SOCKET}", init.pid);
        let is_vm = self.record()?.backend.is_vm();
        // A VM's socket exists before its daemon listens.
        let is_listening = || {
            if is_vm {
                send_command(init, "listens").is_ok_and(|response| response == "yes")
            } else {
                UnixStream::connect(&socket).is_ok()
            }
        };
        let timeout = if is_vm { vm::DAEMON_TIMEOUT } else { OPERATION_TIMEOUT };
        let deadline = Instant::now() + timeout;
        while !is_listening() {
            let state = send_command(init, "status")?;
            ensure!(state.starts_with("running"), "the daemon of {name} {state}. {}", self.log_tail(name));
            if Instant::now() > deadline {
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
        let log = if self.backend().is_ok_and(Backend::is_debian) {
            self.node(node).journal(15).unwrap_or_else(|error| format!("{error:#}"))
        } else {
            tail(&self.node(node).log(), 15)
        };
        if log.is_empty() {
            format!("{node}'s log is empty")
        } else {
            format!("last lines of {node}'s log:\n{log}")
        }
    }
}

/// Succeeds if an HTTP server responds with `200` to `GET /`.
fn check_http(address: Ipv4Addr, port: u16) -> Result<()> {
    let timeout = Duration::from_secs(2);
    let mut stream = TcpStream::connect_timeout(&SocketAddr::from((address, port)), timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    write!(stream, "GET / HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut status_line = [0; 12];
    stream.read_exact(&mut status_line).context("connected, but received no response")?;
    let status_line = String::from_utf8_lossy(&status_line);
    ensure!(status_line.ends_with(" 200"), "unexpected response: {status_line}");
    Ok(())
}

fn format_elapsed(since: Instant) -> String {
    format!("{:.1}s", since.elapsed().as_secs_f32())
}
