//! Input files, such as Compose files, and the cluster objects that they declare. Each format has a function from
//! [`Files`] to [`Declared`].

pub mod build;
pub mod repository;
pub mod set;

use crate::draft::{FileObjectDraft, ServiceDraft};
use crate::note::FieldPath;
use build::Build;
use rswarm_control::admission::NetworkSpec;
use rswarm_control::model::Condition;
use rswarm_control::model::{BackupSpec, CronSpec, Mount};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The input files that together declare a set of objects.
#[derive(Clone, Debug, Default)]
pub struct Files {
    /// The contents, by the names with which files refer to each other.
    pub contents: BTreeMap<String, Vec<u8>>,
    /// Files that could not be read, with the reasons.
    pub missing: BTreeMap<String, String>,
    /// What was found on disk at each mountable path that was looked up.
    pub local_paths: BTreeMap<String, LocalPath>,
    /// The existing cluster objects that determine how relative paths are mounted.
    pub existing: ExistingObjects,
    /// The values of variables that the files may use.
    pub variables: BTreeMap<String, String>,
}

/// What exists at a path on the deploying machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub enum LocalPath {
    /// Nothing is there.
    Absent,
    /// A directory without files.
    Empty,
    /// A directory with files.
    Directory,
    /// A regular file.
    File { mode: u32, uid: u32, gid: u32 },
}

/// The label that marks a config or secret as preserving the mode and owner of a mounted file.
pub const MOUNTED_FILE_LABEL: &str = "rswarm.mounted-file";

/// The objects of a cluster that earlier deployments have made for relative bind mounts.
#[derive(Clone, Debug, Default)]
pub struct ExistingObjects {
    /// Whether the cluster supports uploading local files for relative bind mounts.
    pub supports_uploads: bool,
    /// The existing volumes by name; the value is `true` for an imported volume.
    pub volumes: BTreeMap<String, bool>,
    /// Volumes that containers have written to. They stay mounted even if the project now only reads them.
    pub written_volumes: BTreeSet<String>,
    /// The configs and secrets, and whether each has the [`MOUNTED_FILE_LABEL`].
    pub file_objects: BTreeMap<String, bool>,
}

/// A relative path that services bind-mount. Its mounts refer to an upload of the local files, whose digest the caller
/// fills in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MountedPath {
    /// The volume name derived from the path, whether or not the volume exists.
    pub name: String,
    /// The volume that holds the path's files; `None` if they are stored as an immutable copy or a config.
    pub volume: Option<String>,
    /// Whether the path needs an upload, as opposed to being a config, secret or imported volume.
    pub is_uploaded: bool,
    /// Whether the path is a single file.
    pub is_file: bool,
    /// Nested paths that have their own volumes; the value is `true` for a file.
    pub mount_points: BTreeMap<String, bool>,
    /// Nested paths hidden by other mounts; `true` for a file. A read-only mount must contain these mount points.
    pub shadowed_paths: BTreeMap<String, bool>,
    /// For a path with a volume: each ancestor directory's existing volume, and this path relative to that ancestor.
    pub ancestor_volumes: Vec<(String, String)>,
}

/// The result of reading files, which can reference further files.
#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "it is returned once and never stored")]
pub enum ReadResult {
    /// All files were read, and they declare these objects.
    Done(Declared),
    /// More files are needed, named as the input references them. The caller adds them to [`Files::contents`] or to
    /// [`Files::missing`], and reads again.
    Needs(BTreeSet<String>),
}

