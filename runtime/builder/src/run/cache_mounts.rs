//! `RUN --mount=type=cache`: directories that outlive a build.

use std::any::Any;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};

use anyhow::Result;
use rswarm_containers::executor::ContainerRequest;
use rswarm_dockerfile::{Mount, Permissions, Run, Sharing, Source};
use rswarm_system::tree_usage::measure_tree;
use rswarm_system::wall_clock::now_ms;

use super::mounts::{MOUNT_SOURCE_NAME, bind, copy_source, source_key};
use crate::cache::{Key, Lease};
use crate::step::StepRun;

pub struct CacheMount<'a> {
    record: Lease<'a>,
    _guard: Box<dyn Any>,
}

/// One cache, which a step may mount several times.
struct CacheMountSpec<'s> {
    id: &'s str,
    from: &'s Source,
    source: &'s str,
    sharing: Sharing,
    permissions: Permissions,
    /// Each target, and whether it is read-only.
    targets: Vec<(&'s str, bool)>,
}

/// Locks a step's caches and mounts them. All steps lock in the order of the keys, so they cannot deadlock.
pub fn acquire<'a>(
    step: &StepRun<'_, 'a>,
    run: &Run,
    request: &mut ContainerRequest,
) -> Result<Vec<CacheMount<'a>>> {
    let mut caches = BTreeMap::new();
    for mount in &run.mounts {
        let Mount::Cache { target, id, from, source, sharing, readonly, permissions } = mount else {
            continue;
        };
        let key = Key::of(&("cache mount", id, permissions, source_key(step.build, from, source)?));
        let spec = CacheMountSpec {
            id,
            from,
            source,
            sharing: *sharing,
            permissions: *permissions,
            targets: Vec::new(),
        };
        caches.entry(key).or_insert(spec).targets.push((target, *readonly));
    }
    let mut mounts = Vec::new();
    for (key, spec) in caches {
        let (key, guard) = lock(step, key, &spec)?;
        let record = find_or_create(step, key, &spec)?;
        record.update(|record| (record.is_mount, record.is_synced, record.ran_ms) = (true, false, now_ms()));
        let source = record.directory().join(MOUNT_SOURCE_NAME);
        request
            .mounts
            .extend(spec.targets.iter().map(|(target, readonly)| bind(source.clone(), target, *readonly)));
        mounts.push(CacheMount { record, _guard: guard });
    }
    if !mounts.is_empty() {
        step.build.cache.save();
    }
    Ok(mounts)
}

/// Locks a cache mount according to its sharing mode. Returns the guard and the key of the locked instance, which
/// differs from `key` if a private cache is busy.
fn lock(step: &StepRun, mut key: Key, spec: &CacheMountSpec) -> Result<(Key, Box<dyn Any>)> {
    let session = step.build.session;
    let report = || step.progress.report_waiting(&format!("waiting for the cache mount {}", spec.id));
    loop {
        let lock = step.build.cache.lock_for(&key);
        if spec.sharing == Sharing::Shared {
            if lock.try_read().is_err() {
                report();
            }
            return Ok((key, Box::new(session.wait(lock.read_owned())?)));
        }
        match lock.clone().try_write_owned() {
            Ok(guard) => return Ok((key, Box::new(guard))),
            Err(_) if spec.sharing == Sharing::Private => key = Key::of(&("next instance", key)),
            Err(_) => {
                report();
                return Ok((key, Box::new(session.wait(lock.write_owned())?)));
            }
        }
    }
}

fn find_or_create<'a>(step: &StepRun<'_, 'a>, key: Key, spec: &CacheMountSpec) -> Result<Lease<'a>> {
    let build = step.build;
    let _creating = build.session.wait(build.cache.lock_for(&Key::of(&("create", &key))).write_owned())?;
    if let Some(record) = build.cache.find(&key) {
        return Ok(record);
    }
    let directory = if *spec.from == Source::Scratch {
        let directory = build.cache.temp_directory()?;
        let path = directory.0.join(MOUNT_SOURCE_NAME);
        let Permissions { uid, gid, mode } = spec.permissions;
        fs::create_dir(&path)?;
        chown(&path, Some(uid), Some(gid))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(mode))?;
        directory
    } else {
        copy_source(build, spec.from, spec.source)?
    };
    let record = build.cache.insert(&directory, &format!("cache mount {:.200}", spec.id), &key)?;
    record.add_keys(&[key]);
    Ok(record)
}

impl Drop for CacheMount<'_> {
    fn drop(&mut self) {
        if let Ok(usage) = measure_tree(&self.record.directory()) {
            self.record.update(|record| (record.bytes, record.used_ms) = (usage.bytes, now_ms()));
        }
    }
}
