//! Tracks exec processes from the request until their cgroups are removed. Nothing here blocks: replies to clients
//! are returned to the caller.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::time::{Duration, Instant};

use rswarm_shim::cgroup::Cgroup;
use rswarm_shim::protocol::{ExecOptions, Reply};

use crate::bundle::Bundle;
use crate::child::decode_wait_status;
use crate::exec_process::{ExecProcess, PendingExec};
use crate::process::ProcessLaunch;
use crate::reaper::REAP_TIMEOUT;
use crate::sys::{self, Child, StartFailure};
use crate::users::UserNamespace;

/// The retry interval and the timeout for removing a cgroup whose killed processes are still exiting.
const SWEEP_INTERVAL: Duration = Duration::from_millis(5);
const SWEEP_TIMEOUT: Duration = Duration::from_secs(2);

/// A message to a client, with a descriptor to be passed along.
pub struct Response {
    pub client: RawFd,
    pub reply: Reply,
    pub descriptor: Option<OwnedFd>,
}

#[derive(Default)]
pub struct ExecTable {
    starting: Vec<(PendingExec, ExecSession)>,
    /// Exit statuses of unknown children: a process may exit before its start has been reported.
    early_exits: BTreeMap<i32, i32>,
    running: BTreeMap<i32, ExecSession>,
    started_count: u64,
    /// Cgroups of exited processes, until they are removed.
    leftover_cgroups: Vec<LeftoverCgroup>,
}

struct ExecSession {
    client: Option<RawFd>,
    /// The process's pidfd, set once it is running.
    pidfd: Option<OwnedFd>,
    deadline: Option<Instant>,
    timed_out: bool,
    /// Whether its start was canceled, and has until the deadline to finish.
    is_canceled: bool,
    kills_descendants: bool,
    cgroup: Option<Cgroup>,
}

impl ExecSession {
    /// Stops the exec process. If it runs under a subreaper, the first call sends SIGTERM and sets a deadline for
    /// SIGKILL; otherwise it is killed immediately.
    fn terminate(&mut self, pid: i32) {
        if !self.kills_descendants || self.timed_out {
            self.timed_out = true;
            self.deadline = None;
            return self.kill(pid);
        }
        self.timed_out = true;
        self.deadline = Some(Instant::now() + REAP_TIMEOUT * 2);
        // Kill the cgroup's other processes here, because the subreaper cannot reach descendants in other process
        // groups.
        for other in self.cgroup.iter().flat_map(Cgroup::pids).filter(|other| *other != pid) {
            // SAFETY: signals a process of this cgroup; at worst, a race hits a zombie's PID.
            unsafe { libc::kill(other, libc::SIGKILL) };
        }
        let _ = self.signal(libc::SIGTERM);
    }

    /// Cancels a start under a subreaper. That may have forked already, and killing it would leave its children as
    /// zombies, so the process is terminated once it has started.
    fn cancel_start(&mut self) {
        if self.kills_descendants && !self.is_canceled {
            self.is_canceled = true;
            self.deadline = Some(Instant::now() + REAP_TIMEOUT * 2);
        }
    }

    /// Kills the process and all descendants that can be identified.
    fn kill(&self, pid: i32) {
        let _ = self.signal(libc::SIGKILL);
        match &self.cgroup {
            Some(cgroup) => cgroup.kill(),
            // SAFETY: `kill` takes no pointers. The exec process leads its own process group, which exists as long as
            // the process does.
            None => unsafe {
                libc::kill(-pid, libc::SIGKILL);
            },
        }
    }

    fn signal(&self, signal: i32) -> io::Result<()> {
        self.pidfd.as_ref().map_or(Ok(()), |pidfd| sys::pidfd_signal(pidfd, signal))
    }

    fn build_response(&self, reply: Reply, descriptor: Option<OwnedFd>) -> Option<Response> {
        self.client.map(|client| Response { client, reply, descriptor })
    }

    /// The cgroup to remove once the process has exited.
    fn into_leftover_cgroup(self) -> Option<LeftoverCgroup> {
        let killing_until =
            (self.kills_descendants || self.timed_out).then(|| Instant::now() + SWEEP_TIMEOUT);
        self.cgroup.map(|cgroup| LeftoverCgroup { cgroup, killing_until })
    }
}

