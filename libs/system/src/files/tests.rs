use super::pack::pack_with;
use super::unpack::unpack_with;
use super::*;
use rustix::fs::OFlags;
use rustix::io::Errno;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

macro_rules! test_both_backends {
    ($($name:ident,)*) => {
        mod native {
            $(#[test] fn $name() { super::$name::<crate::files::Native>() })*
        }
        mod portable {
            $(#[test] fn $name() { super::$name::<crate::files::posix::Posix>() })*
        }
    };
}

test_both_backends! {
    copied_files_are_named_as_by_cp,
    the_content_of_a_directory_can_be_packed_without_its_name,
    a_copied_root_keeps_the_names_of_the_files_in_it,
    neither_symlinks_nor_paths_escape_the_root,
    a_corrupt_archive_fails_without_panicking,
    an_interrupted_copy_leaves_the_old_file,
    paths_resolve_as_in_a_chroot,
}

fn packed<B: Backend>(root: &Path, path: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    let name = Path::new(path).file_name().map_or(Path::new("."), Path::new);
    pack_with::<B>(&open_directory(root).unwrap().into(), Path::new(path), name, false, &mut bytes).unwrap();
    bytes
}

fn named(name: &str) -> Target {
    Target { name: Some(name.into()), ..Target::default() }
}

fn put<B: Backend>(root: &Path, path: &str, target: &Target, archive: &[u8]) -> io::Result<()> {
    unpack_with::<B>(&open_directory(root).unwrap().into(), Path::new(path), target, archive)
}

/// A directory `src` with a file, a link and a directory.
fn tree() -> tempfile::TempDir {
    let from = tempfile::tempdir().unwrap();
    fs::create_dir_all(from.path().join("src/deep")).unwrap();
    fs::write(from.path().join("src/file"), "one").unwrap();
    fs::set_permissions(from.path().join("src/file"), fs::Permissions::from_mode(0o640)).unwrap();
    fs::write(from.path().join("src/deep/file"), vec![7; 100_000]).unwrap();
    symlink("file", from.path().join("src/link")).unwrap();
    from
}

fn copied_files_are_named_as_by_cp<B: Backend>() {
    let from = tree();
    let file = packed::<B>(from.path(), "/src/file");
    let tree = packed::<B>(from.path(), "/src");
    let to = tempfile::tempdir().unwrap();
    let there = |path: &str| to.path().join(path);
    fs::create_dir(there("dir")).unwrap();
    put::<B>(to.path(), "/new", &named("file"), &file).unwrap();
    put::<B>(to.path(), "/dir", &named("file"), &file).unwrap();
    assert_eq!(fs::read_to_string(there("new")).unwrap(), "one");
    assert_eq!(fs::metadata(there("dir/file")).unwrap().permissions().mode() & 0o777, 0o640);
    put::<B>(to.path(), "/dir", &named("src"), &tree).unwrap();
    assert_eq!(fs::read(there("dir/src/deep/file")).unwrap().len(), 100_000);
    assert_eq!(fs::read_link(there("dir/src/link")).unwrap(), Path::new("file"));
    put::<B>(to.path(), "/renamed", &named("src"), &tree).unwrap();
    assert!(there("renamed/deep/file").exists());
    put::<B>(to.path(), "/dir", &Target { contents_only: true, ..named("src") }, &tree).unwrap();
    assert!(there("dir/deep/file").exists());
    put::<B>(to.path(), "/dir", &Target::default(), &file).unwrap();
    for (path, target, archive, message) in [
        ("/new", named("src"), &tree, "is not a directory"),
        ("/none/", named("file"), &file, "no such directory"),
        ("/none/file", named("file"), &file, "/none"),
        ("/none", Target::default(), &file, "not a directory"),
    ] {
        let error = put::<B>(to.path(), path, &target, archive).expect_err(path).to_string();
        assert!(error.contains(message), "{path}: {error}");
    }
}

fn the_content_of_a_directory_can_be_packed_without_its_name<B: Backend>() {
    let from = tree();
    let to = tempfile::tempdir().unwrap();
    let root = open_directory(from.path()).unwrap().into();
    let mut bytes = Vec::new();
    pack_with::<B>(&root, Path::new("/src"), Path::new("."), true, &mut bytes).unwrap();
    put::<B>(to.path(), "/", &Target::default(), &bytes).unwrap();
    assert_eq!(fs::read_to_string(to.path().join("file")).unwrap(), "one");
}

fn a_copied_root_keeps_the_names_of_the_files_in_it<B: Backend>() {
    let from = tree();
    let whole = packed::<B>(from.path(), "/");
    let root = |contents| Target { contents_only: contents, ..named(".") };
    for (path, contents) in [("/into", false), ("/contents", true), ("/new", false)] {
        let to = tempfile::tempdir().unwrap();
        let there = to.path().join(&path[1..]);
        if path != "/new" {
            fs::create_dir(&there).unwrap();
        }
        put::<B>(to.path(), path, &root(contents), &whole).unwrap();
        assert_eq!(fs::read(there.join("src/deep/file")).unwrap().len(), 100_000, "{path}");
        assert_eq!(fs::read_link(there.join("src/link")).unwrap(), Path::new("file"), "{path}");
    }
}

fn neither_symlinks_nor_paths_escape_the_root<B: Backend>() {
    let outside = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    fs::write(outside.path().join("secret"), "secret").unwrap();
    symlink(outside.path(), to.path().join("out")).unwrap();
    symlink("../../../../../../..", to.path().join("up")).unwrap();
    fs::create_dir(to.path().join("in")).unwrap();
    symlink(outside.path(), to.path().join("in/out")).unwrap();
    let archive = |name: &str| {
        let mut builder = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(4);
        header.set_mode(0o644);
        header.as_gnu_mut().unwrap().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header.set_cksum();
        builder.append(&header, &b"evil"[..]).unwrap();
        builder.into_inner().unwrap()
    };
    for name in ["../evil", "out/evil", "a/../../evil", "in/out/evil"] {
        assert!(put::<B>(to.path(), "/", &Target::default(), &archive(name)).is_err(), "{name}");
    }
    // An absolute name is taken relative to the target. A link fails if its target does not exist inside the
    // root.
    put::<B>(to.path(), "/", &Target::default(), &archive("/evil")).unwrap();
    assert!(to.path().join("evil").exists());
    assert!(put::<B>(to.path(), "/out/evil", &named("x"), &archive("x")).is_err());
    put::<B>(to.path(), "/up/climbed", &named("x"), &archive("x")).unwrap();
    assert!(to.path().join("climbed").exists());
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 1);
    let mut bytes = Vec::new();
    let root = open_directory(to.path()).unwrap().into();
    assert!(pack_with::<B>(&root, Path::new("/out/secret"), Path::new("secret"), true, &mut bytes).is_err());
    // A symlink at a file's destination is replaced, not followed.
    symlink(outside.path().join("secret"), to.path().join("in/x")).unwrap();
    put::<B>(to.path(), "/in", &named("x"), &archive("x")).unwrap();
    assert_eq!(fs::read_to_string(outside.path().join("secret")).unwrap(), "secret");
    assert_eq!(fs::read_to_string(to.path().join("in/x")).unwrap(), "evil");
}

fn a_corrupt_archive_fails_without_panicking<B: Backend>() {
    let from = tree();
    let whole = packed::<B>(from.path(), "/src");
    // An archive may end between two entries.
    for cut in [1, 100, 513, 1500] {
        let to = tempfile::tempdir().unwrap();
        assert!(put::<B>(to.path(), "/x", &named("src"), &whole[..cut]).is_err(), "{cut}");
    }
    for at in (0..2048).step_by(7) {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x55;
        let to = tempfile::tempdir().unwrap();
        let _ = put::<B>(to.path(), "/x", &named("src"), &damaged);
    }
}

fn an_interrupted_copy_leaves_the_old_file<B: Backend>() {
    let from = tree();
    let to = tempfile::tempdir().unwrap();
    fs::write(to.path().join("file"), "old").unwrap();
    let archive = packed::<B>(from.path(), "/src/deep/file");
    put::<B>(to.path(), "/file", &named("file"), &archive[..50_000]).unwrap_err();
    assert_eq!(fs::read_to_string(to.path().join("file")).unwrap(), "old");
    assert_eq!(fs::read_dir(to.path()).unwrap().count(), 1);
}

fn paths_resolve_as_in_a_chroot<B: Backend>() {
    let from = tree();
    for (name, target) in [("src/absolute", "/src/deep"), ("up", "../.."), ("loop", "loop")] {
        symlink(target, from.path().join(name)).unwrap();
    }
    let root = open_directory(from.path()).unwrap();
    for (path, flags, expected) in [
        ("/src/link", OFlags::empty(), Ok("src/file")),
        ("/src/link", OFlags::NOFOLLOW, Ok("src/link")),
        ("/src/absolute/", OFlags::NOFOLLOW, Ok("src/deep")),
        ("/src/absolute/../file", OFlags::NOFOLLOW, Ok("src/file")),
        ("/../up/src/.", OFlags::DIRECTORY, Ok("src")),
        ("/src/file/", OFlags::empty(), Err(Errno::NOTDIR)),
        ("/src/file", OFlags::DIRECTORY, Err(Errno::NOTDIR)),
        ("/loop", OFlags::empty(), Err(Errno::LOOP)),
    ] {
        // `openat2` asks for a retry if any process renames a file while it resolves `..`.
        let mut attempts = std::iter::repeat_with(|| B::find(&root, Path::new(path), flags)).take(100);
        let found = attempts.find(|found| !matches!(found, Err(Errno::AGAIN))).unwrap();
        let expected = expected.map(|path| from.path().join(path).symlink_metadata().unwrap().ino());
        assert_eq!(found.map(|file| B::stat(&file).unwrap().st_ino), expected, "{path}");
    }
}
