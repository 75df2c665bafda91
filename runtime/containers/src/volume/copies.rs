//! The copies of a volume on this machine: active, stale, or incoming (being written by a move or an import). Each
//! copy is a complete volume directory, so a single rename changes its role.

use super::{
    DATA_DIR, Error, RECORD_FILE, Result, VolumeRecord, VolumeStore, io_context, list_file_names,
    list_volume_names, validate_name,
};
use crate::disk::write_atomically;
use crate::host_path::MountTable;
use rswarm_control::model::{CopyLocation, Labels, MoveStage, VolumeCopy, file_name_of};
use rswarm_control::rules::volume_copies::CopyStep;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const STALE_DIR: &str = ".stale";
const INCOMING_DIR: &str = ".incoming";
const IMPORT_DIR: &str = ".import";
const REMOVED_DIR: &str = ".removed";

impl VolumeStore {
    /// Lists all volume copies on this node, by volume name. `in_use` names the volumes that containers use.
    pub fn list_copies(&self, in_use: &BTreeSet<String>) -> Result<BTreeMap<String, Vec<VolumeCopy>>> {
        let _changing = self.lock_changes();
        let mut names = BTreeSet::new();
        for directory in ["", STALE_DIR, INCOMING_DIR, REMOVED_DIR] {
            names.extend(io_context(
                "*",
                "list the volumes",
                list_volume_names(&self.directory.join(directory)),
            )?);
        }
        let mut found = BTreeMap::new();
        let mounts = MountTable::read();
        for name in names.into_iter().filter(|name| validate_name(name).is_ok()) {
            let mut copies = self.read_copies(&name, false)?;
            let data = self.path(&name).join(DATA_DIR);
            for copy in
                copies.iter_mut().filter(|copy| copy.location == CopyLocation::Active && copy.generation == 0)
            {
                // Do not read a volume that has a file system mounted inside it, because the read could hang.
                let is_readable =
                    !copy.has_options && !in_use.contains(&name) && mounts.find_mount_below(&data).is_none();
                copy.empty = is_readable && fs::read_dir(&data).is_ok_and(|mut files| files.next().is_none());
            }
            found.extend((!copies.is_empty()).then_some((name, copies)));
        }
        Ok(found)
    }

    /// Lists this node's copies of a volume, including a copy created for a container that never started.
    pub fn copies_of(&self, name: &str) -> Result<Vec<VolumeCopy>> {
        validate_name(name)?;
        let _changing = self.lock_changes();
        self.read_copies(name, true)
    }

    /// The directory of a volume copy, which holds its files, snapshots and metadata.
    pub fn copy_path(&self, name: &str, location: CopyLocation, generation: u64) -> PathBuf {
        match location {
            CopyLocation::Active => self.path(name),
            CopyLocation::Stale => {
                self.directory.join(STALE_DIR).join(file_name_of(name)).join(generation.to_string())
            }
            CopyLocation::Incoming => {
                self.directory.join(INCOMING_DIR).join(file_name_of(name)).join(generation.to_string())
            }
            CopyLocation::Removed => {
                self.directory.join(REMOVED_DIR).join(file_name_of(name)).join(generation.to_string())
            }
        }
    }

    /// Returns the directory of the volume's active copy. Fails if another file system is mounted inside it.
    pub fn movable_path(&self, name: &str) -> Result<PathBuf> {
        let path = io_context(name, "find it", self.path(name).canonicalize())?;
        match MountTable::read().find_mount_below(&path) {
            Some(mount) => io_context(
                name,
                "move it",
                Err(io::Error::other(format!("a file system is mounted on {}", mount.display()))),
            ),
            None => Ok(path),
        }
    }

