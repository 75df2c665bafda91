//! Interrupted changes of a closed log: a new cluster epoch is created atomically, and a restore
//! from a backup can be repeated.

use super::record::Record;
use super::registers::{Registers, View, encode};
use super::world::member;
use rswarm_chaos::history::RegisterOp;
use rswarm_raft::memory::Network;
use rswarm_raft::sim::arm;
use rswarm_raft::{
    ClusterEpoch, ClusterTag, Config, Frozen, Log, RaftId, create_from_backup, force_new_cluster,
};
use std::cell::Cell;
use std::io::{self, Write};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);
const WRITES: u64 = 20;

/// Simulates a crash at `point`.
///
/// # Errors
/// The data that was lost, or that the point was never reached.
pub fn survives(point: &str) -> Result<(), String> {
    let root = tempfile::tempdir().expect("a directory");
    let triggered = Rc::new(Cell::new(false));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build();
    let runtime = runtime.expect("a runtime starts");
    let _inside = runtime.enter();
    let arm_failpoint = || {
        let triggered = triggered.clone();
        arm(point, move || triggered.set(true));
    };
    let output = if point.starts_with("force") {
        runtime.block_on(start_and_write(root.path(), WRITES))?;
        arm_failpoint();
        let forced = force_new_cluster(&config(root.path()), &member(1), 7);
        let epoch = runtime.block_on(start_and_write(root.path(), WRITES))?;
        let new = ClusterEpoch::FIRST.next(7);
        let matches_expected = match point {
            "force.begin" => epoch == ClusterEpoch::FIRST,
            _ => epoch == new,
        };
        let again =
            force_new_cluster(&config(root.path()), &member(1), 9).map_err(|error| error.to_string())?;
        if !matches_expected
            || forced.is_ok()
            || again != epoch.next(9)
            || runtime.block_on(start_and_write(root.path(), WRITES))? != again
        {
            return Err(format!("{point}: the manager restarted in epoch {epoch}"));
        }
        Ok(())
    } else {
        arm_failpoint();
        let begin = || create_from_backup(&config(root.path()), &member(1), 100, Box::new(EmptySnapshot));
        if begin().is_ok() {
            return Err(format!("{point}: the failpoint was never reached"));
        }
        rswarm_raft::wipe(root.path()).map_err(|error| error.to_string())?;
        begin().map_err(|error| error.to_string())?;
        runtime.block_on(start_and_write(root.path(), 0)).map(drop)
    };
    if triggered.get() { output } else { Err(format!("{point}: the failpoint was never reached")) }
}

/// The state of registers that were never written.
struct EmptySnapshot;

impl Frozen for EmptySnapshot {
    fn write(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        let (registers, _) = Registers::new(Record::new(), false);
        rswarm_raft::StateMachine::freeze(&registers).write(to)
    }
}

fn config(dir: &Path) -> Config {
    Config::new(dir, RaftId(1), ClusterTag(1))
}

/// Starts the manager, lets it write up to `count`, and stops it; returns its cluster epoch.
async fn start_and_write(dir: &Path, count: u64) -> Result<ClusterEpoch, String> {
    let (registers, view): (_, View) = Registers::new(Record::new(), false);
    let network = Network::new();
    let log = Log::open(config(dir), registers, network.transport(RaftId(1))).await;
    let log = log.map_err(|error| format!("the manager did not start: {error}"))?;
    drop(log.bootstrap(member(1)).await);
    let leader_status =
        log.wait(TIMEOUT, |status| status.is_leader()).await.ok_or("the manager did not become leader")?;
    log.read_index().await.map_err(|error| format!("the read failed: {error}"))?;
    let stored = view.get(0);
    if stored != 0 && stored != count {
        return Err(format!("{count} was acknowledged, but the value is {stored}"));
    }
    for value in stored + 1..=count {
        log.propose(encode(0, RegisterOp::Write(value)))
            .await
            .map_err(|error| format!("the write failed: {error}"))?;
    }
    log.shutdown().await;
    Ok(leader_status.epoch)
}
