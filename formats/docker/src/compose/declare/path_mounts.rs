//! Bind mounts of relative paths. The path is copied into the cluster, as its [`Storage`] says.

use super::cursor::{Cursor, FileLookup};
use super::deploy::ServiceKind;
use super::names::sanitize_for_display;
use super::objects::labels;
use super::path_layout::{PathMount, Storage, is_owner_only};
use super::path_names::{self, components, format_path};
use super::{Draft, file_objects};
use crate::draft::FileObjectDraft;
use crate::files::{LocalPath, MOUNTED_FILE_LABEL};
use rswarm_control::model::{FileObjectKind, FileReference, Mount, Upload, VolumeScope, VolumeSpec};
use std::path::{Path, PathBuf};

/// A bind mount of a relative path.
#[derive(Clone)]
pub(super) struct RelativeMount {
    /// The mount's index in the service's `volumes` list.
    pub(super) index: usize,
    pub(super) source: String,
    pub(super) target: String,
    pub(super) read_only: bool,
    pub(super) must_exist: bool,
    pub(super) scope: VolumeScope,
}

/// Adds the service's relative mounts, once its other keys are read.
pub(super) fn add_relative_mounts(service: &Cursor<'_>, into: &mut Draft) {
    let relative = std::mem::take(&mut into.relative_mounts);
    let items =
        service.get("volumes").filter(|_| !relative.is_empty()).map(|it| it.items()).unwrap_or_default();
    let has_multiple_tasks = matches!(into.mode, ServiceKind::Global | ServiceKind::GlobalJob)
        || into.replicas.or(into.scale) > Some(1);
    let has_constraints = !into.placement.constraints.is_empty();
    let targets =
        into.container.mounts.iter().map(Mount::target).chain(relative.iter().map(|it| it.target.as_str()));
    let targets: Vec<PathBuf> = targets.map(PathBuf::from).collect();
    for (mount, from) in relative.iter().filter_map(|mount| Some((mount, items.get(mount.index)?))) {
        let path = components(&mount.source);
        let lookup = from.scope.find(&mount.source);
        if matches!(lookup, FileLookup::NotLoaded) {
            continue;
        }
        let is_file = |target: &Path| {
            let is_local_file = |it: &RelativeMount| {
                matches!(from.scope.files.local_paths.get(&it.source), Some(LocalPath::File { .. }))
            };
            relative.iter().any(|it| Path::new(&it.target) == target && is_local_file(it))
        };
        let covered = targets.iter().filter(|_| mount.read_only).filter_map(|target| {
            let subpath = target.strip_prefix(&mount.target).ok()?.to_str()?;
            Some((path_names::relative_to(&[], &components(subpath))?, is_file(target)))
        });
        let source = mount.source.clone();
        let writes = !mount.read_only;
        let covered = covered.collect();
        let used = PathMount {
            source,
            is_writable: writes,
            must_exist: mount.must_exist,
            has_multiple_tasks,
            has_constraints,
            shadowed_paths: covered,
        };
        from.scope.mounted_paths.borrow_mut().entry(path.clone()).or_default().push(used);
        let Some(storage) = from.scope.layout.get(&path) else { continue };
        match (storage, lookup) {
            (Storage::SecretOrConfig, FileLookup::Bytes(bytes)) => {
                if from.scope.layout.is_in_volume(&path) {
                    from.warn("this is a copy of the local file; to see what other containers write to it, mount its directory");
                }
                mount_as_config(from, mount, bytes, into);
            }
            (Storage::Rejected(why), _) => from.reject(format!(
                "cannot copy `{}` into the cluster: {why}",
                sanitize_for_display(&mount.source)
            )),
            _ => {
                warn_about_volume(from, mount, storage, has_multiple_tasks);
                into.container.mounts.extend(volume_mount(&path, storage, mount.clone()));
            }
        }
        for (inner, subpath, storage) in from.scope.layout.nested_volumes(&path) {
            let target = Path::new(&mount.target).join(subpath);
            let shadows_target =
                |other: &PathBuf| target.starts_with(other) && !Path::new(&mount.target).starts_with(other);
            if !targets.iter().any(shadows_target) {
                let target = target.to_string_lossy().into_owned();
                if storage.is_file() && !mount.read_only {
                    from.warn(format!(
                        "`{}` is also mounted by itself without `:ro`, so the container can write to {} but not rename or \
                         delete it",
                        sanitize_for_display(&format_path(inner)),
                        sanitize_for_display(&target)
                    ));
                }
                into.container.mounts.extend(volume_mount(
                    inner,
                    storage,
                    RelativeMount { target, ..mount.clone() },
                ));
            }
        }
    }
}

