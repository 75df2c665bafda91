//! The routing table, indexed for serving requests: maps a request to a service, and tracks the load of each task.

use crate::canary::CanaryMeter;
use crate::counts::{CounterRegistry, Counters};
use crate::meter::DemandMeter;
use crate::table::{self, Table};
use crate::task_load::Task;
use rswarm_routes::{GatewaySettings, Request, Route, Router, Target};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A snapshot of the routing table, indexed for serving requests.
#[derive(Default)]
pub(crate) struct RoutingView {
    pub(crate) services: Vec<Service>,
    pub(crate) webhooks: Vec<table::Webhook>,
    pub(crate) ui_host: String,
    /// Maps a request to a service index and the index of a route within that service.
    router: Router<(usize, usize)>,
    challenge_responses: Vec<table::HttpChallenge>,
    pub(crate) settings: GatewaySettings,
    /// The request counters, which are carried over across routing table updates.
    pub(crate) counts: Arc<CounterRegistry>,
}

/// The path prefix of ACME HTTP-01 challenges (RFC 8555).
const CHALLENGE_PREFIX: &str = "/.well-known/acme-challenge/";

/// A service with the load of its tasks.
pub(crate) struct Service {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) routes: Vec<Route>,
    /// The tasks that get requests, with the canary tasks last.
    pub(crate) tasks: Vec<Task>,
    /// The port to use instead of a route's port, keyed by task and route port; 0 if the task does not serve the route.
    port_overrides: BTreeMap<(table::Task, u16), u16>,
    stable_count: usize,
    canary_percent: u8,
    pub(crate) canary: Option<Arc<CanaryMeter>>,
    /// Counts the requests of an autoscaled service.
    pub(crate) demand: Option<Arc<DemandMeter>>,
    pub(crate) wake_timeout: Option<Duration>,
    /// Counts requests that no task responded to.
    pub(crate) counters: Arc<Counters>,
}

impl RoutingView {
    /// Indexes a routing table. Tasks that are also in `before`, the previous view, keep their in-flight request
    /// counts.
    pub(crate) fn new(table: &Table, before: &Self) -> Self {
        let existing = before.services.iter().flat_map(|service| &service.tasks);
        let existing: BTreeMap<table::Task, &Task> = existing.map(|task| (task.endpoint, task)).collect();
        let metered = before.services.iter().filter(|it| it.canary.is_some() || it.demand.is_some());
        let metered: BTreeMap<u64, &Service> = metered.map(|service| (service.id, service)).collect();
        let counts = before.counts.clone();
        counts.retain_services(&table.services.iter().map(|service| service.name.as_str()).collect());
        let service = |service: &table::Service| {
            let versions = service.versions.iter().copied().chain(std::iter::repeat(0));
            let task = |(endpoint, version): (&table::Task, u64)| Task {
                endpoint: *endpoint,
                counters: counts.for_version(&service.name, version),
                added_at: existing.get(endpoint).map_or_else(Instant::now, |task| task.added_at),
                load: existing.get(endpoint).map(|task| task.load.clone()).unwrap_or_default(),
                unreachable_at: existing
                    .get(endpoint)
                    .map(|task| task.unreachable_at.clone())
                    .unwrap_or_default(),
            };
            let mut tasks: Vec<Task> = service.tasks.iter().zip(versions).map(task).collect();
            let previous = metered.get(&service.id);
            Service {
                id: service.id,
                port_overrides: service
                    .port_overrides
                    .iter()
                    .map(|&(task, port, own)| ((task, port), own))
                    .collect(),
                stable_count: apply_split(&mut tasks, service.split),
                canary_percent: service.split.map_or(0, |split| split.percent),
                canary: service.split.map(|split| {
                    let meter =
                        previous.and_then(|it| it.canary.clone()).filter(|it| it.version == split.version);
                    let meter = meter.unwrap_or_else(|| Arc::new(CanaryMeter::new(split.version)));
                    meter.set_tasks(&tasks);
                    meter
                }),
                demand: service
                    .autoscale
                    .map(|_| previous.and_then(|it| it.demand.clone()).unwrap_or_default()),
                wake_timeout: service.autoscale.and_then(|it| it.wake_timeout),
                name: service.name.clone(),
                routes: service.routes.clone(),
                tasks,
                counters: counts.for_version(&service.name, 0),
            }
        };
        let services: Vec<Service> = table.services.iter().map(service).collect();
        let routes = services.iter().enumerate().flat_map(|(at, service)| {
            let routes = service.routes.iter().enumerate();
            routes.map(move |(number, route)| (route, (at, number)))
        });
        let router = Router::new(routes);
        Self {
            services,
            router,
            webhooks: table.webhooks.clone(),
            ui_host: table.ui_host.clone(),
            challenge_responses: table.challenge_responses.clone(),
            settings: table.settings.clone(),
            counts,
        }
    }

