//! Replies to the daemon's requests for listings, files, secrets and SSH agents.

use super::context::{BuildContext, Kind, Listing, read_error};
use super::git::{GitSource, Origin};
use super::inputs::Inputs;
use super::run_blocking;
use crate::pb;
use anyhow::{Context as _, Result};
use bytes::Bytes;
use pb::build_context_entry::Kind as WireKind;
use pb::build_request::Kind as Request;
use rswarm_dockerfile::GitUrl;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Read as _;
use std::sync::Arc;
use tempfile::TempDir;
use tokio::sync::mpsc;

/// Maximum size of a file chunk. A partial reply is also flushed once it reaches this size.
const CHUNK_BYTES: usize = 256 << 10;
/// An upper bound for the fixed-size fields of an entry or a chunk.
const OVERHEAD_BYTES: usize = 80;

pub struct Responder<'a> {
    inputs: &'a Inputs,
    sender: mpsc::Sender<pb::BuildInput>,
    listings: RefCell<BTreeMap<String, Arc<Listing>>>,
    checkouts: RefCell<Vec<TempDir>>,
}

impl<'a> Responder<'a> {
    pub fn new(inputs: &'a Inputs, sender: mpsc::Sender<pb::BuildInput>) -> Self {
        Self { inputs, sender, listings: RefCell::default(), checkouts: RefCell::default() }
    }

    /// Replies to one request. Errors are sent to the daemon, which knows the Dockerfile instruction that caused them.
    pub async fn reply(&self, request: pb::BuildRequest) {
        let id = request.id;
        let last = self.handle(request).await;
        let last =
            last.unwrap_or_else(|error| pb::BuildReply { error: format!("{error:#}"), ..Default::default() });
        // Ignore send errors: the build has ended, and its output stream reports why.
        let _ = self.sender.send(message(pb::BuildReply { id, is_last: true, ..last })).await;
    }

    /// Handles a request. Sends every part of the reply except the last, which is returned.
    async fn handle(&self, request: pb::BuildRequest) -> Result<pb::BuildReply> {
        let writer =
            ReplyWriter { id: request.id, sender: self.sender.clone(), part: Default::default(), bytes: 0 };
        let value = match request.kind.context("the daemon needs a newer client; see `rswarm version`")? {
            Request::List(request) => {
                let listing = self.list(request).await?;
                return run_blocking(move || writer.write_entries(&listing)).await;
            }
            Request::Files(request) => {
                let listing = self.listings.borrow().get(&request.context).cloned();
                let listing = listing.context("the daemon requested files before listing them")?;
                return run_blocking(move || writer.write_files(&listing, &request.paths)).await;
            }
            Request::Secret(id) => self.inputs.secrets.get(&id).cloned(),
            // Send no registry credentials: the node uses its own, as it does for `image pull`.
            Request::Credentials(_) => None,
            Request::Agent(request) => {
                self.inputs.agents.forward(request).await.context("cannot use the SSH agent")?
            }
        };
        Ok(pb::BuildReply { value, ..Default::default() })
    }

    async fn list(&self, request: pb::BuildListRequest) -> Result<Arc<Listing>> {
        let pb::BuildListRequest { context: name, paths, git } = request;
        let context = match git {
            None => self
                .inputs
                .contexts
                .get(&name)
                .with_context(|| format!("no build context is named `{name}`"))?
                .clone(),
            Some(git) => {
                let source = GitSource {
                    url: GitUrl::parse(&git.url).context("the source is not a Git URL")?,
                    origin: Origin::Dockerfile { agent: self.inputs.agents.default_socket() },
                    keep_git_dir: git.keep_git_dir,
                    checksum: &git.checksum,
                };
                let (temp, files) = source.check_out().await?;
                self.checkouts.borrow_mut().push(temp);
                BuildContext::new(files)
            }
        };
        let listing = Arc::new(run_blocking(move || context.list(&paths)).await?);
        self.listings.borrow_mut().insert(name, listing.clone());
        Ok(listing)
    }
}

/// Splits a reply into several messages, and blocks while the channel to the daemon is full.
struct ReplyWriter {
    id: u64,
    sender: mpsc::Sender<pb::BuildInput>,
    part: pb::BuildReply,
    bytes: usize,
}

impl ReplyWriter {
    fn write_entries(mut self, listing: &Listing) -> Result<pb::BuildReply> {
        for (path, entry) in &listing.entries {
            let (kind, target) = match &entry.kind {
                Kind::File => (WireKind::File, &[][..]),
                Kind::Directory => (WireKind::Directory, &[][..]),
                Kind::Symlink(target) => (WireKind::Symlink, &target[..]),
            };
            self.part.entries.push(pb::BuildContextEntry {
                path: Bytes::copy_from_slice(path),
                kind: kind.into(),
                mode: entry.mode,
                modified_seconds: entry.modified_seconds,
                size: entry.stamp.size,
                sha256: entry.sha256.map(|hash| Bytes::copy_from_slice(&hash)).unwrap_or_default(),
                link_target: Bytes::copy_from_slice(target),
            });
            self.advance(path.len() + target.len())?;
        }
        Ok(self.part)
    }

    fn write_files(mut self, listing: &Listing, paths: &[Bytes]) -> Result<pb::BuildReply> {
        for path in paths {
            let mut file = listing.open(path)?;
            let mut is_last = false;
            while !is_last {
                let mut data = vec![0; file.limit().min(CHUNK_BYTES as u64) as usize];
                let count = file.read(&mut data).map_err(|error| read_error(path, &error))?;
                data.truncate(count);
                // An early EOF is not an error here, because the daemon detects a file that has shrunk.
                is_last = count == 0 || file.limit() == 0;
                self.part.chunks.push(pb::BuildFileChunk { data: data.into(), is_last });
                self.advance(count)?;
            }
        }
        Ok(self.part)
    }

    fn advance(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes + OVERHEAD_BYTES;
        if self.bytes >= CHUNK_BYTES {
            self.bytes = 0;
            self.sender
                .blocking_send(message(pb::BuildReply { id: self.id, ..std::mem::take(&mut self.part) }))?;
        }
        Ok(())
    }
}

fn message(reply: pb::BuildReply) -> pb::BuildInput {
    pb::BuildInput { kind: Some(pb::build_input::Kind::Reply(reply)) }
}
