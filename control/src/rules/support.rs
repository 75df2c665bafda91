//! Whether the managers and nodes of a cluster support what a request needs: some may run an older version.

use crate::level;
use crate::model::{Description, NodeStatus, PortSpec, ServiceSpec};
use crate::rejection::Rejection;
use crate::state::State;

/// Checks that the managers can store all of `spec`, and that all nodes support the settings that differ from `before`.
pub(crate) fn check_spec_supported(
    state: &State,
    spec: &ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    let allow = &spec.endpoint.allow;
    if !allow.is_empty() && before.is_none_or(|before| before.endpoint.allow != *allow) {
        check_network_policies(state)?;
        if allow.iter().any(|entry| entry.is_pattern()) {
            require_everywhere(state, level::QUALIFIED_NAMES, "patterns in allow lists")?;
        }
    }
    let selects_tasks = !spec.endpoint.subsets.is_empty() || allow.iter().any(|entry| entry.tasks.is_some());
    if selects_tasks && before.is_none_or(|before| before.endpoint != spec.endpoint) {
        require_everywhere(state, level::NAMED_ENDPOINTS, "rules for single tasks")?;
    }
    let aliases = &spec.endpoint.aliases;
    if !aliases.is_empty() && before.is_none_or(|before| before.endpoint.aliases != *aliases) {
        require_everywhere(state, level::SERVICE_ALIASES, "network aliases")?;
    }
    let named_endpoints = &spec.endpoint.named;
    if !named_endpoints.is_empty() && before.is_none_or(|before| before.endpoint.named != *named_endpoints) {
        require_everywhere(state, level::NAMED_ENDPOINTS, "named endpoints")?;
    }
    let http = &spec.endpoint.http;
    if !http.is_empty() && before.is_none_or(|before| before.endpoint.http != *http) {
        require_everywhere(state, level::HTTP_ROUTES, "HTTP routes")?;
        if http.iter().any(|route| !route.options.is_empty()) {
            check_http_options(state)?;
        }
    }
    let is_new = |port: &PortSpec| before.is_none_or(|before| !before.endpoint.ports.contains(port));
    if spec.endpoint.ports.iter().any(|port| port.host_ip.is_some() && is_new(port)) {
        require_everywhere(state, level::COMPOSE, "publishing a port on a specific address")?;
    }
    let mut containers = spec.task.containers.iter();
    if containers.any(|it| it.options.log.has_attributes()) && before.is_none_or(|it| it.task != spec.task) {
        require_on_all_nodes(state, level::DOCKER_CLIENTS, "support the log options `env` and `labels`")?;
    }
    check_spec_storable(state, spec)
}

/// Checks that managers can store the options and settings of routes, and that all nodes apply them.
pub fn check_http_options(state: &State) -> Result<(), Rejection> {
    require_everywhere(state, level::HTTP_OPTIONS, "HTTP route options")
}

/// Whether all nodes can run containers as Docker Compose does.
pub(crate) fn supports_compose(state: &State) -> bool {
    state.feature_level() >= level::COMPOSE && require_on_all_nodes(state, level::COMPOSE, "").is_ok()
}

/// Checks that the managers can store the whole spec. An older manager would drop the fields that it does not know.
fn check_spec_storable(state: &State, spec: &ServiceSpec) -> Result<(), Rejection> {
    level::required_by_service(spec)
        .map_or(Ok(()), |needed| require_feature_level(state, needed.level, &needed.feature))
}

/// Checks that all managers support a `feature`, which has the level `needed`.
///
/// # Errors
/// If the cluster's feature level is lower.
pub fn require_feature_level(state: &State, needed: u32, feature: &str) -> Result<(), Rejection> {
    if needed <= state.feature_level() {
        return Ok(());
    }
    Err(Rejection::FailedPrecondition(format!(
        "some managers run an rswarm version that does not support {feature} (feature level {}, required: \
         {needed}): upgrade all managers first; `rswarm node ls` shows their versions",
        state.feature_level()
    )))
}

/// Checks that managers can store network policies, and that all nodes enforce them.
pub(crate) fn check_network_policies(state: &State) -> Result<(), Rejection> {
    require_feature_level(state, level::NETWORK_POLICY, "network policies")?;
    require_on_all_nodes(state, level::NETWORK_POLICY, "enforce network policies")
}

