//! Writes a tree as a tar archive. Sparse files have GNU's old format, which more programs read than those for PAX.

use super::super::{Change, Entry, Scanner, error_with_path};
use rustix::fs::{FileType, major, minor};
use std::collections::VecDeque;
use std::ffi::OsStr;
use std::io::{self, Read as _, Write};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

const XATTR_PREFIX: &str = "SCHILY.xattr.";
const RECORD_BYTES: u64 = 512;

/// Writes the tree at `root` as an archive.
pub fn pack(root: &Path, out: impl Write) -> io::Result<()> {
    let mut packer = Packer {
        archive: tar::Builder::new(out),
        unwritten_entry: None,
        extents: VecDeque::new(),
        padding: 0,
    };
    let mut scanner = Scanner::open(root)?;
    scanner.announce_holes();
    scanner.scan_round(false, &mut |change| packer.apply(change))?;
    packer.finish_entry()?;
    packer.archive.into_inner()?.flush()
}

struct Packer<W: Write> {
    archive: tar::Builder<W>,
    /// The current entry, until its holes are known and its header is written.
    unwritten_entry: Option<Entry>,
    /// The ranges of the current file that the archive still needs.
    extents: VecDeque<Range<u64>>,
    /// The zeros between the current file's data and the next header.
    padding: u64,
}

impl<W: Write> Packer<W> {
    fn apply(&mut self, change: Change) -> io::Result<()> {
        match change {
            Change::Entry(entry) => {
                self.finish_entry()?;
                if !entry.is_link {
                    self.extents.push_back(0..entry.size);
                }
                self.unwritten_entry = Some(entry);
            }
            Change::Hole { offset, length } => self.skip_hole(offset..offset + length),
            Change::Data { offset, bytes } => {
                self.write_header()?;
                self.write_zeros_until(offset)?;
                self.write_data(offset, &bytes)?;
            }
            // A scanner's first round removes nothing.
            Change::Remove(_) => {}
        }
        Ok(())
    }

    /// Splits the last extent. GNU tar needs all others to fill whole records, and finds the file's end by the last one,
    /// which may be empty.
    fn skip_hole(&mut self, hole: Range<u64>) {
        let Some(last) = self.extents.pop_back() else { return };
        let start = hole.start.next_multiple_of(RECORD_BYTES);
        let end = if hole.end == last.end { hole.end } else { hole.end / RECORD_BYTES * RECORD_BYTES };
        if start >= end {
            self.extents.push_back(last);
            return;
        }
        if last.start < start {
            self.extents.push_back(last.start..start);
        }
        self.extents.push_back(end..last.end);
    }

    fn write_header(&mut self) -> io::Result<()> {
        let Some(entry) = self.unwritten_entry.take() else { return Ok(()) };
        let last_bytes = self.extents.back().map_or(0, |extent| extent.end - extent.start);
        self.padding = last_bytes.next_multiple_of(RECORD_BYTES) - last_bytes;
        append_header(&mut self.archive, &entry, self.extents.make_contiguous())
            .map_err(|error| error_with_path(&entry.path, error))
    }

    /// Writes the parts of a block that are inside the extents.
    fn write_data(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        while let Some(range) = self.take_range_before(offset + bytes.len() as u64) {
            let start = (range.start - offset) as usize;
            let end = (range.end - offset) as usize;
            self.archive.get_mut().write_all(&bytes[start..end])?;
        }
        Ok(())
    }

    /// Fills in what the scanner has skipped although it was announced as data.
    fn write_zeros_until(&mut self, offset: u64) -> io::Result<()> {
        while let Some(range) = self.take_range_before(offset) {
            self.write_zeros(range.end - range.start)?;
        }
        Ok(())
    }

    fn finish_entry(&mut self) -> io::Result<()> {
        self.write_header()?;
        self.write_zeros_until(u64::MAX)?;
        self.write_zeros(self.padding)
    }

