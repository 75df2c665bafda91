//! Keeps the web UI's cluster snapshot and object store (`Board`) up to date while any browser is connected.
//!
//! All browsers with the same roles share one polling loop, so the load on a manager does not grow with their number.
//! One session at a time runs that loop, with its own credentials.

use super::board::{Board, Cursor, Objects};
use super::error::HttpError;
use super::routes::in_all_namespaces;
use super::to_json;
use http::StatusCode;
use rswarm_cli::view_model::{EventFeed, EventPosition, Snapshot, TaskCache};
use rswarm_client::{Client, Connection, SharedResponseAge};
use rswarm_control::model::Grant;
use rswarm_proto::secret::random_bytes;
use rswarm_proto::v1 as pb;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;

/// How long a snapshot stays valid when no browser is subscribed to changes.
const UNWATCHED_LIFETIME: Duration = Duration::from_secs(1);
/// How long a session waits before it tries to poll again, after its roles could not be confirmed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A user's identity kind and grants, which determine what the user can see of the cluster.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Audience(Option<i32>, Vec<pb::Grant>);

impl From<&pb::WhoAmIResponse> for Audience {
    fn from(caller: &pb::WhoAmIResponse) -> Self {
        Self(caller.identity.as_ref().map(|it| it.kind), caller.grants.clone())
    }
}

/// The web UI's live view of the cluster: the latest snapshot, the versioned object store, and their change
/// notifications.
#[derive(Debug)]
pub(super) struct LiveView {
    /// Locked by the session that is currently polling. The flag records whether a browser has ever requested data.
    poller_lock: tokio::sync::Mutex<bool>,
    board: Mutex<Board>,
    /// Whether any client has subscribed to tasks. They are omitted until then, because the front end does not
    /// subscribe to them and they are most of a large cluster's objects.
    has_tasks: AtomicBool,
    /// Signals each change of `board`. Every connected browser tab holds a receiver.
    changed: watch::Sender<()>,
    /// Wakes the polling loop when the first browser subscribes, or when a request waits for a snapshot.
    refresh_requested: Notify,
    latest: watch::Sender<LatestSnapshot>,
    /// The user's grants, and a counter that is incremented to invalidate all data fetched so far.
    epoch: Mutex<(Vec<Grant>, u64)>,
}

#[derive(Clone, Debug, Default)]
struct LatestSnapshot {
    snapshot: Arc<Snapshot>,
    version: u64,
    epoch: u64,
    /// Whether the snapshot is fresh. Cleared when polling pauses because no browser is subscribed.
    is_current: bool,
}

impl LiveView {
    pub(super) fn new() -> Self {
        Self {
            poller_lock: Default::default(),
            board: Mutex::new(Board::new(u64::from(u32::from_be_bytes(random_bytes())))),
            has_tasks: AtomicBool::new(false),
            changed: watch::Sender::new(()),
            refresh_requested: Notify::new(),
            latest: watch::Sender::default(),
            epoch: Mutex::default(),
        }
    }

    /// Returns the current snapshot with its version number, waiting for a refresh if it is stale.
    pub(super) async fn snapshot(&self) -> Result<(u64, Arc<Snapshot>), HttpError> {
        let epoch = self.epoch();
        let mut updates = self.latest.subscribe();
        let mut latest = updates.borrow_and_update().clone();
        while !latest.is_current || latest.epoch < epoch {
            self.refresh_requested.notify_one();
            updates.changed().await.map_err(anyhow::Error::from)?;
            latest = updates.borrow_and_update().clone();
        }
        match &latest.snapshot.cluster {
            it if it.id.is_empty() => Err(HttpError::new(StatusCode::SERVICE_UNAVAILABLE, &it.problem)),
            _ => Ok((latest.version, latest.snapshot)),
        }
    }

    pub(super) fn epoch(&self) -> u64 {
        lock(&self.epoch).1
    }

    /// Makes later requests wait for a new snapshot.
    pub(super) fn invalidate(&self) {
        lock(&self.epoch).1 += 1;
    }

