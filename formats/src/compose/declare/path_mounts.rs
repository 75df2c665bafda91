//! Bind mounts of relative paths. The path is copied into the cluster, as its [`Storage`] says.

use super::cursor::{Cursor, Found};
use super::deploy::Kind;
use super::names::shown;
use super::objects::labels;
use super::path_layout::{Storage, Use, is_private};
use super::path_names::{self, components, display};
use super::{Draft, contents};
use crate::draft::ContentDraft;
use crate::files::{Local, MOUNTED_FILE_LABEL};
use rswarm_control::model::{ContentFile, ContentKind, Mount, Upload, VolumeScope, VolumeSpec};
use std::path::{Path, PathBuf};

/// A bind mount of a relative path.
#[derive(Clone)]
pub(super) struct Relative {
    /// Its position in `volumes`.
    pub(super) index: usize,
    pub(super) source: String,
    pub(super) target: String,
    pub(super) read_only: bool,
    pub(super) must_exist: bool,
    pub(super) scope: VolumeScope,
}

/// Adds the service's relative mounts, once its other keys are read.
pub(super) fn complete(service: &Cursor<'_>, into: &mut Draft) {
    let relative = std::mem::take(&mut into.relative);
    let items =
        service.get("volumes").filter(|_| !relative.is_empty()).map(|it| it.items()).unwrap_or_default();
    let is_spread =
        matches!(into.mode, Kind::Global | Kind::GlobalJob) || into.replicas.or(into.scale) > Some(1);
    let has_constraints = !into.placement.constraints.is_empty();
    let targets =
        into.container.mounts.iter().map(Mount::target).chain(relative.iter().map(|it| it.target.as_str()));
    let targets: Vec<PathBuf> = targets.map(PathBuf::from).collect();
    for (mount, from) in relative.iter().filter_map(|mount| Some((mount, items.get(mount.index)?))) {
        let (path, found) = (components(&mount.source), from.scope.find(&mount.source));
        if matches!(found, Found::Wanted) {
            continue;
        }
        let is_file = |target: &Path| {
            let is_local_file =
                |it: &Relative| matches!(from.scope.files.local.get(&it.source), Some(Local::File { .. }));
            relative.iter().any(|it| Path::new(&it.target) == target && is_local_file(it))
        };
        let covered = targets.iter().filter(|_| mount.read_only).filter_map(|target| {
            let rest = target.strip_prefix(&mount.target).ok()?.to_str()?;
            Some((path_names::inside(&[], &components(rest))?, is_file(target)))
        });
        let (source, writes, covered) = (mount.source.clone(), !mount.read_only, covered.collect());
        let used = Use { source, writes, must_exist: mount.must_exist, is_spread, has_constraints, covered };
        from.scope.uses.borrow_mut().entry(path.clone()).or_default().push(used);
        let Some(storage) = from.scope.layout.get(&path) else { continue };
        match (storage, found) {
            (Storage::Content, Found::Bytes(bytes)) => {
                if from.scope.layout.is_in_volume(&path) {
                    from.note("this is a copy of the local file; to see what other containers write to it, mount its directory");
                }
                content(from, mount, bytes, into);
            }
            (Storage::Rejected(why), _) => {
                from.reject(format!("cannot copy `{}` into the cluster: {why}", shown(&mount.source)))
            }
            _ => {
                describe(from, mount, storage, is_spread);
                into.container.mounts.extend(volume(&path, storage, mount.clone()));
            }
        }
        for (inner, rest, storage) in from.scope.layout.nested(&path) {
            let target = Path::new(&mount.target).join(rest);
            let covers =
                |other: &PathBuf| target.starts_with(other) && !Path::new(&mount.target).starts_with(other);
            if !targets.iter().any(covers) {
                let target = target.to_string_lossy().into_owned();
                if storage.is_file() && !mount.read_only {
                    from.note(format!(
                        "`{}` is also mounted by itself without `:ro`, so the container can write to {} but not rename or \
                         delete it",
                        shown(&display(inner)),
                        shown(&target)
                    ));
                }
                into.container.mounts.extend(volume(inner, storage, Relative { target, ..mount.clone() }));
            }
        }
    }
}

