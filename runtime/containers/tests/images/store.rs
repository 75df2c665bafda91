//! Images: hostile layers, archives, a registry in this process, and the built-in image.

use std::fs;
use std::io::{self, Cursor, Write as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Mutex;

use crate::image_kit::registry::{Auth, Fault, Registry};
use crate::image_kit::{
    Fixture, Layer, config_of, docker_archive, gzip, oci_archive, oci_blobs, pull, pull_with, tarball,
    this_architecture, two_layers,
};
use rswarm_containers::image::{
    Digest, Error, PullProgress, Reference, RegistrySettings, SizeLimits, Store, is_builtin,
};
use serde_json::json;
use tar::EntryType;

pub fn is_root(test: &str) -> bool {
    let root = rustix::process::geteuid().is_root();
    if !root {
        rswarm_testing::skip!("{test} makes devices and owners, which needs root");
    }
    root
}

/// The whiteout of overlayfs: a character device 0:0.
pub fn is_whiteout(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_char_device() && file.rdev() == 0)
}

pub fn is_opaque(path: &Path) -> bool {
    let mut value = [0; 1];
    ["trusted.overlay.opaque", "user.overlay.opaque"]
        .iter()
        .any(|key| rustix::fs::getxattr(path, *key, &mut value[..]).is_ok() && value == *b"y")
}

// ---- hostile and odd layers ----

#[test]
fn hostile_layers_are_rejected_and_leave_nothing() {
    if !is_root("hostile_layers_are_rejected_and_leave_nothing") {
        return;
    }
    let l = Layer::new;
    let deep = "a/".repeat(45);
    let huge_pax = l().sized(EntryType::XHeader, "pax", 8 << 20, &[b'x'; 512]);
    let bad_size = {
        let mut header = Layer::header(EntryType::Regular, "f", 0o644);
        header.as_old_mut().size = [0xff; 12];
        l().push(header, b"")
    };
    let bad_owner = {
        let mut header = Layer::header(EntryType::Regular, "f", 0o644);
        header.set_uid(u64::from(u32::MAX));
        l().push(header, b"")
    };
    let bad_sum = {
        let mut bytes = l().file("f", "x").0;
        bytes[0] ^= 1;
        Layer(bytes)
    };
    let cases: Vec<(&str, Layer, &str)> = vec![
        ("a path with ..", l().file("../canary", "x"), "`..`"),
        ("a path with .. inside", l().dir("a").file("a/../../canary", "x"), "`..`"),
        ("an absolute path with ..", l().file("/../../canary", "x"), "`..`"),
        ("a long name with ..", l().pax("path", b"../../canary").file("f", "x"), "`..`"),
        ("a directory ..", l().dir(".."), "`..`"),
        ("a hard link to ..", l().hard_link("h", "../../../canary"), "`..`"),
        ("a hard link to the machine's file", l().hard_link("h", "/etc/passwd"), "not in this layer"),
        (
            "a hard link through an outward symlink",
            l().symlink("s", "/etc").hard_link("h", "s/passwd"),
            "not in this layer",
        ),
        ("a hard link to a directory", l().dir("d").hard_link("h", "d"), "directory"),
        ("a hard link to a deleted file", l().file(".wh.w", "").hard_link("h", "w"), "deleted"),
        ("a hard link to nothing", l().hard_link("h", ""), "has no target"),
        ("a file beneath a symlink to itself", l().symlink("s", "s").file("s/f", "x"), "symbolic links"),
        ("a file beneath a file", l().file("f", "x").file("f/g", "x"), "not a directory"),
        ("a symlink without target", l().symlink("s", ""), "has no target"),
        ("a whiteout of ..", l().file(".wh...", ""), "invalid whiteout"),
        ("a whiteout of .", l().file(".wh..", ""), "invalid whiteout"),
        ("a whiteout of nothing", l().file(".wh.", ""), "invalid whiteout"),
        ("a whiteout outside", l().file("../.wh.canary", ""), "`..`"),
        ("a whiteout beneath a file", l().file("f", "x").file("f/.wh.g", ""), "not a directory"),
        ("a device outside", l().device(EntryType::Char, "../null", 1, 3), "`..`"),
        ("a huge extended header", huge_pax, "claims 8388608 bytes"),
        ("a malformed extended header", l().sized(EntryType::XHeader, "p", 3, b"9 a"), "malformed"),
        ("an extended header for nothing", l().pax("path", b"f"), "ends after an extended header"),
        ("a negative size", bad_size, "negative"),
        ("an owner out of range", bad_owner, "UID or GID"),
        ("a wrong checksum", bad_sum, "checksum"),
        ("a zero byte in a name", l().pax("path", b"a\0b").file("f", ""), "zero byte"),
        ("an overlong name", l().pax("path", &[b'a'; 5000]).file("f", ""), "longer than"),
        ("an overlong component", l().pax("path", &[b'a'; 300]).file("f", ""), "name too long"),
        ("a path too deep", l().pax("path", "a/".repeat(600).as_bytes()).dir("f"), "deeper"),
        ("a sparse file without a map", l().pax("GNU.sparse.major", b"1").file("f", "x"), "sparse"),
        (
            "a hard link to a device outside",
            l().device(EntryType::Block, "d", 8, 0).hard_link("h", "../d"),
            "`..`",
        ),
        (
            "a hard link into the directory that it replaces",
            l().file("d/f", "x").hard_link("d", "d/f"),
            "not in this layer",
        ),
        (
            "a file beneath a symlink to a file",
            l().file("f", "x").symlink("s", "f").file("s/g", "x"),
            "not a directory",
        ),
        (
            "symlinks that loop through a new directory",
            l().symlink("s", "new/../s").file("s/f", "x"),
            "symbolic links",
        ),
        (
            "a symlink to a path that is too deep",
            l().pax("linkpath", "a/".repeat(600).as_bytes()).symlink("s", "a").file("s/f", "x"),
            "deeper",
        ),
        (
            "a directory beneath a pipe",
            l().push(Layer::header(EntryType::Fifo, "p", 0o644), b"").dir("p/d"),
            "not a directory",
        ),
        ("a path that leaves and returns", l().file("../fs/f", "x"), "`..`"),
        ("an unknown entry", l().push(Layer::header(EntryType::new(b'Z'), "f", 0o644), b""), "not supported"),
        (
            "a file cut off",
            Layer({
                let mut bytes = l().mode("f", &[1; 2000], 0o644).0;
                bytes.truncate(1500);
                bytes
            }),
            "unexpected end of data",
        ),
        (
            "a long relative target",
            l().dir(&deep).symlink("s", &deep).hard_link("h", "s/../../../../x"),
            "`..`",
        ),
    ];
    assert!(cases.len() >= 40);
    for (what, layer, why) in cases {
        let fixture = Fixture::new();
        let layer = if what == "a file cut off" { layer.0 } else { layer.end() };
        match fixture.load(docker_archive(&["x"], &[layer])) {
            Err(Error::Refused { what: _, why: output }) => {
                assert!(output.to_lowercase().contains(&why.to_lowercase()), "{what}: {output}");
            }
            other => panic!("{what}: {other:?}"),
        }
        fixture.assert_empty(what);
    }
}

