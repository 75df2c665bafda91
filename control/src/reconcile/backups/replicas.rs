//! Gives the volume of each replica a backup policy, from the [template](BackupPolicy::is_template) that a stack
//! declares for a name such as `db-{{.Task.Slot}}`. A volume with a policy of its own keeps that.

use super::source::check_supported;
use crate::model::{Activity, BackupPolicy, BackupSpec, Consistency};
use crate::reconcile::plan::PlanBuilder;
use crate::reconcile::volumes::ChangedVolumes;
use crate::rules::volume_use::{VolumeIndex, depends_on_node_or_task, list};
use crate::state::{Change, State};
use std::collections::BTreeSet;

/// The last state in which all policies followed their templates.
#[derive(Default)]
struct LastSettled(State);

/// Follows the replicas as they are added and removed.
pub(super) fn reconcile(builder: &mut PlanBuilder) {
    let templates = builder.select(State::backup_policy_map, BackupPolicy::is_template);
    let (last, state) = builder.cache_and_state::<LastSettled>();
    let last = std::mem::take(&mut last.0);
    if templates.is_empty() {
        return;
    }
    let is_unchanged = last.backup_policy_map().ptr_eq(state.backup_policy_map())
        && ChangedVolumes::between(&last, state).is_empty();

    let changes_before = builder.len();
    if !is_unchanged {
        let index = VolumeIndex::new(builder.state());
        for template in templates {
            for change in apply_template(builder.state(), &index, &template) {
                builder.propose(change);
            }
        }
    }
    if builder.len() == changes_before {
        let (last, state) = builder.cache_and_state::<LastSettled>();
        last.0 = state.clone();
    }
}

/// The changes that create, update and remove the policies that follow a template.
pub(crate) fn apply_template(state: &State, index: &VolumeIndex, template: &BackupPolicy) -> Vec<Change> {
    let mut changes = Vec::new();
    for name in mounted_volumes(index, &template.volume) {
        if state.backup_policy(name).is_none() {
            changes.push(new_policy(state, template, name).into_change());
        }
    }
    for existing in followers(state, &template.volume) {
        let name = &existing.volume;
        let is_used = index.users(name).next().is_some();
        if !is_used && state.volume(name).is_none() && index.copies(name).is_empty() {
            changes.push(existing.removal_change());
            continue;
        }
        // Scaling down keeps the volume, and so its backups, but leaves no container to run the hooks.
        let spec = if is_used { template.spec.clone() } else { without_hooks(&template.spec) };
        if spec != existing.spec {
            let mut policy = existing.clone();
            policy.set_spec(spec);
            changes.push(policy.into_change());
        }
    }
    changes
}

/// The policies that follow a template.
pub(crate) fn followers<'a>(state: &'a State, template: &'a str) -> impl Iterator<Item = &'a BackupPolicy> {
    let policies = state.backup_policies().map(|policy| &**policy);
    policies.filter(move |policy| !template.is_empty() && policy.template == template)
}

/// Checks that each replica's volume with this name template has one copy that can be backed up.
pub(crate) fn check_template(state: &State, index: &VolumeIndex, template: &str) -> Result<(), String> {
    let has_global_user = state.services().any(|service| {
        let spec = service.desired_spec();
        spec.mode.is_global() && spec.task.volumes().any(|source| source == template)
    });
    if has_global_user || depends_on_node_or_task(template) {
        return Err(format!(
            "volume {template} belongs to a node or a task; only the volumes of a replicated service's slots can be backed up"
        ));
    }
    check_supported(state, index, template)?;
    mounted_volumes(index, template).into_iter().try_for_each(|name| check_supported(state, index, name))
}

/// Warns about the replicas' volumes that a template does not affect.
pub(super) fn own_policy_warning(state: &State, index: &VolumeIndex, template: &str) -> Option<String> {
    let mut names = mounted_volumes(index, template);
    names.retain(|name| state.backup_policy(name).is_some_and(|policy| policy.template != template));
    let first = names.first()?;
    Some(format!(
        "x-backup does not apply to {}, whose backups were set separately; `rswarm volume backup rm {first}` changes that",
        list(&names)
    ))
}

/// Another replica's volume whose backup is in progress, if backups stop them. They then take turns, so that the
/// service stays available.
pub(super) fn awaited_replica<'a>(state: &'a State, policy: &'a BackupPolicy) -> Option<&'a str> {
    let running = followers(state, &policy.template).find(|other| other.run.is_some())?;
    (policy.spec.consistency == Consistency::Stop).then_some(running.volume.as_str())
}

/// The names that a template has in the slots that mount it.
pub(crate) fn mounted_volumes<'a>(index: &'a VolumeIndex, template: &str) -> BTreeSet<&'a str> {
    let uses = index.slots.iter().flat_map(|slot| &slot.volume_uses);
    uses.filter(|used| used.source == template).map(|used| used.name.as_str()).collect()
}

fn new_policy(state: &State, template: &BackupPolicy, volume: &str) -> BackupPolicy {
    // The original cluster may have added the same replica after its backup.
    let suspended = if state.holds(Activity::Backups) { BackupPolicy::SUSPENDED_BY_RESTORE } else { "" };
    BackupPolicy {
        volume: volume.to_owned(),
        template: template.volume.clone(),
        spec: template.spec.clone(),
        suspended: suspended.to_owned(),
        ..BackupPolicy::default()
    }
}

fn without_hooks(spec: &BackupSpec) -> BackupSpec {
    BackupSpec { before: Vec::new(), after: Vec::new(), service: String::new(), ..spec.clone() }
}
