//! A build context read from standard input. An archive is never extracted: its file contents go to one unnamed
//! temporary file, and its paths stay in memory.

use super::{ENTRIES_MAX, Entry, Kind, Stamp, Tree, components, split};
use anyhow::{Context as _, Result, bail, ensure};
use flate2::bufread::GzDecoder;
use rswarm_dockerfile::DOCKERFILE_BYTES_MAX;
use rswarm_system::tarball;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read};
use std::os::unix::fs::FileExt as _;

const DATA_BYTES_MAX: u64 = 32 << 30;
/// The limit for all paths and link targets together.
const PATH_BYTES_MAX: usize = 128 << 20;
const COMPRESSIONS: [(&str, &[u8]); 3] =
    [("bzip2", b"BZh"), ("xz", b"\xfd7zXZ"), ("zstd", b"\x28\xb5\x2f\xfd")];

/// A directory's entries by name, with the offsets of their data.
type Children = BTreeMap<Vec<u8>, (Entry, u64)>;

/// The build input from stdin: a tar archive, or a bare Dockerfile with an empty context.
#[derive(Default)]
pub struct StdinContext {
    pub archive: Archive,
    pub dockerfile: Option<Vec<u8>>,
}

#[derive(Default)]
pub struct Archive {
    data: Option<File>,
    directories: BTreeMap<Vec<u8>, Children>,
    count: usize,
    path_bytes: usize,
}

impl StdinContext {
    pub fn read(mut input: impl Read) -> Result<Self> {
        let mut head = Vec::new();
        input.by_ref().take(DOCKERFILE_BYTES_MAX as u64 + 1).read_to_end(&mut head)?;
        if let Some((name, _)) = COMPRESSIONS.iter().find(|(_, magic)| head.starts_with(magic)) {
            bail!("the archive is compressed with {name}; pipe it through `{name} -d`");
        }
        let archive = if head.starts_with(b"\x1f\x8b") {
            Archive::read(&mut Gunzip::new(BufReader::new(head.chain(input))))?
        } else if head.get(257..262) == Some(b"ustar")
            || matches!(tarball::Reader::new(&head[..]).next(), Ok(Some(_)))
        {
            Archive::read(&mut head.chain(input))?
        } else {
            return Ok(Self { dockerfile: Some(head), ..Self::default() });
        };
        Ok(Self { archive, dockerfile: None })
    }
}

impl Archive {
    fn read(input: &mut dyn Read) -> Result<Self> {
        let mut reader = tarball::Reader::new(BufReader::with_capacity(128 << 10, input));
        let file = tempfile::tempfile().context("cannot create a temporary file")?;
        let mut archive = Self::default();
        let mut data = BufWriter::with_capacity(128 << 10, file);
        let mut end = 0;
        while let Some(header) = reader.next()? {
            let path = normalize(&header.path);
            let kind = match header.kind {
                tarball::Kind::File => Kind::File,
                tarball::Kind::Directory => Kind::Directory,
                tarball::Kind::Symlink => Kind::Symlink(header.link),
                tarball::Kind::HardLink => {
                    let target = archive.get(&normalize(&header.link)).cloned();
                    let (entry, offset) =
                        target.with_context(|| format!("the hard link `{}` has no target", header.name()))?;
                    archive.insert(&path, entry, offset)?;
                    continue;
                }
                tarball::Kind::Device | tarball::Kind::Fifo => continue,
            };
            ensure!(
                header.size <= DATA_BYTES_MAX - end,
                "the archive is larger than {} GiB",
                DATA_BYTES_MAX >> 30
            );
            let stamp = Stamp { size: io::copy(&mut reader, &mut data)?, ..Stamp::default() };
            archive.insert(
                &path,
                Entry { kind, mode: header.mode, modified_seconds: header.mtime, stamp, sha256: None },
                end,
            )?;
            end += stamp.size;
        }
        // Reading the padding verifies gzip's checksum, and spares the writer a broken pipe.
        io::copy(&mut reader.into_inner().take(1 << 20), &mut io::sink())?;
        Ok(Self { data: Some(data.into_inner()?), ..archive })
    }

    fn get(&self, path: &[u8]) -> Option<&(Entry, u64)> {
        let (parent, name) = split(path);
        self.directories.get(parent)?.get(name)
    }

    /// Adds an entry and its missing parents.
    fn insert(&mut self, mut path: &[u8], mut entry: Entry, offset: u64) -> Result<()> {
        while !path.is_empty() {
            self.count += 1;
            self.path_bytes +=
                path.len() + if let Kind::Symlink(target) = &entry.kind { target.len() } else { 0 };
            ensure!(self.count <= ENTRIES_MAX, "the archive has more than {ENTRIES_MAX} files");
            ensure!(
                self.path_bytes <= PATH_BYTES_MAX,
                "the archive's paths exceed {} MiB",
                PATH_BYTES_MAX >> 20
            );
            let (parent, name) = split(path);
            self.directories.entry(parent.into()).or_default().insert(name.into(), (entry, offset));
            if self.get(parent).is_some() {
                break;
            }
            path = parent;
            entry = Entry {
                kind: Kind::Directory,
                mode: 0o755,
                modified_seconds: 0,
                stamp: Stamp::default(),
                sha256: None,
            };
        }
        Ok(())
    }
}

impl Tree for Archive {
    fn names(&self, directory: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        Ok(self.directories.get(directory).into_iter().flat_map(BTreeMap::keys).cloned().collect())
    }

    fn entry(&self, path: &[u8]) -> io::Result<Option<Entry>> {
        Ok(self.get(path).map(|(entry, _)| entry.clone()))
    }

    fn open(&self, path: &[u8]) -> io::Result<Box<dyn Read + '_>> {
        match (self.get(path), &self.data) {
            (Some((entry, offset)), Some(file)) if entry.kind == Kind::File => {
                Ok(Box::new(OffsetReader { file, offset: *offset }.take(entry.stamp.size)))
            }
            _ => Err(io::Error::other("the archive entry is not a regular file")),
        }
    }
}

/// Decompresses concatenated gzip members. Unlike `MultiGzDecoder`, it accepts the zeros that the tar of macOS appends.
struct Gunzip<R>(Option<GzDecoder<R>>);

impl<R: BufRead> Gunzip<R> {
    fn new(input: R) -> Self {
        Self(Some(GzDecoder::new(input)))
    }
}

impl<R: BufRead> Read for Gunzip<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            let count = member.read(buffer)?;
            if count > 0 || buffer.is_empty() || matches!(member.get_mut().fill_buf()?, [] | [0, ..]) {
                return Ok(count);
            }
            self.0 = self.0.take().map(|member| GzDecoder::new(member.into_inner()));
        }
        Ok(0)
    }
}

/// A reader with its own offset (using `pread`), so that several threads can read the same file.
struct OffsetReader<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for OffsetReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(buffer, self.offset).inspect(|count| self.offset += *count as u64)
    }
}

/// Removes `.` and `..`; the parent of the root is the root.
fn normalize(path: &[u8]) -> Vec<u8> {
    let mut names = Vec::new();
    for name in components(path) {
        match name {
            b".." => _ = names.pop(),
            _ => names.push(name),
        }
    }
    names.join(&b'/')
}
