//! Caches the latest overlay table in a file, for use between a restart and the first contact with the leader.
//! The table may be large and change often, so writes are throttled. A power failure may lose the file, but it also
//! kills all containers that would need it.

use anyhow::Result;
use prost::Message;
use rswarm_containers::disk::write_without_sync;
use rswarm_control::dispatch::endpoints::EndpointTable;
use rswarm_proto::v1 as pb;
use std::path::PathBuf;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The maximum delay between writes.
const WRITE_DELAY_MAX: Duration = Duration::from_secs(1);
/// The delay between writes, as a multiple of the last write's duration.
const WRITE_DELAY_FACTOR: u32 = 10;

/// The on-disk cache of the latest endpoint table.
pub(super) struct TableCache {
    path: PathBuf,
    /// A table that is not in the file yet, with its generation.
    unsaved_table: Option<(EndpointTable, u64)>,
    /// The background write in progress, which returns its duration.
    write_task: Option<JoinHandle<Duration>>,
    /// The earliest time for the next write.
    next_write_at: Instant,
}

impl TableCache {
    /// Creates a cache with nothing to write.
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, unsaved_table: None, write_task: None, next_write_at: Instant::now() }
    }

    /// Reads the cached table from the file.
    pub(super) async fn load(&self) -> Option<EndpointTable> {
        let bytes = tokio::fs::read(&self.path).await.ok()?;
        let read = || -> Result<EndpointTable> { Ok(pb::Table::decode(bytes.as_slice())?.try_into()?) };
        let table = read();
        table.inspect_err(|error| tracing::warn!(%error, "cannot read the cached overlay table")).ok()
    }

    /// Queues a new table for writing.
    pub(super) fn queue_write(&mut self, table: EndpointTable, generation: u64) {
        self.unsaved_table = Some((table, generation));
    }

    /// Waits until there is a table to write and the delay has elapsed.
    pub(super) async fn wait_until_due(&mut self) {
        if self.unsaved_table.is_none() {
            std::future::pending().await
        }
        self.wait_for_write().await;
        tokio::time::sleep_until(self.next_write_at).await;
    }

    /// Starts writing the queued table. Call this after [`Self::wait_until_due`] resolves.
    pub(super) fn write(&mut self) {
        let Some((table, generation)) = self.unsaved_table.take() else { return };
        let path = self.path.clone();
        self.write_task = Some(rswarm_base::background::spawn_blocking(move || {
            let started_at = Instant::now();
            let message = pb::Table { generation, ..(&table).into() };
            if let Err(error) = write_without_sync(&path, &message.encode_to_vec()) {
                tracing::warn!(error = format!("{error:#}"), "cannot cache the overlay table");
            }
            started_at.elapsed()
        }));
    }

    /// Writes any queued table to the cache file, and waits for the write to finish.
    pub(super) async fn finish(&mut self) {
        self.wait_for_write().await;
        self.write();
        self.wait_for_write().await;
    }

    async fn wait_for_write(&mut self) {
        let Some(writing) = &mut self.write_task else { return };
        let elapsed = writing.await.unwrap_or(WRITE_DELAY_MAX);
        self.write_task = None;
        self.next_write_at = Instant::now() + write_delay(elapsed);
    }
}

/// The delay after a write of duration `elapsed`.
fn write_delay(elapsed: Duration) -> Duration {
    (elapsed * WRITE_DELAY_FACTOR).min(WRITE_DELAY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::NodeId;

    #[test]
    fn slow_writes_are_followed_by_long_pauses() {
        assert_eq!(write_delay(Duration::from_millis(3)), Duration::from_millis(30));
        assert_eq!(write_delay(Duration::from_secs(9)), WRITE_DELAY_MAX);
    }

    #[tokio::test]
    async fn the_last_of_several_tables_is_kept() {
        let table = |peers: u64| {
            let peer = |number| (NodeId(number), "192.0.2.1:2377".to_owned());
            EndpointTable { peers: (0..peers).map(peer).collect(), ..EndpointTable::default() }
        };
        let dir = tempfile::tempdir().expect("a directory");
        let mut cache = TableCache::new(dir.path().join("table.pb"));
        assert_eq!(cache.load().await, None);
        for tables in [1..2, 2..9] {
            for peers in tables {
                cache.queue_write(table(peers), peers);
            }
            cache.wait_until_due().await;
            cache.write();
        }
        cache.finish().await;
        assert_eq!(cache.load().await, Some(table(8)));
        assert_eq!(TableCache::new(dir.path().join("table.pb")).load().await, Some(table(8)));
    }
}