    /// Applies a state change (such as seal, promote or delete) to a volume's local copies. Returns `false` if it must
    /// wait because containers (`users`) still use the volume.
    pub fn apply(
        &self,
        name: &str,
        step: CopyStep,
        now_ms: u64,
        users: impl FnOnce() -> Vec<String>,
    ) -> Result<bool> {
        validate_name(name)?;
        let changing = self.lock_changes();
        if step.requires_unmounted() && self.ensure_unused(name, users).is_err() {
            return Ok(false);
        }
        let record = || self.record(name)?.ok_or_else(|| Error::NotFound(name.into()));
        let mut garbage = None;
        match step {
            CopyStep::Stamp(generation) => {
                self.write(name, &VolumeRecord { generation, sealed_for: 0, ..record()? })?
            }
            CopyStep::Seal(sealed_for) => self.write(name, &VolumeRecord { sealed_for, ..record()? })?,
            CopyStep::Displace => self.mark_active_stale(name, now_ms)?,
            CopyStep::Promote(location, generation) => {
                let from = self.copy_path(name, location, generation);
                let record = io_context(name, "read the record of its copy", read_record(&from))?;
                if location == CopyLocation::Incoming && record.generation != generation {
                    return io_context(
                        name,
                        "use its new copy",
                        Err(io::Error::other("the received copy is incomplete")),
                    );
                }
                // Move any existing directory aside. Even an invalid one, without files or metadata, would block the
                // rename.
                if self.path(name).exists() {
                    self.mark_active_stale(name, now_ms)?;
                }
                io_context(
                    name,
                    "update its record",
                    write_record(&from, &VolumeRecord { generation, ..record }),
                )?;
                io_context(name, "use another copy", rename_durably(&from, &self.path(name)))?;
            }
            CopyStep::Delete(location, generation) => {
                if location == CopyLocation::Active {
                    self.movable_path(name)?;
                }
                let trash = garbage.insert(self.temp_path());
                io_context(
                    name,
                    "delete a copy",
                    rename_durably(&self.copy_path(name, location, generation), trash),
                )?;
            }
        }
        for directory in [STALE_DIR, INCOMING_DIR, REMOVED_DIR] {
            // Removing the directory fails harmlessly while it holds other copies.
            let _ = fs::remove_dir(self.directory.join(directory).join(file_name_of(name)));
        }
        self.retained_changed.send_replace(());
        drop(changing);
        // Delete the files in the background, since that can be slow. If it is interrupted, the next daemon start
        // finishes it.
        garbage
            .into_iter()
            .for_each(|trash| drop(std::thread::Builder::new().spawn(move || fs::remove_dir_all(trash))));
        Ok(true)
    }

    /// Returns the directory that receives a volume moved from another node. A new directory is seeded from the stale
    /// copy with generation `base`, if that exists.
    pub fn begin_incoming(&self, name: &str, generation: u64, base: u64) -> Result<PathBuf> {
        validate_name(name)?;
        let _changing = self.lock_changes();
        let path = self.copy_path(name, CopyLocation::Incoming, generation);
        let base = self.copy_path(name, CopyLocation::Stale, base);
        let result = if !path.exists() && base.exists() {
            rename_durably(&base, &path)
        } else {
            fs::create_dir_all(&path)
        };
        self.retained_changed.send_replace(());
        io_context(name, "create a directory for its copy", result).map(|()| path)
    }

    /// Marks an incoming volume copy as complete. Its files must already be on disk.
    pub fn complete_incoming(&self, name: &str, generation: u64) -> Result<()> {
        let path = self.copy_path(name, CopyLocation::Incoming, generation);
        let is_real = |file: &str, has_type: fn(&fs::Metadata) -> bool| {
            path.join(file).symlink_metadata().is_ok_and(|it| has_type(&it))
        };
        let completed =
            if is_real(DATA_DIR, fs::Metadata::is_dir) && is_real(RECORD_FILE, fs::Metadata::is_file) {
                // Remove symlinks at the volume's metadata paths, so that data from another node cannot point to files
                // on this host.
                read_record(&path).and_then(|record| {
                    let _ = fs::remove_file(path.join(RECORD_FILE).with_extension("tmp"));
                    for directory in [super::SNAPSHOTS_DIR, super::UPLOAD_DIR] {
                        if !is_real(directory, fs::Metadata::is_dir) {
                            let _ = fs::remove_file(path.join(directory));
                        }
                    }
                    write_record(
                        &path,
                        &VolumeRecord {
                            generation,
                            sealed_for: 0,
                            options: BTreeMap::new(),
                            anonymous: false,
                            ..record
                        },
                    )
                })
            } else {
                Err(io::Error::other("the source node did not send a valid volume"))
            };
        self.retained_changed.send_replace(());
        io_context(name, "complete its copy", completed)
    }

    /// The directory that receives an import. With `resumes`, files from an interrupted import are kept.
    pub fn begin_import(&self, name: &str, resumes: bool) -> Result<PathBuf> {
        validate_name(name)?;
        let path = self.directory.join(IMPORT_DIR).join(file_name_of(name)).join(DATA_DIR);
        if !resumes && path.exists() {
            io_context(name, "remove an earlier import", fs::remove_dir_all(&path))?;
        }
        io_context(name, "create a directory for the import", fs::create_dir_all(&path)).map(|()| path)
    }

    /// Makes the imported files the volume's active copy, or a stale copy if `as_stale` is set. Returns the copy's
    /// generation.
    pub fn finish_import(&self, name: &str, as_stale: bool, is_archive: bool, now_ms: u64) -> Result<u64> {
        self.store_import(
            name,
            &self.directory.join(IMPORT_DIR).join(file_name_of(name)),
            as_stale,
            is_archive,
            now_ms,
        )
    }