#[test]
fn unusual_but_valid_layers_stay_inside_the_root() {
    if !is_root("unusual_but_valid_layers_stay_inside_the_root") {
        return;
    }
    let fixture = Fixture::new();
    let layer = Layer::new()
        .file("/canary", "absolute")
        .symlink("escape", "../../../../../../..")
        .file("escape/through", "contained")
        .symlink("etc-link", "/etc")
        .dir("etc")
        .file("etc-link/passwd", "ours")
        .file("etc/hostname", "first")
        .file("etc/hostname", "second")
        .symlink("late", "/canary")
        .dir("one")
        .dir("two")
        .symlink("turn", "one")
        .file("turn/a", "first")
        .symlink("turn", "two")
        .file("turn/b", "second")
        .file("late", "replaces the link")
        .hard_link("h", "etc-link/passwd")
        .hard_link("h", "h")
        .hard_link("etc-hard", "etc-link")
        .device(EntryType::Block, "dev/sda", 8, 0)
        .device(EntryType::Block, "etc/sda", 8, 0)
        .device(EntryType::Char, "etc/mem", 1, 1)
        .file(".wh..wh.plnk/1", "aufs")
        .end();
    fixture.load(docker_archive(&["x"], &[layer])).unwrap();
    let root = fixture.top_layer("x");
    for (path, text) in [
        ("canary", "absolute"),
        ("through", "contained"),
        ("etc/passwd", "ours"),
        ("etc/hostname", "second"),
        ("late", "replaces the link"),
        ("one/a", "first"),
        ("two/b", "second"),
        ("h", "ours"),
    ] {
        assert_eq!(fs::read_to_string(root.join(path)).unwrap(), text, "{path}");
    }
    assert_eq!(
        fs::metadata(root.join("h")).unwrap().ino(),
        fs::metadata(root.join("etc/passwd")).unwrap().ino()
    );
    assert!(fs::symlink_metadata(root.join("etc-hard")).unwrap().is_symlink());
    for left_out in ["dev/sda", "etc/sda", "etc/mem", ".wh..wh.plnk"] {
        assert!(fs::symlink_metadata(root.join(left_out)).is_err(), "{left_out}");
    }
    fixture.assert_tidy("harmless");
}

#[test]
fn decompression_bombs_hit_the_size_limits() {
    let small =
        SizeLimits { layer_bytes: 1 << 20, layer_entries: 100, blob_bytes: 1 << 20, archive_bytes: 4 << 20 };
    let zeros = vec![0; 600_000];
    let many = (0..200).fold(Layer::new(), |layer, i| layer.file(&format!("f{i}"), ""));
    let holes = Layer::new().pax_records(&[("GNU.sparse.size", b"2000000"), ("GNU.sparse.map", b"0,1")]);
    let cases: [(&str, Vec<u8>, &str); 5] = [
        ("holes", holes.file("f", "x").end(), "1048576 bytes"),
        ("data", Layer::new().mode("a", &zeros, 0o644).mode("b", &zeros, 0o644).end(), "1048576 bytes"),
        ("entries", many.end(), "100 entries"),
        ("padding", [Layer::new().end(), vec![0; 3 << 20]].concat(), "size limit exceeded"),
        ("a claim", Layer::new().sized(EntryType::Regular, "f", 1 << 40, b"").end(), "1048576 bytes"),
    ];
    for (what, layer, why) in cases {
        let fixture = Fixture::with(small);
        // Compressed, each layer is far below the limit for transferred bytes.
        let error = fixture.load(oci_archive("x", &[layer], gzip)).unwrap_err().to_string();
        assert!(error.contains(why), "{what}: {error}");
        fixture.assert_empty(what);
    }
    let fixture = Fixture::with(small);
    let error = fixture.load(docker_archive(&["x"], &[vec![1; 2 << 20]])).unwrap_err().to_string();
    assert!(error.contains("larger than 1048576 bytes"), "{error}");
    fixture.assert_empty("blob");
}

