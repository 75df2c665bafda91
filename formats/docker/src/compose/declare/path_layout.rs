//! Decides how the cluster stores each relative path that the services of a project mount.

use super::path_names::{self, Components, format_path, relative_to};
use crate::files::{Files, LocalPath, MountedPath};
use rswarm_control::model::FileObjectKind;
use std::collections::BTreeMap;

/// The bind mounts of all services, grouped by relative source path.
pub(super) type MountsByPath = BTreeMap<Components, Vec<PathMount>>;

/// A service's bind mount of a relative path.
pub(super) struct PathMount {
    /// The path as it was written.
    pub(super) source: String,
    pub(super) is_writable: bool,
    pub(super) must_exist: bool,
    /// Whether the service is global, or has several replicas.
    pub(super) has_multiple_tasks: bool,
    pub(super) has_constraints: bool,
    /// See [`MountedPath::shadowed_paths`].
    pub(super) shadowed_paths: BTreeMap<String, bool>,
}

/// How the cluster stores a bind-mounted relative path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Storage {
    /// A config or a secret.
    SecretOrConfig,
    /// An immutable upload of the files, which tasks can mount on any node.
    Immutable { is_file: bool },
    /// A volume. Uploaded files are merged into the volume, unless the volume was imported.
    Volume { name: String, is_file: bool, is_imported: bool },
    /// The path cannot be stored, for this reason.
    Rejected(String),
}

/// How the cluster stores each of a project's bind-mounted relative paths.
#[derive(Default)]
pub(super) struct Layout {
    prefix: String,
    storage: BTreeMap<Components, Storage>,
    shadowed_paths: BTreeMap<Components, BTreeMap<String, bool>>,
    ancestor_volumes: BTreeMap<Components, Vec<(String, String)>>,
}

impl Layout {
    /// Chooses the storage for each path. `prefix` is the name prefix of the stack's objects.
    pub(super) fn new(mounts: &MountsByPath, files: &Files, prefix: &str) -> Self {
        let mut layout = Self { prefix: prefix.to_owned(), ..Self::default() };
        let existing = &files.existing.volumes;
        // The map's order visits each directory before the paths inside it, which `is_in_volume` relies on.
        for (path, mounts) in mounts {
            let storage = choose_storage(path, mounts, files, prefix, layout.is_in_volume(path));
            layout.storage.insert(path.clone(), storage);
            layout
                .shadowed_paths
                .insert(path.clone(), mounts.iter().flat_map(|it| it.shadowed_paths.clone()).collect());
        }
        // Keep the existing volumes of subdirectories that are no longer mounted separately, so that their files stay
        // visible through the parent directory's mount.
        for (name, is_imported) in existing {
            if let Some(path) =
                path_names::directory_from_name(prefix, name).filter(|path| layout.is_in_volume(path))
            {
                let storage =
                    Storage::Volume { name: name.clone(), is_file: false, is_imported: *is_imported };
                layout.storage.entry(path).or_insert(storage);
            }
        }
        for (path, storage) in &layout.storage {
            if matches!(storage, Storage::Volume { .. }) {
                let ancestors = (0..path.len()).filter_map(|end| {
                    let name = path_names::volume_name(prefix, &path[..end], false);
                    relative_to(&path[..end], path)
                        .filter(|_| existing.contains_key(&name))
                        .map(|subpath| (name, subpath))
                });
                layout.ancestor_volumes.insert(path.clone(), ancestors.collect());
            }
        }
        layout
    }

    pub(super) fn get(&self, path: &Components) -> Option<&Storage> {
        self.storage.get(path)
    }

