//! The table, indexed for serving requests: maps an address to a service, and tracks the load of each task.

use crate::counts::{CounterRegistry, Counters};
use crate::table::{self, Table};
use rswarm_routes::{GatewaySettings, Request, Route, Router};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The services of one table.
#[derive(Default)]
pub(crate) struct RoutingView {
    services: Vec<Service>,
    /// Maps a request to a service index and the index of a route within that service.
    router: Router<(usize, usize)>,
    challenge_responses: Vec<table::HttpChallenge>,
    pub(crate) settings: GatewaySettings,
    /// The request counters, shared by all views.
    pub(crate) counts: Arc<CounterRegistry>,
}

/// The path prefix of ACME HTTP-01 challenges (RFC 8555).
const CHALLENGE_PREFIX: &str = "/.well-known/acme-challenge/";

/// A service with the load of its tasks.
pub(crate) struct Service {
    pub(crate) name: String,
    pub(crate) routes: Vec<Route>,
    pub(crate) tasks: Vec<Task>,
    /// Counts requests that no task responded to.
    pub(crate) counters: Arc<Counters>,
}

/// A task, and its number of in-flight requests from this gateway.
#[derive(Clone)]
pub(crate) struct Task {
    pub(crate) endpoint: table::Task,
    /// Counts the requests of the task's version.
    pub(crate) counters: Arc<Counters>,
    load: Arc<AtomicUsize>,
    /// When the task was last found unreachable. Without a quorum, no table update reports that its node is lost.
    unreachable_at: Arc<Mutex<Option<Instant>>>,
}

/// How long an unreachable task is avoided in favor of other tasks.
const AVOID_PERIOD: Duration = Duration::from_secs(5);

/// A guard that counts a request toward a task's load until it is dropped.
pub(crate) struct LoadGuard(Arc<AtomicUsize>);

impl RoutingView {
    /// Builds the view of a table. Tasks that are also in `before` keep their load.
    pub(crate) fn new(table: &Table, before: &Self) -> Self {
        let existing = before.services.iter().flat_map(|service| &service.tasks);
        let existing: BTreeMap<table::Task, &Task> = existing.map(|task| (task.endpoint, task)).collect();
        let counts = before.counts.clone();
        counts.retain_services(&table.services.iter().map(|service| service.name.as_str()).collect());
        let service = |service: &table::Service| {
            let versions = service.versions.iter().copied().chain(std::iter::repeat(0));
            let task = |(endpoint, version): (&table::Task, u64)| Task {
                endpoint: *endpoint,
                counters: counts.for_version(&service.name, version),
                load: existing.get(endpoint).map(|task| task.load.clone()).unwrap_or_default(),
                unreachable_at: existing
                    .get(endpoint)
                    .map(|task| task.unreachable_at.clone())
                    .unwrap_or_default(),
            };
            Service {
                name: service.name.clone(),
                routes: service.routes.clone(),
                tasks: service.tasks.iter().zip(versions).map(task).collect(),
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

    pub(crate) fn service_named(&self, name: &str) -> Option<&Service> {
        self.services.iter().find(|service| service.name == name)
    }
}

impl Service {
    /// The task with this sticky session token.
    pub(crate) fn with_token(&self, token: &str) -> Option<&Task> {
        self.tasks.iter().find(|task| task.sticky_token() == token)
    }

    /// Selects a task by the power of two choices: picks two tasks using the random `number`, and returns the less
    /// loaded task. Tasks in `tried` are excluded.
    pub(crate) fn choose_task(&self, number: u64, tried: &[table::Task]) -> Option<&Task> {
        let free = self.tasks.iter().filter(|task| !tried.contains(&task.endpoint));
        let count = if tried.is_empty() { self.tasks.len() } else { free.clone().count() };
        let at = |number: u64| {
            let at = number.checked_rem(count as u64)? as usize;
            if tried.is_empty() { self.tasks.get(at) } else { free.clone().nth(at) }
        };
        let (one, other) = (at(number)?, at((number >> 32) + 1)?);
        Some(if other.in_flight_requests() < one.in_flight_requests() { other } else { one })
    }
}

impl Task {
    /// The task's sticky session token. It is the same on all nodes, and tells clients nothing about the network.
    pub(crate) fn sticky_token(&self) -> String {
        let table::Task { network, address } = self.endpoint;
        let endpoint = u64::from(network) << 32 | u64::from(u32::from(address));
        // The finalizer of SplitMix64.
        let mixed = (endpoint ^ endpoint >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        format!("{:016x}", mixed ^ mixed >> 31)
    }

    pub(crate) fn note_unreachable(&self) {
        *self.unreachable_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    pub(crate) fn is_avoided(&self) -> bool {
        self.unreachable_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .is_some_and(|at| at.elapsed() < AVOID_PERIOD)
    }

    fn in_flight_requests(&self) -> usize {
        self.load.load(Ordering::Relaxed)
    }

    /// Counts a request, until the result is dropped.
    pub(crate) fn begin(&self) -> LoadGuard {
        self.load.fetch_add(1, Ordering::Relaxed);
        LoadGuard(self.load.clone())
    }
}

impl Drop for LoadGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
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
    fn a_sticky_token_finds_its_task_while_the_task_exists() {
        let view = RoutingView::new(&table(&[1, 2]), &RoutingView::default());
        let token = web(&view).tasks[1].sticky_token();
        assert_eq!(
            web(&view).with_token(&token).map(|task| task.endpoint),
            Some(web(&view).tasks[1].endpoint)
        );
        let next = RoutingView::new(&table(&[1]), &view);
        assert!(web(&next).with_token(&token).is_none() && web(&next).with_token("").is_none());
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
}
