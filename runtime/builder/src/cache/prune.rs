//! Lists the cache, and removes what was used least recently.

use std::fs::{self, DirEntry, Metadata};
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use anyhow::Result;
use pb::build_cache_record::Kind;
use rswarm_proto::v1 as pb;
use rswarm_system::wall_clock::now_ms;

use super::index::Index;
use super::{Cache, Record, TempPath};
use crate::lock;

/// The maximum number of cache records. It is low because the index is searched linearly and rewritten after each
/// build.
const RECORDS_MAX: usize = 4000;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Candidate {
    File(PathBuf, u64),
    Record(String),
}

impl Cache {
    pub fn list(&self) -> pb::BuildCacheRecords {
        let index = lock(&self.index);
        let records = index.records.iter().map(|(id, record)| record_to_proto(id, record));
        let files = context_files_to_proto(&index, index.files_bytes, !index.active_builds.is_empty());
        pb::BuildCacheRecords { records: records.chain(files).collect(), budget_bytes: self.budget_bytes }
    }

    /// Prunes the cache to its budget, and saves the index.
    pub fn enforce_budget(&self) {
        if exceeds_limits(&lock(&self.index), self.budget_bytes) {
            self.prune(&pb::PruneBuildCacheRequest { keep_bytes: self.budget_bytes, ..Default::default() });
        }
        self.save();
    }

    pub fn prune(&self, request: &pb::PruneBuildCacheRequest) -> pb::BuildCacheRecords {
        // Declared first, so that the files are deleted after the lock is released.
        let mut trash = Vec::new();
        let mut index = lock(&self.index);
        let mut records = Vec::new();
        let mut files_bytes = 0;
        let candidates = self.candidates(&mut index, request);
        let mut bytes = total_bytes(&index);
        for (_, candidate) in candidates {
            let is_too_large = request.keep_bytes == 0 || bytes > request.keep_bytes;
            match candidate {
                Candidate::File(path, size) if is_too_large && fs::remove_file(&path).is_ok() => {
                    files_bytes += size;
                    bytes -= size;
                }
                Candidate::Record(id) if is_too_large || index.records.len() > RECORDS_MAX => {
                    let Some(record) = index.records.remove(&id) else { continue };
                    trash.push(self.move_to_trash(self.record_path(&id)));
                    records.push(record_to_proto(&id, &record));
                    bytes -= record.bytes;
                }
                Candidate::File(..) | Candidate::Record(_) => {}
            }
        }
        index.files_bytes -= files_bytes;
        records.extend(context_files_to_proto(&index, files_bytes, false));
        if !records.is_empty() {
            index.save(&self.directory);
        }
        pb::BuildCacheRecords { records, budget_bytes: self.budget_bytes }
    }

    /// Makes the index and the directories agree. Files are deleted in the background, to keep startup fast.
    pub(super) fn remove_leftovers(&self) -> Result<()> {
        let mut index = lock(&self.index);
        index.records.retain(|id, _| self.record_path(id).is_dir());
        let mut trash: Vec<TempPath> = self.entries("tmp").map(|entry| TempPath(entry.path())).collect();
        let is_known = |entry: &DirEntry| index.records.contains_key(&*entry.file_name().to_string_lossy());
        trash.extend(
            self.entries("records").filter(|entry| !is_known(entry)).map(|entry| TempPath(entry.path())),
        );
        if index.files_bytes == 0 && self.entries("files").next().is_some() {
            trash.push(self.move_to_trash(self.directory.join("files")));
        }
        if !trash.is_empty() {
            std::thread::Builder::new().name("build-cleanup".into()).spawn(move || drop(trash))?;
        }
        Ok(())
    }

    /// Returns the records and context files that the request allows to prune, least recently used first. Also
    /// recomputes `index.files_bytes`.
    fn candidates(&self, index: &mut Index, request: &pb::PruneBuildCacheRequest) -> Vec<(u64, Candidate)> {
        let now = now_ms();
        let matches = |kind: Kind, used_ms: u64| {
            now.saturating_sub(used_ms) >= request.unused_for_ms
                && (request.kinds.is_empty() || request.kinds.contains(&kind.into()))
        };
        let unused = index
            .records
            .iter()
            .filter(|(_, record)| record.leases == 0 && matches(kind(record), record.used_ms));
        let mut candidates: Vec<_> =
            unused.map(|(id, record)| (record.used_ms, Candidate::Record(id.clone()))).collect();
        index.files_bytes = 0;
        for entry in self.entries("files") {
            let Ok(metadata) = entry.metadata() else { continue };
            let used = metadata.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
            let used_ms = used.unwrap_or_default().as_millis() as u64;
            index.files_bytes += disk_bytes(&metadata);
            if matches(Kind::ContextFiles, used_ms)
                && index.active_builds.values().all(|started| used_ms < *started)
            {
                candidates.push((used_ms, Candidate::File(entry.path(), disk_bytes(&metadata))));
            }
        }
        candidates.sort();
        candidates
    }

    /// Moves a directory to `tmp/` before it is deleted, so that a crash cannot leave it half deleted at its original
    /// path.
    fn move_to_trash(&self, path: PathBuf) -> TempPath {
        let trash = self.temp_path();
        if fs::rename(&path, &trash.0).is_err() {
            // On a full disk even a rename can fail, so delete the directory in place.
            drop(TempPath(path));
        }
        trash
    }

    fn entries(&self, directory: &str) -> impl Iterator<Item = DirEntry> + use<> {
        fs::read_dir(self.directory.join(directory)).into_iter().flatten().flatten()
    }
}

pub fn disk_bytes(metadata: &Metadata) -> u64 {
    metadata.len().next_multiple_of(4096)
}

pub fn total_bytes(index: &Index) -> u64 {
    index.records.values().map(|record| record.bytes).sum::<u64>() + index.files_bytes
}

fn exceeds_limits(index: &Index, budget_bytes: u64) -> bool {
    total_bytes(index) > budget_bytes || index.records.len() > RECORDS_MAX
}

fn kind(record: &Record) -> Kind {
    if record.is_mount { Kind::CacheMount } else { Kind::Layer }
}

fn record_to_proto(id: &str, record: &Record) -> pb::BuildCacheRecord {
    pb::BuildCacheRecord {
        id: id.into(),
        kind: kind(record).into(),
        description: record.description.clone(),
        size_bytes: record.bytes,
        created_at_ms: record.created_ms,
        used_at_ms: record.used_ms,
        in_use: record.leases > 0,
    }
}

fn context_files_to_proto(index: &Index, size_bytes: u64, in_use: bool) -> Option<pb::BuildCacheRecord> {
    (size_bytes > 0).then(|| pb::BuildCacheRecord {
        id: "contexts".into(),
        kind: Kind::ContextFiles.into(),
        description: "files of build contexts".into(),
        size_bytes,
        created_at_ms: index.files_used_ms,
        used_at_ms: index.files_used_ms,
        in_use,
    })
}
