//! The store's directory: its layout, its locks and its index.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwapOption;
use rustix::fs::{FlockOperation, XattrFlags};

use super::evict::DiskFullPull;
use super::incoming::{IncomingBlobReader, IncomingBlobs};
use super::index::{ImageRecord, Index};
use super::peers::{BlobPeers, PeerFetcher};
use super::retained::ServiceImageSource;
use super::scratch::{
    AddLock, BlobWriter, FileLock, TempPath, is_disk_error, sync_directory, sync_tree, unique_name,
};
use super::unpack::{self, XattrNamespace};
use super::{Digest, Error, ImageConfig, IoContext, Reference, Result, builtin, config, rejected_error};

/// The largest configuration, manifest or index, in bytes.
pub(super) const JSON_BLOB_BYTES_MAX: u64 = 4 << 20;
const FORMAT_VERSION: u32 = 1;
/// The shortest ID prefix that a service can use as its image; shorter strings are names. Matches Docker's short IDs.
const ID_PREFIX_LEN_MIN: usize = 12;

/// Size limits for images. Disk space is usually the tighter limit; these reject archives that declare or unpack to
/// an implausible size, such as decompression bombs.
#[derive(Clone, Copy, Debug)]
pub struct SizeLimits {
    /// The maximum size of one compressed blob, in bytes.
    pub blob_bytes: u64,
    /// The maximum unpacked size of one layer, in bytes. A large blob can exceed this, up to 20 times its own size.
    pub layer_bytes: u64,
    /// The maximum number of files and directories in one layer.
    pub layer_entries: u64,
    /// The maximum size of an archive to load, in bytes.
    pub archive_bytes: u64,
}

/// A layer may always unpack to this multiple of its compressed size. Binaries and text compress about 5:1 at best.
const COMPRESSION_RATIO_MAX: u64 = 20;

impl SizeLimits {
    /// The limits for a layer whose blob has this size.
    fn for_blob(self, bytes: u64) -> Self {
        Self { layer_bytes: self.layer_bytes.max(bytes.saturating_mul(COMPRESSION_RATIO_MAX)), ..self }
    }
}

impl Default for SizeLimits {
    fn default() -> Self {
        Self { blob_bytes: 1 << 40, layer_bytes: 32 << 30, layer_entries: 2_000_000, archive_bytes: 4 << 40 }
    }
}

/// An image on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// The digest of the image's manifest, which identifies the image in the store.
    pub digest: Digest,
    /// The digest of the image's configuration, which Docker calls the image's id.
    pub id: Digest,
    /// The image's names, sorted. Empty for a dangling image, whose last name has moved to another image.
    pub references: Vec<Reference>,
    /// The `name@digest` references under which registries have the image.
    pub repo_digests: Vec<Reference>,
    /// The size of the image's compressed blobs in bytes.
    pub size: u64,
    /// The time of creation in RFC 3339, if the image has one.
    pub created: Option<String>,
    /// The diff ids of the image's layers, lowest first.
    pub layers: Vec<Digest>,
}

/// The images of this machine, in a directory of their own:
///
/// ```text
/// index.json            names, images, and the parts of each image
/// blobs/sha256/<hex>    manifests, configurations, compressed layers
/// layers/<hex>/fs       layers by diff id, unpacked once, shared by all images
/// leases/<holder>       the digest of an image in use
/// tmp/                  unfinished files; emptied when no process uses it
/// lock, index.lock      flock files; `lock` is shared while adding to the store, and exclusive during a sweep
/// ```
///
/// Clones share the store. Methods block on the disk unless they are `async`: call them from a blocking
/// thread. Several processes may use one directory.
#[derive(Clone)]
pub struct Store {
    pub(super) inner: Arc<Inner>,
    pub(super) namespace: Option<Arc<str>>,
}

pub(super) struct Inner {
    pub(super) directory: PathBuf,
    pub(super) limits: SizeLimits,
    pub(super) xattr_namespace: XattrNamespace,
    /// Allows one pull per name at a time. A second pull waits, and then finds the image in the store.
    pub(super) pull_locks: Mutex<BTreeMap<Reference, std::sync::Weak<tokio::sync::Mutex<()>>>>,
    builtin_lock: Mutex<()>,
    pub(super) peer_fetcher: ArcSwapOption<PeerFetcher>,
    pub(super) services: ArcSwapOption<ServiceImageSource>,
    pub(super) incoming_blobs: Arc<IncomingBlobs>,
    pub(super) last_disk_full: ArcSwapOption<DiskFullPull>,
    /// Set when a sweep was skipped or has failed, until the next one starts.
    pub(super) is_sweep_deferred: AtomicBool,
}

