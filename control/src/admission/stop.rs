//! Shortens the stop grace period of tasks, including those that are already stopping.

use super::{AdmissionResult, Rejection, RequestResult, find_service, service};
use crate::ids::ServiceId;
use crate::level;
use crate::model::{QualifiedName, Service, ServiceSpec, sibling};
use crate::state::{Change, State};
use std::collections::BTreeSet;
use std::time::Duration;

/// The change that applies a new spec's shorter grace period to tasks that are already stopping. Tasks that stop
/// because of the new spec keep their own period, since their process may need it.
pub(super) fn shorten_stop_grace(state: &State, service: &Service, spec: &ServiceSpec) -> Option<Change> {
    let before = service.spec.task.stop_grace()?;
    let after = spec.task.stop_grace()?;
    let is_useful = after < before
        && state.feature_level() >= level::STOP_GRACE_REDUCTION
        && state.tasks_exceeding_grace(service.id, after).next().is_some();
    is_useful.then_some(Change::ShortenStop { service: service.id, stop_grace: after })
}

/// Removes a service and caps its tasks' grace period at `stop_grace`. If the service was already removed, the cap
/// still applies to its remaining tasks.
pub(super) fn remove(state: &State, text: &str, stop_grace: Duration) -> AdmissionResult {
    let (mut changes, services) = match find_service(state, text) {
        Ok(found) => (service::remove(state, text)?.0, BTreeSet::from([found.id])),
        Err(rejected) => (Vec::new(), find_removed_services(state, text, rejected)?),
    };
    changes.extend(services.iter().map(|service| Change::ShortenStop { service: *service, stop_grace }));
    let response = services.last().map_or(RequestResult::Done, |service| RequestResult::Service(*service));
    Ok((changes, response))
}

/// Finds removed services with this name or ID that still have tasks. Returns the given error if there are none.
fn find_removed_services(
    state: &State,
    text: &str,
    rejected: Rejection,
) -> Result<BTreeSet<ServiceId>, Rejection> {
    let leftover_tasks = state.tasks().filter(|task| task.is_live() && state.service(task.service).is_none());
    let matching_tasks = leftover_tasks.filter(|task| {
        let id = task.service.to_string();
        [&task.service_name, &id, &sibling(&task.service_name, &id)]
            .iter()
            .any(|it| *it == QualifiedName::normalize(text))
    });
    let services: BTreeSet<ServiceId> = matching_tasks.map(|task| task.service).collect();
    if services.is_empty() { Err(rejected) } else { Ok(services) }
}

#[cfg(test)]
mod tests {
    use crate::admission::Request;
    use crate::model::{Observed, ServiceSpec};
    use crate::testing::{Testbed, spec, with_task};
    use std::time::Duration;

    const SECOND: Duration = Duration::from_secs(1);
    const HOUR: Duration = Duration::from_secs(3600);

    fn web(replicas: u32, grace: Duration) -> ServiceSpec {
        with_task(spec("web", replicas), |task| task.containers[0].stop_grace = grace)
    }

    /// A cluster with a service of two tasks, each with a stop grace period of one hour.
    fn testbed() -> Testbed {
        let mut testbed = crate::testing::testbed();
        testbed.service(web(2, HOUR));
        testbed.settle();
        testbed
    }

    fn update(testbed: &mut Testbed, replicas: u32, grace: Duration) {
        let service = "web".into();
        let spec = web(replicas, grace);
        let request = Request::UpdateService { service, version: None, spec, networks: vec![] };
        testbed.submit(&request).expect("it is there");
        testbed.tick();
    }

    fn remove(testbed: &mut Testbed, stop_grace: Duration) -> String {
        testbed.message(&Request::RemoveServiceWithin { service: "web".into(), stop_grace })
    }

    /// The grace period of each stopping task, in seconds.
    fn graces(testbed: &Testbed) -> Vec<u64> {
        let stopping = testbed.state.tasks().filter(|task| task.is_live() && !task.is_wanted());
        stopping.filter_map(|task| task.spec.stop_grace()).map(|grace| grace.as_secs()).collect()
    }

    #[test]
    fn a_shorter_grace_period_applies_to_stopping_tasks() {
        let mut testbed = testbed();
        update(&mut testbed, 0, HOUR);
        assert_eq!(graces(&testbed), [3600, 3600]);
        update(&mut testbed, 0, HOUR * 2);
        assert_eq!(graces(&testbed), [3600, 3600]);
        update(&mut testbed, 0, SECOND);
        assert_eq!(graces(&testbed), [1, 1]);
    }

    #[test]
    fn tasks_that_an_update_replaces_keep_their_grace_period_until_the_next() {
        let mut testbed = testbed();
        update(&mut testbed, 2, SECOND * 2);
        assert_eq!(graces(&testbed), [3600]);
        let replaced = testbed.state.tasks().find(|task| !task.is_wanted()).expect("one is stopping").id;
        update(&mut testbed, 2, SECOND * 2);
        assert_eq!(graces(&testbed), [3600], "a request for the present state changes nothing");
        update(&mut testbed, 2, SECOND);
        let replaced = testbed.state.task(replaced).expect("it has not ended");
        assert_eq!(replaced.spec.stop_grace(), Some(SECOND));
    }

    #[test]
    fn the_grace_period_can_be_shortened_during_or_after_service_removal() {
        let mut testbed = testbed();
        testbed.submit(&Request::RemoveService { service: "web".into() }).expect("it is there");
        assert_eq!(graces(&testbed), [3600, 3600]);
        testbed.service(web(1, HOUR));
        testbed.settle();
        // The name now refers to the new service.
        assert_eq!(remove(&mut testbed, SECOND * 9), "done");
        assert_eq!(testbed.state.services().count(), 0);
        let mut left = graces(&testbed);
        left.sort_unstable();
        assert_eq!(left, [9, 3600, 3600]);
        assert_eq!(remove(&mut testbed, SECOND), "done");
        assert_eq!(graces(&testbed), [1, 1, 1]);

        let tasks: Vec<_> = testbed.state.tasks().map(|task| task.id).collect();
        tasks.into_iter().for_each(|task| testbed.report(task, Observed::Shutdown));
        assert_eq!(remove(&mut testbed, SECOND), "NotFound: no such service: web");
    }

    #[test]
    fn managers_of_an_earlier_version_get_no_change_that_they_do_not_know() {
        let mut testbed = Testbed::new();
        testbed.node("n1", 64);
        testbed.service(web(1, HOUR));
        testbed.settle();
        update(&mut testbed, 0, HOUR);
        update(&mut testbed, 0, SECOND);
        assert_eq!(graces(&testbed), [3600]);
    }
}