/// Checks that all nodes support networks shared between namespaces, which requires namespace-aware DNS.
pub(crate) fn check_shared_networks(state: &State) -> Result<(), Rejection> {
    require_on_all_nodes(state, level::QUALIFIED_NAMES, "support shared networks")
}

/// Checks that managers can store a rotation of the root certificate, and that all nodes follow it.
pub(crate) fn check_ca_rotation(state: &State) -> Result<(), Rejection> {
    require_everywhere(state, level::CA_ROTATION, "CA rotation")
}

/// Checks that managers can store autoscaling policies, and that all nodes report load.
pub(crate) fn check_autoscaling(state: &State) -> Result<(), Rejection> {
    require_everywhere(state, level::AUTOSCALING, "autoscaling")
}

/// Checks that managers can store secrets, configs and credentials.
pub(crate) fn check_secrets_and_configs(state: &State) -> Result<(), Rejection> {
    require_feature_level(state, level::SECRETS_AND_CONFIGS, "secrets, configs and credentials")
}

/// Checks that managers can store which stack an object belongs to.
pub(crate) fn check_stacks(state: &State) -> Result<(), Rejection> {
    require_feature_level(state, level::STACK_RELEASES, "stacks")
}

/// Checks that managers can store a feature, and that all nodes support it.
fn require_everywhere(state: &State, needed: u32, feature: &str) -> Result<(), Rejection> {
    require_feature_level(state, needed, feature)?;
    require_on_all_nodes(state, needed, &format!("support {feature}"))
}

pub(crate) fn require_on_all_nodes(state: &State, needed: u32, what: &str) -> Result<(), Rejection> {
    let mut present = state.nodes().filter(|node| node.status != NodeStatus::Left);
    match present.find(|node| level::reported_by_node(&node.description) < needed) {
        None => Ok(()),
        Some(node) => Err(Rejection::FailedPrecondition(format!(
            "node {} runs an rswarm version that does not {what}: upgrade it first, or remove it if it is gone",
            node.hostname
        ))),
    }
}