#[test]
fn owners_modes_times_and_attributes_are_kept() {
    if !is_root("owners_modes_times_and_attributes_are_kept") {
        return;
    }
    let fixture = Fixture::new();
    if fixture.store.needs_userxattr() {
        rswarm_testing::skip!("this user namespace does not have the owners that the test sets");
        return;
    }
    let capability = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 10, 0, 0, 0, 0, 0, 0, 0];
    let mut owned = Layer::header(EntryType::Regular, "setuid", 0o4755);
    owned.set_uid(12);
    owned.set_gid(3_000_000_000);
    let mut sticky = Layer::header(EntryType::Directory, "tmp", 0o1777);
    sticky.set_uid(5);
    let layer = Layer::new()
        .push(owned, b"")
        .push(sticky, b"")
        .file("tmp/f", "x")
        .pax("SCHILY.xattr.security.capability", &capability)
        .file("ping", "")
        .pax("SCHILY.xattr.user.note", b"two\nlines")
        .file("noted", "")
        .push(Layer::header(EntryType::Fifo, "pipe", 0o620), b"")
        .end();
    fixture.load(docker_archive(&["x"], &[layer])).unwrap();
    let root = fixture.top_layer("x");
    let stat = |path: &str| fs::symlink_metadata(root.join(path)).unwrap();
    let setuid = stat("setuid");
    assert_eq!((setuid.mode() & 0o7777, setuid.uid(), setuid.gid()), (0o4755, 12, 3_000_000_000));
    assert_eq!(
        (stat("tmp").mode() & 0o7777, stat("tmp").uid(), stat("tmp").mtime()),
        (0o1777, 5, 1_000_000_000)
    );
    assert_eq!(stat("tmp/f").mtime(), 1_000_000_000);
    assert!(stat("pipe").file_type().is_fifo() && stat("pipe").permissions().mode() & 0o777 == 0o620);
    let mut value = [0; 64];
    let n = rustix::fs::getxattr(root.join("ping"), "security.capability", &mut value[..]).unwrap();
    assert_eq!(value[..n], capability);
    let n = rustix::fs::getxattr(root.join("noted"), "user.note", &mut value[..]).unwrap();
    assert_eq!(&value[..n], b"two\nlines");
}

#[test]
fn whiteouts_become_overlayfs_marks() {
    if !is_root("whiteouts_become_overlayfs_marks") {
        return;
    }
    let fixture = Fixture::new();
    let layer = Layer::new()
        .file("etc/.wh.gone", "")
        .file("a", "a")
        .hard_link(".wh.linked", "a")
        .dir("fresh")
        .file("fresh/.wh..wh..opq", "")
        .file("fresh/new", "x")
        // A layer's own entries win over its whiteouts, in either order.
        .file(".wh.before", "")
        .file("before", "mine")
        .file("after", "mine")
        .file(".wh.after", "")
        .file(".wh.dir", "")
        .file("dir/mine", "x")
        .end();
    fixture.load(docker_archive(&["x"], &[layer])).unwrap();
    let root = fixture.top_layer("x");
    for path in ["etc/gone", "linked"] {
        assert!(is_whiteout(&root.join(path)), "{path}");
    }
    for path in ["fresh", "dir"] {
        assert!(is_opaque(&root.join(path)), "{path}");
    }
    assert!(!is_opaque(&root.join("etc")));
    for path in ["before", "after"] {
        assert_eq!(fs::read_to_string(root.join(path)).unwrap(), "mine");
    }
    assert!(!root.join("fresh/.wh..wh..opq").exists());
}

#[test]
fn overlayfs_shows_the_merged_layers() {
    if !is_root("overlayfs_shows_the_merged_layers") {
        return;
    }
    let fixture = Fixture::new();
    let lower = Layer::new()
        .file("usr/lib/libc", "old")
        .symlink("lib", "usr/lib")
        .file("etc/gone", "x")
        .file("etc/kept", "x")
        .file("data/old", "x")
        .file("dir/old", "x")
        .end();
    let upper = Layer::new()
        .symlink("lib", "usr/lib")
        .dir("usr/lib")
        .file("lib/libc", "new")
        .file("etc/.wh.gone", "")
        .file("data/.wh..wh..opq", "")
        .file("data/new", "x")
        .file(".wh.dir", "")
        .end();
    // Overlayfs must accept a layer that appears twice.
    let empty = Layer::new().end();
    fixture.load(docker_archive(&["x"], &[empty.clone(), lower, empty, upper])).unwrap();
    let lowers = fixture.store.layer_dirs(&fixture.store.resolve("x").unwrap()).unwrap();
    let target = fixture.directory.path().join("mnt");
    fs::create_dir(&target).unwrap();

    let lowerdir: Vec<String> = lowers.iter().map(|path| path.display().to_string()).collect();
    let merged = target.clone();
    let userxattr = if fixture.store.needs_userxattr() { ",userxattr" } else { "" };
    let options = format!("lowerdir={}{userxattr}", lowerdir.join(":"));
    // The mount namespace belongs to this thread, so the mount disappears when the thread exits.
    let checker = std::thread::spawn(move || {
        use nix::mount::{MsFlags, mount};
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
        mount(Some("overlay"), &merged, Some("overlay"), MsFlags::MS_RDONLY, Some(&*options)).unwrap();
        let exists = |path: &str| fs::symlink_metadata(merged.join(path)).is_ok();
        assert_eq!(fs::read_to_string(merged.join("lib/libc")).unwrap(), "new");
        assert!(exists("etc/kept") && !exists("etc/gone"));
        assert!(exists("data/new") && !exists("data/old"));
        assert!(!exists("dir"));
    });
    checker.join().unwrap();
    fs::remove_dir(target).unwrap();
}

#[test]
fn an_opaque_root_hides_all_layers_below() {
    if !is_root("an_opaque_root_hides_all_layers_below") {
        return;
    }
    let fixture = Fixture::new();
    let layers =
        [Layer::new().file("a", "").end(), Layer::new().file(".wh..wh..opq", "").file("b", "").end()];
    let loaded = fixture.load(docker_archive(&["x"], &layers)).unwrap();
    assert_eq!(loaded[0].image.layers.len(), 2);
    assert_eq!(fixture.store.layer_dirs(&loaded[0].image).unwrap().len(), 1);
}

#[test]
fn symlinks_do_not_lift_the_limit_on_depth() {
    let fixture = Fixture::new();
    let step = "d/".repeat(500);
    let mut layer = Layer::new();
    // Each link starts where the last one ended, so the tree is far deeper than the longest path.
    for i in 0..6 {
        let base = if i == 0 { String::new() } else { format!("l{i}/") };
        for depth in 1..=500 {
            layer = layer.pax("path", format!("{base}{}", "d/".repeat(depth)).as_bytes()).dir("x");
        }
        layer =
            layer.pax("linkpath", format!("{base}{step}").as_bytes()).symlink(&format!("l{}", i + 1), "x");
    }
    let error = fixture.load(docker_archive(&["x"], &[layer.end()])).unwrap_err();
    assert!(error.to_string().contains("deeper than 512"), "{error}");
    fixture.assert_empty("deep");
}