/// A cgroup awaiting removal, and the deadline for killing the processes left in it.
struct LeftoverCgroup {
    cgroup: Cgroup,
    killing_until: Option<Instant>,
}

impl ExecTable {
    /// The descriptors to poll before calling [`ExecTable::receive`].
    pub fn status_fds(&self) -> impl Iterator<Item = RawFd> {
        self.starting.iter().map(|(pending_exec, _)| pending_exec.status_fd())
    }

    /// When the next exec timeout expires or the next cgroup removal attempt is due.
    pub fn deadline(&self) -> Option<Instant> {
        let sessions = self.running.values().chain(self.starting.iter().map(|(_, exec)| exec));
        let timeouts = sessions.filter_map(|exec| exec.deadline);
        let sweeping = self.leftover_cgroups.iter().any(|leftover| leftover.killing_until.is_some());
        timeouts.chain(sweeping.then(|| Instant::now() + SWEEP_INTERVAL)).min()
    }

    /// Starts an exec process in the container whose main process is `target`. The reply follows once the process
    /// is running or has failed.
    pub fn start_exec(
        &mut self,
        (bundle, users): (&Bundle, Option<&UserNamespace>),
        target: &OwnedFd,
        (client, stdio): (RawFd, [RawFd; 3]),
        exec: ExecOptions,
    ) -> Result<(), StartFailure> {
        let container = bundle.launch_options.cgroup.as_ref();
        if container.is_some_and(Cgroup::is_frozen) {
            // The new process would be frozen as soon as it joined the container's cgroup.
            return Err(StartFailure::setup_error("the container is paused: unpause it first"));
        }
        let mut process = bundle.spec.process.clone();
        process.args = exec.args;
        for entry in exec.env {
            // Remove any existing variable of the same name, because most applications use the first duplicate.
            let name = entry.split('=').next();
            process.env.retain(|existing| existing.split('=').next() != name);
            process.env.push(entry);
        }
        if let Some(workdir) = exec.workdir {
            process.cwd = workdir;
        }
        let program = ProcessLaunch {
            process: &process,
            user_namespace: users,
            user: exec.user.as_deref().unwrap_or(&bundle.launch_options.user),
            supplementary_groups: if exec.user.is_none() { &bundle.launch_options.groups } else { &[] },
            seccomp_filters: &bundle.seccomp_filters,
            stdio,
            is_main_process: false,
            init: false,
            has_reaper: exec.contained,
            tty_size: exec.tty,
        };
        // The process gets its own cgroup, so that it can be killed together with its descendants.
        self.started_count += 1;
        let part =
            container.map(|cgroup| cgroup.create_child(&format!("exec-{}", self.started_count))).transpose();
        let cgroup = part.map_err(|error| StartFailure::setup_error(error.to_string()))?.flatten();
        let cgroups: Vec<&Cgroup> = container.into_iter().chain(&cgroup).collect();
        let spawned = PendingExec::spawn(target, &cgroups, &program);
        let deadline = exec.timeout_ms.map(|timeout| Instant::now() + Duration::from_millis(timeout));
        let client = Some(client);
        let contained = exec.contained;
        let execution = ExecSession {
            client,
            pidfd: None,
            deadline,
            timed_out: false,
            is_canceled: false,
            kills_descendants: contained,
            cgroup,
        };
        match spawned {
            Ok(pending_exec) => self.starting.push((pending_exec, execution)),
            Err(failure) => {
                self.leftover_cgroups.extend(execution.into_leftover_cgroup());
                return Err(failure);
            }
        }
        Ok(())
    }

    /// Signals an exec process. Succeeds if it has exited meanwhile.
    pub fn signal(&self, pid: i32, signal: i32) -> io::Result<()> {
        self.running.get(&pid).map_or(Ok(()), |exec| exec.signal(signal))
    }

    /// Processes status reports from pending starts. Call [`ExecTable::handle_child_exit`] for all exited children
    /// first.
    pub fn receive(&mut self, ready: &[RawFd]) -> Vec<Response> {
        let mut responses = Vec::new();
        let mut at = 0;
        while at < self.starting.len() {
            let (pending_exec, _) = &mut self.starting[at];
            let received =
                if ready.contains(&pending_exec.status_fd()) { pending_exec.receive() } else { None };
            let Some(start_result) = received else {
                at += 1;
                continue;
            };
            let (_, exec) = self.starting.swap_remove(at);
            self.handle_start_result(exec, start_result, &mut responses);
        }
        if self.starting.is_empty() {
            self.early_exits.clear();
        }
        responses
    }

