//! HTTP routes on which clients get an error.

use super::{Kind, Problem, Severity, Subject};
use crate::model::NodeStatus;
use crate::report::route_status::{ParsedCertificate, RouteInspector, RouteProblem, ignored_labels_reason};
use crate::rules::http;
use crate::rules::volume_use::list;
use crate::state::State;
use crate::time::Timestamp;
use std::collections::BTreeMap;

/// The problems of routes, given the usable certificates and the wall-clock time. If several routes of a service have
/// the same problem, it is listed once.
pub fn route_problems(state: &State, certificates: &[ParsedCertificate], now: Timestamp) -> Vec<Problem> {
    let Some(settings) = state.cluster().map(|cluster| &cluster.settings) else { return Vec::new() };
    let services = http::routed_services(state);
    let inspector = RouteInspector::new(state, settings, &services, certificates, now);
    let mut problems = Vec::new();
    let mut add = |service: &crate::model::Service, severity, kind, text| {
        let subject = Subject::Service(service.spec.name.clone(), service.id);
        problems.push(Problem {
            severity,
            kind,
            subject,
            since: None,
            message: text,
            command: "rswarm http ls".into(),
        });
    };
    for routed in &services {
        let mut rules: BTreeMap<(RouteProblem, bool), Vec<String>> = BTreeMap::new();
        for route in &routed.routes {
            let has_failed_order = || {
                inspector.route_certificate(route).and_then(|it| it.order_record?.failure.as_ref()).is_some()
            };
            let is_expired = inspector.is_down_for_expiry(route);
            match inspector
                .route_problem(routed.service, route)
                .or_else(|| inspector.plain_http_problem(routed.service, route))
            {
                // These problems are already reported for the service or for the ACME order.
                None | Some(RouteProblem::NoReadyTask(_)) => {}
                Some(RouteProblem::Certificate(_)) if has_failed_order() && !is_expired => {}
                Some(problem) => rules.entry((problem, is_expired)).or_default().push(route.rule.to_string()),
            }
        }
        for ((problem, is_expired), mut rules) in rules {
            let (severity, kind) = match problem {
                RouteProblem::Certificate(_) if is_expired => (Severity::Outage, Kind::Certificate),
                RouteProblem::Certificate(_) => (Severity::Degraded, Kind::Certificate),
                RouteProblem::NotServed(_)
                | RouteProblem::ScaledToZero(_)
                | RouteProblem::NoBackend(_)
                | RouteProblem::Maintenance => (Severity::Warning, Kind::Route),
                _ => (Severity::Degraded, Kind::Route),
            };
            rules.dedup();
            let suffix =
                if rules.len() > 1 { format!(" and {} more", rules.len() - 1) } else { String::new() };
            add(routed.service, severity, kind, format!("route {}{suffix}: {problem}", rules[0]));
        }
    }
    for service in state.services() {
        if let Some(warning) = ignored_labels_reason(settings, service) {
            add(service, Severity::Warning, Kind::Route, warning.to_owned());
        }
    }
    // A route that is known not to work, or is in maintenance, explains the failures.
    let mut failing = failing_request_problems(state);
    failing.retain(|problem| {
        problems.iter().all(|known| (known.kind, &known.subject) != (Kind::Route, &problem.subject))
    });
    problems.extend(failing);
    if let Some((route, Some(problem))) = inspector.web_ui() {
        problems.push(Problem {
            severity: Severity::Degraded,
            kind: Kind::Route,
            subject: Subject::Cluster,
            since: None,
            message: format!("web UI at {}: {problem}", route.rule),
            command: "rswarm http ls".into(),
        });
    }
    problems.extend(inspector.webhooks().filter_map(|(sync, _, problem)| {
        Some(Problem {
            // A broken webhook is only a warning, because polling still finds new commits.
            severity: Severity::Warning,
            kind: Kind::Route,
            subject: Subject::Sync(sync.into()),
            since: None,
            message: format!("webhook: {}", problem?),
            command: "rswarm http ls".into(),
        })
    }));
    problems
}

/// The services whose requests fail at some gateway. One without a ready task is reported as such.
fn failing_request_problems(state: &State) -> Vec<Problem> {
    let mut reports = BTreeMap::<&str, Vec<_>>::new();
    for node in state.nodes().filter(|node| node.status == NodeStatus::Ready) {
        for condition in node.conditions.iter().filter(|condition| !condition.service.is_empty()) {
            reports.entry(&condition.service).or_default().push((&node.hostname, condition.since));
        }
    }
    let problems = reports.into_iter().filter_map(|(name, nodes)| {
        let service = state.service_by_name(name)?;
        state
            .tasks_of(service.id)
            .any(|task| task.is_wanted() && task.is_serving() && !state.is_lost(task))
            .then(|| Problem {
                severity: Severity::Degraded,
                kind: Kind::Route,
                subject: Subject::Service(name.to_owned(), service.id),
                since: nodes.iter().map(|(_, since)| *since).min(),
                message: format!(
                    "most of its latest HTTP requests through {} have failed",
                    list(nodes.iter().map(|(host, _)| host))
                ),
                command: "rswarm http stats".into(),
            })
    });
    problems.collect()
}
