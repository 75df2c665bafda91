//! The size of a log with large entries is bounded by its settings, however many entries were written.

use std::path::Path;
use std::time::{Duration, Instant};

use super::TIMEOUT;
use bytes::Bytes;
use rswarm_raft::memory::{Network, NullStateMachine};
use rswarm_raft::{ClusterTag, Config, Log, Member, RaftId};

const ENTRIES: usize = 60;
const ENTRY_BYTES: usize = 1 << 20;
const LOG_BYTES_MAX: u64 = 8 << 20;

fn size(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).expect("the log's directory").flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

/// The log of a single manager, after this many entries.
async fn log_of(config: Config, entries: usize) -> (Network, Log) {
    let network = Network::new();
    let log = Log::open(config, NullStateMachine, network.transport(RaftId(1))).await.expect("an empty log");
    network.plug(RaftId(1), log.clone());
    let member = Member { id: RaftId(1), addr: "10.0.0.1:2377".into(), node: "n1".into() };
    log.bootstrap(member).await.expect("it leads");
    for number in 0..entries {
        let entry = Bytes::from(vec![number as u8; ENTRY_BYTES]);
        log.propose(entry).await.expect("it is alone");
    }
    (network, log)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_for_large_entries_is_bounded() {
    let root = tempfile::tempdir().expect("a directory");
    let mut config = Config::new(root.path(), RaftId(1), ClusterTag(7));
    config.log_bytes_max = LOG_BYTES_MAX;
    config.segment_bytes = 4 << 20;
    let (network, log) = log_of(config, ENTRIES).await;
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let memory = log.bytes_in_memory() as u64;
        let disk = size(root.path());
        if memory <= LOG_BYTES_MAX && disk <= 4 * LOG_BYTES_MAX {
            break;
        }
        assert!(Instant::now() < deadline, "{memory} bytes in memory and {disk} on disk");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // Followers that are slightly behind still find the last entries.
    let status = log.status();
    assert!(status.purged < status.applied, "{status:?}");
    network.disconnect(RaftId(1));
    log.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_log_releases_old_entries() {
    let root = tempfile::tempdir().expect("a directory");
    let mut config = Config::new(root.path(), RaftId(1), ClusterTag(7));
    config.quiet_after = Duration::from_millis(50);
    config.quiet_bytes_max = 2 << 20;
    // Far less than a busy log may hold.
    let (network, log) = log_of(config, 8).await;
    let deadline = Instant::now() + TIMEOUT;
    while log.bytes_in_memory() > 2 << 20 {
        assert!(Instant::now() < deadline, "{} bytes in memory", log.bytes_in_memory());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    network.disconnect(RaftId(1));
    log.shutdown().await;
}
