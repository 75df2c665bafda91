//! Image leases, image removal, and garbage collection of unreferenced blobs and layers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use super::index::Index;
use super::scratch::{discard_path, list_file_names, tree_bytes};
use super::{
    Digest, Error, Image, ImageConfig, IoContext, Reference, Result, Store, rejected_error, retained,
};

/// The result of a sweep, which removes blobs and layers that belong to no image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SweepResult {
    /// Blobs removed.
    pub removed_blobs: usize,
    /// Unpacked layers removed.
    pub layers: usize,
    /// The disk space freed, in bytes.
    pub bytes: u64,
    /// The sweep was skipped because a pull or load was in progress. The next sweep removes the garbage.
    pub is_deferred: bool,
}

/// The result of a prune.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PruneResult {
    /// The images that were removed.
    pub images: Vec<Image>,
    /// Images that were retained only because services reference them, with those services.
    pub retained: Vec<(Image, Vec<String>)>,
    /// The blobs and layers that were garbage collected after the images were removed.
    pub sweep_result: SweepResult,
}

impl Store {
    /// Untags an image, and deletes it if that was its last name. Given a digest or ID, removes all of its names.
    ///
    /// An image that is used by containers or referenced by services is removed only with `force`. Its names are then
    /// removed immediately, and the image is deleted when its last container is removed.
    ///
    /// # Errors
    /// [`Error::InUse`], [`Error::NotFound`], or [`Error::Ambiguous`] if several ids begin with `name`.
    pub fn remove(&self, name: &str, force: bool) -> Result<SweepResult> {
        let reference = name.parse::<Reference>().ok();
        let in_use = self.service_images();
        let shared = self.namespace().and_then(|_| self.resolve_shared(name).ok());
        let not_found =
            || if shared.is_some() { Error::Shared(name.into()) } else { Error::NotFound(name.into()) };
        // Hold the index lock, so that finding the image, checking its leases and removing it are atomic.
        self.update(|index| {
            let digest = match reference.as_ref().and_then(|reference| index.find(reference)) {
                Some(digest) => digest,
                None => index.find_by_id(name)?.ok_or_else(not_found)?,
            };
            // A namespace cannot remove a shared image. Deleting its own record of the image would leave the name
            // visible.
            if shared.as_ref().is_some_and(|shared| shared.digest == digest) {
                return Err(Error::Shared(name.into()));
            }
            // Match both the plain tag, as a local user assigns it, and the `tag@digest` form that a service records.
            let matches_name = |stored: &Reference| match &reference {
                Some(requested) => {
                    stored == requested || stored.is_tag_and_digest() && stored.without_digest() == *requested
                }
                None => false,
            };
            let is_name = index.names().any(|(stored, image)| *image == digest && matches_name(stored));
            let is_removed =
                |stored: &Reference, image: &Digest| *image == digest && (!is_name || matches_name(stored));
            let last = index.names().all(|(stored, image)| *image != digest || is_removed(stored, image));
            let leases =
                if self.is_held_outside_namespace(&digest)? { BTreeMap::new() } else { self.leases()? };
            let is_leased = leases.values().any(|image| *image == digest);
            let holders =
                leases.iter().filter(|(_, image)| **image == digest).map(|(holder, _)| holder.clone());
            let holders: Vec<String> =
                holders.chain(retained::services_using_image(index, &in_use, &digest)).collect();
            if last && !holders.is_empty() && !force {
                return Err(Error::InUse { image: name.into(), holders: holders.join(", ") });
            }
            index.references.retain(|stored, image| !is_removed(stored, image));
            if last {
                index.references.retain(|_, image| *image != digest);
                index.remove_image(&digest, is_leased);
            }
            Ok(())
        })?;
        self.sweep_unreferenced()
    }

    /// Removes images that have no name and are not in use, or with `include_tagged` every image that is not in use.
    /// Then removes blobs and layers that belong to no image.
    pub fn prune(&self, include_tagged: bool) -> Result<PruneResult> {
        self.prune_if(include_tagged, |_, _| true)
    }

    /// Like [`Store::prune`], but removes only images for which `unwanted` returns true.
    pub fn prune_if(
        &self,
        include_tagged: bool,
        unwanted: impl Fn(&Image, &ImageConfig) -> bool,
    ) -> Result<PruneResult> {
        let named_by_services = self.service_images();
        let (images, in_use) = self.update(|index| {
            let tagged: BTreeSet<Digest> = if include_tagged {
                BTreeSet::new()
            } else {
                index.names().map(|(_, image)| image.clone()).collect()
            };
            let leased: BTreeSet<Digest> = self.leases()?.into_values().collect();
            let free = |digest: &&Digest| !tagged.contains(digest) && !leased.contains(digest);
            let free: Vec<Image> =
                index.images.keys().filter(free).map(|digest| index.image(digest)).collect();
            // Prune an image with an unreadable configuration regardless of the filter, since it cannot be used.
            let gone = |image: &Image| self.config(image).map_or(true, |config| unwanted(image, &config));
            let gone = free.into_iter().filter(gone);
            let services = |image: Image| {
                let services = retained::services_using_image(index, &named_by_services, &image.digest);
                (image, services)
            };
            let (gone, in_use): (Vec<_>, Vec<_>) =
                gone.map(services).partition(|(_, services)| services.is_empty());
            let gone: Vec<Image> = gone.into_iter().map(|(image, _)| image).collect();
            index.images.retain(|digest, _| gone.iter().all(|image| image.digest != *digest));
            let images = &index.images;
            index.references.retain(|_, digest| images.contains_key(digest));
            Ok((gone, in_use))
        })?;
        Ok(PruneResult { images, retained: in_use, sweep_result: self.sweep_unreferenced()? })
    }

