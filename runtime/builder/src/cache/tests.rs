use super::*;

fn add<'a>(cache: &'a Cache, name: &str, used_ms: u64) -> Lease<'a> {
    let _active = cache.begin_build().unwrap();
    let directory = cache.temp_directory().unwrap();
    let lease = cache.insert(&directory, name, &Key::default()).unwrap();
    lease.add_keys(&[Key::of(&name)]);
    lease.update(|record| (record.used_ms, record.bytes) = (used_ms, 100));
    lease
}

fn names(cache: &Cache) -> Vec<String> {
    let mut names: Vec<String> = cache.list().records.into_iter().map(|record| record.description).collect();
    names.sort();
    names
}

#[test]
fn the_budget_removes_the_oldest_record_that_is_not_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let cache = Cache::open(directory.path(), Some(250)).unwrap();
    let _leased = add(&cache, "leased", 1);
    let old = add(&cache, "old", 2).directory();
    add(&cache, "new", 3);
    cache.enforce_budget();
    assert_eq!(names(&cache), ["leased", "new"]);
    assert!(!old.exists());
}

#[test]
fn a_restart_keeps_all_records_and_a_reboot_only_the_synced_ones() {
    let directory = tempfile::tempdir().unwrap();
    let cache = Cache::open(directory.path(), None).unwrap();
    add(&cache, "synced", 1).update(|record| record.is_synced = true);
    add(&cache, "unsynced", 2);
    cache.save();
    assert_eq!(names(&Cache::open(directory.path(), None).unwrap()), ["synced", "unsynced"]);

    let index = directory.path().join("index.json");
    fs::write(&index, fs::read_to_string(&index).unwrap().replace(r#""boot_id":""#, r#""boot_id":"x"#))
        .unwrap();
    assert_eq!(names(&Cache::open(directory.path(), None).unwrap()), ["synced"]);
}

#[test]
fn context_files_are_not_pruned_while_their_build_runs() {
    let directory = tempfile::tempdir().unwrap();
    let cache = Cache::open(directory.path(), None).unwrap();
    let active = cache.begin_build().unwrap();
    let path = cache.temp_path();
    let hash = [1; 32];
    fs::write(&path.0, "text").unwrap();
    cache.insert_file(&path, &File::open(&path.0).unwrap(), &hash).unwrap();
    cache.prune(&Default::default());
    assert!(cache.retain_file(&hash, 4));
    drop(active);
    cache.prune(&Default::default());
    assert!(!cache.retain_file(&hash, 4));
}
