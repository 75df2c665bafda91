//! Finds the mounts at which a deployment replaces one volume with another, as renaming a volume's key does.

use crate::model::{Declaration, DeclaredSet, Mount, ServiceSpec, Upload, VolumeState, local_name};
use crate::state::State;
use std::fmt;
use std::path::Path;

/// Returns warnings about the volume data that a service or cron job would leave behind if it were updated to `spec`.
/// `set` is the stack being deployed, if any.
pub fn switch_warnings(state: &State, set: Option<&DeclaredSet>, spec: &ServiceSpec) -> Vec<String> {
    let warning = |switch: VolumeSwitch<'_>| {
        let VolumeSwitch { writer, old, new, target, .. } = switch;
        let place =
            if switch.old_target == target { "there".into() } else { format!("to {}", switch.old_target) };
        let writer = if writer == spec.name { "it" } else { writer };
        // Suggest a fix only for stacks, because the fix is a change to a Compose file.
        let has_fix = set.is_some() && switch.starts_empty(state);
        let fix = if has_fix { format!("; {}", switch.suggested_fix()) } else { String::new() };
        format!(
            "{} now mounts {new} at {target}; files that {writer} wrote {place} earlier remain in {old}{fix}",
            spec.name
        )
    };
    find_volume_switches(state, set, spec).into_iter().map(warning).collect()
}

/// Describes the first volume that deploying the stack `set` would replace with an empty one.
pub(crate) fn describe_renamed_volume(state: &State, set: &DeclaredSet) -> Option<String> {
    let mut all_switches =
        set.services.iter().flat_map(|it| find_volume_switches(state, Some(set), &it.spec));
    let switch = all_switches.find(|it| it.starts_empty(state))?;
    let VolumeSwitch { writer, old, new, .. } = switch;
    let fix = if set.source_kind().is_kubernetes() {
        "to keep the data, keep the old claim".into()
    } else {
        switch.suggested_fix()
    };
    Some(format!("replaces {old} of {writer} with {new}, which starts empty; {fix}"))
}

struct VolumeSwitch<'a> {
    /// The service or cron job that had the old volume.
    writer: &'a str,
    old: Source<'a>,
    new: Source<'a>,
    old_target: &'a str,
    target: &'a str,
}

impl VolumeSwitch<'_> {
    /// Whether the new volume starts empty: it has no known data, is not a host path, and is not one directory of the project
    /// in place of another, which brings its own files.
    fn starts_empty(&self, state: &State) -> bool {
        let has_data = |name: &str| {
            state.volume(name).is_some_and(|volume| volume.state != VolumeState::Unplaced)
                || state.volumes().any(|(_, names)| names.contains(name))
        };
        let brings_files = self.old.is_directory() && self.new.is_directory();
        !brings_files && !matches!(self.new, Source::Named(name) if name.starts_with('/') || has_data(name))
    }

    fn suggested_fix(&self) -> String {
        match (self.old, self.new) {
            (Source::Named(old), Source::Named(_))
                if !self.old.is_directory() && !self.new.is_directory() =>
            {
                format!("to keep the data, give the new volume `name: {}`", local_name(old))
            }
            (Source::Named(_), Source::Anonymous) => "to keep the data, mount the old volume".into(),
            _ => "to keep the data, copy it with `rswarm volume export` and `import`".into(),
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Source<'a> {
    Named(&'a str),
    Anonymous,
}

impl Source<'_> {
    /// Whether this is an uploaded directory or a host path.
    fn is_directory(self) -> bool {
        matches!(self, Self::Named(name) if Upload::is_volume(name) || name.starts_with('/'))
    }
}

impl fmt::Display for Source<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Named(path) if path.starts_with('/') => write!(f, "the host's {path}"),
            Self::Named(name) => write!(f, "volume {name}"),
            Self::Anonymous => f.write_str("an anonymous volume"),
        }
    }
}

