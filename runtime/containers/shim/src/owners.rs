//! Gives an image's files to a user namespace where overlayfs takes no ID-mapped layers, as before Linux 5.19.
//!
//! The owners change in a layer of their own, between the image and the writable layer. With overlayfs's `metacopy`,
//! that layer holds only the metadata of each file, and no contents.

use std::ffi::CStr;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use rswarm_shim::protocol::OWNERS_DIR;

use crate::bundle::Bundle;
use crate::overlay::{self, Layers};
use crate::sys::{self, Result, StartFailure, c_path, check};
use crate::users::UserNamespace;

const CAPABILITIES: &CStr = c"security.capability";
const ACLS: [&CStr; 2] = [c"system.posix_acl_access", c"system.posix_acl_default"];
/// The largest value of an extended attribute.
const XATTR_SIZE_MAX: usize = 64 * 1024;
const METACOPY: &[(&str, &str)] = &[("metacopy", "on"), ("index", "off")];

/// Mounts the container's rootfs with every file owned by the host ID that its owner maps to.
pub fn mount_shifted(bundle: &Bundle, users: &UserNamespace, mount_point: &Path) -> Result<()> {
    let launch = &bundle.launch_options;
    let directory = bundle.directory.join(OWNERS_DIR);
    let [shifted, shifting_work, work] = ["upper", "shifting", "work"].map(|name| directory.join(name));
    for path in [&shifted, &shifting_work, &work] {
        fs::create_dir_all(path).map_err(|error| failure(path, &error))?;
    }

    let image = Layers { lower: &launch.lower, upper: &shifted, work: &shifting_work, options: METACOPY };
    overlay::mount_layers(&image, mount_point)?;
    shift_tree(mount_point, users)?;
    sys::detach(mount_point)?;

    // The root directory has the owner of the writable layer's.
    let root = fs::metadata(&launch.upper).map_err(|error| failure(&launch.upper, &error))?;
    shift(&launch.upper, &root, users, &mut vec![0; XATTR_SIZE_MAX])?;
    let lower = [std::slice::from_ref(&shifted), &launch.lower].concat();
    let rootfs = Layers { lower: &lower, upper: &launch.upper, work: &work, options: METACOPY };
    overlay::mount_layers(&rootfs, mount_point)
}

/// Paths are safe here: no other process can see the mount, and the walk follows no symlink.
fn shift_tree(root: &Path, users: &UserNamespace) -> Result<()> {
    let mut buffer = vec![0; XATTR_SIZE_MAX];
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        for path in entries(&directory).map_err(|error| failure(&directory, &error))? {
            let metadata = fs::symlink_metadata(&path).map_err(|error| failure(&path, &error))?;
            shift(&path, &metadata, users, &mut buffer)?;
            if metadata.is_dir() {
                pending.push(path);
            }
        }
    }
    Ok(())
}

fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
}

/// Changes a file's owner. An ID outside the namespace stays, and shows as `nobody`, as on an ID-mapped mount.
fn shift(path: &Path, metadata: &Metadata, users: &UserNamespace, buffer: &mut [u8]) -> Result<()> {
    let name = c_path(path)?;
    let capabilities = read_xattr(&name, CAPABILITIES, buffer);
    let uid = users.host_id(metadata.uid()).ok();
    let gid = users.host_id(metadata.gid()).ok();
    lchown(path, uid, gid).map_err(|error| failure(path, &error))?;
    if metadata.is_symlink() {
        return Ok(());
    }

    // `chown` has cleared the set-ID bits and the capabilities.
    if metadata.mode() & (libc::S_ISUID | libc::S_ISGID) != 0 {
        fs::set_permissions(path, metadata.permissions()).map_err(|error| failure(path, &error))?;
    }
    if let Some(capabilities) = capabilities {
        write_xattr(&name, CAPABILITIES, &capabilities)?;
    }
    for key in ACLS {
        if let Some(mut acl) = read_xattr(&name, key, buffer) {
            shift_acl(&mut acl, users);
            write_xattr(&name, key, &acl)?;
        }
    }
    Ok(())
}

/// The format is that of `linux/posix_acl_xattr.h`: a version, and then entries of a tag, permissions and an ID.
fn shift_acl(acl: &mut [u8], users: &UserNamespace) {
    const ACL_USER: u16 = 0x02;
    const ACL_GROUP: u16 = 0x08;
    for entry in acl.get_mut(4..).unwrap_or_default().chunks_exact_mut(8) {
        let tag = u16::from_le_bytes([entry[0], entry[1]]);
        let id = u32::from_le_bytes([entry[4], entry[5], entry[6], entry[7]]);
        if matches!(tag, ACL_USER | ACL_GROUP)
            && let Ok(host_id) = users.host_id(id)
        {
            entry[4..].copy_from_slice(&host_id.to_le_bytes());
        }
    }
}

fn read_xattr(path: &CStr, key: &CStr, buffer: &mut [u8]) -> Option<Vec<u8>> {
    // SAFETY: both names are C strings, and the buffer has the given length.
    let length =
        unsafe { libc::lgetxattr(path.as_ptr(), key.as_ptr(), buffer.as_mut_ptr().cast(), buffer.len()) };
    Some(buffer[..usize::try_from(length).ok()?].to_vec())
}

fn write_xattr(path: &CStr, key: &CStr, value: &[u8]) -> Result<()> {
    // SAFETY: both names are C strings, and the value has the given length.
    let result =
        unsafe { libc::lsetxattr(path.as_ptr(), key.as_ptr(), value.as_ptr().cast(), value.len(), 0) };
    check(result, format_args!("set {} of {}", key.to_string_lossy(), path.to_string_lossy())).map(drop)
}

fn failure(path: &Path, error: &io::Error) -> StartFailure {
    StartFailure::from_io(format_args!("give {} to the user namespace", path.display()), error)
}
