//! Adds images that are made on this machine, by a build or a commit.

use std::io::{self, BufReader, BufWriter, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::digest::Hasher;
use super::load::Manifest;
use super::pack::{PackOptions, pack_layer};
use super::scratch::{AddLock, BlobWriter};
use super::{Digest, Image, IoContext, Reference, Result, Store, builtin, unpack};

const BUFFER_BYTES: usize = 1 << 17;

/// A layer that is in the store both as a blob and unpacked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names and types say it")]
pub struct PackedLayer {
    pub diff_id: Digest,
    pub blob: Digest,
    pub blob_bytes: u64,
}

/// Writes the layers, configuration and manifest of a new image. They are protected from garbage collection while the
/// writer exists.
pub struct ImageWriter {
    store: Store,
    _add_lock: AddLock,
}

impl Store {
    /// Starts a new image.
    pub fn image_writer(&self) -> Result<ImageWriter> {
        Ok(ImageWriter { store: self.clone(), _add_lock: self.acquire_add_lock()? })
    }

    /// Reads the image's complete configuration as untyped JSON.
    pub fn config_json(&self, image: &Image) -> Result<Value> {
        serde_json::from_slice(&self.read_verified_blob(&image.id)?)
            .io_context(|| format!("read {}", image.id))
    }

    /// Hashes everything about an overlayfs layer except its timestamps.
    pub fn content_id(&self, directory: &Path) -> Result<Digest> {
        let mut hasher = Hasher::default();
        let options = PackOptions { modified_max: Some(0), ..Default::default() };
        pack_layer(directory, self.inner.xattr_namespace, &options, &mut hasher)
            .io_context(|| "read a layer".into())?;
        Ok(hasher.finish())
    }
}

impl ImageWriter {
    /// The layers of a base image, lowest first.
    pub fn base_layers(&self, image: &Image) -> Result<Vec<PackedLayer>> {
        let manifest =
            Manifest::parse(image.digest.as_str(), &self.store.read_verified_blob(&image.digest)?)?;
        if manifest.layers.iter().any(|layer| !self.store.has_blob(&layer.digest)) {
            // Only the built-in image stores its layer without a blob, so generate that blob now.
            let mut blob = self.store.begin_blob(self.store.inner.limits.blob_bytes)?;
            blob.write_all(&builtin::build_layer_tar()).io_context(|| "write a blob".into())?;
            blob.commit(None)?;
        }
        let layers = manifest.layers.into_iter().zip(image.layers.iter().cloned());
        Ok(layers
            .map(|(blob, diff_id)| PackedLayer { diff_id, blob: blob.digest, blob_bytes: blob.size })
            .collect())
    }

    /// Whether the store still has a layer.
    pub fn has_layer(&self, layer: &PackedLayer) -> bool {
        self.store.has_blob(&layer.blob) && self.store.layer_path(&layer.diff_id).is_dir()
    }

    /// Adds an overlayfs layer durably. `report` gets the number of new bytes, and can cancel with an error.
    ///
    /// The archive is unpacked while it is written, so this node runs exactly the files that other nodes get.
    pub fn add_layer(
        &self,
        directory: &Path,
        options: &PackOptions,
        report: &(dyn Fn(u64) -> io::Result<()> + Sync),
    ) -> Result<PackedLayer> {
        let inner = &self.store.inner;
        let context = || "write a layer".to_owned();
        let mut blob = self.store.begin_blob(inner.limits.blob_bytes)?;
        let diff_id = self.store.add_layer(|root| {
            let (reader, writer) = io::pipe().io_context(context)?;
            let _ = rustix::pipe::fcntl_setpipe_size(&writer, 1 << 20);
            std::thread::scope(|scope| {
                let packer =
                    std::thread::Builder::new().name("pack-layer".into()).spawn_scoped(scope, || {
                        compress(&mut blob, options.gzip, |compressor| {
                            let mut out =
                                BufWriter::with_capacity(BUFFER_BYTES, Tee { compressor, writer, report });
                            pack_layer(directory, inner.xattr_namespace, options, &mut out)?;
                            out.flush()
                        })
                    })?;
                let reader = BufReader::with_capacity(BUFFER_BYTES, reader);
                let unpacked =
                    unpack::unpack_tar(Box::new(reader), root, inner.xattr_namespace, &inner.limits);
                match packer.join().unwrap_or_else(|_| Err(io::Error::other("the packing thread panicked"))) {
                    Err(error) if error.kind() != io::ErrorKind::BrokenPipe || unpacked.is_ok() => Err(error),
                    _ => unpacked,
                }
            })
            .io_context(context)
        })?;
        Ok(PackedLayer { diff_id, blob_bytes: blob.size(), blob: blob.commit(None)? })
    }

    /// Stores the configuration and the manifest, and tags the image.
    pub fn finish(self, mut config: Value, layers: &[PackedLayer], tags: &[Reference]) -> Result<Image> {
        let store = &self.store;
        let diff_ids: Vec<&Digest> = layers.iter().map(|layer| &layer.diff_id).collect();
        config["rootfs"] = json!({"type": "layers", "diff_ids": diff_ids});
        let config = config.to_string().into_bytes();
        let describe = |layer: &PackedLayer| {
            let media_type =
                format!("application/vnd.oci.image.layer.v1.tar{}", store.media_type_suffix(&layer.blob)?);
            Ok(json!({"mediaType": media_type, "digest": layer.blob, "size": layer.blob_bytes}))
        };
        let descriptors: Vec<Value> = layers.iter().map(describe).collect::<Result<_>>()?;
        let digest =
            store.put_manifest((&store.put_json_blob(&config)?, config.len() as u64), &descriptors)?;
        let manifest = Manifest::parse("the new image", &store.read_verified_blob(&digest)?)?;
        let (mut record, _) = store.build_record("the new image", &manifest)?;
        record.is_built = true;
        store.register_image(&digest, record, tags, None)
    }
}

fn compress(
    blob: &mut BlobWriter,
    gzip: bool,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    if gzip {
        let mut encoder = flate2::write::GzEncoder::new(blob, flate2::Compression::new(3));
        write(&mut encoder)?;
        encoder.finish().map(drop)
    } else {
        let mut encoder = zstd::Encoder::new(blob, 1)?;
        write(&mut encoder)?;
        encoder.finish().map(drop)
    }
}

/// Writes an archive both to its compressor and to the pipe from which it is unpacked.
struct Tee<'a> {
    compressor: &'a mut dyn Write,
    writer: io::PipeWriter,
    report: &'a dyn Fn(u64) -> io::Result<()>,
}

impl Write for Tee<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (self.report)(bytes.len() as u64)?;
        self.writer.write_all(bytes)?;
        self.compressor.write_all(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
