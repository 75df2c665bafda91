//! Anonymous volumes: an image's `VOLUME` paths, and mounts without a source. Each belongs to one container and is
//! removed with it. The volume's name is derived from the container ID and the mount target.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError};

use rswarm_control::model::{VolumeSpec, local_name, qualify};

use super::{
    DATA_DIR, Error, RECORD_FILE, Result, VolumePin, VolumeRecord, VolumeStore, backing_file_system, copy,
    io_context, is_generated_volume_name, list_volume_names,
};
use crate::disk::write_atomically;
use crate::image::Digest;

/// The number of leading hex digits in an anonymous volume's name that identify the container. The rest identify the
/// mount target.
const CONTAINER_DIGITS: usize = 32;
/// The maximum number of volumes that an image may declare.
pub(super) const IMAGE_VOLUMES_MAX: usize = 100;

fn volume_name_prefix(container: &str) -> String {
    Digest::compute(container.as_bytes()).hex()[..CONTAINER_DIGITS].to_owned()
}

fn anonymous_volume_name(container: &str, target: &str) -> String {
    slot_volume_name(&volume_name_prefix(container), target)
}

/// The name of a slot's anonymous volume at `target`, which persists across the slot's tasks.
pub fn slot_volume_name(prefix: &str, target: &str) -> String {
    prefix.to_owned() + &Digest::compute(target.trim_end_matches('/').as_bytes()).hex()[CONTAINER_DIGITS..]
}

/// The paths at which a container gets volumes that its image declares. Paths at or below the container's own mounts
/// are skipped, so that files stay where the user mounted them.
///
/// # Errors
/// [`Error::TooManyImageVolumes`].
pub fn image_volume_paths<'a>(image: &'a [String], mounts: &[&str]) -> Result<Vec<&'a str>> {
    let paths = rswarm_control::model::image_volume_paths(image, mounts);
    if paths.len() > IMAGE_VOLUMES_MAX {
        return Err(Error::TooManyImageVolumes(paths.len()));
    }
    Ok(paths)
}

impl VolumeStore {
    /// Like [`prepare_volume`](Self::prepare_volume), for a volume private to this container. Also returns its name.
    ///
    /// # Errors
    /// [`Error::Options`], or an I/O error, after which no part of the volume is left.
    pub fn prepare_anonymous(
        self: &Arc<Self>,
        namespace: &str,
        spec: &VolumeSpec,
        (container, target): (&str, &str),
        image: Option<&[PathBuf]>,
        now_ms: u64,
    ) -> Result<(String, PathBuf, VolumePin)> {
        let name = qualify(namespace, &anonymous_volume_name(container, target));
        let is_external = backing_file_system(&name, spec)?.is_some();
        let pin = {
            let _changing = self.lock_changes();
            self.pin_volume(&name)
        };
        // The volume already exists if container preparation is being retried. Otherwise create it without holding the
        // lock, so that copying files does not block other containers.
        if self.record(&name)?.is_none() {
            let staging = self.temp_path();
            let make = || {
                fs::create_dir_all(staging.join(DATA_DIR))?;
                if let Some(layers) = image.filter(|_| !is_external) {
                    self.copy_from_image(
                        layers,
                        target,
                        &staging.join(DATA_DIR),
                        copy::copy_tree_without_sync,
                    )?;
                }
                let VolumeSpec { labels, options } = spec.clone();
                let record = VolumeRecord {
                    created_at_ms: now_ms,
                    labels,
                    options,
                    anonymous: true,
                    ..VolumeRecord::default()
                };
                let bytes = serde_json::to_vec(&record)?;
                write_atomically(&staging.join(RECORD_FILE), &bytes).map_err(io::Error::other)?;
                fs::rename(&staging, self.path(&name))
            };
            let action = format!("create it from the image's files at {target}");
            io_context(&name, &action, make().inspect_err(|_| drop(fs::remove_dir_all(&staging))))?;
        }
        let path =
            if is_external { self.mount_point(container, &name)? } else { self.path(&name).join(DATA_DIR) };
        Ok((name, path, pin))
    }