#[test]
fn a_tree_deeper_than_open_files_allow_is_removed_again() {
    let fixture = Fixture::new();
    let tmp = fixture.directory.path().join("store/tmp");
    let [tree, top] = ["tree", "top"].map(|name| tmp.join(name));
    fs::create_dir_all(&tree).unwrap();
    for _ in 0..6 {
        let bottom = top.join("d/".repeat(500));
        fs::create_dir_all(&bottom).unwrap();
        fs::rename(&tree, bottom.join("d")).unwrap();
        fs::rename(&top, &tree).unwrap();
    }
    Store::open(fixture.directory.path().join("store")).unwrap();
    fixture.assert_empty("deep");
}

// ---- archives ----

#[test]
fn docker_and_oci_archives_load_the_same_image() {
    let layers = [Layer::new().file("a", "1").end(), Layer::new().file("b", "2").end()];
    let plain = |bytes: &[u8]| bytes.to_vec();
    let zstd = |bytes: &[u8]| zstd::encode_all(bytes, 1).unwrap();
    let docker = docker_archive(&["shop/web:1", "shop/web:latest"], &layers);
    let archives = [
        ("docker", docker.clone()),
        ("docker in gzip", gzip(&docker)),
        ("docker in zstd", zstd(&docker)),
        ("oci", oci_archive("shop/web:1", &layers, plain)),
        ("oci with gzip layers", oci_archive("docker.io/shop/web:1", &layers, gzip)),
        ("oci with zstd layers", oci_archive("shop/web:1", &layers, zstd)),
    ];
    for (what, archive) in archives {
        let fixture = Fixture::new();
        let loaded = fixture.load(archive).unwrap();
        assert_eq!(loaded[0].references[0].familiar_string(), "shop/web:1", "{what}");
        let image = fixture.store.resolve("shop/web:1").unwrap();
        assert_eq!(image, loaded[0].image, "{what}");
        assert_eq!(
            image.layers,
            layers.iter().map(|layer| Digest::compute(layer)).collect::<Vec<_>>(),
            "{what}"
        );
        assert_eq!(image.created.as_deref(), Some("2024-01-01T00:00:00Z"));
        let config = fixture.store.config(&image).unwrap();
        assert_eq!(
            (&config.entrypoint[..], &config.cmd[..]),
            (&["/bin/x".to_owned()][..], &["y".to_owned()][..])
        );
        assert_eq!((&*config.user, &*config.working_dir, &*config.stop_signal), ("7:8", "/w", "SIGQUIT"));
        assert_eq!((&config.exposed_ports[..], &*config.labels["l"]), (&["80/tcp".to_owned()][..], "m"));
        let directories = fixture.store.layer_dirs(&image).unwrap();
        assert!(
            directories[0].join("b").exists() && directories[1].join("a").exists(),
            "{what}: topmost first"
        );
        fixture.assert_tidy(what);
    }
}

#[test]
fn an_archive_may_come_through_a_pipe_and_share_layers_by_links() {
    let layer = Layer::new().file("a", "1").end();
    let config = config_of(&[layer.clone(), layer.clone()]);
    let manifest =
        json!([{"Config": "c.json", "RepoTags": ["x:1"], "Layers": ["one/layer.tar", "two/layer.tar"]}]);
    let archive = Layer::new()
        .mode("c.json", &config, 0o644)
        .mode("one/layer.tar", &layer, 0o644)
        .symlink("two/layer.tar", "../one/layer.tar")
        .mode("manifest.json", manifest.to_string().as_bytes(), 0o644)
        .end();
    let fixture = Fixture::new();
    let (reader, mut writer) = io::pipe().unwrap();
    let writing =
        std::thread::spawn(move || archive.chunks(777).try_for_each(|chunk| writer.write_all(chunk)));
    fixture.store.load(reader).unwrap();
    writing.join().unwrap().unwrap();
    assert_eq!(
        fixture.store.layer_dirs(&fixture.store.resolve("x:1").unwrap()).unwrap().len(),
        1,
        "the layer appears once"
    );
}