/// Reports the volume to the user if it is new, or if it backs a read-only mount.
fn describe(from: &Cursor<'_>, mount: &Relative, storage: &Storage, is_spread: bool) {
    let (Storage::Volume { name, .. }, source) = (storage, shown(&mount.source)) else { return };
    let existing = &from.scope.files.existing;
    if existing.written.contains(name) {
        from.note(format!("`{source}` stays in volume {name}, because containers have written to it"));
    } else if !mount.read_only && !existing.volumes.contains_key(name) {
        let effect = if is_spread {
            "which exists on each node of the service"
        } else {
            "which keeps the service on one node"
        };
        from.note(format!(
            "`{source}` is copied into volume {name}, {effect}, and nothing is copied back; add `:ro` if the container \
             only reads it"
        ));
    }
}

fn volume(path: &[String], storage: &Storage, mount: Relative) -> Option<Mount> {
    let upload = Upload { path: display(path), is_file: storage.is_file(), ..Upload::default() };
    let (source, upload) = match storage {
        Storage::Immutable { .. } => (String::new(), Some(upload)),
        Storage::Volume { name, is_imported, .. } => (name.clone(), Some(upload).filter(|_| !is_imported)),
        Storage::Content | Storage::Rejected(_) => return None,
    };
    let Relative { target, read_only, scope, .. } = mount;
    // Without the stack's label, `down --volumes` keeps the volume, as Compose keeps the directory.
    Some(Mount::Volume {
        source,
        target,
        read_only,
        no_copy: true,
        spec: VolumeSpec::default(),
        scope,
        upload,
    })
}

/// A small file is stored as a config, or as a secret if only its owner can read it.
fn content(from: &Cursor<'_>, mount: &Relative, bytes: &[u8], into: &mut Draft) {
    let (files, name) = (from.scope.files, path_names::content(&from.scope.scoped(""), &mount.source));
    let local = files.local.get(&mount.source);
    let is_secret = is_private(local) && bytes.len() <= ContentKind::Secret.bytes_max();
    let kind = if is_secret { ContentKind::Secret } else { ContentKind::Config };
    let mut draft = ContentDraft {
        kind,
        name: name.clone(),
        labels: labels(from),
        template: false,
        bytes: contents::opaque(bytes),
    };
    if let Err(why) = contents::check(&draft) {
        return from.reject(why);
    }
    if !mount.read_only {
        from.note(format!(
            "the file is copied into the cluster as {kind} {name} and is read-only; add `:ro` to silence this warning"
        ));
    }
    let mut file =
        ContentFile { target: mount.target.clone(), mode: ContentFile::MODE, ..ContentFile::default() };
    match local {
        // A stack deployed before file modes were preserved may rely on the file being world-readable.
        Some(&Local::File { mode, uid, gid }) if files.existing.contents.get(&name) != Some(&false) => {
            (file.mode, file.uid, file.gid) = (mode & 0o777, uid, gid);
            draft.labels.insert(MOUNTED_FILE_LABEL.to_owned(), "true".to_owned());
        }
        Some(Local::File { mode, .. }) if mode & 0o100 != 0 => file.mode = 0o555,
        _ if bytes.starts_with(b"#!") => file.mode = 0o555,
        _ => {}
    }
    let profile = &mut into.container.options;
    let (mounted, field) =
        if is_secret { (&mut profile.secrets, "secrets") } else { (&mut profile.configs, "configs") };
    mounted.push(ContentFile { name, ..file });
    into.contents.push(draft);
    // An earlier deployment may have made the same file a config.
    into.fields.extend([field, "configs"]);
}
