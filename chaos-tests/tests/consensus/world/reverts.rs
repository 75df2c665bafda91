//! The fault that returns one manager's disk to an earlier copy, and the repair that a daemon would make.

use super::{RECOVERY_TIMEOUT, World, member};
use rswarm_raft::{MemberRole, RaftId};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The files of one manager.
pub struct DiskCopy(Vec<(PathBuf, Vec<u8>)>);

impl World {
    pub fn copy_disk(&self, id: u64) -> DiskCopy {
        let paths = fs::read_dir(self.dir(id)).unwrap().map(|entry| entry.unwrap().path());
        DiskCopy(paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect())
    }

    /// Powers a manager off and replaces its files.
    pub async fn revert_disk(&mut self, id: u64, copy: DiskCopy) {
        self.record.note(format_args!("revert {id}"));
        self.crash(id, true).await;
        for entry in fs::read_dir(self.dir(id)).unwrap() {
            fs::remove_file(entry.unwrap().path()).unwrap();
        }
        for (path, bytes) in copy.0 {
            fs::write(path, bytes).unwrap();
        }
    }

    /// Makes a manager forget entries that only a bare majority has, and possibly a vote.
    pub(super) async fn revert_a_disk(&mut self) {
        let victim = self.random_manager();
        let copy = self.copy_disk(victim);
        let others: Vec<u64> = self.ids().into_iter().filter(|id| *id != victim).collect();
        for lagging in &others[..others.len() / 2] {
            for id in self.ids() {
                self.network.cut(*lagging, id);
                self.network.cut(id, *lagging);
            }
        }
        self.pause(0, 2500).await;

        self.revert_disk(victim, copy).await;
        for id in others {
            // A manager that restarts no longer knows what the victim has acknowledged.
            if self.rng.percent(50) {
                self.crash(id, true).await;
            }
        }
        self.network.heal();
        self.restart().await;

        sleep(Duration::from_secs(2)).await;
        if self.logs().get(&victim).is_some_and(|(log, _)| log.status().reverted) {
            self.replace(victim).await;
        }
        // Only one disk may be behind at a time.
        for (id, (log, _)) in self.logs() {
            let catch_up = async {
                while log.read_index().await.is_err() {
                    sleep(Duration::from_millis(100)).await;
                }
            };
            if timeout(RECOVERY_TIMEOUT, catch_up).await.is_err() {
                self.record.add_violation(format!("manager {id} did not catch up after a revert"));
            }
        }
    }

    /// Replaces a member by one with a new ID and an empty log.
    async fn replace(&mut self, old: u64) {
        let new = self.known.last().expect("there are managers") + 1;
        self.crash(old, false).await;
        self.known.remove(&old);
        self.boot(new).await;
        let replacement = async {
            loop {
                if let Some(leader) = self.leader().map(|id| self.log(id))
                    && leader.remove(RaftId(old)).await.is_ok()
                    && leader.add(member(new), MemberRole::Voter, RECOVERY_TIMEOUT).await.is_ok()
                {
                    return;
                }
                sleep(Duration::from_millis(100)).await;
            }
        };
        if timeout(RECOVERY_TIMEOUT, replacement).await.is_err() {
            self.record.add_violation(format!("manager {old} was not replaced"));
        }
    }
}