    /// Invalidates the snapshot if the user's grants have changed.
    pub(super) fn set_grants(&self, grants: &[Grant]) {
        let mut epoch = lock(&self.epoch);
        if epoch.0 != grants {
            *epoch = (grants.to_vec(), epoch.1 + 1);
        }
    }

    /// Subscribes to future changes of the object store.
    pub(super) fn changes(&self, with_tasks: bool) -> watch::Receiver<()> {
        if with_tasks && !self.has_tasks.swap(true, Ordering::Relaxed) && self.latest.borrow().version > 0 {
            self.update_board();
        }
        let changes = self.changed.subscribe();
        if self.changed.receiver_count() == 1 {
            self.refresh_requested.notify_one();
        }
        changes
    }

    /// Returns the current version, and the message that updates a page to it from `last_seen`; `None` if the page is up to
    /// date.
    pub(super) fn message(&self, last_seen: Option<Cursor>, with_tasks: bool) -> Option<(Cursor, String)> {
        let board = lock(&self.board);
        let version = board.version();
        (last_seen != Some(version)).then(|| (version, board.message(last_seen, with_tasks)))
    }

    /// Watches the cluster's events, and polls its state while a browser is connected. If the results are shared with
    /// an `audience` (users with the same roles), they are published only if they were read with those roles.
    pub(super) async fn follow(self: Arc<Self>, connection: Connection, audience: Option<Audience>) {
        // Stale reads let the web UI work while there is no leader.
        let ages = SharedResponseAge::default();
        let reader = in_all_namespaces(connection).client(Some(ages.clone()));
        loop {
            let mut is_wanted = self.poller_lock.lock().await;
            let events = EventFeed::default();
            let poll = async {
                if !*is_wanted {
                    self.refresh_requested.notified().await;
                    *is_wanted = true;
                }
                self.poll(reader.clone(), &ages, &events, audience.as_ref()).await;
            };
            tokio::select! {
                () = Box::pin(events.watch_cluster(reader.clone())) => {}
                () = Box::pin(poll) => {}
            }
            drop(is_wanted);
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Polls the cluster and publishes snapshots, until the client's roles can no longer be confirmed.
    async fn poll(
        &self,
        mut client: Client,
        ages: &SharedResponseAge,
        events: &EventFeed,
        audience: Option<&Audience>,
    ) {
        let published = || Snapshot::clone(&self.latest.borrow().snapshot);
        let mut snapshot = published();
        let mut cache = TaskCache::default();
        loop {
            let started_at = Instant::now();
            let epoch = self.epoch();
            if epoch != self.latest.borrow().epoch {
                (snapshot, cache) = Default::default();
            }
            snapshot.refresh(&mut client, ages, events, &mut cache).await;
            let elapsed = started_at.elapsed();
            if let Some(audience) = audience {
                match client.accounts.who_am_i(pb::WhoAmIRequest {}).await {
                    Ok(caller) if Audience::from(caller.get_ref()) == *audience => {}
                    Err(status) if status.code() != tonic::Code::Unauthenticated => {
                        let mut last = published();
                        last.cluster.problem = rswarm_client::Error::from(status).message;
                        return self.publish(last, epoch);
                    }
                    _ => return,
                }
            }
            // Clone the snapshot on a blocking thread, because copying thousands of tasks would stall this thread's
            // other requests.
            let copying = spawn_blocking(move || (snapshot.clone(), snapshot));
            let Ok((copy, original)) = copying.await else { return };
            snapshot = original;
            self.publish(copy, epoch);
            let delay = async {
                if self.changed.receiver_count() > 0 {
                    return events.wait_for_next_refresh(elapsed).await;
                }
                tokio::time::sleep(UNWATCHED_LIFETIME).await;
                self.latest.send_modify(|latest| latest.is_current = false);
                std::future::pending().await
            };
            tokio::select! {
                () = delay => {}
                () = self.refresh_requested.notified() => {}
            }
        }
    }

    fn publish(&self, snapshot: Snapshot, epoch: u64) {
        let mut latest = self.latest.borrow().clone();
        let is_changed = *latest.snapshot != snapshot;
        if is_changed || latest.epoch != epoch {
            latest.snapshot = Arc::new(snapshot);
            latest.version += 1;
        }
        let previous = self.latest.send_replace(LatestSnapshot { epoch, is_current: true, ..latest });
        // Drop the old snapshot on a blocking thread, because freeing thousands of tasks is slow.
        spawn_blocking(move || drop(previous));
        if is_changed {
            self.update_board();
        }
    }

    fn update_board(&self) {
        let mut board = lock(&self.board);
        let LatestSnapshot { snapshot, version, .. } = self.latest.borrow().clone();
        let mut objects = objects_without_tasks(&snapshot);
        if self.has_tasks.load(Ordering::Relaxed) {
            objects.extend(snapshot.tasks.iter().map(|(id, task)| (format!("task/{id}"), to_json(task))));
        } else {
            // Publish the snapshot's version instead of the tasks, so that browsers reload their lists even if only a
            // task has changed.
            objects.insert("snapshot".into(), version.to_string());
        }
        if board.replace(objects) {
            self.changed.send_replace(());
        }
    }
}

fn objects_without_tasks(snapshot: &Snapshot) -> Objects {
    let mut objects = Objects::new();
    objects.insert("cluster".into(), to_json(&snapshot.cluster));
    objects.insert("problems".into(), to_json(&snapshot.problems));
    objects.extend(snapshot.nodes.iter().map(|(id, node)| (format!("node/{id}"), to_json(node))));
    objects.extend(snapshot.services.iter().map(|(id, service)| (format!("service/{id}"), to_json(service))));
    objects.extend(snapshot.cron_jobs.iter().map(|(name, job)| (format!("job/{name}"), to_json(job))));
    objects.insert("backups".into(), to_json(&snapshot.backups));
    // Zero-pad the keys so that they sort in event order.
    let key = |(index, position): &EventPosition| format!("event/{index:012}.{position:04}");
    objects.extend(snapshot.events.iter().map(|(at, event)| (key(at), to_json(event))));
    objects
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_up_to_date_browser_gets_no_message() {
        let live = LiveView::new();
        let mut changes = live.changes(true);
        let (seen, _) = live.message(None, true).expect("a new page gets the whole");
        live.publish(Snapshot::unavailable("the daemon is gone"), 0);
        assert!(changes.has_changed().expect("the board is there"));
        changes.mark_unchanged();
        let (seen, message) = live.message(Some(seen), true).expect("there is news");
        assert!(message.contains(r#""trouble":"the daemon is gone""#), "{message}");
        live.publish(Snapshot::unavailable("the daemon is gone"), 0);
        assert!(!changes.has_changed().expect("the board is there"));
        assert_eq!(live.message(Some(seen), true), None);
    }

    #[tokio::test]
    async fn tasks_are_serialized_only_once_a_client_subscribes_to_them() {
        let live = LiveView::new();
        let mut snapshot = Snapshot::unavailable("gone");
        live.publish(snapshot.clone(), 0);
        let page = live.changes(false);
        snapshot.tasks.insert("1".into(), Default::default());
        live.publish(snapshot, 0);
        assert!(page.has_changed().expect("the board is there"));
        let has_task = || live.message(None, true).expect("a whole board").1.contains("task/1");
        assert!(!has_task());
        live.changes(true);
        assert!(has_task());
    }

    #[tokio::test]
    async fn one_session_polls_for_all_and_another_takes_over_when_it_ends() {
        let live = Arc::new(LiveView::new());
        let [first, second] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        let follow = |has_connected: Arc<AtomicBool>| {
            let connection = Connection::with_connector(Box::new(move || {
                has_connected.store(true, Ordering::Relaxed);
                Err(std::io::ErrorKind::NotFound.into())
            }));
            tokio::spawn(live.clone().follow(connection, None))
        };
        let polling = follow(first.clone());
        let _waiting = follow(second.clone());
        assert!(live.snapshot().await.is_err(), "there is no daemon");
        assert!(first.load(Ordering::Relaxed) && !second.load(Ordering::Relaxed));
        polling.abort();
        live.invalidate();
        assert!(live.snapshot().await.is_err());
        assert!(second.load(Ordering::Relaxed));
    }
}
