//! A build context that arrives as a tar archive. It is never unpacked: the contents of its files are hashed and
//! appended to an unlinked file in the state directory, and the names stay in memory.

use super::sources::{BATCH_BYTES, Replies};
use super::{Builds, IGNORE_FILE, ListingSize, check_text_size, missing_dockerfile, parse_ignore_rules};
use crate::{Client, Failure, pb};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use futures_util::stream::BoxStream;
use http::StatusCode;
use pb::build_context_entry::Kind;
use rswarm_system::tarball;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, Read, Write as _};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_blocking;
use tokio_util::io::{StreamReader, SyncIoBridge};

const CONTENT_BYTES_MAX: u64 = 16 << 30;
/// The disk space that an upload leaves free, because the Raft log is on the same disk.
const FREE_BYTES_MIN: u64 = 256 << 20;
const SYMLINKS_MAX: usize = 40;

/// The archive's entries by path, each with the offset of its data in the spool file.
type Index = BTreeMap<Bytes, (pb::BuildContextEntry, u64)>;

pub(super) struct Archive {
    contents: Arc<File>,
    index: Index,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Archive {
    pub(super) async fn receive(
        builds: &Builds,
        client: &Client,
        chunks: BoxStream<'static, Result<Bytes, Failure>>,
    ) -> Result<Self, Failure> {
        let permit = builds.archives.clone().acquire_owned().await.ok();
        let directory = client.clone().brief_status().await?.state_dir;
        let mut input =
            SyncIoBridge::new(StreamReader::new(chunks.map_err(|failure| io::Error::other(failure.message))));
        let received = spawn_blocking(move || {
            let contents = tempfile::tempfile_in(directory).map_err(disk_error)?;
            let index = spool(&mut input, &contents)?;
            // Drain the request body, because the client may still be sending tar padding.
            io::copy(&mut input.take(1 << 20), &mut io::sink()).map_err(read_error)?;
            Ok(Self { contents: Arc::new(contents), index, _permit: permit })
        });
        received.await.map_err(|error| disk_error(error.into()))?
    }

    pub(super) async fn dockerfile(&self, name: &str) -> Result<Bytes, Failure> {
        let found = match self.read_text(name).await? {
            None if name == "Dockerfile" => self.read_text("dockerfile").await?,
            found => found,
        };
        found.ok_or_else(|| missing_dockerfile(name))
    }

    /// Applies the ignore rules that a classic (non-BuildKit) client leaves to the server: it sends the Dockerfile and
    /// `.dockerignore` even if they are ignored, and does not support `NAME.dockerignore`.
    pub(super) async fn remove_ignored(&mut self, dockerfile: &str) -> Result<(), Failure> {
        let specific = format!("{dockerfile}{IGNORE_FILE}");
        if let Some(content) = self.read_text(&specific).await? {
            let rules = parse_ignore_rules(&specific, &content)?;
            let mut index = std::mem::take(&mut self.index);
            let filtered = spawn_blocking(move || {
                index.retain(|path, _| !rules.is_ignored(&String::from_utf8_lossy(path)));
                index
            });
            self.index = filtered.await.map_err(|error| disk_error(error.into()))?;
        } else if let Some(content) = self.read_text(IGNORE_FILE).await? {
            let rules = parse_ignore_rules(IGNORE_FILE, &content)?;
            for name in [dockerfile, IGNORE_FILE] {
                let path = normalize(name.as_bytes())?;
                if rules.is_ignored(&String::from_utf8_lossy(&path)) {
                    self.index.remove(&path);
                }
            }
        }
        Ok(())
    }

    /// Lists the build context's entries for the daemon. Top-level directories that `paths` cannot refer to are
    /// omitted, because the daemon caches all listed files.
    pub(super) async fn list(&self, paths: &[String], replies: &mut Replies) -> Result<(), Failure> {
        let roots: BTreeSet<&[u8]> = paths.iter().map(|path| first_name(path.as_bytes())).collect();
        let is_reached = |entry: &pb::BuildContextEntry| roots.contains(first_name(&entry.path));
        let needs_all = roots
            .iter()
            .any(|root| matches!(*root, b"" | b".") || root.iter().any(|byte| br"*?[\".contains(byte)))
            || self.index.values().any(|(entry, _)| entry.kind() == Kind::Symlink && is_reached(entry));
        for (entry, _) in self.index.values() {
            if !needs_all && !is_reached(entry) {
                continue;
            }
            replies.push_entry(entry.clone()).await?;
        }
        Ok(())
    }

    pub(super) async fn send(&self, paths: &[Bytes], replies: &mut Replies) -> Result<(), Failure> {
        for path in paths {
            let missing = || Failure::invalid(format!("{} is not in the build context", path.escape_ascii()));
            let (entry, offset) = self.index.get(path).ok_or_else(missing)?;
            for start in (0..entry.size).step_by(BATCH_BYTES) {
                let size = (entry.size - start).min(BATCH_BYTES as u64);
                replies
                    .push_chunk(self.read(offset + start, size).await?, start + size == entry.size)
                    .await?;
            }
        }
        Ok(())
    }

    async fn read_text(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        let link = |path: &[u8]| {
            Some(&self.index.get(path).filter(|(entry, _)| entry.kind() == Kind::Symlink)?.0.link_target)
        };
        match resolve(name, &link).and_then(|path| self.index.get(&path)) {
            Some((entry, offset)) if entry.kind() == Kind::File => {
                check_text_size(name, entry.size)?;
                self.read(*offset, entry.size).await.map(Some)
            }
            _ => Ok(None),
        }
    }

    async fn read(&self, offset: u64, size: u64) -> Result<Bytes, Failure> {
        let contents = self.contents.clone();
        let mut data = vec![0; size as usize];
        let read = spawn_blocking(move || contents.read_exact_at(&mut data, offset).map(|()| data.into()));
        read.await.unwrap_or_else(|error| Err(error.into())).map_err(disk_error)
    }
}

/// Follows the symbolic links in a path without leaving the context. Returns `None` for a loop.
pub(super) fn resolve<'a>(path: &'a str, read_link: &dyn Fn(&[u8]) -> Option<&'a Bytes>) -> Option<Bytes> {
    let reversed = |path: &'a [u8]| path.rsplit(|byte| *byte == b'/');
    let mut rest = Vec::from_iter(reversed(path.as_bytes()));
    let mut resolved = Vec::new();
    let mut links = 0;
    while let Some(name) = rest.pop() {
        match name {
            b"" | b"." => continue,
            b".." => _ = resolved.pop(),
            name => resolved.push(name),
        }
        let current = resolved.join(&b'/');
        if links > SYMLINKS_MAX || current.len() > 4096 {
            return None;
        }
        if let Some(target) = read_link(&current) {
            links += 1;
            resolved.truncate(if target.starts_with(b"/") { 0 } else { resolved.len().saturating_sub(1) });
            rest.extend(reversed(target));
        }
    }
    Some(resolved.join(&b'/').into())
}

fn spool(input: &mut dyn Read, contents: &File) -> Result<Index, Failure> {
    let position = Cell::new(0);
    let mut archive = tarball::Reader::new(CountingReader(decompress(input).map_err(read_error)?, &position));
    let mut output = BufWriter::with_capacity(BATCH_BYTES, contents);
    let mut index = Index::new();
    let mut listing = ListingSize::default();
    let mut end = 0u64;
    let mut buffer = vec![0; BATCH_BYTES];
    loop {
        let before = position.get();
        let header = match archive.next() {
            Ok(Some(header)) => header,
            Ok(None) => break,
            // Treat EOF here as the end of the archive, because `docker build -f -` omits the padding after the last
            // file.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && position.get() == before => break,
            Err(error) => return Err(read_error(error)),
        };
        listing.add(header.path.len() + header.link.len())?;
        let path = normalize(&header.path)?;
        let mut entry =
            pb::BuildContextEntry { mode: header.mode, modified_seconds: header.mtime, ..Default::default() };
        let mut offset = end;
        match header.kind {
            tarball::Kind::File => {
                end = end.saturating_add(header.size);
                check_space(contents, offset, end)?;
                let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
                while let count @ 1.. = archive.read(&mut buffer).map_err(read_error)? {
                    hash.update(&buffer[..count]);
                    output.write_all(&buffer[..count]).map_err(disk_error)?;
                }
                entry.size = header.size;
                entry.sha256 = Bytes::copy_from_slice(hash.finish().as_ref());
            }
            tarball::Kind::HardLink => {
                let target =
                    index.get(&normalize(&header.link)?).filter(|(entry, _)| entry.kind() != Kind::Directory);
                let missing = || {
                    Failure::invalid(format!(
                        "the hard link {} has no target in the build context",
                        header.name()
                    ))
                };
                (entry, offset) = target.ok_or_else(missing)?.clone();
            }
            tarball::Kind::Directory => entry.set_kind(Kind::Directory),
            tarball::Kind::Symlink => {
                (entry.kind, entry.link_target) = (Kind::Symlink.into(), header.link.into())
            }
            // As in `rswarm build`, special files are not part of a context.
            tarball::Kind::Device | tarball::Kind::Fifo => continue,
        }
        if !path.is_empty() {
            index.insert(path.clone(), (pb::BuildContextEntry { path, ..entry }, offset));
        }
    }
    output.flush().map_err(disk_error)?;
    Ok(index)
}

struct CountingReader<'a>(Box<dyn Read + 'a>, &'a Cell<usize>);

impl Read for CountingReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // Hide `UnexpectedEof`, so that truncated gzip data is not mistaken for the end of the archive.
        let count = self.0.read(buffer).map_err(io::Error::other)?;
        self.1.set(self.1.get() + count);
        Ok(count)
    }
}

