//! Detects volumes that expose host files, through their driver options or by naming an existing volume.

use super::HostAccess;
use super::settings::Setting;
use crate::model::{
    ContainerSpec, Mount, QualifiedName, TaskSpec, VolumeSpec, is_generated_volume_name, local_name,
};
use crate::state::State;

/// Checks a named volume on its node, for a container whose [volumes are
/// restricted](crate::model::RuntimeOptions::restricts_volumes). Only the node knows the expanded name for certain, and
/// whether the volume `has_options`.
///
/// # Errors
/// If the volume is not what the mount has declared.
pub fn check_mounted_volume(name: &str, declared: &VolumeSpec, has_options: bool) -> Result<(), String> {
    let problem = if has_options && declared.options.is_empty() {
        "has driver options on this node that the mount does not declare"
    } else if is_generated_volume_name(local_name(name)) {
        "is the anonymous volume of another container"
    } else {
        return Ok(());
    };
    Err(format!("volume {name} {problem}; use another volume, or ask a cluster admin to add the mount"))
}

/// The kind of host access that a volume's driver options give, if any. The result omits the options, because they may
/// contain passwords.
pub(super) fn classify(name: &str, spec: &VolumeSpec) -> Option<Setting> {
    let kind = match spec.file_system() {
        Ok(None) => return None,
        // Treat templated options as a host volume, because a placeholder could expand to `bind`.
        Ok(Some(files)) if files.is_directory() || files.options.iter().any(|it| it.contains("{{")) => {
            HostAccess::HostVolume
        }
        Ok(Some(files)) if files.kind == "tmpfs" => return None,
        Ok(Some(files)) if files.server().is_some() => HostAccess::RemoteVolume,
        Ok(Some(_)) | Err(_) => HostAccess::HostVolume,
    };
    Some(Setting::new(kind, "the driver options of volume", name))
}

/// The names, possibly templates, of the volumes that a task mounts.
pub(super) fn names(task: &TaskSpec) -> impl Iterator<Item = &str> {
    task.mounts().filter_map(as_named_volume).map(|(name, _)| name)
}

/// A volume that a container mounts by name alone, and that has driver options on some node.
pub(super) fn find_undeclared(state: &State, container: &ContainerSpec) -> Option<Setting> {
    let mut plain_volumes =
        container.mounts.iter().filter_map(as_named_volume).filter(|(_, spec)| spec.options.is_empty());
    let copy = plain_volumes.find_map(|(name, _)| {
        let mut copies = state.volume_reports().flat_map(|report| &report.copies);
        copies.find(|copy| copy.has_options && may_be_equal(name, &copy.name))
    })?;
    Some(Setting::new(
        HostAccess::HostVolume,
        "the undeclared driver options of the existing volume",
        &copy.name,
    ))
}

/// Whether two volume names are equal for some values of their placeholders.
pub(super) fn may_be_equal(one: &str, other: &str) -> bool {
    /// The text before the first placeholder and after the last.
    fn prefix_and_suffix(name: &str) -> Option<(&str, &str)> {
        Some((name.split_once("{{")?.0, name.rsplit_once("}}")?.1))
    }
    let one = QualifiedName::parse(one);
    let other = QualifiedName::parse(other);
    let matches_pattern =
        |name: &str, (start, end): (&str, &str)| name.starts_with(start) && name.ends_with(end);
    one.namespace == other.namespace
        && match (prefix_and_suffix(one.local), prefix_and_suffix(other.local)) {
            (None, None) => one == other,
            (Some(pattern), None) => matches_pattern(other.local, pattern),
            (None, Some(pattern)) => matches_pattern(one.local, pattern),
            (Some(a), Some(b)) => {
                (a.0.starts_with(b.0) || b.0.starts_with(a.0)) && (a.1.ends_with(b.1) || b.1.ends_with(a.1))
            }
        }
}

pub(super) fn as_named_volume(mount: &Mount) -> Option<(&str, &VolumeSpec)> {
    let Mount::Volume { source, spec, .. } = mount else { return None };
    (!source.is_empty()).then_some((source.as_str(), spec))
}
