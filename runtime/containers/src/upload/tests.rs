use super::*;
use proptest::prelude::*;
use rswarm_control::model::{OnConflict, Upload};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

struct Volume {
    directory: tempfile::TempDir,
    store: Arc<Store>,
    target: MergeTarget,
}

impl Volume {
    fn new() -> Self {
        let directory =
            tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory");
        let store = Arc::new(Store::open(directory.path().join("store")).expect("a store"));
        let target = MergeTarget {
            data: directory.path().join("data"),
            records_dir: directory.path().join("records"),
            is_restored: false,
        };
        fs::create_dir(&target.data).expect("a directory");
        Self { directory, store, target }
    }

    /// Stores a tree such as `a=1 sub/b=2`, and returns its digest.
    fn upload(&self, files: &str, mode: u32) -> String {
        let metadata = self.directory.path().metadata().expect("it exists");
        let owner = (metadata.uid(), metadata.gid());
        let mut manifest = Manifest::default();
        let mut receiver = self.store.receive().expect("a receiver");
        let directory = Entry { content: Content::Directory, mode: 0o755, owner };
        manifest.entries.insert(String::new(), directory.clone());
        for (path, text) in files.split_whitespace().filter_map(|file| file.split_once('=')) {
            manifest
                .entries
                .extend(path.match_indices('/').map(|(end, _)| (path[..end].to_owned(), directory.clone())));
            let content = hash(text.as_bytes()).expect("it is in memory");
            manifest.entries.insert(path.to_owned(), Entry { content, mode, owner });
            receiver.add(&digest(text.as_bytes()), text.as_bytes(), true).expect("it matches");
        }
        manifest.untracked = manifest
            .entries
            .keys()
            .filter(|it| it.starts_with("ignored") && !it.contains('/'))
            .cloned()
            .collect();
        receiver.commit().expect("it is stored");
        self.store.add_manifest(&manifest.encode()).expect("it is valid")
    }

    fn spec(&self, files: &str, mode: u32) -> Upload {
        Upload { digest: self.upload(files, mode), ..Upload::default() }
    }

    /// Merges a tree, and returns the conflicts.
    fn deploy(&self, files: &str, policy: OnConflict) -> String {
        self.target
            .merge(&self.store, &Upload { on_conflict: policy, ..self.spec(files, 0o644) }, || Ok(()))
            .expect("no error")
            .to_string()
    }

    /// Changes files as a container would: `path=text` writes one, and `path` removes it.
    fn write(&self, changes: &str) {
        for change in changes.split_whitespace() {
            let (name, text) =
                change.split_once('=').map_or((change, None), |(name, text)| (name, Some(text)));
            let path = self.target.data.join(name);
            let _ = merge::remove(&path);
            if let Some(text) = text {
                let _ = path.parent().map(fs::create_dir_all);
                let _ = fs::write(path, text);
            }
        }
    }

    fn files(&self) -> String {
        fn list(root: &Path, directory: &Path, found: &mut BTreeSet<String>) {
            for path in
                fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path())
            {
                if path.symlink_metadata().expect("it exists").is_dir() {
                    list(root, &path, found)
                } else {
                    let text = fs::read_to_string(&path).unwrap_or_else(|_| "link".into());
                    found.insert(format!(
                        "{}={text}",
                        path.strip_prefix(root).expect("it is inside").display()
                    ));
                }
            }
        }
        let mut found = BTreeSet::new();
        list(&self.target.data, &self.target.data, &mut found);
        Vec::from_iter(found).join(" ")
    }
}

