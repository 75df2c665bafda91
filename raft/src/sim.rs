//! Support for simulations: a disk with delays and power cuts, random numbers from a seed, and injected faults
//! that the tests must detect. Not part of a release (feature `sim`).

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;

/// The unit in which a disk writes: after a power cut, each unsynced sector survives or is lost.
const SECTOR: u64 = 512;

/// The simulated parts of a log; none by default.
#[derive(Clone, Debug, Default)]
pub struct Sim {
    /// The simulated disk under the log. Needs a current-thread runtime.
    pub disk: Option<Disk>,
    /// The injected faults.
    pub injected_faults: InjectedFaults,
}

/// Deliberate bugs that each break a Raft guarantee, to prove that the tests would detect them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InjectedFaults {
    /// Acknowledges writes before they are synced.
    pub ack_before_sync: bool,
    /// Lets a manager that believes it is the leader serve reads without confirming with a quorum.
    pub read_local_state: bool,
    /// Lets a leader continue to lead after a restart.
    pub restore_leader: bool,
    /// A candidate counts its own vote twice.
    pub vote_twice: bool,
    /// A manager trusts its disk, whatever its peers report.
    pub ignore_reverts: bool,
}

/// A simulated disk for one manager, from its start until it stops; clones share it. After [`Disk::cut_power`] or
/// [`Disk::stop_writes`] it accepts no more writes, and the restarted manager gets a new `Disk` on the same directory.
#[derive(Clone, Debug)]
pub struct Disk {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    dead: bool,
    sync: Duration,
    full: bool,
    /// Whether the next sync fails.
    fails_next_sync: bool,
    unsynced: Vec<UnsyncedWrite>,
}

/// A write that a power cut may undo.
#[derive(Debug)]
struct UnsyncedWrite {
    file: Arc<File>,
    offset: u64,
    before: Vec<u8>,
}

impl Disk {
    /// Creates a simulated disk on which each fsync takes `sync`.
    pub fn new(sync: Duration) -> Self {
        Self { state: Arc::new(Mutex::new(State { sync, ..State::default() })) }
    }

    /// Sets how long each fsync takes.
    pub fn set_sync_time(&self, sync: Duration) {
        self.state().sync = sync;
    }

    /// Sets whether the disk reports that it is full. The current log segment can still be written.
    pub fn set_full(&self, full: bool) {
        self.state().full = full;
    }

    /// Makes the next sync fail, losing the data that the sync should have made durable.
    pub fn fail_next_sync(&self) {
        self.state().fails_next_sync = true;
    }

    pub(crate) fn is_full(&self) -> bool {
        self.state().full
    }

    /// Simulates a process exit: further writes fail, but data that was already written is kept.
    pub fn stop_writes(&self) {
        self.state().dead = true;
    }

    /// Simulates a power failure. For each unsynced sector, `survives` picks the result: 0 keeps the old content,
    /// 1 keeps only the first half of the new content, and 2 keeps all of the new content.
    pub fn cut_power(&self, mut survives: impl FnMut() -> u8) -> io::Result<()> {
        let mut state = self.state();
        state.dead = true;
        for write in std::mem::take(&mut state.unsynced).into_iter().rev() {
            let end = write.offset + write.before.len() as u64;
            let mut at = write.offset;
            while at < end {
                let next = (at / SECTOR + 1) * SECTOR;
                let next = next.min(end);
                let from = match survives() {
                    0 => at,
                    1 => at + (next - at) / 2,
                    _ => next,
                };
                let range = (from - write.offset) as usize..(next - write.offset) as usize;
                write.file.write_all_at(&write.before[range], from)?;
                at = next;
            }
        }
        Ok(())
    }

    /// Whether the power was cut or writes were stopped.
    pub fn is_dead(&self) -> bool {
        self.state().dead
    }

    pub(crate) fn sync_time(&self) -> Duration {
        self.state().sync
    }

    pub(crate) fn write(&self, file: &Arc<File>, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.lock_if_alive()?;
        let mut before = vec![0; bytes.len()];
        let mut len = 0;
        // Treat the space after the end of the file as zeros.
        while len < before.len() {
            match file.read_at(&mut before[len..], offset + len as u64)? {
                0 => break,
                read => len += read,
            }
        }
        file.write_all_at(bytes, offset)?;
        state.unsynced.push(UnsyncedWrite { file: file.clone(), offset, before });
        Ok(())
    }

    pub(crate) fn sync(&self, file: &Arc<File>) -> io::Result<()> {
        let mut state = self.lock_if_alive()?;
        if std::mem::take(&mut state.fails_next_sync) {
            return Err(io::Error::from_raw_os_error(5));
        }
        state.unsynced.retain(|write| !Arc::ptr_eq(&write.file, file));
        Ok(())
    }

