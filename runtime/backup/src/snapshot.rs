//! Snapshot files. Metadata that restic has no field for is stored in tags, because tags survive `restic copy`.

use crate::encoding::{Base64, Id, Time, nullable};
use crate::error::{Error, Result, printable};
use crate::tree::{DIRECTORY, Entry};
use rswarm_control::WallTime;
use rswarm_control::reconcile::backups::SnapshotInfo;
use serde::{Deserialize, Serialize};

/// Describes the snapshot that a backup creates.
#[derive(Clone, Debug)]
pub struct NewSnapshot {
    /// When the files were captured.
    pub time: WallTime,
    /// The ID of the cluster.
    pub cluster: String,
    /// The generation of the volume.
    pub generation: u64,
    /// The node that has the files.
    pub hostname: String,
}

#[derive(Serialize, Deserialize)]
pub struct Snapshot {
    time: Time,
    pub tree: Id,
    #[serde(skip_deserializing)]
    paths: Vec<String>,
    #[serde(default)]
    hostname: String,
    #[serde(default, deserialize_with = "nullable")]
    tags: Vec<String>,
    #[serde(default, deserialize_with = "nullable")]
    summary: Summary,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    pub total_bytes_processed: u64,
    pub data_added_packed: u64,
}

impl Snapshot {
    pub fn new(new: &NewSnapshot, root: &Entry, tree: Id, summary: Summary) -> Self {
        let mut tags = vec![
            format!("cluster={}", new.cluster),
            format!("generation={}", new.generation),
            format!(
                "root={}:{}:{:04o}:{}",
                root.uid,
                root.gid,
                root.mode & 0o7777,
                Time::from_unix(root.mtime)
            ),
        ];
        let xattrs = root.xattrs.iter().cloned();
        tags.extend(xattrs.map(|(name, value)| format!("root-xattr={}:{}", Base64(name), Base64(value))));
        let time =
            Time::from_unix(((new.time.0 / 1000).cast_signed(), (new.time.0 % 1000) as u32 * 1_000_000));
        Self { time, tree, paths: vec!["/".to_owned()], hostname: new.hostname.clone(), tags, summary }
    }

    pub fn info(&self, id: Id) -> SnapshotInfo {
        SnapshotInfo {
            id: id.to_string(),
            time: WallTime(self.time.0.as_millisecond().try_into().unwrap_or(0)),
            cluster: self.tag_values("cluster=").next().map(printable).unwrap_or_default(),
            generation: self.tag_values("generation=").find_map(|text| text.parse().ok()).unwrap_or(0),
            hostname: printable(&self.hostname),
            total_bytes: self.summary.total_bytes_processed,
            added_bytes: self.summary.data_added_packed,
        }
    }

    /// Returns the metadata of the root directory, which is stored in tags because no restic tree has an entry for it.
    pub fn root(&self) -> Result<Entry> {
        let Some(tag) = self.tag_values("root=").next() else {
            return Ok(Entry { mode: DIRECTORY | 0o755, mtime: self.time.to_unix(), ..Entry::default() });
        };
        self.parse_root(tag).ok_or_else(|| Error::damaged("the snapshot has an invalid `root` tag"))
    }

    fn parse_root(&self, tag: &str) -> Option<Entry> {
        let mut fields = tag.splitn(4, ':');
        let xattrs = self.tag_values("root-xattr=").map(|xattr| {
            let (name, value) = xattr.split_once(':')?;
            Some((Base64::parse(name)?.0, Base64::parse(value)?.0))
        });
        Some(Entry {
            uid: fields.next()?.parse().ok()?,
            gid: fields.next()?.parse().ok()?,
            mode: DIRECTORY | (u32::from_str_radix(fields.next()?, 8).ok()? & 0o7777),
            mtime: Time::parse(fields.next()?)?.to_unix(),
            xattrs: xattrs.collect::<Option<_>>()?,
            ..Entry::default()
        })
    }

    fn tag_values(&self, prefix: &'static str) -> impl Iterator<Item = &str> {
        self.tags.iter().filter_map(move |tag| tag.strip_prefix(prefix))
    }
}
