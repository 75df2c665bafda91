//! What a deployment tells its user without failing.

use crate::Failure;
use rswarm_kubernetes::object::ObjectKey;
use rswarm_system::paths::PathSample;
use std::path::PathBuf;
use std::{fmt, io};

/// Receives warnings as they arise.
pub trait Reporter {
    /// Receives a warning. An error aborts the deployment.
    fn warn(&mut self, warning: Warning) -> io::Result<()>;

    /// Receives several warnings, in order.
    fn warn_all(&mut self, warnings: Vec<Warning>) -> io::Result<()> {
        warnings.into_iter().try_for_each(|warning| self.warn(warning))
    }
}

impl Reporter for Vec<Warning> {
    fn warn(&mut self, warning: Warning) -> io::Result<()> {
        self.push(warning);
        Ok(())
    }
}

/// How much attention a [`Warning`] needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// A routine decision, which `--quiet` and Git syncs leave out.
    Info,
    /// Something in the files may not mean what its author expects.
    Note,
    /// The deployment may have an unwanted result.
    Warning,
}

/// Something that the user should know about a deployment. Its text is not escaped for terminals.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Warning {
    /// A note of the Compose translator, with its file and line.
    Compose(String),
    /// A value in an env file refers to an unset variable.
    UnsetVariable { file: String, line: usize },
    /// The files declare no services.
    NoServices,
    /// A service keeps an image that another node built.
    ImageBuiltElsewhere { service: String, image: String },
    /// A service keeps its image, although this node has an older one under that name.
    OlderImageIgnored { service: String, image: String },
    /// A service uses the last image that this node built.
    LastBuildReused { service: String, image: String },
    /// A service uses its `image` instead of its `build` section.
    BuildSkipped { service: String, image: String },
    /// A dry run uses an earlier image instead of building.
    PlanUsesExistingImage { service: String, image: String },
    /// A dry run uses a placeholder instead of building.
    PlanUsesPlaceholder { service: String, image: String },
    /// A built image could not be copied to a second manager.
    ImageNotReplicated { image: String, cause: Failure },
    /// A warning of the builder, with its file and line.
    Dockerfile { service: String, message: String },
    /// A volume that containers wrote to is no longer mounted.
    VolumeUnmounted { volume: String },
    /// A path gets a new volume, while those of earlier mounts are unused.
    NewVolume { path: String, volume: String, unused: Vec<String> },
    /// A path gets a new volume, while a project that this one may have been renamed from has data for it.
    DataInFormerProject { path: String, volume: String, project: String, former: String },
    /// A path that is empty locally is mounted again with what containers wrote earlier.
    VolumeReused { path: String, volume: String },
    /// A restart cannot copy a path, because the files now mount it differently.
    MountNotRefreshed { service: String, target: String },
    /// A container lacks the local edits of these paths in it.
    EditsNotCopied { service: String, targets: Vec<String> },
    /// A nested volume hides files in the volume around it.
    FilesHidden { path: String, volume: String, outer: String, files: PathSample },
    /// A writable path is inside another mounted path, under a different spelling.
    WritesNotShared { path: String, other: String },
    /// A local file has changed since its directory was imported into a volume.
    ImportedPathChanged { path: String, file: String, volume: String },
    /// Files that were uploaded from another checkout stay in the cluster.
    UntrackedFilesKept { path: String, files: PathSample },
    /// `.rswarmignore` excludes a mounted path.
    PathIgnored { path: String },
    /// The cluster keeps the contents of a path that is missing or empty locally.
    ContentsKept { path: String, is_empty_file: bool },
    /// A process may write to a file during its upload.
    FileOpenForWriting { file: PathBuf, pid: u32 },
    /// An upload deletes files from a volume.
    FilesDeleted { path: String, files: PathSample },
    /// Files have appeared in a relative mount during a command.
    FilesStayInVolume { volume: String, target: String, files: PathSample },
    /// An upload overwrites files that containers have changed.
    FilesReplaced { path: String, volume: String, files: PathSample },
    /// Sockets, pipes or devices are left out of an upload.
    SpecialFilesSkipped { path: String, files: PathSample },
    /// Nothing is mounted on a `VOLUME` of a service's image.
    EphemeralVolume { service: String, path: String },
    /// A service that `up` adopts loses an anonymous volume.
    AnonymousVolumeLost { service: String, path: String },
    /// The registry credentials could not be stored in the cluster.
    CredentialsNotShared { cause: Failure },
    /// A warning from the cluster's admission checks.
    Cluster(String),
    /// A warning about a manifest, with its file and line if they are known.
    Manifest(String),
    /// A pattern of objects to omit matches none.
    NothingSkipped { pattern: String },
    /// A Helm hook runs on neither install nor upgrade.
    HookSkipped { object: ObjectKey, events: String },
}

