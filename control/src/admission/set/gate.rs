//! Defers the updates in an apply set whose dependencies are not met. The set is first admitted as if all of it took
//! effect at once, so an invalid deployment is rejected before anything changes.

use super::super::{DataPolicy, Rejection, data_guard, pending};
use crate::ids::ServiceId;
use crate::model::{Declaration, DeclaredSet, PendingSpec, Service};
use crate::orchestrator::are_dependencies_met;
use crate::state::{Change, Object, State, Transaction};
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// Which services in an apply set wait for their dependencies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DependencyGating {
    /// Both new and updated services wait for their dependencies. The policy applies to volume data that the updates
    /// would strand.
    All(DataPolicy),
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
    now: Timestamp,
) -> Result<(Vec<Change>, State), Rejection> {
    let (mut next, mut starts) = (BTreeMap::new(), Vec::new());
    for new in set.services.iter().filter_map(|declared| ungated.service_by_name(&declared.spec.name)) {
        if gating == DependencyGating::None && new.held {
            starts.push(Change::StartService { service: new.id });
        }
        let Some(old) = before.service(new.id).filter(|old| !old.held) else { continue };
        let pending = match gating {
            DependencyGating::All(policy)
                if changes_tasks_or_endpoint(old, new) && !are_dependencies_met(&ungated, new) =>
            {
                let (author, rejection) = (String::new(), String::new());
                let abandons_data = policy == DataPolicy::Abandon;
                Some(PendingSpec { spec: new.spec.clone(), author, abandons_data, rejection })
            }
            _ => None,
        };
        if pending.is_some() || old.pending.is_some() {
            next.insert(new.id, (&**old, pending));
        }
    }
    let has_pending = changes.iter().any(|change| matches!(change, Change::SetPending { .. }));
    if next.is_empty() && starts.is_empty() && !has_pending {
        return Ok((changes, ungated));
    }
    if let DependencyGating::All(policy) = gating {
        let updates: Vec<_> =
            changes.iter().filter(|it| !matches!(it, Change::SetPending { .. })).cloned().collect();
        data_guard::apply_data_policy(before, &updates, policy, now)?;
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

/// Replaces service updates with the pending specs in `next`, or drops existing pending specs.
fn rewrite_as_pending(
    changes: Vec<Change>,
    next: &BTreeMap<ServiceId, (&Service, Option<PendingSpec>)>,
) -> Vec<Change> {
    let is_pending = |id: &ServiceId| next.get(id).is_some_and(|(_, pending)| pending.is_some());
    let is_same = |id: &ServiceId| {
        next.get(id)
            .and_then(|(old, new)| old.pending.as_deref().zip(new.as_ref()))
            .is_some_and(|(old, new)| old.spec == new.spec && (old.abandons_data || !new.abandons_data))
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