#[test]
fn corrupt_archives_give_one_clear_error_and_leave_nothing() {
    let layers = [Layer::new().mode("a", &[7; 5000], 0o644).end()];
    let good = docker_archive(&["x"], &layers);
    let flip = |archive: &[u8], needle: &[u8]| {
        let mut archive = archive.to_vec();
        let at = archive.windows(needle.len()).position(|window| window == needle).unwrap();
        archive[at] ^= 0x20;
        archive
    };
    let cases: Vec<(&str, Vec<u8>, &str)> = vec![
        ("nothing", vec![], "it is empty"),
        ("noise", b"this is a text, not an archive ".repeat(100), "not a tar archive"),
        ("short noise", b"hello".to_vec(), "unexpected end of data"),
        ("a cut archive", good[..good.len() / 2].to_vec(), "unexpected end of data"),
        (
            "a cut gzip",
            {
                let packed = gzip(&good);
                packed[..packed.len() / 2].to_vec()
            },
            "unexpected end of data",
        ),
        (
            "damaged gzip",
            {
                let mut packed = gzip(&good);
                packed[30..60].fill(0xaa);
                packed
            },
            "the archive",
        ),
        ("an empty archive", vec![0; 1024], "neither a docker archive"),
        ("a text in a tar", tarball(&[("readme".into(), b"x".to_vec())]), "neither a docker archive"),
        ("a manifest of nothing", tarball(&[("manifest.json".into(), b"[]".to_vec())]), "no images found"),
        ("a broken manifest", tarball(&[("manifest.json".into(), b"{".to_vec())]), "manifest.json"),
        (
            "a missing config",
            tarball(&[("manifest.json".into(), br#"[{"Config":"c"}]"#.to_vec())]),
            "`c` is not in the archive",
        ),
        ("a changed layer", flip(&good, &[7; 5000]), "diff ID mismatch"),
        ("a path outside", Layer::new().file("../../evil", "x").end(), "outside"),
        ("a bad name", docker_archive(&["shop/UPPER"], &layers), "lower case"),
        (
            "another machine's image",
            {
                let (manifest, _) = oci_blobs(&layers, gzip);
                let index = json!({"manifests": [
                {"digest": Digest::compute(&manifest), "size": manifest.len(), "platform": {"os": "linux", "architecture": "vax"}},
                {"digest": Digest::compute(b"x"), "size": 1, "platform": {"os": "plan9", "architecture": "mips"}}]});
                tarball(&[("index.json".into(), index.to_string().into_bytes())])
            },
            "available: linux/vax, plan9/mips",
        ),
    ];
    for (what, archive, why) in cases {
        let fixture = Fixture::new();
        let error = fixture.load(archive).unwrap_err().to_string();
        assert!(error.contains(why), "{what}: {error}");
        assert!(!error.contains('\n'), "{what}: {error}");
        fixture.assert_empty(what);
    }
}

#[test]
fn a_blob_with_a_digest_mismatch_is_rejected() {
    let layers = [Layer::new().file("a", "1").end()];
    let (manifest, blobs) = oci_blobs(&layers, gzip);
    for victim in blobs.keys().chain([&Digest::compute(&manifest)]) {
        let archive = oci_archive("x", &layers, gzip);
        let name = format!("blobs/sha256/{}", victim.hex());
        let at = archive.windows(name.len()).position(|window| window == name.as_bytes()).unwrap() + 512;
        let mut archive = archive;
        archive[at] ^= 1;
        let fixture = Fixture::new();
        let error = fixture.load(archive).unwrap_err().to_string();
        assert!(error.contains(victim.as_str()) && error.contains("digest mismatch"), "{error}");
        fixture.assert_empty(&name);
    }
}

#[test]
fn a_layer_cut_off_inside_a_valid_blob_is_rejected() {
    let layer = Layer::new().mode("a", &[7; 50_000], 0o644).end();
    let cut = |bytes: &[u8]| gzip(bytes)[..40].to_vec();
    for (what, compress) in
        [("gzip", cut as fn(&[u8]) -> Vec<u8>), ("zstd", |b| zstd::encode_all(b, 1).unwrap()[..20].to_vec())]
    {
        let fixture = Fixture::new();
        let error =
            fixture.load(oci_archive("x", std::slice::from_ref(&layer), compress)).unwrap_err().to_string();
        assert!(error.contains("unexpected end of data") || error.contains("incomplete"), "{what}: {error}");
        fixture.assert_empty(what);
    }
}

#[test]
fn a_full_disk_is_distinguished_from_a_bad_image_and_leaves_nothing() {
    if !is_root("a_full_disk_is_distinguished_from_a_bad_image_and_leaves_nothing") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_path_buf();
    // The small file system is in this thread's mount namespace, and disappears when the thread exits.
    let filled = std::thread::spawn(move || {
        use nix::mount::{MsFlags, mount};
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
        mount(Some("tmpfs"), &path, Some("tmpfs"), MsFlags::empty(), Some("size=3m")).unwrap();
        let store = Store::open(path.join("store")).unwrap();
        let layer = |megabytes: usize| [Layer::new().mode("a", &vec![7; megabytes << 20], 0o644).end()];
        // The first archive does not fit as it is, and the second does not fit when unpacked.
        for archive in [docker_archive(&["x"], &layer(4)), oci_archive("x", &layer(4), gzip)] {
            let error = store.load(Cursor::new(archive)).unwrap_err();
            assert!(
                matches!(error, Error::Io { .. }) && error.to_string().contains("No space left"),
                "{error}"
            );
            for part in ["tmp", "blobs/sha256", "layers"] {
                assert_eq!(fs::read_dir(path.join("store").join(part)).unwrap().count(), 0, "{part}");
            }
        }
        store.load(Cursor::new(docker_archive(&["x"], &layer(1)))).unwrap();
    });
    filled.join().unwrap();
}

#[test]
fn damage_anywhere_neither_panics_nor_leaves_anything() {
    use proptest::prelude::*;
    let layer = Layer::new()
        .pax("SCHILY.xattr.user.a", b"b")
        .dir("d")
        .file("d/f", "text")
        .symlink("s", "d")
        .hard_link("h", "s/f")
        .file("d/.wh.w", "")
        .file("s/g", "more")
        .end();
    let layer_length = layer.len();
    // The unpacker sees damage inside a layer only if the digests are computed from the damaged layer.
    let strategy = proptest::collection::vec((0..layer_length, any::<u8>(), any::<bool>()), 1..6);
    proptest!(ProptestConfig { failure_persistence: None, cases: 150, ..ProptestConfig::default() }, |(damage in strategy)| {
        let mut layer = layer.clone();
        for (at, byte, fix) in damage {
            layer[at] = byte;
            let start = at / 512 * 512;
            if fix && layer[start..].len() >= 512 {
                let sum: u32 = (0..512).map(|i| if (148..156).contains(&i) { 32 } else { u32::from(layer[start + i]) }).sum();
                layer[start + 148..start + 156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
            }
        }
        let fixture = Fixture::new();
        match fixture.load(docker_archive(&["x"], &[layer])) {
            Ok(_) => fixture.assert_tidy("damaged"),
            Err(_) => fixture.assert_empty("damaged"),
        }
    });
}

// ---- names, leases, removal ----

#[test]
fn images_are_found_by_name_id_and_digest_and_removed_with_their_last_name() {
    let fixture = Fixture::new();
    let one = fixture.image(&["x:1", "x:2"], "1");
    let two = fixture.image(&["y"], "2");
    for name in [
        "x:1",
        "docker.io/library/x:2",
        one.digest.as_str(),
        one.id.as_str(),
        one.id.short_hex(),
        one.digest.short_hex(),
    ] {
        assert_eq!(fixture.store.resolve(name).unwrap().digest, one.digest, "{name}");
    }
    assert_eq!(fixture.store.resolve(&format!("x@{}", one.digest)).unwrap().digest, one.digest);
    assert!(matches!(fixture.store.resolve(&format!("z@{}", one.digest)), Err(Error::NotFound(_))));
    assert!(matches!(fixture.store.resolve("x:3"), Err(Error::NotFound(_))));
    assert!(matches!(fixture.store.resolve("X:3"), Err(Error::Reference(_))));
    assert_eq!(fixture.store.list().unwrap().len(), 2);

    fixture.store.remove("x:1", false).unwrap();
    assert_eq!(fixture.store.resolve("x:2").unwrap().references.len(), 1);
    fixture.store.remove("x:2", false).unwrap();
    assert!(matches!(fixture.store.resolve(one.digest.as_str()), Err(Error::NotFound(_))));
    assert!(matches!(fixture.store.remove("x:2", false), Err(Error::NotFound(_))));
    fixture.store.remove(two.digest.as_str(), false).unwrap();
    fixture.assert_empty("all removed");
}

#[test]
fn a_failed_cleanup_stays_due_and_names_its_cause_once() {
    let fixture = Fixture::new();
    let obstacle = fixture.store.directory().join("blobs/sha256/not-a-file");
    fs::create_dir_all(&obstacle).unwrap();
    let error = anyhow::Error::new(fixture.store.sweep_unreferenced().unwrap_err());
    assert_eq!(format!("{error:#}").matches("os error").count(), 1, "{error:#}");
    assert!(fixture.store.is_sweep_deferred());

    fs::remove_dir(obstacle).unwrap();
    fixture.store.sweep_unreferenced().unwrap();
    assert!(!fixture.store.is_sweep_deferred());
}

#[test]
fn a_name_moves_to_the_newest_image_and_prune_takes_the_rest() {
    let fixture = Fixture::new();
    let old = fixture.image(&["x"], "1");
    let new = fixture.image(&["x"], "2");
    assert_eq!(fixture.store.resolve("x").unwrap().digest, new.digest);
    assert!(fixture.store.resolve(old.digest.as_str()).unwrap().references.is_empty());
    assert_eq!(fixture.store.prune(false).unwrap().sweep_result.layers, 1);
    assert_eq!(fixture.store.list().unwrap().len(), 1);
    fixture.store.acquire_lease("task", &new).unwrap();
    assert_eq!(fixture.store.prune(true).unwrap().sweep_result.layers, 0, "it is used");
    fixture.store.release("task").unwrap();
    assert_eq!(fixture.store.prune(true).unwrap().sweep_result.layers, 1);
    fixture.assert_empty("pruned");
}

#[test]
fn a_lease_keeps_an_image_until_it_is_released() {
    let fixture = Fixture::new();
    let image = fixture.image(&["x"], "1");
    fixture.store.acquire_lease("task-1", &image).unwrap();
    match fixture.store.remove("x", false) {
        Err(Error::InUse { holders, .. }) => assert_eq!(holders, "task-1"),
        other => panic!("{other:?}"),
    }
    fixture.store.remove("x", true).unwrap();
    assert!(matches!(fixture.store.resolve("x"), Err(Error::NotFound(_))));
    assert!(fixture.store.layer_dirs(&image).unwrap()[0].join("a").exists(), "a container still runs on it");

    // The lease is on disk, so another process sees it.
    let again = Store::open(fixture.directory.path().join("store")).unwrap();
    assert_eq!(again.leases().unwrap().len(), 1);
    again.release("task-1").unwrap();
    again.release("task-1").unwrap();
    fixture.assert_empty("released");
    assert!(matches!(fixture.store.acquire_lease("task-2", &image), Err(Error::NotFound(_))));
    assert!(fixture.store.acquire_lease("../evil", &image).is_err());
}

#[test]
fn leftovers_of_a_crash_are_cleared_at_the_next_start() {
    let fixture = Fixture::new();
    let tmp = fixture.directory.path().join("store/tmp/half/fs/deep");
    fs::create_dir_all(&tmp).unwrap();
    fs::write(tmp.join("f"), "x").unwrap();
    Store::open(fixture.directory.path().join("store")).unwrap();
    fixture.assert_empty("reopened");
}

#[test]
fn a_corrupt_index_is_reported_with_the_fix() {
    let fixture = Fixture::new();
    fs::write(fixture.directory.path().join("store/index.json"), "{").unwrap();
    let error = Store::open(fixture.directory.path().join("store")).err().unwrap().to_string();
    assert!(error.contains("index.json") && error.contains("remove the image directory"), "{error}");
}

#[test]
fn images_may_be_loaded_and_removed_concurrently() {
    let fixture = Fixture::new();
    let archives: Vec<Vec<u8>> = (0..4)
        .map(|i| docker_archive(&[&format!("x:{i}")], &[Layer::new().file("shared", "").end()]))
        .collect();
    std::thread::scope(|scope| {
        for (i, archive) in archives.iter().enumerate() {
            let store = fixture.store.clone();
            scope.spawn(move || {
                for _ in 0..5 {
                    store.load(Cursor::new(archive.clone())).unwrap();
                    assert!(
                        store.layer_dirs(&store.resolve(&format!("x:{i}")).unwrap()).unwrap()[0]
                            .join("shared")
                            .exists()
                    );
                    store.remove(&format!("x:{i}"), false).unwrap();
                }
            });
        }
    });
    fixture.store.prune(false).unwrap();
    fixture.assert_empty("all removed");
}

// ---- pulling ----

#[test]
fn an_image_is_pulled_once_and_pinned() {
    let registry = Registry::start();
    let fixture = Fixture::new();
    let (digest, blobs) = registry.offer("shop/web", "1", &two_layers());
    let seen = Mutex::new(Vec::new());
    let reference = registry.reference("shop/web:1");
    let image =
        pull_with(&fixture, &reference, &RegistrySettings::default(), |step| seen.lock().unwrap().push(step))
            .unwrap();
    assert_eq!((&image.digest, &image.references[..]), (&digest, &[reference.clone()][..]));
    assert_eq!(image.repo_digests, [reference.with_digest_only(digest.clone())]);
    assert!(fixture.store.layer_dirs(&image).unwrap()[1].join("big").exists());

    let seen = seen.into_inner().unwrap();
    assert!(
        matches!(&seen[0], PullProgress::Resolved { digest: d, layers } if *d == digest && layers.len() == 2)
    );
    for blob in &blobs {
        let whole = |step: &PullProgress| matches!(step, PullProgress::Downloading { layer, done, total } if layer == blob && done == total);
        assert!(seen.iter().any(whole) && seen.contains(&PullProgress::Ready(blob.clone())));
    }

    pull(&fixture, &reference).unwrap();
    pull(&fixture, &reference.pinned_to(digest.clone())).unwrap();
    assert_eq!(registry.requests("/blobs/").len(), 3, "two layers and a configuration, once");
    let pinned = format!("{}@{digest}", reference.name());
    assert_eq!(fixture.store.resolve(&pinned).unwrap().digest, digest);
    fixture.assert_tidy("pulled");
}

#[test]
fn an_image_pulled_for_a_service_is_also_found_by_name() {
    let registry = Registry::start();
    let fixture = Fixture::new();
    let layers = |text: &str| [Layer::new().file("a", text).end()];
    let name = registry.reference("x:1");
    let run = |text: &str| {
        let (digest, _) = registry.offer("x", "1", &layers(text));
        // Pulled as a service pulls it, with a digest.
        pull(&fixture, &name.pinned_to(digest.clone())).unwrap().digest
    };
    let named = |fixture: &Fixture| -> Vec<String> {
        let images = fixture.store.list().unwrap();
        images.iter().flat_map(|image| &image.references).map(ToString::to_string).collect()
    };
    let old = run("old");
    let new = run("new");
    assert_eq!(fixture.store.resolve(&name.to_string()).unwrap().digest, new);
    assert_eq!(fixture.store.resolve(&name.pinned_to(old.clone()).to_string()).unwrap().digest, old);
    assert_eq!(named(&fixture), [name.to_string()], "and by no other, and once");
    assert!(fixture.store.find_stored_image(&name.to_string()).unwrap().by_service);
    let mut archive = Vec::new();
    fixture.store.save(&[name.to_string()], &mut archive).unwrap();
    assert_eq!(Fixture::new().load(archive).unwrap()[0].references, std::slice::from_ref(&name));

    // A name that a user has given on this node takes precedence, and an image for a service does not take the
    // name away.
    let mine = fixture.store.resolve(old.as_str()).unwrap();
    fixture.store.tag(&mine, &name).unwrap();
    run("newest");
    assert_eq!(fixture.store.resolve(&name.to_string()).unwrap().digest, old);
    assert!(!fixture.store.find_stored_image(&name.to_string()).unwrap().by_service);
    assert_eq!(named(&fixture).iter().filter(|rendered| **rendered == name.to_string()).count(), 1);
    fixture.store.remove(&name.to_string(), false).unwrap();
    assert_ne!(fixture.store.resolve(&name.to_string()).map(|image| image.digest).ok(), Some(old));
}

#[test]
fn the_image_for_this_platform_is_chosen() {
    let registry = Registry::start();
    let fixture = Fixture::new();
    let (digest, _) = registry.offer("x", "one", &[Layer::new().file("a", "").end()]);
    let entry = |digest: &Digest, os: &str, arch: &str| json!({"mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": digest, "size": 1, "platform": {"os": os, "architecture": arch}});
    let put = |tag: &str, entries: &[serde_json::Value]| {
        let index = json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": entries});
        let bytes = index.to_string().into_bytes();
        let top = Digest::compute(&bytes);
        let kind = "application/vnd.oci.image.index.v1+json".to_owned();
        registry.state.lock().unwrap().content.insert(format!("/v2/x/manifests/{tag}"), (kind, bytes));
        top
    };
    let other = Digest::compute(b"other");
    let top = put(
        "1",
        &[
            entry(&other, "linux", "vax"),
            entry(&digest, "linux", this_architecture()),
            entry(&other, "unknown", "unknown"),
        ],
    );
    put("2", &[entry(&other, "linux", "vax"), entry(&other, "windows", "amd64")]);

    let image = pull(&fixture, &registry.reference("x:1")).unwrap();
    assert_eq!(image.digest, digest);
    assert_eq!(image.repo_digests[0].digest(), Some(&top), "pinned to what other machines can use, too");
    assert_eq!(
        fixture.store.resolve(&registry.reference("x").with_digest_only(top).to_string()).unwrap(),
        image
    );
    let error = pull(&fixture, &registry.reference("x:2")).unwrap_err().to_string();
    assert!(error.contains("available: linux/vax, windows/amd64"), "{error}");
}

#[test]
fn an_interrupted_blob_is_resumed_where_it_broke_off() {
    let registry = Registry::start();
    let fixture = Fixture::new();
    let (_, blobs) = registry.offer("x", "1", &two_layers());
    let path = format!("/v2/x/blobs/{}", blobs[0]);
    registry.inject_faults(&path, &[Fault::Cut(100_000)]);
    pull(&fixture, &registry.reference("x:1")).unwrap();
    let requests = registry.requests(&path);
    assert_eq!(requests.len(), 2, "{requests:?}");
    assert!(requests[1].ends_with("bytes=100000-"), "{requests:?}");
}

#[test]
fn the_responses_of_a_registry_are_checked() {
    let registry = Registry::start();
    let (digest, blobs) = registry.offer("x", "1", &two_layers());
    let inject_faults = |path: &str, change: &dyn Fn(&mut Vec<u8>)| {
        let mut state = registry.state.lock().unwrap();
        let (_, bytes) = state.content.get_mut(path).unwrap();
        let before = bytes.clone();
        change(bytes);
        before
    };
    let blob = format!("/v2/x/blobs/{}", blobs[1]);
    let manifest = format!("/v2/x/manifests/{digest}");
    let by_digest = registry.reference("x").with_digest_only(digest.clone());
    let by_tag = registry.reference("x:1");
    type Case<'a> = (&'a str, &'a str, &'a Reference, &'a dyn Fn(&mut Vec<u8>), &'a str);
    let cases: [Case; 4] = [
        ("a changed layer", &blob, &by_tag, &|bytes| bytes[20] ^= 1, "digest mismatch"),
        ("a longer layer", &blob, &by_tag, &|bytes| bytes.push(0), "larger than its declared size"),
        ("a shorter layer", &blob, &by_tag, &|bytes| bytes.truncate(50), "size mismatch"),
        ("another manifest", &manifest, &by_digest, &|bytes| bytes.push(b' '), "igest"),
    ];
    for (what, path, reference, change, why) in cases {
        let fixture = Fixture::new();
        let before = inject_faults(path, change);
        let error = pull(&fixture, reference).unwrap_err().to_string();
        assert!(error.contains(why), "{what}: {error}");
        fixture.assert_empty(what);
        inject_faults(path, &|bytes| bytes.clone_from(&before));
    }
    pull(&Fixture::new(), &by_tag).unwrap();
}

#[test]
fn an_unknown_image_and_a_dead_registry_are_distinguished() {
    let registry = Registry::start();
    let fixture = Fixture::new();
    let error = pull(&fixture, &registry.reference("nothing:1")).unwrap_err().to_string();
    assert!(error.contains("manifest unknown") && error.contains("nothing:1"), "{error}");
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let error = pull(&fixture, &format!("127.0.0.1:{port}/x").parse().unwrap()).unwrap_err().to_string();
    assert!(error.contains("refused") && error.contains(&port.to_string()), "{error}");
    fixture.assert_empty("nothing pulled");
}

#[test]
fn credentials_come_from_dockers_configuration() {
    let registry = Registry::start();
    let fixture = Fixture::new();
    registry.offer("x", "1", &[Layer::new().file("a", "").end()]);
    registry.require_auth(Auth::Basic("Basic dTpw".into()));
    let error = pull(&fixture, &registry.reference("x:1")).unwrap_err().to_string();
    assert!(error.contains("credentials"), "{error}");

    let file = tempfile::NamedTempFile::new().unwrap();
    let auths = json!({"auths": {registry.address.to_string(): {"auth": "dTpw"}}});
    fs::write(file.path(), auths.to_string()).unwrap();
    let registries =
        RegistrySettings { docker_config_file: Some(file.path().into()), ..RegistrySettings::default() };
    pull_with(&fixture, &registry.reference("x:1"), &registries, |_| {}).unwrap();
}

#[test]
fn a_mirror_is_tried_first_and_may_be_down() {
    let registry = Registry::start();
    let fixture = Fixture::new();
    registry.offer("library/x", "1", &[Layer::new().file("a", "").end()]);
    let dead = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let mirrors = [("docker.io".to_owned(), vec![dead, registry.address.to_string()])].into();
    let registries = RegistrySettings { mirrors, ..RegistrySettings::default() };
    let image = pull_with(&fixture, &"x:1".parse().unwrap(), &registries, |_| {}).unwrap();
    assert_eq!(image.references[0].familiar_string(), "x:1", "the mirror does not show in the name");
}

#[test]
fn two_pulls_of_one_name_fetch_it_once() {
    let registry = Registry::start();
    let fixture = Fixture::new();
    registry.offer("x", "1", &two_layers());
    let reference = registry.reference("x:1");
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| pull(&fixture, &reference).unwrap());
        }
    });
    assert_eq!(registry.requests("/blobs/").len(), 3);
}

