use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

/// Each path with its mode, its time, its contents or target, and the first path of its inode.
fn describe(root: &Path) -> BTreeMap<PathBuf, (u32, i64, Vec<u8>, PathBuf)> {
    let mut open = vec![root.to_owned()];
    let mut paths = Vec::new();
    while let Some(path) = open.pop() {
        if path.symlink_metadata().unwrap().is_dir() {
            open.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        paths.push(path);
    }
    paths.sort();
    let mut inodes = BTreeMap::new();
    let described = paths.into_iter().map(|path| {
        let metadata = path.symlink_metadata().unwrap();
        let name = path.strip_prefix(root).unwrap().to_owned();
        let contents = match fs::read_link(&path) {
            Ok(target) => target.into_os_string().into_encoded_bytes(),
            Err(_) => fs::read(&path).unwrap_or_default(),
        };
        let first = inodes.entry(metadata.ino()).or_insert(name.clone()).clone();
        (name, (metadata.mode(), metadata.mtime(), contents, first))
    });
    described.collect()
}

/// Runs a round, and returns the bytes of data that it has sent.
fn round(scanner: &mut Scanner, target: &Path) -> usize {
    let mut writer = Writer::open(target).unwrap();
    let mut sent = 0;
    let mut apply = |change: Change| {
        sent += if let Change::Data { bytes, .. } = &change { bytes.len() } else { 0 };
        writer.apply(change)
    };
    scanner.scan_round(false, &mut apply).unwrap();
    writer.finish_round().unwrap();
    sent
}

fn sample() -> tempfile::TempDir {
    let tree = tempfile::tempdir().unwrap();
    let path = |name: &str| tree.path().join(name);
    fs::create_dir_all(path("base/empty")).unwrap();
    fs::write(path("base/table"), vec![7; 3 * BLOCK_BYTES + 5]).unwrap();
    fs::set_permissions(path("base/table"), fs::Permissions::from_mode(0o4750)).unwrap();
    fs::hard_link(path("base/table"), path("same")).unwrap();
    symlink("/etc/passwd", path("link")).unwrap();
    File::create(path("sparse")).unwrap().write_all_at(b"end", 32 << 20).unwrap();
    fs::write(path(&"long".repeat(50)), "").unwrap();
    tree
}

#[test]
fn a_later_round_sends_only_the_blocks_that_have_changed() {
    let source = sample();
    let target = tempfile::tempdir().unwrap();
    let mut scanner = Scanner::open(source.path()).unwrap();
    assert_eq!(round(&mut scanner, target.path()), 3 * BLOCK_BYTES + 5 + 3);
    assert!(target.path().join("sparse").metadata().unwrap().blocks() < 1024, "holes stay holes");
    let table = File::options().write(true).open(source.path().join("same")).unwrap();
    table.write_all_at(b"row", BLOCK_BYTES as u64).unwrap();
    assert_eq!(round(&mut scanner, target.path()), BLOCK_BYTES);
    assert!(describe(source.path()) == describe(target.path()));
}

#[test]
fn a_clone_follows_its_source_with_or_without_reflinks() {
    let source = sample();
    let target = tempfile::tempdir().unwrap();
    let mut scanner = Scanner::open(source.path()).unwrap();
    scanner.clone_files_into(target.path()).unwrap();
    round(&mut scanner, target.path());
    fs::write(source.path().join("same"), "shorter").unwrap();
    round(&mut scanner, target.path());
    assert!(describe(source.path()) == describe(target.path()));
}

#[test]
fn writes_through_a_mapping_reach_the_target() {
    use std::os::fd::AsRawFd as _;
    let source = tempfile::tempdir().unwrap();
    let target = tempfile::tempdir().unwrap();
    let file =
        File::options().read(true).write(true).create_new(true).open(source.path().join("mapped")).unwrap();
    file.set_len(4096).unwrap();
    let access = nix::libc::PROT_READ | nix::libc::PROT_WRITE;
    let shared = nix::libc::MAP_SHARED;
    // SAFETY: a new mapping of one page of an open file.
    let page = unsafe { nix::libc::mmap(std::ptr::null_mut(), 4096, access, shared, file.as_raw_fd(), 0) };
    assert_ne!(page, nix::libc::MAP_FAILED);
    // SAFETY: the page is mapped and writable until the end of the test.
    let write = |value: u8| unsafe { page.cast::<u8>().write_volatile(value) };

    // Only the first write to a dirty page changes the ctime, which is old enough to be trusted in the first round.
    write(1);
    while file.metadata().unwrap().modified().unwrap().elapsed().unwrap_or_default().as_secs() < 4 {
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    let mut scanner = Scanner::open(source.path()).unwrap();
    let mut writer = Writer::open(target.path()).unwrap();
    scanner.scan_round(true, &mut |change| writer.apply(change)).unwrap();
    write(2);
    round(&mut scanner, target.path());
    assert_eq!(fs::read(target.path().join("mapped")).unwrap()[0], 2);
    // SAFETY: nothing refers to the page any more.
    unsafe { nix::libc::munmap(page, 4096) };
}

#[test]
fn a_target_that_has_the_files_receives_no_data() {
    let source = sample();
    let target = tempfile::tempdir().unwrap();
    round(&mut Scanner::open(source.path()).unwrap(), target.path());
    fs::write(target.path().join("extra"), "left").unwrap();
    let mut scanner = Scanner::open(source.path()).unwrap();
    Scanner::manifest(target.path()).unwrap().for_each(|(path, file)| scanner.mark_present(path, file));
    assert_eq!(round(&mut scanner, target.path()), 0);
    assert!(describe(source.path()) == describe(target.path()));
}

#[test]
fn an_archive_restores_the_tree_and_a_truncated_one_is_an_error() {
    let source = sample();
    let target = tempfile::tempdir().unwrap();
    let mut bytes = Vec::new();
    archive::pack(source.path(), &mut bytes).unwrap();
    archive::unpack(&bytes[..], target.path()).unwrap();
    assert!(describe(source.path()) == describe(target.path()));
    for length in [0, 512, 2000, bytes.len() - 1024] {
        assert!(archive::unpack(&bytes[..length], tempfile::tempdir().unwrap().path()).is_err(), "{length}");
    }
}

#[test]
fn no_change_escapes_the_tree() {
    let outside = tempfile::tempdir().unwrap();
    let target = tempfile::tempdir().unwrap();
    fs::write(outside.path().join("secret"), "kept").unwrap();
    symlink(outside.path(), target.path().join("exit")).unwrap();
    let before = describe(outside.path());
    let uid = rustix::process::getuid().as_raw();
    let gid = rustix::process::getgid().as_raw();
    let file = |path: &str| Entry { path: path.into(), mode: 0o100_644, uid, gid, ..Entry::default() };
    let absolute = outside.path().join("secret").display().to_string();
    for path in ["exit/secret", "exit/new/file", "../secret", "a/../../secret", &absolute] {
        let mut writer = Writer::open(target.path()).unwrap();
        assert!(writer.apply(Change::Entry(file(path))).is_err(), "{path}");
        let link = Entry { is_link: true, target: path.into(), ..file("stolen") };
        assert!(writer.apply(Change::Entry(link)).is_err(), "{path}");
        let _ = writer.apply(Change::Remove(path.into()));
    }
    assert!(describe(outside.path()) == before);
}

#[test]
fn a_file_that_is_open_for_writing_is_found() {
    let tree = sample();
    let _reader = File::open(tree.path().join("sparse")).unwrap();
    assert_eq!(find_file_open_for_writing(tree.path()).unwrap(), None);
    let _writer = File::options().write(true).open(tree.path().join("sparse")).unwrap();
    assert_eq!(
        find_file_open_for_writing(tree.path()).unwrap().map(|(path, _)| path),
        Some(tree.path().join("sparse"))
    );
}

/// Applies one of several mutations to one of a few paths. Many attempts fail, which is fine.
fn mutate(root: &Path, (kind, one, other, number): (u8, usize, usize, u64)) -> std::io::Result<()> {
    let [one, other] =
        [one, other].map(|index| root.join(["a", "b", "c", "a/x", "a/y", "b/x", "a/x/z"][index]));
    let is_inside = |path: &Path| !path.ancestors().any(Path::is_symlink);
    let open = || File::options().write(true).create(true).truncate(false).open(&one);
    match kind {
        0 => fs::remove_file(&one).or_else(|_| fs::remove_dir_all(&one)),
        _ if !is_inside(&one) || !is_inside(&other) => Ok(()),
        1 => fs::create_dir_all(&one),
        2 => fs::rename(&one, &other),
        3 => fs::hard_link(&one, &other),
        4 => symlink("nowhere", &one),
        5 => open()?.set_len(number),
        _ => open()?.write_all_at(&number.to_le_bytes(), number),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn each_round_makes_the_trees_equal(
        rounds in prop::collection::vec(prop::collection::vec((0..8u8, 0..7usize, 0..7usize, 0..800_000u64), 1..10), 1..5),
        restarts: bool,
    ) {
        let source = tempfile::tempdir().unwrap();
        let target = tempfile::tempdir().unwrap();
        let mut scanner = Scanner::open(source.path()).unwrap();
        for mutations in rounds {
            mutations.into_iter().for_each(|mutation| drop(mutate(source.path(), mutation)));
            if restarts {
                scanner = Scanner::open(source.path()).unwrap();
                Scanner::manifest(target.path()).unwrap().for_each(|(path, file)| scanner.mark_present(path, file));
            }
            round(&mut scanner, target.path());
            prop_assert!(describe(source.path()) == describe(target.path()));
        }
    }
}

#[test]
fn an_archive_keeps_attributes_with_any_bytes() {
    let [source, target] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let name = "user.a=b%3D";
    rustix::fs::setxattr(source.path(), name, b"x\ny", rustix::fs::XattrFlags::empty()).unwrap();
    let mut bytes = Vec::new();
    archive::pack(source.path(), &mut bytes).unwrap();
    archive::unpack(&bytes[..], target.path()).unwrap();
    let mut value = [0; 3];
    rustix::fs::getxattr(target.path(), name, &mut value).unwrap();
    assert_eq!(&value, b"x\ny");
}

#[test]
fn a_sparse_file_in_gnu_format_is_unpacked() {
    let [source, target] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let path = source.path().join("disk");
    let file = std::fs::File::create(&path).unwrap();
    file.set_len(50 << 16).unwrap();
    for number in 1..40_u8 {
        file.write_all_at(&[number], u64::from(number) << 16).unwrap();
    }
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_path_with_name(&path, "disk").unwrap();
    let bytes = builder.into_inner().unwrap();
    assert_eq!(bytes[156], b'S');
    archive::unpack(&bytes[..], target.path()).unwrap();
    assert!(std::fs::read(path).unwrap() == std::fs::read(target.path().join("disk")).unwrap());
}

fn gnu_tar(directory: &Path, arguments: &str, input: &[u8]) -> Vec<u8> {
    let archive = tempfile::tempfile().unwrap();
    archive.write_all_at(input, 0).unwrap();
    let mut command = std::process::Command::new("tar");
    let output = command.args(arguments.split(' ')).current_dir(directory).stdin(archive).output().unwrap();
    assert!(
        output.status.success() && output.stderr.is_empty(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}

/// Adds files with holes at either end, with many holes, and with nothing else.
fn sparse_sample() -> tempfile::TempDir {
    let tree = sample();
    File::create(tree.path().join("hole")).unwrap().set_len((4 << 20) + 1).unwrap();
    let path = tree.path().join("striped".repeat(20));
    let striped = File::create(&path).unwrap();
    striped.set_len((8 << 20) + 7).unwrap();
    for number in 0..60_u8 {
        striped.write_all_at(&[number + 1; 100], u64::from(number) * 100_000).unwrap();
    }
    rustix::fs::setxattr(&path, "user.note", b"kept", rustix::fs::XattrFlags::empty()).unwrap();
    tree
}

#[track_caller]
fn assert_same_and_sparse(source: &Path, target: &Path) {
    assert!(describe(source) == describe(target));
    assert!(measure_tree(target).unwrap().bytes < 10 << 20);
}

#[test]
fn an_archive_keeps_holes_for_gnu_tar_and_for_an_import() {
    let source = sparse_sample();
    let mut bytes = Vec::new();
    archive::pack(source.path(), &mut bytes).unwrap();
    assert!(bytes.len() < 2 << 20, "{} bytes", bytes.len());

    let [extracted, imported] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    gnu_tar(extracted.path(), "--xattrs -xpf -", &bytes);
    assert_same_and_sparse(source.path(), extracted.path());
    archive::unpack(&bytes[..], imported.path()).unwrap();
    assert_same_and_sparse(source.path(), imported.path());
}

#[test]
fn each_sparse_format_of_gnu_tar_is_unpacked() {
    let source = sparse_sample();
    for format in ["gnu", "pax --sparse-version=0.0", "pax --sparse-version=0.1", "pax --sparse-version=1.0"]
    {
        let bytes = gnu_tar(source.path(), &format!("--sparse --format={format} -cf - ."), &[]);
        assert!(bytes.len() < 2 << 20, "{format}");
        let target = tempfile::tempdir().unwrap();
        archive::unpack(&bytes[..], target.path()).expect(format);
        assert_same_and_sparse(source.path(), target.path());
    }
}

#[test]
fn the_acls_of_gnu_tar_are_unpacked() {
    // user::rwx, user:root:r--, user:54321:rw-, group::---, group:54322:r-x, mask::rwx, other::---
    let rules: [(u16, u16, u32); 7] =
        [(1, 7, !0), (2, 4, 0), (2, 6, 54321), (4, 0, !0), (8, 5, 54322), (16, 7, !0), (32, 0, !0)];
    let mut acl = 2_u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in rules {
        acl.extend([&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat());
    }
    let places = [
        ("base", "system.posix_acl_access"),
        ("base", "system.posix_acl_default"),
        ("base/table", "system.posix_acl_access"),
    ];
    let source = sample();
    for (path, name) in places {
        rustix::fs::setxattr(source.path().join(path), name, &acl, rustix::fs::XattrFlags::empty()).unwrap();
    }

    for options in ["--acls", "--xattrs", "--acls --xattrs"] {
        let bytes = gnu_tar(source.path(), &format!("{options} --sparse -cf - ."), &[]);
        let target = tempfile::tempdir().unwrap();
        archive::unpack(&bytes[..], target.path()).expect(options);
        assert!(describe(source.path()) == describe(target.path()), "{options}");
        for (path, name) in places {
            let mut value = vec![0; acl.len()];
            rustix::fs::getxattr(target.path().join(path), name, &mut value[..]).expect(options);
            assert_eq!(value, acl, "{options}: {name} of {path}");
        }
    }
}
