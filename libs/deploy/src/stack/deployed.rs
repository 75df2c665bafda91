//! The volumes and uploads of a stack's earlier deployments, and checks that a change to its relative mounts does not
//! hide files that containers have written.

use super::former_projects::former_project;
use crate::{Client, Failure, IntoMessage, Warning, pb};
use anyhow::Result;
use rswarm_control::model::{FileObject, FileObjectKind, FileReference, Mount, ServiceSpec, Upload};
use rswarm_control::rules::uploads;
use rswarm_formats::files::{Declared, ExistingObjects, MOUNTED_FILE_LABEL, MountedPath};
use rswarm_system::paths::PathSample;
use std::collections::BTreeMap;
use std::path::Path;
use tonic::Code;

/// The volumes, uploads and services that already exist in the cluster when a stack is deployed.
#[derive(Default)]
pub(super) struct DeployedState {
    pub(super) existing_objects: ExistingObjects,
    /// The uploads that the stack's services mount, keyed by volume name and local path.
    pub(super) uploads: BTreeMap<(String, String), Upload>,
    /// The time at which each imported volume was imported.
    pub(super) import_times: BTreeMap<String, u64>,
    stack_name: String,
    /// Whether this deployment removes the stack's services that it does not declare.
    prunes_services: bool,
    /// The specs of the stack's deployed services and cron job templates.
    services: Vec<ServiceSpec>,
    /// The names of the stopped services.
    stopped: Vec<String>,
    /// All stacks that the caller sees.
    sets: Vec<pb::SetSummary>,
}

impl DeployedState {
    /// Fetches the state left by earlier deployments. `declared` is the project as it would be deployed to an empty
    /// cluster.
    pub(super) async fn find(
        client: &mut Client,
        stack: &str,
        declared: &Declared,
        prunes: bool,
    ) -> Result<Self> {
        let mut deployed = Self { stack_name: stack.to_owned(), prunes_services: prunes, ..Self::default() };
        for kind in [FileObjectKind::Config, FileObjectKind::Secret] {
            let file_objects =
                client.fetch_file_objects::<FileObject>(kind.into(), &[], false).await?.into_iter();
            deployed
                .existing_objects
                .file_objects
                .extend(file_objects.map(|(it, _)| (it.name, it.labels.contains_key(MOUNTED_FILE_LABEL))));
        }
        let volumes = match client.control.list_cluster_volumes(pb::ListClusterVolumesRequest {}).await {
            // Some managers are not upgraded yet, so continue without support for uploads.
            Err(status) if matches!(status.code(), Code::Unimplemented | Code::FailedPrecondition) => {
                return Ok(deployed);
            }
            entry => entry.into_message()?.volumes,
        };
        deployed.existing_objects.supports_uploads = true;
        for entry in volumes {
            let current = entry.copies.iter().filter(|it| !it.stale).filter_map(|it| it.copy.as_ref());
            let imported_at = current.map(|copy| copy.imported_at_ms).max().filter(|at| *at != 0);
            if !entry.copies.is_empty() || entry.volume.is_some_and(|volume| volume.generation != 0) {
                deployed.existing_objects.volumes.insert(entry.name.clone(), imported_at.is_some());
            }
            deployed.import_times.extend(imported_at.map(|at| (entry.name, at)));
        }
        deployed.sets = client.control.list_sets(pb::ListSetsRequest::default()).await.into_message()?.sets;
        if let Some(set) = deployed.sets.iter().find(|set| set.owner == stack) {
            deployed.services = super::specs::cron_templates(client, set).await?;
            for service in super::specs::services(client, set).await? {
                deployed.stopped.extend(service.is_stopped().then(|| service.spec.name.clone()));
                deployed.services.push(service.spec);
            }
        }
        let mut all_uploads: Vec<_> =
            deployed.services.iter().flat_map(|service| uploads::spec_uploads(&service.task)).collect();
        all_uploads.sort_by_key(|(_, upload)| upload.sequence);
        deployed.uploads = all_uploads
            .into_iter()
            .map(|(volume, it)| ((volume.to_owned(), it.path.clone()), it.clone()))
            .collect();
        for mounted in declared.paths.values().filter(|it| it.volume.is_none()) {
            if deployed.has_writes(client, &mounted.name, declared).await {
                deployed.existing_objects.written_volumes.insert(mounted.name.clone());
            }
        }
        Ok(deployed)
    }

