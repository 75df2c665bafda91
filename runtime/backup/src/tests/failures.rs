//! Storage that fails, loses files or corrupts them.

use super::*;
use crate::Error;

/// Runs `action` with each fault at each of its storage operations, and then `check` with whether it succeeded.
fn fail_everywhere(
    files: &Files,
    action: impl Fn(Repository) -> Result<()>,
    check: impl Fn(&Memory, &Repository, bool),
) {
    for fault in [Fault::Crash, Fault::LostResponse, Fault::Full] {
        for operation in 1.. {
            println!("{fault:?} at operation {operation}");
            let storage = Memory::with_files(files.clone());
            storage.state().fault = Some((operation, fault));
            let result = Repository::open_or_init(storage.clone(), "").and_then(&action);
            storage.remove_all("locks");
            let (recovered, repository) = open(storage.files(""));
            check(&recovered, &repository, result.is_ok());
            if storage.state().operations < operation {
                result.unwrap();
                break;
            }
        }
    }
}

fn pack_bytes(storage: &Memory) -> usize {
    storage.files("data").values().map(Bytes::len).sum()
}

#[test]
fn an_interrupted_creation_is_completed() {
    fail_everywhere(
        &Files::new(),
        |_| Ok(()),
        |_, repository, _| drop(backup(repository, &numbered([])).unwrap()),
    );
}

#[test]
fn a_failed_backup_damages_nothing_and_is_cleaned_up() {
    let (storage, repository) = open(Files::new());
    let old = numbered(0..4);
    let new = numbered(2..32);
    let old_id = backup(&repository, &old).unwrap().id;
    let check = |recovered: &Memory, repository: &Repository, has_succeeded: bool| {
        repository.prune(&[]).unwrap();
        assert_restores(repository, &old_id, &old);
        match repository.snapshots().unwrap().iter().find(|snapshot| snapshot.id != old_id) {
            Some(snapshot) => assert_restores(repository, &snapshot.id, &new),
            None => assert!(!has_succeeded && pack_bytes(recovered) == pack_bytes(&storage)),
        }
    };
    fail_everywhere(&storage.files(""), |repository| backup(&repository, &new).map(drop), check);
}

#[test]
fn a_failed_prune_damages_nothing_and_is_completed() {
    let (storage, repository) = open(Files::new());
    let old = numbered(0..16);
    let new = numbered([1, 2, 50]);
    let forget = [backup(&repository, &old).unwrap().id];
    let new_id = backup(&repository, &new).unwrap().id;
    let check = |recovered: &Memory, repository: &Repository, has_succeeded: bool| {
        assert_restores(repository, &new_id, &new);
        if repository.snapshots().unwrap().len() == 2 {
            assert!(!has_succeeded);
            assert_restores(repository, &forget[0], &old);
        }
        repository.prune(&forget).unwrap();
        assert_restores(repository, &new_id, &new);
        assert!(pack_bytes(recovered) < 125_000);
    };
    fail_everywhere(&storage.files(""), |repository| repository.prune(&forget).map(drop), check);
}

#[test]
fn a_backup_reuses_what_an_interrupted_one_uploaded() {
    let (_, repository) = open(Files::new());
    let tree = numbered(0..200);
    drop(start(&repository, &tree).unwrap());
    let snapshot = backup(&repository, &tree).unwrap();
    assert!(snapshot.added_bytes < snapshot.total_bytes / 2);
    assert_restores(&repository, &snapshot.id, &tree);
}

#[test]
fn a_backup_replaces_missing_and_truncated_files() {
    let (storage, repository) = open(Files::new());
    let tree = numbered(0..3);
    let id = backup(&repository, &tree).unwrap().id;
    for (path, bytes) in storage.files("data").into_iter().chain(storage.files("index")) {
        for is_missing in [true, false] {
            let (damaged, repository) = open(storage.files(""));
            if is_missing { damaged.remove(&path) } else { damaged.write(&path, bytes.slice(1..)) }.unwrap();
            assert!(restore(&repository, &id).is_err() && repository.prune(&[]).is_err());
            backup(&repository, &tree).unwrap();
            assert_restores(&repository, &id, &tree);
        }
    }
}

#[test]
fn corruption_fails_a_restore_and_corrupt_metadata_prevents_pruning() {
    let (storage, repository) = open(Files::new());
    let id = backup(&repository, &numbered(0..3)).unwrap().id;
    let needed = ["data", "index", "snapshots"].map(|directory| storage.files(directory));
    let forget = [backup(&repository, &numbered([9])).unwrap().id];
    for (path, bytes) in needed.into_iter().flatten() {
        let (damaged, repository) = open(storage.files(""));
        let mut corrupt = bytes.to_vec();
        corrupt[20] ^= 1;
        damaged.write(&path, corrupt.into()).unwrap();
        assert!(matches!(restore(&repository, &id), Err(Error::Damaged(_))), "{path}");
        let before = damaged.files("");
        let is_metadata = bytes.len() < 40_000;
        assert!(
            !is_metadata || (repository.prune(&forget).is_err() && damaged.files("") == before),
            "{path}"
        );
    }
}

#[test]
fn a_backup_after_a_repair_uploads_only_the_corrupt_blobs() {
    let (storage, repository) = open(Files::new());
    let tree = numbered(0..3);
    let id = backup(&repository, &tree).unwrap().id;
    for (path, bytes) in storage.files("data") {
        let (damaged, repository) = open(storage.files(""));
        let mut corrupt = bytes.to_vec();
        corrupt[20] ^= 1;
        damaged.write(&path, corrupt.into()).unwrap();
        assert_eq!((repository.repair().unwrap(), repository.repair().unwrap()), (1, 0));
        assert!(backup(&repository, &tree).unwrap().added_bytes < 50_000);
        repository.prune(&[]).unwrap();
        assert_restores(&repository, &id, &tree);
    }
}
