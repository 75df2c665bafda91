//! Loads images from archives that `docker save`, `podman save` or `skopeo copy` have written, from a file or
//! a stream.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read};

use serde::Deserialize;
use serde_json::{Value, json};

use super::compression::{Compression, decompress};
use super::index::{ImageRecord, LayerRecord};
use super::scratch::{AddLock, BlobWriter, is_disk_error};
use super::tarball::{Kind, Reader};
use super::unpack::describe_error;
use super::{Digest, Error, Image, IoContext, Platform, Reference, Result, Store, config, rejected_error};

/// The maximum number of blobs and links in an archive.
const FILES_MAX: usize = 20_000;
/// The maximum number of images in an archive.
const IMAGES_MAX: usize = 1000;
/// The number of threads that unpack layers. More gain nothing, because the disk and decompression are the
/// limit.
pub(super) const UNPACK_THREADS: usize = 4;

/// An image that was loaded from an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedImage {
    /// The image.
    pub image: Image,
    /// The names that the archive gives the image; empty if none.
    pub references: Vec<Reference>,
}

/// An OCI content descriptor, which references a blob from a manifest or an index.
#[derive(Deserialize, Clone, Debug)]
#[serde(rename_all = "camelCase")]
pub(super) struct Descriptor {
    #[serde(default)]
    pub media_type: String,
    pub digest: Digest,
    pub size: u64,
    #[serde(default)]
    pub platform: Option<Platform>,
    #[serde(default)]
    pub annotations: Option<BTreeMap<String, String>>,
}

/// A manifest, or an index of manifests.
#[derive(Deserialize, Clone, Debug)]
#[serde(rename_all = "camelCase")]
pub(super) struct Manifest {
    #[serde(default)]
    pub media_type: String,
    #[serde(default)]
    pub config: Option<Descriptor>,
    #[serde(default)]
    pub layers: Vec<Descriptor>,
    #[serde(default)]
    pub manifests: Vec<Descriptor>,
}

impl Manifest {
    pub fn parse(subject: &str, bytes: &[u8]) -> Result<Self> {
        serde_json::from_slice(bytes)
            .or_else(|error| rejected_error(subject, format!("invalid manifest: {error}")))
    }

    /// The index's entry for a platform.
    pub fn for_platform(&self, subject: &str, target_platform: &Platform) -> Result<&Descriptor> {
        // Skip attestations and similar artifacts, which are listed as manifests whose OS is `unknown`.
        let is_image =
            |entry: &&Descriptor| entry.platform.as_ref().is_none_or(|platform| platform.os != "unknown");
        let offers: Vec<&Descriptor> = self.manifests.iter().filter(is_image).collect();
        let fit = |entry: &&&Descriptor| {
            entry.platform.as_ref().and_then(|offered| target_platform.match_rank(offered))
        };
        let best = offers.iter().filter(|entry| fit(entry).is_some()).min_by_key(fit);
        match (best, &offers[..]) {
            (Some(best), _) => Ok(best),
            (None, [only]) if only.platform.is_none() => Ok(only),
            (None, []) => rejected_error(
                subject,
                "the manifest lists no images; if it uses Docker's deprecated schema 1, push the image again",
            ),
            (None, _) => {
                let platform = |entry: &&Descriptor| entry.platform.clone().unwrap_or_default().to_string();
                let offered: Vec<String> = offers.iter().map(platform).take(20).collect();
                let reason =
                    format!("no matching manifest for {target_platform} (available: {})", offered.join(", "));
                rejected_error(subject, reason)
            }
        }
    }
}

/// The media types of manifests and indexes. Index entries of other types are not images.
const MANIFEST_MEDIA_TYPES: [&str; 4] = [
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
];

const DOCKER_MANIFEST_LABEL: &str = "manifest.json of the archive";

/// An image in Docker's own archive format.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerArchiveImage {
    config: String,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    #[serde(default)]
    layers: Option<Vec<String>>,
}

/// The files of an archive, by path. They are already in the store, but belong to no image yet.
#[derive(Default)]
struct ArchiveContents {
    files: BTreeMap<String, (Digest, u64)>,
    links: BTreeMap<String, String>,
}