    /// Removes the unused anonymous volumes of one container, or of all containers. `in_use` returns the volumes that
    /// containers currently use.
    pub fn remove_anonymous(
        &self,
        container: Option<&str>,
        in_use: impl FnOnce() -> BTreeSet<String>,
    ) -> Result<()> {
        let beginning = container.map(volume_name_prefix).unwrap_or_default();
        let is_anonymous = |name: &String| {
            let may_be = is_generated_volume_name(name) && local_name(name).starts_with(&beginning);
            may_be && matches!(self.record(name), Ok(Some(VolumeRecord { anonymous: true, .. })))
        };
        let mut removed = Vec::new();
        {
            let _changing = self.lock_changes();
            let mut names = io_context("*", "list the volumes", list_volume_names(&self.directory))?;
            names.retain(is_anonymous);
            if names.is_empty() {
                return Ok(());
            }
            // Check pins before containers, because a pin is released only after its task's container exists.
            let pin_counts = self.pin_counts.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let in_use = in_use();
            for name in
                names.into_iter().filter(|name| !pin_counts.contains_key(name) && !in_use.contains(name))
            {
                let trash = self.temp_path();
                io_context(&name, "remove it", fs::rename(self.path(&name), &trash))?;
                removed.push((name, trash));
            }
        }
        // Deleting many files can be slow, so it happens outside the lock.
        removed
            .into_iter()
            .try_for_each(|(name, trash)| io_context(&name, "remove it", fs::remove_dir_all(trash)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_declares_volumes_where_the_container_has_no_mount() {
        let image =
            ["/data", "/data/", "/srv/www", "/var/lib/db/files", "relative", "/", "/a/../b", "/proc/x"];
        let image = image.map(str::to_owned);
        for (mounts, expected) in [
            (&["/data/"][..], &["/srv/www", "/var/lib/db/files"][..]),
            (&[], &["/data", "/srv/www", "/var/lib/db/files"]),
            (&["/var/lib/db", "/srv/www/static"], &["/data", "/srv/www"]),
        ] {
            assert_eq!(image_volume_paths(&image, mounts).unwrap(), expected, "{mounts:?}");
        }
        let many: Vec<String> = (0..1000).map(|number| format!("/{number}")).collect();
        assert!(image_volume_paths(&many, &[]).is_err());
    }

    #[test]
    fn an_anonymous_volume_is_removed_with_its_container() {
        let directory = tempfile::tempdir().unwrap();
        let files = directory.path().join("volumes");
        let mounts = directory.path().join("mounts");
        let volumes = Arc::new(VolumeStore::open(files, mounts).unwrap());
        let ready = |container, target| {
            volumes
                .prepare_anonymous("default", &VolumeSpec::default(), (container, target), None, 0)
                .unwrap()
        };
        let (one, path, hold) = ready("c1", "/data");
        fs::write(path.join("file"), "").unwrap();
        let (again, same, second) = ready("c1", "/data");
        assert_eq!((&again, same.join("file").exists()), (&one, true), "preparing can be repeated");
        let (other, ..) = ready("c2", "/data");
        let named = volumes.create(&"a1".repeat(32), VolumeSpec::default(), 0).unwrap();
        let listed =
            || volumes.list().unwrap().into_iter().map(|volume| volume.name).collect::<BTreeSet<String>>();
        assert!(volumes.retained_names().unwrap().is_empty(), "no later task needs it");

        volumes.remove_anonymous(Some("c1"), BTreeSet::new).unwrap();
        drop((hold, second));
        volumes.remove_anonymous(Some("c1"), || [one.clone()].into()).unwrap();
        assert!(path.exists(), "a container that is being prepared, or exists, has it");
        volumes.remove_anonymous(Some("c1"), BTreeSet::new).unwrap();
        assert_eq!(listed(), BTreeSet::from([other, named.name.clone()]));
        // After a crash, the next daemon finds the remaining volumes.
        volumes.remove_anonymous(None, BTreeSet::new).unwrap();
        assert_eq!(listed(), BTreeSet::from([named.name]));
    }
}