/// The digest and platform of a local image that was looked up by name or ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredImage {
    /// The digest under which all nodes find the image: the registry's, or else that of its manifest.
    pub digest: Digest,
    /// The operating system. It is empty, like the architecture, if the image might be multi-platform.
    pub os: String,
    /// The architecture: `amd64`, `arm64`, …
    pub architecture: String,
    /// Whether the name resolved only through a service's reference, rather than a tag assigned by a local user.
    pub by_service: bool,
    /// Whether the image was built, loaded or given this name here, rather than pulled under it.
    pub is_original: bool,
}

impl Store {
    /// Opens the store in `directory`, creating it if necessary, with the default [`SizeLimits`].
    ///
    /// # Errors
    /// If the directory cannot be created or written, or its index has an unknown format.
    pub fn open(directory: impl AsRef<Path>) -> Result<Self> {
        Self::open_with_limits(directory, SizeLimits::default())
    }

    /// Like [`Store::open`], with other limits.
    ///
    /// # Errors
    /// As for [`Store::open`].
    pub fn open_with_limits(directory: impl AsRef<Path>, limits: SizeLimits) -> Result<Self> {
        let directory = directory.as_ref().to_path_buf();
        for part in ["blobs/sha256", "layers", "leases", "tmp", "empty"] {
            let path = directory.join(part);
            fs::create_dir_all(&path).io_context(|| format!("create {}", path.display()))?;
        }
        let probe = directory.join("tmp");
        let xattr_namespace =
            match rustix::fs::setxattr(&probe, "trusted.rswarm.probe", b"", XattrFlags::empty()) {
                Ok(()) => XattrNamespace::Trusted,
                Err(_) => XattrNamespace::User,
            };
        let store = Self {
            inner: Arc::new(Inner {
                directory,
                limits,
                xattr_namespace,
                pull_locks: Mutex::default(),
                builtin_lock: Mutex::default(),
                peer_fetcher: ArcSwapOption::empty(),
                services: ArcSwapOption::empty(),
                incoming_blobs: Arc::default(),
                last_disk_full: ArcSwapOption::empty(),
                is_sweep_deferred: AtomicBool::new(false),
            }),
            namespace: None,
        };
        store.sweep_unreferenced()?;
        Ok(store)
    }

    /// The store's directory.
    pub fn directory(&self) -> &Path {
        &self.inner.directory
    }

    /// Whether overlay mounts of these layers need the option `userxattr` (in a user namespace they do).
    pub fn needs_userxattr(&self) -> bool {
        self.inner.xattr_namespace == XattrNamespace::User
    }

    /// Resolves `name`: a reference, a digest, an ID or an ID prefix.
    ///
    /// The built-in image is created when it is first requested.
    ///
    /// # Errors
    /// [`Error::Reference`] if `name` cannot be a name, [`Error::NotFound`] if there is no such image,
    /// [`Error::Ambiguous`] if several ids begin with `name`.
    pub fn resolve(&self, name: &str) -> Result<Image> {
        self.resolve_in(&self.load_visible_index()?, name)
    }

    pub(super) fn resolve_in(&self, index: &Index, name: &str) -> Result<Image> {
        let parsed: Result<Reference> = name.parse().map_err(Error::from);
        if let Ok(reference) = &parsed
            && let Some(digest) = index.find(reference)
        {
            // Ignore a stale built-in image, so that it is rebuilt below after an upgrade has changed its binary.
            if !builtin::is_builtin(reference) || self.builtin_is_current(index, &digest) {
                return Ok(index.image(&digest));
            }
        }
        if let Ok(reference) = &parsed
            && builtin::is_builtin(reference)
        {
            return self.in_namespace(None).ensure_builtin_image(reference);
        }
        if let Some(digest) = index.find_by_id(name)? {
            return Ok(index.image(&digest));
        }
        parsed?;
        Err(Error::NotFound(name.into()))
    }