impl ArchiveContents {
    fn find(&self, path: &str) -> Option<&(Digest, u64)> {
        let path = normalize_path("", path)?;
        // Follow at most one link, since image archives do not contain chains of links.
        self.files.get(&path).or_else(|| self.files.get(self.links.get(&path)?))
    }
}

impl Store {
    /// Loads the images of an archive in Docker's or the OCI layout's format, with or without gzip or zstd.
    ///
    /// The archive is read once from beginning to end, so it may be a pipe.
    ///
    /// # Errors
    /// [`Error::Refused`] if the archive is damaged, malicious, or holds no image for this machine. No part
    /// of it is then in the store.
    pub fn load(&self, archive: impl Read) -> Result<Vec<LoadedImage>> {
        let adding = self.acquire_add_lock()?;
        let loaded = self.load_all(archive, &adding);
        drop(adding);
        // Removes files of the archive that belong to no image.
        let swept = self.sweep_unreferenced();
        let loaded = loaded?;
        swept?;
        Ok(loaded)
    }

    fn load_all(&self, archive: impl Read, adding: &AddLock) -> Result<Vec<LoadedImage>> {
        let contents = self.ingest_archive(archive)?;
        let images = match (contents.find("manifest.json"), contents.find("oci-layout")) {
            // If the archive has both formats, the OCI one is used, because it keeps the images' manifests,
            // and so their digests.
            (Some(_), Some(_)) => match self.oci_images(&contents) {
                Ok(images) if !images.is_empty() => self.add_docker_names(images, &contents)?,
                _ => self.docker_images(&contents)?,
            },
            (Some(_), None) => self.docker_images(&contents)?,
            (None, _) => self.oci_images(&contents)?,
        };
        if images.is_empty() {
            return rejected_error("the archive", "no images found");
        }
        let mut loaded = Vec::new();
        for (manifest, mut references) in images {
            if self.namespace.is_some() {
                // A namespace may not assign digest references or the built-in image's name, because services trust
                // each of those to identify one specific image.
                references.retain(|name| name.digest().is_none() && !super::is_builtin(name));
            }
            let record = self.verify_and_unpack(&manifest, adding)?;
            loaded.push((manifest, record, references));
        }
        // Register and tag the images only after all of them have been verified and unpacked.
        let register = |(manifest, record, references): (Digest, ImageRecord, Vec<Reference>)| {
            Ok(LoadedImage { image: self.register_image(&manifest, record, &references, None)?, references })
        };
        loaded.into_iter().map(register).collect()
    }

    /// Stores all files of the archive as blobs.
    fn ingest_archive(&self, archive: impl Read) -> Result<ArchiveContents> {
        const ERROR_SUBJECT: &str = "the archive";
        let mut archive = BufReader::with_capacity(1 << 17, archive);
        let magic = archive.fill_buf().or_else(|error| rejected_error(ERROR_SUBJECT, error.to_string()))?;
        if magic.is_empty() {
            return rejected_error(ERROR_SUBJECT, "it is empty");
        }
        let archive =
            decompress(archive).or_else(|error| rejected_error(ERROR_SUBJECT, describe_error(&error)))?;
        let mut reader = Reader::new(archive.take(self.inner.limits.archive_bytes));
        let mut contents = ArchiveContents::default();
        let read =
            |error: io::Error| Error::Refused { what: ERROR_SUBJECT.into(), why: describe_error(&error) };
        while let Some(entry) = reader.next().map_err(read)? {
            if contents.files.len() + contents.links.len() >= FILES_MAX {
                return rejected_error(ERROR_SUBJECT, format!("too many files (maximum {FILES_MAX})"));
            }
            let Some(path) = std::str::from_utf8(&entry.path).ok().and_then(|path| normalize_path("", path))
            else {
                return rejected_error(
                    ERROR_SUBJECT,
                    format!("entry `{}` points outside the archive", entry.name()),
                );
            };
            match entry.kind {
                Kind::File => {
                    let mut blob = self.begin_blob(self.inner.limits.blob_bytes)?;
                    copy(&mut reader, &mut blob, &path)?;
                    let expected_digest = path
                        .strip_prefix("blobs/sha256/")
                        .and_then(|hex| format!("sha256:{hex}").parse().ok());
                    let size = blob.size();
                    contents.files.insert(path, (blob.commit(expected_digest.as_ref())?, size));
                }
                Kind::Symlink | Kind::HardLink => {
                    let from = if entry.kind == Kind::Symlink {
                        path.rsplit_once('/').map_or("", |(dir, _)| dir)
                    } else {
                        ""
                    };
                    if let Some(target) =
                        std::str::from_utf8(&entry.link).ok().and_then(|link| normalize_path(from, link))
                    {
                        contents.links.insert(path, target);
                    }
                }
                Kind::Directory | Kind::Device | Kind::Fifo => {}
            }
        }
        Ok(contents)
    }

