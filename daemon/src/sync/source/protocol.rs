//! The messages between the daemon and a sync process. Each side sends one: a line of JSON, then an attachment up to the
//! end of the stream. The process's JSON is a `Result` with a `SourceError`.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use rswarm_formats::files::repository::{Layout, PrepareOptions};
use rswarm_git::{Head, Remote, Revision};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(super) const COMMAND: &str = "sync-process";
/// The maximum size of a message from a sync process: more than the largest allowed commit, with its file contents and
/// paths.
pub(super) const MESSAGE_BYTES_MAX: u64 = 36 << 20;
const JSON_BYTES_MAX: usize = 4 << 20;

#[derive(Serialize, Deserialize)]
pub(super) enum Job {
    /// Looks up the newest commit of a branch or tag. The result is a `Head`.
    Poll(Remote, Revision),
    /// Downloads a commit. The result is a `Commit`, with its files as the message's attachment.
    Fetch { remote: Remote, head: Head, signers: String },
    /// Finds the stacks in the attached commit files. The result is a list of `StackSource`.
    Discover(Layout),
    /// Prepares one stack from the attached commit files. The result is a list of warnings, with the encoded
    /// `DeclaredSet` as the attachment.
    Prepare(Layout, PrepareOptions),
}

pub(super) fn json_line(value: &impl Serialize) -> Result<String> {
    Ok(serde_json::to_string(value)? + "\n")
}

pub(super) fn split_message<T: DeserializeOwned>(message: Vec<u8>) -> Result<(T, Bytes)> {
    let end = message.iter().take(JSON_BYTES_MAX).position(|byte| *byte == b'\n');
    let end = end.context("the message of the sync process is too large")?;
    Ok((serde_json::from_slice(&message[..end])?, Bytes::from(message).slice(end + 1..)))
}
