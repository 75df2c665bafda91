//! Flattens a tree into a list of files that can pass between processes, and writes such a list to a directory.

use crate::limits::{DIRECTORIES_MAX, FILES_BYTES_MAX, FILES_MAX, PATH_BYTES_MAX, TooLarge};
use crate::pack::Objects;
use crate::wire;
use anyhow::{Context as _, Result, bail, ensure};
use gix_hash::{Kind::Sha1, ObjectId};
use gix_object::{Kind, TreeRefIter, tree::EntryKind};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{DirBuilder, File};
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, symlink};
use std::path::Path;

const DIRECTORY: &[u8] = b"d";
const SUBMODULE: &[u8] = b"s";
const FILE: &[u8] = b"f";
const EXECUTABLE: &[u8] = b"x";
const LINK: &[u8] = b"l";
const LFS_POINTER: &[u8] = b"version https://git-lfs.github.com/spec/v1\n";

/// Writes a commit's files into an empty directory. Git LFS pointers and submodules get no permissions, so that an
/// unprivileged process fails if it needs one, instead of using the wrong contents.
///
/// The list is not validated again, so a caller that does not trust it must be in a chroot.
pub fn check_out(mut files: &[u8], root: &Path) -> Result<()> {
    while !files.is_empty() {
        let [kind, name, data] = wire::take(&mut files).context("the list of files is truncated")?;
        let path = root.join(OsStr::from_bytes(name));
        let write =
            |mode| File::options().write(true).create_new(true).mode(mode).open(&path)?.write_all(data);
        let created = match kind {
            DIRECTORY => DirBuilder::new().mode(0o755).create(&path),
            SUBMODULE => DirBuilder::new().mode(0o000).create(&path),
            LINK => symlink(OsStr::from_bytes(data), &path),
            FILE | EXECUTABLE if data.starts_with(LFS_POINTER) => write(0o000),
            FILE => write(0o644),
            EXECUTABLE => write(0o755),
            _ => bail!("the list of files is malformed"),
        };
        created.with_context(|| format!("cannot create {}", name.escape_ascii()))?;
    }
    Ok(())
}

/// Lists each entry's kind, path and contents, with directories before their entries. A tree can contain the same
/// object many times, so the limits of the pack do not bound this list.
pub(crate) fn flatten(objects: &Objects, root: ObjectId) -> Result<Vec<u8>> {
    let (mut list, mut trees) = (Vec::new(), vec![(Vec::new(), root)]);
    let (mut files, mut directories, mut bytes) = (0, 0, 0);
    while let Some((prefix, tree)) = trees.pop() {
        let mut names = BTreeSet::new();
        for entry in TreeRefIter::from_bytes(objects.get(tree, Kind::Tree)?, Sha1) {
            let entry = entry?;
            let (name, id): (&[u8], _) = (entry.filename, entry.oid.to_owned());
            let path = [&prefix[..], name].concat();
            ensure!(path.len() <= PATH_BYTES_MAX, "a path is longer than {PATH_BYTES_MAX} bytes");
            ensure!(is_file_name(name) && names.insert(name), "invalid path `{}`", path.escape_ascii());
            let (kind, data): (_, &[u8]) = match entry.mode.kind() {
                EntryKind::Tree => (DIRECTORY, &[]),
                EntryKind::Commit => (SUBMODULE, &[]),
                EntryKind::Blob => (FILE, objects.get(id, Kind::Blob)?),
                EntryKind::BlobExecutable => (EXECUTABLE, objects.get(id, Kind::Blob)?),
                EntryKind::Link => (LINK, objects.get(id, Kind::Blob)?),
            };
            let is_target = || (1..=PATH_BYTES_MAX).contains(&data.len()) && !data.contains(&0);
            ensure!(kind != LINK || is_target(), "invalid symbolic link `{}`", path.escape_ascii());
            if kind == DIRECTORY {
                directories += 1;
                trees.push(([&path[..], b"/"].concat(), id));
            } else {
                (files, bytes) = (files + 1, bytes + data.len());
            }
            ensure!(directories <= DIRECTORIES_MAX, TooLarge::count("directories", DIRECTORIES_MAX));
            ensure!(files <= FILES_MAX, TooLarge::count("files", FILES_MAX));
            ensure!(bytes <= FILES_BYTES_MAX, TooLarge::bytes("the size of its files", FILES_BYTES_MAX));
            wire::put(&mut list, &[kind, &path, data]);
        }
    }
    Ok(list)
}

fn is_file_name(name: &[u8]) -> bool {
    let is_reserved = matches!(name, b"" | b"." | b"..") || name.eq_ignore_ascii_case(b".git");
    !is_reserved && name.len() <= 255 && !name.contains(&b'/')
}
