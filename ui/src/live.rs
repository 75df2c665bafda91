//! Keeps the board up to date while any page is open.
//!
//! All browsers share one polling loop.

use super::board::{Board, Cursor, Objects};
use super::to_json;
use rswarm_cli::view_model::{EventFeed, EventPosition, Snapshot, TaskCache};
use rswarm_client::{Client, SharedResponseAge};
use rswarm_proto::secret::random_bytes;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::sync::{Notify, watch};

/// The board, and the notifications between its writers and readers.
#[derive(Debug)]
pub(super) struct Live {
    board: Mutex<Board>,
    events: EventFeed,
    /// Sent after each change of the board. Its receivers are the open pages.
    changed: watch::Sender<()>,
    /// Notified when a page is opened.
    opened: Notify,
}

impl Live {
    pub(super) fn new() -> Self {
        Self {
            board: Mutex::new(Board::new(u64::from(u32::from_be_bytes(random_bytes())))),
            events: EventFeed::default(),
            changed: watch::Sender::new(()),
            opened: Notify::new(),
        }
    }

    /// Signals each change of the board from now on.
    pub(super) fn changes(&self) -> watch::Receiver<()> {
        let changes = self.changed.subscribe();
        self.opened.notify_one();
        changes
    }

    /// Returns the current version, and the message that updates a page to it from `seen`; `None` if the page is up to
    /// date.
    pub(super) fn message(&self, seen: Option<Cursor>) -> Option<(Cursor, String)> {
        let board = lock(&self.board);
        let version = board.version();
        (seen != Some(version)).then(|| (version, board.message(seen)))
    }

    /// Polls the cluster while a page is open.
    pub(super) async fn follow(&self, mut client: Client, ages: SharedResponseAge) {
        let (mut snapshot, mut cache) = (Snapshot::default(), TaskCache::default());
        loop {
            while self.changed.receiver_count() == 0 {
                self.opened.notified().await;
            }
            let began = Instant::now();
            snapshot.refresh(&mut client, &ages, &self.events, &mut cache).await;
            self.publish(&snapshot);
            self.events.wait_for_next_refresh(began.elapsed()).await;
        }
    }

    /// Reads the cluster's events as they happen.
    pub(super) async fn follow_events(&self, client: Client) {
        self.events.watch_cluster(client).await;
    }

    fn publish(&self, snapshot: &Snapshot) {
        let objects = objects(snapshot);
        if lock(&self.board).replace(objects) {
            self.changed.send_replace(());
        }
    }
}

fn objects(snapshot: &Snapshot) -> Objects {
    let mut objects = Objects::new();
    objects.insert("cluster".into(), to_json(&snapshot.cluster));
    objects.insert("problems".into(), to_json(&snapshot.problems));
    objects.extend(snapshot.nodes.iter().map(|(id, node)| (format!("node/{id}"), to_json(node))));
    objects.extend(snapshot.services.iter().map(|(id, service)| (format!("service/{id}"), to_json(service))));
    objects.extend(snapshot.tasks.iter().map(|(id, task)| (format!("task/{id}"), to_json(task))));
    objects.extend(snapshot.cron_jobs.iter().map(|(name, job)| (format!("job/{name}"), to_json(job))));
    objects.insert("backups".into(), to_json(&snapshot.backups));
    // The keys sort in event order.
    let key = |(index, position): &EventPosition| format!("event/{index:012}.{position:04}");
    objects.extend(snapshot.events.iter().map(|(at, event)| (key(at), to_json(event))));
    objects
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_up_to_date_browser_gets_no_message() {
        let live = Live::new();
        let mut changes = live.changes();
        let (seen, _) = live.message(None).expect("a new page gets the whole");
        live.publish(&Snapshot::unavailable("the daemon is gone"));
        assert!(changes.has_changed().expect("the board is there"));
        changes.mark_unchanged();
        let (seen, message) = live.message(Some(seen)).expect("there is news");
        assert!(message.contains(r#""trouble":"the daemon is gone""#), "{message}");
        live.publish(&Snapshot::unavailable("the daemon is gone"));
        assert!(!changes.has_changed().expect("the board is there"));
        assert_eq!(live.message(Some(seen)), None);
    }
}
