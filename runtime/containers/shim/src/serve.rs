//! The shim's poll loop, which runs once the container has started. It writes the log, reaps children, serves
//! requests, and writes the exit record before the shim exits.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::mem;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::{Duration, Instant};

use rswarm_shim::protocol::{
    ExecOptions, ExitReason, ExitRecord, LEASE_EXPIRED_ERROR, LINE_MAX, NODE_SHUTDOWN_ERROR, Reply, Request,
    RunningRecord, boot_time_ms,
};
use rswarm_shim::record;

use crate::attach::{self, AttachedClient};
use crate::bundle::Bundle;
use crate::cgroup_queue::{CgroupOperation, CgroupQueue};
use crate::child::decode_wait_status;
use crate::container;
use crate::execs::{ExecTable, Response};
use crate::log::{LogWriter, now_unix_ns};
use crate::runtime::OciRuntime;
use crate::stream::Stream;
use crate::sys::{self, Child, StartFailure};
use crate::users::UserNamespace;

/// How long the shim reads output after the container has exited. A process outside the container may keep the
/// pipes open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of reads after [`DRAIN_TIMEOUT`], enough to empty a 1 MiB pipe. On a busy machine, the timeout
/// can expire before the shim has read all of the container's output.
const LATE_READS_MAX: usize = 32;
/// How long a container with [`awaits_listener`](rswarm_shim::protocol::LaunchOptions::awaits_listener) waits for a
/// client to attach.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
const CLIENTS_MAX: usize = 64;
/// Connections reserved for the daemon's wait, signal and lease requests, since other clients can be long-lived.
const RESERVED_CONNECTIONS: usize = 16;

/// Our ends of the container's standard streams.
pub struct ContainerStreams {
    pub outputs: Vec<(Stream, OwnedFd)>,
    /// The container's standard input, or its terminal.
    pub input: Option<OwnedFd>,
    /// `/dev/null`, used for any standard stream that a client does not provide.
    pub dev_null: File,
}

pub struct Shim<'a> {
    bundle: &'a Bundle,
    /// The external runtime that created the container, if any.
    runtime: Option<&'a OciRuntime<'a>>,
    /// The container's user namespace, if it has one.
    user_namespace: Option<&'a UserNamespace>,
    child: Child,
    running_record: RunningRecord,
    log: LogWriter,
    outputs: Vec<(Stream, OwnedFd)>,
    /// Our end of the container's standard input, or of its terminal.
    input: Option<OwnedFd>,
    attached_clients: Vec<AttachedClient>,
    /// The deadline for the first client to attach. No output is read while waiting for it.
    attach_deadline: Option<Instant>,
    /// Set once the main process has exited: its wait status, and the deadline for draining its output.
    pending_exit: Option<(i32, Instant)>,
    clients: BTreeMap<RawFd, Client>,
    cgroup_queue: CgroupQueue,
    execs: ExecTable,
    dev_null: File,
    /// The expiry of the container's lease, in [`boot_time_ms`] time.
    lease_expiry_ms: Option<u64>,
    lease_expired: bool,
    /// The time and marker of a [`Request::ThawLater`].
    thaw: Option<(Instant, String)>,
    /// Whether the container has been sent its stop signal.
    stop_signal_sent: bool,
    /// Whether the shim has received SIGTERM, which init systems send to all processes at shutdown.
    received_sigterm: bool,
    /// When to kill the container: the end of the grace period that began when the shim received SIGTERM.
    kill_at: Option<Instant>,
}

#[derive(Default)]
struct ReceiveBuffer {
    bytes: Vec<u8>,
    fds: Vec<OwnedFd>,
}

struct Client {
    stream: UnixStream,
    receive_buffer: ReceiveBuffer,
    awaits_exit: bool,
}

