//! Tracks node sessions: which sessions must recheck the state, and which table each node has applied.
//! A task is told to stop only once no node routes new connections to it.

use rswarm_control::dispatch::affected_nodes::AffectedNodes;
use rswarm_control::ids::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// How long a task's stop is delayed for route acknowledgments from nodes that are unresponsive or have not found this
/// leader yet.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a task's stop is delayed for route acknowledgments from nodes that are alive but busy: about the length of
/// a generous client timeout.
const LIVE_NODE_ACK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long non-urgent work waits for live nodes to find a new leader.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// How often to check whether the nodes being waited for are still alive.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The progress of all sessions during a term as leader.
pub struct SessionProgress {
    sessions: Mutex<Sessions>,
    /// The log index up to which every node's routes are current.
    settled_index: watch::Sender<u64>,
    /// The number of nodes that have been notified of changes but have not applied them yet.
    lagging_count: watch::Sender<usize>,
}

#[derive(Default)]
struct Sessions {
    by_node: BTreeMap<NodeId, NodeProgress>,
    /// Sessions without pending changes, by the last index they have checked.
    idle: BTreeSet<(u64, NodeId)>,
    /// Sessions with pending changes, ordered by the log index up to which the node's routes are current.
    busy: BTreeSet<(u64, NodeId)>,
    /// The number of `busy` nodes that have been notified of changes but have not applied them yet.
    lagging_count: usize,
    /// Nodes that are expected to open a session soon, with a deadline for each. Until they connect, they keep using
    /// the routes that they last received.
    expected: BTreeMap<NodeId, Instant>,
    /// The Raft log index of the latest announced delta. The affected nodes are known up to this index.
    announced_index: u64,
}

/// Signals a session to check the state again.
#[derive(Default)]
pub struct SessionWaker {
    is_urgent: AtomicBool,
    notify: Notify,
}

impl SessionWaker {
    /// Signals the session without urgency.
    pub fn wake(&self) {
        self.notify.notify_one();
    }

    /// Waits for a signal.
    pub async fn wait(&self) {
        self.notify.notified().await;
    }

    /// Waits for an urgent signal. Other signals are consumed meanwhile.
    pub async fn wait_urgent(&self) {
        while !self.take_urgent() {
            self.wait().await;
        }
    }

    /// Signals the session to check at once.
    pub fn wake_urgently(&self) {
        self.is_urgent.store(true, Ordering::Relaxed);
        self.wake();
    }

    /// Whether the session has been signaled to check immediately. Resets the flag.
    pub fn take_urgent(&self) -> bool {
        self.is_urgent.swap(false, Ordering::Relaxed)
    }
}

#[derive(Default)]
struct NodeProgress {
    session: u64,
    wake: Arc<SessionWaker>,
    /// The Raft log index of the latest delta that affects the node.
    affected_index: u64,
    /// The latest Raft log index for which the session was woken.
    woken_index: u64,
    /// The latest Raft log index at which the session checked the node's endpoint table for changes.
    checked_index: u64,
    /// The generation of the last table sent to the node.
    sent_generation: u64,
    /// The generation of the last table that the node has confirmed.
    confirmed_generation: u64,
}

impl NodeProgress {
    fn is_idle(&self) -> bool {
        self.checked_index >= self.affected_index && self.confirmed_generation >= self.sent_generation
    }

    /// Whether the node has been notified of changes that it has not applied yet.
    fn is_behind(&self) -> bool {
        self.checked_index < self.woken_index || self.confirmed_generation < self.sent_generation
    }

    /// The log index up to which the node's routes are known to be current.
    fn settled_index(&self) -> u64 {
        if self.confirmed_generation >= self.sent_generation {
            self.checked_index
        } else {
            self.checked_index.min(self.confirmed_generation)
        }
    }
}

impl Sessions {
    /// Updates a node's progress, and moves the node to the `idle` or `busy` set.
    fn update(&mut self, node: NodeId, modify: impl FnOnce(&mut NodeProgress)) {
        let Some(mut progress) = self.take(node) else { return };
        modify(&mut progress);
        self.put(node, progress);
    }

    fn take(&mut self, node: NodeId) -> Option<NodeProgress> {
        let progress = self.by_node.remove(&node)?;
        self.set_containing(&progress).remove(&(progress.settled_index(), node));
        self.lagging_count -= usize::from(progress.is_behind());
        Some(progress)
    }

