//! A build context. The client lists its files, and uploads those that the cache lacks once a step needs them.

use std::collections::{BTreeMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Write;
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, Result, ensure};
use pb::build_context_entry::Kind as WireKind;
use ring::digest::SHA256;
use rswarm_dockerfile::Lines;
use rswarm_proto::v1 as pb;
use rustix::fs::Timespec;

use crate::cache::{Cache, Key};
use crate::files::{Data, Entry, EntryBudget, Kind, Sha256, Tree, content_key};
use crate::lock;
use crate::progress::Progress;
use crate::session::{Request, Session};

const CONTEXT_BYTES_MAX: u64 = 32 << 30;
/// Small enough that a request fits into a gRPC message even if all paths have the maximum length.
const FILES_PER_REQUEST: usize = 1000;
/// The placeholder for a file whose hash the client did not send.
const UNKNOWN_HASH: Sha256 = [0; 32];

pub struct Context<'a> {
    /// A cache key that covers all files in the build context.
    pub key: Key,
    pub listing: Arc<Listing>,
    uploader: Uploader<'a>,
    is_uploaded: Mutex<bool>,
}

/// Entries by path.
#[derive(Default)]
pub struct Listing(BTreeMap<OsString, Entry>);

struct Uploader<'a> {
    session: &'a Session,
    cache: &'a Cache,
    context: String,
}

struct ListedFile {
    path: OsString,
    size: u64,
    hash: Sha256,
}

impl<'a> Context<'a> {
    pub fn list(session: &'a Session, cache: &'a Cache, request: pb::BuildListRequest) -> Result<Self> {
        let uploader = Uploader { session, cache, context: request.context.clone() };
        let mut listing = Listing::default();
        let mut budget = EntryBudget::default();
        let is_git = request.git.is_some();
        let receive = || {
            session.request_parts(Request::List(request), &mut |reply| {
                reply.entries.iter().try_for_each(|entry| listing.add(entry, &mut budget))
            })
        };
        if is_git {
            receive()?;
        } else {
            let name = format!("load context {}", uploader.context).trim_end().to_owned();
            Progress::track(session, name, Lines::default(), |progress| {
                progress.start("");
                receive()
            })?;
        }
        let bytes = listing.files().map(|file| file.size).fold(0, u64::saturating_add);
        ensure!(
            bytes <= CONTEXT_BYTES_MAX,
            "the build context is larger than {} GiB: exclude files in .dockerignore",
            CONTEXT_BYTES_MAX >> 30
        );

        let mut unknown: Vec<_> = listing.files().filter(|file| file.hash == UNKNOWN_HASH).collect();
        uploader.upload(&mut unknown)?;
        for ListedFile { path, size, hash } in unknown {
            listing
                .0
                .entry(path)
                .and_modify(|entry| entry.kind = Kind::File { data: Data::Cached(hash), size, inode: None });
        }
        let key = content_key(&mut listing.0.iter().map(|(path, entry)| (Path::new(path), entry)))?;
        Ok(Self { key, listing: Arc::new(listing), uploader, is_uploaded: Mutex::new(false) })
    }

    /// Has the client upload the files that are not yet cached, and returns the context's file tree.
    pub fn open(&self) -> Result<Arc<dyn Tree>> {
        let mut is_uploaded = lock(&self.is_uploaded);
        if !*is_uploaded {
            let mut seen = HashSet::new();
            let is_missing = |file: &ListedFile| {
                seen.insert((file.hash, file.size)) && !self.uploader.cache.retain_file(&file.hash, file.size)
            };
            self.uploader.upload(&mut self.listing.files().filter(is_missing).collect::<Vec<_>>())?;
            *is_uploaded = true;
        }
        Ok(self.listing.clone())
    }
}