    pub(super) fn store_import(
        &self,
        name: &str,
        from: &Path,
        as_stale: bool,
        is_archive: bool,
        now_ms: u64,
    ) -> Result<u64> {
        let _changing = self.lock_changes();
        let existing = self.record(name)?;
        if !as_stale && self.path(name).exists() {
            return Err(Error::Exists(name.into()));
        }
        let generation = if as_stale { self.next_unused_generation(name, now_ms) } else { 0 };
        let labels = existing.map(|record| record.labels).unwrap_or_default();
        let to = self.copy_path(
            name,
            if as_stale { CopyLocation::Stale } else { CopyLocation::Active },
            generation,
        );
        let record = VolumeRecord {
            created_at_ms: now_ms,
            labels,
            generation,
            imported: !is_archive,
            unpacked: is_archive,
            ..VolumeRecord::default()
        };
        io_context(
            name,
            "store the import",
            write_record(from, &record).and_then(|()| rename_durably(from, &to)),
        )?;
        self.retained_changed.send_replace(());
        Ok(generation)
    }

    /// The labels of a stale copy.
    pub fn stale_labels(&self, name: &str, generation: u64) -> Labels {
        read_record(&self.copy_path(name, CopyLocation::Stale, generation))
            .map(|it| it.labels)
            .unwrap_or_default()
    }

    /// Records that a user removed the copy of this generation, so that it is not mistaken for a lost copy.
    pub(super) fn note_removal(&self, name: &str, generation: u64) -> io::Result<()> {
        let marker = self.copy_path(name, CopyLocation::Removed, generation);
        fs::create_dir_all(&marker)?;
        fs::File::open(marker)?.sync_all()
    }

    fn mark_active_stale(&self, name: &str, now_ms: u64) -> Result<()> {
        let local_generation = self.record(name).ok().flatten().map_or(0, |record| record.generation);
        let generation =
            self.next_unused_generation(name, if local_generation == 0 { now_ms } else { local_generation });
        io_context(
            name,
            "mark its copy as stale",
            rename_durably(&self.path(name), &self.copy_path(name, CopyLocation::Stale, generation)),
        )
    }

    fn next_unused_generation(&self, name: &str, first: u64) -> u64 {
        (first..u64::MAX).find(|it| !self.copy_path(name, CopyLocation::Stale, *it).exists()).unwrap_or(first)
    }

    fn read_copies(&self, name: &str, with_untried: bool) -> Result<Vec<VolumeCopy>> {
        let copy = |location, generation| VolumeCopy {
            name: name.into(),
            location,
            generation,
            ..VolumeCopy::default()
        };
        let mut copies = Vec::new();
        // List the parent directory instead of calling `stat` on `_data`, which could hang if something is mounted
        // there.
        let has_data = || {
            list_file_names(&self.path(name))
                .is_ok_and(|entries| entries.iter().any(|entry| entry == DATA_DIR))
        };
        match self.record(name) {
            Ok(None) => {}
            Ok(Some(record)) if record.anonymous || !has_data() => {}
            Ok(Some(record)) if record.untried && record.generation == 0 && !with_untried => {}
            Ok(Some(VolumeRecord { generation, sealed_for, options, imported, created_at_ms, .. })) => {
                copies.push(VolumeCopy {
                    sealed_for,
                    has_options: !options.is_empty(),
                    imported_at_ms: if imported { created_at_ms } else { 0 },
                    ..copy(CopyLocation::Active, generation)
                });
            }
            // Still report the volume if its metadata is unreadable, because it may hold data.
            Err(_) => copies.push(copy(CopyLocation::Active, 0)),
        }
        for (location, directory) in [
            (CopyLocation::Stale, STALE_DIR),
            (CopyLocation::Incoming, INCOMING_DIR),
            (CopyLocation::Removed, REMOVED_DIR),
        ] {
            let entries = io_context(
                name,
                "list its copies",
                list_file_names(&self.directory.join(directory).join(file_name_of(name))),
            )?;
            for generation in entries.iter().filter_map(|entry| entry.parse().ok()) {
                let record = || read_record(&self.copy_path(name, location, generation));
                let is_complete = location == CopyLocation::Incoming
                    && record().is_ok_and(|it| it.generation == generation);
                let stage = if is_complete { MoveStage::Complete } else { MoveStage::Copying };
                copies.push(VolumeCopy { stage, ..copy(location, generation) });
            }
        }
        Ok(copies)
    }
}

fn read_record(directory: &Path) -> io::Result<VolumeRecord> {
    const RECORD_BYTES_MAX: u64 = 4 << 20;
    let path = directory.join(RECORD_FILE);
    match path.symlink_metadata()? {
        metadata if metadata.is_file() && metadata.len() <= RECORD_BYTES_MAX => {
            Ok(serde_json::from_slice(&fs::read(path)?)?)
        }
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

fn write_record(directory: &Path, record: &VolumeRecord) -> io::Result<()> {
    write_atomically(&directory.join(RECORD_FILE), &serde_json::to_vec(record)?).map_err(io::Error::other)
}

fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    to.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::rename(from, to)?;
    [to.parent(), from.parent()]
        .into_iter()
        .flatten()
        .try_for_each(|parent| fs::File::open(parent)?.sync_all())
}
