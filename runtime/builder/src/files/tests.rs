use std::fs;
use std::os::unix::fs::symlink;

use super::*;

/// A tree from lines such as `dir/`, `file` and `link -> target`.
fn tree(lines: &[&str]) -> (tempfile::TempDir, DiskTree) {
    let root = tempfile::tempdir().unwrap();
    for line in lines {
        match line.split_once(" -> ") {
            Some((link, target)) => symlink(target, root.path().join(link)).unwrap(),
            None if line.ends_with('/') => fs::create_dir_all(root.path().join(line)).unwrap(),
            None => fs::write(root.path().join(line), line).unwrap(),
        }
    }
    let tree = DiskTree::open(root.path()).unwrap();
    (root, tree)
}

fn file() -> Entry {
    Entry::new(Kind::File { data: Data::Inline(String::new()), size: 0, inode: None }, 0o644)
}

fn paths(changes: &Changes) -> String {
    changes.entries().map(|(path, _)| path.to_str().unwrap()).collect::<Vec<_>>().join(" ")
}

#[test]
fn symlinks_in_a_destination_resolve_inside_the_image() {
    let (_root, lower) = tree(&["usr/bin/", "bin -> usr/bin", "up -> ../../..", "absolute -> /etc"]);
    for (path, expected) in
        [("bin/x", "usr usr/bin usr/bin/x"), ("up/x", "x"), ("absolute/x", "etc etc/x"), ("/../x", "x")]
    {
        let mut changes = Changes::new(&lower, Attributes::default());
        changes.add(Path::new(path), file()).unwrap();
        assert_eq!(paths(&changes), expected);
    }
}

#[test]
fn a_destination_that_cannot_take_the_file_is_an_error() {
    let (_root, lower) = tree(&["directory/", "file", "loop -> loop"]);
    for (path, expected) in
        [("directory", "cannot replace"), ("file/x", "not a directory"), ("loop/x", "too many levels")]
    {
        let error = Changes::new(&lower, Attributes::default()).add(Path::new(path), file()).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn a_double_star_crosses_directories_only_with_parents() {
    let (_root, source) = tree(&["a/b/", "x.txt", "a/y.txt", "a/b/z.txt", "a/b/z.md"]);
    for (is_recursive, expected) in [(false, &["a/y.txt"][..]), (true, &["a/b/z.txt", "a/y.txt", "x.txt"])] {
        let found = select::expand(&source, "**/*.txt", is_recursive).unwrap();
        assert_eq!(found, expected.iter().map(PathBuf::from).collect());
    }
}

#[test]
fn the_content_key_ignores_only_timestamps() {
    let key = |path: &str, entry: Entry| content_key(&mut [(Path::new(path), &entry)].into_iter()).unwrap();
    let original = key("a", file());
    assert_eq!(original, key("a", Entry { modified: Some(Timespec { tv_sec: 1, tv_nsec: 0 }), ..file() }));
    assert_ne!(original, key("b", file()));
    assert_ne!(original, key("a", Entry { mode: 0o755, ..file() }));
    assert_ne!(original, key("a", Entry { owner: (0, 1), ..file() }));
    assert_ne!(original, key("a", Entry { xattrs: vec![("user.a".into(), Vec::new())], ..file() }));
}

#[test]
fn an_archive_cannot_leave_the_image_in_any_compression() {
    let mut tar = tar::Builder::new(Vec::new());
    for (path, kind) in [
        ("../../up", tar::EntryType::Regular),
        ("link", tar::EntryType::Symlink),
        ("link/x", tar::EntryType::Regular),
    ] {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_entry_type(kind);
        header.set_link_name("/outside").unwrap();
        header.set_size(0);
        header.set_cksum();
        tar.append(&header, std::io::empty()).unwrap();
    }
    let tar = &tar.into_inner().unwrap()[..];
    let root = tempfile::tempdir().unwrap();
    let cache = Cache::open(root.path(), None).unwrap();
    let path = root.path().join("archive");
    let _active = cache.begin_build().unwrap();
    let archives: [Box<dyn Read>; 5] = [
        Box::new(tar),
        Box::new(flate2::read::GzEncoder::new(tar, flate2::Compression::fast())),
        Box::new(bzip2::read::BzEncoder::new(tar, bzip2::Compression::fast())),
        Box::new(liblzma::read::XzEncoder::new(tar, 0)),
        Box::new(zstd::stream::read::Encoder::new(tar, 1).unwrap()),
    ];
    for mut bytes in archives {
        std::io::copy(&mut bytes, &mut File::create(&path).unwrap()).unwrap();
        let mut changes = Changes::default();
        let data = Data::Disk(path.clone());
        archive::extract(&cache, &data, &mut changes, Path::new("to"), &Default::default(), &|| Ok(()))
            .unwrap();
        assert_eq!(paths(&changes), "outside outside/x to to/link to/up");
    }
}
