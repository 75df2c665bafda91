//! Directory entries, and how restic's trees store them.

use crate::encoding::{Base64, Id, Time, from_json, nullable, quote, unquote};
use crate::error::{Error, Result};
use serde::{Deserialize, Serialize};

pub const DEPTH_MAX: usize = 512;
pub const TYPE_MASK: u32 = 0o170_000;
pub const DIRECTORY: u32 = 0o040_000;
pub const REGULAR: u32 = 0o100_000;
const NAME_BYTES_MAX: usize = 1024;

/// Each file type with its bits in `st_mode` and in Go's `fs.FileMode`.
const TYPES: [(NodeKind, u32, u32); 6] = [
    (NodeKind::File, REGULAR, 0),
    (NodeKind::Dir, DIRECTORY, 1 << 31),
    (NodeKind::Symlink, 0o120_000, 1 << 27),
    (NodeKind::Dev, 0o060_000, 1 << 26),
    (NodeKind::Chardev, 0o020_000, 1 << 26 | 1 << 21),
    (NodeKind::Fifo, 0o010_000, 1 << 25),
];
/// The setuid, setgid and sticky bits in `st_mode` and in Go's `fs.FileMode`.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

/// The metadata of a file of any type except a socket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The path relative to the root, which itself has the empty path.
    pub path: Vec<u8>,
    /// The type and the permissions, as in `st_mode`.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The modification time, in seconds and nanoseconds.
    pub mtime: (i64, u32),
    /// The size of a regular file.
    pub size: u64,
    /// The device number of a block or character device.
    pub device: u64,
    /// The target of a symbolic link, or the path of an earlier entry if this is a hard link.
    pub target: Vec<u8>,
    /// Whether it is a hard link to an earlier entry.
    pub is_link: bool,
    /// Whether later entries may be hard links to this one.
    pub has_links: bool,
    /// The names and values of the extended attributes.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeKind {
    File,
    Dir,
    Symlink,
    Dev,
    Chardev,
    Fifo,
    #[default]
    Socket,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: NodeKind,
    mode: u32,
    mtime: Time,
    #[serde(skip_deserializing)]
    atime: Time,
    uid: u32,
    gid: u32,
    #[serde(skip_serializing_if = "is_zero")]
    pub inode: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub device_id: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub size: u64,
    pub links: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    linktarget: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    linktarget_raw: Option<Base64>,
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "nullable")]
    extended_attributes: Vec<Xattr>,
    #[serde(skip_serializing_if = "is_zero")]
    device: u64,
    #[serde(deserialize_with = "nullable")]
    pub content: Vec<Id>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subtree: Option<Id>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Xattr {
    name: String,
    /// Our extension for names that are not UTF-8. restic ignores it.
    #[serde(skip_serializing_if = "Option::is_none")]
    name_raw: Option<Base64>,
    #[serde(deserialize_with = "nullable")]
    value: Base64,
}

impl Node {
    /// Converts an entry to a restic tree node. Metadata that differs between two copies of a file is omitted, so that
    /// their trees deduplicate.
    pub fn from_entry(name: &[u8], entry: &Entry) -> Option<Self> {
        let (kind, _, type_bits) = TYPES.into_iter().find(|(_, unix, _)| entry.mode & TYPE_MASK == *unix)?;
        let special_bits: u32 =
            SPECIAL_BITS.iter().filter(|(unix, _)| entry.mode & unix != 0).map(|(_, go)| go).sum();
        let has_links = entry.has_links && kind != NodeKind::Dir;
        let (linktarget, linktarget_raw) = text_and_raw(&entry.target);
        let mut xattrs = entry.xattrs.clone();
        xattrs.sort();
        let xattrs = xattrs.into_iter().map(|(name, value)| {
            let (name, name_raw) = text_and_raw(&name);
            Xattr { name, name_raw, value: Base64(value) }
        });
        Some(Self {
            name: quote(name),
            kind,
            mode: type_bits | special_bits | (entry.mode & 0o777),
            mtime: Time::from_unix(entry.mtime),
            atime: Time::from_unix(entry.mtime),
            uid: entry.uid,
            gid: entry.gid,
            // `inode` and `device_id` together identify a hard-linked file. Both are hashes of the path, with enough
            // bits that crafted paths cannot collide.
            inode: if has_links { Id::of(&entry.path).truncate() } else { 0 },
            device_id: if has_links { Id::of(&Id::of(&entry.path).0).truncate() } else { 0 },
            size: if kind == NodeKind::File { entry.size } else { 0 },
            links: 1 + u64::from(has_links),
            linktarget,
            linktarget_raw,
            extended_attributes: xattrs.collect(),
            device: entry.device,
            ..Self::default()
        })
    }

