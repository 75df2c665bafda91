//! The client against git's own server, and against packs that git would not send.

mod fetches;
#[allow(dead_code, reason = "other crates use the rest")]
#[path = "../../../chaos-tests/src/git_server.rs"]
mod git_server;
mod packs;
mod signatures;

use crate::{AllowedSigners, Client, Commit, Remote, Revision};
use anyhow::{Result, bail};
use git_server::GitServer;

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

async fn fetch(remote: &Remote, revision: &Revision, signers: Option<&str>) -> Result<Commit> {
    let mut client = Client::new(remote.clone(), |_| bail!("a host address"))?;
    let refs = client.list_refs(revision).await?;
    let head = revision.select(refs, |glob, tag| tag.starts_with(glob.trim_end_matches('*')))?;
    let signers = signers.map(AllowedSigners::parse).transpose()?;
    Commit::from_pack(client.download(&head).await?, &head, signers.as_ref())
}

#[track_caller]
fn assert_fails(result: Result<Commit>, expected: &str) {
    let error = format!("{:#}", result.expect_err(expected));
    assert!(error.contains(expected), "{error}");
}