    /// Protects `image` from removal until [`Store::release`]. `holder` is a container ID. The lease survives a restart
    /// of this process. It may be lost on power failure, but then the container has exited too.
    ///
    /// # Errors
    /// [`Error::NotFound`] if the image has been removed meanwhile; [`Error::Refused`] if `holder` contains
    /// anything but letters, digits, `.`, `_` and `-`.
    pub fn acquire_lease(&self, holder: &str, image: &Image) -> Result<()> {
        let path = self.lease_path(holder)?;
        let has_image = |part: &Index| part.images.contains_key(&image.digest);
        self.in_namespace(None).update(|index| {
            if index.all_indexes().any(has_image) {
                self.write_atomically(&path, image.digest.as_str().as_bytes(), false)
            } else {
                Err(Error::NotFound(
                    image.references.first().map_or(image.digest.to_string(), Reference::familiar_string),
                ))
            }
        })
    }

    /// The image that `holder` has leased.
    pub fn leased_image(&self, holder: &str) -> Option<Image> {
        let digest: Digest = fs::read_to_string(self.lease_path(holder).ok()?).ok()?.parse().ok()?;
        let index = self.load_whole_index().ok()?;
        index.all_indexes().find(|part| part.images.contains_key(&digest)).map(|part| part.image(&digest))
    }

    /// Releases a lease. A missing lease is not an error.
    pub fn release(&self, holder: &str) -> Result<()> {
        let path = self.lease_path(holder)?;
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(error).io_context(|| format!("remove {}", path.display()))
            }
            _ => {
                if self
                    .load_whole_index()?
                    .all_indexes()
                    .flat_map(|part| part.images.values())
                    .any(|record| record.condemned)
                {
                    self.sweep_unreferenced()?;
                }
                Ok(())
            }
        }
    }

    /// All leases: the holders, and the digests of their images.
    pub fn leases(&self) -> Result<BTreeMap<String, Digest>> {
        let directory = self.inner.directory.join("leases");
        let mut leases = BTreeMap::new();
        for name in list_file_names(&directory)? {
            // Skip unreadable lease files: a lease may have been released since the directory was listed.
            if let Ok(text) = fs::read_to_string(directory.join(&name))
                && let Ok(digest) = text.parse()
            {
                leases.insert(name, digest);
            }
        }
        Ok(leases)
    }

    /// Whether a sweep was skipped or has failed, and should be repeated.
    pub fn is_sweep_deferred(&self) -> bool {
        self.inner.is_sweep_deferred.load(Ordering::SeqCst)
    }

    /// Removes blobs and layers that belong to no image, unless an image is being added.
    pub fn sweep_unreferenced(&self) -> Result<SweepResult> {
        let Some(_lock) = self.try_lock_exclusive()? else {
            self.inner.is_sweep_deferred.store(true, Ordering::SeqCst);
            return Ok(SweepResult { is_deferred: true, ..SweepResult::default() });
        };
        self.inner.is_sweep_deferred.store(false, Ordering::SeqCst);
        self.sweep_while_locked().inspect_err(|_| self.inner.is_sweep_deferred.store(true, Ordering::SeqCst))
    }

    fn sweep_while_locked(&self) -> Result<SweepResult> {
        let index = self.in_namespace(None).update(|index| {
            let leased: BTreeSet<Digest> = self.leases()?.into_values().collect();
            for images in
                index.namespaces.values_mut().map(|part| &mut part.images).chain([&mut index.images])
            {
                images.retain(|digest, record| !record.condemned || leased.contains(digest));
            }
            Ok(index.clone())
        })?;
        let mut blobs = BTreeSet::new();
        let mut layers = BTreeSet::new();
        for (digest, record) in index.all_indexes().flat_map(|part| &part.images) {
            blobs.extend([digest.hex(), record.config.hex()]);
            // Keep the manifest list that references this image, because other nodes identify the image by the list's
            // digest.
            blobs.extend(record.repo_digests.iter().filter_map(|pinned| pinned.digest()).map(Digest::hex));
            blobs.extend(record.layers.iter().filter_map(|layer| layer.blob.as_ref()).map(Digest::hex));
            layers.extend(record.layers.iter().map(|layer| layer.diff_id.hex()));
        }
        let mut swept = SweepResult::default();
        let directory = self.inner.directory.join("blobs/sha256");
        for name in list_file_names(&directory)?.iter().filter(|name| !blobs.contains(&***name)) {
            let path = directory.join(name);
            swept.bytes += fs::symlink_metadata(&path).map_or(0, |file| file.len());
            fs::remove_file(&path).io_context(|| format!("remove {}", path.display()))?;
            swept.removed_blobs += 1;
        }
        let directory = self.inner.directory.join("layers");
        for name in list_file_names(&directory)?.iter().filter(|name| !layers.contains(&***name)) {
            let path = directory.join(name);
            swept.bytes += tree_bytes(&path);
            fs::rename(&path, self.tmp_path()).io_context(|| format!("remove {}", path.display()))?;
            swept.layers += 1;
        }
        self.clear_tmp_dir()?;
        Ok(swept)
    }

    fn clear_tmp_dir(&self) -> Result<()> {
        let directory = self.inner.directory.join("tmp");
        for name in list_file_names(&directory)? {
            let path = directory.join(name);
            discard_path(&path).io_context(|| format!("remove {}", path.display()))?;
        }
        Ok(())
    }

    fn lease_path(&self, holder: &str) -> Result<PathBuf> {
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        if !(1..=128).contains(&holder.len()) || holder.starts_with('.') || !holder.bytes().all(is_allowed) {
            return rejected_error("image lease", format!("invalid holder name `{holder}`"));
        }
        Ok(self.inner.directory.join("leases").join(holder))
    }
}