    /// Removes and returns the part of the first extent that is before `offset`.
    fn take_range_before(&mut self, offset: u64) -> Option<Range<u64>> {
        let first = self.extents.front_mut().filter(|extent| extent.start < offset)?;
        if first.end <= offset {
            return self.extents.pop_front();
        }
        let start = std::mem::replace(&mut first.start, offset);
        Some(start..offset)
    }

    fn write_zeros(&mut self, count: u64) -> io::Result<()> {
        io::copy(&mut io::repeat(0).take(count), self.archive.get_mut()).map(drop)
    }
}

fn append_header(
    archive: &mut tar::Builder<impl Write>,
    entry: &Entry,
    extents: &[Range<u64>],
) -> io::Result<()> {
    let records: Vec<(String, &[u8])> = entry
        .xattrs
        .iter()
        .map(|(name, value)| (format!("{XATTR_PREFIX}{}", escape_name(name)), &value[..]))
        .collect();
    archive.append_pax_extensions(records.iter().map(|(key, value)| (key.as_str(), *value)))?;
    let data_bytes: u64 = extents.iter().map(|extent| extent.end - extent.start).sum();
    let kind = match entry.file_type() {
        _ if entry.is_link => EntryType::Link,
        FileType::Directory => EntryType::Directory,
        FileType::Symlink => EntryType::Symlink,
        FileType::Fifo => EntryType::Fifo,
        FileType::CharacterDevice => EntryType::Char,
        FileType::BlockDevice => EntryType::Block,
        _ if data_bytes < entry.size => EntryType::GNUSparse,
        _ => EntryType::Regular,
    };
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(entry.mode & 0o7777);
    header.set_uid(entry.uid.into());
    header.set_gid(entry.gid.into());
    header.set_mtime(u64::try_from(entry.mtime.0).unwrap_or(0));
    header.set_size(data_bytes);
    header.set_device_major(major(entry.device))?;
    header.set_device_minor(minor(entry.device))?;
    let path = if entry.path.is_empty() { OsStr::new(".") } else { OsStr::from_bytes(&entry.path) };
    match kind {
        EntryType::Link | EntryType::Symlink => {
            archive.append_link(&mut header, path, OsStr::from_bytes(&entry.target))
        }
        EntryType::GNUSparse => append_sparse_header(archive, header, path, entry.size, extents),
        // Append only the header; the caller writes the file's contents.
        _ => archive.append_data(&mut header, path, io::empty()),
    }
}

/// Appends a header with the first extents, and as many further records as the others need.
fn append_sparse_header(
    archive: &mut tar::Builder<impl Write>,
    mut header: Header,
    path: &OsStr,
    size: u64,
    extents: &[Range<u64>],
) -> io::Result<()> {
    let gnu = header.as_gnu_mut().ok_or(io::ErrorKind::InvalidInput)?;
    let mut rest = fill_slots(&mut gnu.sparse, extents);
    gnu.set_real_size(size);
    gnu.set_is_extended(!rest.is_empty());
    archive.append_data(&mut header, path, io::empty())?;

    while !rest.is_empty() {
        let mut record = GnuExtSparseHeader::new();
        rest = fill_slots(record.sparse_mut(), rest);
        record.set_is_extended(!rest.is_empty());
        archive.get_mut().write_all(record.as_bytes())?;
    }
    Ok(())
}

/// Returns the extents that did not fit.
fn fill_slots<'a>(slots: &mut [GnuSparseHeader], extents: &'a [Range<u64>]) -> &'a [Range<u64>] {
    for (slot, extent) in slots.iter_mut().zip(extents) {
        slot.set_offset(extent.start);
        slot.set_length(extent.end - extent.start);
    }
    extents.get(slots.len()..).unwrap_or_default()
}

/// A `=` would end the key of a PAX record, so GNU tar escapes it in the names of attributes.
fn escape_name(name: &[u8]) -> String {
    String::from_utf8_lossy(name).replace('%', "%25").replace('=', "%3D")
}
