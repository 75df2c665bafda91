//! The tasks that a restored cluster does not place until it is resumed.

use crate::model::{Activity, BackupPolicy, Service, Task, VolumeOrigin, VolumeState};
use crate::state::State;
use crate::state::one_shots::is_one_shot;
use crate::volume_use::VolumeUse;

pub(super) fn reason_to_wait(state: &State, task: &Task, volume_uses: &[VolumeUse]) -> Option<String> {
    let is_held = |service: &Service| {
        state.holds_work_from(Activity::OneShots, service.rollout.at) && is_one_shot(state, service)
    };
    if state.holds(Activity::OneShots) && state.service(task.service).is_some_and(|service| is_held(service))
    {
        return Some("the restored cluster is isolated; `rswarm backup resume --all` lets this run".into());
    }
    let name = volume_uses.iter().map(|used| &used.name).find(|name| awaits_restore(state, name))?;
    Some(format!(
        "volume {name} may have backups from before the cluster was restored; `rswarm volume restore {name}` restores \
         it, and `rswarm volume backup resume {name}` starts it empty"
    ))
}

fn awaits_restore(state: &State, name: &str) -> bool {
    state.backup_policy(name).is_some_and(|policy| policy.suspended == BackupPolicy::SUSPENDED_BY_RESTORE)
        && state.volume(name).is_none_or(|volume| {
            volume.state == VolumeState::Unplaced && volume.origin != VolumeOrigin::Empty
        })
        && !state.volumes().any(|(_, names)| names.contains(name))
}
