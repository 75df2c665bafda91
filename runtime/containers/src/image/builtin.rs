//! The image `rswarm/demo`: a small binary, embedded in rswarm, on an otherwise empty root file system.
//!
//! It needs neither registry nor network. The same build gives the same digests on every machine.

use std::sync::LazyLock;

use serde_json::json;

use super::index::{ImageRecord, Index, LayerRecord};
use super::{Digest, Error, Image, IoContext, Reference, Result, Store, unpack};

/// The name of the built-in image as users type it.
pub const BUILTIN_IMAGE: &str = "rswarm/demo";

const REPOSITORY: &str = "docker.io/rswarm/demo";
/// The tags, and the VERSION that the binary reports for each. The images are otherwise identical.
const TAGS: [(&str, &str); 4] = [("latest", "1"), ("1", "1"), ("2", "2"), ("3", "3")];
static DEMO_BINARY: &[u8] = include_bytes!(env!("RSWARM_DEMO"));
/// The digest of the layer, and its size in bytes.
static LAYER_DIGEST_AND_SIZE: LazyLock<(Digest, u64)> = LazyLock::new(|| {
    let layer = build_layer_tar();
    (Digest::compute(&layer), layer.len() as u64)
});
const EPOCH: &str = "1970-01-01T00:00:00Z";
/// The built-in image's directories, with their modes. Most are mount points.
const DIRECTORIES: [(&str, u32); 5] =
    [("dev", 0o755), ("etc", 0o755), ("proc", 0o755), ("sys", 0o755), ("tmp", 0o1777)];
/// The image's files. The empty files are mount points for the executor, needed if the root file system is read-only.
const FILES: [(&str, &str); 6] = [
    ("etc/group", "root:x:0:\nnogroup:x:65534:\n"),
    ("etc/hostname", ""),
    ("etc/hosts", ""),
    ("etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n"),
    ("etc/passwd", "root:x:0:0:root:/:/rswarm\nnobody:x:65534:65534:nobody:/:/rswarm\n"),
    ("etc/resolv.conf", ""),
];

/// Whether `reference` names the built-in image, with any tag.
pub fn is_builtin(reference: &Reference) -> bool {
    reference.name() == REPOSITORY
}

impl Store {
    /// The built-in image with the tag of `reference`, created if necessary.
    pub(super) fn ensure_builtin_image(&self, reference: &Reference) -> Result<Image> {
        let is_known_tag = TAGS.iter().any(|(tag, _)| reference.tag() == Some(tag));
        if !is_known_tag && reference.tag().is_some() {
            let tags = TAGS.map(|(tag, _)| tag).join(", ");
            return Err(Error::NotFound(format!(
                "{} (the built-in image has the tags {tags})",
                reference.familiar_string()
            )));
        }
        let _builtin_guard = self.builtin_lock();
        let adding = self.acquire_add_lock()?;
        if !self.layer_path(&LAYER_DIGEST_AND_SIZE.0).is_dir() {
            self.add_layer(|root| {
                unpack::unpack_layer(
                    &build_layer_tar()[..],
                    root,
                    self.inner.xattr_namespace,
                    &self.inner.limits,
                )
                .io_context(|| "create the built-in image".into())
            })?;
        }
        let images = TAGS.map(|(tag, version)| self.add_builtin_version(tag, version));
        let held = self.leases()?;
        self.update(|index| {
            let old: Vec<Reference> =
                index.references.keys().filter(|name| is_builtin(name)).cloned().collect();
            let mut stale: Vec<Digest> =
                old.iter().filter_map(|name| index.references.remove(name)).collect();
            for image in images {
                let (name, manifest, record) = image?;
                stale.retain(|digest| *digest != manifest);
                index.images.insert(manifest.clone(), record);
                index.references.insert(name, manifest);
            }
            // The image of an older rswarm version is retained only while containers use it.
            for digest in stale {
                let held = held.values().any(|image| *image == digest);
                index.remove_image(&digest, held);
            }
            Ok(())
        })?;
        drop(adding);
        let _ = self.sweep_unreferenced()?;
        let index = self.load_index()?;
        match index.find(reference) {
            Some(digest) => Ok(index.image(&digest)),
            None => Err(Error::NotFound(format!(
                "{} (created by another version of rswarm)",
                reference.familiar_string()
            ))),
        }
    }

    /// Whether the image contains the demo binary of this rswarm version rather than an older one.
    pub(super) fn builtin_is_current(&self, index: &Index, image: &Digest) -> bool {
        let layers = index.images.get(image).map_or(&[][..], |record| &record.layers);
        let builtin_digest = &LAYER_DIGEST_AND_SIZE.0;
        layers.iter().all(|layer| layer.diff_id == *builtin_digest)
            && self.layer_path(builtin_digest).is_dir()
    }

    fn add_builtin_version(&self, tag: &str, version: &str) -> Result<(Reference, Digest, ImageRecord)> {
        let (diff_id, layer_size) = &*LAYER_DIGEST_AND_SIZE;
        let config = json!({
            "architecture": rswarm_system::platform::architecture(),
            "os": "linux",
            "created": EPOCH,
            "config": {
                "Entrypoint": ["/rswarm", "demo"],
                "Env": ["PATH=/", format!("VERSION={version}")],
                "WorkingDir": "/",
                "ExposedPorts": {"80/tcp": {}, "7/tcp": {}, "7/udp": {}},
                "Labels": {"org.opencontainers.image.title": BUILTIN_IMAGE, "org.opencontainers.image.version": version},
            },
            "rootfs": {"type": "layers", "diff_ids": [diff_id]},
        });
        let config = config.to_string().into_bytes();
        let config_digest = self.put_json_blob(&config)?;
        let layer = json!({
            "mediaType": "application/vnd.oci.image.layer.v1.tar",
            "digest": diff_id,
            "size": layer_size,
        });
        let manifest = self.put_manifest((&config_digest, config.len() as u64), &[layer])?;
        let record = ImageRecord {
            config: config_digest,
            layers: vec![LayerRecord { blob: None, diff_id: diff_id.clone() }],
            size: layer_size + config.len() as u64,
            created: Some(EPOCH.into()),
            repo_digests: [].into(),
            condemned: false,
            is_loaded: false,
            is_built: false,
            is_superseded: false,
        };
        let name = format!("{REPOSITORY}:{tag}").parse()?;
        Ok((name, manifest, record))
    }
}

/// The layer as a tar that does not depend on the time or the machine.
pub(super) fn build_layer_tar() -> Vec<u8> {
    let header = |kind, mode, size: usize| {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_size(size as u64);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header
    };
    let mut tar = tar::Builder::new(Vec::new());
    let mut add = |kind, path: &str, mode, bytes: &[u8]| {
        let added = tar.append_data(&mut header(kind, mode, bytes.len()), path, bytes);
        added.expect("writing to a Vec cannot fail");
    };
    for (path, mode) in DIRECTORIES {
        add(tar::EntryType::Directory, path, mode, &[]);
    }
    for (path, text) in FILES {
        add(tar::EntryType::Regular, path, 0o644, text.as_bytes());
    }
    add(tar::EntryType::Regular, "rswarm", 0o755, DEMO_BINARY);
    tar.into_inner().expect("writing to a Vec cannot fail")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_built_in_image_is_recognised_by_its_name() {
        for (text, builtin) in [
            ("rswarm/demo", true),
            ("docker.io/rswarm/demo:2", true),
            ("rswarm/demo:99", true),
            ("localhost/rswarm/demo", false),
            ("demo", false),
        ] {
            assert_eq!(is_builtin(&text.parse().unwrap()), builtin, "{text}");
        }
    }
}
