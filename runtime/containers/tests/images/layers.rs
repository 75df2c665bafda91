//! Layers that containerd accepts: handmade ones for each of its rules, and those of real tools.

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::image_kit::{Fixture, Layer, docker_archive};
use crate::store::{is_opaque, is_root, is_whiteout};
use rswarm_containers::image::Digest;
use rswarm_containers::layer_tree;
use tar::EntryType;

/// Unpacks a layer, and returns its store and its directory.
fn unpack(layer: Vec<u8>) -> (Fixture, PathBuf) {
    let fixture = Fixture::new();
    fixture.load(docker_archive(&["x"], &[layer])).unwrap();
    fixture.assert_tidy("a valid layer");
    let root = fixture.top_layer("x");
    (fixture, root)
}

/// The rules are those of containerd's `pkg/archive/tar.go`, and of Go's `archive/tar`.
#[test]
fn odd_entries_end_up_where_containerd_puts_them() {
    if !is_root("odd_entries_end_up_where_containerd_puts_them") {
        return;
    }
    let layer = Layer::new;
    let without_padding = layer().file("f", "x").0[..513].to_vec();
    let holes = layer().pax_records(&[("GNU.sparse.size", b"5"), ("GNU.sparse.map", b"2,1")]);
    for (what, layer, path, expected) in [
        ("`..` inside the layer", layer().file("a/../f", "x").end(), "f", "x"),
        ("a hard link with `..`", layer().file("f", "x").hard_link("h", "a/../f").end(), "h", "x"),
        ("a dangling symlink", layer().symlink("a/s", "../b/c").file("a/s/d/f", "x").end(), "b/c/d/f", "x"),
        ("an absolute one", layer().symlink("a/s", "/b").file("a/s/f", "x").end(), "b/f", "x"),
        ("one above the root", layer().symlink("s", "../../../../b").file("s/f", "x").end(), "b/f", "x"),
        ("a file over a directory", layer().file("d/e/f", "old").file("d", "x").end(), "d", "x"),
        (
            "a symlink over one",
            layer().file("d/f", "old").file("e/f", "x").symlink("d", "e").end(),
            "d/f",
            "x",
        ),
        (
            "a link of aufs",
            layer().file(".wh..wh.plnk/1", "x").hard_link("h", ".wh..wh.plnk/1").end(),
            "h",
            "x",
        ),
        ("a file in a whiteout", layer().file(".wh.d/f", "old").file("f", "x").end(), "f", "x"),
        (
            "a hard link to a device",
            layer()
                .device(EntryType::Block, "dev/sda", 8, 0)
                .hard_link("disk", "dev/sda")
                .file("f", "x")
                .end(),
            "f",
            "x",
        ),
        ("no padding at the end", without_padding, "f", "x"),
        ("a sparse file", holes.file("f", "x").end(), "f", "\0\0x\0\0"),
    ] {
        let (_fixture, root) = unpack(layer);
        assert_eq!(fs::read_to_string(root.join(path)).expect(what), expected, "{what}");
    }

    let (_fixture, root) = unpack(layer().device(EntryType::Char, "gone", 0, 0).end());
    assert!(is_whiteout(&root.join("gone")));
}

#[test]
fn replacing_a_directory_follows_none_of_its_symlinks() {
    let layer = Layer::new()
        .file("kept/f", "x")
        .symlink("d/inside", "../kept")
        .symlink("d/outside", "../../../../..");
    let (_fixture, root) = unpack(layer.file("d", "").end());
    assert!(root.join("kept/f").exists());
    assert_eq!(fs::read_dir(root).unwrap().count(), 2);
}

#[test]
fn a_layer_cannot_set_the_attributes_of_overlayfs() {
    let names = [
        "user.overlay.impure",
        "user.overlay.opaque",
        "trusted.overlay.opaque",
        "trusted.overlay.redirect",
        "trusted.x",
    ];
    let keys = names.map(|name| format!("SCHILY.xattr.{name}"));
    let records = keys.each_ref().map(|key| (key.as_str(), &b"y"[..]));
    let (_fixture, root) = unpack(Layer::new().pax_records(&records).dir("etc").end());
    assert!(!is_opaque(&root.join("etc")));
    for name in names {
        assert!(rustix::fs::getxattr(root.join("etc"), name, &mut [0; 8][..]).is_err(), "{name}");
    }
}

#[test]
fn an_image_of_rootless_buildah_has_the_files_that_buildah_sees() {
    compare_with("buildah");
}

#[test]
fn an_image_of_rootless_podman_has_the_files_that_podman_sees() {
    compare_with("podman");
}

#[test]
fn an_image_of_umoci_has_the_files_that_umoci_sees() {
    compare_with("umoci");
}

fn compare_with(tool: &str) {
    if Command::new(tool).arg("--version").output().is_err() {
        return rswarm_testing::skip_missing_program!("{tool} is not installed");
    }
    if !is_root(tool) {
        return;
    }
    let work = tempfile::tempdir().unwrap();
    let mut script = Command::new("unshare");
    script.args([
        "--map-root-user",
        "--mount",
        "--net",
        "sh",
        "-c",
        include_str!("layers.sh"),
        "layers.sh",
        tool,
    ]);
    let output = script.current_dir(&work).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let fixture = Fixture::new();
    let image = fixture.load(fs::read(work.path().join("image.tar")).unwrap()).unwrap().remove(0).image;
    let tree = layer_tree::open(&fixture.store.layer_dirs(&image).unwrap(), work.path()).unwrap();
    let actual = describe_tree(Path::new(&format!("/proc/self/fd/{}", tree.as_raw_fd())));
    assert!(actual.contains_key(Path::new("data/linked")), "{actual:#?}");
    assert_eq!(actual, describe_tree(&work.path().join("expected")));
}

/// The type, mode and content of each file.
fn describe_tree(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut files = BTreeMap::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root.join(&directory)).unwrap().map(Result::unwrap) {
            let path = directory.join(entry.file_name());
            let metadata = entry.metadata().unwrap();
            let content = if metadata.is_file() {
                format!(
                    "{} with {} links",
                    Digest::compute(&fs::read(entry.path()).unwrap()),
                    metadata.nlink()
                )
            } else {
                fs::read_link(entry.path()).unwrap_or_default().display().to_string()
            };
            directories.extend(metadata.is_dir().then(|| path.clone()));
            files.insert(path, format!("{:o} {content}", metadata.mode()));
        }
    }
    files
}
