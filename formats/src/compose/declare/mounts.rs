//! Volumes, bind mounts and tmpfs mounts.

use super::container::text;
use super::cursor::Cursor;
use super::names::shown;
use super::objects::find;
use super::path_mounts::Relative;
use super::{Applied, Draft, Key, Noted, Only, Rejected, no_op, object};
use crate::short::{self, ShortMount};
use rswarm_control::model::{Labels, Mount, Propagation, VolumeScope, VolumeSpec};
use std::rc::Rc;

pub(super) const KEYS: &[Key<Draft>] = &[
    ("tmpfs", Applied(tmpfs), "with `size`, `mode`, `uid`, `gid` and `exec`"),
    (
        "volumes",
        Applied(volumes),
        "volumes and absolute paths of the nodes; relative paths are copied into the cluster",
    ),
    ("volumes_from", Rejected, "name the volumes themselves under `volumes`"),
];

/// A mount as written in the file.
#[derive(Default)]
pub(super) struct Entry {
    kind: String,
    source: String,
    target: String,
    read_only: bool,
    no_copy: bool,
    labels: Labels,
    propagation: Propagation,
    size_bytes: Option<u64>,
    mode: Option<u32>,
    scope: VolumeScope,
    creates: Option<bool>,
}

pub(super) const ENTRY: &[Key<Entry>] = &[
    ("bind", Applied(|from, into| object(from, &[BIND], into)), ""),
    ("consistency", Applied(no_op), "has no effect on Linux"),
    ("image", Noted, "only applies to `type: image`"),
    ("read_only", Applied(|from, into| into.read_only = from.flag()), ""),
    ("source", Applied(|from, into| into.source = text(from)), ""),
    ("target", Applied(|from, into| into.target = text(from)), ""),
    ("tmpfs", Applied(|from, into| object(from, &[TMPFS], into)), ""),
    ("type", Applied(|from, into| into.kind = text(from)), ""),
    ("volume", Applied(|from, into| object(from, &[VOLUME], into)), ""),
];

pub(super) const BIND: &[Key<Entry>] = &[
    (
        "create_host_path",
        Applied(|from, into| into.creates = Some(from.flag())),
        "under `rswarm up`, at the first placement",
    ),
    (
        "propagation",
        Applied(|from, into| into.propagation = from.parsed(propagation).unwrap_or_default()),
        "",
    ),
    ("recursive", Only(&["enabled"]), "submounts are always included; remove this key"),
    ("selinux", Applied(no_op), "containers are not confined by SELinux labels"),
];

pub(super) const TMPFS: &[Key<Entry>] = &[
    ("mode", Applied(|from, into| into.mode = from.parsed(short::permission_bits)), ""),
    (
        "size",
        Applied(|from, into| into.size_bytes = from.parsed(short::parse_bytes).filter(|size| *size > 0)),
        "",
    ),
];

pub(super) const VOLUME: &[Key<Entry>] = &[
    ("labels", Applied(|from, into| into.labels = from.labels()), ""),
    ("nocopy", Applied(|from, into| into.no_copy = from.flag()), ""),
    ("subpath", Rejected, "a volume is mounted as a whole; make another volume for the directory"),
];

/// `x-scope` of a volume or a mount.
pub(super) fn scope(from: &Cursor<'_>) -> VolumeScope {
    from.get("x-scope").and_then(|scope| scope.parsed(short::scope)).unwrap_or_default()
}

fn propagation(text: &str) -> Result<Propagation, String> {
    Propagation::named(text).ok_or_else(|| format!("`{}` is not rprivate, rslave or rshared", shown(text)))
}

fn volumes(from: &Cursor<'_>, into: &mut Draft) {
    for (index, item) in from.items().into_iter().enumerate() {
        let entry = if item.is_map() {
            let mut entry = Entry::default();
            object(&item, &[ENTRY], &mut entry);
            Some(Entry { scope: scope(&item), ..entry })
        } else {
            item.parsed(short_form)
        };
        let Some(entry) = entry else { continue };
        if !entry.target.starts_with('/') {
            let target = shown(&entry.target);
            let is_volume = entry.source.is_empty() && into.objects.volumes.contains_key(&entry.target);
            item.reject(match is_volume {
                true => format!("the volume has no container path; use `{target}:/PATH`"),
                false => format!("`{target}` is not an absolute path in the container"),
            });
            continue;
        }
        match entry.kind.as_str() {
            "bind" => bind(&item, index, entry, into),
            "volume" | "" => volume(&item, entry, into),
            "tmpfs" => {
                let Entry { target, size_bytes, mode, .. } = entry;
                into.container.mounts.push(Mount::Tmpfs {
                    target,
                    size_bytes,
                    mode,
                    exec: false,
                    uid: 0,
                    gid: 0,
                });
            }
            other => item.reject(format!(
                "mount type `{}` is not supported; expected volume, bind or tmpfs",
                shown(other)
            )),
        }
    }
}

/// `[SOURCE:]TARGET[:OPTION,…]`
fn short_form(text: &str) -> Result<Entry, String> {
    let short = ShortMount::read(text)?;
    let kind = if short.is_bind() { "bind" } else { "volume" }.to_owned();
    let ShortMount { source, target, read_only, no_copy, propagation } = short;
    Ok(Entry {
        kind,
        source,
        target,
        read_only,
        no_copy,
        propagation,
        creates: Some(true),
        ..Entry::default()
    })
}

fn volume(from: &Cursor<'_>, entry: Entry, into: &mut Draft) {
    let Entry { source, target, read_only, no_copy, labels: own, mut scope, .. } = entry;
    let (mut name, mut spec) = (String::new(), VolumeSpec::default());
    if !source.is_empty() {
        let objects = Rc::clone(&into.objects);
        let Some(volume) = find(&objects.volumes, "volumes", from, &source) else { return };
        name.clone_from(&volume.name);
        spec.clone_from(&volume.value.0);
        scope = if scope == VolumeScope::Auto { volume.value.1 } else { scope };
        into.external.extend(volume.is_external.then(|| ("volume", name.clone())));
    }
    spec.labels.extend(own);
    into.container.mounts.push(Mount::Volume {
        source: name,
        target,
        read_only,
        no_copy,
        spec,
        scope,
        upload: None,
    });
}

fn bind(from: &Cursor<'_>, index: usize, entry: Entry, into: &mut Draft) {
    let Entry { source, target, read_only, propagation, scope, creates, .. } = entry;
    let source = from.path(&source);
    if source.starts_with('/') {
        into.create_paths.extend((creates == Some(true)).then(|| source.clone()));
        into.container.mounts.push(Mount::Bind { source, target, read_only, propagation, scope });
        return;
    }
    if source.is_empty() {
        return from.reject("`source` is missing; set it to the path to mount");
    }
    if propagation != Propagation::default() {
        from.note("the path is copied into the cluster, so no mounts propagate");
    }
    into.relative.push(Relative {
        index,
        source,
        target,
        read_only,
        must_exist: creates == Some(false),
        scope,
    });
}

/// `TARGET[:size=64m,mode=1777]`
fn tmpfs(from: &Cursor<'_>, into: &mut Draft) {
    into.container.mounts.extend(from.each(short::tmpfs));
}
