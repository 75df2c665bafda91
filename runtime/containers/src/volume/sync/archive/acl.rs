//! Converts the POSIX ACLs that `tar --acls` stores as text (see acl(5)) to the extended attributes in which Linux
//! keeps them (see `linux/posix_acl_xattr.h`).

use super::super::Entry;
use rswarm_system::tarball;
use std::{fs, io};

const ACCESS_XATTR: &[u8] = b"system.posix_acl_access";
const DEFAULT_XATTR: &[u8] = b"system.posix_acl_default";
const XATTR_VERSION: u32 = 2;
const UNDEFINED_ID: u32 = u32::MAX;

/// The kernel expects the entries of an ACL in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Tag {
    Owner = 0x01,
    User = 0x02,
    OwningGroup = 0x04,
    Group = 0x08,
    Mask = 0x10,
    Other = 0x20,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AclEntry {
    tag: Tag,
    id: u32,
    permissions: u16,
}

/// Adds a header's ACLs to its entry. If the archive also has their attributes, those win, because they have IDs
/// instead of names.
pub(super) fn add_to_entry(header: &tarball::Entry, entry: &mut Entry) -> io::Result<()> {
    if let Some(text) = header.access_acl.as_ref().filter(|_| !header.xattrs.contains_key(ACCESS_XATTR)) {
        let acl = parse(text)?;
        // Without a mask, an ACL only repeats the mode.
        if let Some(mask) = acl.iter().find(|rule| rule.tag == Tag::Mask) {
            // Setting the mode also sets the mask, from the bits of the group.
            entry.mode = (entry.mode & !0o070) | (u32::from(mask.permissions) << 3);
            entry.xattrs.push((ACCESS_XATTR.to_vec(), encode(&acl)));
        }
    }
    if let Some(text) = header.default_acl.as_ref().filter(|_| !header.xattrs.contains_key(DEFAULT_XATTR)) {
        entry.xattrs.push((DEFAULT_XATTR.to_vec(), encode(&parse(text)?)));
    }
    Ok(())
}

/// GNU tar puts each entry on a line. star and bsdtar separate them with commas.
fn parse(text: &[u8]) -> io::Result<Vec<AclEntry>> {
    let text = String::from_utf8_lossy(text);
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let entries = lines.flat_map(|line| line.split(',')).map(str::trim).filter(|entry| !entry.is_empty());
    let mut acl = entries.map(parse_entry).collect::<io::Result<Vec<_>>>()?;
    acl.sort();
    Ok(acl)
}

/// Parses `TAG:NAME:PERMISSIONS`, to which star and bsdtar append `:ID`.
fn parse_entry(text: &str) -> io::Result<AclEntry> {
    let invalid = || {
        io::Error::other(format!("its ACL has the invalid entry `{:.100}`", text.escape_debug().to_string()))
    };
    let fields: Vec<&str> = text.splitn(4, ':').collect();
    let (tag, name, letters) = match fields[..] {
        [tag, name, letters] | [tag, _, letters, name] => (tag, name, letters),
        _ => return Err(invalid()),
    };
    let tag = match (tag, name) {
        ("user" | "u", "") => Tag::Owner,
        ("user" | "u", _) => Tag::User,
        ("group" | "g", "") => Tag::OwningGroup,
        ("group" | "g", _) => Tag::Group,
        ("mask" | "m", "") => Tag::Mask,
        ("other" | "o", "") => Tag::Other,
        _ => return Err(invalid()),
    };
    let id = match tag {
        Tag::User => find_id(name, "/etc/passwd")?,
        Tag::Group => find_id(name, "/etc/group")?,
        _ => UNDEFINED_ID,
    };
    let mut permissions = 0;
    for letter in letters.chars() {
        permissions |= match letter {
            'r' => 4,
            'w' => 2,
            'x' => 1,
            '-' => 0,
            _ => return Err(invalid()),
        };
    }
    Ok(AclEntry { tag, id, permissions })
}

/// Like GNU tar, looks up a name on the machine that unpacks the archive.
fn find_id(name: &str, database: &str) -> io::Result<u32> {
    if let Ok(id) = name.parse() {
        return Ok(id);
    }
    let accounts = fs::read_to_string(database).unwrap_or_default();
    let account = accounts.lines().find(|line| line.split(':').next() == Some(name));
    account.and_then(|line| line.split(':').nth(2)?.parse().ok()).ok_or_else(|| {
        io::Error::other(format!(
            "its ACL names `{:.100}`, which is not in the node's {database}; create the archive with `tar --xattrs` \
             instead of `--acls`, which stores IDs",
            name.escape_debug().to_string()
        ))
    })
}

fn encode(acl: &[AclEntry]) -> Vec<u8> {
    let mut bytes = XATTR_VERSION.to_le_bytes().to_vec();
    for entry in acl {
        bytes.extend((entry.tag as u16).to_le_bytes());
        bytes.extend(entry.permissions.to_le_bytes());
        bytes.extend(entry.id.to_le_bytes());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_become_ids_and_what_is_not_understood_is_an_error() {
        let of_gnu_tar = parse(b"user::rw-\nuser:7:r--\t#effective:r--\ngroup:root:--x\n").unwrap();
        assert_eq!(of_gnu_tar, parse(b"group:wheel:--x:0,user::rw-,user:lp:r--:7").unwrap());
        for invalid in ["user:no-such-user:r--", "user:7", "user:7:rwz", "mask:7:r--", "owner@::r--"] {
            assert!(parse(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }
}