#[test]
fn changes_of_the_project_apply_where_the_container_has_made_none() {
    for (first, container, second, conflicts, kept, replaced) in [
        ("a=1 b=1 c=1", "b=2 new=2", "a=3 b=1 d/e=3", "", "a=3 b=2 d/e=3 new=2", None),
        ("a=1 b=1", "a=2", "a=2 b=3", "", "a=2 b=3", None),
        ("a=1 b=1", "a=2", "a=3 b=3", "a", "a=2 b=3", Some("a=3 b=3")),
        ("a=1 b=1", "a=2", "b=1", "a", "a=2 b=1", Some("b=1")),
        ("a=1 b=1", "a", "a=3 b=1", "a", "b=1", Some("a=3 b=1")),
        ("b=1", "a=2", "a=3 b=1", "a", "a=2 b=1", Some("a=3 b=1")),
        ("b=1 d/a=1", "d/cache=2", "b=1", "", "b=1 d/cache=2", None),
        ("d/a=1", "d", "d/a=1 d/b=3", "", "d/b=3", None),
        ("d/a=1", "d=2", "d/a=1 d/b=3", "d", "d=2", Some("d/b=3")),
        ("d=1", "", "d/a=3", "", "d/a=3", None),
        ("d/a=1", "", "d=3", "", "d=3", None),
        ("d/a=1", "d/a=2", "d=3", "d", "d/a=2", Some("d=3")),
        ("a=1 d/b=1", "c=2", "a= d/.gitkeep=", "", "a=1 c=2 d/.gitkeep= d/b=1", None),
        ("a=1 d/.gitkeep= d/photo=1", "", "a=3 d/.gitkeep=", "", "a=3 d/.gitkeep= d/photo=1", None),
        (
            "a=1 ignored.db=1 ignored/x=1 ignored2/x=1",
            "",
            "a=3 ignored2/y=3",
            "",
            "a=3 ignored.db=1 ignored/x=1 ignored2/y=3",
            None,
        ),
        (
            "PG_VERSION=1 a=1 b=1",
            "a=2 c=2",
            "PG_VERSION=1 a=1 b=3",
            "the whole database in ./",
            "PG_VERSION=1 a=2 b=1 c=2",
            Some("PG_VERSION=1 a=1 b=3"),
        ),
        ("a=1 d/b=1 d/ibdata1=1", "d/c=2", "a=3 d/b=1 d/ibdata1=1", "", "a=3 d/b=1 d/c=2 d/ibdata1=1", None),
        (
            "a=1 d/b=1 d/ibdata1=1",
            "d/c=2",
            "a=3 d/b=3 d/ibdata1=1",
            "the whole database in ./d",
            "a=3 d/b=1 d/c=2 d/ibdata1=1",
            Some("a=3 d/b=3 d/ibdata1=1"),
        ),
        ("a=1 db=1", "db-wal=2", "a=1 db=3", "db", "a=1 db-wal=2 db=1", Some("a=1 db=3")),
        ("a=1 db=1", "db-wal=2", "a=1", "db", "a=1 db-wal=2 db=1", Some("a=1")),
        ("db=1", "db=2", "db=1 db-wal=3", "db", "db=2", Some("db-wal=3 db=1")),
        ("db=1 db-wal=1", "", "db=3", "", "db=3", None),
        ("file=", "file=2", "file=", "", "file=2", None),
    ] {
        for policy in [OnConflict::Reject, OnConflict::Keep, OnConflict::Replace] {
            let volume = Volume::new();
            let case = format!("{first}, {container}, {second}, {policy:?}");
            volume.deploy(first, OnConflict::Reject);
            volume.write(container);
            let before = volume.files();
            assert_eq!(volume.deploy(second, policy).split(',').next(), Some(conflicts), "{case}");
            let expected = match (policy, replaced) {
                (OnConflict::Reject, Some(_)) => &before,
                (OnConflict::Replace, Some(replaced)) => replaced,
                _ => kept,
            };
            assert_eq!(volume.files(), expected, "{case}");
        }
    }
}

#[test]
fn a_mode_follows_the_project_until_the_container_sets_one() {
    let volume = Volume::new();
    let deploy = |files: &str, mode| {
        let conflicts = volume.target.merge(&volume.store, &volume.spec(files, mode), || Ok(()));
        assert_eq!(conflicts.expect("no error").count, 0);
        volume.target.data.join("a").metadata().expect("a file").mode() & 0o777
    };
    assert_eq!([deploy("a=1", 0o755), deploy("a=1", 0o600)], [0o755, 0o600]);
    fs::set_permissions(volume.target.data.join("a"), fs::Permissions::from_mode(0o640)).expect("a mode");
    assert_eq!(deploy("a=2", 0o755), 0o640);
}

#[test]
fn a_restored_volume_keeps_its_files_and_takes_later_changes() {
    let mut volume = Volume::new();
    volume.target.is_restored = true;
    volume.write("db=2 code=1");
    assert_eq!(volume.deploy("db=1 code=1 gone=1", OnConflict::Reject), "");
    assert_eq!(volume.deploy("db=1 code=3 gone=1", OnConflict::Reject), "");
    assert_eq!(volume.files(), "code=3 db=2");
}

#[test]
fn a_rollback_resolves_conflicts_as_the_deployment_that_it_undoes() {
    let volume = Volume::new();
    let good = volume.spec("conf=good", 0o644);
    let bad = Upload { sequence: 1, on_conflict: OnConflict::Replace, ..volume.spec("conf=bad", 0o644) };
    let mut snapshots = 0;
    for upload in [&good, &bad, &good] {
        volume.write(if volume.target.has_base() { "conf=rewritten" } else { "" });
        let snapshot = || {
            snapshots += 1;
            Ok(())
        };
        volume.target.merge(&volume.store, upload, snapshot).expect("no error");
    }
    assert_eq!((volume.files(), snapshots), ("conf=good".to_owned(), 2));
}

#[test]
fn a_rollback_keeps_a_file_that_was_copied_back_from_the_container() {
    let volume = Volume::new();
    volume.deploy("a=1", OnConflict::Reject);
    volume.write("db=2");
    for files in ["a=1 b=3 db=2", "a=1"] {
        assert_eq!(volume.deploy(files, OnConflict::Reject), "");
    }
    assert_eq!(volume.files(), "a=1 db=2");
}