    /// For an archive in both OCI and Docker format, adds the image names found in the Docker metadata.
    fn add_docker_names(
        &self,
        mut images: Vec<(Digest, Vec<Reference>)>,
        contents: &ArchiveContents,
    ) -> Result<Vec<(Digest, Vec<Reference>)>> {
        for DockerArchiveImage { config, repo_tags, .. } in self.read_docker_manifest(contents)? {
            let Some((config, _)) = contents.find(&config) else { continue };
            for (manifest, references) in &mut images {
                let parsed =
                    Manifest::parse("a manifest of the archive", &self.read_verified_blob(manifest)?)?;
                if parsed.config.is_some_and(|descriptor| descriptor.digest == *config) {
                    let names: Vec<Reference> =
                        repo_tags.iter().flatten().map(|tag| tag.parse()).collect::<Result<_, _>>()?;
                    references.extend(names);
                    references.sort();
                    references.dedup();
                }
            }
        }
        Ok(images)
    }

    fn read_docker_manifest(&self, contents: &ArchiveContents) -> Result<Vec<DockerArchiveImage>> {
        let Some((digest, _)) = contents.find("manifest.json") else { return Ok(Vec::new()) };
        let saved: Vec<DockerArchiveImage> = match serde_json::from_slice(&self.read_verified_blob(digest)?) {
            Ok(saved) => saved,
            Err(error) => return rejected_error(DOCKER_MANIFEST_LABEL, error.to_string()),
        };
        if saved.len() > IMAGES_MAX {
            return rejected_error(DOCKER_MANIFEST_LABEL, format!("too many images (maximum {IMAGES_MAX})"));
        }
        Ok(saved)
    }

    fn docker_images(&self, contents: &ArchiveContents) -> Result<Vec<(Digest, Vec<Reference>)>> {
        let missing = |path: &str| Error::Refused {
            what: DOCKER_MANIFEST_LABEL.into(),
            why: format!("`{path}` is not in the archive"),
        };
        let mut images = Vec::new();
        for DockerArchiveImage { config, repo_tags, layers } in self.read_docker_manifest(contents)? {
            let (config_digest, config_size) = contents.find(&config).ok_or_else(|| missing(&config))?;
            let mut descriptors = Vec::new();
            for path in layers.unwrap_or_default() {
                let (digest, size) = contents.find(&path).ok_or_else(|| missing(&path))?;
                let media_type =
                    format!("application/vnd.oci.image.layer.v1.tar{}", self.media_type_suffix(digest)?);
                descriptors.push(json!({"mediaType": media_type, "digest": digest, "size": size}));
            }
            let manifest = self.put_manifest((config_digest, *config_size), &descriptors)?;
            let references =
                repo_tags.unwrap_or_default().iter().map(|tag| tag.parse()).collect::<Result<_, _>>()?;
            images.push((manifest, references));
        }
        Ok(images)
    }