    fn put(&mut self, node: NodeId, progress: NodeProgress) {
        self.set_containing(&progress).insert((progress.settled_index(), node));
        self.lagging_count += usize::from(progress.is_behind());
        self.by_node.insert(node, progress);
    }

    /// Wakes a node's session if it has changes to check.
    fn wake(&mut self, node: NodeId) {
        self.update(node, |progress| {
            if progress.woken_index < progress.affected_index {
                progress.woken_index = progress.affected_index;
                progress.wake.wake();
            }
        });
    }

    fn set_containing(&mut self, progress: &NodeProgress) -> &mut BTreeSet<(u64, NodeId)> {
        if progress.is_idle() { &mut self.idle } else { &mut self.busy }
    }

    /// The log index up to which every node's routes are current. A node unaffected by a change counts as current.
    fn settled_index(&self) -> u64 {
        if !self.expected.is_empty() {
            return 0;
        }
        let min_index = |list: &BTreeSet<(u64, NodeId)>| list.first().map_or(u64::MAX, |(index, _)| *index);
        min_index(&self.busy).min(min_index(&self.idle).max(self.announced_index))
    }
}

impl SessionProgress {
    /// Creates the tracker for a new term as leader. The `expected` nodes are alive, and should open a session soon.
    pub fn new(expected: impl IntoIterator<Item = NodeId>) -> Self {
        let until = Instant::now() + ACK_TIMEOUT;
        let expected = expected.into_iter().map(|node| (node, until)).collect();
        let sessions = Sessions { expected, ..Sessions::default() };
        Self {
            sessions: Mutex::new(sessions),
            settled_index: watch::channel(0).0,
            lagging_count: watch::channel(0).0,
        }
    }

    /// Opens a session, replacing any older session of the node. The caller must check the state immediately and on
    /// every wakeup. Returns `None` if the node already has a newer session.
    pub fn open(&self, node: NodeId, session: u64) -> Option<Arc<SessionWaker>> {
        let mut wake = None;
        self.update_sessions(|sessions| {
            if sessions.by_node.get(&node).is_some_and(|existing| existing.session > session) {
                return;
            }
            let progress =
                NodeProgress { session, affected_index: 1, woken_index: 1, ..NodeProgress::default() };
            wake = Some(progress.wake.clone());
            sessions.expected.remove(&node);
            sessions.take(node);
            sessions.put(node, progress);
        });
        wake
    }

    /// Closes a session, but briefly keeps waiting for the node: it may only be reconnecting, and uses its old routes
    /// meanwhile.
    pub fn close(&self, node: NodeId, session: u64) {
        self.update_sessions(|sessions| {
            if sessions.by_node.get(&node).is_some_and(|progress| progress.session == session) {
                sessions.take(node);
                sessions.expected.insert(node, Instant::now() + ACK_TIMEOUT);
            }
        });
    }

    /// The number of open sessions.
    pub fn session_count(&self) -> usize {
        self.lock().by_node.len()
    }

    /// Announces a delta for the state at `index`. Affected nodes must check it; a table change affects all nodes. Only
    /// `urgent_nodes` are woken now; [`Self::wake`] wakes the rest.
    pub fn announce_delta(
        &self,
        index: u64,
        affected: &AffectedNodes,
        is_change: bool,
        urgent_nodes: &BTreeSet<NodeId>,
    ) {
        self.update_sessions(|sessions| {
            sessions.announced_index = index;
            let concerned: Vec<NodeId> = match affected {
                AffectedNodes::These(nodes) if !is_change => nodes.iter().copied().collect(),
                _ => sessions.by_node.keys().copied().collect(),
            };
            for node in concerned {
                sessions.update(node, |progress| progress.affected_index = index);
            }
            for node in urgent_nodes {
                sessions.update(*node, |progress| progress.wake.is_urgent.store(true, Ordering::Relaxed));
                sessions.wake(*node);
            }
        });
    }

    /// Wakes all sessions that have to check the latest delta, starting with the nodes whose assignment may
    /// differ.
    pub fn wake(&self, affected: &AffectedNodes) {
        self.update_sessions(|sessions| {
            let (first, others): (Vec<_>, Vec<_>) =
                sessions.busy.iter().map(|(_, node)| *node).partition(|node| affected.contains(*node));
            first.into_iter().chain(others).for_each(|node| sessions.wake(node));
        });
    }