/// Compares `after` with the specs that run. One that still waits for its dependencies has written nothing.
fn find_volume_switches<'a>(
    state: &'a State,
    set: Option<&DeclaredSet>,
    after: &'a ServiceSpec,
) -> Vec<VolumeSwitch<'a>> {
    if let Some(service) = state.service_by_name(&after.name) {
        return compare_mounts(&service.spec, after, is_compose(&service.declaration));
    }
    if let Some(cron) = state.cron_job(&after.name) {
        return compare_mounts(&cron.job, after, false);
    }
    // The Kubernetes API writes one object at a time, so what its sets leave out is not dropped.
    let whole_set = set.filter(|set| set.origin != crate::model::Manifest::API_ORIGIN);
    let Some(set) = whole_set.filter(|_| local_volumes(after).next().is_some()) else { return Vec::new() };
    // A new service may be a renamed one, so compare it with the services and cron jobs that the stack no longer
    // declares.
    let is_dropped = |name: &str, declaration: &Option<Declaration>| {
        declaration.as_ref().is_some_and(|it| it.is_owned_by(&set.owner))
            && !set.keep.contains(name)
            && set.services.iter().all(|it| it.spec.name != name)
    };
    let services =
        state.services().filter(|it| it.run_of.is_none() && is_dropped(&it.spec.name, &it.declaration));
    let jobs = state.cron_jobs().filter(|it| is_dropped(&it.name, &it.declaration));
    services
        .flat_map(|it| compare_mounts(&it.spec, after, is_compose(&it.declaration)))
        .chain(jobs.flat_map(|it| compare_mounts(&it.job, after, false)))
        .filter(|switch| {
            switch.starts_empty(state) && !set.services.iter().any(|it| mounts_named(&it.spec, switch.old))
        })
        .collect()
}

fn compare_mounts<'a>(
    before: &'a ServiceSpec,
    after: &'a ServiceSpec,
    keeps_anonymous: bool,
) -> Vec<VolumeSwitch<'a>> {
    let is_named_volume = |source: Source<'_>| source != Source::Anonymous && !source.is_directory();
    let added = local_volumes(after).find(|(new, _)| is_named_volume(*new) && !mounts_named(before, *new));
    let switch = |(old, old_target): (Source<'a>, &'a str)| {
        let (new, target) = match local_volumes(after).find(|(_, at)| Path::new(at) == Path::new(old_target))
        {
            Some((new, _)) => (new, old_target),
            // A volume's name and its path can change together.
            None => added.filter(|_| before.name == after.name && is_named_volume(old))?,
        };
        let is_left_behind = match old {
            Source::Named(_) => !mounts_named(after, old),
            Source::Anonymous => keeps_anonymous && (new != old || before.name != after.name),
        };
        is_left_behind.then_some(VolumeSwitch { writer: &before.name, old, new, old_target, target })
    };
    local_volumes(before).filter_map(switch).collect()
}

/// Whether a service belongs to a Compose project. Only then do its anonymous volumes outlive its tasks.
fn is_compose(declaration: &Option<Declaration>) -> bool {
    declaration.as_ref().is_some_and(|it| it.compose.is_some())
}

fn mounts_named(spec: &ServiceSpec, source: Source<'_>) -> bool {
    let binds =
        spec.task.mounts().filter_map(|mount| mount.writable_data_path().or(mount.read_only_data_path()));
    spec.task.volumes().chain(binds).any(|name| Source::Named(name) == source)
}

/// The volumes and writable host paths whose files exist only on the task's node, with their mount paths.
fn local_volumes(service: &ServiceSpec) -> impl Iterator<Item = (Source<'_>, &str)> {
    service.task.mounts().filter_map(|mount| match mount {
        Mount::Volume { source, spec, read_only: false, upload: None, .. }
            if source.is_empty() && spec.options.is_empty() =>
        {
            Some((Source::Anonymous, mount.target()))
        }
        _ => Some((Source::Named(mount.local_volume_name().or(mount.writable_data_path())?), mount.target())),
    })
}