impl Listing {
    fn add(&mut self, wire: &pb::BuildContextEntry, budget: &mut EntryBudget) -> Result<()> {
        let path = Path::new(OsStr::from_bytes(&wire.path));
        let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && !name.contains(&0);
        ensure!(
            wire.path.split(|byte| *byte == b'/').all(is_name),
            "invalid path in the build context: {path:?}"
        );
        let file = |data| Kind::File { data, size: wire.size, inode: None };
        let (kind, mode) = match WireKind::try_from(wire.kind)? {
            WireKind::Directory => (Kind::Directory, wire.mode),
            WireKind::Symlink => (Kind::Symlink(OsStr::from_bytes(&wire.link_target).into()), 0o777),
            WireKind::File if wire.size == 0 => (file(Data::Inline(String::new())), wire.mode),
            WireKind::File => {
                (file(Data::Cached(wire.sha256[..].try_into().unwrap_or(UNKNOWN_HASH))), wire.mode)
            }
        };
        let modified = Some(Timespec { tv_sec: wire.modified_seconds, tv_nsec: 0 });
        let entry = Entry { modified, ..Entry::new(kind, mode & 0o7777) };
        budget.add(path, &entry)?;
        self.0.insert(path.into(), entry);
        for parent in path.ancestors().skip(1) {
            if parent.as_os_str().is_empty() || self.0.contains_key(parent.as_os_str()) {
                break;
            }
            let entry = Entry::new(Kind::Directory, 0o755);
            budget.add(parent, &entry)?;
            self.0.insert(parent.into(), entry);
        }
        Ok(())
    }

    fn files(&self) -> impl Iterator<Item = ListedFile> {
        self.0.iter().filter_map(|(path, entry)| match entry.kind {
            Kind::File { data: Data::Cached(hash), size, .. } => {
                Some(ListedFile { path: path.clone(), size, hash })
            }
            _ => None,
        })
    }
}

impl Tree for Listing {
    fn get(&self, path: &Path) -> Result<Option<Entry>> {
        let root = || path.as_os_str().is_empty().then(|| Entry::new(Kind::Directory, 0o755));
        Ok(self.0.get(path.as_os_str()).cloned().or_else(root))
    }

    fn names(&self, directory: &Path) -> Result<Vec<OsString>> {
        let prefix = directory.join("").into_os_string();
        let following = self.0.range::<OsString, _>((Bound::Included(&prefix), Bound::Unbounded));
        let descendants = following.map_while(|(path, _)| path.as_bytes().strip_prefix(prefix.as_bytes()));
        Ok(descendants
            .filter(|name| !name.contains(&b'/'))
            .map(|name| OsStr::from_bytes(name).into())
            .collect())
    }
}

impl Uploader<'_> {
    /// Stores files in the cache. Verifies their hashes, and fills in the unknown ones.
    fn upload(&self, files: &mut [ListedFile]) -> Result<()> {
        let name = match files.len() {
            0 => return Ok(()),
            1 => "upload 1 file".into(),
            count => format!("upload {count} files"),
        };
        Progress::track(self.session, name, Lines::default(), |progress| {
            progress.start("");
            let mut done_bytes = 0;
            let total = files.iter().map(|file| file.size).sum();
            self.cache.check_space(total)?;
            let mut report = |bytes| {
                done_bytes += bytes;
                progress.report_transfer(done_bytes, total);
            };
            files.chunks_mut(FILES_PER_REQUEST).try_for_each(|files| self.upload_batch(files, &mut report))
        })
    }

    fn upload_batch(&self, files: &mut [ListedFile], report: &mut dyn FnMut(u64)) -> Result<()> {
        let paths = files.iter().map(|file| file.path.as_bytes().to_vec().into()).collect();
        let request = Request::Files(pb::BuildFilesRequest { context: self.context.clone(), paths });
        let temp = self.cache.temp_path();
        let mut next = 0;
        let mut partial = None;
        self.session.request_parts(request, &mut |reply| {
            for chunk in reply.chunks {
                let requested_file =
                    files.get_mut(next).context("the client sent more files than requested")?;
                let changed =
                    || format!("`{}` changed during the build: try again", requested_file.path.display());
                let (mut file, mut hasher, mut size) = match partial.take() {
                    Some(partial) => partial,
                    None => (File::create_new(&temp.0)?, ring::digest::Context::new(&SHA256), 0),
                };
                size += chunk.data.len() as u64;
                ensure!(size <= requested_file.size, changed());
                file.write_all(&chunk.data).context("cannot write to the build cache")?;
                hasher.update(&chunk.data);
                report(chunk.data.len() as u64);
                if !chunk.is_last {
                    partial = Some((file, hasher, size));
                    continue;
                }
                let hash: Sha256 = hasher.finish().as_ref().try_into()?;
                ensure!(
                    size == requested_file.size && [hash, UNKNOWN_HASH].contains(&requested_file.hash),
                    changed()
                );
                self.cache.insert_file(&temp, &file, &hash)?;
                requested_file.hash = hash;
                next += 1;
            }
            Ok(())
        })?;
        ensure!(next == files.len(), "the client sent fewer files than requested");
        Ok(())
    }
}