    /// Looks up a local image by name or ID, and returns the digest by which other nodes can find it.
    pub fn find_stored_image(&self, name: &str) -> Option<StoredImage> {
        let reference = name.parse::<Reference>().ok()?;
        let index = self.load_visible_index().ok()?;
        let by_name = index.find(&reference);
        let by_service = by_name.is_some() && !index.references.contains_key(&reference);
        let by_id = || index.find_by_id(name).ok().flatten().filter(|_| name.len() >= ID_PREFIX_LEN_MIN);
        let image = index.image(&by_name.or_else(by_id)?);
        let pinned = image.repo_digests.iter().find(|pinned| pinned.name() == reference.name());
        let digest = pinned.and_then(|pinned| pinned.digest()).unwrap_or(&image.digest).clone();
        let is_original =
            pinned.is_none() || index.images.get(&image.digest).is_some_and(|record| record.is_loaded);
        if digest != image.digest {
            // Leave the platform empty, because the digest identifies an index that may cover several platforms.
            return Some(StoredImage {
                digest,
                os: String::new(),
                architecture: String::new(),
                by_service,
                is_original,
            });
        }
        let config = self.config(&image).ok()?;
        Some(StoredImage {
            digest,
            os: config.os,
            architecture: config.architecture,
            by_service,
            is_original,
        })
    }

    /// Sets the peers from which blobs are fetched before falling back to a registry.
    pub fn set_peers(&self, blob_peers: Option<Arc<dyn BlobPeers>>) {
        self.inner.peer_fetcher.store(blob_peers.map(|at| Arc::new(PeerFetcher::new(at))));
    }

    /// Lists all visible images, sorted by name, with untagged images last.
    pub fn list(&self) -> Result<Vec<Image>> {
        let index = self.load_visible_index()?;
        let mut images: Vec<Image> = index.images.keys().map(|digest| index.image(digest)).collect();
        images.sort_by(|a, b| {
            (a.references.is_empty(), &a.references).cmp(&(b.references.is_empty(), &b.references))
        });
        Ok(images)
    }

    /// Adds a name to `image`, and removes that name from any other image.
    ///
    /// # Errors
    /// [`Error::NotFound`] if the image has been removed.
    pub fn tag(&self, image: &Image, reference: &Reference) -> Result<()> {
        self.update(|index| {
            if !index.images.contains_key(&image.digest) {
                let shared = self.load_visible_index()?.images.remove(&image.digest);
                let shared = shared.ok_or_else(|| Error::NotFound(image.digest.to_string()))?;
                index.images.insert(image.digest.clone(), shared);
            }
            // Cancel any pending deletion, so that the new tag does not point to an image that is garbage collected.
            index.images.entry(image.digest.clone()).and_modify(|record| record.condemned = false);
            index.assign_name(reference.clone(), image.digest.clone());
            Ok(())
        })
    }

    /// The image's configuration.
    ///
    /// # Errors
    /// If the configuration is missing or damaged.
    pub fn config(&self, image: &Image) -> Result<ImageConfig> {
        let bytes = self.read_verified_blob(&image.id)?;
        Ok(config::parse(&image.id, &bytes)?.0)
    }

    /// The image's directories for overlayfs's `lowerdir`, the topmost first. Never empty.
    ///
    /// Hold a [lease](Store::acquire_lease) while they are mounted.
    ///
    /// # Errors
    /// [`Error::Refused`] if a layer is missing from the disk.
    pub fn layer_dirs(&self, image: &Image) -> Result<Vec<PathBuf>> {
        let mut seen = BTreeSet::new();
        let mut directories = Vec::new();
        for diff_id in image.layers.iter().rev() {
            // Overlayfs rejects duplicate directories. If a layer is repeated, only its topmost occurrence matters.
            if !seen.insert(diff_id) {
                continue;
            }
            let directory = self.layer_path(diff_id);
            if !directory.is_dir() {
                return rejected_error(
                    format!("layer {diff_id}"),
                    "missing from the image store: remove the image and pull it again",
                );
            }
            let mut value = [0; 1];
            let opaque = rustix::fs::getxattr(
                &directory,
                self.inner.xattr_namespace.opaque_xattr_name(),
                &mut value[..],
            )
            .is_ok();
            directories.push(directory);
            // Overlayfs ignores the opaque attribute on a layer's root, so lower layers are omitted here.
            if opaque {
                break;
            }
        }
        if directories.is_empty() {
            directories.push(self.inner.directory.join("empty"));
        }
        Ok(directories)
    }

    /// Opens a blob for another node.
    ///
    /// # Errors
    /// [`Error::NotFound`] if this machine does not have it.
    pub fn open_blob(&self, digest: &Digest) -> Result<File> {
        File::open(self.blob_path(digest)).map_err(|_| Error::NotFound(digest.to_string()))
    }