    /// The paths under a directory that have their own volumes, each with its relative path.
    pub(super) fn nested_volumes<'a>(
        &'a self,
        outer: &'a [String],
    ) -> impl Iterator<Item = (&'a Components, String, &'a Storage)> {
        let volumes = self.storage.iter().filter(|(_, storage)| matches!(storage, Storage::Volume { .. }));
        volumes.filter_map(move |(path, storage)| Some((path, relative_to(outer, path)?, storage)))
    }

    pub(super) fn paths(&self) -> BTreeMap<String, MountedPath> {
        let mounted = |(path, storage): (&Components, &Storage)| {
            let (volume, is_uploaded) = match storage {
                Storage::SecretOrConfig | Storage::Rejected(_) => (None, false),
                Storage::Immutable { .. } => (None, true),
                Storage::Volume { name, is_imported, .. } => (Some(name.clone()), !is_imported),
            };
            let mount_points =
                self.nested_volumes(path).map(|(_, rest, inner)| (rest, inner.is_file())).collect();
            let covered = self.shadowed_paths.get(path).cloned().unwrap_or_default();
            let surrounding = self.ancestor_volumes.get(path).cloned().unwrap_or_default();
            let name = path_names::volume_name(&self.prefix, path, storage.is_file());
            let is_file = storage.is_file();
            (
                format_path(path),
                MountedPath {
                    name,
                    volume,
                    is_uploaded,
                    is_file,
                    mount_points,
                    shadowed_paths: covered,
                    ancestor_volumes: surrounding,
                },
            )
        };
        self.storage.iter().map(mounted).collect()
    }

    pub(super) fn is_in_volume(&self, path: &[String]) -> bool {
        let is_volume = |end: &usize| {
            matches!(self.storage.get(&path[..*end]), Some(Storage::Volume { is_file: false, .. }))
        };
        (0..path.len()).filter(is_volume).any(|end| relative_to(&path[..end], path).is_some())
    }
}

impl Storage {
    pub(super) fn is_file(&self) -> bool {
        match self {
            Self::SecretOrConfig => true,
            Self::Immutable { is_file } | Self::Volume { is_file, .. } => *is_file,
            Self::Rejected(_) => false,
        }
    }
}

/// Whether only the owner of a file can read it.
pub(super) fn is_owner_only(local: Option<&LocalPath>) -> bool {
    matches!(local, Some(LocalPath::File { mode, .. }) if mode & 0o044 == 0)
}

fn choose_storage(
    path: &[String],
    mounts: &[PathMount],
    files: &Files,
    prefix: &str,
    is_in_volume: bool,
) -> Storage {
    let existing = &files.existing;
    let source = mounts.first().map_or("", |first| &first.source);
    let name = |is_file| path_names::volume_name(prefix, path, is_file);
    let is_written = mounts.iter().any(|it| it.is_writable)
        || existing
            .written_volumes
            .contains(&name(matches!(files.local_paths.get(source), Some(LocalPath::File { .. }))));
    let existing_volume = |is_file| Some(name(is_file)).filter(|name| existing.volumes.contains_key(name));
    let is_imported = |is_file| existing.volumes.get(&name(is_file)) == Some(&true);
    let volume =
        |is_file| Storage::Volume { name: name(is_file), is_file, is_imported: is_imported(is_file) };
    let file_object = existing.file_objects.get(&path_names::file_object_name(prefix, source));
    match (files.local_paths.get(source), files.contents.get(source)) {
        (None, Some(_)) => Storage::SecretOrConfig,
        (None, None) => Storage::Rejected(files.missing.get(source).cloned().unwrap_or_default()),
        (local @ Some(LocalPath::File { .. }), bytes) => {
            // Stay compatible with earlier versions, which stored every mounted file as a read-only config that any
            // service could share on any node.
            let uses_legacy_config = !existing.supports_uploads || file_object == Some(&false);
            let kind = if is_owner_only(local) && !uses_legacy_config {
                FileObjectKind::Secret
            } else {
                FileObjectKind::Config
            };
            let fits = bytes.is_some_and(|bytes| (1..=kind.max_bytes()).contains(&bytes.len()));
            let needs_any_node =
                mounts.iter().any(|it| it.has_multiple_tasks || it.has_constraints && mounts.len() > 1);
            match is_written {
                true if fits && existing_volume(true).is_none() && (uses_legacy_config || needs_any_node) => {
                    Storage::SecretOrConfig
                }
                true => volume(true),
                false if fits => Storage::SecretOrConfig,
                false => Storage::Immutable { is_file: true },
            }
        }
        (Some(LocalPath::Absent | LocalPath::Empty), _) if existing_volume(true).is_some() => volume(true),
        (Some(LocalPath::Absent | LocalPath::Empty), _)
            if file_object.is_some() && existing_volume(false).is_none() =>
        {
            Storage::Rejected("the path was deployed as a file, which is missing now".to_owned())
        }
        (Some(LocalPath::Absent | LocalPath::Empty), _) if existing_volume(false).is_some() => volume(false),
        (Some(LocalPath::Absent), _) if mounts.iter().any(|it| it.must_exist) => {
            Storage::Rejected("the path does not exist, and `create_host_path` is false".to_owned())
        }
        (Some(_), _) if is_written || is_in_volume || is_imported(false) => volume(false),
        (Some(_), _) => Storage::Immutable { is_file: false },
    }
}