/// Checks that a node's rswarm version is recent enough for it to be a manager.
///
/// # Errors
/// If the node's feature level is below the cluster's, so that it could not read the Raft log.
pub fn check_manager_version(
    state: &State,
    hostname: &str,
    description: &Description,
) -> Result<(), Rejection> {
    let node_level = level::reported_by_node(description);
    let cluster_level = state.feature_level();
    if node_level >= cluster_level {
        return Ok(());
    }
    let version = match description.engine_version.as_str() {
        "" => "an unknown rswarm version".to_owned(),
        version => format!("rswarm {version}"),
    };
    Err(Rejection::FailedPrecondition(format!(
        "{hostname} runs {version}, which supports feature level {node_level}, but this cluster is at feature \
         level {cluster_level}: install the managers' version on it"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::level::{LATEST, OLDEST, REQUEST_DEDUPLICATION};
    use crate::model::Role;
    use crate::state::Change;
    use crate::testing::{Testbed, init};

    fn speaks(testbed: &mut Testbed, node: crate::NodeId, level: u32) {
        testbed.alter(node, |node| node.description.level = level);
    }

    #[test]
    fn the_level_rises_with_the_last_manager_and_never_falls() {
        let mut testbed = Testbed::new();
        let bootstrap_node = crate::admission::bootstrap_ids(init().id_seed).1;
        let other = testbed.node("m2", 64);
        testbed.alter(other, |node| node.role = Role::Manager);
        let worker = testbed.node("w1", 64);
        testbed.tick();
        assert_eq!(testbed.state.feature_level(), 1, "nobody has said more");
        speaks(&mut testbed, bootstrap_node, LATEST);
        testbed.tick();
        assert_eq!(testbed.state.feature_level(), 1, "m2 has not");
        speaks(&mut testbed, other, 9);
        testbed.tick();
        assert_eq!(
            testbed.state.feature_level(),
            LATEST,
            "workers need not, and what nobody here knows is not reached"
        );
        speaks(&mut testbed, other, 1);
        speaks(&mut testbed, worker, 1);
        testbed.tick();
        assert_eq!(testbed.state.feature_level(), LATEST);
    }

    #[test]
    fn a_change_beyond_the_level_is_detected_before_it_is_written() {
        let mut testbed = Testbed::new();
        let once =
            || Change::Once { request: crate::RequestId(1), answer: crate::admission::RequestResult::Done };
        assert_eq!(testbed.state.unmet_feature_level(&[once()]), Some(REQUEST_DEDUPLICATION));
        assert_eq!(testbed.state.unmet_feature_level(&[]), None);
        let bootstrap_node = crate::admission::bootstrap_ids(init().id_seed).1;
        speaks(&mut testbed, bootstrap_node, REQUEST_DEDUPLICATION);
        testbed.tick();
        assert_eq!(testbed.state.unmet_feature_level(&[once()]), None);
    }

    #[test]
    fn a_spec_with_newer_options_waits_for_the_last_manager() {
        use crate::model::Condition;
        use crate::testing::spec;
        let mut testbed = Testbed::new();
        let mut waiting = spec("web", 1);
        assert_eq!(check_spec_storable(&testbed.state, &waiting), Ok(()));
        waiting.depends_on.insert("db".into(), Condition::Started);
        assert!(matches!(
            check_spec_storable(&testbed.state, &waiting),
            Err(Rejection::FailedPrecondition(_))
        ));
        testbed.upgrade();
        assert_eq!(check_spec_storable(&testbed.state, &waiting), Ok(()));
    }

    #[test]
    fn the_error_names_the_option_that_needs_an_upgrade() {
        use crate::testing::{spec, with_task};
        let named = with_task(spec("web", 1), |task| task.containers[0].options.domainname = "a.test".into());
        let mut routed = spec("web", 1);
        routed.endpoint.http.push("a.test".parse().expect("a route"));
        for (spec, expected) in [(named, "`domainname` as set for service web"), (routed, "HTTP routes")] {
            let error = check_spec_supported(&Testbed::new().state, &spec, None).expect_err(expected);
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn network_policies_need_nodes_that_enforce_them() {
        use crate::admission::{NetworkSpec, Request};

        let mut testbed = Testbed::new();
        let bootstrap_node = crate::admission::bootstrap_ids(init().id_seed).1;
        let worker = testbed.node("w1", 64);
        let mut guarded = crate::testing::spec("db", 1);
        guarded.endpoint.allow.push("web".parse().expect("an entry"));
        let create = Request::CreateService { spec: guarded, networks: Vec::new() };
        let isolate = Request::CreateNetwork(NetworkSpec { isolated: true, ..NetworkSpec::new("shut") });
        let report = |testbed: &mut Testbed| [testbed.message(&create), testbed.message(&isolate)];
        assert!(report(&mut testbed).iter().all(|message| message.contains("required: 4")));
        speaks(&mut testbed, bootstrap_node, LATEST);
        testbed.tick();
        assert!(
            report(&mut testbed)
                .iter()
                .all(|message| message.contains("node w1") && message.contains("upgrade it"))
        );
        speaks(&mut testbed, worker, LATEST);
        assert_eq!(report(&mut testbed), ["done", "done"]);
        // A node that is downgraded later does not block changes that leave the list as it is.
        speaks(&mut testbed, worker, OLDEST);
        let mut spec = testbed.state.service_by_name("db").expect("it was made").spec.clone();
        spec.labels.insert("x".into(), "y".into());
        let mut update = |spec: &crate::model::ServiceSpec| {
            let service = "db".to_owned();
            let networks = Vec::new();
            testbed.message(&Request::UpdateService { service, version: None, spec: spec.clone(), networks })
        };
        assert_eq!(update(&spec), "done");
        spec.endpoint.allow.push("more".parse().expect("an entry"));
        assert!(update(&spec).contains("node w1"));
    }

    #[test]
    fn the_rejection_of_an_old_manager_names_both_levels() {
        let mut testbed = Testbed::new();
        let old = Description { engine_version: "0.0.9".into(), ..Description::default() };
        check_manager_version(&testbed.state, "n9", &old).expect("the cluster is of the oldest level");
        let bootstrap_node = crate::admission::bootstrap_ids(init().id_seed).1;
        speaks(&mut testbed, bootstrap_node, 2);
        testbed.tick();
        let report =
            check_manager_version(&testbed.state, "n9", &old).expect_err("it is too old").to_string();
        assert!(
            report.contains("n9 runs rswarm 0.0.9")
                && report.contains("level 1")
                && report.contains("level 2"),
            "{report}"
        );
        check_manager_version(&testbed.state, "n9", &Description { level: 3, ..old }).expect("newer is fine");
    }
}
