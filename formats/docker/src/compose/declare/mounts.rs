//! Volumes, bind mounts and tmpfs mounts.

use super::container::parse_string;
use super::cursor::Cursor;
use super::names::sanitize_for_display;
use super::objects::find;
use super::path_mounts::RelativeMount;
use super::{Applied, Draft, Key, Noted, Only, Rejected, no_op, parse_object};
use crate::short::{self, ShortMount};
use rswarm_control::model::{Labels, Mount, Propagation, VolumeScope, VolumeSpec};
use std::rc::Rc;

pub(super) const KEYS: &[Key<Draft>] = &[
    ("tmpfs", Applied(parse_tmpfs), "with `size`, `mode`, `uid`, `gid` and `exec`"),
    (
        "volumes",
        Applied(volumes),
        "volumes and absolute paths of the nodes; relative paths are copied into the cluster",
    ),
    ("volumes_from", Rejected, "name the volumes themselves under `volumes`"),
    (
        "x-scratch",
        Applied(super::handled_elsewhere),
        "see [Scratch volumes](container-options.md#scratch-volumes)",
    ),
];

/// A mount as written in the file.
#[derive(Default)]
pub(super) struct MountEntry {
    kind: String,
    source: String,
    target: String,
    read_only: bool,
    no_copy: bool,
    subpath: String,
    labels: Labels,
    propagation: Propagation,
    size_bytes: Option<u64>,
    mode: Option<u32>,
    scope: VolumeScope,
    create_host_path: Option<bool>,
}

pub(super) const MOUNT_KEYS: &[Key<MountEntry>] = &[
    ("bind", Applied(|from, into| parse_object(from, &[BIND_KEYS], into)), ""),
    ("consistency", Applied(no_op), "has no effect on Linux"),
    ("image", Noted, "only applies to `type: image`"),
    ("read_only", Applied(|from, into| into.read_only = from.boolean()), ""),
    ("source", Applied(|from, into| into.source = parse_string(from)), ""),
    ("target", Applied(|from, into| into.target = parse_string(from)), ""),
    ("tmpfs", Applied(|from, into| parse_object(from, &[TMPFS_KEYS], into)), ""),
    ("type", Applied(|from, into| into.kind = parse_string(from)), ""),
    ("volume", Applied(|from, into| parse_object(from, &[VOLUME_KEYS], into)), ""),
];

pub(super) const BIND_KEYS: &[Key<MountEntry>] = &[
    (
        "create_host_path",
        Applied(|from, into| into.create_host_path = Some(from.boolean())),
        "under `rswarm up`, at the first placement",
    ),
    (
        "propagation",
        Applied(|from, into| into.propagation = from.parse_with(parse_propagation).unwrap_or_default()),
        "",
    ),
    ("recursive", Only(&["enabled"]), "submounts are always included; remove this key"),
    ("selinux", Applied(no_op), "containers are not confined by SELinux labels"),
];

pub(super) const TMPFS_KEYS: &[Key<MountEntry>] = &[
    ("mode", Applied(|from, into| into.mode = from.parse_with(short::parse_permission_bits)), ""),
    (
        "size",
        Applied(|from, into| into.size_bytes = from.parse_with(short::parse_bytes).filter(|size| *size > 0)),
        "",
    ),
];

pub(super) const VOLUME_KEYS: &[Key<MountEntry>] = &[
    ("labels", Applied(|from, into| into.labels = from.labels()), ""),
    ("nocopy", Applied(|from, into| into.no_copy = from.boolean()), ""),
    ("subpath", Applied(|from, into| into.subpath = parse_string(from)), "created if it is missing"),
];

/// Parses a service's scratch volumes from `x-scratch`.
pub(super) fn parse_scratch(service: &Cursor<'_>, into: &mut Draft) {
    if let Some(from) = service.get("x-scratch") {
        into.container.options.scratch = from.parse_each(short::parse_scratch);
    }
}

/// Parses the `x-scope` key of a volume or a mount.
pub(super) fn parse_scope(from: &Cursor<'_>) -> VolumeScope {
    from.get("x-scope").and_then(|scope| scope.parse_with(short::parse_scope)).unwrap_or_default()
}

