//! Tracks the Raft member ID to which the log on this disk belongs, and whether the log is
//! still there.
//!
//! A manager must not vote under a member ID whose earlier votes it has forgotten. So if its log is lost,
//! corrupt or reverted, the other managers assign it a new ID.

use crate::raft_dir;
use anyhow::{Context, Result};
use rswarm_containers::disk::write_atomically;
use rswarm_raft::OpenError;
use std::io::ErrorKind;
use std::path::Path;

/// The marker file that holds the Raft log's member ID, followed by the word for its [`Stage`].
const MARKER_FILE: &str = "raft.seat";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Claimed,
    Opened,
    /// The other managers remember votes or entries that the log has lost.
    Reverted,
}

impl Stage {
    fn word(self) -> &'static str {
        match self {
            Self::Claimed => "",
            Self::Opened => "begun",
            Self::Reverted => "reverted",
        }
    }
}

/// Why a Raft log that was opened before must not be opened again.
#[derive(Debug, thiserror::Error)]
enum LogLost {
    #[error("this manager's log in {0} is missing")]
    Missing(String),
    #[error("this manager's disk was reverted to an earlier state, or cloned")]
    Reverted,
}

fn read_marker(state_dir: &Path) -> Option<(u64, Stage)> {
    let text = std::fs::read_to_string(state_dir.join(MARKER_FILE)).ok()?;
    let mut words = text.split_whitespace();
    let member_id = words.next()?.parse().ok()?;
    let word = words.next();
    let stage = [Stage::Opened, Stage::Reverted].into_iter().find(|stage| Some(stage.word()) == word);
    Some((member_id, stage.unwrap_or(Stage::Claimed)))
}

fn write_marker(state_dir: &Path, member_id: u64, stage: Stage) -> Result<()> {
    let text = format!("{member_id} {}", stage.word());
    write_atomically(&state_dir.join(MARKER_FILE), text.trim_end().as_bytes())?;
    Ok(())
}

/// Prepares the directory for the log of member ID `member_id`, removing any other member's log.
pub fn claim_directory(state_dir: &Path, member_id: u64) -> Result<()> {
    if read_marker(state_dir).is_none_or(|(noted, _)| noted != member_id) {
        rswarm_raft::wipe(&raft_dir(state_dir)).context("cannot remove an old manager's log")?;
        write_marker(state_dir, member_id, Stage::Claimed)?;
    }
    Ok(())
}

/// Call before opening the log of `member_id`. Completes an interrupted [`claim_directory`], and fails if the log
/// existed before and is now missing, or was reverted.
pub fn check_before_open(state_dir: &Path, member_id: u64) -> Result<()> {
    let dir = raft_dir(state_dir);
    let marker = read_marker(state_dir);
    if marker.is_some_and(|(marker, _)| marker != member_id) {
        return claim_directory(state_dir, member_id);
    }
    if is_reverted(state_dir) {
        return Err(LogLost::Reverted.into());
    }
    let is_present = rswarm_raft::exists(&dir).with_context(|| format!("cannot read {}", dir.display()))?;
    if !is_present && marker != Some((member_id, Stage::Claimed)) {
        return Err(LogLost::Missing(dir.display().to_string()).into());
    }
    Ok(())
}

/// Records that the Raft log of `member_id` exists, so that its loss can be detected. Call this after opening the log
/// and before sending any Raft message.
pub fn mark_opened(state_dir: &Path, member_id: u64) -> Result<()> {
    if read_marker(state_dir) != Some((member_id, Stage::Opened)) {
        write_marker(state_dir, member_id, Stage::Opened)?;
    }
    Ok(())
}

/// Records that the log has gone back in time. The managers that noticed may forget it.
pub fn mark_reverted(state_dir: &Path, member_id: u64) -> Result<()> {
    write_marker(state_dir, member_id, Stage::Reverted)
}

/// Whether the log was [marked as reverted](mark_reverted). It is still readable.
pub fn is_reverted(state_dir: &Path) -> bool {
    read_marker(state_dir).is_some_and(|(_, stage)| stage == Stage::Reverted)
}

/// Removes the log, and the record of its member ID.
pub fn discard_log(state_dir: &Path) -> Result<()> {
    rswarm_raft::wipe(&raft_dir(state_dir)).context("cannot remove the manager's log")?;
    match std::fs::remove_file(state_dir.join(MARKER_FILE)) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", state_dir.join(MARKER_FILE).display()))
        }
        _ => Ok(()),
    }
}

/// Describes the damage if the error means that the log is missing or corrupt, which cannot be repaired locally.
pub fn describe_log_loss(error: &anyhow::Error) -> Option<String> {
    if let Some(lost) = error.downcast_ref::<LogLost>() {
        return Some(lost.to_string());
    }
    match error.downcast_ref::<OpenError>() {
        Some(error @ (OpenError::Damaged { .. } | OpenError::Outdated { .. })) => Some(error.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_of(dir: &Path) -> std::path::PathBuf {
        let path = raft_dir(dir).join("0000000000000001.wal");
        std::fs::create_dir_all(raft_dir(dir)).unwrap();
        std::fs::write(&path, b"log").unwrap();
        path
    }

    #[test]
    fn an_initialized_log_is_not_initialized_again() {
        let dir = tempfile::tempdir().unwrap();
        claim_directory(dir.path(), 3).unwrap();
        check_before_open(dir.path(), 3).expect("it has yet to begin");
        mark_opened(dir.path(), 3).unwrap();
        assert!(
            describe_log_loss(&check_before_open(dir.path(), 3).unwrap_err()).unwrap().contains("is missing")
        );
        let log = log_of(dir.path());
        check_before_open(dir.path(), 3).expect("it is there");
        assert!(log.exists());

        // Without the file, it is not known whether a log was started.
        std::fs::remove_file(dir.path().join(MARKER_FILE)).unwrap();
        check_before_open(dir.path(), 3).expect("a log that is there is used");
        std::fs::remove_file(log).unwrap();
        assert!(describe_log_loss(&check_before_open(dir.path(), 3).unwrap_err()).is_some());
    }

    #[test]
    fn the_log_of_another_member_id_is_discarded() {
        let dir = tempfile::tempdir().unwrap();
        claim_directory(dir.path(), 3).unwrap();
        mark_opened(dir.path(), 3).unwrap();
        let log = log_of(dir.path());
        claim_directory(dir.path(), 3).unwrap();
        assert!(log.exists(), "it is its own");
        check_before_open(dir.path(), 5).expect("the identity was written, and then the power went");
        assert!(!log.exists());
        check_before_open(dir.path(), 5).expect("it has yet to begin");
    }
}
