//! Finds the images that may be removed to free disk space, because they can be fetched again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use super::retained::resolves_to;
use super::{Digest, Image, Reference, Result, Store, SweepResult, is_builtin};

/// An image that nothing uses, and that came from a registry or another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvictableImage {
    /// The image.
    pub image: Image,
    /// The names that a local user gave the image with `pull`, `tag` or `load`. The image can be fetched again only
    /// if a registry has it under all of these names.
    pub user_names: Vec<Reference>,
    /// When the image was added to the store.
    pub added_at: SystemTime,
}

/// A pull that failed because the disk was full.
#[derive(Clone, Debug)]
pub struct DiskFullPull {
    /// The image's name. Private images are redacted, since all users may see it.
    pub image: String,
    /// When the pull started.
    pub started_at: Instant,
}

impl Store {
    /// Returns and clears the last pull that failed because the disk was full.
    pub fn take_disk_full_pull(&self) -> Option<DiskFullPull> {
        self.inner.last_disk_full.swap(None).map(Arc::unwrap_or_clone)
    }

    /// The images that no container uses and that are not `needed`, oldest first. Excludes images that came only from
    /// `load`, and builds that still have a tag.
    pub fn evictable_images(&self, needed: &[Reference]) -> Result<Vec<EvictableImage>> {
        let index = self.load_index()?;
        let leased: BTreeSet<Digest> = self.leases()?.into_values().collect();
        let mut candidates = Vec::new();
        for (digest, record) in &index.images {
            let is_needed =
                leased.contains(digest) || needed.iter().any(|name| resolves_to(&index, name, digest));
            let names = index.references.iter().filter(|(_, image)| *image == digest).map(|(name, _)| name);
            let user_names: Vec<Reference> = names.filter(|name| name.digest().is_none()).cloned().collect();
            let is_superseded = record.is_superseded && user_names.is_empty();
            let was_fetched = !record.is_loaded && !record.repo_digests.is_empty();
            if is_needed || !(is_superseded || was_fetched) || user_names.iter().any(is_builtin) {
                continue;
            }
            let added = self.blob_path(digest).metadata().and_then(|manifest| manifest.modified());
            let added = added.unwrap_or(SystemTime::UNIX_EPOCH);
            candidates.push(EvictableImage { image: index.image(digest), user_names, added_at: added });
        }
        candidates.sort_by_key(|evictable| evictable.added_at);
        Ok(candidates)
    }

    /// Removes an image, unless it has been used, tagged or loaded since it was listed as evictable. Returns whether it
    /// was removed, and the space that was freed.
    pub fn evict(&self, image: &Image) -> Result<(bool, SweepResult)> {
        let is_removed = self.update(|index| {
            let is_unchanged =
                index.images.get(&image.digest).is_some_and(|it| it.is_superseded || !it.is_loaded)
                    && index.image(&image.digest) == *image;
            if !is_unchanged || self.leases()?.values().any(|leased| *leased == image.digest) {
                return Ok(false);
            }
            index.references.retain(|_, digest| *digest != image.digest);
            index.images.remove(&image.digest);
            Ok(true)
        })?;
        Ok((is_removed, self.sweep_unreferenced()?))
    }
}