    /// Generates and stores a manifest for an image that lacks one, such as an image in Docker's archive format. The
    /// manifest depends only on the image's content.
    pub(super) fn put_manifest(&self, (config, size): (&Digest, u64), layers: &[Value]) -> Result<Digest> {
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": {
                "mediaType": "application/vnd.oci.image.config.v1+json",
                "digest": config,
                "size": size,
            },
            "layers": layers,
        });
        self.put_json_blob(manifest.to_string().as_bytes())
    }

    /// The suffix of a layer's media type, detected from its magic bytes.
    pub(super) fn media_type_suffix(&self, blob: &Digest) -> Result<&'static str> {
        let mut magic = Vec::new();
        self.open_blob(blob)?.take(4).read_to_end(&mut magic).io_context(|| format!("read blob {blob}"))?;
        Ok(match Compression::detect(&magic) {
            Compression::Gzip => "+gzip",
            Compression::Zstd => "+zstd",
            Compression::None | Compression::Unsupported => "",
        })
    }

    fn oci_images(&self, contents: &ArchiveContents) -> Result<Vec<(Digest, Vec<Reference>)>> {
        let Some((digest, _)) = contents.find("index.json") else {
            let reason =
                "it is neither a docker archive (no manifest.json) nor an OCI layout (no index.json)";
            return rejected_error("the archive", reason);
        };
        let subject = "index.json of the archive";
        let index = Manifest::parse(subject, &self.read_verified_blob(digest)?)?;
        if index.manifests.len() > IMAGES_MAX {
            return rejected_error(subject, format!("too many images (maximum {IMAGES_MAX})"));
        }
        let mut images: Vec<(Digest, Vec<Reference>)> = Vec::new();
        let has_multiple = index.manifests.len() > 1;
        let host_platform = Platform::host();
        for entry in &index.manifests {
            // If the index has images for several platforms, only this machine's are loaded.
            if has_multiple
                && entry
                    .platform
                    .as_ref()
                    .is_some_and(|platform| host_platform.match_rank(platform).is_none())
            {
                continue;
            }
            // Skip signatures, SBOMs and other artifacts that accompany the image.
            if has_multiple && !self.is_image(entry)? {
                continue;
            }
            let reference = entry.annotations.as_ref().and_then(image_name_from_annotations);
            let manifest = self.resolve_platform_manifest(entry)?;
            match images.iter_mut().find(|(digest, _)| *digest == manifest) {
                Some((_, references)) => references.extend(reference),
                None => images.push((manifest, reference.into_iter().collect())),
            }
        }
        if images.is_empty() {
            index.for_platform(subject, &host_platform)?;
        }
        Ok(images)
    }

    /// Whether an index entry refers to an image or to an index of images.
    fn is_image(&self, entry: &Descriptor) -> Result<bool> {
        if !entry.media_type.is_empty() && !MANIFEST_MEDIA_TYPES.contains(&&*entry.media_type) {
            return Ok(false);
        }
        if !self.has_blob(&entry.digest) {
            // Treat the entry as an image, so that the caller reports its missing manifest blob.
            return Ok(true);
        }
        let manifest =
            Manifest::parse(&format!("manifest {}", entry.digest), &self.read_verified_blob(&entry.digest)?)?;
        // Require tar layers, because a signature's manifest differs from an image's only in its layers' media types.
        Ok(manifest
            .layers
            .iter()
            .all(|layer| layer.media_type.is_empty() || layer.media_type.contains("tar")))
    }

    /// Resolves an index entry to the manifest for this platform, through at most one nested index.
    fn resolve_platform_manifest(&self, entry: &Descriptor) -> Result<Digest> {
        let subject = format!("manifest {}", entry.digest);
        if !self.has_blob(&entry.digest) {
            return rejected_error(subject, "not found in the archive");
        }
        let manifest = Manifest::parse(&subject, &self.read_verified_blob(&entry.digest)?)?;
        match manifest.config {
            Some(_) => Ok(entry.digest.clone()),
            None => Ok(manifest.for_platform(&subject, &Platform::host())?.digest.clone()),
        }
    }

    /// Checks that all blobs of an image are present, and unpacks its layers.
    pub(super) fn verify_and_unpack(&self, manifest: &Digest, _adding: &AddLock) -> Result<ImageRecord> {
        let subject = format!("manifest {manifest}");
        if !self.has_blob(manifest) {
            return rejected_error(subject, "the manifest blob is missing");
        }
        let parsed = Manifest::parse(&subject, &self.read_verified_blob(manifest)?)?;
        let (record, layers) = self.build_record(&subject, &parsed)?;
        unpack_all(self, &dedup_layers(layers, Clone::clone))?;
        Ok(record)
    }

    /// The record of an image, and for each layer its blob and the digest of its unpacked content.
    pub(super) fn build_record(
        &self,
        subject: &str,
        manifest: &Manifest,
    ) -> Result<(ImageRecord, Vec<(Digest, Digest)>)> {
        let Some(config) = &manifest.config else { return rejected_error(subject, "not an image manifest") };
        for blob in manifest.layers.iter().chain([config]) {
            if !self.has_blob(&blob.digest) {
                return rejected_error(subject, format!("blob {} is missing", blob.digest));
            }
        }
        let (details, diff_ids) = config::parse(&config.digest, &self.read_verified_blob(&config.digest)?)?;
        if diff_ids.len() != manifest.layers.len() {
            let reason = format!(
                "the manifest has {} layers, but the image configuration has {}",
                manifest.layers.len(),
                diff_ids.len()
            );
            return rejected_error(subject, reason);
        }
        let layers: Vec<(Digest, Digest)> =
            manifest.layers.iter().map(|layer| layer.digest.clone()).zip(diff_ids).collect();
        let record = ImageRecord {
            config: config.digest.clone(),
            layers: layers
                .iter()
                .map(|(blob, diff_id)| LayerRecord { blob: Some(blob.clone()), diff_id: diff_id.clone() })
                .collect(),
            size: manifest.layers.iter().chain([config]).fold(0, |sum, blob| sum.saturating_add(blob.size)),
            created: details.created,
            repo_digests: [].into(),
            condemned: false,
            is_loaded: false,
            is_built: false,
            is_superseded: false,
        };
        Ok((record, layers))
    }
}