/// Reports the volume to the user if it is new, or if it backs a read-only mount.
fn warn_about_volume(from: &Cursor<'_>, mount: &RelativeMount, storage: &Storage, has_multiple_tasks: bool) {
    let (Storage::Volume { name, .. }, source) = (storage, sanitize_for_display(&mount.source)) else {
        return;
    };
    let existing = &from.scope.files.existing;
    if existing.written_volumes.contains(name) {
        from.warn(format!("`{source}` stays in volume {name}, because containers have written to it"));
    } else if !mount.read_only && !existing.volumes.contains_key(name) {
        let effect = if has_multiple_tasks {
            "which exists on each node of the service"
        } else {
            "which keeps the service on one node"
        };
        from.warn(format!(
            "`{source}` is copied into volume {name}, {effect}, and nothing is copied back except by \
             `rswarm compose cp`; add `:ro` if the container only reads it"
        ));
    }
}

fn volume_mount(path: &[String], storage: &Storage, mount: RelativeMount) -> Option<Mount> {
    let upload = Upload { path: format_path(path), is_file: storage.is_file(), ..Upload::default() };
    let (source, upload) = match storage {
        Storage::Immutable { .. } => (String::new(), Some(upload)),
        Storage::Volume { name, is_imported, .. } => (name.clone(), Some(upload).filter(|_| !is_imported)),
        Storage::SecretOrConfig | Storage::Rejected(_) => return None,
    };
    let RelativeMount { target, read_only, scope, .. } = mount;
    // Omit the stack label so that `down --volumes` keeps this volume, just as Compose keeps a mounted directory.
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
fn mount_as_config(from: &Cursor<'_>, mount: &RelativeMount, bytes: &[u8], into: &mut Draft) {
    let files = from.scope.files;
    let name = path_names::file_object_name(&from.scope.stack_scoped_name(""), &mount.source);
    let local = files.local_paths.get(&mount.source);
    let is_secret = is_owner_only(local) && bytes.len() <= FileObjectKind::Secret.max_bytes();
    let kind = if is_secret { FileObjectKind::Secret } else { FileObjectKind::Config };
    let mut draft = FileObjectDraft {
        kind,
        name: name.clone(),
        labels: labels(from),
        template: false,
        bytes: file_objects::redacted_bytes(bytes),
    };
    if let Err(reason) = file_objects::validate_draft(&draft) {
        return from.reject(reason);
    }
    if !mount.read_only {
        from.warn(format!(
            "the file is copied into the cluster as {kind} {name} and is read-only; add `:ro` to silence this warning"
        ));
    }
    let mut file = FileReference {
        target: mount.target.clone(),
        mode: FileReference::DEFAULT_MODE,
        ..FileReference::default()
    };
    match local {
        // Preserve the file's mode and owner, unless it was first deployed by a version that did not: that stack may
        // rely on the file being world-readable.
        Some(&LocalPath::File { mode, uid, gid })
            if files.existing.file_objects.get(&name) != Some(&false) =>
        {
            file.mode = mode & 0o777;
            file.uid = uid;
            file.gid = gid;
            draft.labels.insert(MOUNTED_FILE_LABEL.to_owned(), "true".to_owned());
        }
        Some(LocalPath::File { mode, .. }) if mode & 0o100 != 0 => file.mode = 0o555,
        _ if bytes.starts_with(b"#!") => file.mode = 0o555,
        _ => {}
    }
    let profile = &mut into.container.options;
    let (mounted, field) =
        if is_secret { (&mut profile.secrets, "secrets") } else { (&mut profile.configs, "configs") };
    mounted.push(FileReference { name, ..file });
    into.file_objects.push(draft);
    // Declare `configs` even for a secret, because an earlier deployment may have mounted the same file as a config.
    into.fields.extend([field, "configs"]);
}