    /// The configs and secrets that the stack's containers mount.
    pub(super) fn file_references(&self) -> Vec<&FileReference> {
        let containers = self.services.iter().flat_map(|service| &service.task.containers);
        containers.flat_map(|it| it.options.configs.iter().chain(&it.options.secrets)).collect()
    }

    /// Whether the volume behind a read-only relative mount is writable by another service, or contains files that
    /// containers wrote.
    async fn has_writes(&self, client: &mut Client, volume: &str, declared: &Declared) -> bool {
        if !self.existing_objects.volumes.contains_key(volume) {
            return false;
        }
        let users: Vec<_> = self.mounts().filter(|(_, mount)| mount_source(mount) == Some(volume)).collect();
        let writes_elsewhere = |(service, mount): &(&str, &Mount)| {
            !declared.services.contains_key(*service)
                && matches!(mount, Mount::Volume { read_only: false, .. })
        };
        // If the files cannot be listed, assume writes only if the volume is still mounted. Otherwise an offline node
        // would switch services back to a volume that they no longer use.
        users.iter().any(writes_elsewhere)
            || list_written_files(client, volume, "").await.map_or(!users.is_empty(), |it| it.count > 0)
    }

    /// Checks that no new volume hides files that containers have written. Returns warnings.
    pub(super) async fn check_new_volumes(
        &self,
        client: &mut Client,
        declared: &Declared,
    ) -> Result<Vec<Warning>> {
        let is_new = |mounted: &MountedPath| {
            mounted.volume.as_ref().is_some_and(|it| !self.existing_objects.volumes.contains_key(it))
        };
        let new: Vec<(&String, &MountedPath)> =
            declared.paths.iter().filter(|(_, mounted)| is_new(mounted)).collect();
        let unmounted = self.existing_objects.volumes.keys().filter(|volume| {
            let is_path_volume = ["path", "file"]
                .iter()
                .any(|kind| volume.starts_with(&format!("{}_{kind}.", self.stack_name)));
            is_path_volume && !declared.paths.values().any(|mounted| mounted.name == **volume)
        });
        let unmounted: Vec<&str> = unmounted.map(String::as_str).collect();
        for (path, mounted) in &new {
            for (old_volume, subpath) in self.volumes_replaced_by(&mounted.name, declared) {
                let files = list_written_files(client, old_volume, "").await?;
                if files.count > 0 || self.import_times.contains_key(old_volume) {
                    return Err(replaced_volume_failure(path, mounted, (old_volume, subpath), &files).into());
                }
            }
            let surrounding =
                mounted.ancestor_volumes.iter().map(|(outer, inside)| (outer.as_str(), inside.as_str()));
            for (old_volume, inside) in surrounding {
                let files = list_written_files(client, old_volume, inside).await?;
                if files.count > 0 {
                    return Err(hidden_files_failure(path, mounted, (old_volume, inside), &files).into());
                }
            }
        }
        self.check_file_volumes(client, declared, &unmounted).await?;
        let mut warnings = self.hidden_file_warnings(client, declared).await;
        for volume in &unmounted {
            let mut users = self.mounts().filter(|(_, mount)| mount_source(mount) == Some(volume)).peekable();
            let is_dropped = users.peek().is_some()
                && users.all(|(service, _)| self.prunes_services || declared.services.contains_key(service));
            if is_dropped && list_written_files(client, volume, "").await.is_ok_and(|files| files.count > 0) {
                warnings.push(Warning::VolumeUnmounted { volume: volume.to_string() });
            }
        }
        let unused = unmounted
            .iter()
            .filter(|volume| !self.mounts().any(|(_, mount)| mount_source(mount) == Some(volume)));
        let unused: Vec<String> = unused.map(ToString::to_string).collect();
        let warning = |(path, mounted): &(&String, &MountedPath)| Warning::NewVolume {
            path: path.to_string(),
            volume: mounted.name.clone(),
            unused: unused.clone(),
        };
        warnings.extend(new.iter().filter(|_| !unused.is_empty()).map(warning));
        for (path, mounted) in new {
            warnings.extend(self.former_project_warnings(client, declared, path, &mounted.name).await);
        }
        Ok(warnings)
    }

