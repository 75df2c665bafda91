//! Saves images to archives, and lists their details. An archive is an OCI layout that `docker load` can also
//! read.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};

use serde_json::{Value, json};

use super::digest::Hasher;
use super::load::Manifest;
use super::{Digest, Error, Image, IoContext, Reference, Result, Store, rejected_error};

/// One layer of an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LayerDetails {
    /// The digest of the unpacked content.
    pub diff_id: Digest,
    /// The compressed layer; the built-in image has none.
    pub blob: Option<Digest>,
    /// The size of the compressed layer in bytes.
    pub size: u64,
}

/// An image with its configuration and layers.
#[derive(Clone, Debug)]
pub struct ImageDetails {
    /// The image.
    pub image: Image,
    /// The configuration: JSON as the image's author wrote it.
    pub config: Vec<u8>,
    /// The image's layers, lowest first.
    pub layers: Vec<LayerDetails>,
}

impl Store {
    /// Returns the details of the image that `name` resolves to.
    ///
    /// # Errors
    /// As for [`Store::resolve`], and if the image's documents are damaged.
    pub fn image_details(&self, name: &str) -> Result<ImageDetails> {
        let image = self.resolve(name)?;
        let config = self.read_verified_blob(&image.id)?;
        let manifest = Manifest::parse(name, &self.read_verified_blob(&image.digest)?)?;
        let layer = |(index, diff_id): (usize, &Digest)| {
            let blob = manifest.layers.get(index);
            LayerDetails {
                diff_id: diff_id.clone(),
                blob: blob.map(|blob| blob.digest.clone()),
                size: blob.map_or(0, |blob| blob.size),
            }
        };
        let layers = image.layers.iter().enumerate().map(layer).collect();
        Ok(ImageDetails { image, config, layers })
    }

    /// Writes the images in `names` to one archive under those names. An image given by ID is saved without a name.
    ///
    /// # Errors
    /// As for [`Store::resolve`]; [`Error::Refused`] if a blob is damaged, and then the archive is
    /// incomplete.
    pub fn save(&self, names: &[String], out: impl Write) -> Result<()> {
        // Hold the add lock, so that the images' blobs are not garbage collected while they are saved.
        let _adding = self.acquire_add_lock()?;
        let mut images: BTreeMap<Digest, (Image, BTreeSet<Reference>)> = BTreeMap::new();
        for name in names {
            let image = self.resolve(name)?;
            if image.references.iter().any(super::is_builtin) {
                return rejected_error(
                    format!("image `{name}`"),
                    "the image is built into rswarm and available on every node",
                );
            }
            let reference = name.parse::<Reference>().ok().filter(|name| image.references.contains(name));
            images.entry(image.digest.clone()).or_insert((image, BTreeSet::new())).1.extend(reference);
        }
        let mut archive = ArchiveWriter { tar: tar::Builder::new(out), written_blobs: BTreeSet::new() };
        let mut entries = Vec::new();
        let mut docker = Vec::new();
        archive.append_json("oci-layout", &json!({"imageLayoutVersion": "1.0.0"}))?;
        for (digest, (image, references)) in &images {
            let bytes = self.read_verified_blob(digest)?;
            let manifest = Manifest::parse(&format!("manifest {digest}"), &bytes)?;
            let Some(config) = &manifest.config else {
                return rejected_error(format!("manifest {digest}"), "not an image manifest");
            };
            for layer in &manifest.layers {
                archive.append_blob(self, &layer.digest)?;
            }
            archive.append_blob(self, &config.digest)?;
            archive.append_blob(self, digest)?;
            let path = |digest: &Digest| format!("blobs/sha256/{}", digest.hex());
            docker.push(json!({
                "Config": path(&image.id),
                "RepoTags": references.iter().map(Reference::familiar_string).collect::<Vec<_>>(),
                "Layers": manifest.layers.iter().map(|layer| path(&layer.digest)).collect::<Vec<_>>(),
            }));
            entries.extend(index_entries(digest, &manifest.media_type, bytes.len(), references));
        }
        let kind = "application/vnd.oci.image.index.v1+json";
        archive.append_json(
            "index.json",
            &json!({"schemaVersion": 2, "mediaType": kind, "manifests": entries}),
        )?;
        archive.append_json("manifest.json", &Value::Array(docker))?;
        archive.finish()
    }
}

/// An image's entries in the layout's index: one for each name.
fn index_entries(digest: &Digest, kind: &str, size: usize, references: &BTreeSet<Reference>) -> Vec<Value> {
    let kind = if kind.is_empty() { "application/vnd.oci.image.manifest.v1+json" } else { kind };
    let entry = json!({"mediaType": kind, "digest": digest, "size": size});
    if references.is_empty() {
        return vec![entry];
    }
    let named_entry = |reference: &Reference| {
        let mut entry = entry.clone();
        entry["annotations"] = json!({
            "io.containerd.image.name": reference.to_string(),
            "org.opencontainers.image.ref.name": reference.tag().unwrap_or_default(),
        });
        entry
    };
    references.iter().map(named_entry).collect()
}

struct ArchiveWriter<W: Write> {
    tar: tar::Builder<W>,
    written_blobs: BTreeSet<Digest>,
}

impl<W: Write> ArchiveWriter<W> {
    /// Appends a file with a zero modification time, so that the archive is reproducible.
    fn append(&mut self, path: &str, size: u64, data: impl Read) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(size);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        self.tar.append_data(&mut header, path, data)
    }

    fn append_json(&mut self, path: &str, document: &Value) -> Result<()> {
        let bytes = document.to_string().into_bytes();
        self.append(path, bytes.len() as u64, &bytes[..])
            .io_context(|| format!("write {path} of the archive"))
    }

    fn append_blob(&mut self, store: &Store, digest: &Digest) -> Result<()> {
        if !self.written_blobs.insert(digest.clone()) {
            return Ok(());
        }
        let context = || format!("write blob {digest} of the archive");
        let file = store.open_blob(digest).map_err(|_| Error::Refused {
            what: format!("blob {digest}"),
            why: "missing from the image store: remove the image and pull it again".into(),
        })?;
        let size = file.metadata().io_context(context)?.len();
        let mut data = HashingReader { inner: file, hasher: Hasher::default() };
        self.append(&format!("blobs/sha256/{}", digest.hex()), size, &mut data).io_context(context)?;
        if data.hasher.finish() == *digest {
            Ok(())
        } else {
            rejected_error(
                format!("blob {digest}"),
                "the data is corrupt: remove the image and pull it again",
            )
        }
    }

    fn finish(self) -> Result<()> {
        let flush = || self.tar.into_inner()?.flush();
        flush().io_context(|| "write the end of the archive".into())
    }
}

struct HashingReader<R> {
    inner: R,
    hasher: Hasher,
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buffer)?;
        self.hasher.update(&buffer[..n]);
        Ok(n)
    }
}