/// The objects that files declare. They refer to each other by name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Declared {
    /// The project name, if the files specify one.
    pub name: Option<String>,
    /// The services, by name.
    pub services: BTreeMap<String, ServiceDraft>,
    /// The autoscaling policies, by service.
    pub autoscale: BTreeMap<String, rswarm_control::model::AutoscalePolicy>,
    /// The cron jobs, by name. The entry of `services` with that name is the template of the runs.
    pub cron_jobs: BTreeMap<String, CronSpec>,
    /// The backup policies, by volume.
    pub backups: BTreeMap<String, BackupSpec>,
    /// The names of the services that are defined but currently disabled.
    pub disabled: BTreeSet<String>,
    /// The services whose completion the services that a selection has left out wait for.
    pub awaited: BTreeSet<String>,
    /// The `build` sections by service name, including those of disabled and rejected services.
    pub builds: BTreeMap<String, Build>,
    /// The explicit pull policies, by the name that each Compose service has, or would have if it shared no task.
    pub pull_policies: BTreeMap<String, set::PullPolicy>,
    /// The services with an empty `entrypoint`, whose specs have the command in its place.
    pub without_entrypoint: BTreeSet<String>,
    /// The networks, by name.
    pub networks: BTreeMap<String, NetworkSpec>,
    /// The secrets and configs.
    pub file_objects: Vec<FileObjectDraft>,
    /// The kind and name of each external object: one that the services use but the files do not declare.
    pub external: BTreeSet<(&'static str, String)>,
    /// The host paths that Compose would create if they were missing.
    pub create_paths: BTreeSet<String>,
    /// The bind-mounted relative paths, keyed by a normalized path such as `./data`.
    pub paths: BTreeMap<String, MountedPath>,
    /// The errors and warnings, plus an entry for each declared object.
    pub diagnostics: Vec<Diagnostic>,
}

impl Declared {
    /// Whether nothing in the files was rejected.
    pub fn is_valid(&self) -> bool {
        self.diagnostics.iter().all(|warning| warning.outcome != Outcome::Rejected)
    }

    /// Keeps only the `names` services and the objects they use, plus their dependencies if `has_dependencies` is set.
    pub fn select(&mut self, names: &BTreeSet<String>, has_dependencies: bool) {
        let mut others = std::mem::take(&mut self.services);
        let mut next = Vec::from_iter(names.iter().cloned());
        while let Some(name) = next.pop() {
            let Some(service) = others.remove(&name) else { continue };
            next.extend(service.spec.depends_on.keys().filter(|_| has_dependencies).cloned());
            self.services.insert(name, service);
        }
        self.autoscale.retain(|name, _| self.services.contains_key(name));
        self.cron_jobs.retain(|name, _| self.services.contains_key(name));
        self.backups.retain(|volume, _| {
            let mounts = |service: &ServiceDraft| service.spec.task.volumes().any(|name| name == volume);
            self.services.values().any(mounts) || !others.values().any(mounts)
        });
        for (name, condition) in others.values().flat_map(|other| &other.spec.depends_on) {
            if *condition == Condition::Completed && self.services.contains_key(name) {
                self.awaited.insert(name.clone());
            }
        }
        self.disabled.extend(others.into_keys());
        let mut used = BTreeSet::new();
        for (volume, backup) in &self.backups {
            used.extend([("volume", volume.as_str()), ("secret", backup.credentials.as_str())]);
        }
        for ServiceDraft { spec, networks, .. } in self.services.values() {
            used.extend(networks.iter().map(|joined| ("network", joined.network.as_str())));
            let files = spec.task.containers.iter().flat_map(|container| container.options.file_references());
            used.extend(files.map(|(kind, file)| (kind.word(), file.name.as_str())));
            used.extend(spec.task.mounts().filter_map(|mount| match mount {
                Mount::Volume { source, .. } => Some(("volume", source.as_str())),
                Mount::Bind { .. } | Mount::Tmpfs { .. } => None,
            }));
        }
        self.networks.retain(|name, _| used.contains(&("network", name.as_str())));
        self.file_objects
            .retain(|file_object| used.contains(&(file_object.kind.word(), file_object.name.as_str())));
        self.external.retain(|(kind, name)| used.contains(&(*kind, name.as_str())));
    }
}

/// An error, a warning or a record of a declared object, with its location in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// The file's name.
    pub file: String,
    /// The line, from 1.
    pub line: usize,
    /// The field path within the file.
    pub field_path: FieldPath,
    /// Whether this part of the file was applied, ignored or rejected.
    pub outcome: Outcome,
    /// The name of the declared object, or why this part of the file was ignored or rejected.
    pub text: String,
}

/// Whether a part of a file was applied, ignored with a warning, or rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// This part of the file declares an object.
    Applied,
    /// This part of the file is ignored, which is harmless.
    Noted,
    /// This part of the file is unsupported or invalid, so its object is omitted.
    Rejected,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: ", self.file, self.line)?;
        if !self.field_path.0.is_empty() {
            write!(f, "{}: ", self.field_path)?;
        }
        f.write_str(&self.text)
    }
}