    /// Warnings about data that a path with a new volume may have had under another project name.
    async fn former_project_warnings(
        &self,
        client: &mut Client,
        declared: &Declared,
        path: &str,
        volume: &str,
    ) -> Vec<Warning> {
        let mut warnings = Vec::new();
        for former in self.existing_objects.volumes.keys() {
            if let Some(project) = former_project(&self.stack_name, volume, former, declared, &self.sets)
                && self.may_have_data(client, former).await
            {
                warnings.push(Warning::DataInFormerProject {
                    path: path.to_owned(),
                    volume: volume.to_owned(),
                    project: project.to_owned(),
                    former: former.clone(),
                });
            }
        }
        warnings
    }

    /// Whether a volume has data from before, and the stack's services that mount it are gone or stopped.
    pub(super) async fn has_dormant_data(&self, client: &mut Client, volume: &str) -> bool {
        let mut active = self.services.iter().filter(|spec| !self.stopped.contains(&spec.name));
        self.existing_objects.volumes.contains_key(volume)
            && active.all(|spec| spec.task.volumes().all(|name| name != volume))
            && self.may_have_data(client, volume).await
    }

    /// Whether a volume has files that no upload would bring back, or its node cannot tell.
    async fn may_have_data(&self, client: &mut Client, volume: &str) -> bool {
        self.import_times.contains_key(volume)
            || !list_written_files(client, volume, "").await.is_ok_and(|files| files.count == 0)
    }

    /// Checks that containers have not modified a file whose single-file mount is being replaced by a directory mount.
    async fn check_file_volumes(
        &self,
        client: &mut Client,
        declared: &Declared,
        unmounted: &[&str],
    ) -> Result<()> {
        let files = self
            .uploads
            .iter()
            .filter(|((volume, _), it)| it.is_file && unmounted.contains(&volume.as_str()));
        for ((volume, path), _) in files {
            let is_ancestor_volume = |(outer, it): &(&String, &MountedPath)| {
                it.volume.is_some() && Path::new(path).starts_with(outer)
            };
            if let Some((outer, _)) = declared.paths.iter().rfind(is_ancestor_volume)
                && list_written_files(client, volume, "").await?.count > 0
            {
                let message = format!(
                    "mounting {outer} would use the local {path}, without the container's changes in volume {volume}"
                );
                let copy = format!("rswarm volume export {volume} | tar -xO > {path}");
                return Err(Failure::general(message)
                    .with_help(format!("remove the services, run `{copy}`, and deploy again"))
                    .into());
            }
        }
        Ok(())
    }

    /// Warnings about files that were written to a parent volume while an existing nested volume was not mounted.
    async fn hidden_file_warnings(&self, client: &mut Client, declared: &Declared) -> Vec<Warning> {
        let mut warnings = Vec::new();
        let is_mounted = |volume: &str| self.mounts().any(|(_, it)| mount_source(it) == Some(volume));
        for (path, mounted) in declared.paths.iter().filter(|(_, it)| !is_mounted(&it.name)) {
            for (outer, inside) in mounted.ancestor_volumes.iter().filter(|(outer, _)| is_mounted(outer)) {
                if let Some(files) =
                    list_written_files(client, outer, inside).await.ok().filter(|files| files.count > 0)
                {
                    warnings.push(Warning::FilesHidden {
                        path: path.clone(),
                        volume: mounted.name.clone(),
                        outer: outer.clone(),
                        files,
                    });
                }
            }
        }
        warnings
    }

    /// Finds the volumes of earlier relative bind mounts that `volume` replaces. Returns each one's name and its mount
    /// point relative to that of `volume`.
    fn volumes_replaced_by<'a>(
        &'a self,
        volume: &'a str,
        declared: &'a Declared,
    ) -> Vec<(&'a str, &'a Path)> {
        let replaced = self.mounts().filter_map(|(service, mount)| {
            let old_volume = mount_source(mount).filter(|old_volume| Upload::is_volume(old_volume))?;
            // A service that is being pruned may have been renamed, so treat every declared service as a possible
            // successor.
            let is_successor = |name: &String| {
                name == service || self.prunes_services && !declared.services.contains_key(service)
            };
            let successors = declared.services.iter().filter(|(name, _)| is_successor(name));
            let mounts: Vec<&Mount> =
                successors.flat_map(|(_, successor)| successor.spec.task.mounts()).collect();
            let is_kept = mounts.iter().any(|it| mount_source(it) == Some(old_volume));
            let subpath_in = |it: &Mount| {
                Path::new(mount.target())
                    .strip_prefix(it.target())
                    .ok()
                    .filter(|_| mount_source(it) == Some(volume))
            };
            Some((old_volume, mounts.into_iter().find_map(subpath_in).filter(|_| !is_kept)?))
        });
        replaced.collect()
    }

    fn mounts(&self) -> impl Iterator<Item = (&str, &Mount)> {
        self.services.iter().flat_map(|it| it.task.mounts().map(|mount| (it.name.as_str(), mount)))
    }
}