    /// Returns `None` for a socket.
    pub fn to_entry(&self, path: Vec<u8>) -> Option<Entry> {
        let (_, type_bits, _) = TYPES.into_iter().find(|(kind, ..)| *kind == self.kind)?;
        let special_bits: u32 =
            SPECIAL_BITS.iter().filter(|(_, go)| self.mode & go != 0).map(|(unix, _)| unix).sum();
        let bytes = |text: &str, raw: &Option<Base64>| raw.clone().map_or_else(|| text.into(), |raw| raw.0);
        let xattrs = self.extended_attributes.iter();
        Some(Entry {
            path,
            mode: type_bits | special_bits | (self.mode & 0o777),
            uid: self.uid,
            gid: self.gid,
            mtime: self.mtime.to_unix(),
            size: if self.kind == NodeKind::File { self.size } else { 0 },
            device: self.device,
            target: bytes(&self.linktarget, &self.linktarget_raw),
            is_link: false,
            has_links: self.links > 1 && self.kind != NodeKind::Dir,
            xattrs: xattrs
                .map(|xattr| (bytes(&xattr.name, &xattr.name_raw), xattr.value.0.clone()))
                .collect(),
        })
    }
}

/// Parses a tree into names and nodes. Each name is a unique, single path component, so that nothing is restored
/// outside the root or through a symbolic link.
pub fn parse(id: Id, json: &[u8]) -> Result<Vec<NamedNode>> {
    #[derive(Deserialize)]
    struct Tree {
        #[serde(deserialize_with = "nullable")]
        nodes: Vec<NamedNode>,
    }
    let Tree { nodes } = from_json(&format!("tree {id}"), json)?;
    if !nodes.is_sorted_by(|a, b| a.name < b.name) {
        return Err(Error::damaged(format!("tree {id} has duplicate or unsorted names")));
    }
    Ok(nodes)
}

/// A valid node with its unescaped name.
#[derive(Deserialize)]
#[serde(try_from = "Node")]
pub struct NamedNode {
    pub name: Vec<u8>,
    pub node: Node,
}

impl TryFrom<Node> for NamedNode {
    type Error = &'static str;

    fn try_from(node: Node) -> Result<Self, Self::Error> {
        let name = unquote(&node.name).filter(|name| is_valid_name(name)).ok_or("invalid file name")?;
        let is_consistent = (node.kind == NodeKind::Dir) == node.subtree.is_some()
            && (node.kind == NodeKind::File || node.content.is_empty());
        is_consistent.then_some(Self { name, node }).ok_or("the contents do not match the file type")
    }
}

pub fn is_valid_name(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..")
        && name.len() <= NAME_BYTES_MAX
        && !name.contains(&b'/')
        && !name.contains(&0)
}

pub fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    if directory.is_empty() { name.to_vec() } else { [directory, name].join(&b'/') }
}

fn text_and_raw(bytes: &[u8]) -> (String, Option<Base64>) {
    (String::from_utf8_lossy(bytes).into(), str::from_utf8(bytes).is_err().then(|| Base64(bytes.into())))
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}