impl Warning {
    /// How much attention this needs.
    pub fn level(&self) -> Level {
        match self {
            Self::ImageBuiltElsewhere { .. }
            | Self::LastBuildReused { .. }
            | Self::BuildSkipped { .. }
            | Self::HookSkipped { .. } => Level::Info,
            Self::Compose(_) | Self::UnsetVariable { .. } | Self::VolumeReused { .. } => Level::Note,
            _ => Level::Warning,
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Compose(text) | Self::Cluster(text) | Self::Manifest(text) => f.write_str(text),
            Self::UnsetVariable { file, line } => write!(
                f,
                "{file}:{line}: `$` refers to an unset variable, which expands to an empty string; use single \
                 quotes for a literal dollar sign"
            ),
            Self::NoServices => write!(f, "the files declare no services in the active profiles"),
            Self::ImageBuiltElsewhere { service, image } => write!(
                f,
                "{service} keeps the {image} that another node built; add `--build` to build and deploy \
                 it from here"
            ),
            Self::OlderImageIgnored { service, image } => write!(
                f,
                "{service} keeps its image, because the {image} on this node is not newer; to deploy that one, \
                 give it another tag"
            ),
            Self::LastBuildReused { service, image } => write!(
                f,
                "{service} uses the last build of {image}; add `--build` to rebuild it, or \
                 `--resolve-image always` to use the registry's image"
            ),
            Self::BuildSkipped { service, image } => {
                write!(f, "{service} uses the existing image {image}; add `--build` to build it")
            }
            Self::PlanUsesExistingImage { service, image } => write!(
                f,
                "{image} would be built for {service}; a dry run builds nothing, so the plan uses the \
                 existing image, without later changes to its source files"
            ),
            Self::PlanUsesPlaceholder { service, image } => write!(
                f,
                "{image} would be built for {service}; a dry run builds nothing, so the plan shows zeros \
                 for its digest"
            ),
            Self::ImageNotReplicated { image, cause } => write!(
                f,
                "this node may have the only copy of {image}, so keep it running during the update: \
                 {cause}"
            ),
            Self::Dockerfile { service, message } => write!(f, "[{service}] {message}"),
            Self::VolumeUnmounted { volume } => write!(
                f,
                "volume {volume} contains files written by containers but is no longer mounted; retrieve \
                 them with `rswarm volume export {volume}`"
            ),
            Self::NewVolume { path, volume, unused } => write!(
                f,
                "{path} gets the new volume {volume}, while the files of earlier mounts stay in {}; if \
                 the path has moved, run `rswarm volume export FORMER | rswarm volume import --replace \
                 {volume} -`",
                unused.join(", ")
            ),
            Self::DataInFormerProject { path, volume, project, former } => write!(
                f,
                "{path} starts as the new volume {volume}, without the data in {former}; if this project \
                 was called `{project}`, run `rswarm down` and add `name: {project}` to its file, or copy the data \
                 with `rswarm volume export {former} | rswarm volume import --replace {volume} -`"
            ),
            Self::VolumeReused { path, volume } => write!(
                f,
                "{path} is missing or empty locally, but keeps the data in volume {volume}; to start over, run \
                 `rswarm volume reset {volume}`"
            ),
            Self::MountNotRefreshed { service, target } => write!(
                f,
                "{service} keeps the deployed files in {target}, because that mount has changed; `rswarm up` applies it"
            ),
            Self::EditsNotCopied { service, targets } => write!(
                f,
                "{service} does not have your edits of {}, because mounted files are copies; `rswarm restart \
                 {service}` copies them",
                targets.join(", ")
            ),
            Self::FilesHidden { path, volume, outer, files } => {
                write!(f, "{path} is now volume {volume}, which hides files in volume {outer}: {files}")
            }
            Self::WritesNotShared { path, other } => write!(
                f,
                "{path} is inside {other}, but containers that mount {other} do not see writes to it"
            ),
            Self::ImportedPathChanged { path, file, volume } => write!(
                f,
                "{path}/{} has changed since it was imported, and an imported path is not uploaded; \
                 `rswarm volume import --replace {volume} {path}` replaces all of its files",
                file.escape_debug()
            ),
            Self::UntrackedFilesKept { path, files } => write!(
                f,
                "{path} keeps files that were uploaded from another checkout and are missing from this \
                 one: {files}"
            ),
            Self::PathIgnored { path } => {
                write!(f, "{path} is mounted, but .rswarmignore excludes it, so its files are not uploaded")
            }
            Self::ContentsKept { path, is_empty_file } => write!(
                f,
                "{path} is missing or empty locally, so the cluster keeps its contents{}",
                if *is_empty_file { "; to clear the file, leave a blank line in it" } else { "" }
            ),
            Self::FileOpenForWriting { file, pid } => write!(
                f,
                "process {pid} has {} open for writing, so its copy may be inconsistent",
                file.display()
            ),
            Self::FilesDeleted { path, files } => {
                write!(f, "files removed locally from {path} will also be deleted from its volume: {files}")
            }
            Self::FilesStayInVolume { volume, target, files } => write!(
                f,
                "new files in {target} are not copied to your directory: {files}; fetch them with `rswarm compose cp` or \
                 `rswarm volume export {volume}`"
            ),
            Self::FilesReplaced { path, volume, files } => write!(
                f,
                "{path}: replacing {files} after taking snapshot `before-upload-…` of volume {volume}; \
                 delete the snapshot with `rswarm volume rm --snapshot` on its node"
            ),
            Self::SpecialFilesSkipped { path, files } => {
                write!(f, "{path}: sockets, pipes and devices are not uploaded: {files}")
            }
            Self::EphemeralVolume { service, path } => write!(
                f,
                "{service} loses the data in {path}, a VOLUME of its image, whenever a task is replaced; \
                 mount a named volume there"
            ),
            Self::AnonymousVolumeLost { service, path } => write!(
                f,
                "the current tasks of {service} were started without persistent anonymous volumes, so \
                 their replacements get an empty {path}; save the files with `rswarm cp TASK:{path} \
                 DIRECTORY`"
            ),
            Self::CredentialsNotShared { cause } => {
                write!(f, "cannot store the registry credentials in the cluster: {cause}")
            }
            Self::NothingSkipped { pattern } => write!(f, "--skip {pattern} matches no object"),
            Self::HookSkipped { object, events } => {
                write!(f, "skipping {object}, a Helm hook for `{events}`")
            }
        }
    }
}