/// Checks that no writable local path is mounted under two spellings, which would give it two separate volumes. Returns
/// warnings.
pub(super) fn check_aliases(directory: &Path, declared: &Declared) -> Result<Vec<Warning>> {
    let resolved_paths = declared
        .paths
        .iter()
        .filter_map(|(path, it)| Some((path, it, directory.join(path).canonicalize().ok()?)));
    let resolved_paths = resolved_paths.collect::<Vec<_>>();
    let mut warnings = Vec::new();
    for (path, _, resolved) in resolved_paths.iter().filter(|(_, mounted, _)| mounted.volume.is_some()) {
        for (other, mounted, ancestor) in resolved_paths.iter().filter(|(other, ..)| other != path) {
            let Ok(subpath) = resolved.strip_prefix(ancestor) else { continue };
            if subpath.as_os_str().is_empty() {
                let message = format!("{path} and {other} are the same path, but would get separate copies");
                return Err(Failure::general(message)
                    .with_help("use the same spelling of the path in all mounts")
                    .into());
            }
            if !mounted.mount_points.contains_key(subpath.to_str().unwrap_or_default()) {
                warnings.push(Warning::WritesNotShared { path: path.to_string(), other: other.to_string() });
            }
        }
    }
    Ok(warnings)
}

/// Lists the files at or below `path` in a volume that did not come from an upload.
async fn list_written_files(client: &mut Client, volume: &str, path: &str) -> Result<PathSample> {
    let request =
        pb::CompareRequest { volume: volume.to_owned(), path: path.to_owned(), ..Default::default() };
    let written = client.uploads.compare(request).await.into_message()?.written.unwrap_or_default();
    Ok(PathSample { paths: written.paths, count: written.count })
}

/// The error for a new volume that would hide the files at the path `inside` of the existing volume `former`.
fn hidden_files_failure(
    path: &str,
    mounted: &MountedPath,
    (former, inside): (&str, &str),
    files: &PathSample,
) -> Failure {
    let copy = if mounted.is_file {
        "copy the file here with `rswarm cp`".to_owned()
    } else {
        format!(
            "stop the services, unpack `rswarm volume export {former}`, and run `tar -cC {inside} . | rswarm volume import {} -`",
            mounted.name
        )
    };
    missing_files_failure(path, mounted, (former, files), &copy)
}

/// The error for a new volume that replaces `old_volume`, which was mounted at `subpath` below the new mount point.
fn replaced_volume_failure(
    path: &str,
    mounted: &MountedPath,
    (old_volume, subpath): (&str, &Path),
    files: &PathSample,
) -> Failure {
    let export = format!("rswarm volume export {old_volume}");
    let local = Path::new(path).join(subpath);
    let copy = match (old_volume.contains("_file."), subpath.as_os_str().is_empty()) {
        (false, true) => format!("{export} | rswarm volume import {} -", mounted.name),
        (false, false) => format!("mkdir -p {0} && {export} | tar -xC {0}", local.display()),
        (true, true) => format!("{export} | tar -xO > {path}"),
        (true, false) => format!("{export} | tar -xO > {}", local.display()),
    };
    missing_files_failure(path, mounted, (old_volume, files), &format!("stop the services, and run `{copy}`"))
}

fn missing_files_failure(
    path: &str,
    mounted: &MountedPath,
    (old_volume, files): (&str, &PathSample),
    copy: &str,
) -> Failure {
    let volume = &mounted.name;
    let files = if files.count == 0 { String::new() } else { format!(": {files}") };
    Failure::general(format!(
        "{path} would become the new volume {volume}, without the files in volume {old_volume}{files}"
    ))
    .with_help(format!("{copy}. To start from the local files instead, run `rswarm volume create {volume}`"))
}

fn mount_source(mount: &Mount) -> Option<&str> {
    match mount {
        Mount::Volume { source, .. } => Some(source),
        Mount::Bind { .. } | Mount::Tmpfs { .. } => None,
    }
}
