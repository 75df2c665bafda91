//! Caches the task list between refreshes. In a large cluster, listing all tasks dominates the manager's cost, so only
//! the tasks of changed services are fetched again.

use crate::pb;
use rswarm_client::{Client, Result};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The minimum task count for incremental refreshes. Smaller lists are always fetched in full.
const INCREMENTAL_TASKS_MIN: usize = 2_000;
/// With more changed services than this, all tasks are fetched.
const CHANGED_SERVICES_MAX: usize = 32;
/// The maximum time between full fetches. Some changes, such as a task's readiness, emit no event.
const FULL_FETCH_INTERVAL: Duration = Duration::from_secs(30);

/// The services whose tasks may have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ChangedServices {
    /// The IDs of the changed services.
    pub(super) services: BTreeSet<String>,
    /// Whether all services may be affected, because a node has changed.
    pub(super) affects_all: bool,
}

impl ChangedServices {
    /// Records a changed service.
    pub(super) fn add(&mut self, service: &str) {
        if self.services.len() < CHANGED_SERVICES_MAX {
            self.services.insert(service.to_owned());
        } else {
            self.affects_all |= !self.services.contains(service);
        }
    }
}

/// A cached copy of the cluster's task list.
#[derive(Debug, Default)]
pub struct TaskCache {
    pub(super) list: Arc<pb::ListTasksResponse>,
    /// When all tasks were last fetched.
    full_fetch_at: Option<Instant>,
}

impl TaskCache {
    /// Brings the list up to date.
    pub(super) async fn refresh(&mut self, client: &mut Client, changed: ChangedServices) -> Result<()> {
        let brief_request = pb::ListTasksRequest { brief: true, ..Default::default() };
        let now = Instant::now();
        if self.can_refresh_partially(&changed, now) {
            if changed.services.is_empty() {
                return Ok(());
            }
            let request = pb::ListTasksRequest {
                services: changed.services.iter().cloned().collect(),
                ..brief_request.clone()
            };
            // Fall back to a full fetch if this fails, as it does when one of the services has been removed.
            if let Ok(part) = client.tasks(request).await {
                self.replace(&changed.services, part);
                return Ok(());
            }
        }
        self.list = Arc::new(client.tasks(brief_request).await?);
        self.full_fetch_at = Some(now);
        Ok(())
    }

    fn can_refresh_partially(&self, changed: &ChangedServices, now: Instant) -> bool {
        let is_recent = self.full_fetch_at.is_some_and(|at| now.duration_since(at) < FULL_FETCH_INTERVAL);
        is_recent && !changed.affects_all && self.list.tasks.len() >= INCREMENTAL_TASKS_MIN
    }

    /// Replaces all cached tasks of `services`. Tasks cannot be replaced individually, because in a `brief` response
    /// they share their specs.
    fn replace(&mut self, services: &BTreeSet<String>, part: pb::ListTasksResponse) {
        let list = Arc::make_mut(&mut self.list);
        list.tasks.retain(|task| !services.contains(&task.service));
        list.tasks.extend(part.tasks);
        list.lost_nodes = part.lost_nodes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(tasks: impl IntoIterator<Item = (&'static str, &'static str)>) -> pb::ListTasksResponse {
        let task = |(service, id): (&str, &str)| pb::Task {
            service: service.into(),
            id: id.into(),
            ..Default::default()
        };
        pb::ListTasksResponse { tasks: tasks.into_iter().map(task).collect(), ..Default::default() }
    }

    #[test]
    fn only_the_tasks_of_changed_services_are_replaced() {
        let mut cache =
            TaskCache { list: list([("web", "1"), ("db", "2"), ("job", "3")]).into(), full_fetch_at: None };
        cache.replace(&["web".into(), "job".into()].into(), list([("web", "4"), ("web", "5")]));
        assert_eq!(*cache.list, list([("db", "2"), ("web", "4"), ("web", "5")]));
    }

    #[test]
    fn all_tasks_are_fetched_if_the_cache_is_small_or_old_or_many_services_changed() {
        let now = Instant::now();
        let cache =
            |count| TaskCache { list: list(vec![("web", "1"); count]).into(), full_fetch_at: Some(now) };
        let mut changed = ChangedServices::default();
        (0..CHANGED_SERVICES_MAX).chain([0]).for_each(|number| changed.add(&number.to_string()));
        assert!(cache(INCREMENTAL_TASKS_MIN).can_refresh_partially(&changed, now));
        assert!(!cache(INCREMENTAL_TASKS_MIN - 1).can_refresh_partially(&changed, now));
        assert!(!cache(INCREMENTAL_TASKS_MIN).can_refresh_partially(&changed, now + FULL_FETCH_INTERVAL));
        changed.add("one more");
        assert!(!cache(INCREMENTAL_TASKS_MIN).can_refresh_partially(&changed, now));
    }
}
