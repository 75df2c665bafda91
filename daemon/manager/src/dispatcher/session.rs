//! One agent's session: sends changes to the agent, and handles the agent's messages.

use super::super::deltas::{LatestState, TableDelta};
use super::super::manager_list::ManagerList;
use super::super::session_progress::SessionWaker;
use super::super::session_state::SessionState;
use super::super::{host_reports, payloads, volumes};
use super::{
    DELTA_ACK_TIMEOUT, LARGE_ACK_TIMEOUT, REPORTS_MAX, Session, UNCONFIRMED_HEARTBEATS_MAX, is_large,
    reaches_quorum, rejection_message, replace_lost_member, superseded_message,
};
use futures_util::FutureExt as _;
use futures_util::stream::FuturesUnordered;
use rswarm_base::clock;
use rswarm_control::model::{DiskCounter, Node, NodeStatus, Payload, Role};
use rswarm_control::reconcile::liveness::FENCED_HEARTBEAT_INTERVAL_MAX;
use rswarm_control::reconcile::root_ca;
use rswarm_control::state::Report;
use rswarm_control::time::WallTime;
use rswarm_proto::convert;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::to_node::What as Down;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::SemaphorePermit;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

impl Session {
    pub(super) async fn run(
        self,
        mut incoming: impl Stream<Item = Result<pb::FromNode, Status>> + Send + Unpin,
    ) {
        let Some(wake) = self.leadership.session_progress.open(self.node, self.epoch) else {
            let _ = self.send(superseded_message()).await;
            tracing::info!(node = %self.node, "session closed: superseded by a newer one");
            return;
        };
        let cluster = self.manager.cluster();
        let stopped = |()| "this manager has stopped";
        // Unlike `select!`, `FuturesUnordered` polls only the future that was woken, rather than all of them on each
        // heartbeat.
        let mut parts = FuturesUnordered::from_iter([
            self.leadership.stop.cancelled().map(|()| "this manager is no longer the leader").boxed(),
            self.push(&wake).map(|()| "cannot send to the node").boxed(),
            self.record_certificates().map(stopped).boxed(),
            volumes::record_volumes(cluster, self.node, self.volumes.subscribe()).map(stopped).boxed(),
            host_reports::record(cluster, self.node, self.host.subscribe()).map(stopped).boxed(),
            self.receive_messages(&mut incoming, &wake).boxed(),
        ]);
        let why = parts.next().await.unwrap_or_default();
        drop(parts);
        self.leadership.machines.record_close(self.node, self.epoch);
        self.leadership.session_progress.close(self.node, self.epoch);
        tracing::info!(node = %self.node, why, "session closed");
    }

