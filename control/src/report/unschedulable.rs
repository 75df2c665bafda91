//! Warns about services that no node can run.

use crate::ids::ServiceId;
use crate::model::{Availability, matching};
use crate::reconcile::convergence;
use crate::reconcile::scheduler;
use crate::state::State;

/// A warning if a service's image was built for none of the nodes' platforms.
pub(crate) fn platform_warning(state: &State, service: ServiceId) -> Option<String> {
    let spec = state.service(service)?.desired_spec();
    let placement = &spec.task.placement;
    let mut nodes = state.nodes().filter(|node| node.availability != Availability::Drain).peekable();
    nodes.peek()?;
    if nodes.any(|node| matching::supports_node_platform(placement, node)) {
        return None;
    }
    let platforms: Vec<_> = placement.platforms.iter().map(ToString::to_string).collect();
    Some(format!(
        "no node can run the image of {}, which is only for {}; build it for the nodes with `--platform`",
        spec.name,
        platforms.join(" and ")
    ))
}

/// Why no node is eligible for a global service's tasks; `None` if some node is eligible or already has a task. No
/// pending task carries the reason, because an ineligible node gets no slot.
pub fn global_service_reasons(state: &State, service: ServiceId) -> Option<String> {
    let service = state.service(service).filter(|service| service.spec.mode.is_global())?;
    if convergence::total_task_count(state, service) > 0 {
        return None;
    }
    let failures = scheduler::eligibility_failures(state, &service.spec.name, &service.spec.task)?;
    Some(format!("{} has no tasks: {failures}", service.spec.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Mode;
    use crate::testing::{Testbed, spec, with_task};

    #[test]
    fn a_global_service_that_fits_nowhere_says_why() {
        let mut testbed = Testbed::new();
        testbed.node("n1", 64);
        let requested = |name: &str, constraint: &str| {
            let constraint = constraint.parse().expect("a constraint");
            let mut spec = with_task(spec(name, 1), |task| task.placement.constraints.push(constraint));
            spec.mode = Mode::Global;
            spec
        };
        let fits = testbed.service(requested("fits", "node.hostname==n1"));
        let lost = testbed.service(requested("lost", "node.labels.disk==ssd"));
        testbed.tick();
        assert_eq!(global_service_reasons(&testbed.state, fits), None);
        let report = global_service_reasons(&testbed.state, lost).expect("no node has the label");
        expect_test::expect!["lost has no tasks: no suitable node (1 node not ready; node.labels.disk==ssd does not hold on 1 node; n1 has no node.labels.disk)"]
            .assert_eq(&report);
        let replicated = testbed.service(spec("none", 0));
        assert_eq!(global_service_reasons(&testbed.state, replicated), None, "it is to have no tasks");
    }
}
