//! Packs files of a root directory into an archive.

use super::{Backend, DEPTH_MAX, Native, Root, invalid_input};
use rustix::fs::{Dir, FileType, OFlags, Stat};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use tar::{Builder, EntryType, Header};

/// Archives the file or directory at `path` beneath `root`, recursively. Entry names start with the path's last
/// component. With `follow`, a symlink in that component is followed. Sockets are skipped.
///
/// # Errors
/// If `path` does not exist, or something cannot be read or written.
pub fn pack(root: &Root, path: &Path, follow: bool, out: impl Write) -> io::Result<()> {
    pack_as(root, path, path.file_name().map_or(Path::new("."), Path::new), follow, out)
}

/// Like [`pack`], but entry names start with `name`.
pub fn pack_as(root: &Root, path: &Path, name: &Path, follow: bool, out: impl Write) -> io::Result<()> {
    pack_with::<Native>(root, path, name, follow, out)
}

pub(super) fn pack_with<B: Backend>(
    root: &Root,
    path: &Path,
    name: &Path,
    follow: bool,
    out: impl Write,
) -> io::Result<()> {
    let flags = if follow { OFlags::empty() } else { OFlags::NOFOLLOW };
    let handle = B::find(&root.directory, path, flags).map_err(|error| {
        let error = io::Error::from(error);
        io::Error::new(error.kind(), format!("{}: {error}", path.display()))
    })?;
    let mut builder = Builder::new(out);
    pack_entry::<B>(&mut builder, &handle, name, 0, root)?;
    builder.finish()?;
    builder.get_mut().flush()
}

fn pack_entry<B: Backend>(
    builder: &mut Builder<impl Write>,
    handle: &B::Handle,
    name: &Path,
    depth: usize,
    root: &Root,
) -> io::Result<()> {
    if depth > DEPTH_MAX {
        return Err(invalid_input(format!("{} is deeper than {DEPTH_MAX} directories", name.display())));
    }
    let stat = B::stat(handle)?;
    let mut header = build_header(&stat, root);
    match FileType::from_raw_mode(stat.st_mode) {
        FileType::Directory => {
            header.set_entry_type(EntryType::Directory);
            builder.append_data(&mut header, name, io::empty())?;
            let directory = B::open(handle, OFlags::DIRECTORY)?;
            for dir_entry in Dir::read_from(&directory)? {
                let dir_entry = dir_entry?;
                let inner = dir_entry.file_name();
                if matches!(inner.to_bytes(), b"." | b"..") {
                    continue;
                }
                match B::find_entry(&directory, inner) {
                    Ok(child) => {
                        let name = name.join(std::ffi::OsStr::from_bytes(inner.to_bytes()));
                        pack_entry::<B>(builder, &child, &name, depth + 1, root)?;
                    }
                    // The file was removed after it was listed.
                    Err(Errno::NOENT) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            Ok(())
        }
        FileType::RegularFile => {
            let size = u64::try_from(stat.st_size).unwrap_or(0);
            header.set_entry_type(EntryType::Regular);
            header.set_size(size);
            let file = File::from(B::open(handle, OFlags::empty())?);
            // The size is already in the header, so truncate a file that has grown and zero-pad a file that has shrunk.
            builder.append_data(&mut header, name, file.chain(io::repeat(0)).take(size))
        }
        FileType::Symlink => {
            let target = B::read_link(handle)?;
            header.set_entry_type(EntryType::Symlink);
            builder.append_link(&mut header, name, std::ffi::OsStr::from_bytes(target.to_bytes()))
        }
        FileType::Fifo => {
            header.set_entry_type(EntryType::Fifo);
            builder.append_data(&mut header, name, io::empty())
        }
        kind @ (FileType::CharacterDevice | FileType::BlockDevice) => {
            let block = kind == FileType::BlockDevice;
            header.set_entry_type(if block { EntryType::Block } else { EntryType::Char });
            header.set_device_major(rustix::fs::major(stat.st_rdev))?;
            header.set_device_minor(rustix::fs::minor(stat.st_rdev))?;
            builder.append_data(&mut header, name, io::empty())
        }
        _ => Ok(()),
    }
}

fn build_header(stat: &Stat, root: &Root) -> Header {
    let mut header = Header::new_gnu();
    #[allow(clippy::useless_conversion, reason = "a mode has 16 bits on macOS")]
    header.set_mode(u32::from(stat.st_mode) & 0o7777);
    header.set_uid(root.container_id(stat.st_uid).into());
    header.set_gid(root.container_id(stat.st_gid).into());
    header.set_mtime(u64::try_from(stat.st_mtime).unwrap_or(0));
    header.set_size(0);
    header
}
