//! Copies images to and from a directory of blobs, for cluster backups. Unlike an archive, hard-linked blobs take no
//! extra disk space, and the digest of a multi-platform index, by which services refer to the image, is preserved.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::index::ImageRecord;
use super::load::Manifest;
use super::retained::resolves_to;
use super::{Digest, Error, IoContext, Reference, Result, Store};

impl Store {
    /// Links the blobs of an image into `directory`, and returns the digest of its manifest.
    ///
    /// # Errors
    /// [`Error::NotFound`] if this machine does not have the image.
    pub fn export_blobs(&self, reference: &Reference, directory: &Path) -> Result<Digest> {
        // Hold the add lock, so that the image's blobs are not garbage collected during the export.
        let _adding = self.acquire_add_lock()?;
        let index = self.load_index()?;
        let manifest = index.images.keys().find(|digest| resolves_to(&index, reference, digest));
        let manifest = manifest.ok_or_else(|| Error::NotFound(reference.familiar_string()))?;
        for digest in self.manifest_blobs(manifest)?.iter().chain([manifest]).chain(reference.digest()) {
            let source = self.blob_path(digest);
            let target = directory.join(digest.hex());
            if !target.exists() {
                fs::hard_link(&source, &target)
                    .or_else(|_| fs::copy(&source, &target).map(drop))
                    .io_context(|| format!("copy blob {digest}"))?;
            }
        }
        Ok(manifest.clone())
    }

    /// Adds an image that [`Store::export_blobs`] has written.
    ///
    /// # Errors
    /// If a blob is missing or does not match its digest.
    pub fn import_blobs(&self, reference: &Reference, manifest: &Digest, directory: &Path) -> Result<()> {
        let adding = self.acquire_add_lock()?;
        let import = |digest: &Digest| {
            if self.has_blob(digest) {
                return Ok(());
            }
            let mut blob = self.begin_blob(self.inner.limits.blob_bytes)?;
            File::open(directory.join(digest.hex()))
                .and_then(|mut file| io::copy(&mut file, &mut blob))
                .io_context(|| format!("copy blob {digest}"))?;
            blob.commit(Some(digest)).map(drop)
        };
        import(manifest)?;
        self.manifest_blobs(manifest)?.iter().chain(reference.digest()).try_for_each(import)?;
        let record = ImageRecord { is_loaded: true, ..self.verify_and_unpack(manifest, &adding)? };
        let pinned = reference.digest().map(|digest| reference.with_digest_only(digest.clone()));
        self.register_image(manifest, record, std::slice::from_ref(reference), pinned).map(drop)
    }

    fn manifest_blobs(&self, digest: &Digest) -> Result<Vec<Digest>> {
        let manifest = Manifest::parse(&format!("manifest {digest}"), &self.read_verified_blob(digest)?)?;
        Ok(manifest.layers.into_iter().chain(manifest.config).map(|blob| blob.digest).collect())
    }
}
