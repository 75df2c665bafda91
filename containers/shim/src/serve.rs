//! The shim's poll loop after the container's start: it writes the log, reaps, serves requests, and exits with
//! the exit record on disk.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::mem;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::{Duration, Instant};

use rswarm_shim::protocol::{
    Exec, Exit, ExitReason, LEASE_OVER, LINE_MAX, Reply, Request, Running, SHUT_DOWN, boot_ms,
};
use rswarm_shim::record;

use crate::attach::{self, Attachment};
use crate::bundle::Bundle;
use crate::cgroup_queue::{CgroupQueue, Operation};
use crate::container;
use crate::execs::{Execs, Response};
use crate::log::{Log, Stream, unix_ns};
use crate::process::exit_code;
use crate::runtime::Runtime;
use crate::sys::{self, Child, Failure};
use crate::users::Users;

/// How long the shim reads output after the container has exited. A process outside the container may keep the
/// pipes open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a container with [`awaits_listener`](rswarm_shim::protocol::Launch::awaits_listener) waits for a client
/// to attach.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
const CLIENTS_MAX: usize = 64;
/// Connections reserved for the daemon's wait, signal and lease requests, since other clients can be long-lived.
const CLIENTS_RESERVED: usize = 16;

/// Our ends of the container's standard streams.
pub struct Streams {
    pub outputs: Vec<(Stream, OwnedFd)>,
    /// The container's standard input, or its terminal.
    pub input: Option<OwnedFd>,
    /// Replaces standard streams that a client has not sent.
    pub null: File,
}

pub struct Shim<'a> {
    bundle: &'a Bundle,
    /// The external runtime that created the container, if any.
    runtime: Option<&'a Runtime<'a>>,
    /// The container's user namespace, if it has one.
    users: Option<&'a Users>,
    child: Child,
    running: Running,
    log: Log,
    outputs: Vec<(Stream, OwnedFd)>,
    /// Our end of the container's standard input, or of its terminal.
    input: Option<OwnedFd>,
    attachments: Vec<Attachment>,
    /// The deadline for the first client to attach. No output is read while waiting for it.
    awaited: Option<Instant>,
    /// The wait status, and the time until which output is still read.
    ended: Option<(i32, Instant)>,
    clients: BTreeMap<RawFd, Client>,
    cgroup_queue: CgroupQueue,
    execs: Execs,
    null: File,
    /// The expiry of the container's lease, in [`boot_ms`] time.
    lease: Option<u64>,
    lease_over: bool,
    /// Whether the container has been sent its stop signal.
    stopping: bool,
    /// Whether the shim has received SIGTERM, which init systems send to all processes at shutdown.
    terminated: bool,
    /// The end of the grace period that started with that SIGTERM.
    kill_at: Option<Instant>,
}

#[derive(Default)]
struct Inbox {
    bytes: Vec<u8>,
    fds: Vec<OwnedFd>,
}

struct Client {
    stream: UnixStream,
    inbox: Inbox,
    waits: bool,
}

