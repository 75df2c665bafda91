//! Volumes, paths of the nodes, and file systems in memory.

use super::container::text;
use super::cursor::{Cursor, Found};
use super::names::{CONTENT_MAX, shown};
use super::objects::{find, labels};
use super::{Applied, Draft, Key, Noted, Only, Refused, object};
use super::{contents, project_volumes};
use crate::draft::ContentDraft;
use crate::short::{self, ShortMount};
use rswarm_control::model::{ContentFile, ContentKind, Labels, Mount, Propagation, VolumeScope, VolumeSpec};
use std::rc::Rc;

pub(super) const KEYS: &[Key<Draft>] = &[
    ("tmpfs", Applied(tmpfs), "with `size`, `mode` and `exec`"),
    (
        "volumes",
        Applied(volumes),
        "volumes and absolute paths of the nodes; relative files become configs, and relative directories volumes",
    ),
    ("volumes_from", Refused, "name the volumes themselves under `volumes`"),
];

/// A mount as the file has it.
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
    creates: bool,
}

pub(super) const ENTRY: &[Key<Entry>] = &[
    ("bind", Applied(|from, into| object(from, &[BIND], into)), ""),
    ("consistency", Noted, "it is for machines that are not Linux"),
    ("image", Noted, "it belongs to `type: image`"),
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
        Applied(|from, into| into.creates = from.flag()),
        "under `rswarm up`, at the first placement",
    ),
    (
        "propagation",
        Applied(|from, into| into.propagation = from.parsed(propagation).unwrap_or_default()),
        "",
    ),
    ("recursive", Only(&["enabled"]), "mounts below the path are always included; leave it out"),
    ("selinux", Noted, "there are no SELinux labels here"),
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
    ("subpath", Refused, "a volume is mounted as a whole; make another volume for the directory"),
];

/// `x-scope` of a volume or a mount.
pub(super) fn scope(from: &Cursor<'_>) -> VolumeScope {
    from.get("x-scope").and_then(|scope| scope.parsed(short::scope)).unwrap_or_default()
}

fn propagation(text: &str) -> Result<Propagation, String> {
    Propagation::named(text).ok_or_else(|| format!("`{}` is not rprivate, rslave or rshared", shown(text)))
}

fn volumes(from: &Cursor<'_>, into: &mut Draft) {
    for item in from.items() {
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
            item.refuse(match is_volume {
                true => format!("the volume lacks its path in the container; write `{target}:/PATH`"),
                false => format!("`{target}` is not an absolute path in the container"),
            });
            continue;
        }
        match entry.kind.as_str() {
            "bind" => bind(&item, entry, into),
            "volume" | "" => volume(&item, entry, into),
            "tmpfs" => {
                let Entry { target, size_bytes, mode, .. } = entry;
                into.container.mounts.push(Mount::Tmpfs { target, size_bytes, mode, exec: false });
            }
            other => item.refuse(format!(
                "there are no mounts of type `{}`; there are volume, bind and tmpfs",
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
    Ok(Entry { kind, source, target, read_only, no_copy, propagation, creates: true, ..Entry::default() })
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
    into.container.mounts.push(Mount::Volume { source: name, target, read_only, no_copy, spec, scope });
}

fn bind(from: &Cursor<'_>, entry: Entry, into: &mut Draft) {
    let Entry { source, target, read_only, propagation, scope, creates, .. } = entry;
    let source = from.path(&source);
    if source.starts_with('/') {
        into.create_paths.extend(creates.then(|| source.clone()));
        into.container.mounts.push(Mount::Bind { source, target, read_only, propagation, scope });
        return;
    }
    let found =
        if source.is_empty() { Found::Missing("it is a directory") } else { from.scope.find(&source) };
    let why = match (found, from.scope.directory(&source)) {
        (Found::Bytes(bytes), _) => return config(from, &source, &target, bytes, into),
        (Found::Wanted, _) => return,
        (Found::Missing(_), Some(directory)) => {
            let Some((source, must_exist)) = project_volumes::volume(from, &source, directory, read_only)
            else {
                return;
            };
            into.external.extend(must_exist.then(|| ("volume", source.clone())));
            // Without the stack's label, `down --volumes` keeps it, as Compose keeps the directory.
            let spec = VolumeSpec::default();
            return into.container.mounts.push(Mount::Volume {
                source,
                target,
                read_only,
                no_copy: true,
                spec,
                scope,
            });
        }
        (Found::Missing(why), None) => why,
    };
    from.refuse(format!(
        "`{}` is on the machine that deploys, and tasks run on any node ({why}); make single files configs, keep data in \
         a volume, or name an absolute path that exists on all nodes",
        shown(&source)
    ));
}

/// A file of the machine that deploys travels as a config, or as a secret if only its owner can read it.
fn config(from: &Cursor<'_>, source: &str, target: &str, bytes: &[u8], into: &mut Draft) {
    let (name, local_mode) = (config_name(&from.scope.scoped(""), source), from.scope.mode(source));
    let is_private =
        local_mode.is_some_and(|mode| mode & 0o044 == 0) && bytes.len() <= ContentKind::Secret.bytes_max();
    let (kind, bytes) =
        (if is_private { ContentKind::Secret } else { ContentKind::Config }, contents::opaque(bytes));
    let draft = ContentDraft { kind, name: name.clone(), labels: labels(from), template: false, bytes };
    if let Err(why) = contents::check(&draft) {
        return from.refuse(why);
    }
    from.note(format!(
        "the file is copied into the cluster as {kind} {name}, and is read-only; another deployment brings its changes"
    ));
    let is_program = draft.bytes.0.starts_with(b"#!") || local_mode.is_some_and(|mode| mode & 0o100 != 0);
    let mode = if is_program { 0o555 } else { ContentFile::MODE };
    let file = ContentFile { name, target: target.to_owned(), mode, ..ContentFile::default() };
    let profile = &mut into.container.profile;
    let (files, field) =
        if is_private { (&mut profile.secrets, "secrets") } else { (&mut profile.configs, "configs") };
    files.push(file);
    into.contents.push(draft);
    into.fields.insert(field);
    // An earlier deployment may have made the same file a config.
    into.fields.insert("configs");
}

/// The name of a config for a file: that of the stack with the end of the path.
fn config_name(prefix: &str, path: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '-' };
    let path: String = path.chars().map(plain).collect();
    let room = CONTENT_MAX.saturating_sub(prefix.len());
    let end = path.get(path.len().saturating_sub(room)..).unwrap_or_default();
    format!("{prefix}{}", end.trim_matches(|c: char| !c.is_ascii_alphanumeric()))
}

/// `TARGET[:size=64m,mode=1777]`
fn tmpfs(from: &Cursor<'_>, into: &mut Draft) {
    into.container.mounts.extend(from.each(short::tmpfs));
}