    fn handle_start_result(
        &mut self,
        mut exec: ExecSession,
        start_result: Result<ExecProcess, StartFailure>,
        responses: &mut Vec<Response>,
    ) {
        match start_result {
            Ok(ExecProcess { child: Child { pid, pidfd }, pty_master: terminal }) => {
                exec.pidfd = Some(pidfd);
                responses.extend(exec.build_response(Reply::Spawned { pid }, terminal));
                if exec.is_canceled {
                    exec.terminate(pid);
                }
                self.running.insert(pid, exec);
                if let Some(status) = self.early_exits.remove(&pid) {
                    responses.extend(self.handle_child_exit(pid, status));
                }
            }
            Err(StartFailure { code, message }) => {
                responses.extend(exec.build_response(Reply::Failed { code, message }, None));
                self.leftover_cgroups.extend(exec.into_leftover_cgroup());
            }
        }
    }

    /// Records the exit of a child of the shim, which need not be an exec process.
    pub fn handle_child_exit(&mut self, pid: i32, status: i32) -> Option<Response> {
        let Some(exec) = self.running.remove(&pid) else {
            if !self.starting.is_empty() {
                self.early_exits.insert(pid, status);
            }
            return None;
        };
        let reply = Reply::ExecExited { code: decode_wait_status(status).0, timed_out: exec.timed_out };
        let response = exec.build_response(reply, None);
        self.leftover_cgroups.extend(exec.into_leftover_cgroup());
        response
    }

    /// Kills processes that have exceeded their timeout.
    pub fn enforce_timeouts(&mut self) -> Vec<Response> {
        let now = Instant::now();
        let is_expired = |exec: &ExecSession| exec.deadline.is_some_and(|deadline| deadline <= now);
        for (pid, exec) in self.running.iter_mut().filter(|(_, exec)| is_expired(exec)) {
            exec.terminate(*pid);
        }
        for (_, exec) in self.starting.iter_mut().filter(|(_, exec)| is_expired(exec)) {
            exec.cancel_start();
        }
        let mut responses = Vec::new();
        for exec in self.abort(is_expired) {
            let message = "timed out starting the process".into();
            responses.extend(exec.build_response(Reply::Failed { code: 125, message }, None));
            self.leftover_cgroups.extend(exec.into_leftover_cgroup());
        }
        responses
    }

    /// Aborts the pending starts that `predicate` selects.
    fn abort(&mut self, predicate: impl Fn(&ExecSession) -> bool) -> Vec<ExecSession> {
        let (aborted, remaining) =
            std::mem::take(&mut self.starting).into_iter().partition(|(_, exec)| predicate(exec));
        self.starting = remaining;
        let aborted: Vec<(PendingExec, ExecSession)> = aborted;
        let given_up = |(pending_exec, mut exec): (PendingExec, ExecSession)| {
            pending_exec.abort();
            exec.timed_out = true;
            exec
        };
        aborted.into_iter().map(given_up).collect()
    }

    /// Removes the cgroups of exited exec processes. Remaining descendants are killed only if the exec timed out or had
    /// the `contained` option.
    pub fn remove_leftover_cgroups(&mut self) {
        let now = Instant::now();
        self.leftover_cgroups.retain_mut(|leftover| {
            if leftover.killing_until.is_some() {
                leftover.cgroup.kill();
            }
            leftover.killing_until = leftover.killing_until.filter(|until| *until > now);
            leftover.cgroup.remove(Duration::ZERO).is_err()
        });
    }

    /// Forgets a disconnected client. Kills its exec processes that are still starting or have the `contained` option.
    pub fn remove_client(&mut self, client: RawFd) {
        for exec in self.abort(|exec| exec.client == Some(client) && !exec.kills_descendants) {
            self.leftover_cgroups.extend(exec.into_leftover_cgroup());
        }
        for (_, exec) in self.starting.iter_mut().filter(|(_, exec)| exec.client == Some(client)) {
            exec.client = None;
            exec.cancel_start();
        }
        for (pid, exec) in self.running.iter_mut().filter(|(_, exec)| exec.client == Some(client)) {
            exec.client = None;
            if exec.kills_descendants {
                exec.terminate(*pid);
            }
        }
    }
}
