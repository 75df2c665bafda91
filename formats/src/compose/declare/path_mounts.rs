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
        let used = Use { source: mount.source.clone(), writes: !mount.read_only, is_spread, has_constraints };
        from.scope.uses.borrow_mut().entry(path.clone()).or_default().push(used);
        let Some(storage) = from.scope.layout.get(&path) else { continue };
        match (storage, found) {
            (Storage::Content, Found::Bytes(bytes)) => content(from, mount, bytes, into),
            (Storage::Refused(why), _) => {
                from.refuse(format!("cannot copy `{}` into the cluster: {why}", shown(&mount.source)))
            }
            _ => {
                describe(from, mount, storage);
                into.container.mounts.extend(volume(&path, storage, mount.clone()));
            }
        }
        for (inner, rest, storage) in from.scope.layout.nested(&path) {
            let target = Path::new(&mount.target).join(rest);
            let covers =
                |other: &PathBuf| target.starts_with(other) && !Path::new(&mount.target).starts_with(other);
            if !targets.iter().any(covers) {
                let target = target.to_string_lossy().into_owned();
                into.container.mounts.extend(volume(inner, storage, Relative { target, ..mount.clone() }));
            }
        }
    }
}

fn describe(from: &Cursor<'_>, mount: &Relative, storage: &Storage) {
    let source = shown(&mount.source);
    match storage {
        Storage::Volume { name, .. } if !mount.read_only && !from.scope.files.existing.volumes.contains_key(name) => {
            from.note(format!(
                "`{source}` is copied into volume {name}, which keeps the service on one node, and nothing is copied \
                 back; add `:ro` if the container only reads it"
            ));
        }
        Storage::Immutable { former: Some(name), .. } => from.note(format!(
            "no service writes to `{source}`, so volume {name} with the containers' earlier changes is not mounted"
        )),
        _ => {}
    }
}

fn volume(path: &[String], storage: &Storage, mount: Relative) -> Option<Mount> {
    let upload = Upload { path: display(path), is_file: storage.is_file(), ..Upload::default() };
    let (source, upload) = match storage {
        Storage::Immutable { .. } => (String::new(), Some(upload)),
        Storage::Volume { name, is_imported, .. } => (name.clone(), Some(upload).filter(|_| !is_imported)),
        Storage::Content | Storage::Refused(_) => return None,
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

/// A small file travels as a config, or as a secret if only its owner can read it.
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
        return from.refuse(why);
    }
    if !mount.read_only {
        from.note(format!(
            "the file is copied into the cluster as {kind} {name}, and is read-only; add `:ro` to say so"
        ));
    }
    let mut file =
        ContentFile { target: mount.target.clone(), mode: ContentFile::MODE, ..ContentFile::default() };
    match local {
        // A stack from before modes were kept may rely on every user reading the file.
        Some(&Local::File { mode, uid, gid }) if files.existing.contents.get(&name) != Some(&false) => {
            (file.mode, file.uid, file.gid) = (mode & 0o777, uid, gid);
            draft.labels.insert(MOUNTED_FILE_LABEL.to_owned(), "true".to_owned());
        }
        Some(Local::File { mode, .. }) if mode & 0o100 != 0 => file.mode = 0o555,
        _ if bytes.starts_with(b"#!") => file.mode = 0o555,
        _ => {}
    }
    let profile = &mut into.container.profile;
    let (mounted, field) =
        if is_secret { (&mut profile.secrets, "secrets") } else { (&mut profile.configs, "configs") };
    mounted.push(ContentFile { name, ..file });
    into.contents.push(draft);
    // An earlier deployment may have made the same file a config.
    into.fields.extend([field, "configs"]);
}
