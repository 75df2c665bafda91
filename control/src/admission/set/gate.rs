//! Defers the updates in an apply set whose dependencies are not met, or that would interrupt a run. The set is first
//! admitted as if all of it took effect at once, so an invalid deployment is rejected before anything changes.

use super::super::{Rejection, RequestOptions, data_guard, pending};
use crate::ids::ServiceId;
use crate::model::{Declaration, DeclaredSet, PendingSpec, Reversal, Service};
use crate::orchestrator::are_dependencies_met;
use crate::state::{Change, Object, State, Transaction};
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// Which services in an apply set wait for their dependencies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DependencyGating {
    /// Both new and updated services wait for their dependencies.
    All,
    /// Only new services wait for their dependencies.
    NewServices,
    /// Dependencies are ignored.
    None,
}

/// Rewrites `changes`, which turn `before` into `ungated`, so that they respect dependencies. Returns the rewritten
/// changes and the resulting state.
pub(super) fn apply(
    before: &State,
    ungated: State,
    set: &DeclaredSet,
    changes: Vec<Change>,
    gating: DependencyGating,
    options: RequestOptions,
    now: Timestamp,
) -> Result<(Vec<Change>, State), Rejection> {
    let (mut next, mut starts) = (BTreeMap::new(), Vec::new());
    for new in set.services.iter().filter_map(|declared| ungated.service_by_name(&declared.spec.name)) {
        if gating == DependencyGating::None && new.held {
            starts.push(Change::StartService { service: new.id });
        }
        let Some(old) = before.service(new.id).filter(|old| !old.held) else { continue };
        let awaits_dependencies = gating == DependencyGating::All
            && changes_tasks_or_endpoint(old, new)
            && !are_dependencies_met(&ungated, new);
        let pending =
            (awaits_dependencies || pending::must_await_run(before, old, &new.spec, options)).then(|| {
                pending::new_pending_spec(before, new.spec.clone(), reversal_of(new.id, &changes), options)
            });
        if pending.is_some() || old.pending.is_some() {
            next.insert(new.id, (&**old, pending));
        }
    }
    let has_pending = changes.iter().any(|change| matches!(change, Change::SetPending { .. }));
    if next.is_empty() && starts.is_empty() && !has_pending {
        return Ok((changes, ungated));
    }
    if next.values().any(|(_, pending)| pending.is_some()) {
        let updates: Vec<_> =
            changes.iter().filter(|it| !matches!(it, Change::SetPending { .. })).cloned().collect();
        data_guard::apply_data_policy(before, &updates, options.data, now)?;
    }
    let mut changes = rewrite_as_pending(changes, &next);
    changes.extend(starts);
    let mut transaction = Transaction::new(before.clone(), before.applied_index() + 1, now);
    changes.iter().try_for_each(|change| transaction.apply(change)).map_err(|stale| {
        Rejection::FailedPrecondition(format!(
            "some updates must wait for their dependencies, but other changes need them first ({})\nhelp: deploy the \
             changes in two steps",
            stale.0
        ))
    })?;
    Ok((changes, transaction.state))
}

fn reversal_of(id: ServiceId, changes: &[Change]) -> Option<Reversal> {
    changes.iter().find_map(|change| match change {
        Change::UpdateService { service, reversal, .. } if *service == id => *reversal,
        _ => None,
    })
}

/// Replaces service updates with the pending specs in `next`, or drops existing pending specs.
fn rewrite_as_pending(
    changes: Vec<Change>,
    next: &BTreeMap<ServiceId, (&Service, Option<PendingSpec>)>,
) -> Vec<Change> {
    let is_pending = |id: &ServiceId| next.get(id).is_some_and(|(_, pending)| pending.is_some());
    let is_same = |id: &ServiceId| {
        next.get(id).and_then(|(old, new)| old.pending.as_deref().zip(new.as_ref())).is_some_and(
            |(old, new)| {
                let keeps_options =
                    (old.abandons_data || !new.abandons_data) && (old.interrupts || !new.interrupts);
                old.spec == new.spec
                    && keeps_options
                    && (new.reversal.is_none() || new.reversal == old.reversal)
            },
        )
    };
    let (mut rewritten, mut updated, mut last) = (Vec::new(), BTreeSet::new(), Vec::new());
    for change in changes {
        match change {
            Change::UpdateService { service, .. } if next.contains_key(&service) => {
                let (old, pending) = &next[&service];
                let mut service_changes = if is_pending(&service) { Vec::new() } else { vec![change] };
                if !is_same(&service) {
                    service_changes.push(pending::set_pending_change(old, &service_changes, pending.clone()));
                }
                rewritten.append(&mut service_changes);
                updated.insert(service);
            }
            Change::ShortenStop { service, .. } if is_pending(&service) => {}
            Change::SetPending { service, .. } if next.contains_key(&service) => {}
            // A service outside the set got a new secret version. Emit this last, since its update may be reordered.
            Change::SetPending { service, pending, .. } => {
                last.push(Change::SetPending { service, version: None, pending });
            }
            Change::Declare { object: Object::Service(id), ref declaration } if is_same(&id) => {
                let is_unchanged = |old: &Declaration| {
                    Declaration { origin: old.origin.clone(), ..declaration.clone() } == *old
                };
                if !next[&id].0.declaration.as_ref().is_some_and(is_unchanged) {
                    rewritten.push(change);
                }
            }
            change => rewritten.push(change),
        }
    }
    // The deployment matches the current specs of the remaining services, so just drop their pending specs.
    let reverted = next.values().filter(|(old, _)| !updated.contains(&old.id));
    reverted
        .map(|(old, _)| pending::set_pending_change(old, &[], None))
        .chain(rewritten)
        .chain(last)
        .collect()
}

/// Whether an update changes what a service runs, or where its clients reach it.
fn changes_tasks_or_endpoint(old: &Service, new: &Service) -> bool {
    let (old_endpoint, new_endpoint) = (&old.spec.endpoint, &new.spec.endpoint);
    new.spec.task != old.spec.task
        || old_endpoint.ports != new_endpoint.ports
        || old_endpoint.http != new_endpoint.http
}
