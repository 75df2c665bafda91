//! Packs and unpacks directory trees as tar archives, with the extensions of GNU tar for extended attributes and
//! sparse files.

mod acl;
mod packer;

pub use packer::pack;

use super::{BLOCK_BYTES, Change, Entry, Writer, error_with_path};
use rswarm_system::tarball::{self, Kind, Reader};
use rustix::fs::{FileType, makedev};
use std::io::{self, BufRead as _, BufReader, Read};
use std::path::Path;

/// Unpacks an archive, which may be compressed with gzip or zstd, into the directory `root`.
pub fn unpack(input: impl Read, root: &Path) -> io::Result<()> {
    let mut input = BufReader::with_capacity(BLOCK_BYTES, input);
    let input: Box<dyn Read> = match input.fill_buf()? {
        [] => return Err(io::Error::other("the archive is empty")),
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(input)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(zstd::Decoder::with_buffer(input)?),
        _ => Box::new(input),
    };
    let mut writer = Writer::open(root)?;
    let mut archive = Reader::with_sparse_files(input);
    while let Some(header) = archive.next()? {
        let mut entry = to_entry(&header);
        let path = entry.path.clone();
        acl::add_to_entry(&header, &mut entry).map_err(|error| error_with_path(&path, error))?;
        // GNU tar stores a file that is named twice as a link to itself.
        if entry.is_link && entry.target == path {
            continue;
        }
        if !entry.is_link && entry.file_type() == FileType::RegularFile {
            // Remove any existing file first, because an archive may contain the same path twice.
            writer.apply(Change::Remove(path.clone()))?;
        }
        writer.apply(Change::Entry(entry))?;
        let extents = header.sparse.map_or_else(|| Vec::from_iter(Some(0..header.size)), |map| map.extents);
        let blocks = extents.into_iter().flat_map(|extent| {
            extent.clone().step_by(BLOCK_BYTES).map(move |offset| (offset, extent.end - offset))
        });
        for (offset, rest) in blocks {
            let mut block = vec![0; rest.min(BLOCK_BYTES as u64) as usize];
            archive.read_exact(&mut block).map_err(|error| error_with_path(&path, error))?;
            if block.iter().any(|byte| *byte != 0) {
                writer.apply(Change::Data { offset, bytes: block.into() })?;
            }
        }
    }
    // Detect truncation: a tar archive ends with two zero blocks, of which the reader has consumed only the first.
    let trailing_bytes = io::copy(&mut archive.into_inner(), &mut io::sink())?;
    if trailing_bytes == 0 {
        return Err(io::Error::other("the archive is truncated"));
    }
    writer.finish_round()
}

fn to_entry(header: &tarball::Entry) -> Entry {
    let file_type = match header.kind {
        Kind::File | Kind::HardLink => FileType::RegularFile,
        Kind::Directory => FileType::Directory,
        Kind::Symlink => FileType::Symlink,
        Kind::Fifo => FileType::Fifo,
        Kind::Device if header.block_device.is_some() => FileType::BlockDevice,
        Kind::Device => FileType::CharacterDevice,
    };
    let is_link = header.kind == Kind::HardLink;
    Entry {
        mode: file_type.as_raw_mode() | header.mode,
        uid: header.uid,
        gid: header.gid,
        mtime: (header.mtime, 0),
        size: header.sparse.as_ref().map_or(header.size, |map| map.size),
        device: header
            .character_device
            .or(header.block_device)
            .map_or(0, |(major, minor)| makedev(major, minor)),
        target: if is_link { normalize_path(&header.link) } else { header.link.clone() },
        is_link,
        has_links: false,
        xattrs: header.xattrs.iter().map(|(name, value)| (unescape_name(name), value.clone())).collect(),
        path: normalize_path(&header.path),
    }
}

fn unescape_name(name: &[u8]) -> Vec<u8> {
    str::from_utf8(name)
        .map_or_else(|_| name.to_vec(), |name| name.replace("%3D", "=").replace("%25", "%").into_bytes())
}

/// Strips `./` components, and slashes at either end of the path.
fn normalize_path(path: &[u8]) -> Vec<u8> {
    path.split(|byte| *byte == b'/')
        .filter(|name| !matches!(*name, b"" | b"."))
        .collect::<Vec<_>>()
        .join(&b'/')
}