impl<'a> Shim<'a> {
    pub fn new(
        bundle: &'a Bundle,
        (runtime, users): (Option<&'a OciRuntime<'a>>, Option<&'a UserNamespace>),
        child: Child,
        running: RunningRecord,
        log: LogWriter,
        streams: ContainerStreams,
    ) -> Self {
        let ContainerStreams { outputs, input, dev_null: null } = streams;
        let lease = bundle.launch_options.lease_ms.map(|time| boot_time_ms().saturating_add(time));
        Self {
            bundle,
            runtime,
            user_namespace: users,
            child,
            running_record: running,
            log,
            outputs,
            input,
            attached_clients: Vec::new(),
            attach_deadline: bundle.launch_options.awaits_listener.then(|| Instant::now() + ATTACH_TIMEOUT),
            pending_exit: None,
            clients: BTreeMap::new(),
            cgroup_queue: CgroupQueue::default(),
            execs: ExecTable::default(),
            dev_null: null,
            lease_expiry_ms: lease,
            lease_expired: false,
            thaw: None,
            stop_signal_sent: false,
            received_sigterm: false,
            kill_at: None,
        }
    }

    /// Serves until the container has exited and its exit is recorded.
    pub fn run(mut self, listener: &UnixListener, signals: &OwnedFd) {
        let mut late_reads = 0;
        loop {
            let fixed = [listener.as_raw_fd(), signals.as_raw_fd()];
            let blocked: Vec<RawFd> =
                self.attached_clients.iter().flat_map(AttachedClient::blocked_fds).collect();
            let reads_output = !self.is_output_paused();
            let outputs = self.outputs.iter().filter(|_| reads_output).map(|(_, fd)| fd.as_raw_fd());
            let internal_fds = self.execs.status_fds().chain(self.cgroup_queue.completion_fd());
            let watched: Vec<RawFd> = fixed
                .into_iter()
                .chain(outputs)
                .chain(internal_fds)
                .chain(self.clients.keys().copied())
                .collect();
            let ready = poll(&watched, &blocked, self.deadline());
            if ready.iter().any(|fd| blocked.contains(fd)) {
                self.attached_clients.iter_mut().for_each(AttachedClient::flush_pending);
            }
            self.read_outputs(&ready);
            if ready.contains(&signals.as_raw_fd()) {
                self.handle_signals(signals);
            }
            let received = self.execs.receive(&ready);
            self.respond_all(received);
            self.run_cgroup_queue(&ready);
            let timed_out = self.execs.enforce_timeouts();
            self.respond_all(timed_out);
            self.enforce_lease();
            self.end_overdue_freeze();
            if self.kill_at.take_if(|at| *at <= Instant::now()).is_some() {
                self.kill_all();
            }
            self.execs.remove_leftover_cgroups();
            if !reads_output && let Some((_, until)) = &mut self.pending_exit {
                *until = Instant::now() + DRAIN_TIMEOUT;
            }
            if let Some((status, until)) = self.pending_exit
                && !self.is_output_paused()
                && (self.outputs.is_empty() || Instant::now() >= until)
            {
                let outputs: Vec<RawFd> = self.outputs.iter().map(|(_, fd)| fd.as_raw_fd()).collect();
                if outputs.is_empty()
                    || late_reads == LATE_READS_MAX
                    || poll(&outputs, &[], Some(until)).is_empty()
                {
                    return self.finalize_exit(status);
                }
                late_reads += 1;
            }
            let can_accept = ready.contains(&listener.as_raw_fd());
            for fd in ready {
                if self.clients.contains_key(&fd) {
                    self.receive(fd);
                }
            }
            self.run_cgroup_queue(&[]);
            // Accept last: a new client could reuse the descriptor number of a client that just disconnected, and
            // `ready` would still refer to the old client.
            if can_accept {
                self.accept(listener);
            }
        }
    }

    /// Whether reading the container's output is paused, waiting for a client to attach or to catch up.
    fn is_output_paused(&self) -> bool {
        self.attach_deadline.is_some_and(|until| Instant::now() < until)
            || self.attached_clients.iter().any(|attachment| attachment.blocked_fds().next().is_some())
    }

    /// Resumes reading the container's output, without waiting any longer for clients to attach or catch up.
    fn stop_waiting(&mut self) {
        self.attach_deadline = None;
        self.attached_clients.iter_mut().for_each(AttachedClient::stop_waiting);
    }

    fn deadline(&self) -> Option<Instant> {
        let lease = self.lease_expiry_ms.filter(|_| !self.lease_expired && self.pending_exit.is_none());
        let lease =
            lease.map(|until| Instant::now() + Duration::from_millis(until.saturating_sub(boot_time_ms())));
        let awaited = self.attach_deadline.filter(|until| Instant::now() < *until);
        let drain_deadline = self.pending_exit.map(|(_, until)| until);
        self.execs
            .deadline()
            .into_iter()
            .chain(drain_deadline)
            .chain(self.thaw.as_ref().map(|(due, _)| *due))
            .chain(awaited)
            .chain(lease)
            .chain(self.kill_at)
            .min()
    }

    fn read_outputs(&mut self, ready: &[RawFd]) {
        let mut buffer = [0_u8; 32 * 1024];
        let log = &mut self.log;
        let attachments = &mut self.attached_clients;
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
                // Treat a non-transient error as EOF: reading from a terminal fails once all processes have closed it.
                Err(_) => matches!(
                    io::Error::last_os_error().kind(),
                    io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock
                ),
            }
        });
        for client in attach::remove_lagging(&mut self.attached_clients) {
            if let Some(client) = self.clients.get_mut(&client) {
                client.awaits_exit = false;
            }
            self.respond(client, &Reply::Lagging);
        }
    }

    fn handle_signals(&mut self, signals: &OwnedFd) {
        let mut info = [0_u8; mem::size_of::<libc::signalfd_siginfo>()];
        // SAFETY: the buffer has the given length; the descriptor does not block.
        while unsafe { libc::read(signals.as_raw_fd(), info.as_mut_ptr().cast(), info.len()) } > 0 {
            // The first field of `signalfd_siginfo` is the signal number.
            if info.starts_with(&libc::SIGTERM.to_ne_bytes()) {
                self.stop_container();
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
                self.pending_exit = Some((status, Instant::now() + DRAIN_TIMEOUT));
            } else {
                self.log.handle_child_exit(pid, status);
                let response = self.execs.handle_child_exit(pid, status);
                self.respond_all(response);
            }
        }
    }

    /// Stops the container with its stop signal and grace period. The signal is sent only once, because many
    /// applications skip their cleanup on a second signal.
    fn stop_container(&mut self) {
        if self.received_sigterm || self.pending_exit.is_some() {
            return;
        }
        let stop = self.bundle.launch_options.stop;
        self.received_sigterm = true;
        self.kill_at = Instant::now().checked_add(stop.grace);
        self.attach_deadline = None;
        if !self.stop_signal_sent {
            // Ignore errors, because the container may have exited in the meantime.
            let _ = self.signal(stop.signal);
        }
    }

    /// Reports the result of the current cgroup operation, and starts the next.
    fn run_cgroup_queue(&mut self, ready: &[RawFd]) {
        let ended = self.cgroup_queue.completion_fd().is_some_and(|report| ready.contains(&report));
        let ended = if ended { self.cgroup_queue.take_result() } else { None };
        if let Some((Some(client), outcome)) = ended {
            self.respond(client, &reply_from_result(outcome));
        }
        let bundle = self.bundle;
        let Some(cgroup) = &bundle.launch_options.cgroup else { return };
        while let Some((client, error)) = self.cgroup_queue.start_next(cgroup) {
            self.respond(client, &reply_from_result(Err(error)));
        }
    }

    /// Kills the container when its lease expires, which means that the node cannot reach the managers or the daemon
    /// is dead.
    fn enforce_lease(&mut self) {
        if self.pending_exit.is_none()
            && !self.lease_expired
            && self.lease_expiry_ms.is_some_and(|until| until <= boot_time_ms())
        {
            self.lease_expired = true;
            self.kill_all();
        }
    }

    fn end_overdue_freeze(&mut self) {
        if let Some((_, marker)) = self.thaw.take_if(|(due, _)| *due <= Instant::now())
            && std::path::Path::new(&marker).exists()
            && self.bundle.launch_options.cgroup.as_ref().is_some_and(|cgroup| cgroup.thaw().is_ok())
        {
            // If the marker stays, the next daemon only thaws the container again.
            let _ = std::fs::remove_file(marker);
        }
    }

    fn kill_all(&mut self) {
        self.stop_waiting();
        let _ = self.signal(libc::SIGKILL);
        if let Some(cgroup) = self.bundle.launch_options.cgroup.as_ref() {
            cgroup.kill();
        }
    }

    fn finalize_exit(mut self, status: i32) {
        self.log.finish();
        let cgroup = self.bundle.launch_options.cgroup.as_ref();
        let (code, signal) = decode_wait_status(status);
        let stopped = self.lease_expired.then_some((ExitReason::LeaseExpired, LEASE_EXPIRED_ERROR));
        let stopped =
            stopped.or(self.received_sigterm.then_some((ExitReason::NodeShutdown, NODE_SHUTDOWN_ERROR)));
        let exit = ExitRecord {
            code,
            signal,
            oom_killed: code != 0 && cgroup.is_some_and(|cgroup| cgroup.oom_kill_count() > 0),
            error: stopped.map(|(_, message)| message.into()),
            reason_code: stopped.map(|(reason, _)| reason),
            pid_limit_hit: cgroup
                .and_then(|cgroup| cgroup.pid_limit_hits())
                .and_then(|(hits, limit)| (code != 0 && hits > 0).then_some(limit)),
            started_unix_ns: Some(self.running_record.started_unix_ns),
            finished_unix_ns: now_unix_ns(),
            log_dropped_bytes: self.log.dropped_bytes(),
        };
        match self.runtime {
            Some(runtime) => runtime.remove(),
            None => cgroup.map_or((), container::remove),
        }
        let written = write_record(&self.bundle.directory, &exit);
        let waiting: Vec<RawFd> =
            self.clients.iter().filter(|(_, client)| client.awaits_exit).map(|(fd, _)| *fd).collect();
        for fd in waiting {
            self.respond(fd, &Reply::Exited(exit.clone()));
        }
        // Sync the exit record only after replying to waiting clients, because syncing may be slow.
        let _ = written.map(|file| file.sync_all());
    }

    fn accept(&mut self, listener: &UnixListener) {
        if let Ok((stream, _)) = listener.accept()
            && self.clients.len() < CLIENTS_MAX
        {
            self.clients.insert(
                stream.as_raw_fd(),
                Client { stream, receive_buffer: ReceiveBuffer::default(), awaits_exit: false },
            );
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
        client.receive_buffer.bytes.extend_from_slice(&buffer[..count]);
        client.receive_buffer.fds.extend(fds);
        let bytes = &mut client.receive_buffer.bytes;
        let lines: Vec<Vec<u8>> = match bytes.iter().rposition(|byte| *byte == b'\n') {
            Some(last) => {
                bytes.drain(..=last).collect::<Vec<_>>().split(|byte| *byte == b'\n').map(Vec::from).collect()
            }
            None => Vec::new(),
        };
        if count == 0 || bytes.len() > LINE_MAX {
            self.remove_client(fd);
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
        let cgroup = self.bundle.launch_options.cgroup.as_ref();
        let outcome = reply_from_result;
        Some(match request {
            Request::Attach | Request::Exec(_) if self.clients.len() > CLIENTS_MAX - RESERVED_CONNECTIONS => {
                let message = "too many attach and exec sessions: close some of them".into();
                Reply::Failed { code: 125, message }
            }
            Request::State => Reply::State { running: self.running_record.clone() },
            Request::Kill { signal } => {
                // After a signal, stop waiting for the first client to attach.
                self.attach_deadline = None;
                self.stop_signal_sent |= signal == self.bundle.launch_options.stop.signal;
                outcome(match self.signal(signal) {
                    // The process has already exited, which is not an error.
                    Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
                    other => other,
                })
            }
            Request::Freeze { frozen } if cgroup.is_some() => {
                match self.cgroup_queue.add(fd, CgroupOperation::Freeze(frozen)) {
                    Ok(()) => return None,
                    Err(error) => outcome(Err(error)),
                }
            }
            Request::Freeze { .. } => {
                outcome(Err(io::Error::other("cannot pause on this machine: no writable cgroup")))
            }
            Request::KillExec { pid, signal } => outcome(self.execs.signal(pid, signal)),
            Request::ThawLater { after_ms, marker } => {
                self.thaw = Some((Instant::now() + Duration::from_millis(after_ms.into()), marker));
                Reply::Done
            }
            Request::KillAll => {
                self.kill_all();
                Reply::Done
            }
            Request::Lease { until_boot_ms } => {
                self.lease_expiry_ms = self.lease_expiry_ms.map(|until| until.max(until_boot_ms));
                Reply::Done
            }
            Request::Wait => {
                self.clients.get_mut(&fd)?.awaits_exit = true;
                return None;
            }
            Request::Usage => Reply::Usage(cgroup.map(|cgroup| cgroup.usage()).unwrap_or_default()),
            Request::Update(limits) if cgroup.is_some() => {
                match self.cgroup_queue.add(fd, CgroupOperation::Limit(limits)) {
                    Ok(()) => return None,
                    Err(error) => outcome(Err(error)),
                }
            }
            Request::Update(_) => outcome(Err(io::Error::other(
                "limits cannot be enforced on this machine: no writable cgroup",
            ))),
            Request::Attach => {
                let client = self.clients.get_mut(&fd)?;
                client.awaits_exit = true;
                let is_awaited = self.attach_deadline.take().is_some_and(|until| Instant::now() < until);
                match AttachedClient::new(fd, mem::take(&mut client.receive_buffer.fds), is_awaited) {
                    Ok(attachment) => self.attached_clients.push(attachment),
                    Err(error) => return Some(outcome(Err(error))),
                }
                let input = self.input.as_ref().and_then(|input| input.try_clone().ok());
                self.respond_with(fd, &Reply::Attached, input);
                return None;
            }
            Request::CloseStdin => {
                if self.bundle.launch_options.tty.is_none() {
                    self.input = None;
                }
                Reply::Done
            }
            Request::Exec(exec) => match self.execute(fd, exec) {
                Ok(()) => return None,
                Err(StartFailure { code, message }) => Reply::Failed { code, message },
            },
        })
    }

    /// Signals the main process, and thaws the container if it is frozen, so that the signal takes effect.
    fn signal(&self, signal: i32) -> io::Result<()> {
        let sent = sys::pidfd_signal(&self.child.pidfd, signal);
        match self.bundle.launch_options.cgroup.as_ref().filter(|cgroup| cgroup.is_frozen()) {
            Some(cgroup) => sent.and(cgroup.thaw()),
            None => sent,
        }
    }

    fn execute(&mut self, fd: RawFd, exec: ExecOptions) -> Result<(), StartFailure> {
        let fds = match self.clients.get_mut(&fd) {
            Some(client) => mem::take(&mut client.receive_buffer.fds),
            None => Vec::new(),
        };
        let stdio =
            [0, 1, 2].map(|index| fds.get(index).map_or(self.dev_null.as_raw_fd(), AsRawFd::as_raw_fd));
        self.execs.start_exec((self.bundle, self.user_namespace), &self.child.pidfd, (fd, stdio), exec)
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
            self.remove_client(fd);
        }
    }

    fn remove_client(&mut self, fd: RawFd) {
        self.clients.remove(&fd);
        self.cgroup_queue.remove_client(fd);
        self.attached_clients.retain(|attachment| attachment.client() != fd);
        self.execs.remove_client(fd);
    }
}

