//! The receiving side of `FileSync.DiffCopy`.
//!
//! The client lists a directory, and then sends the files that we request by their position in the list. It sends each
//! file only once in a call, interleaves several, and ends each with an empty packet.

use super::grpc::{Writer, decode};
use super::messages::{Packet, Stat};
use super::session::{Responses, Session};
use crate::build::ListingSize;
use crate::{Failure, pb};
use bytes::{Bytes, BytesMut};
use pb::build_context_entry::Kind;
use prost::Message as _;
use std::collections::{BTreeMap, VecDeque};

const STAT: i32 = 0;
const REQUEST: i32 = 1;
const DATA: i32 = 2;
const ERROR: i32 = 4;

/// Limits on the number and total size of prefetched files. The client stops reading requests once it has 128 queued.
const WINDOW_FILES: usize = 128;
const WINDOW_BYTES: u64 = 4 << 20;
const PATTERNS_MAX: usize = 10_000;
const PATH_BYTES_MAX: usize = 4096;

/// An open `DiffCopy` call whose directory listing has been received, and on which files can now be requested.
pub(super) struct Transfer {
    requests: Writer,
    responses: Responses,
    pub(super) files: BTreeMap<Bytes, ListedFile>,
    window: VecDeque<Download>,
}

pub(super) struct ListedFile {
    pub(super) stat: Stat,
    /// The file's position in the listing, by which it is requested; `None` once it has been requested.
    id: Option<u32>,
}

struct Download {
    id: u32,
    path: Bytes,
    missing_bytes: u64,
    buffer: BytesMut,
    is_complete: bool,
}

impl Transfer {
    /// Starts a `DiffCopy` call, and receives the listing of `paths` and the targets of their symbolic links.
    pub(super) async fn open(
        session: &Session,
        directory: &str,
        paths: &[String],
        excludes: &[String],
    ) -> Result<Self, Failure> {
        if excludes.len() > PATTERNS_MAX {
            return Err(Failure::invalid(format!(".dockerignore has more than {PATTERNS_MAX} patterns")));
        }
        // List the whole directory if the paths cannot be sent as patterns. The client would treat a leading `!` as a
        // negation.
        let needs_all =
            paths.len() > PATTERNS_MAX || paths.iter().any(|path| path == "." || path.starts_with('!'));
        let mut metadata = Vec::new();
        for (name, flag, values) in [
            ("dir-name", "dir-name-encoded", &[directory.to_owned()][..]),
            ("followpaths", "followpaths-encoded", if needs_all { &[] } else { paths }),
            ("exclude-patterns", "exclude-patterns-encoded", excludes),
        ] {
            metadata.push((flag, "1".to_owned()));
            metadata.extend(values.iter().map(|value| (name, percent_encode(value))));
        }
        let (requests, responses) = session.call("moby.filesync.v1.FileSync/DiffCopy", &metadata)?;
        let mut transfer = Self { requests, responses, files: BTreeMap::new(), window: VecDeque::new() };
        let mut listing = ListingSize::default();
        for id in 0.. {
            let Some(mut stat) = transfer.receive(STAT).await?.stat else { break };
            listing.add(stat.path.len() + stat.link.len())?;
            if stat.path.len().max(stat.link.len()) > PATH_BYTES_MAX {
                return Err(Failure::invalid(format!(
                    "a path in the build context exceeds {PATH_BYTES_MAX} bytes"
                )));
            }
            // Copy the names so that they do not keep the whole packet, including its extended attributes, in memory.
            stat.path = Bytes::copy_from_slice(&stat.path);
            stat.link = Bytes::copy_from_slice(&stat.link);
            transfer.files.insert(stat.path.clone(), ListedFile { stat, id: Some(id) });
        }
        Ok(transfer)
    }

    /// Whether a file is listed and has not been requested yet.
    pub(super) fn can_request(&self, path: &[u8]) -> bool {
        self.files.get(path).is_some_and(|file| file.id.is_some())
    }

