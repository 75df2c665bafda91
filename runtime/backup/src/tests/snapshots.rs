//! Backups, restores and prunes on storage that works.

use super::*;
use crate::encoding::Time;
use crate::lock::{LOCK_HOSTNAME, LockFile};
use crate::storage::FileKind;
use crate::{Error, PruneOutcome};
use std::thread;
use std::time::{Duration, Instant};

#[test]
fn every_file_type_is_restored_from_read_only_storage() {
    let (storage, repository) = open(Files::new());
    let mut tree = all_file_types();
    tree[1].0.xattrs.push((b"user.\xff".into(), vec![1]));
    let snapshot = backup(&repository, &tree).unwrap();
    assert_eq!((snapshot.time, &*snapshot.cluster, snapshot.generation), (description().time, "c1", 3));
    storage.state().fault = Some((0, Fault::Full));
    let repository = Repository::open(storage, "").unwrap().unwrap();
    assert!(repository.check_writable().unwrap_err().is_full());
    assert_restores(&repository, &snapshot.id[..8], &tree);
    assert!(matches!(restore(&repository, ""), Err(Error::SnapshotNotFound(_))));
    assert_eq!(repository.snapshots().unwrap(), [snapshot]);
}

#[test]
fn an_unchanged_tree_adds_nothing() {
    let (_, repository) = open(Files::new());
    backup(&repository, &all_file_types()).unwrap();
    assert_eq!(backup(&repository, &all_file_types()).unwrap().added_bytes, 0);
}

#[test]
fn overwriting_a_megabyte_in_each_hundred_sends_at_most_five_percent() {
    let (_, repository) = open(Files::new());
    let mut tree = numbered([]);
    tree.push(file("database", noise(0, 100_000_000)));
    backup(&repository, &tree).unwrap();
    tree[1].1[33_333_333..][..1_000_000].copy_from_slice(&noise(1, 1_000_000));
    let added = backup(&repository, &tree).unwrap().added_bytes;
    assert!((1_000_000..5_000_000).contains(&added), "{added}");
}

#[test]
fn a_sparse_terabyte_costs_almost_nothing() {
    let (_, repository) = open(Files::new());
    let mut writer = start(&repository, &numbered([])).unwrap();
    writer.add(Entry { size: 1 << 40, ..entry("disk", REGULAR) }).unwrap();
    writer.write(1 << 39, b"middle").unwrap();
    let snapshot = writer.finish().unwrap();
    assert!(snapshot.added_bytes < 100_000);
    let mut items = Vec::new();
    let mut sink = |item| {
        items.push(item);
        Ok(())
    };
    repository.restore(&snapshot.id, &mut sink).unwrap();
    assert_eq!(items[2..], [Item::Data { offset: 1 << 39, bytes: "middle".into() }]);
}

#[test]
fn many_small_files_are_restored_with_few_requests() {
    let (storage, repository) = open(Files::new());
    let mut tree = numbered([]);
    for number in 1000..3000 {
        tree.push((entry(number.to_string(), DIRECTORY), Vec::new()));
        tree.push(file(format!("{number}/file"), noise(number, 100)));
    }
    let snapshot = backup(&repository, &tree).unwrap();
    storage.state().operations = 0;
    assert_restores(&repository, &snapshot.id, &tree);
    assert!(storage.state().operations < 25);
}

#[test]
fn an_invalid_entry_fails_the_backup() {
    let (_, repository) = open(Files::new());
    for path in ["", "0000", "0001", "..", "/x", "x/y", "0001/x", "x\0"] {
        let mut writer = start(&repository, &numbered([1])).unwrap();
        assert!(writer.add(entry(path, REGULAR)).is_err() && writer.finish().is_err(), "{path}");
    }
}