    /// Records that a node's table was checked at this index. `sent` is whether a changed table was sent.
    pub fn record_checked(&self, node: NodeId, session: u64, index: u64, sent: bool) {
        self.update(node, session, |progress| {
            progress.checked_index = index;
            if sent {
                progress.sent_generation = index;
            }
        });
    }

    /// Notes that a node has confirmed a table.
    pub fn record_confirmed(&self, node: NodeId, session: u64, generation: u64) {
        self.update(node, session, |progress| {
            progress.confirmed_generation = progress.confirmed_generation.max(generation)
        });
    }

    /// Waits until all `ready` nodes have a session. [`Self::settled_index`] is not enough for this, because it soon
    /// stops counting nodes that have not found this leader.
    pub async fn wait_for_sessions(&self, ready: impl Fn() -> Vec<NodeId>) {
        let until = Instant::now() + RECONNECT_TIMEOUT;
        while Instant::now() < until && !ready().iter().all(|node| self.lock().by_node.contains_key(node)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every node's routes are current up to `index`. The timeout runs from `since`, and is longer for
    /// nodes that are alive.
    pub async fn wait_until_settled(
        &self,
        index: u64,
        since: Instant,
        is_responsive: impl Fn(NodeId) -> bool,
    ) {
        let mut settled = self.settled_index.subscribe();
        let wait = async {
            loop {
                let next = self.lock().expected.values().min().copied();
                let given_up = async {
                    match next {
                        Some(until) => tokio::time::sleep_until(until).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    // An error means that the term has ended.
                    _ = settled.wait_for(|settled| *settled >= index) => return,
                    () = given_up => {
                        let now = Instant::now();
                        self.update_sessions(|sessions| sessions.expected.retain(|_, until| *until > now));
                    }
                }
            }
        };
        if tokio::time::timeout_at(since + ACK_TIMEOUT, wait).await.is_ok() {
            return;
        }
        // Stop at the first responsive lagging node instead of collecting them all, because every session may poll
        // this.
        let is_awaited =
            || self.lock().busy.range(..(index, NodeId(0))).any(|(_, node)| is_responsive(*node));
        while since.elapsed() < LIVE_NODE_ACK_TIMEOUT && is_awaited() {
            if tokio::time::timeout(POLL_INTERVAL, settled.wait_for(|settled| *settled >= index))
                .await
                .is_ok()
            {
                return;
            }
        }
        tracing::debug!(index, late = ?self.lagging_nodes(index), "some nodes have not confirmed their routes in time");
    }

    /// The nodes whose routes do not reflect `index` yet.
    fn lagging_nodes(&self, index: u64) -> Vec<NodeId> {
        self.lock().busy.range(..(index, NodeId(0))).map(|(_, node)| *node).collect()
    }

    /// Waits until at most `lagging_max` nodes have unapplied changes that they were notified of.
    pub async fn await_caught_up(&self, lagging_max: usize) {
        let mut lagging = self.lagging_count.subscribe();
        // An error means that the term has ended.
        let _ = lagging.wait_for(|lagging| *lagging <= lagging_max).await;
    }

    fn update(&self, node: NodeId, session: u64, modify: impl FnOnce(&mut NodeProgress)) {
        self.update_sessions(|sessions| {
            if sessions.by_node.get(&node).is_some_and(|progress| progress.session == session) {
                sessions.update(node, modify);
            }
        });
    }

    fn update_sessions(&self, modify: impl FnOnce(&mut Sessions)) {
        let mut sessions = self.lock();
        modify(&mut sessions);
        let settled = sessions.settled_index();
        let lagging = sessions.lagging_count;
        self.settled_index.send_if_modified(|current| std::mem::replace(current, settled) != settled);
        self.lagging_count.send_if_modified(|current| std::mem::replace(current, lagging) != lagging);
    }

    fn lock(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    fn nobody(_: NodeId) -> bool {
        false
    }

    fn none() -> BTreeSet<NodeId> {
        BTreeSet::new()
    }

    #[tokio::test(start_paused = true)]
    async fn urgent_sessions_are_woken_first() {
        let session_progress = SessionProgress::new([]);
        let wakes = [A, B].map(|node| session_progress.open(node, 1).expect("there is no other"));
        for node in [A, B] {
            session_progress.record_checked(node, 1, 5, false);
        }
        session_progress.announce_delta(6, &AffectedNodes::default(), true, &[A].into());
        wakes[0].wait().await;
        assert!(wakes[0].take_urgent() && !wakes[0].take_urgent(), "it is asked once");
        assert!(wakes[1].wait().now_or_never().is_none());
        session_progress.record_checked(A, 1, 6, true);
        session_progress.record_confirmed(A, 1, 6);
        let began = Instant::now();
        session_progress.await_caught_up(0).await;
        assert_eq!(
            began.elapsed(),
            Duration::ZERO,
            "a session that was not woken does not keep others waiting"
        );
        session_progress.wait_until_settled(6, began, nobody).await;
        assert_eq!(began.elapsed(), ACK_TIMEOUT, "but it does not route as of this entry yet");

        session_progress.wake(&AffectedNodes::default());
        wakes[1].wait().await;
        assert!(!wakes[1].take_urgent());
        assert!(wakes[0].wait().now_or_never().is_none(), "a session that has looked is not woken again");
        session_progress.record_checked(B, 1, 6, true);
        session_progress.record_confirmed(B, 1, 6);
        let began = Instant::now();
        session_progress.wait_until_settled(6, Instant::now(), nobody).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_table_ack_is_awaited_for_a_second_or_longer_if_the_node_is_responsive() {
        let session_progress = SessionProgress::new([]);
        session_progress.open(A, 1);
        session_progress.open(B, 1);
        session_progress.record_checked(A, 1, 5, true);
        session_progress.record_checked(B, 1, 5, false);
        let began = Instant::now();
        session_progress.wait_until_settled(5, began, |node| node == B).await;
        assert_eq!(began.elapsed(), ACK_TIMEOUT, "the one that is heard is not the one that is late");
        let began = Instant::now();
        session_progress.wait_until_settled(5, began, |node| node == A).await;
        assert_eq!(began.elapsed(), LIVE_NODE_ACK_TIMEOUT);
        let began = Instant::now();
        session_progress.wait_until_settled(5, began, |_| began.elapsed() < ACK_TIMEOUT * 2).await;
        assert_eq!(began.elapsed(), ACK_TIMEOUT * 2, "until it is not heard any more");

        let began = Instant::now();
        let taking = async {
            tokio::time::sleep(ACK_TIMEOUT * 3).await;
            session_progress.record_confirmed(A, 1, 5);
        };
        tokio::join!(session_progress.wait_until_settled(5, began, |node| node == A), taking);
        assert_eq!(began.elapsed(), ACK_TIMEOUT * 3);
        session_progress.wait_until_settled(5, Instant::now(), nobody).await;
        assert_eq!(began.elapsed(), ACK_TIMEOUT * 3);
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_that_are_alive_have_time_to_find_a_new_leader() {
        let session_progress = SessionProgress::new([A]);
        let began = Instant::now();
        let opening = async {
            tokio::time::sleep(ACK_TIMEOUT * 3).await;
            session_progress.open(A, 1);
        };
        tokio::join!(session_progress.wait_for_sessions(|| vec![A]), opening);
        assert!((ACK_TIMEOUT * 3..ACK_TIMEOUT * 4).contains(&began.elapsed()), "{:?}", began.elapsed());
        let began = Instant::now();
        session_progress.wait_for_sessions(|| vec![A, B]).await;
        assert!(
            (RECONNECT_TIMEOUT..RECONNECT_TIMEOUT + ACK_TIMEOUT).contains(&began.elapsed()),
            "{:?}",
            began.elapsed()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_a_change_does_not_affect_is_not_woken() {
        let session_progress = SessionProgress::new([]);
        let [wakes_a, wakes_b] =
            [A, B].map(|node| session_progress.open(node, 1).expect("there is no other"));
        session_progress.record_checked(A, 1, 5, false);
        session_progress.record_checked(B, 1, 5, false);
        session_progress.announce_delta(6, &AffectedNodes::These([A].into()), false, &none());
        session_progress.wake(&AffectedNodes::default());
        wakes_a.wait().await;
        assert!(tokio::time::timeout(ACK_TIMEOUT, wakes_b.wait()).await.is_err(), "it is not woken");

        let began = Instant::now();
        session_progress.wait_until_settled(6, Instant::now(), nobody).await;
        assert_eq!(began.elapsed(), ACK_TIMEOUT, "the other is waited for");
        session_progress.record_checked(A, 1, 6, false);
        let began = Instant::now();
        session_progress.wait_until_settled(6, Instant::now(), nobody).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_whose_session_ended_has_a_second_to_come_back() {
        let session_progress = SessionProgress::new([]);
        session_progress.open(A, 1);
        session_progress.open(A, 2);
        session_progress.close(A, 1);
        let began = Instant::now();
        let closing = async {
            tokio::time::sleep(ACK_TIMEOUT / 4).await;
            session_progress.close(A, 2);
            tokio::time::sleep(ACK_TIMEOUT / 4).await;
            session_progress.open(A, 3);
            tokio::time::sleep(ACK_TIMEOUT / 4).await;
            session_progress.record_checked(A, 3, 5, false);
        };
        tokio::join!(session_progress.wait_until_settled(5, began, nobody), closing);
        assert_eq!(began.elapsed(), ACK_TIMEOUT * 3 / 4, "it routed as before until it was told anew");

        session_progress.close(A, 3);
        tokio::time::sleep(ACK_TIMEOUT / 2).await;
        let began = Instant::now();
        session_progress.wait_until_settled(6, began, nobody).await;
        assert_eq!(began.elapsed(), ACK_TIMEOUT / 2, "it is not expected for ever");
    }

    #[tokio::test]
    async fn a_delayed_older_session_does_not_replace_a_newer_one() {
        let session_progress = SessionProgress::new([]);
        let wake = session_progress.open(A, 2).expect("it is the first");
        session_progress.record_checked(A, 2, 5, false);
        assert!(session_progress.open(A, 1).is_none());
        session_progress.close(A, 1);
        session_progress.announce_delta(6, &AffectedNodes::These([A].into()), false, &none());
        session_progress.wake(&AffectedNodes::default());
        assert!(wake.wait().now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_leader_waits_a_second_for_existing_nodes() {
        let session_progress = SessionProgress::new([A, B]);
        let began = Instant::now();
        session_progress.open(A, 1);
        session_progress.record_checked(A, 1, 5, true);
        session_progress.record_confirmed(A, 1, 5);
        let opening = async {
            tokio::time::sleep(ACK_TIMEOUT / 4).await;
            session_progress.open(B, 1);
            session_progress.record_checked(B, 1, 5, true);
            tokio::time::sleep(ACK_TIMEOUT / 4).await;
            session_progress.record_confirmed(B, 1, 5);
        };
        tokio::join!(session_progress.wait_until_settled(5, Instant::now(), nobody), opening);
        assert_eq!(began.elapsed(), ACK_TIMEOUT / 2, "the other was waited for");

        let session_progress = SessionProgress::new([A, B]);
        let began = Instant::now();
        session_progress.open(A, 1);
        session_progress.record_checked(A, 1, 5, false);
        tokio::time::sleep(ACK_TIMEOUT / 2).await;
        session_progress.wait_until_settled(5, Instant::now(), nobody).await;
        assert_eq!(began.elapsed(), ACK_TIMEOUT, "a node that has not come by then is no longer expected");
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_delta_can_wait_until_most_nodes_have_applied_the_last() {
        let session_progress = SessionProgress::new([]);
        for node in [A, B] {
            session_progress.open(node, 1);
            session_progress.record_checked(node, 1, 5, true);
            session_progress.record_confirmed(node, 1, 5);
        }
        session_progress.await_caught_up(0).await;
        session_progress.announce_delta(6, &AffectedNodes::default(), true, &none());
        session_progress.wake(&AffectedNodes::default());
        session_progress.await_caught_up(2).await;
        let began = Instant::now();
        let taking = async {
            session_progress.record_checked(A, 1, 6, false);
            session_progress.record_checked(B, 1, 6, true);
            tokio::time::sleep(ACK_TIMEOUT).await;
            session_progress.record_confirmed(B, 1, 6);
        };
        tokio::join!(session_progress.await_caught_up(0), taking);
        assert_eq!(began.elapsed(), ACK_TIMEOUT);
    }
}
