//! The tasks of the last look. In a large cluster, the list of all tasks is most of what a look costs the manager, so only
//! those of services with news are asked for again.

use crate::pb;
use rswarm_client::{Client, Result};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Fewer tasks than these are always asked for.
const TASKS_MIN: usize = 2_000;
/// With news of more services than these, all tasks are asked for.
const SERVICES_MAX: usize = 32;
/// The longest time without all tasks. Some changes are no events, such as that of a task's readiness.
const WHOLE_EVERY: Duration = Duration::from_secs(30);

/// The services whose tasks may have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct News {
    /// Their ids.
    pub(super) services: BTreeSet<String>,
    /// Whether any may have, because a node has changed.
    pub(super) is_about_all: bool,
}

impl News {
    /// Notes a service.
    pub(super) fn add(&mut self, service: &str) {
        if self.services.len() < SERVICES_MAX {
            self.services.insert(service.to_owned());
        } else {
            self.is_about_all |= !self.services.contains(service);
        }
    }
}

/// The tasks that a manager has listed.
#[derive(Debug, Default)]
pub struct KnownTasks {
    list: pb::ListTasksResponse,
    /// When all were asked for.
    whole_at: Option<Instant>,
}

impl KnownTasks {
    /// All tasks as they are now.
    pub(super) async fn renew(&mut self, client: &mut Client, news: News) -> Result<pb::ListTasksResponse> {
        let brief = pb::ListTasksRequest { brief: true, ..Default::default() };
        let now = Instant::now();
        if self.are_most_known(&news, now) {
            if news.services.is_empty() {
                return Ok(self.list.clone());
            }
            let request =
                pb::ListTasksRequest { services: news.services.iter().cloned().collect(), ..brief.clone() };
            // A service that has been removed is refused.
            if let Ok(part) = client.tasks(request).await {
                self.replace(&news.services, part);
                return Ok(self.list.clone());
            }
        }
        self.list = client.tasks(brief).await?;
        self.whole_at = Some(now);
        Ok(self.list.clone())
    }

    fn are_most_known(&self, news: &News, now: Instant) -> bool {
        let is_young = self.whole_at.is_some_and(|at| now.duration_since(at) < WHOLE_EVERY);
        is_young && !news.is_about_all && self.list.tasks.len() >= TASKS_MIN
    }

    /// A brief list has the spec of a task with an earlier one of the same service, so services are replaced as a whole.
    fn replace(&mut self, services: &BTreeSet<String>, part: pb::ListTasksResponse) {
        self.list.tasks.retain(|task| !services.contains(&task.service));
        self.list.tasks.extend(part.tasks);
        self.list.lost_nodes = part.lost_nodes;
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
    fn the_tasks_of_services_with_news_are_replaced_and_the_others_stay() {
        let mut known = KnownTasks { list: list([("web", "1"), ("db", "2"), ("job", "3")]), whole_at: None };
        known.replace(&["web".into(), "job".into()].into(), list([("web", "4"), ("web", "5")]));
        assert_eq!(known.list, list([("db", "2"), ("web", "4"), ("web", "5")]));
    }

    #[test]
    fn all_tasks_are_asked_for_if_they_are_few_or_old_or_the_news_are_many() {
        let now = Instant::now();
        let known = |count| KnownTasks { list: list(vec![("web", "1"); count]), whole_at: Some(now) };
        let mut news = News::default();
        (0..SERVICES_MAX).chain([0]).for_each(|number| news.add(&number.to_string()));
        assert!(known(TASKS_MIN).are_most_known(&news, now));
        assert!(!known(TASKS_MIN - 1).are_most_known(&news, now));
        assert!(!known(TASKS_MIN).are_most_known(&news, now + WHOLE_EVERY));
        news.add("one more");
        assert!(!known(TASKS_MIN).are_most_known(&news, now));
    }
}
