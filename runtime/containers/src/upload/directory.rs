//! Copies uploads to and from a directory of files that are named by their digests, for cluster backups.

use super::{MANIFEST_BYTES_MAX, Store};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;

impl Store {
    /// Copies the manifest and the blobs of an upload into `directory`.
    pub fn export_blobs(&self, digest: &str, directory: &Path) -> io::Result<()> {
        for blob in self.manifest(digest)?.blobs().into_keys() {
            let source = self.blob_path(blob)?;
            let target = directory.join(blob);
            if !target.exists() {
                fs::hard_link(&source, &target).or_else(|_| fs::copy(&source, &target).map(drop))?;
            }
        }
        fs::write(directory.join(digest).with_extension("manifest"), self.manifest_bytes(digest)?)
    }

    /// Adds an upload that [`Store::export_blobs`] has written.
    pub fn import_blobs(self: &Arc<Self>, digest: &str, directory: &Path) -> io::Result<()> {
        let mut buffer = Vec::new();
        let manifest = File::open(directory.join(digest).with_extension("manifest"))?;
        manifest.take(MANIFEST_BYTES_MAX as u64).read_to_end(&mut buffer)?;
        self.add_manifest(&buffer)?;
        buffer.resize(1 << 20, 0);
        let mut receiver = self.receive()?;
        for blob in self.missing_blobs(digest)? {
            let mut file = File::open(directory.join(&blob))?;
            while let length @ 1.. = file.read(&mut buffer)? {
                receiver.add(&blob, &buffer[..length], false)?;
            }
            receiver.add(&blob, &[], true)?;
        }
        receiver.commit()
    }
}
