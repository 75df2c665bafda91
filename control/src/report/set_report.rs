//! What a client is told after a set was applied, rolled back or removed.

use crate::admission::{ObjectOutcome, object_outcomes};
use crate::leader::rollout::RequestCommit;
use crate::model::DeclaredSet;
use crate::report::service_warnings::{cron_job_warnings, warnings_by_service};
use crate::rules::access::View;
use crate::state::State;
use crate::{leader::sync, reconcile::volumes};

/// The result of a request about a set.
#[derive(Clone, Debug)]
pub struct SetReport {
    /// The number of the release that the request created, if any.
    pub release: Option<u64>,
    /// What happened to each object.
    pub objects: Vec<ObjectOutcome>,
    /// The objects that are removed once the release has succeeded.
    pub deferred: Vec<ObjectOutcome>,
    /// Warnings, such as those about volumes that several services write to.
    pub warnings: Vec<String>,
}

impl SetReport {
    /// Compares the states before and after the request.
    pub fn new(before: &State, after: &State, commit: RequestCommit, set: &DeclaredSet) -> Self {
        Self::compare(before, after, after, commit, set)
    }

    /// Like [`Self::new`], for the objects that a caller sees. Their warnings come from the `full_state` after the
    /// request, because they depend on the ports and routes of all namespaces.
    pub fn in_view(
        before: &View,
        after: &View,
        full_state: &State,
        commit: RequestCommit,
        set: &DeclaredSet,
    ) -> Self {
        Self::compare(before, after, full_state, commit, set)
    }

    fn compare(
        before: &State,
        after: &State,
        full_state: &State,
        commit: RequestCommit,
        set: &DeclaredSet,
    ) -> Self {
        let release =
            after.releases_of(&set.owner).into_iter().find(|release| commit.created_release(release));
        // Omit the services and cron jobs of the release that a rollback left unchanged.
        let rollback = release.filter(|release| release.rollback_to.is_some());
        let is_unchanged = |name: &String| {
            // A restored config also replaces the tasks of a service that the rollback omits.
            let [old, new] =
                [before, after].map(|state| state.service_by_name(name).map(|service| service.spec_version));
            old == new && rollback.is_some_and(|release| release.unnamed.contains(name))
        };
        let mut objects = object_outcomes(before, after, set);
        objects
            .retain(|object| !matches!(object.kind, "service" | "cron job") || !is_unchanged(&object.name));

        let service_of =
            |object: &ObjectOutcome| after.service_by_name(&object.name).filter(|_| object.kind == "service");
        let services: Vec<_> = objects.iter().filter_map(service_of).map(|service| service.id).collect();
        let mut by_service = warnings_by_service(full_state, &services);
        let mut warnings = Vec::from_iter(sync::pause_notice(after, &set.owner));
        for object in &objects {
            if let Some(service) = service_of(object) {
                warnings.extend(by_service.remove(&service.id).unwrap_or_default());
                warnings.extend(volumes::switch_warnings(before, Some(set), service.desired_spec()));
            }
            if let Some(cron_job) = after.cron_job(&object.name).filter(|_| object.kind == "cron job") {
                warnings.extend(cron_job_warnings(full_state, &object.name));
                warnings.extend(volumes::switch_warnings(before, Some(set), &cron_job.job));
            }
        }
        let deferred = release.and_then(|release| deferred_outcomes(full_state, release)).unwrap_or_default();
        Self { release: release.map(|release| release.number), objects, deferred, warnings }
    }
}

fn deferred_outcomes(state: &State, release: &crate::model::Release) -> Option<Vec<ObjectOutcome>> {
    let now = state.cluster_time();
    let removals = crate::admission::deferred_removals(state, release, now);
    removals.first()?;
    let stack = DeclaredSet { owner: release.set.owner.clone(), ..DeclaredSet::default() };
    Some(object_outcomes(state, &state.after(&removals, now).ok()?, &stack))
}
