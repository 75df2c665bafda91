use super::*;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

/// Creates files that contain their own paths, and links written as `PATH>TARGET`.
fn create(paths: &str) -> (TempDir, BuildContext) {
    let temp = tempfile::tempdir().unwrap();
    for item in paths.split(' ') {
        let (name, target) = item.split_once('>').unwrap_or((item, ""));
        let path = temp.path().join("context").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        if target.is_empty() { fs::write(path, name) } else { symlink(target, path) }.unwrap();
    }
    let context = BuildContext::new(Directory::new(&temp.path().join("context"), None).unwrap());
    (temp, context)
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(String::from).collect()
}

fn listed(context: &BuildContext, patterns: &str) -> String {
    Vec::from_iter(context.list(&words(patterns)).unwrap().entries.keys().map(|path| text(path))).join(" ")
}

#[test]
fn only_reachable_files_are_listed() {
    let (_temp, context) = create("a.go b.md d/c.go d/e/f.go d/e/g.md [id]/x");
    for (patterns, expected) in [
        ("a.go missing a.go/x", "a.go"),
        ("*.go d/e", "a.go d d/e d/e/f.go d/e/g.md"),
        ("*/c.go", "[id] d d/c.go"),
        ("d/**/*.go", "d d/c.go d/e d/e/f.go"),
        ("[id]/x", "[id] [id]/x d"),
        ("", ""),
    ] {
        assert_eq!(listed(&context, patterns), expected, "{patterns}");
    }
}

#[test]
fn links_resolve_inside_the_context() {
    let (_temp, context) = create("a/x a/y ../outside up>../outside b/abs>/a b/rel>../../a/y loop>loop");
    for (patterns, expected) in [
        ("b/abs/x", "a a/x b b/abs"),
        ("b/r*", "a a/y b b/rel"),
        ("b", "b b/abs b/rel"),
        ("up ../outside loop", "loop up"),
    ] {
        assert_eq!(listed(&context, patterns), expected, "{patterns}");
    }
}

#[test]
fn ignored_files_are_never_listed() {
    let (_temp, mut context) = create("a/b/c.py a/x d/x key link>key");
    for (rules, patterns, expected) in [
        ("a key", ". key link a/x", "d d/x link"),
        ("* !**/*.py", ".", "a a/b a/b/c.py"),
        ("a !a/b", "a", "a a/b a/b/c.py"),
        ("link", "link", ""),
    ] {
        context.ignore = IgnoreRules::new(&words(rules)).unwrap();
        assert_eq!(listed(&context, patterns), expected, "{rules}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn any_name_is_listed_but_special_files_are_not() {
    use std::os::unix::ffi::OsStrExt as _;
    let (temp, context) = create("a");
    let root = temp.path().join("context");
    fs::write(root.join(std::ffi::OsStr::from_bytes(b"b\xff")), "data").unwrap();
    nix::unistd::mkfifo(&root.join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let listing = context.list(&words("*")).unwrap();
    assert_eq!(listing.entries.len(), 2);
    assert_eq!(io::read_to_string(listing.open(b"b\xff").unwrap()).unwrap(), "data");
}

#[test]
fn only_listed_files_are_served_and_never_through_links() {
    let (temp, context) = create("d/a d/link>a unlisted ../other/a");
    let listing = context.list(&words("d")).unwrap();
    let is_served = |path: &str| listing.open(path.as_bytes()).is_ok();
    assert!(is_served("d/a") && !["d", "d/link", "unlisted", "../other/a"].into_iter().any(is_served));
    fs::remove_dir_all(temp.path().join("context/d")).unwrap();
    symlink("../other", temp.path().join("context/d")).unwrap();
    assert!(!is_served("d/a"));
}

#[test]
fn hashes_are_cached_unless_files_are_recent_or_changed() {
    let before = SystemTime::now();
    let (temp, mut context) = create("a b ../cache/old");
    let directory = temp.path().join("cache");
    let later = before + Duration::from_hours(1);
    fs::File::open(directory.join("old")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    let cache = HashCache::new(directory.clone(), Path::new("context"));
    context.hash_cache = Some(cache.clone());
    let uncached = || {
        let mut entries = scan::scan(&*context.tree, &context.ignore, &words(".")).unwrap();
        cache.fill(&mut entries);
        hash_missing(&*context.tree, &mut entries).unwrap()
    };
    for (pattern, now, expected) in [(".", before, 2), ("a", later, 1), ("b", later, 0)] {
        context.list_at(&words(pattern), now).unwrap();
        assert_eq!(uncached(), expected, "{pattern}");
    }
    assert!(!directory.join("old").exists());
    fs::write(temp.path().join("context/a"), "changed").unwrap();
    assert_eq!(uncached(), 1);

    fs::remove_dir_all(&directory).unwrap();
    fs::write(&directory, "not a directory").unwrap();
    assert_eq!(listed(&context, "."), "a b");
}

#[test]
fn standard_input_is_an_archive_or_a_dockerfile() {
    let mut tar = tar::Builder::new(Vec::new());
    for name in ["./d/e/a", "../b"] {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_size(name.len() as u64);
        header.set_cksum();
        tar.append(&header, name.as_bytes()).unwrap();
    }
    let tar = tar.into_inner().unwrap();
    let mut gzipped = Vec::new();
    for member in tar.chunks(1000) {
        flate2::read::GzEncoder::new(member, flate2::Compression::fast()).read_to_end(&mut gzipped).unwrap();
    }
    gzipped.extend([0; 100]);
    for bytes in [&tar, &gzipped] {
        let context = BuildContext::new(StdinContext::read(&bytes[..]).unwrap().archive);
        assert_eq!(listed(&context, "."), "b d d/e d/e/a");
        assert_eq!(io::read_to_string(context.tree.open(b"b").unwrap()).unwrap(), "../b");
    }
    assert!(StdinContext::read(&tar[..515]).is_err());
    assert_eq!(StdinContext::read(&b"FROM a"[..]).unwrap().dockerfile.unwrap(), b"FROM a");
}
