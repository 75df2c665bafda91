//! Exceeded quotas, and services and cron jobs that violate a policy.

use super::{Kind, ObjectType, Problem, Severity, Subject};
use crate::model::namespace_of;
use crate::reconcile::namespaces;
use crate::state::State;

/// Returns warnings about quota and policy violations in `namespace`, or in all namespaces if `None`. They are shown
/// after the rules change.
pub fn rule_warnings(state: &State, namespace: Option<&str>) -> Vec<String> {
    let problems = namespace_problems(state, namespace).into_iter().take(super::LISTED_MAX);
    problems.map(|it| format!("{} {}", it.subject.name(), it.message).trim_start().to_owned()).collect()
}

pub(super) fn namespace_problems(state: &State, name_filter: Option<&str>) -> Vec<Problem> {
    let is_selected = |name: &str| name_filter.is_none_or(|name_filter| name_filter == name);
    let warning = |kind, subject, message, command| Problem {
        severity: Severity::Warning,
        kind,
        subject,
        since: None,
        message,
        command,
    };
    let services = state.services().filter(|it| it.run_of.is_none()).map(|it| (&it.spec, Some(it.id)));
    let mut problems = Vec::new();
    for (spec, id) in services.chain(state.cron_jobs().map(|it| (&it.job, None))) {
        let name = &spec.name;
        let violations = namespaces::violations(state, spec);
        if !violations.is_empty() && is_selected(namespace_of(name)) {
            let subject =
                id.map_or_else(|| Subject::CronJob(name.clone()), |id| Subject::Service(name.clone(), id));
            let command = format!("rswarm {} inspect --pretty {name}", subject.kind_name());
            problems.push(warning(Kind::Policy, subject, violations.join("; "), command));
        }
    }
    for namespace in state.namespaces().filter(|it| is_selected(&it.name)) {
        let name = &namespace.name;
        let quotas = namespaces::exhausted_quotas(state, namespace);
        if !quotas.is_empty() {
            let message = format!("namespace {name} is over its quota: {}", quotas.join(", "));
            problems.push(warning(
                Kind::Quota,
                Subject::Other(ObjectType::Namespace, name.clone()),
                message,
                format!("rswarm namespace usage {name}"),
            ));
        }
    }
    problems
}
