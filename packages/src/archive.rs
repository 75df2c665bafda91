//! The package formats: a compressed tar archive, and Debian's `ar` archive, which wraps two such tar archives.

use crate::{Target, VERSION};
use flate2::Compression;
use flate2::write::GzEncoder;
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;
use std::rc::Rc;

pub(crate) const SUMMARY: &str = "container orchestrator in one binary";
pub(crate) const DESCRIPTION: &str = "Turns a few Linux machines into one that runs containers.";

/// A file to install.
#[derive(Clone)]
pub(crate) struct Entry {
    pub path: String,
    pub mode: u32,
    pub bytes: Rc<Vec<u8>>,
}

impl Entry {
    pub fn file(path: &str, bytes: impl Into<Vec<u8>>) -> Self {
        Self { path: path.into(), mode: 0o644, bytes: Rc::new(bytes.into()) }
    }

    pub fn executable(path: &str, bytes: impl Into<Vec<u8>>) -> Self {
        Self { mode: 0o755, ..Self::file(path, bytes) }
    }
}

pub(crate) fn gzip(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(bytes)?;
    encoder.finish()
}

/// A compressed tar archive of these files and their directories, owned by root, without timestamps.
pub(crate) fn tarball(files: &[Entry]) -> io::Result<Vec<u8>> {
    let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    let directories: BTreeSet<&Path> =
        files.iter().flat_map(|file| Path::new(&file.path).ancestors().skip(1)).collect();
    let header = |kind, mode, size: usize| {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_size(size as u64);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header
    };
    // Skip the empty path, which stands for the root directory and already exists.
    for directory in directories.iter().filter(|directory| directory.as_os_str() != "") {
        let mut header = header(tar::EntryType::Directory, 0o755, 0);
        tar.append_data(&mut header, Path::new(".").join(directory), io::empty())?;
    }
    for file in files {
        let mut header = header(tar::EntryType::Regular, file.mode, file.bytes.len());
        tar.append_data(&mut header, Path::new(".").join(&file.path), &file.bytes[..])?;
    }
    tar.into_inner()?.finish()
}

/// A Debian package of these files; see deb(5).
pub(crate) fn build_deb(files: &[Entry], target: Target) -> io::Result<Vec<u8>> {
    let kilobytes = files.iter().map(|file| file.bytes.len().div_ceil(1024)).sum::<usize>();
    let control = format!(
        "Package: rswarm\n\
         Version: {VERSION}\n\
         Architecture: {}\n\
         Maintainer: the makers of rswarm <rswarm@localhost>\n\
         Installed-Size: {kilobytes}\n\
         Section: admin\n\
         Priority: optional\n\
         Description: {SUMMARY}\n \
         {DESCRIPTION}\n",
        target.debian_name(),
    );
    let control = [
        Entry::file("control", control),
        Entry::executable("postinst", include_str!("postinst")),
        Entry::executable("prerm", include_str!("prerm")),
        Entry::executable("postrm", include_str!("postrm")),
    ];
    let mut package = ar::Builder::new(Vec::new());
    let members = [
        ("debian-binary", b"2.0\n".to_vec()),
        ("control.tar.gz", tarball(&control)?),
        ("data.tar.gz", tarball(files)?),
    ];
    for (name, bytes) in members {
        let mut header = ar::Header::new(name.into(), bytes.len() as u64);
        header.set_mode(0o100_644);
        package.append(&header, &bytes[..])?;
    }
    package.into_inner()
}