/// Waits for descriptors to become readable or writable, and returns them. Returns none if the deadline passes.
fn poll(to_read: &[RawFd], to_write: &[RawFd], deadline: Option<Instant>) -> Vec<RawFd> {
    let entry = |fd: &RawFd, events| libc::pollfd { fd: *fd, events, revents: 0 };
    let to_read = to_read.iter().map(|fd| entry(fd, libc::POLLIN));
    let to_write = to_write.iter().map(|fd| entry(fd, libc::POLLOUT));
    let mut entries: Vec<libc::pollfd> = to_read.chain(to_write).collect();
    let timeout_ms = deadline.map_or(-1, |deadline| {
        let remaining = deadline.saturating_duration_since(Instant::now());
        i32::try_from(remaining.as_millis()).unwrap_or(i32::MAX - 1) + 1
    });
    // SAFETY: the pointer and length come from `entries`, which outlives the call.
    let count = unsafe { libc::poll(entries.as_mut_ptr(), entries.len() as libc::nfds_t, timeout_ms) };
    if count <= 0 {
        return Vec::new();
    }
    entries.iter().filter(|entry| entry.revents != 0).map(|entry| entry.fd).collect()
}

fn reply_from_result(result: io::Result<()>) -> Reply {
    match result {
        Ok(()) => Reply::Done,
        Err(error) => Reply::Failed { code: 125, message: error.to_string() },
    }
}

/// Writes the exit record, which the caller must sync. On failure, logs the error and returns `None`.
pub fn write_record(directory: &Path, exit: &ExitRecord) -> Option<File> {
    let written = record::write(directory, exit);
    written
        .inspect_err(|error| {
            eprintln!("cannot record the exit ({exit:?}) in {}: {error}", directory.display());
        })
        .ok()
}