/// The image name in an index entry's annotations. `ref.name` is often a bare tag, which is not a usable name.
fn image_name_from_annotations(annotations: &BTreeMap<String, String>) -> Option<Reference> {
    let full = annotations.get("io.containerd.image.name");
    let or_tag = annotations.get("org.opencontainers.image.ref.name");
    full.or(or_tag.filter(|name| name.contains([':', '/'])))?.parse().ok()
}

/// Unpacks layers in parallel. Returns the first error once all threads have finished.
fn unpack_all(store: &Store, layers: &[(Digest, Digest)]) -> Result<()> {
    let next = std::sync::atomic::AtomicUsize::new(0);
    let work = || -> Result<()> {
        while let Some((blob, diff_id)) = layers.get(next.fetch_add(1, std::sync::atomic::Ordering::Relaxed))
        {
            store.unpack(blob, diff_id)?;
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..UNPACK_THREADS.min(layers.len())).map(|_| scope.spawn(work)).collect();
        let results: Vec<_> = threads.into_iter().map(|thread| thread.join()).collect();
        results.into_iter().try_for_each(|result| match result {
            Ok(result) => result,
            Err(panic) => std::panic::resume_unwind(panic),
        })
    })
}

/// Removes duplicates: images often repeat the empty layer.
pub(super) fn dedup_layers<T>(
    layers: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> (Digest, Digest),
) -> Vec<T> {
    let mut seen = BTreeSet::new();
    layers.into_iter().filter(|layer| seen.insert(key(layer))).collect()
}

/// Copies one file of an archive into a blob. The blob limits the file's size.
fn copy(from: &mut impl Read, blob: &mut BlobWriter, path: &str) -> Result<()> {
    match io::copy(from, blob) {
        Ok(_) => Ok(()),
        Err(error) if is_disk_error(&error) => Err(error).io_context(|| format!("store `{path}`")),
        Err(error) => rejected_error(format!("`{path}` in the archive"), describe_error(&error)),
    }
}

/// Resolves `path` relative to `directory`, without `.` and `..`; `None` if it leads outside.
fn normalize_path(directory: &str, path: &str) -> Option<String> {
    let mut parts: Vec<&str> = directory.split('/').filter(|part| !part.is_empty()).collect();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            part => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_in_the_old_format_is_rejected_with_the_fix() {
        let old = br#"{"schemaVersion":1,"name":"x","fsLayers":[{"blobSum":"sha256:0"}]}"#;
        let manifest = Manifest::parse("manifest", old).unwrap();
        let error = manifest.for_platform("image `x`", &Platform::host()).unwrap_err().to_string();
        assert!(error.contains("schema 1, push the image again"), "{error}");
    }

    #[test]
    fn paths_in_archives_are_normalized_or_rejected() {
        assert_eq!(normalize_path("", "./a//b").as_deref(), Some("a/b"));
        assert_eq!(normalize_path("x/y", "../z/layer.tar").as_deref(), Some("x/z/layer.tar"));
        assert_eq!(normalize_path("", "../a"), None);
    }
}