fn parse_propagation(text: &str) -> Result<Propagation, String> {
    Propagation::from_name(text).ok_or_else(|| {
        format!("propagation `{}` is not rprivate, rslave or rshared", sanitize_for_display(text))
    })
}

fn volumes(from: &Cursor<'_>, into: &mut Draft) {
    for (index, item) in from.items().into_iter().enumerate() {
        if item.reject_accidental_mapping(':', |key| MOUNT_KEYS.iter().any(|(known, ..)| *known == key)) {
            continue;
        }
        let entry = if item.is_map() {
            let mut entry = MountEntry::default();
            parse_object(&item, &[MOUNT_KEYS], &mut entry);
            Some(MountEntry { scope: parse_scope(&item), ..entry })
        } else {
            item.parse_with(|text| {
                if text.starts_with(':') {
                    item.warn("the source is empty, so this is an anonymous volume; is a variable unset?");
                }
                parse_short_form(text)
            })
        };
        let Some(entry) = entry else { continue };
        if !entry.target.starts_with('/') {
            let target = sanitize_for_display(&entry.target);
            let is_volume = entry.source.is_empty() && into.objects.volumes.contains_key(&entry.target);
            item.reject(if is_volume {
                format!("the volume has no container path; use `{target}:/PATH`")
            } else {
                format!("`{target}` is not an absolute path in the container")
            });
            continue;
        }
        if !entry.subpath.is_empty() {
            into.container.options.subpaths.insert(entry.target.clone(), entry.subpath.clone());
            into.fields.insert("profile");
        }
        match entry.kind.as_str() {
            "bind" => add_bind_mount(&item, index, entry, into),
            "volume" | "" => add_volume_mount(&item, entry, into),
            "tmpfs" => {
                let MountEntry { target, size_bytes, mode, .. } = entry;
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
                sanitize_for_display(other)
            )),
        }
    }
}

/// Parses the short syntax of a `volumes` entry: `[SOURCE:]TARGET[:OPTION,…]`.
fn parse_short_form(text: &str) -> Result<MountEntry, String> {
    let short = ShortMount::read(text)?;
    let kind = if short.is_bind() { "bind" } else { "volume" }.to_owned();
    let ShortMount { source, target, read_only, no_copy, propagation } = short;
    Ok(MountEntry {
        kind,
        source,
        target,
        read_only,
        no_copy,
        propagation,
        create_host_path: Some(true),
        ..MountEntry::default()
    })
}

fn add_volume_mount(from: &Cursor<'_>, entry: MountEntry, into: &mut Draft) {
    let MountEntry { source, target, read_only, no_copy, labels: mount_labels, mut scope, .. } = entry;
    let mut name = String::new();
    let mut spec = VolumeSpec::default();
    if !source.is_empty() {
        let objects = Rc::clone(&into.objects);
        let Some(volume) = find(&objects.volumes, "volumes", from, &source) else { return };
        name.clone_from(&volume.name);
        spec.clone_from(&volume.value.0);
        scope = if scope == VolumeScope::Auto { volume.value.1 } else { scope };
        into.external.extend(volume.is_external.then(|| ("volume", name.clone())));
    }
    spec.labels.extend(mount_labels);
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

fn add_bind_mount(from: &Cursor<'_>, index: usize, entry: MountEntry, into: &mut Draft) {
    let MountEntry { source, target, read_only, propagation, scope, create_host_path: creates, .. } = entry;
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
        from.warn("the path is copied into the cluster, so no mounts propagate");
    }
    into.relative_mounts.push(RelativeMount {
        index,
        source,
        target,
        read_only,
        must_exist: creates == Some(false),
        scope,
    });
}

/// Parses `tmpfs` entries of the form `TARGET[:size=64m,mode=1777]`.
fn parse_tmpfs(from: &Cursor<'_>, into: &mut Draft) {
    into.container.mounts.extend(from.parse_each(short::parse_tmpfs));
}
