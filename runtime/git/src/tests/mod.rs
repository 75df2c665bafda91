//! The client against git's own server, and against packs that git would not send.

mod fetches;
#[allow(dead_code, reason = "other crates use the rest")]
#[path = "../../../../chaos-tests/src/git_server.rs"]
mod git_server;
mod packs;
mod selections;
mod signatures;

use crate::{AllowedSigners, Client, Commit, FetchError, Remote, Revision, Selection};
use anyhow::{Result, bail};
use bytes::Bytes;
use git_server::GitServer;
use std::process::Command;

fn start_server() -> Option<(GitServer, Remote)> {
    if !GitServer::is_available() {
        rswarm_testing::skip_missing_program!("git is not installed");
        return None;
    }
    let server = GitServer::start().unwrap();
    let remote =
        Remote { url: server.url(), insecure: true, allows_host_addresses: true, ..Remote::default() };
    Some((server, remote))
}

#[track_caller]
fn sh(server: &GitServer, script: &str) {
    let status = Command::new("sh").args(["-ec", script]).current_dir(server.directory()).status();
    assert!(status.unwrap().success(), "{script}");
}

async fn fetch(remote: &Remote, revision: &Revision, signers: Option<&str>) -> Result<Commit> {
    fetch_selection(remote, revision, signers, &mut Selection::default(), &Bytes::new()).await
}

async fn fetch_selection(
    remote: &Remote,
    revision: &Revision,
    signers: Option<&str>,
    selection: &mut Selection,
    packs: &Bytes,
) -> Result<Commit> {
    let mut client = Client::new(remote.clone(), |_| bail!("a host address"))?;
    let refs = client.list_refs(revision).await?;
    let head = revision.select(refs, |glob, tag| tag.starts_with(glob.trim_end_matches('*')))?;
    let signers = signers.map(AllowedSigners::parse).transpose()?;
    let commit = crate::fetch(&mut client, &head, signers.as_ref(), selection, packs).await;
    commit.map_err(|(FetchError::Unavailable(error) | FetchError::Invalid(error))| error)
}

#[track_caller]
fn assert_fails(result: Result<Commit>, expected: &str) {
    let error = format!("{:#}", result.expect_err(expected));
    assert!(error.contains(expected), "{error}");
}
