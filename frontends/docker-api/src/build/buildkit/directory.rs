//! A directory on the client, which is read through a session.

use super::diff_copy::{ListedFile, Transfer};
use super::{HashCache, Session};
use crate::build::archive::resolve;
use crate::build::sources::Replies;
use crate::build::{IGNORE_FILE, check_text_size, parse_ignore_rules};
use crate::{Failure, pb};
use bytes::Bytes;
use pb::build_context_entry::Kind;
use std::sync::Arc;
use tokio::sync::Mutex;

pub(crate) struct Directory {
    session: Session,
    /// The client's name for the directory.
    name: String,
    hashes: Arc<HashCache>,
    pub(super) shared_key: String,
    /// Upload the files even if they look unchanged.
    pub(super) no_cache: bool,
    /// Patterns that replace those in the directory's `.dockerignore`.
    pub(super) excludes: Option<Vec<String>>,
    listing: Mutex<Listing>,
}

#[derive(Default)]
struct Listing {
    paths: Vec<String>,
    excludes: Vec<String>,
    /// The `DiffCopy` call that produced the listing, reused to download files; `None` after an error.
    transfer: Option<Transfer>,
}

impl Directory {
    pub(super) fn new(session: Session, name: String, hashes: Arc<HashCache>) -> Self {
        Self {
            session,
            name,
            hashes,
            shared_key: String::new(),
            no_cache: false,
            excludes: None,
            listing: Mutex::default(),
        }
    }

    /// Reads a Dockerfile or an ignore file.
    pub(super) async fn read_text(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        let mut transfer = Transfer::open(&self.session, &self.name, &[name.to_owned()], &[]).await?;
        let find = |path: &[u8], kind| {
            transfer.files.get(path).map(|file| &file.stat).filter(|stat| stat.kind() == Some(kind))
        };
        let path = resolve(name, &|path| Some(&find(path, Kind::Symlink)?.link)).unwrap_or_default();
        let Some(file) = find(&path, Kind::File) else {
            // A dangling symbolic link is an error, because silently skipping an ignore file would expose the files
            // that it excludes.
            let message = format!(
                "{name} is a symbolic link to a file that is missing or outside its directory; replace it with a copy"
            );
            return find(name.as_bytes(), Kind::Symlink).map_or(Ok(None), |_| Err(Failure::invalid(message)));
        };
        check_text_size(name, file.size)?;
        transfer.request(&[path]).await?;
        let mut content = Vec::new();
        while let Some(chunk) = transfer.next_chunk().await? {
            content.extend_from_slice(&chunk);
        }
        Ok(Some(content.into()))
    }

    pub(super) async fn read_excludes(&self, name: &str) -> Result<Option<Vec<String>>, Failure> {
        self.read_text(name)
            .await?
            .map(|content| Ok(parse_ignore_rules(name, &content)?.patterns()))
            .transpose()
    }

    pub(in crate::build) async fn list(
        &self,
        paths: Vec<String>,
        replies: &mut Replies,
    ) -> Result<(), Failure> {
        let mut listing = self.listing.lock().await;
        let excludes = match &self.excludes {
            Some(excludes) => excludes.clone(),
            None => self.read_excludes(IGNORE_FILE).await?.unwrap_or_default(),
        };
        let transfer = Transfer::open(&self.session, &self.name, &paths, &excludes).await?;
        for file in transfer.files.values() {
            if let Some(entry) = self.entry(file) {
                replies.push_entry(entry).await?;
            }
        }
        *listing = Listing { paths, excludes, transfer: Some(transfer) };
        Ok(())
    }

    pub(in crate::build) async fn send(&self, paths: &[Bytes], replies: &mut Replies) -> Result<(), Failure> {
        let mut listing = self.listing.lock().await;
        let mut transfer = match listing.transfer.take() {
            Some(transfer) if paths.iter().all(|path| transfer.can_request(path)) => transfer,
            _ => Transfer::open(&self.session, &self.name, &listing.paths, &listing.excludes).await?,
        };
        let mut unrequested = paths;
        for path in paths {
            unrequested = transfer.request(unrequested).await?;
            let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
            while let Some(chunk) = transfer.next_chunk().await? {
                hash.update(&chunk);
                replies.push_chunk(chunk, false).await?;
            }
            if let Some(file) = transfer.files.get(path) {
                self.hashes.insert(&self.shared_key, &file.stat, hash.finish());
            }
            replies.push_chunk(Bytes::new(), true).await?;
        }
        listing.transfer = Some(transfer);
        Ok(())
    }

    /// Converts a listed file to a build context entry. Hard links need no special handling: they are listed and
    /// requested like regular files.
    fn entry(&self, ListedFile { stat, .. }: &ListedFile) -> Option<pb::BuildContextEntry> {
        let kind = stat.kind()?;
        Some(pb::BuildContextEntry {
            path: stat.path.clone(),
            kind: kind.into(),
            mode: stat.permissions(),
            modified_seconds: stat.modified_ns.div_euclid(1_000_000_000),
            size: if kind == Kind::File { stat.size } else { 0 },
            sha256: if kind == Kind::File && !self.no_cache {
                self.hashes.get(&self.shared_key, stat)
            } else {
                Bytes::new()
            },
            link_target: if kind == Kind::Symlink { stat.link.clone() } else { Bytes::new() },
        })
    }
}