fn decompress(input: &mut dyn Read) -> io::Result<Box<dyn Read + '_>> {
    let mut magic = Vec::new();
    input.take(2).read_to_end(&mut magic)?;
    let is_gzip = magic == [0x1f, 0x8b];
    let input = io::Cursor::new(magic).chain(input);
    // Limit the decompressed size, which also stops an archive that is an endless series of tar headers.
    Ok(if is_gzip {
        Box::new(flate2::read::MultiGzDecoder::new(input).take(2 * CONTENT_BYTES_MAX))
    } else {
        Box::new(input)
    })
}

/// Checks that the spool file may grow from `size` to `new_size`. Free disk space is measured at most once per MiB.
fn check_space(contents: &File, size: u64, new_size: u64) -> Result<(), Failure> {
    let too_large = |limit: &str| {
        let message = format!("the build context exceeds {limit}; exclude files in {IGNORE_FILE}");
        Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, message))
    };
    if new_size > CONTENT_BYTES_MAX {
        return too_large(&format!("{} GiB", CONTENT_BYTES_MAX >> 30));
    }
    if size >> 20 != new_size >> 20 {
        let disk = rustix::fs::fstatvfs(contents).map_err(|error| disk_error(error.into()))?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < new_size - size + FREE_BYTES_MIN {
            return too_large("the node's free disk space");
        }
    }
    Ok(())
}

