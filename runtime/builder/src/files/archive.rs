//! Extracts the tar archives of ADD.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use rswarm_containers::image::{SizeLimits, is_image_xattr};
use rswarm_dockerfile::IgnoreRules;
use rswarm_system::tarball;
use rustix::fs::{FileType, Timespec, makedev};

use super::{Changes, Data, Entry, EntryBudget, Kind, normalize};
use crate::cache::{Cache, TempPath};

/// The memory limit of the xz decoder: twice what an `xz -9` archive needs.
const XZ_MEMORY_BYTES_MAX: u64 = 130 << 20;

/// If `data` is a tar archive, adds its files below `to`, and returns the directory that holds their contents.
pub fn extract(
    cache: &Cache,
    data: &Data,
    changes: &mut Changes,
    to: &Path,
    excludes: &IgnoreRules,
    check_canceled: &dyn Fn() -> Result<()>,
) -> Result<Option<TempPath>> {
    let mut reader = tarball::Reader::new(decompress(data.open(cache)?)?);
    let Ok(mut next @ Some(_)) = reader.next() else { return Ok(None) };
    let contents = cache.temp_directory()?;
    let to = changes.create_directories(to)?;
    let mut kinds = HashMap::<PathBuf, Kind>::new();
    let mut budget = EntryBudget::default();
    let mut bytes = 0_u64;
    let bytes_max = SizeLimits::default().layer_bytes;
    while let Some(header) = next {
        check_canceled()?;
        let path = normalize(as_path(&header.path));
        let link = as_path(&header.link);
        let kind = match header.kind {
            tarball::Kind::Directory => Kind::Directory,
            tarball::Kind::Symlink => Kind::Symlink(link.into()),
            tarball::Kind::Fifo => Kind::Special(FileType::Fifo, 0),
            tarball::Kind::Device => {
                // Give block devices and devices under /dev the number 0, so that `Changes::add` skips them. Containers
                // have their own /dev, and cannot open block devices.
                let device_numbers = header.character_device.filter(|_| !to.join(&path).starts_with("dev"));
                Kind::Special(
                    FileType::CharacterDevice,
                    device_numbers.map_or(0, |(major, minor)| makedev(major, minor)),
                )
            }
            tarball::Kind::HardLink => kinds.get(&normalize(link)).cloned().with_context(|| {
                format!("`{}` is a hard link to a file that is not in the archive", header.name())
            })?,
            tarball::Kind::File => {
                bytes = bytes.saturating_add(header.size);
                ensure!(bytes <= bytes_max, "the archive unpacks to more than {} GiB", bytes_max >> 30);
                cache.check_space(header.size)?;
                let stored = contents.0.join(crate::random_id());
                let mut file = File::create_new(&stored)?;
                let size = io::copy(&mut reader, &mut file)?;
                let metadata = file.metadata()?;
                Kind::File { data: Data::Disk(stored), size, inode: Some((metadata.dev(), metadata.ino())) }
            }
        };
        let xattrs = header
            .xattrs
            .into_iter()
            .filter_map(|(name, value)| Some((String::from_utf8(name).ok()?, value)));
        let entry = Entry {
            kind: kind.clone(),
            mode: header.mode & 0o7777,
            owner: (header.uid, header.gid),
            modified: Some(Timespec { tv_sec: header.mtime, tv_nsec: 0 }),
            xattrs: xattrs.filter(|(name, _)| is_image_xattr(name)).collect(),
        };
        budget.add(&path, &entry)?;
        // As in Docker, an entry for `.` does not change the destination.
        if path.file_name().is_some() && !excludes.is_ignored(&path.to_string_lossy()) {
            changes.add(&to.join(&path), entry)?;
        }
        kinds.insert(path, kind);
        next = reader.next()?;
    }
    Ok(Some(contents))
}

fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

fn decompress<'a>(file: Box<dyn Read + 'a>) -> Result<Box<dyn Read + 'a>> {
    let mut file = BufReader::with_capacity(1 << 17, file);
    Ok(match file.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(file)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            Box::new(zstd::Decoder::with_buffer(file)?)
        }
        [b'B', b'Z', b'h', b'1'..=b'9', ..] => Box::new(bzip2::bufread::MultiBzDecoder::new(file)),
        [0xfd, b'7', b'z', b'X', b'Z', ..] => {
            let stream = liblzma::stream::Stream::new_stream_decoder(
                XZ_MEMORY_BYTES_MAX,
                liblzma::stream::CONCATENATED,
            )?;
            Box::new(liblzma::bufread::XzDecoder::new_stream(file, stream))
        }
        _ => Box::new(file),
    })
}