    /// Sends the node its assignment and tables, immediately and whenever `wake` signals a change.
    pub(super) async fn push(&self, wake: &SessionWaker) {
        let tables = &self.leadership.tables;
        // Wait until the latest delta includes the log entry that recorded this session.
        tables.wait_for_index(self.start_index).await;
        let mut manager_list = self.leadership.manager_list.clone();
        let mut session_state = SessionState::default();
        // The table generation that the node has not acknowledged yet, and the deadline for the acknowledgment.
        let mut in_flight: Option<(u64, Instant)> = None;
        let mut applied = self.applied_generation.subscribe();
        loop {
            let list = manager_list.borrow_and_update().clone();
            // Copy out the needed values instead of holding the state across an await: thousands of sessions could each
            // keep a different version in memory.
            let (sequence, index, node, is_removed) = {
                let LatestState { sequence, state, .. } = tables.latest();
                let is_removed = state.removed_at(self.node).is_some();
                (sequence, state.applied_index(), state.node(self.node).cloned(), is_removed)
            };
            if index >= self.start_index {
                match &node {
                    None => {
                        // The removal of a manager's vote may need that vote. It learns more when it reconnects.
                        if is_removed && !self.manager.cluster().is_raft_member(self.node) {
                            let text = "this node was removed from the cluster";
                            let _ = self.send(rejection_message(pb::rejection::Reason::Removed, text)).await;
                        }
                        return;
                    }
                    Some(node) if node.session > self.epoch => {
                        let _ = self.send(superseded_message()).await;
                        return;
                    }
                    // Keep serving the session even if the leader has marked the node as down.
                    Some(node) => {
                        if self.send_manager_list(&mut session_state, list, node).await.is_err() {
                            return;
                        }
                    }
                }
                let missed = self.missed_delta.swap(false, Ordering::Relaxed);
                in_flight = in_flight.filter(|(generation, until)| {
                    !missed && *applied.borrow() < *generation && Instant::now() < *until
                });
                // An urgent change does not wait for the node to acknowledge the previous one.
                let is_urgent = wake.take_urgent();
                let may_send = is_urgent || in_flight.is_none();
                let is_change = session_state.table_version < sequence;
                if missed || (is_change && may_send) {
                    // An urgent change needs no permit, so that it does not queue behind updates for other nodes.
                    let (permit, is_urgent) = tokio::select! {
                        biased;
                        () = std::future::ready(()), if is_urgent => (None, true),
                        () = wake.wait_urgent() => (None, true),
                        permit = tables.acquire_prepare_permit() => (permit, false),
                    };
                    // Read the latest state again: it may have changed during the wait, and `wait_urgent` may have
                    // consumed the wakeup for that change.
                    let (latest, deltas) = tables.deltas_since(session_state.table_version);
                    let missed = self.missed_delta.swap(false, Ordering::Relaxed) || missed;
                    let deltas = deltas.filter(|_| !missed);
                    let result = self
                        .send_updates(&mut session_state, latest, deltas, permit, (wake, is_urgent))
                        .await;
                    let Ok(sent) = result else { return };
                    in_flight = sent.map(|generation| (generation, Instant::now() + DELTA_ACK_TIMEOUT));
                }
            }
            if session_state.table_version > sequence {
                // The node's own record may have changed during the wait, so check it again.
                continue;
            }
            let is_behind = session_state.table_version < sequence;
            let may_continue = async {
                match in_flight.filter(|_| is_behind) {
                    Some((generation, until)) => {
                        let confirmed = applied.wait_for(|applied| *applied >= generation);
                        // The next message may be sent once the node acknowledges or the deadline passes, so ignore the
                        // result.
                        let _ = tokio::time::timeout_at(until.into(), confirmed).await;
                    }
                    None => std::future::pending().await,
                }
            };
            // A deferred task stop waits until all nodes have acknowledged the table that removes the task. Other
            // messages are not delayed meanwhile.
            let deferred_stop = session_state.next_deferred_stop();
            let stops_due = async {
                let is_responsive = |node| {
                    let state = self.manager.cluster().state();
                    state.node(node).is_some_and(|node| node.status == NodeStatus::Ready)
                };
                match deferred_stop {
                    Some((index, since)) => {
                        self.leadership.session_progress.wait_until_settled(index, since, is_responsive).await
                    }
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = wake.wait() => {}
                () = may_continue => {}
                () = stops_due => if self.send_deferred_stops(&mut session_state).await.is_err() { return },
                changed = manager_list.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Sends the task stops that were deferred. They become due in all sessions at once, so this takes a permit like
    /// any other update.
    async fn send_deferred_stops(&self, session_state: &mut SessionState) -> Result<(), ()> {
        let slot = self.sender.reserve().await.map_err(drop)?;
        let _permit = self.leadership.tables.acquire_prepare_permit().await;
        if let Some(message) = session_state.take_deferred_stops() {
            slot.send(Ok(Box::new(message)));
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Sends the list of managers and the trusted root certificates, if they have changed.
    pub(super) async fn send_manager_list(
        &self,
        session_state: &mut SessionState,
        manager_list: Arc<ManagerList>,
        node: &Arc<Node>,
    ) -> Result<(), ()> {
        if session_state.is_derived_from(&manager_list, node) {
            return Ok(());
        }
        let managers = manager_list.for_node(&self.name, Some(node));
        if session_state.managers.as_ref() != Some(&managers) {
            self.send(Down::Managers(managers.clone())).await?;
            session_state.managers = Some(managers);
        }
        if session_state.roots != manager_list.roots {
            if let Some(roots) = manager_list.roots.clone() {
                self.send(Down::Roots(roots)).await?;
            }
            session_state.roots.clone_from(&manager_list.roots);
        }
        session_state.derived_from = Some((manager_list, node.clone()));
        Ok(())
    }

    /// Sends the node's table and then its assignment, each in full or as the changes in `deltas`. Releases `permit`
    /// afterward. Returns the table's generation if a table was sent.
    pub(super) async fn send_updates(
        &self,
        session_state: &mut SessionState,
        latest: LatestState,
        deltas: Option<Vec<Arc<TableDelta>>>,
        permit: Option<SemaphorePermit<'_>>,
        urgency: (&SessionWaker, bool),
    ) -> Result<Option<u64>, ()> {
        let state = &latest.state;
        let index = latest.state.applied_index();
        let is_touched = !session_state.has_assignment()
            || deltas.as_ref().is_none_or(|versions| {
                versions.iter().any(|table_version| table_version.affects_node(self.node))
            });
        let (message, has_stops) =
            if is_touched { session_state.assignment_update(state, self.node) } else { (None, false) };
        if is_touched {
            self.has_fenced_tasks.store(session_state.has_fenced_tasks(), Ordering::Relaxed);
        }
        let table = if self.accepts_deltas {
            let update = session_state.update(&latest, deltas).await;
            let update = update.inspect_err(
                |error| tracing::error!(node = %self.node, %error, "cannot encode the node's table"),
            );
            update.map_err(drop)?.map(Down::Update)
        } else {
            session_state.changed_table(&latest, self.node).map(Down::Table)
        };
        // Release the permit early if sending has to wait for task stops, payloads or a large table.
        let mut payloads = message
            .as_ref()
            .map_or_else(Vec::new, |message| payloads::required_payloads(message, state, self.node));
        let permit =
            permit.filter(|_| !has_stops && payloads.is_empty() && !table.as_ref().is_some_and(is_large));

        let sent = table.as_ref().map(|_| index);
        session_state.table_version = latest.sequence;
        drop(latest);
        if let Some(route_files) = message.as_ref().and_then(route_files_of) {
            // A gateway blocks a route whose passwords it lacks, so they precede the table.
            self.send_payloads(&std::mem::take(&mut payloads)).await?;
            self.send(route_files).await?;
        }
        self.send_table(table, index, urgency).await?;
        if has_stops {
            // A task is told to stop once no node routes new connections to it. A new leader does not know yet
            // which nodes are alive, so it only uses the short timeout.
            self.leadership
                .session_progress
                .wait_until_settled(index, tokio::time::Instant::now(), |_| false)
                .await;
        }
        if let Some(message) = message {
            self.send_payloads(&payloads).await?;
            self.send(message).await?;
        }
        if permit.is_some() {
            // Yield so that this message is sent before the next node gets the permit. Otherwise a thousand
            // connections would send at once and delay all other traffic.
            tokio::task::yield_now().await;
        }
        Ok(sent)
    }

    /// Records the node's progress in a root CA rotation.
    pub(super) async fn record_certificates(&self) {
        const RETRY_INTERVAL: Duration = Duration::from_millis(100);
        let mut report_rx = self.certificate_report.subscribe();
        while report_rx.changed().await.is_ok() {
            loop {
                let reported = report_rx.borrow_and_update().clone();
                let cluster = self.manager.cluster();
                let state = self.manager.cluster().state();
                let Some(note) = root_ca::record_certificate_report(
                    &state,
                    self.node,
                    &reported.trusted,
                    &reported.issuer,
                ) else {
                    break;
                };
                if let Err(error) =
                    cluster.commit(vec![note], clock::cluster_time_after(state.cluster_time())).await
                {
                    tracing::warn!(node = %self.node, %error, "cannot record the node's certificate, trying again");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Sends a table. A large table needs a permit, except for the few nodes with urgent changes.
    pub(super) async fn send_table(
        &self,
        table: Option<Down>,
        index: u64,
        (wake, is_urgent): (&SessionWaker, bool),
    ) -> Result<(), ()> {
        let is_change = table.is_some();
        let permit = match &table {
            Some(table) if !is_urgent && is_large(table) => {
                let (permit, is_urgent) = tokio::select! {
                    biased;
                    permit = self.leadership.tables.acquire_permit() => (permit, false),
                    () = wake.wait_urgent() => (None, true),
                };
                // Restore the wakeup that `wait_urgent` consumed: it may have announced a change that is newer than
                // this table.
                if is_urgent {
                    wake.wake_urgently()
                } else {
                    wake.wake()
                }
                permit
            }
            _ => None,
        };
        if let Some(table) = table {
            self.send(table).await?;
        }
        self.leadership.session_progress.record_checked(self.node, self.epoch, index, is_change);
        if let Some(permit) = permit {
            let mut applied = self.applied_generation.subscribe();
            let _ =
                tokio::time::timeout(LARGE_ACK_TIMEOUT, applied.wait_for(|applied| *applied >= index)).await;
            drop(permit);
        }
        Ok(())
    }

    /// Sends the payloads that the next assignment needs, always leaving room in the queue for heartbeat replies.
    pub(super) async fn send_payloads(&self, payloads: &[Arc<Payload>]) -> Result<(), ()> {
        for payload in payloads {
            for index in 0..payloads::count(payload) {
                let chunk = payloads::encode_chunk(payload, index);
                let is_large = payloads::is_large(&chunk);
                self.send(Down::Payload(chunk)).await?;
                if is_large {
                    payloads::wait_until_drained(&self.sender).await;
                }
            }
        }
        Ok(())
    }

    pub(super) async fn send(&self, message: Down) -> Result<(), ()> {
        self.sender.send(Ok(Box::new(message))).await.map_err(|_| ())
    }

    /// If the node is a manager, records its wall clock and returns the cluster-wide wall time used for cron schedules.
    fn exchange_clocks(&self, wall_ms: u64) -> Option<WallTime> {
        let state = self.manager.cluster().state();
        let heartbeats = &self.leadership.heartbeats;
        state.node(self.node).filter(|node| node.role == Role::Manager)?;
        heartbeats.record_manager_clock(self.node, wall_ms, clock::cluster_time_after(state.cluster_time()));
        heartbeats.wall_time(self.manager.cluster())
    }

    pub(super) async fn receive_messages(
        &self,
        incoming: &mut (impl Stream<Item = Result<pb::FromNode, Status>> + Unpin),
        wake: &SessionWaker,
    ) -> &'static str {
        use pb::from_node::What as Up;
        // The sequence numbers and times of received heartbeats.
        let mut heartbeats: VecDeque<(u64, Instant)> = VecDeque::new();
        while let Some(message) = incoming.next().await {
            let Ok(message) = message else { return "connection lost" };
            let received_at = Instant::now();
            let state = self.manager.cluster().state();
            // Only a node's newest session is woken for changes. That can be an attempt which a broken link has delayed
            // and the node has given up, so this one must not go on as if it were alive.
            if state.node(self.node).is_some_and(|node| node.session > self.epoch) {
                let _ = self.send(superseded_message()).await;
                return "superseded by a newer one";
            }
            let now = clock::cluster_time_after(state.cluster_time());
            self.leadership.heartbeats.record_heartbeat(self.node, now);
            if state.node(self.node).is_some_and(|node| node.status != NodeStatus::Ready) {
                self.leadership.heartbeats.wake();
            }
            match message.what {
                Some(Up::Heartbeat(_)) if !reaches_quorum(&self.manager) => {
                    let text = "this manager has lost quorum";
                    self.leadership.heartbeats.record_redirect();
                    let _ = self.send(rejection_message(pb::rejection::Reason::NotLeader, text)).await;
                    return text;
                }
                Some(Up::Heartbeat(heartbeat)) => {
                    if let Some(instance) = self.leadership.machines.record_heartbeat(self.node, self.epoch) {
                        let counter =
                            DiskCounter { node: self.node, instance, value: heartbeat.disk_counter };
                        self.leadership.heartbeats.record_disk_counter(counter);
                    }
                    heartbeats.push_back((heartbeat.sequence, received_at));
                    let confirmed_at = self.leadership.leader_lease.confirmed_at();
                    let is_confirmed = |(_, heartbeat_at): &&(u64, Instant)| {
                        confirmed_at.is_some_and(|confirmed_at| *heartbeat_at <= confirmed_at)
                    };
                    let confirmed =
                        heartbeats.iter().take_while(is_confirmed).last().map_or(0, |(number, _)| *number);
                    heartbeats.retain(|(number, _)| *number >= confirmed);
                    if heartbeats.len() > UNCONFIRMED_HEARTBEATS_MAX {
                        heartbeats.pop_front();
                    }
                    let mut interval = self.leadership.heartbeats.interval();
                    if self.has_fenced_tasks.load(Ordering::Relaxed) {
                        interval = interval.min(FENCED_HEARTBEAT_INTERVAL_MAX);
                    }
                    let reply = pb::HeartbeatReply {
                        sequence: heartbeat.sequence,
                        confirmed,
                        pause_ms: interval.as_millis() as u32,
                        now_ms: now.0,
                        wall_ms: self.exchange_clocks(heartbeat.wall_ms).map_or(0, |time| time.0),
                    };
                    // If the queue is full, drop the reply: the node detects a slow session by itself.
                    let _ = self.sender.try_send(Ok(Box::new(Down::Heartbeat(reply))));
                }
                Some(Up::Reports(reports)) => {
                    if reports.reports.len() > REPORTS_MAX {
                        return "too many reports in one message";
                    }
                    let reports: Result<Vec<Report>, _> = reports
                        .reports
                        .into_iter()
                        .map(|report| convert::decode_report(self.node, report))
                        .collect();
                    match reports {
                        Ok(reports) => self.leadership.reports.add(reports),
                        Err(error) => {
                            tracing::warn!(node = %self.node, %error, "cannot decode a report");
                            return "cannot decode a report";
                        }
                    }
                }
                Some(Up::Taken(generation)) => {
                    self.leadership.session_progress.record_confirmed(self.node, self.epoch, generation);
                    self.applied_generation.send_replace(generation);
                }
                Some(Up::Missed(generation)) => {
                    tracing::warn!(node = %self.node, generation, "the node cannot apply a directory delta; sending a full resync");
                    self.missed_delta.store(true, Ordering::Relaxed);
                    wake.wake();
                }
                Some(Up::Papers(papers)) => {
                    self.certificate_report.send_replace(papers);
                }
                Some(Up::Volumes(names)) => {
                    self.volumes.send_replace(names);
                }
                Some(Up::Host(report)) => {
                    self.host.send_replace(report);
                }
                Some(Up::Load(report)) => match report.try_into() {
                    Ok(report) => self.manager.cluster().load().record(self.node, report),
                    Err(error) => tracing::warn!(node = %self.node, %error, "cannot decode a load report"),
                },
                Some(Up::Wake(calls)) => {
                    for (service, client) in calls.clients.into_iter().take(REPORTS_MAX) {
                        if client.parse::<std::net::IpAddr>().is_ok() {
                            self.manager.cluster().load().wake(rswarm_control::ServiceId(service), client);
                        }
                    }
                }
                // The node repeats this message when its Raft membership has changed.
                Some(Up::Hello(hello)) => {
                    if let Err(error) = replace_lost_member(&self.manager, self.node, &hello).await {
                        tracing::warn!(node = %self.node, %error, "cannot assign the manager a new Raft member ID");
                        return "the node needs a new Raft member ID";
                    }
                }
                None => {}
            }
        }
        "the node closed the connection"
    }
}

/// The part of an assignment delta that changes the files of HTTP routes, if there is one. Repeating it has no effect.
fn route_files_of(message: &Down) -> Option<Down> {
    let Down::Difference(delta) = message else { return None };
    Some(Down::Difference(pb::AssignmentDifference {
        generation: delta.generation,
        route_files: Some(delta.route_files.clone()?),
        payloads: delta.payloads.clone(),
        ..Default::default()
    }))
}