    fn lock_if_alive(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state();
        if state.dead {
            return Err(io::Error::other("the disk has no power"));
        }
        Ok(state)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }
}

/// The points at which the power can be cut, in the log, its snapshots, the state machine and the membership.
pub const FAILPOINTS: [&str; 47] = [
    "log.append",
    "log.appended",
    "log.vote",
    "log.voted",
    "log.committed",
    "log.truncate",
    "log.truncated",
    "log.purge",
    "log.purge.marked",
    "log.purge.removed",
    "log.purged",
    "log.write",
    "log.written",
    "log.sync",
    "log.synced",
    "log.roll",
    "log.roll.spare",
    "log.roll.header",
    "log.roll.synced",
    "log.roll.named",
    "log.rolled",
    "snapshot.create",
    "snapshot.chunk",
    "snapshot.finish",
    "snapshot.synced",
    "snapshot.adopt",
    "snapshot.named",
    "snapshot.durable",
    "snapshot.old",
    "snapshot.read",
    "snapshot.received",
    "apply",
    "applied",
    "state.restore",
    "state.restored",
    "member.learn",
    "member.learned",
    "member.caught-up",
    "member.voter",
    "member.joint",
    "member.uniform",
    "member.demote",
    "member.demoted",
    "member.remove",
    "member.removed",
    "member.hand-over",
    "member.handed-over",
];

/// The failpoints in operations on a closed log: forcing a new cluster epoch, and creating a log from a backup.
pub const OFFLINE_FAILPOINTS: [&str; 6] =
    ["force.begin", "force.written", "begin.snapshot", "begin.vote", "begin.purge", "begun"];

type FailpointAction = Box<dyn FnOnce()>;

thread_local! {
    static ARMED: RefCell<Option<(String, FailpointAction)>> = const { RefCell::new(None) };
}

/// Calls `action` once, the next time this thread reaches `point`, and makes the interrupted operation fail. `point`
/// is one of [`FAILPOINTS`] or [`OFFLINE_FAILPOINTS`].
pub fn arm(point: &str, action: impl FnOnce() + 'static) {
    assert!(is_failpoint(point), "unknown failpoint {point}");
    ARMED.set(Some((point.to_owned(), Box::new(action))));
}

fn is_failpoint(point: &str) -> bool {
    FAILPOINTS.contains(&point) || OFFLINE_FAILPOINTS.contains(&point)
}

pub(crate) fn check_failpoint(point: &'static str) -> io::Result<()> {
    debug_assert!(is_failpoint(point), "failpoint {point} is not registered");
    let armed = ARMED.with_borrow_mut(|armed| armed.take_if(|(at, _)| at == point));
    let Some((_, action)) = armed else { return Ok(()) };
    action();
    Err(io::Error::other("the power failed"))
}

thread_local! {
    static SEED: Cell<u64> = Cell::new(RandomState::new().hash_one("election"));
}

/// Derives all random decisions in elections on this thread from `seed`.
pub fn seed(seed: u64) {
    SEED.set(seed);
}

/// The next generator that follows from [`seed`].
pub(crate) fn next_rng() -> StdRng {
    let seed = SEED.get();
    SEED.set(seed.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f));
    StdRng::seed_from_u64(seed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk_with(bytes: &[u8]) -> (Disk, Arc<File>) {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(bytes, 0).unwrap();
        (Disk::new(Duration::ZERO), Arc::new(file))
    }

    fn content(file: &File) -> Vec<u8> {
        let mut bytes = vec![0; file.metadata().unwrap().len() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        bytes
    }

    #[test]
    fn a_power_cut_loses_what_was_not_synced_by_sectors() {
        let (disk, file) = disk_with(&[0; 2048]);
        disk.write(&file, &[1; 700], 0).unwrap();
        disk.sync(&file).unwrap();
        disk.write(&file, &[2; 1300], 700).unwrap();
        // In the last write, the rest of the second sector survives, the third is torn, and the fourth is
        // lost.
        let mut fates = [2, 1, 0].into_iter();
        disk.cut_power(|| fates.next().unwrap()).unwrap();
        let bytes = content(&file);
        assert!(bytes[..700].iter().all(|byte| *byte == 1));
        assert!(bytes[700..1280].iter().all(|byte| *byte == 2));
        assert!(bytes[1280..].iter().all(|byte| *byte == 0));
        assert!(disk.write(&file, &[3], 0).is_err() && disk.sync(&file).is_err());
    }

    #[test]
    fn the_end_of_a_process_loses_nothing_that_was_written() {
        let (disk, file) = disk_with(&[0; 10]);
        disk.write(&file, &[1; 20], 0).unwrap();
        disk.stop_writes();
        assert_eq!(content(&file), [1; 20]);
        assert!(disk.write(&file, &[2], 0).is_err());
    }
}
