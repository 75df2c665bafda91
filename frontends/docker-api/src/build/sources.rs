//! Replies to the daemon's requests for files, secrets, registry credentials and SSH agents.

use super::archive::Archive;
use super::buildkit::{Agents, Directory, Session};
use super::unsupported;
use crate::{Failure, pb};
use bytes::Bytes;
use pb::build_request::Kind;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The size at which a reply batch is sent, and the maximum size of a file chunk. The daemon accepts messages of up to
/// 1 MiB.
pub(super) const BATCH_BYTES: usize = 256 << 10;
/// An upper bound on the protobuf overhead of one entry or chunk, excluding its names and data.
const ITEM_OVERHEAD_BYTES: usize = 80;

/// Everything that a client provides to a build.
#[derive(Default)]
pub(super) struct Sources {
    /// The build contexts by name. The main context's name is the empty string.
    pub(super) contexts: BTreeMap<String, Context>,
    /// The registry credentials sent with a classic `POST /build`, by registry.
    pub(super) credentials: BTreeMap<String, Bytes>,
    /// The connection back to buildx.
    pub(super) session: Option<Session>,
    pub(super) agents: Agents,
}

pub(super) enum Context {
    Archive(Archive),
    Directory(Box<Directory>),
}

impl Sources {
    pub(super) async fn serve(self: Arc<Self>, request: Option<Kind>, mut replies: Replies) {
        if let Err(failure) = self.reply(request, &mut replies).await {
            replies.batch = pb::BuildReply { error: failure.message, ..Default::default() };
        }
        replies.batch.is_last = true;
        // Ignore the error, which only means that the build has already ended.
        let _ = replies.flush().await;
    }

    async fn reply(&self, request: Option<Kind>, replies: &mut Replies) -> Result<(), Failure> {
        match (request, &self.session) {
            (Some(Kind::List(list)), _) if list.git.is_some() => {
                return Err(unsupported(
                    "ADD of a Git repository from a Docker client",
                    "use `rswarm build`",
                ));
            }
            (Some(Kind::List(list)), _) => match self.context(&list.context)? {
                Context::Archive(archive) => archive.list(&list.paths, replies).await?,
                Context::Directory(directory) => directory.list(list.paths, replies).await?,
            },
            (Some(Kind::Files(files)), _) => match self.context(&files.context)? {
                Context::Archive(archive) => archive.send(&files.paths, replies).await?,
                Context::Directory(directory) => directory.send(&files.paths, replies).await?,
            },
            (Some(Kind::Secret(id)), Some(session)) => replies.batch.value = session.secret(id).await?,
            (Some(Kind::Secret(_)), None) => {}
            (Some(Kind::Credentials(registry)), Some(session)) => {
                replies.batch.value = session.credentials(&registry).await?
            }
            (Some(Kind::Credentials(registry)), None) => {
                replies.batch.value = self.credentials.get(&registry).cloned()
            }
            (Some(Kind::Agent(request)), Some(session)) => {
                replies.batch.value = self.agents.forward(session, request).await?
            }
            (Some(Kind::Agent(_)), None) | (None, _) => {
                return Err(Failure::invalid("the client cannot serve this request"));
            }
        }
        Ok(())
    }

    fn context(&self, name: &str) -> Result<&Context, Failure> {
        self.contexts
            .get(name)
            .ok_or_else(|| Failure::invalid(format!("the client has no build context `{name}`")))
    }
}

/// Sends the reply to one request in batches.
pub(super) struct Replies {
    id: u64,
    input: mpsc::Sender<pb::BuildInput>,
    batch: pb::BuildReply,
    batch_bytes: usize,
}

impl Replies {
    pub(super) fn new(id: u64, input: mpsc::Sender<pb::BuildInput>) -> Self {
        Self { id, input, batch: pb::BuildReply::default(), batch_bytes: 0 }
    }

    pub(super) async fn push_entry(&mut self, entry: pb::BuildContextEntry) -> Result<(), Failure> {
        let bytes = entry.path.len() + entry.link_target.len();
        self.batch.entries.push(entry);
        self.add_size_and_flush_if_full(bytes).await
    }

    pub(super) async fn push_chunk(&mut self, mut rest: Bytes, ends_file: bool) -> Result<(), Failure> {
        loop {
            let bytes = rest.len().min(BATCH_BYTES);
            let data = rest.split_to(bytes);
            self.batch.chunks.push(pb::BuildFileChunk { data, is_last: ends_file && rest.is_empty() });
            self.add_size_and_flush_if_full(bytes).await?;
            if rest.is_empty() {
                return Ok(());
            }
        }
    }

    async fn add_size_and_flush_if_full(&mut self, bytes: usize) -> Result<(), Failure> {
        self.batch_bytes += bytes + ITEM_OVERHEAD_BYTES;
        if self.batch_bytes < BATCH_BYTES { Ok(()) } else { self.flush().await }
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        self.batch_bytes = 0;
        let reply = pb::BuildReply { id: self.id, ..std::mem::take(&mut self.batch) };
        let input = pb::BuildInput { kind: Some(pb::build_input::Kind::Reply(reply)) };
        self.input.send(input).await.map_err(|_| Failure::invalid("the build has ended"))
    }
}
