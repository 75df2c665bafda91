//! The store's index: the images, their blobs and layers, and their names.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Digest, Error, Image, Reference, Result};

#[derive(Serialize, Deserialize, Default, Clone)]
pub(super) struct Index {
    pub format: u32,
    pub references: BTreeMap<Reference, Digest>,
    pub images: BTreeMap<Digest, ImageRecord>,
    /// The private images of each namespace. This map is empty in the nested, per-namespace indexes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub namespaces: BTreeMap<String, Index>,
}

#[derive(Serialize, Deserialize, Clone)]
pub(super) struct ImageRecord {
    pub config: Digest,
    pub layers: Vec<LayerRecord>,
    pub size: u64,
    pub created: Option<String>,
    #[serde(default)]
    pub repo_digests: BTreeSet<Reference>,
    /// The image was removed by force while in use, and is deleted with its last lease.
    #[serde(default)]
    pub condemned: bool,
    /// The image was loaded from an archive on this machine, so this may be the only copy. Records from earlier
    /// versions lack this flag, and indicate a loaded image only by an empty `repo_digests`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_loaded: bool,
    /// The image was built on this machine.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_built: bool,
    /// This locally built image has lost a tag to another image, so it may be evicted once it has no tags left.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_superseded: bool,
}

#[derive(Serialize, Deserialize, Clone, Debug)]
pub(super) struct LayerRecord {
    /// The compressed layer; the built-in image has none.
    pub blob: Option<Digest>,
    pub diff_id: Digest,
}

impl Index {
    /// Iterates over the top-level index and the nested index of each namespace.
    pub fn all_indexes(&self) -> impl Iterator<Item = &Self> {
        [self].into_iter().chain(self.namespaces.values())
    }

    /// The manifest digest for a reference.
    pub fn find(&self, reference: &Reference) -> Option<Digest> {
        let named = self.references.get(reference).or_else(|| self.find_by_service_tag(reference));
        if let Some(digest) = named {
            return Some(digest.clone());
        }
        let pinned = reference.with_digest_only(reference.digest()?.clone());
        let has_digest = |(_, record): &(&Digest, &ImageRecord)| record.repo_digests.contains(&pinned);
        let by_name = |digest: &Digest| {
            self.references.iter().any(|(name, image)| image == digest && name.name() == reference.name())
        };
        match self.images.iter().find(has_digest) {
            Some((digest, _)) => Some(digest.clone()),
            None => reference.digest().filter(|digest| by_name(digest)).cloned(),
        }
    }

    /// Finds the image that a service last used under this tag, as a fallback when no local user has assigned the tag.
    /// The index lists a service's image as `tag@digest`.
    fn find_by_service_tag(&self, name: &Reference) -> Option<&Digest> {
        let matches_tag = |pinned: &Reference| pinned.is_tag_and_digest() && pinned.without_digest() == *name;
        let images = self.references.iter().filter(|(pinned, _)| matches_tag(pinned)).map(|(_, image)| image);
        // Pick the newest image, because earlier versions of rswarm stored several images per tag.
        images.max_by_key(|image| (self.images.get(image).map(|record| &record.created), *image))
    }

    /// Gives an image this name, and removes the name from any other image.
    pub fn assign_name(&mut self, reference: Reference, image: Digest) {
        if reference.is_tag_and_digest() {
            let name = reference.without_digest();
            self.references.retain(|other, _| !other.is_tag_and_digest() || other.without_digest() != name);
        }
        let previous = self.references.insert(reference, image.clone()).filter(|previous| *previous != image);
        if let Some(record) = previous.and_then(|previous| self.images.get_mut(&previous)) {
            record.is_superseded = record.is_built;
        }
    }

    /// The names of images. A service that gives an image's ID records it like a name, but it is none.
    pub fn names(&self) -> impl Iterator<Item = (&Reference, &Digest)> {
        self.references.iter().filter(|(name, _)| !name.is_image_id())
    }

    /// The name of an image as users can type it.
    fn display_name(&self, reference: &Reference, image: &Digest) -> Reference {
        match reference.digest().filter(|_| reference.is_tag_and_digest()) {
            Some(_) if self.find(&reference.without_digest()).as_ref() == Some(image) => {
                reference.without_digest()
            }
            // Show only the digest, because on this machine the tag refers to another image.
            Some(digest) => reference.with_digest_only(digest.clone()),
            None => reference.clone(),
        }
    }

    /// The manifest digest for a digest, an ID or an ID prefix.
    pub fn find_by_id(&self, text: &str) -> Result<Option<Digest>> {
        let id = text.strip_prefix("sha256:").unwrap_or(text).to_ascii_lowercase();
        if !(4..=64).contains(&id.len()) || !id.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Ok(None);
        }
        let matches_id = |(digest, record): &(&Digest, &ImageRecord)| {
            digest.hex().starts_with(&id) || record.config.hex().starts_with(&id)
        };
        let mut matching = self.images.iter().filter(matches_id).map(|(digest, _)| digest);
        match (matching.next(), matching.next()) {
            (Some(_), Some(_)) => Err(Error::Ambiguous(text.into())),
            (matching, _) => Ok(matching.cloned()),
        }
    }

    /// Removes an image's record, or marks it for later removal while a lease exists.
    pub fn remove_image(&mut self, digest: &Digest, is_leased: bool) {
        if is_leased {
            if let Some(record) = self.images.get_mut(digest) {
                record.condemned = true;
            }
        } else {
            self.images.remove(digest);
        }
    }

    /// Returns the image with this manifest digest.
    ///
    /// # Panics
    /// If there is no such image. Callers must take the digest from this index.
    pub fn image(&self, digest: &Digest) -> Image {
        let record = self.images.get(digest).expect("the digest must come from this index");
        let image_references = self.names().filter(|(_, image)| *image == digest);
        let references: BTreeSet<Reference> =
            image_references.map(|(reference, _)| self.display_name(reference, digest)).collect();
        Image {
            digest: digest.clone(),
            id: record.config.clone(),
            references: references.into_iter().collect(),
            repo_digests: record.repo_digests.iter().filter(|name| !name.is_image_id()).cloned().collect(),
            size: record.size,
            created: record.created.clone(),
            layers: record.layers.iter().map(|layer| layer.diff_id.clone()).collect(),
        }
    }
}