#[test]
fn a_link_of_the_container_is_not_followed() {
    for policy in [OnConflict::Keep, OnConflict::Replace] {
        let volume = Volume::new();
        let outside = volume.directory.path().join("outside");
        fs::create_dir(&outside).and_then(|()| fs::write(outside.join("a"), "1")).expect("a file");
        volume.deploy("d/a=1", OnConflict::Reject);
        volume.write("d");
        symlink(&outside, volume.target.data.join("d")).expect("a link");
        assert_eq!(volume.deploy("d/b=2", policy), "d");
        assert!(outside.join("a").exists() && !outside.join("b").exists());
    }
}

#[test]
fn an_interrupted_merge_can_be_completed_or_undone() {
    let old = "a=1 b=1 c=1 d/e=1";
    let new = "a=2 b=2 d=2 f=2";
    for next in [old, new] {
        let volume = Volume::new();
        volume.deploy(old, OnConflict::Reject);
        let journal = volume.store.manifest_bytes(&volume.upload(new, 0o644)).expect("it is stored");
        fs::write(volume.target.records_dir.join("journal"), journal).expect("a file");
        volume.write("c d a=2");
        assert_eq!(
            (volume.deploy(next, OnConflict::Reject), volume.files()),
            (String::new(), next.to_owned())
        );
    }
}

#[test]
fn garbage_collection_keeps_retained_and_recent_uploads() {
    let volume = Volume::new();
    let [kept, unused] = ["a=1 b=2", "a=1 b=3"].map(|files| volume.upload(files, 0o644));
    let tree = volume.store.ensure_tree(&unused).expect("a tree");
    let retained = BTreeSet::from([kept.clone()]);
    volume.store.collect(&retained, &BTreeSet::new(), Duration::from_secs(60)).expect("no error");
    assert_eq!(fs::read_to_string(tree.join("b")).expect("a file"), "3");
    volume.store.collect(&retained, &BTreeSet::new(), Duration::ZERO).expect("no error");
    assert!(volume.store.missing_blobs(&kept).expect("a manifest").is_empty());
    assert!(
        !tree.exists()
            && volume.store.manifest(&unused).is_err()
            && volume.store.blob(&digest(b"3")).is_err()
    );
}

#[test]
fn invalid_manifests_and_blobs_are_rejected() {
    let entry = |content| Entry { content, mode: 0o755, owner: (0, 0) };
    for path in ["..", "/etc", "link/passwd", "a//b", "absent/a"] {
        let link = ("link".to_owned(), entry(Content::Link { target: "/etc".into() }));
        let directories = ["", "a", path].map(|path| (path.to_owned(), entry(Content::Directory)));
        let manifest =
            Manifest { entries: directories.into_iter().chain([link]).collect(), ..Manifest::default() };
        assert!(Manifest::decode(&manifest.encode()).is_err(), "{path}");
    }
    let volume = Volume::new();
    for digest in [digest(b"other"), "../name".to_owned()] {
        assert!(volume.store.receive().expect("a receiver").add(&digest, b"text", true).is_err());
    }
}

/// Trees of a few paths that can be files or directories.
fn trees() -> impl Strategy<Value = String> {
    let path = prop::sample::select(&["a", "a/a", "a/b", "a/b/a", "b", "b/a"][..]);
    prop::collection::btree_map(path, 1..3_u8, 1..4).prop_map(|files: BTreeMap<&str, u8>| {
        let is_file = |path: &str| !files.keys().any(|other| other.starts_with(&format!("{path}/")));
        let files: BTreeSet<_> =
            files.iter().filter(|(it, _)| is_file(it)).map(|(it, text)| format!("{it}={text}")).collect();
        Vec::from_iter(files).join(" ")
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn a_merge_never_loses_a_file_of_the_container(first in trees(), written in trees(), second in trees()) {
        let untouched = Volume::new();
        let volume = Volume::new();
        untouched.deploy(&first, OnConflict::Reject);
        prop_assert_eq!((untouched.deploy(&second, OnConflict::Reject), untouched.files()), (String::new(), second.clone()));

        volume.deploy(&first, OnConflict::Reject);
        volume.write(&written.replace(['1', '2'], "own"));
        let own = |files: String| files.split(' ').filter(|file| file.ends_with("own")).collect::<Vec<_>>().join(" ");
        let before = own(volume.files());
        volume.deploy(&second, OnConflict::Keep);
        prop_assert_eq!(own(volume.files()), before);
        volume.deploy(&first, OnConflict::Replace);
    }
}

#[test]
fn a_restored_backup_takes_the_changes_of_the_project_and_keeps_those_of_the_container() {
    for policy in [OnConflict::Reject, OnConflict::Replace] {
        let original = Volume::new();
        let mut restored = Volume::new();
        original.deploy("db=1 seed=1", policy);
        restored.target.is_restored = true;
        restored.write("db=mine seed=1");
        original.target.export_base(&restored.target.data).expect("no error");
        restored.target.import_base().expect("no error");
        assert_eq!(restored.deploy("db=2 new=2 seed=2", policy), "db");
        assert_eq!(restored.files(), "db=mine new=2 seed=2");
        assert_eq!(restored.deploy("db=2 new=2 seed=3", policy), "");
        assert_eq!(restored.files(), "db=mine new=2 seed=3");
    }
}
