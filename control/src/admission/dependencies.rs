//! Validates new service dependencies. Existing ones are not checked again, because a service may be removed while
//! others still reference it.

use super::{DeclaredService, DeclaredSet, Rejection, validate};
use crate::model::{Dependencies, ServiceSpec, dependency_order, find_cycle_through, local_name};
use crate::state::State;
use std::collections::BTreeMap;

/// The name of the dependencies field in an apply set.
const FIELD_NAME: &str = "depends-on";

/// Checks the dependencies that `spec` adds compared with the previous spec, `before`.
pub(super) fn check_added(
    state: &State,
    spec: &ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    let is_new = |name: &&String| before.is_none_or(|before| !before.depends_on.contains_key(*name));
    let added: Vec<&String> = spec.depends_on.keys().filter(is_new).collect();
    for name in &added {
        validate::name("service", local_name(name))?;
        if **name == spec.name {
            return validate::invalid(format!("service {name} cannot depend on itself"));
        }
        if state.service_by_name(name).is_none() {
            return Err(missing_dependency_error(name, &spec.name));
        }
    }
    let dependencies_of = |name: &str| {
        if name == spec.name {
            Some(&spec.depends_on)
        } else {
            state.service_by_name(name).map(|service| &service.spec.depends_on)
        }
    };
    // A new service can be part of a cycle only if an existing service already depends on its name.
    let has_dependents = || state.services().any(|other| other.spec.depends_on.contains_key(&spec.name));
    let cycle = if added.is_empty() || !has_dependents() {
        None
    } else {
        find_cycle_through(&spec.name, dependencies_of)
    };
    cycle.map_or(Ok(()), reject_cycle)
}

/// Checks the dependencies of an apply set as a whole, since its new services may reference each other before they
/// exist.
pub(super) fn check_set(state: &State, set: &DeclaredSet) -> Result<(), Rejection> {
    let applies = |service: &&DeclaredService| {
        service.fields.contains(FIELD_NAME) || state.service_by_name(&service.spec.name).is_none()
    };
    let declared = set.services.iter().filter(applies);
    let declared: BTreeMap<&str, &Dependencies> =
        declared.map(|service| (service.spec.name.as_str(), &service.spec.depends_on)).collect();
    let exists = |name: &str| declared.contains_key(name) || state.service_by_name(name).is_some();
    for (name, dependencies) in declared.iter().filter(|(name, _)| state.service_by_name(name).is_none()) {
        if let Some(dependency) = dependencies.keys().find(|dependency| !exists(dependency)) {
            return Err(missing_dependency_error(dependency, name));
        }
    }
    let dependencies_of = |name: &str| {
        let existing = || state.service_by_name(name).map(|service| &service.spec.depends_on);
        declared.get(name).copied().or_else(existing)
    };
    let mut graph: BTreeMap<&str, &Dependencies> =
        state.services().map(|service| (service.spec.name.as_str(), &service.spec.depends_on)).collect();
    graph.extend(&declared);
    let (_, cyclic) = dependency_order(&graph);
    let cycle = cyclic
        .into_iter()
        .filter(|name| declared.contains_key(name))
        .find_map(|name| find_cycle_through(name, dependencies_of));
    cycle.map_or(Ok(()), reject_cycle)
}

fn missing_dependency_error(name: &str, dependent: &str) -> Rejection {
    Rejection::NotFound(format!("no such service: {name}, on which {dependent} depends"))
}

fn reject_cycle(cycle: String) -> Result<(), Rejection> {
    Err(Rejection::FailedPrecondition(format!("dependency cycle detected: {cycle}")))
}

#[cfg(test)]
mod tests {
    use super::super::{DeclaredService, DeclaredSet, Request};
    use crate::model::{Condition, ServiceSpec};
    use crate::testing::{Testbed, spec, testbed};
    use expect_test::{Expect, expect};

    fn on(name: &str, dependencies: &[&str]) -> ServiceSpec {
        let mut spec = spec(name, 1);
        spec.depends_on = dependencies.iter().map(|name| ((*name).to_owned(), Condition::Started)).collect();
        spec
    }

    fn create(spec: ServiceSpec) -> Request {
        Request::CreateService { spec, networks: Vec::new() }
    }

    fn update(spec: ServiceSpec) -> Request {
        Request::UpdateService { service: spec.name.clone(), version: None, spec, networks: Vec::new() }
    }

    fn set(services: &[(&str, &[&str])]) -> Request {
        let fields = ["depends-on".to_owned()];
        let declared = services.iter().map(|(name, dependencies)| DeclaredService {
            spec: on(name, dependencies),
            fields: fields.clone().into(),
            networks: Vec::new(),
        });
        let services = declared.collect();
        Request::ApplySet(DeclaredSet { owner: "shop".into(), services, ..DeclaredSet::default() })
    }

    #[rustfmt::skip]
    #[test]
    fn dependencies_must_exist_and_be_acyclic() {
        let mut testbed = testbed();
        let mut report = |request: Request, expected: Expect| expected.assert_eq(&testbed.message(&request));
        report(create(on("web", &["db"])), expect!["NotFound: no such service: db, on which web depends"]);
        report(create(on("web", &["web"])), expect!["Invalid: service web cannot depend on itself"]);
        report(create(on("web", &["-"])), expect!["Invalid: service name `-` is not allowed: use 1 to 63 letters, digits, `-` and `_`, beginning and ending with a letter or digit"]);
        report(create(on("db", &[])), expect!["done"]);
        report(create(on("api", &["db"])), expect!["done"]);
        report(create(on("web", &["api", "db"])), expect!["done"]);
        report(update(on("db", &["web"])), expect!["FailedPrecondition: dependency cycle detected: db → web → db"]);
        report(Request::RemoveService { service: "db".into() }, expect!["done"]);
        report(update(on("web", &["api", "db"])), expect!["done"]);
        report(create(on("db", &["api"])), expect!["FailedPrecondition: dependency cycle detected: db → api → db"]);
    }

    #[rustfmt::skip]
    #[test]
    fn the_services_of_a_set_may_be_declared_in_any_order() {
        let mut testbed = testbed();
        let mut report = |request: Request, expected: Expect| expected.assert_eq(&testbed.message(&request));
        report(set(&[("a", &["b"]), ("b", &["c"]), ("c", &["a"])]), expect!["FailedPrecondition: dependency cycle detected: a → b → c → a"]);
        report(set(&[("a", &["b"]), ("b", &["c"])]), expect!["NotFound: no such service: c, on which b depends"]);
        report(set(&[("a", &["b"]), ("b", &["c"]), ("c", &[])]), expect!["done"]);
        report(set(&[("a", &[]), ("b", &["a"]), ("c", &["b"])]), expect!["done"]);
    }

    #[test]
    fn managers_of_an_older_version_are_upgraded_first() {
        let mut testbed = Testbed::new();
        testbed.service(spec("db", 1));
        let report = testbed.message(&create(on("web", &["db"])));
        assert!(report.contains("upgrade all managers first"), "{report}");
    }
}