impl<'a> Shim<'a> {
    pub fn new(
        bundle: &'a Bundle,
        (runtime, users): (Option<&'a Runtime<'a>>, Option<&'a Users>),
        child: Child,
        running: Running,
        log: Log,
        streams: Streams,
    ) -> Self {
        let Streams { outputs, input, null } = streams;
        let lease = bundle.launch.lease_ms.map(|time| boot_ms().saturating_add(time));
        Self {
            bundle,
            runtime,
            users,
            child,
            running,
            log,
            outputs,
            input,
            attachments: Vec::new(),
            awaited: bundle.launch.awaits_listener.then(|| Instant::now() + ATTACH_TIMEOUT),
            ended: None,
            clients: BTreeMap::new(),
            cgroup_queue: CgroupQueue::default(),
            execs: Execs::default(),
            null,
            lease,
            lease_over: false,
            stopping: false,
            terminated: false,
            kill_at: None,
        }
    }

    /// Serves until the container has exited and its exit is recorded.
    pub fn run(mut self, listener: &UnixListener, signals: &OwnedFd) {
        loop {
            let fixed = [listener.as_raw_fd(), signals.as_raw_fd()];
            let full: Vec<RawFd> = self.attachments.iter().flat_map(Attachment::full).collect();
            let is_read = !self.is_output_paused();
            let outputs = self.outputs.iter().filter(|_| is_read).map(|(_, fd)| fd.as_raw_fd());
            let own = self.execs.reports().chain(self.cgroup_queue.report());
            let watched: Vec<RawFd> =
                fixed.into_iter().chain(outputs).chain(own).chain(self.clients.keys().copied()).collect();
            let ready = poll(&watched, &full, self.deadline());
            if ready.iter().any(|fd| full.contains(fd)) {
                self.attachments.iter_mut().for_each(Attachment::flush_pending);
            }
            self.read_outputs(&ready);
            if ready.contains(&signals.as_raw_fd()) {
                self.reap(signals);
            }
            let received = self.execs.receive(&ready);
            self.respond_all(received);
            self.run_cgroup_queue(&ready);
            let over = self.execs.enforce_timeouts();
            self.respond_all(over);
            self.enforce_lease();
            if self.kill_at.take_if(|at| *at <= Instant::now()).is_some() {
                self.kill_all();
            }
            self.execs.sweep();
            if !is_read && let Some((_, until)) = &mut self.ended {
                *until = Instant::now() + DRAIN_TIMEOUT;
            }
            if let Some((status, until)) = self.ended
                && !self.is_output_paused()
                && (self.outputs.is_empty() || Instant::now() >= until)
            {
                return self.conclude(status);
            }
            let can_accept = ready.contains(&listener.as_raw_fd());
            for fd in ready {
                if self.clients.contains_key(&fd) {
                    self.receive(fd);
                }
            }
            self.run_cgroup_queue(&[]);
            // Accepting comes last: a new client may get the descriptor number of one that has just
            // disconnected, and `ready` refers to the old one.
            if can_accept {
                self.accept(listener);
            }
        }
    }

    /// Whether reading the container's output is paused, waiting for a client to attach or to catch up.
    fn is_output_paused(&self) -> bool {
        self.awaited.is_some_and(|until| Instant::now() < until)
            || self.attachments.iter().any(|attachment| attachment.full().next().is_some())
    }

    /// Stops waiting for any client.
    fn stop_waiting(&mut self) {
        self.awaited = None;
        self.attachments.iter_mut().for_each(Attachment::stop_waiting);
    }

    fn deadline(&self) -> Option<Instant> {
        let lease = self.lease.filter(|_| !self.lease_over && self.ended.is_none());
        let lease =
            lease.map(|until| Instant::now() + Duration::from_millis(until.saturating_sub(boot_ms())));
        let awaited = self.awaited.filter(|until| Instant::now() < *until);
        let ended = self.ended.map(|(_, until)| until);
        self.execs.deadline().into_iter().chain(ended).chain(awaited).chain(lease).chain(self.kill_at).min()
    }

    fn read_outputs(&mut self, ready: &[RawFd]) {
        let mut buffer = [0_u8; 32 * 1024];
        let (log, attachments) = (&mut self.log, &mut self.attachments);
        self.outputs.retain(|(stream, fd)| {
            if !ready.contains(&fd.as_raw_fd()) {
                return true;
            }
            // SAFETY: the buffer has the given length; the descriptor does not block.
            let count = unsafe { libc::read(fd.as_raw_fd(), buffer.as_mut_ptr().cast(), buffer.len()) };
            match usize::try_from(count) {
                Ok(0) => false,
                Ok(count) => {
                    attach::broadcast(attachments, *stream, &buffer[..count]);
                    log.push(*stream, &buffer[..count]);
                    true
                }
                // Reading from a terminal fails once all processes have closed it.
                Err(_) => matches!(
                    io::Error::last_os_error().kind(),
                    io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock
                ),
            }
        });
        for client in attach::lagging(&mut self.attachments) {
            if let Some(client) = self.clients.get_mut(&client) {
                client.waits = false;
            }
            self.respond(client, &Reply::Lagging);
        }
    }

    fn reap(&mut self, signals: &OwnedFd) {
        let mut info = [0_u8; mem::size_of::<libc::signalfd_siginfo>()];
        // SAFETY: the buffer has the given length; the descriptor does not block.
        while unsafe { libc::read(signals.as_raw_fd(), info.as_mut_ptr().cast(), info.len()) } > 0 {
            // The structure begins with the number of the signal.
            if info.starts_with(&libc::SIGTERM.to_ne_bytes()) {
                self.terminate();
            }
        }
        loop {
            let mut status = 0;
            // SAFETY: the status is valid for writing. __WALL also finds children that send no SIGCHLD.
            let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG | libc::__WALL) };
            if pid <= 0 {
                return;
            }
            if pid == self.child.pid {
                self.ended = Some((status, Instant::now() + DRAIN_TIMEOUT));
            } else {
                self.log.reaped(pid, status);
                let response = self.execs.ended(pid, status);
                self.respond_all(response);
            }
        }
    }

    /// Stops the container with its stop signal and grace period. The signal is sent only once, because many
    /// applications skip their cleanup on a second one.
    fn terminate(&mut self) {
        if self.terminated || self.ended.is_some() {
            return;
        }
        let stop = self.bundle.launch.stop;
        (self.terminated, self.kill_at, self.awaited) = (true, Instant::now().checked_add(stop.grace), None);
        if !self.stopping {
            // The container may have exited meanwhile.
            let _ = self.signal(stop.signal);
        }
    }

    /// Reports the result of the current cgroup operation, and starts the next.
    fn run_cgroup_queue(&mut self, ready: &[RawFd]) {
        let ended = self.cgroup_queue.report().is_some_and(|report| ready.contains(&report));
        let ended = if ended { self.cgroup_queue.ended() } else { None };
        if let Some((Some(client), outcome)) = ended {
            self.respond(client, &outcome_of(outcome));
        }
        let bundle = self.bundle;
        let Some(cgroup) = &bundle.launch.cgroup else { return };
        while let Some((client, error)) = self.cgroup_queue.begin(cgroup) {
            self.respond(client, &outcome_of(Err(error)));
        }
    }

    /// Kills the container when its lease expires, which means that the node cannot reach the managers or the daemon
    /// is dead.
    fn enforce_lease(&mut self) {
        if self.ended.is_none() && !self.lease_over && self.lease.is_some_and(|until| until <= boot_ms()) {
            self.lease_over = true;
            self.kill_all();
        }
    }

    fn kill_all(&mut self) {
        self.stop_waiting();
        let _ = self.signal(libc::SIGKILL);
        if let Some(cgroup) = self.bundle.launch.cgroup.as_ref() {
            cgroup.kill();
        }
    }

    fn conclude(mut self, status: i32) {
        self.log.finish();
        let cgroup = self.bundle.launch.cgroup.as_ref();
        let (code, signal) = exit_code(status);
        let stopped = self.lease_over.then_some((ExitReason::LeaseExpired, LEASE_OVER));
        let stopped = stopped.or(self.terminated.then_some((ExitReason::NodeShutdown, SHUT_DOWN)));
        let exit = Exit {
            code,
            signal,
            oom_killed: code != 0 && cgroup.is_some_and(|cgroup| cgroup.oom_kills() > 0),
            error: stopped.map(|(_, message)| message.into()),
            reason_code: stopped.map(|(reason, _)| reason),
            pid_limit_hit: cgroup
                .and_then(|cgroup| cgroup.pid_limit_hits())
                .and_then(|(hits, limit)| (code != 0 && hits > 0).then_some(limit)),
            started_unix_ns: Some(self.running.started_unix_ns),
            finished_unix_ns: unix_ns(),
            log_dropped_bytes: self.log.dropped_bytes(),
        };
        match self.runtime {
            Some(runtime) => runtime.remove(),
            None => cgroup.map_or((), container::remove),
        }
        let written = write_record(&self.bundle.directory, &exit);
        let waiting: Vec<RawFd> =
            self.clients.iter().filter(|(_, client)| client.waits).map(|(fd, _)| *fd).collect();
        for fd in waiting {
            self.respond(fd, &Reply::Exited(exit.clone()));
        }
        // Reply to waiting clients before the sync, which may be slow.
        let _ = written.map(|file| file.sync_all());
    }

    fn accept(&mut self, listener: &UnixListener) {
        if let Ok((stream, _)) = listener.accept()
            && self.clients.len() < CLIENTS_MAX
        {
            self.clients.insert(stream.as_raw_fd(), Client { stream, inbox: Inbox::default(), waits: false });
        }
    }

    /// Reads from a client, and handles each complete line.
    fn receive(&mut self, fd: RawFd) {
        let mut buffer = [0_u8; 4096];
        let received = sys::receive_with_fds(fd, &mut buffer).unwrap_or_default();
        let Some(client) = self.clients.get_mut(&fd) else {
            return;
        };
        let (count, fds) = received;
        client.inbox.bytes.extend_from_slice(&buffer[..count]);
        client.inbox.fds.extend(fds);
        let bytes = &mut client.inbox.bytes;
        let lines: Vec<Vec<u8>> = match bytes.iter().rposition(|byte| *byte == b'\n') {
            Some(last) => {
                bytes.drain(..=last).collect::<Vec<_>>().split(|byte| *byte == b'\n').map(Vec::from).collect()
            }
            None => Vec::new(),
        };
        if count == 0 || bytes.len() > LINE_MAX {
            self.forget(fd);
        }
        for line in lines.iter().filter(|line| !line.is_empty()) {
            let reply = match serde_json::from_slice(line) {
                Ok(request) => self.serve(fd, request),
                Err(error) => Some(Reply::Failed { code: 125, message: format!("invalid request: {error}") }),
            };
            if let Some(reply) = reply {
                self.respond(fd, &reply);
            }
        }
    }

    fn serve(&mut self, fd: RawFd, request: Request) -> Option<Reply> {
        let cgroup = self.bundle.launch.cgroup.as_ref();
        let outcome = outcome_of;
        Some(match request {
            Request::Attach | Request::Exec(_) if self.clients.len() > CLIENTS_MAX - CLIENTS_RESERVED => {
                let message = "too many attach and exec sessions: close some of them".into();
                Reply::Failed { code: 125, message }
            }
            Request::State => Reply::State { running: self.running.clone() },
            Request::Kill { signal } => {
                // After a signal, stop waiting for the first client to attach.
                self.awaited = None;
                self.stopping |= signal == self.bundle.launch.stop.signal;
                outcome(match self.signal(signal) {
                    // The process has already exited, which is not an error.
                    Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
                    other => other,
                })
            }
            Request::Freeze { frozen } if cgroup.is_some() => {
                match self.cgroup_queue.add(fd, Operation::Freeze(frozen)) {
                    Ok(()) => return None,
                    Err(error) => outcome(Err(error)),
                }
            }
            Request::Freeze { .. } => {
                outcome(Err(io::Error::other("cannot pause on this machine: no writable cgroup")))
            }
            Request::KillExec { pid, signal } => outcome(self.execs.signal(pid, signal)),
            Request::KillAll => {
                self.kill_all();
                Reply::Done
            }
            Request::Lease { until_boot_ms } => {
                self.lease = self.lease.map(|until| until.max(until_boot_ms));
                Reply::Done
            }
            Request::Wait => {
                self.clients.get_mut(&fd)?.waits = true;
                return None;
            }
            Request::Usage => Reply::Usage(cgroup.map(|cgroup| cgroup.usage()).unwrap_or_default()),
            Request::Update(limits) if cgroup.is_some() => {
                match self.cgroup_queue.add(fd, Operation::Limit(limits)) {
                    Ok(()) => return None,
                    Err(error) => outcome(Err(error)),
                }
            }
            Request::Update(_) => outcome(Err(io::Error::other(
                "limits cannot be enforced on this machine: no writable cgroup",
            ))),
            Request::Attach => {
                let client = self.clients.get_mut(&fd)?;
                client.waits = true;
                let is_awaited = self.awaited.take().is_some_and(|until| Instant::now() < until);
                match Attachment::new(fd, mem::take(&mut client.inbox.fds), is_awaited) {
                    Ok(attachment) => self.attachments.push(attachment),
                    Err(error) => return Some(outcome(Err(error))),
                }
                let input = self.input.as_ref().and_then(|input| input.try_clone().ok());
                self.respond_with(fd, &Reply::Attached, input);
                return None;
            }
            Request::CloseStdin => {
                if self.bundle.launch.tty.is_none() {
                    self.input = None;
                }
                Reply::Done
            }
            Request::Exec(exec) => match self.execute(fd, exec) {
                Ok(()) => return None,
                Err(Failure { code, message }) => Reply::Failed { code, message },
            },
        })
    }

    /// Signals the main process, and thaws the container if it is frozen, so that the signal takes effect.
    fn signal(&self, signal: i32) -> io::Result<()> {
        let sent = sys::pidfd_signal(&self.child.pidfd, signal);
        match self.bundle.launch.cgroup.as_ref().filter(|cgroup| cgroup.is_frozen()) {
            Some(cgroup) => sent.and(cgroup.thaw()),
            None => sent,
        }
    }

    fn execute(&mut self, fd: RawFd, exec: Exec) -> Result<(), Failure> {
        let fds = match self.clients.get_mut(&fd) {
            Some(client) => mem::take(&mut client.inbox.fds),
            None => Vec::new(),
        };
        let stdio = [0, 1, 2].map(|index| fds.get(index).map_or(self.null.as_raw_fd(), AsRawFd::as_raw_fd));
        self.execs.begin((self.bundle, self.users), &self.child.pidfd, (fd, stdio), exec)
    }

    fn respond_all(&mut self, responses: impl IntoIterator<Item = Response>) {
        for Response { client, reply, descriptor } in responses {
            self.respond_with(client, &reply, descriptor);
        }
    }

    fn respond(&mut self, fd: RawFd, reply: &Reply) {
        self.respond_with(fd, reply, None);
    }

    /// Sends a reply together with a descriptor.
    fn respond_with(&mut self, fd: RawFd, reply: &Reply, descriptor: Option<OwnedFd>) {
        let Some(client) = self.clients.get_mut(&fd) else {
            return;
        };
        let mut line = serde_json::to_vec(reply).unwrap_or_default();
        line.push(b'\n');
        // The socket buffer holds many replies. If it is full, the client is not reading, and is disconnected.
        let sent = client.stream.set_nonblocking(true).and_then(|()| match descriptor {
            Some(descriptor) => sys::send_with_fds(fd, &line, &[descriptor.as_raw_fd()]),
            None => client.stream.write_all(&line),
        });
        if sent.is_err() {
            self.forget(fd);
        }
    }

    fn forget(&mut self, fd: RawFd) {
        self.clients.remove(&fd);
        self.cgroup_queue.forget(fd);
        self.attachments.retain(|attachment| attachment.client() != fd);
        self.execs.forget(fd);
    }
}