    /// The response to an ACME HTTP-01 challenge, if one is pending for this host and path.
    pub(crate) fn challenge_response(&self, host: &str, path: &str) -> Option<&str> {
        let token = path.strip_prefix(CHALLENGE_PREFIX)?;
        let response = self
            .challenge_responses
            .iter()
            .find(|response| response.host == host && response.token == token)?;
        Some(&response.text)
    }

    /// The service and the route for a request.
    pub(crate) fn find(&self, request: &Request<'_>) -> Option<(&Service, &Route)> {
        let (at, number) = *self.router.find(request)?;
        let service = &self.services[at];
        Some((service, &service.routes[number]))
    }

    /// See [`Router::is_ambiguous`].
    pub(crate) fn is_ambiguous(&self, request: &Request<'_>) -> bool {
        self.router.is_ambiguous(request)
    }

    /// The service and the target for a retry. A route may have moved to another service of its namespace.
    pub(crate) fn retry_target(
        &self,
        name: &str,
        route: Option<&Route>,
        target: Target,
    ) -> Option<(&Service, Target)> {
        let same_service = self.service_named(name).map(|service| (service, target));
        let Some(route) = route.filter(|route| same_service.is_none_or(|(it, _)| !it.routes.contains(route)))
        else {
            return same_service;
        };
        let namespace = name.split_once('/').map(|it| it.0);
        let mut siblings =
            self.services.iter().filter(|it| it.name.split_once('/').map(|it| it.0) == namespace);
        let is_moved = |it: &&Route| {
            it.rule == route.rule
                && **it == Route { target: Target { port: it.target.port, ..target }, ..route.clone() }
        };
        siblings
            .find_map(|service| Some((service, service.routes.iter().find(is_moved)?.target)))
            .or(same_service)
    }

    pub(crate) fn service_named(&self, name: &str) -> Option<&Service> {
        self.services.iter().find(|service| service.name == name)
    }
}

impl Service {
    /// Applies a task's port override to a route's target. The port is 0 if the task does not serve the route.
    pub(crate) fn target_for_task(&self, task: &Task, target: Target) -> Target {
        Target {
            port: self.port_overrides.get(&(task.endpoint, target.port)).copied().unwrap_or(target.port),
            ..target
        }
    }

    /// As [`Self::choose_task`], among the tasks that serve the routes with this target.
    pub(crate) fn choose_task_for_target(
        &self,
        target: Target,
        number: u64,
        tried: &[table::Task],
    ) -> Option<&Task> {
        if self.port_overrides.is_empty() {
            return self.choose_task(number, tried);
        }
        let without_port = self.tasks.iter().filter(|task| self.target_for_task(task, target).port == 0);
        self.choose_task(
            number,
            &Vec::from_iter(without_port.map(|task| task.endpoint).chain(tried.iter().copied())),
        )
    }

    /// The task with this sticky session token.
    pub(crate) fn find_by_sticky_token(&self, token: &str) -> Option<&Task> {
        self.tasks.iter().find(|task| task.sticky_token() == token)
    }

    /// Selects a revision by weight and then a task by load, using the random `number`. Load alone would favor a canary
    /// that fails quickly. Tasks in `tried` are excluded, and a retry prefers the stable revision.
    pub(crate) fn choose_task(&self, number: u64, tried: &[table::Task]) -> Option<&Task> {
        let (stable, canary) = self.tasks.split_at(self.stable_count);
        // Choose the revision with the random number's top 16 bits, so that the choice is independent of the modulo
        // that selects a task.
        let is_canary = tried.is_empty() && (((number >> 48) * 100) >> 16) < u64::from(self.canary_percent);
        let (first, second) = if is_canary { (canary, stable) } else { (stable, canary) };
        choose_by_load(first, number, tried).or_else(|| choose_by_load(second, number, tried))
    }
}

/// Moves the canary tasks to the end, and drops the tasks of a revision that gets 0% of the traffic, so that sticky
/// sessions leave it too. Returns the number of stable tasks.
fn apply_split(tasks: &mut Vec<Task>, split: Option<table::Split>) -> usize {
    let Some(split) = split else { return tasks.len() };
    let is_canary = |task: &Task| task.counters.version == split.version;
    match split.percent {
        0 => tasks.retain(|task| !is_canary(task)),
        100.. if tasks.iter().any(is_canary) => tasks.retain(is_canary),
        _ => tasks.sort_by_key(is_canary),
    }
    tasks.partition_point(|task| !is_canary(task))
}

