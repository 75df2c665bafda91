//! The host port of a rootless lab: a socket that listens on the host, held by a process inside the lab's
//! network. It forwards connections to the same port on any reachable node.

use std::{
    ffi::OsString,
    fs, io,
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    os::{
        fd::{AsFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
    process::{ExitCode, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use rustix::process::Signal;

use super::holder;
use crate::lab::{
    OPERATION_TIMEOUT,
    control::spawn,
    form::DEMO_PORT,
    freeze::is_stopped,
    machine::{announce_ready, detach_from_caller, fork_and_report},
    process::{Process, find_by_arguments},
    record::Record,
};

/// `lab-port-forwarder BASE NAME`: forwards connections from its standard input, a listening socket, into the lab.
pub(in crate::lab) const FORWARDER_COMMAND: &str = "lab-port-forwarder";
/// The same command in a lab that 0.2.0 has started.
const RELEASED_FORWARDER_COMMAND: &str = "lab-door";

/// The maximum number of concurrent connections; further ones wait.
const CONNECTIONS_MAX: usize = 256;

/// Time for a node to accept a connection before another one is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// The number of ports after the first that are tried before any free one is taken.
const PORTS_TRIED: u16 = 20;

/// Opens a lab's host port unless it is already open, and returns the port number.
pub(super) fn ensure(base: &Path, name: &str) -> Result<u16> {
    let base = fs::canonicalize(base).with_context(|| format!("cannot resolve {}", base.display()))?;
    let port_file = base.join(name).join("door");
    let saved_port = fs::read_to_string(&port_file).ok().and_then(|text| text.trim().parse::<u16>().ok());
    if let Some(port) = saved_port
        && find(&base, name).is_some()
    {
        return Ok(port);
    }
    let listener = listen(saved_port.unwrap_or(DEMO_PORT))?;
    let port = listener.local_addr().context("cannot get the listening port")?.port();
    let log = base.join(name).join("door.log");
    let args = [base.as_os_str(), name.as_ref()];
    spawn(&super::own_program()?, FORWARDER_COMMAND, &args, Stdio::from(OwnedFd::from(listener)), &log)?;
    fs::write(&port_file, port.to_string())
        .with_context(|| format!("cannot write {}", port_file.display()))?;
    Ok(port)
}

/// Closes the host port. Does nothing if it is closed.
pub(super) fn close(base: &Path, name: &str) -> Result<()> {
    let Ok(base) = fs::canonicalize(base) else { return Ok(()) };
    if let Some(process) = find(&base, name) {
        process.signal(Signal::KILL).context("cannot stop the lab's port forwarder")?;
        if !process.wait(OPERATION_TIMEOUT).context("cannot wait for a process to exit")? {
            bail!("process {} did not exit after SIGKILL; check its state in /proc", process.pid);
        }
    }
    Ok(())
}

fn find(base: &Path, name: &str) -> Option<Process> {
    [FORWARDER_COMMAND, RELEASED_FORWARDER_COMMAND]
        .into_iter()
        .flat_map(|command| {
            find_by_arguments(&[command.as_bytes(), base.as_os_str().as_bytes(), name.as_bytes()])
        })
        .next()
}

/// Listens on the port, one of the next, or any.
fn listen(port: u16) -> Result<TcpListener> {
    let mut last_error = None;
    for port in (port..=port.saturating_add(PORTS_TRIED)).chain([0]) {
        match TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
            Ok(listener) => return Ok(listener),
            Err(error) => last_error = Some(error),
        }
    }
    Err(last_error.unwrap_or_else(|| io::ErrorKind::AddrInUse.into())).context("no free port on 127.0.0.1")
}

pub(in crate::lab) fn run(arguments: &[OsString]) -> Result<ExitCode> {
    let [base, name] = arguments else { bail!("usage: {FORWARDER_COMMAND} BASE NAME") };
    let (base, directory) = (Path::new(base), Path::new(base).join(name));
    detach_from_caller()?;
    let listener = io::stdin().as_fd().try_clone_to_owned().context("there is no socket to listen on")?;
    holder::existing(base)?.enter()?;
    if fork_and_report()? {
        announce_ready()?;
        serve(&TcpListener::from(listener), &directory);
    }
    Ok(ExitCode::SUCCESS)
}

/// Forwards connections forever.
fn serve(listener: &TcpListener, directory: &Path) -> ! {
    let open = Arc::new(AtomicUsize::new(0));
    loop {
        let Ok((client, _)) = listener.accept() else {
            // Most likely this process is out of descriptors: closing connections will free some.
            thread::sleep(Duration::from_millis(50));
            continue;
        };
        while open.load(Ordering::Relaxed) >= CONNECTIONS_MAX {
            thread::sleep(Duration::from_millis(5));
        }
        open.fetch_add(1, Ordering::Relaxed);
        let count = Arc::clone(&open);
        let directory = directory.to_path_buf();
        let spawned = thread::Builder::new().spawn(move || {
            if let Some(node) = connect_to_any_node(&directory) {
                relay(client, node);
            }
            count.fetch_sub(1, Ordering::Relaxed);
        });
        if spawned.is_err() {
            open.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// A connection to the first node that accepts one.
fn connect_to_any_node(directory: &Path) -> Option<TcpStream> {
    let record = Record::read(directory).ok()??;
    let subnet = record.subnet?;
    let running =
        record.nodes.iter().filter(|node| node.init.is_some_and(|init| init.is_alive() && !is_stopped(init)));
    running
        .map(|node| SocketAddr::from((subnet.node(node.number), DEMO_PORT)))
        .find_map(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).ok())
}

/// Copies both ways until both sides have closed.
fn relay(client: TcpStream, node: TcpStream) {
    let one_way = |from: &TcpStream, to: &TcpStream| {
        let mut reader = from;
        let mut writer = to;
        // A side that is reset closes the other.
        let _ = io::copy(&mut reader, &mut writer);
        let _ = to.shutdown(Shutdown::Write);
    };
    thread::scope(|scope| {
        scope.spawn(|| one_way(&client, &node));
        one_way(&node, &client);
        let _ = client.shutdown(Shutdown::Both);
    });
}
