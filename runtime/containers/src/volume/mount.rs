//! Mounts volumes that are backed by another file system, such as NFS, instead of a local directory.

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rswarm_control::model::FileSystem;
use std::fs;
use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::Path;

/// Mount options that map to `mount(2)` flags, instead of being passed to the file system as data.
const KERNEL_FLAGS: [(&str, MsFlags); 9] = [
    ("ro", MsFlags::MS_RDONLY),
    ("nosuid", MsFlags::MS_NOSUID),
    ("nodev", MsFlags::MS_NODEV),
    ("noexec", MsFlags::MS_NOEXEC),
    ("sync", MsFlags::MS_SYNCHRONOUS),
    ("dirsync", MsFlags::MS_DIRSYNC),
    ("noatime", MsFlags::MS_NOATIME),
    ("nodiratime", MsFlags::MS_NODIRATIME),
    ("relatime", MsFlags::MS_RELATIME),
];
/// Options that only name the default, or are handled elsewhere.
const IGNORED_OPTIONS: [&str; 11] =
    ["rw", "suid", "dev", "exec", "async", "atime", "diratime", "defaults", "strictatime", "bind", "rbind"];

/// Mounts the file system on a directory. If a server does not respond, this blocks as long as the kernel
/// waits, which can be minutes.
pub fn mount_file_system(files: &FileSystem<'_>, at: &Path) -> io::Result<()> {
    let mut flags = MsFlags::empty();
    let mut data = Vec::new();
    for option in &files.options {
        match KERNEL_FLAGS.iter().find(|(name, _)| name == option) {
            Some((_, flag)) => flags |= *flag,
            None if IGNORED_OPTIONS.contains(option) || option.starts_with("addr=") => {}
            None => data.push((*option).to_owned()),
        }
    }
    if let Some(server) = files.server() {
        data.push(format!("addr={}", resolve_server_address(server)?));
    }
    let none = None::<&str>;
    if !files.is_directory() {
        return Ok(mount(Some(files.device), at, Some(files.kind), flags, Some(data.join(",").as_str()))?);
    }
    let detached = |error| {
        let _ = umount2(at, MntFlags::MNT_DETACH);
        error
    };
    let recursive_flag = if files.options.contains(&"rbind") { MsFlags::MS_REC } else { MsFlags::empty() };
    mount(Some(files.device), at, none, MsFlags::MS_BIND | recursive_flag, none)?;
    // Make the mount private, or unmounting it would also unmount file systems below the original directory.
    mount(none, at, none, MsFlags::MS_PRIVATE | MsFlags::MS_REC, none).map_err(detached)?;
    if !flags.is_empty() {
        // The initial bind mount ignores the flags, so they are applied by a remount.
        mount(none, at, none, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | flags, none).map_err(detached)?;
    }
    Ok(())
}

/// Removes the mount and its directory. Containers keep their own mounts.
pub fn unmount_and_remove(at: &Path) -> io::Result<()> {
    loop {
        match umount2(at, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            // Repeat until nothing is mounted, because a killed daemon and its successor may each have left a mount
            // here.
            Ok(()) => {}
            Err(nix::errno::Errno::EINVAL) => break,
            Err(error) => return Err(error.into()),
        }
    }
    // Never remove recursively, because the contents could be files on a remote server.
    fs::remove_dir(at)
}

/// Resolves the server's name, since the kernel does not.
fn resolve_server_address(server: &str) -> io::Result<IpAddr> {
    if let Ok(address) = server.parse() {
        return Ok(address);
    }
    let resolved = preferred_address((server, 0).to_socket_addrs()?.map(|resolved| resolved.ip()));
    resolved.ok_or_else(|| io::Error::other(format!("`{server}` has no address")))
}

/// The first IPv4 address, or else the first address. Many file servers have an IPv6 address too, but export
/// their files to IPv4 networks only; the kernel tries a single address.
fn preferred_address(addresses: impl Iterator<Item = IpAddr>) -> Option<IpAddr> {
    addresses.min_by_key(IpAddr::is_ipv6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_servers_first_ipv4_address_is_preferred() {
        for (addresses, expected) in [
            (&["2001:db8::1", "192.0.2.1", "192.0.2.2"][..], Some("192.0.2.1")),
            (&["2001:db8::1", "2001:db8::2"], Some("2001:db8::1")),
            (&[], None),
        ] {
            let found = preferred_address(addresses.iter().map(|address| address.parse().unwrap()));
            assert_eq!(found, expected.map(|address| address.parse().unwrap()), "{addresses:?}");
        }
    }
}