    /// Requests as many of these files as the prefetch window allows, and returns the paths not requested yet.
    pub(super) async fn request<'a>(&mut self, mut paths: &'a [Bytes]) -> Result<&'a [Bytes], Failure> {
        // The first file in the window is streamed rather than buffered, so it does not count toward the prefetch
        // limit.
        let mut prefetch_bytes: u64 =
            self.window.iter().skip(1).map(|file| file.missing_bytes + file.buffer.len() as u64).sum();
        while let [path, rest @ ..] = paths {
            let file = self.files.get_mut(path).ok_or_else(|| file_changed_error(path))?;
            if !self.window.is_empty() {
                prefetch_bytes = prefetch_bytes.saturating_add(file.stat.size);
            }
            if prefetch_bytes > WINDOW_BYTES || self.window.len() == WINDOW_FILES {
                break;
            }
            let id = file.id.take().ok_or_else(|| file_changed_error(path))?;
            let missing_bytes = file.stat.size;
            self.window.push_back(Download {
                id,
                path: path.clone(),
                missing_bytes,
                buffer: BytesMut::new(),
                is_complete: false,
            });
            self.requests.send(Packet { kind: REQUEST, id, ..Default::default() }.encode_to_vec()).await;
            paths = rest;
        }
        Ok(paths)
    }

    /// The next chunk of the earliest requested file; `None` at the end of that file.
    pub(super) async fn next_chunk(&mut self) -> Result<Option<Bytes>, Failure> {
        while let Some(first) = self.window.front_mut() {
            if !first.buffer.is_empty() {
                return Ok(Some(first.buffer.split().freeze()));
            }
            if first.is_complete {
                self.window.pop_front();
                break;
            }
            let Packet { id, data, .. } = self.receive(DATA).await?;
            let file = self.window.iter_mut().find(|file| file.id == id).ok_or_else(unexpected_packet)?;
            file.is_complete = data.is_empty();
            // Check the received size against the listing, because a file that the client cannot open arrives empty.
            let missing = file
                .missing_bytes
                .checked_sub(data.len() as u64)
                .filter(|missing| *missing == 0 || !file.is_complete);
            file.missing_bytes = missing.ok_or_else(|| file_changed_error(&file.path))?;
            file.buffer.extend_from_slice(&data);
        }
        Ok(None)
    }

    async fn receive(&mut self, expected: i32) -> Result<Packet, Failure> {
        let packet: Packet = decode(self.responses.receive().await?)?;
        match packet.kind {
            kind if kind == expected => Ok(packet),
            ERROR => Err(Failure::invalid(format!(
                "the client cannot read the build context: {:.1000}",
                String::from_utf8_lossy(&packet.data)
            ))),
            _ => Err(unexpected_packet()),
        }
    }
}

impl Stat {
    /// The file's type; `None` for special files such as devices and sockets, which are not part of a build context.
    pub(super) fn kind(&self) -> Option<Kind> {
        const DIRECTORY: u32 = 1 << 31;
        const SYMLINK: u32 = 1 << 27;
        /// The mask of the file type bits in a Go `FileMode` (`fs.ModeType`).
        const TYPE_MASK: u32 = 0x8f28_0000;
        match self.mode & TYPE_MASK {
            0 => Some(Kind::File),
            DIRECTORY => Some(Kind::Directory),
            SYMLINK => Some(Kind::Symlink),
            _ => None,
        }
    }

    /// Converts the Go `FileMode` to Unix permission bits. Go uses different bits for setuid, setgid and sticky.
    pub(super) fn permissions(&self) -> u32 {
        let special_bits =
            [(23, 0o4000), (22, 0o2000), (20, 0o1000)].map(|(bit, unix)| (self.mode >> bit & 1) * unix);
        self.mode & 0o777 | special_bits.iter().sum::<u32>()
    }
}

fn percent_encode(text: &str) -> String {
    let encode = |byte: u8| match byte {
        b'!'..=b'~' if byte != b'%' && byte != b'+' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}

fn file_changed_error(path: &[u8]) -> Failure {
    let path = String::from_utf8_lossy(path);
    Failure::invalid(format!(
        "{path} is unreadable or changed during the build; check its permissions, and build again"
    ))
}

fn unexpected_packet() -> Failure {
    Failure::invalid("the client sent an unexpected packet while uploading the build context")
}
