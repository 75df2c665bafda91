//! Archives and layers as other tools write them, including slightly nonconforming ones.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use crate::image_kit::{Fixture, Layer, docker_archive, gzip, oci_archive, oci_blobs, tarball};
use rswarm_containers::image::{Digest, Reference, SizeLimits};
use serde_json::{Value, json};
use tar::EntryType;

/// An OCI archive whose index has an image with this `ref.name`, plus the entries in `others`.
fn archive_with_extras(name: &str, others: &[Value], more: Vec<(String, Vec<u8>)>) -> Vec<u8> {
    let (manifest, blobs) = oci_blobs(&[Layer::new().file("a", "").end()], gzip);
    let mut entries = others.to_vec();
    entries.push(json!({
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "digest": Digest::compute(&manifest), "size": manifest.len(),
        "annotations": {"org.opencontainers.image.ref.name": name},
    }));
    let index = json!({"schemaVersion": 2, "manifests": entries}).to_string().into_bytes();
    let blob = |digest: &Digest| format!("blobs/sha256/{}", digest.hex());
    let mut files = vec![("oci-layout".to_owned(), b"{}".to_vec()), ("index.json".to_owned(), index)];
    files.push((blob(&Digest::compute(&manifest)), manifest));
    files.extend(blobs.into_iter().map(|(digest, bytes)| (blob(&digest), bytes)));
    files.extend(more);
    tarball(&files)
}

#[test]
fn a_tag_alone_does_not_name_an_image() {
    for (name, expected) in [
        ("1.27", None),
        ("v1.0.0-vendor.0", None),
        ("RC1", None),
        ("stable/Release+1", None),
        ("web:1.27", Some("web:1.27")),
        ("shop/web", Some("shop/web:latest")),
    ] {
        let loaded = Fixture::new().load(archive_with_extras(name, &[], Vec::new())).unwrap().remove(0);
        let expected: Vec<Reference> = expected.into_iter().map(|name| name.parse().unwrap()).collect();
        assert_eq!(loaded.references, expected, "{name}");
    }
}

#[test]
fn signatures_and_unknown_documents_beside_an_image_are_omitted() {
    let signature = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": {"mediaType": "application/vnd.oci.image.config.v1+json", "digest": Digest::compute(b"{}"), "size": 2},
        "layers": [{"mediaType": "application/vnd.dev.cosign.simplesigning.v1+json",
            "digest": Digest::compute(b"{}"), "size": 2}],
    })
    .to_string()
    .into_bytes();
    let others = [
        json!({"mediaType": "application/xml", "digest": Digest::compute(b"<x/>"), "size": 4}),
        json!({"mediaType": "application/vnd.oci.image.manifest.v1+json",
            "digest": Digest::compute(&signature), "size": signature.len()}),
    ];
    let path = |bytes: &[u8]| format!("blobs/sha256/{}", Digest::compute(bytes).hex());
    let more = [b"<x/>".to_vec(), b"{}".to_vec(), signature].map(|bytes| (path(&bytes), bytes)).to_vec();
    let loaded = Fixture::new().load(archive_with_extras("shop/web:1", &others, more)).unwrap();
    assert_eq!(loaded.len(), 1);
    assert_eq!(loaded[0].references[0].familiar_string(), "shop/web:1");
}

#[test]
fn a_zstd_layer_may_start_with_a_skippable_frame() {
    let parallel = |bytes: &[u8]| {
        let frame = [&[0x50, 0x2a, 0x4d, 0x18, 4, 0, 0, 0][..], b"size"].concat();
        let (one, two) = bytes.split_at(bytes.len() / 2);
        let pack = |bytes: &[u8]| zstd::encode_all(bytes, 1).unwrap();
        [frame.clone(), pack(one), frame, pack(two)].concat()
    };
    let layers = [Layer::new().mode("a", &[7; 100_000], 0o644).end()];
    for archive in [oci_archive("x:1", &layers, parallel), parallel(&docker_archive(&["x:1"], &layers))] {
        let fixture = Fixture::new();
        fixture.load(archive).unwrap();
        assert_eq!(fs::read(fixture.top_layer("x:1").join("a")).unwrap(), [7; 100_000]);
    }
}

#[test]
fn devices_that_every_container_has_are_kept_for_chroots() {
    if !rustix::process::geteuid().is_root() {
        rswarm_testing::skip!(
            "devices_that_every_container_has_are_kept_for_chroots makes devices, which needs root"
        );
        return;
    }
    let layer = Layer::new()
        .dir("jail")
        .dir("jail/dev")
        .device(EntryType::Char, "jail/dev/null", 1, 3)
        .device(EntryType::Char, "jail/dev/kmsg", 1, 11);
    let fixture = Fixture::new();
    fixture.load(docker_archive(&["x:1"], &[layer.end()])).unwrap();
    let dev = fixture.top_layer("x:1").join("jail/dev");
    let null = fs::symlink_metadata(dev.join("null")).unwrap();
    assert_eq!((null.rdev(), null.mode() & 0o777), (rustix::fs::makedev(1, 3), 0o666));
    assert!(!dev.join("kmsg").exists());
}

#[test]
fn a_large_blob_may_unpack_to_a_large_layer() {
    let noise: Vec<u8> = (0..50_000_u32).flat_map(|i| i.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
    let limits = SizeLimits { layer_bytes: 1000, ..SizeLimits::default() };
    let model = Layer::new().mode("model", &noise, 0o644).end();
    Fixture::with(limits).load(docker_archive(&["x:1"], &[model])).unwrap();
    let bomb = Layer::new().mode("zeros", &[0; 200_000], 0o644).end();
    let error = Fixture::with(limits).load(oci_archive("x:1", &[bomb], gzip)).unwrap_err().to_string();
    assert!(error.contains("unpacks to more than"), "{error}");
}