/// The power of two choices: picks two untried tasks at random, and returns the less loaded one.
fn choose_by_load<'a>(tasks: &'a [Task], number: u64, tried: &[table::Task]) -> Option<&'a Task> {
    let free = tasks.iter().filter(|task| !tried.contains(&task.endpoint));
    let count = if tried.is_empty() { tasks.len() } else { free.clone().count() };
    let at = |number: u64| {
        let at = number.checked_rem(count as u64)? as usize;
        if tried.is_empty() { tasks.get(at) } else { free.clone().nth(at) }
    };
    let one = at(number)?;
    let other = at((number >> 32) + 1)?;
    Some(if other.in_flight_requests() < one.in_flight_requests() { other } else { one })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(tasks: &[u8]) -> Table {
        let task = |last: &u8| table::Task { network: 1, address: [10, 0, 0, *last].into() };
        let service = table::Service {
            name: "web".into(),
            routes: vec![Route::new("a.test".parse().expect("a rule"), 80)],
            tasks: tasks.iter().map(task).collect(),
            ..table::Service::default()
        };
        Table { services: vec![service], ..Table::default() }
    }

    fn web(view: &RoutingView) -> &Service {
        view.find(&Request::get(true, "a.test", "/")).expect("a route").0
    }

    #[test]
    fn the_task_with_fewer_requests_is_chosen_and_keeps_its_load_in_the_next_table() {
        let view = RoutingView::new(&table(&[1, 2]), &RoutingView::default());
        let busy = web(&view).tasks[0].clone();
        let load = busy.begin();
        let next = RoutingView::new(&table(&[2, 1, 3]), &view);
        // The busy task is the second of the two candidates in one case, and the first in the other.
        for number in [0, 1 << 32] {
            let chosen = web(&next).choose_task(number, &[]).expect("a task");
            assert_ne!(chosen.endpoint, busy.endpoint);
        }
        assert_eq!(web(&next).tasks[1].in_flight_requests(), 1);
        drop(load);
        assert_eq!(web(&next).tasks[1].in_flight_requests(), 0);
    }

    #[test]
    fn a_revision_is_chosen_by_weight_whatever_its_number_of_tasks() {
        use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
        for (versions, percent, served, expected) in [
            ([2, 1, 2], 10, 10_000, 900..=1_100),
            ([1, 1, 1], 100, 10_000, 0..=0),
            ([2, 2, 2], 10, 10_000, 10_000..=10_000),
            ([2, 2, 2], 0, 0, 0..=0),
        ] {
            let mut table = table(&[1, 2, 3]);
            table.services[0].versions = versions.into();
            table.services[0].split = Some(table::Split { version: 2, percent });
            let view = RoutingView::new(&table, &RoutingView::default());
            let numbers = (0..10_000).map(|it| BuildHasherDefault::<DefaultHasher>::default().hash_one(it));
            let chosen: Vec<_> = numbers.filter_map(|number| web(&view).choose_task(number, &[])).collect();
            let canary = chosen.iter().filter(|task| task.counters.version == 2).count();
            assert!(
                chosen.len() == served && expected.contains(&canary),
                "{versions:?} at {percent}%: {canary}"
            );
        }
    }

    #[test]
    fn a_sticky_token_finds_its_task_while_the_task_exists() {
        let view = RoutingView::new(&table(&[1, 2]), &RoutingView::default());
        let token = web(&view).tasks[1].sticky_token();
        assert_eq!(
            web(&view).find_by_sticky_token(&token).map(|task| task.endpoint),
            Some(web(&view).tasks[1].endpoint)
        );
        let next = RoutingView::new(&table(&[1]), &view);
        assert!(
            web(&next).find_by_sticky_token(&token).is_none()
                && web(&next).find_by_sticky_token("").is_none()
        );
    }

    #[test]
    fn a_task_that_was_tried_is_not_chosen_again() {
        let view = RoutingView::new(&table(&[1, 2]), &RoutingView::default());
        let endpoints: Vec<table::Task> = web(&view).tasks.iter().map(|task| task.endpoint).collect();
        for number in 0..9 {
            assert_eq!(
                web(&view).choose_task(number, &endpoints[..1]).map(|task| task.endpoint),
                Some(endpoints[1])
            );
        }
        assert!(web(&view).choose_task(7, &endpoints).is_none());
        assert!(view.find(&Request::get(true, "b.test", "/")).is_none());
    }

    #[test]
    fn a_task_serves_a_route_at_its_own_port_or_not_at_all() {
        let tasks = [2, 3, 4].map(|last| table::Task { network: 1, address: [10, 0, 0, last].into() });
        let port_overrides = vec![(tasks[0], 80, 8080), (tasks[1], 80, 0)];
        let service =
            table::Service { name: "web".into(), tasks: tasks.into(), port_overrides, ..Default::default() };
        let view =
            RoutingView::new(&Table { services: vec![service], ..Table::default() }, &RoutingView::default());
        let web = &view.services[0];
        let target = Target { port: 80, protocol: Default::default(), keeps_host: true };
        let chosen = (0..10).filter_map(|number| web.choose_task_for_target(target, number, &[]));
        let found =
            BTreeMap::from_iter(chosen.map(|task| (task.endpoint, web.target_for_task(task, target).port)));
        assert_eq!(found, [(tasks[0], 8080), (tasks[2], 80)].into());
    }
}