/// The descriptors that can be read or written; none once the deadline has passed.
fn poll(to_read: &[RawFd], to_write: &[RawFd], deadline: Option<Instant>) -> Vec<RawFd> {
    let entry = |fd: &RawFd, events| libc::pollfd { fd: *fd, events, revents: 0 };
    let to_read = to_read.iter().map(|fd| entry(fd, libc::POLLIN));
    let to_write = to_write.iter().map(|fd| entry(fd, libc::POLLOUT));
    let mut entries: Vec<libc::pollfd> = to_read.chain(to_write).collect();
    let timeout_ms = deadline.map_or(-1, |deadline| {
        let left = deadline.saturating_duration_since(Instant::now());
        i32::try_from(left.as_millis()).unwrap_or(i32::MAX - 1) + 1
    });
    // SAFETY: pointer and length of a live array.
    let count = unsafe { libc::poll(entries.as_mut_ptr(), entries.len() as libc::nfds_t, timeout_ms) };
    if count <= 0 {
        return Vec::new();
    }
    entries.iter().filter(|entry| entry.revents != 0).map(|entry| entry.fd).collect()
}

fn outcome_of(result: io::Result<()>) -> Reply {
    match result {
        Ok(()) => Reply::Done,
        Err(error) => Reply::Failed { code: 125, message: error.to_string() },
    }
}

/// Writes the exit record, which the caller must sync. On failure, logs the error and returns `None`.
pub fn write_record(directory: &Path, exit: &Exit) -> Option<File> {
    let written = record::write(directory, exit);
    written
        .inspect_err(|error| {
            eprintln!("cannot record the exit ({exit:?}) in {}: {error}", directory.display());
        })
        .ok()
}