fn first_name(path: &[u8]) -> &[u8] {
    path.split(|byte| *byte == b'/').next().unwrap_or_default()
}

fn normalize(path: &[u8]) -> Result<Bytes, Failure> {
    let names: Vec<&[u8]> =
        path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).collect();
    if names.contains(&&b".."[..]) {
        return Err(Failure::invalid(format!("{} is outside the build context", path.escape_ascii())));
    }
    Ok(names.join(&b'/').into())
}

fn read_error(error: io::Error) -> Failure {
    Failure::invalid(format!(
        "cannot read the build context as a plain or gzip-compressed tar archive: {error}"
    ))
}

fn disk_error(error: io::Error) -> Failure {
    Failure::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        format!("cannot store the build context on the node: {error}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symbolic_links_resolve_inside_the_context() {
        let links = [("a/up", "../../b"), ("a/root", "/etc"), ("a/near", "up"), ("loop", "loop")];
        let links = BTreeMap::from(links.map(|(path, target)| (Bytes::from(path), Bytes::from(target))));
        for (path, expected) in
            [("./a/near/x", Some("b/x")), ("a/root/passwd", Some("etc/passwd")), ("loop", None)]
        {
            assert_eq!(resolve(path, &|path| links.get(path)), expected.map(Bytes::from), "{path}");
        }
    }
}
