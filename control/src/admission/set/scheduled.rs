//! Admits the cron jobs and backup policies of an apply set. As with other objects, deploying the same settings from a
//! different origin does not count as a change.

use super::super::{Rejection, attachment, backup, cron, uploads};
use super::compose;
use super::declaration::{check_ownership, compose_project, keep_kind_of_origin, new_declaration};
use super::fields::keep_undeclared;
use super::owned::{OwnedObjects, resolve_owner};
use crate::model::{BackupSpec, CronSpec, Declaration, DeclaredService, DeclaredSet, Service};
use crate::state::{Change, State};
use std::collections::BTreeSet;

type Changes = Result<Vec<Change>, Rejection>;

/// Checks an apply set from an older client that may have ignored `x-autoscale`, `x-cron` and `x-backup`.
///
/// # Errors
/// If the deployed stack uses these extensions and the apply set would drop them.
pub fn check_older_client(state: &State, set: &DeclaredSet) -> Result<(), Rejection> {
    let owned = OwnedObjects::for_owner(state, &set.owner).only_declared();
    let is_autoscaled =
        owned.services.iter().any(|it| it.autoscale.as_ref().is_some_and(|it| it.is_declared));
    if is_autoscaled && set.autoscale.is_empty() {
        return Err(Rejection::FailedPrecondition(format!(
            "stack {} uses x-autoscale, which this client would drop\nhelp: upgrade rswarm on this machine",
            set.owner
        )));
    }
    let has_schedules = !owned.cron_jobs.is_empty() || !owned.backups.is_empty();
    if has_schedules && set.cron_jobs.is_empty() && set.backups.is_empty() {
        return Err(Rejection::FailedPrecondition(format!(
            "stack {} uses x-cron or x-backup, which this client would drop\nhelp: upgrade rswarm on this machine",
            set.owner
        )));
    }
    Ok(())
}

pub(super) fn declare_cron_job(
    state: &State,
    set: &DeclaredSet,
    declared: &DeclaredService,
    spec: &CronSpec,
) -> Changes {
    let mut job = declared.spec.clone();
    let fields = &declared.fields;
    let existing = state.cron_job(&job.name);
    let last = existing.and_then(|existing| existing.declaration.as_ref());
    let declaration = Declaration {
        compose: compose_project(set, &job, last, existing.is_none()),
        ..new_declaration(set, fields)
    };
    uploads::assign_uploads(state, set, &mut job);
    compose::apply_defaults(state, set, fields, &mut job);
    attachment::attach_declared(state, &declared.networks, &mut job)?;
    if let Some(existing) = existing {
        check_ownership(resolve_owner(&existing.name, last, &existing.job.labels), set)?;
        keep_undeclared(&mut job, fields, &existing.job, last);
    }
    skip_origin_only_changes(last, declaration, |declaration| {
        Ok(cron::put(state, spec, &job, &[], Some(declaration))?.0)
    })
}

/// Returns the cron jobs that wait for a one-shot service to their release of its `version`. Unlike services, they have
/// no pending spec to cancel, and their new code must not run without the work that it has waited for.
pub(in crate::admission) fn restore_dependent_cron_jobs(
    state: &State,
    one_shot: &Service,
    version: u64,
) -> Vec<Change> {
    let mut releases =
        one_shot.declaration.iter().flat_map(|declaration| state.releases_of(&declaration.owner));
    let Some(release) = releases.rfind(|release| release.version_of(one_shot) == Some(version)) else {
        return Vec::new();
    };
    let mut set = release.set.clone();
    super::rollback::unpin_external_data(state, &mut set);

    let restored = set.services.iter().filter_map(|declared| {
        let name = &declared.spec.name;
        state.cron_job(name).filter(|cron| cron.job.depends_on.contains_key(&one_shot.spec.name))?;
        declare_cron_job(state, &set, declared, set.cron_jobs.get(name)?).ok()
    });
    restored.flatten().collect()
}

pub(super) fn declare_backup(state: &State, set: &DeclaredSet, volume: &str, spec: &BackupSpec) -> Changes {
    let last = state.backup_policy(volume).and_then(|existing| existing.declaration.as_ref());
    let declaration = new_declaration(set, &BTreeSet::new());
    skip_origin_only_changes(last, declaration, |declaration| {
        Ok(backup::set(state, volume, spec, Some(&declaration))?.0)
    })
}

/// Returns the changes from `build_changes`, or none if they would only update the origin (where the stack was deployed
/// from).
fn skip_origin_only_changes(
    last: Option<&Declaration>,
    mut new: Declaration,
    build_changes: impl Fn(Declaration) -> Changes,
) -> Changes {
    keep_kind_of_origin(last, &mut new);
    if let Some(last) = last.filter(|last| last.origin != new.origin)
        && build_changes(Declaration { origin: last.origin.clone(), ..new.clone() })?.is_empty()
    {
        return Ok(Vec::new());
    }
    build_changes(new)
}