    /// Tries to take the exclusive lock for garbage collection. Returns `None` if the store's lock is already held.
    pub(super) fn try_lock_exclusive(&self) -> Result<Option<FileLock>> {
        self.lock("lock", FlockOperation::NonBlockingLockExclusive)
    }

    /// Takes the shared lock for adding to the store; waits for a running sweep.
    pub(super) fn acquire_add_lock(&self) -> Result<AddLock> {
        let lock = self.lock("lock", FlockOperation::LockShared)?;
        Ok(lock.expect("a blocking flock always acquires the lock"))
    }

    fn lock(&self, name: &str, operation: FlockOperation) -> Result<Option<FileLock>> {
        FileLock::take(&self.inner.directory.join(name), operation)
    }

    pub(super) fn load_whole_index(&self) -> Result<Index> {
        let path = self.inner.directory.join("index.json");
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Index { format: FORMAT_VERSION, ..Index::default() });
            }
            Err(error) => return Err(error).io_context(|| format!("read {}", path.display())),
        };
        match serde_json::from_slice::<Index>(&bytes) {
            Ok(index) if index.format == FORMAT_VERSION => Ok(index),
            Ok(index) => rejected_error(
                path.display().to_string(),
                format!(
                    "unsupported index format {} (this version of rswarm supports {FORMAT_VERSION})",
                    index.format
                ),
            ),
            Err(error) => rejected_error(
                path.display().to_string(),
                format!(
                    "the index is corrupt ({error}): remove the image directory, and images will be pulled again"
                ),
            ),
        }
    }

    /// Applies `change` to the selected namespace's index (or the top-level one) and syncs it to disk. Writes nothing
    /// if `change` fails.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Index) -> Result<T>) -> Result<T> {
        let _lock = self.lock("index.lock", FlockOperation::LockExclusive)?;
        let mut index = self.load_whole_index()?;
        let before = serde_json::to_vec(&index).expect("an index is always JSON");
        let result = change(match self.namespace() {
            Some(namespace) => index.namespaces.entry(namespace.to_owned()).or_default(),
            None => &mut index,
        })?;
        index.namespaces.retain(|_, part| !part.images.is_empty());
        let after = serde_json::to_vec(&index).expect("an index is always JSON");
        if before != after {
            self.write_atomically(&self.inner.directory.join("index.json"), &after, true)?;
        }
        Ok(result)
    }

    /// Atomically replaces a file in the store. The caller must hold the index lock, which protects the temporary file.
    /// That file is kept outside `tmp`, so that a concurrent sweep cannot remove it. Unless `durably` is set, nothing
    /// is synced and the write can be lost on power failure.
    pub(super) fn write_atomically(&self, path: &Path, bytes: &[u8], durably: bool) -> Result<()> {
        let write = || {
            let new = self.inner.directory.join("index.new");
            let mut file = File::create(&new)?;
            file.write_all(bytes)?;
            if durably {
                file.sync_all()?;
            }
            fs::rename(&new, path)?;
            let directory = path.parent().expect("a file of the store has a directory");
            if durably { sync_directory(directory) } else { Ok(()) }
        };
        write().io_context(|| format!("write {}", path.display()))
    }

    pub(super) fn tmp_path(&self) -> PathBuf {
        self.inner.directory.join("tmp").join(unique_name())
    }

    pub(super) fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.inner.directory.join("blobs/sha256").join(digest.hex())
    }

    pub(super) fn layer_path(&self, diff_id: &Digest) -> PathBuf {
        self.inner.directory.join("layers").join(diff_id.hex()).join("fs")
    }

    pub(super) fn has_blob(&self, digest: &Digest) -> bool {
        self.blob_path(digest).is_file()
    }

    /// Reads a manifest or configuration, and checks its digest again.
    pub(super) fn read_verified_blob(&self, digest: &Digest) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let path = self.blob_path(digest);
        let read = File::open(&path).and_then(|file| file.take(JSON_BLOB_BYTES_MAX).read_to_end(&mut bytes));
        read.io_context(|| format!("read {}", path.display()))?;
        if Digest::compute(&bytes) == *digest {
            Ok(bytes)
        } else {
            rejected_error(
                format!("blob {digest}"),
                "the data is corrupt: remove the image and pull it again",
            )
        }
    }

    pub(super) fn put_json_blob(&self, bytes: &[u8]) -> Result<Digest> {
        let mut ingest = self.begin_blob(JSON_BLOB_BYTES_MAX)?;
        ingest.write_all(bytes).io_context(|| "write a blob".into())?;
        ingest.commit(None)
    }

    /// Starts a blob of at most `max` bytes.
    pub(super) fn begin_blob(&self, max: u64) -> Result<BlobWriter> {
        BlobWriter::new(self, max)
    }

    /// Unpacks a layer, unless that has been done, and checks it against the diff id in the image's
    /// configuration.
    pub(super) fn unpack(&self, blob: &Digest, diff_id: &Digest) -> Result<()> {
        if self.layer_path(diff_id).is_dir() {
            return Ok(());
        }
        let file = self.open_blob(blob)?;
        let bytes = file.metadata().io_context(|| format!("read blob {blob}"))?.len();
        self.unpack_from(file, blob, diff_id, self.inner.limits.for_blob(bytes), |_| Ok(()))
    }

    /// Unpacks a layer while it downloads. The layer becomes visible only after the blob's digest has been verified.
    /// Until then its declared size is untrusted, so a very large layer has to wait for [`Store::unpack`].
    pub(super) fn unpack_streaming(
        &self,
        incoming: IncomingBlobReader,
        blob: &Digest,
        diff_id: &Digest,
    ) -> Result<()> {
        if self.layer_path(diff_id).is_dir() {
            return Ok(());
        }
        self.unpack_from(incoming, blob, diff_id, self.inner.limits, IncomingBlobReader::wait_complete)
    }

    fn unpack_from<R: Read>(
        &self,
        mut from: R,
        blob: &Digest,
        diff_id: &Digest,
        limits: SizeLimits,
        end: impl FnOnce(&mut R) -> std::io::Result<()>,
    ) -> Result<()> {
        let filled = self.add_layer(|root| {
            let unpacked_digest = unpack::unpack_layer(&mut from, root, self.inner.xattr_namespace, &limits);
            match unpacked_digest.and_then(|unpacked_digest| end(&mut from).map(|()| unpacked_digest)) {
                Ok(unpacked_digest) if unpacked_digest == *diff_id => Ok(unpacked_digest),
                Ok(unpacked_digest) => rejected_error(
                    format!("layer {blob}"),
                    format!("diff ID mismatch: got {unpacked_digest}, expected {diff_id}"),
                ),
                Err(error) if is_disk_error(&error) => {
                    Err(error).io_context(|| format!("unpack layer {blob}"))
                }
                Err(error) => rejected_error(format!("layer {blob}"), unpack::describe_error(&error)),
            }
        });
        filled.map(drop)
    }

    /// Calls `fill` to fill a layer's directory and return its diff id, then makes the layer durable and
    /// visible.
    pub(super) fn add_layer(&self, fill: impl FnOnce(&Path) -> Result<Digest>) -> Result<Digest> {
        let scratch = TempPath(self.tmp_path());
        let root = scratch.0.join("fs");
        fs::create_dir_all(&root).io_context(|| format!("create {}", root.display()))?;
        let diff_id = fill(&root)?;
        let target = self.inner.directory.join("layers").join(diff_id.hex());
        let publish = || {
            sync_tree(&root)?;
            match fs::rename(&scratch.0, &target) {
                // Another pull has added the same layer meanwhile.
                Err(_) if target.join("fs").is_dir() => Ok(()),
                result => result.and_then(|()| sync_directory(&self.inner.directory.join("layers"))),
            }
        };
        publish().io_context(|| format!("create {}", target.display()))?;
        Ok(diff_id)
    }

    /// Adds an image to the index. All its blobs and layers must be in the store.
    pub(super) fn register_image(
        &self,
        manifest: &Digest,
        record: ImageRecord,
        references: &[Reference],
        repo_digest: Option<Reference>,
    ) -> Result<Image> {
        self.update(|index| {
            let was_loaded = index.images.get(manifest).is_some_and(|stored| stored.repo_digests.is_empty());
            let stored = index.images.entry(manifest.clone()).or_insert(record);
            stored.is_loaded |= was_loaded || repo_digest.is_none();
            stored.condemned = false;
            stored.is_superseded = false;
            stored.repo_digests.extend(repo_digest);
            for reference in references {
                index.assign_name(reference.clone(), manifest.clone());
            }
            Ok(index.image(manifest))
        })
    }

    pub(super) fn builtin_lock(&self) -> std::sync::MutexGuard<'_, ()> {
        self.inner.builtin_lock.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}