// ---- the built-in image ----

#[test]
fn the_builtin_image_is_always_the_same() {
    let one = Fixture::new();
    let two = Fixture::new();
    let image = one.store.resolve("rswarm/demo").unwrap();
    assert_eq!(image, two.store.resolve("rswarm/demo").unwrap(), "the same build, the same digest");
    assert!(image.references.iter().all(is_builtin));
    assert_eq!(one.store.resolve("rswarm/demo:1").unwrap().digest, image.digest);

    let version = |tag: &str| {
        let image = one.store.resolve(&format!("rswarm/demo:{tag}")).unwrap();
        let config = one.store.config(&image).unwrap();
        assert_eq!(config.entrypoint, ["/rswarm", "demo"]);
        (image.digest, config.env.into_iter().find(|env| env.starts_with("VERSION=")).unwrap())
    };
    assert_eq!(version("latest").1, "VERSION=1");
    assert_eq!((version("2").1, version("3").1), ("VERSION=2".into(), "VERSION=3".into()));
    assert_ne!(version("2").0, version("3").0);

    let root = &one.store.layer_dirs(&image).unwrap()[0];
    let program = root.join("rswarm");
    assert_eq!(fs::metadata(&program).unwrap().mode() & 0o7777, 0o755);
    assert!(fs::metadata(&program).unwrap().len() < 5 << 20, "each node has a copy");
    let version = std::process::Command::new(&program).arg("--version").output().unwrap();
    assert_eq!(String::from_utf8_lossy(&version.stdout), concat!("rswarm ", env!("CARGO_PKG_VERSION"), "\n"));
    assert_eq!(fs::metadata(root.join("tmp")).unwrap().mode() & 0o7777, 0o1777);
    assert!(fs::read_to_string(root.join("etc/passwd")).unwrap().starts_with("root:x:0:0:"));
    assert!(fs::read_to_string(root.join("etc/nsswitch.conf")).unwrap().contains("hosts: files dns"));
    assert_eq!(one.count("layers"), 1, "all versions share one layer");
    one.assert_tidy("builtin");
}

#[test]
fn the_builtin_image_is_created_once_by_pull_too_and_again_after_removal() {
    let fixture = Fixture::new();
    let image = pull(&fixture, &"rswarm/demo:2".parse().unwrap()).unwrap();
    let layer = fixture.store.layer_dirs(&image).unwrap().remove(0);
    let inode = fs::metadata(&layer).unwrap().ino();
    fixture.store.resolve("rswarm/demo:3").unwrap();
    Store::open(fixture.directory.path().join("store")).unwrap().resolve("rswarm/demo").unwrap();
    assert_eq!(fs::metadata(&layer).unwrap().ino(), inode, "not made anew");
    fixture.store.remove("rswarm/demo:2", false).unwrap();
    assert_eq!(fixture.store.resolve("rswarm/demo:2").unwrap().digest, image.digest);
    let error = fixture.store.resolve("rswarm/demo:99").unwrap_err().to_string();
    assert!(error.contains("latest, 1, 2, 3"), "{error}");
}