#[test]
fn concurrent_creators_agree_on_one_key() {
    for _ in 0..5 {
        let storage = Memory::with_files(Files::new());
        let barrier = std::sync::Barrier::new(4);
        let create = || {
            barrier.wait();
            backup(&Repository::open_or_init(storage.clone(), "").unwrap(), &numbered([1])).unwrap();
        };
        thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(create))));
        assert_eq!(open(storage.files("")).1.snapshots().unwrap().len(), 4);
    }
}

#[test]
fn existing_data_is_never_initialized_again() {
    let (storage, repository) = open(Files::new());
    backup(&repository, &numbered([1])).unwrap();
    assert!(matches!(Repository::open_or_init(storage.clone(), "other"), Err(Error::WrongPassword)));
    for lost in ["keys", "config"] {
        storage.remove_all(lost);
        let before = storage.files("");
        assert!(matches!(Repository::open_or_init(storage.clone(), ""), Err(Error::Damaged(_))));
        assert!(storage.files("") == before);
    }
}

#[test]
fn small_files_do_not_accumulate() {
    let (storage, repository) = open(Files::new());
    let mut tree = numbered([]);
    let mut forget = Vec::new();
    for number in 100..160 {
        tree.push(file(number.to_string(), noise(number, 100)));
        let snapshot = backup(&repository, &tree).unwrap();
        repository.prune(&forget).unwrap();
        assert_restores(&repository, &snapshot.id, &tree);
        forget = vec![snapshot.id];
    }
    assert!(storage.files("data").len() < 20 && storage.files("index").len() < 20);
}

#[test]
fn a_restore_survives_a_concurrent_repack() {
    let (_, repository) = open(Files::new());
    let mut forget = Some(backup(&repository, &numbered(0..300)).unwrap().id);
    let snapshot = backup(&repository, &numbered((0..300).step_by(3))).unwrap();
    let mut sink = |_| {
        if let Some(id) = forget.take() {
            assert!(matches!(repository.prune(&[id])?, PruneOutcome::Done { freed_bytes: 7_000_000.. }));
        }
        Ok(())
    };
    repository.restore(&snapshot.id, &mut sink).unwrap();
}

#[test]
fn locks_apply_until_they_are_stale() {
    for (hostname, exclusive, age_seconds, can_back_up, can_prune) in [
        (LOCK_HOSTNAME, false, 10, true, false),
        (LOCK_HOSTNAME, true, 10, false, false),
        (LOCK_HOSTNAME, true, 120, true, true),
        (LOCK_HOSTNAME, true, -3600, true, true),
        ("laptop", true, 600, false, false),
        ("laptop", true, 3600, true, true),
    ] {
        let (_, repository) = open(Files::new());
        let time = Time::from_unix((Time::now().to_unix().0 - age_seconds, 0));
        let lock = LockFile { time, exclusive, hostname: hostname.into(), pid: 1 };
        repository.store.save(FileKind::Lock, &lock).unwrap();
        let outcome = (
            backup(&repository, &numbered([])).is_ok(),
            repository.prune(&[]).unwrap() != PruneOutcome::Skipped,
        );
        assert_eq!(outcome, (can_back_up, can_prune), "{hostname} {exclusive} {age_seconds}");
    }
}

#[test]
fn a_backup_refreshes_its_lock_and_stops_without_it() {
    let (storage, repository) = open(Files::new());
    let deadline = Instant::now() + Duration::from_secs(30);
    let pause = || {
        assert!(Instant::now() < deadline);
        thread::sleep(Duration::from_millis(10));
    };
    let [mut writing, finishing] = [1, 2].map(|seed| start(&repository, &numbered([seed])).unwrap());
    let first = storage.files("locks");
    while first.keys().any(|path| storage.read(path).is_ok()) {
        pause();
    }
    assert_eq!(repository.prune(&[]).unwrap(), PruneOutcome::Skipped);
    storage.remove_all("locks");
    assert!(matches!(finishing.finish(), Err(Error::LockLost)));
    while writing.write(40_000, &[]).is_ok() {
        pause();
    }
    assert!(storage.files("snapshots").is_empty() && storage.files("locks").is_empty());
}
