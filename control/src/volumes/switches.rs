//! Finds the mounts at which a deployment replaces one volume with another, as renaming a volume's key does.

use crate::model::{Mount, ServiceSpec, Upload, VolumeState, local_name};
use crate::state::State;

/// Warnings about the data that a service or cron job in `state` leaves behind if it gets `spec`.
pub fn switch_warnings(state: &State, spec: &ServiceSpec) -> Vec<String> {
    let warning = |switch: Switch<'_>| {
        let Switch { old, new, target } = switch;
        let fix = if switch.is_rename(state) { format!("; {}", switch.fix()) } else { String::new() };
        format!(
            "{} now mounts volume {new} at {target}; files that it wrote there earlier remain in volume {old}{fix}",
            spec.name
        )
    };
    switches(state, spec).into_iter().map(warning).collect()
}

/// Describes the first volume that `spec` replaces with an empty one.
pub(crate) fn describe_renamed_volume(state: &State, spec: &ServiceSpec) -> Option<String> {
    let switch = switches(state, spec).into_iter().find(|it| it.is_rename(state))?;
    let Switch { old, new, .. } = switch;
    Some(format!("replaces volume {old} of {} with {new}, which starts empty; {}", spec.name, switch.fix()))
}

struct Switch<'a> {
    old: &'a str,
    new: &'a str,
    target: &'a str,
}

impl Switch<'_> {
    /// Whether both volumes have names that users chose, and the new one has no known data.
    fn is_rename(&self, state: &State) -> bool {
        [self.old, self.new].iter().all(|name| !Upload::is_volume(name) && !name.starts_with('/'))
            && state.volume(self.new).is_none_or(|it| it.state == VolumeState::Unplaced)
            && !state.volumes().any(|(_, names)| names.contains(self.new))
    }

    fn fix(&self) -> String {
        format!("to keep the data, give the new volume `name: {}`", local_name(self.old))
    }
}

fn switches<'a>(state: &'a State, after: &'a ServiceSpec) -> Vec<Switch<'a>> {
    let before = state.service_by_name(&after.name).map(|it| it.desired_spec());
    let Some(before) = before.or_else(|| state.cron_job(&after.name).map(|it| &it.job)) else {
        return Vec::new();
    };
    let switch = |mount: &'a Mount| {
        let (old, target) = (mount.local_volume_name()?, mount.target());
        let mounted = || after.task.mounts().filter_map(|it| Some((it.local_volume_name()?, it.target())));
        let (new, _) = mounted().find(|(_, at)| *at == target)?;
        mounted().all(|(name, _)| name != old).then_some(Switch { old, new, target })
    };
    before.task.mounts().filter_map(switch).collect()
}
