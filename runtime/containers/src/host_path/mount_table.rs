//! The mount points of this process. Reading them touches none of their file systems.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

pub(crate) struct MountTable(BTreeSet<PathBuf>);

impl MountTable {
    /// Reads the table. Without `/proc`, all paths are treated as one file system.
    pub(crate) fn read() -> Self {
        Self::parse(&std::fs::read("/proc/self/mounts").unwrap_or_default())
    }

    fn parse(text: &[u8]) -> Self {
        let points =
            text.split(|byte| *byte == b'\n').filter_map(|line| line.split(|byte| *byte == b' ').nth(1));
        Self(points.map(unescape).collect())
    }

    /// Returns the mount point of the file system that contains `path`, which must be free of symbolic links.
    pub(crate) fn mount_point_of<'a>(&self, path: &'a Path) -> &'a Path {
        path.ancestors().find(|ancestor| self.0.contains(*ancestor)).unwrap_or(Path::new("/"))
    }

    /// A mount point at or below a directory.
    pub(crate) fn find_mount_below(&self, directory: &Path) -> Option<&Path> {
        self.0.iter().map(PathBuf::as_path).find(|point| point.starts_with(directory))
    }
}

/// The mount points of network file systems, which several nodes may share.
pub fn network_mounts() -> Vec<PathBuf> {
    parse_network_mounts(&std::fs::read("/proc/self/mounts").unwrap_or_default())
}

fn parse_network_mounts(text: &[u8]) -> Vec<PathBuf> {
    const NETWORK_FS_TYPES: [&[u8]; 8] =
        [b"nfs", b"nfs4", b"cifs", b"smb3", b"ceph", b"fuse.ceph-fuse", b"fuse.ceph", b"fuse.glusterfs"];
    let shared = text.split(|byte| *byte == b'\n').filter_map(|line| {
        let mut fields = line.split(|byte| *byte == b' ').skip(1);
        let point = fields.next()?;
        let kind = fields.next()?;
        // Skip `/`: the root file system of a network-booted host is not shared with other nodes.
        (NETWORK_FS_TYPES.contains(&kind) && point != b"/").then(|| unescape(point))
    });
    shared.collect()
}

/// Decodes the octal escapes of `fstab(5)`.
fn unescape(mut field: &[u8]) -> PathBuf {
    let mut bytes = Vec::new();
    while let Some((first, rest)) = field.split_first() {
        let digits = rest.get(..3).filter(|_| *first == b'\\').and_then(|digits| str::from_utf8(digits).ok());
        let escaped = digits.and_then(|digits| u8::from_str_radix(digits, 8).ok());
        bytes.push(escaped.unwrap_or(*first));
        field = if escaped.is_some() { &rest[3..] } else { rest };
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_belongs_to_its_innermost_mount() {
        let mounts = MountTable::parse(b"/dev/vda / ext4 rw 0 0\nnas:/x /mnt/my\\040nas nfs rw 0 0\n");
        for (path, mount) in [("/mnt/my nas/a", "/mnt/my nas"), ("/mnt/my nas2", "/"), ("/", "/")] {
            assert_eq!(mounts.mount_point_of(Path::new(path)), Path::new(mount));
        }
        assert_eq!(mounts.find_mount_below(Path::new("/mnt")), Some(Path::new("/mnt/my nas")));
        assert_eq!(mounts.find_mount_below(Path::new("/srv")), None);
    }

    #[test]
    fn only_network_file_systems_count_as_shared() {
        let mounts = b"nas:/r / nfs rw 0 0\n/dev/vdb /srv ext4 rw 0 0\nnas:/x /mnt/nas nfs4 rw 0 0\n";
        assert_eq!(parse_network_mounts(mounts), [Path::new("/mnt/nas")]);
    }
}
