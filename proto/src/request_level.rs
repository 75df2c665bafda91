//! The [feature level](rswarm_control::level) that a daemon needs to understand a whole request. An older version
//! ignores newer options, executes the request without them and reports success, so each sender checks this first.

use crate::v1 as pb;
use crate::v1::planned_request::What;
use prost::Message as _;
use rswarm_control::level::{self, Requirement};
use rswarm_control::model::ServiceSpec;

/// The length of the gRPC message prefix: the compression flag and the message length.
const GRPC_PREFIX_LEN: usize = 5;

/// Calls that dry-run another request, or apply its plan.
const PLAN_METHODS: [&str; 2] = ["/rswarm.v1.Insight/Rehearse", "/rswarm.v1.Insight/ApplyPlan"];

/// Whether the gRPC method `path` wraps another request, to dry-run it or to apply its plan.
pub fn is_plan(path: &str) -> bool {
    PLAN_METHODS.contains(&path)
}

/// The feature level required by the call with this path and body. An invalid request requires no level, so that it
/// reaches the leader and gets a proper error.
pub fn requirement(path: &str, body: &[u8]) -> Option<Requirement> {
    let is_uncompressed = body.first() == Some(&0);
    let message = body.get(GRPC_PREFIX_LEN..).filter(|_| is_uncompressed).unwrap_or_default();
    message_requirement(path, message)
}

fn message_requirement(path: &str, message: &[u8]) -> Option<Requirement> {
    let what = match path {
        "/rswarm.v1.Control/CreateService" => {
            What::CreateService(pb::CreateServiceRequest::decode(message).ok()?)
        }
        "/rswarm.v1.Control/UpdateService" => {
            What::UpdateService(pb::UpdateServiceRequest::decode(message).ok()?)
        }
        "/rswarm.v1.Control/RemoveService" => {
            let request = pb::RemoveServiceRequest::decode(message).ok()?;
            return request
                .stop_grace_ns
                .map(|_| Requirement::new(level::STOP_GRACE_REDUCTION, "a grace period for a removal"));
        }
        "/rswarm.v1.Control/RemoveNode" => {
            return pb::RemoveNodeRequest::decode(message)
                .ok()?
                .keep_volumes
                .then(|| Requirement::new(level::VOLUME_OBJECTS, "--keep-volumes"));
        }
        "/rswarm.v1.Control/ApplySet" => What::ApplySet(pb::DeclaredSet::decode(message).ok()?),
        "/rswarm.v1.Control/RollbackService" => {
            What::RollbackService(pb::RollbackServiceRequest::decode(message).ok()?)
        }
        "/rswarm.v1.Control/RollbackSet" => What::RollbackSet(pb::RollbackSetRequest::decode(message).ok()?),
        "/rswarm.v1.Syncs/RollbackSync" => {
            return rollback_requirement(pb::RollbackSyncRequest::decode(message).ok()?.options?);
        }
        "/rswarm.v1.Syncs/PlanSync" | "/rswarm.v1.Syncs/AddSync" | "/rswarm.v1.Syncs/UpdateSync" => {
            let manifests = pb::PutSyncRequest::decode(message).ok()?.spec?.manifests?;
            return manifests.then(|| Requirement::new(level::SYNCED_MANIFESTS, "--manifests"));
        }
        "/rswarm.v1.Accounts/UpdateAccessSettings" => {
            let request = pb::UpdateAccessSettingsRequest::decode(message).ok()?;
            let options = [
                request.oidc_device_client_id,
                request.oidc_device_client_secret,
                request.oidc_ui_client_id,
                request.oidc_ui_client_secret,
                request.oidc_device_endpoint,
                request.oidc_redirect_uri,
            ];
            let feature = "the OIDC options for devices, the web UI and redirects";
            return options
                .iter()
                .any(Option::is_some)
                .then(|| Requirement::new(level::OIDC_CLIENTS, feature));
        }
        "/rswarm.v1.Control/UpdateCluster" => {
            let request = pb::UpdateClusterRequest::decode(message).ok()?;
            let has_http =
                request.http.is_some() || request.acme.is_some_and(|acme| !acme.eab_kid.is_empty());
            return request
                .address_pools
                .map(|_| Requirement::new(level::ADDRESS_POOLS, "changing the address pools"))
                .max(has_http.then(|| {
                    Requirement::new(level::HTTP_OPTIONS, "gateway options and external account binding")
                }));
        }
        "/rswarm.v1.Control/UpdateNetwork" => {
            let request = pb::UpdateNetworkRequest::decode(message).ok()?;
            return (!request.subnet.is_empty())
                .then(|| Requirement::new(level::ADDRESS_POOLS, "moving the default network"));
        }
        "/rswarm.v1.Insight/Rehearse" => pb::PlannedRequest::decode(message).ok()?.what?,
        "/rswarm.v1.Insight/ApplyPlan" => {
            let request = pb::ApplyPlanRequest::decode(message).ok()?;
            pb::Plan::decode(request.plan).ok()?.request?.what?
        }
        _ => return None,
    };
    let spec = match what {
        What::CreateService(create) => create.spec?,
        What::UpdateService(update) => update.spec?,
        What::ApplySet(set) => return rerun_requirement(set.one_shots).max(set_requirement(set)),
        What::RollbackService(rollback) => return rollback_requirement(rollback.options?),
        What::RollbackSet(rollback) => return rollback_requirement(rollback.options?),
        // Other requests need no feature level check, because a daemon that does not support them rejects them.
        _ => return None,
    };
    // Ignore the `spelling` field: it has no effect on tasks, so an older leader may safely drop it.
    level::required_by_service(&ServiceSpec::try_from(pb::ServiceSpec { spelling: None, ..spec }).ok()?)
}

/// An older version always acts as with `--interrupt` and `--no-canary`.
fn rollback_requirement(options: pb::RollbackOptions) -> Option<Requirement> {
    let secrets = options.with_secrets.then(|| Requirement::new(level::HISTORY, "--with-secrets"));
    secrets.or_else(|| rerun_requirement(options.one_shots))
}

fn rerun_requirement(options: Option<pb::OneShotOptions>) -> Option<Requirement> {
    options?.rerun.then(|| Requirement::new(level::HISTORY, "--rerun"))
}

fn set_requirement(set: pb::DeclaredSet) -> Option<Requirement> {
    let renews_volumes = set.compose.as_ref().is_some_and(|project| project.anonymous_generation != 0);
    if renews_volumes && (1..set.services.len()).contains(&set.recreates.len()) {
        return Some(Requirement::new(
            level::HISTORY,
            "renewing the anonymous volumes of only some services",
        ));
    }
    let mut attachments = set.services.iter().flat_map(|service| &service.networks);
    let options = [
        (attachments.any(|attachment| !attachment.address.is_empty()), "static addresses"),
        (renews_volumes, "renewing anonymous volumes"),
        (!set.cron_jobs.is_empty(), "cron jobs"),
        (!set.autoscale.is_empty(), "autoscaling"),
        (!set.backups.is_empty(), "backup policies"),
        (!set.recreates.is_empty(), "recreating services"),
        (set.ignores_dependencies, "ignoring dependencies"),
        (set.edited_release.is_some(), "editing a stack"),
        (set.prune && !set.keep.is_empty(), "pruning a stack that is deployed in part"),
        (set.networks.iter().any(|network| !network.ip_range.is_empty()), "the IP range of a network"),
    ];
    let option = options.into_iter().find(|(is_set, _)| *is_set);
    let of_option = option.map(|(_, feature)| Requirement::new(level::COMPOSE, feature));

    let specs = set.services.into_iter().filter_map(|service| ServiceSpec::try_from(service.spec?).ok());
    let highest = specs.filter_map(|spec| level::required_by_service(&spec)).chain(of_option).max();
    highest.filter(|needed| needed.level > level::STACK_RELEASES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::ContainerSpec;

    #[test]
    fn a_request_of_a_docker_client_works_while_managers_are_being_upgraded() {
        let spec = ServiceSpec {
            spelling: Some(Default::default()),
            ..ServiceSpec::new("web", 1, ContainerSpec::new("nginx"))
        };
        let request = pb::CreateServiceRequest { spec: Some((&spec).into()), ..Default::default() };
        assert_eq!(required_level("/rswarm.v1.Control/CreateService", &body(&request)), level::OLDEST);
    }

    fn required_level(path: &str, body: &[u8]) -> u32 {
        requirement(path, body).map_or(level::OLDEST, |needed| needed.level)
    }

    fn body(message: &impl prost::Message) -> Vec<u8> {
        [vec![0; GRPC_PREFIX_LEN], message.encode_to_vec()].concat()
    }

    /// The feature levels of all calls that contain this spec.
    fn levels(spec: &ServiceSpec) -> [u32; 4] {
        let create = pb::CreateServiceRequest { spec: Some(spec.into()), ..Default::default() };
        let update = pb::UpdateServiceRequest { spec: Some(spec.into()), ..Default::default() };
        let planned = pb::PlannedRequest { what: Some(What::CreateService(create.clone())), preview: false };
        let plan = pb::Plan { request: Some(planned.clone()), ..Default::default() };
        let apply = pb::ApplyPlanRequest { plan: plan.encode_to_vec().into() };
        [
            required_level("/rswarm.v1.Control/CreateService", &body(&create)),
            required_level("/rswarm.v1.Control/UpdateService", &body(&update)),
            required_level("/rswarm.v1.Insight/Rehearse", &body(&planned)),
            required_level("/rswarm.v1.Insight/ApplyPlan", &body(&apply)),
        ]
    }

    #[test]
    fn newer_options_are_found_in_each_request_about_a_service() {
        let mut web = ServiceSpec::new("web", 1, ContainerSpec::new("rswarm/demo"));
        assert_eq!(levels(&web), [level::OLDEST; 4]);
        web.endpoint.http = vec!["a.test".parse().expect("a route")];
        assert_eq!(levels(&web), [level::HTTP_ROUTES; 4]);
        let removal = |stop_grace_ns| {
            let request = pb::RemoveServiceRequest { service: "web".into(), stop_grace_ns };
            required_level("/rswarm.v1.Control/RemoveService", &body(&request))
        };
        assert_eq!([removal(None), removal(Some(1))], [level::OLDEST, level::STOP_GRACE_REDUCTION]);
    }

    #[test]
    fn a_stack_with_schedules_is_not_sent_to_a_daemon_that_would_drop_them() {
        let mut cron = pb::DeclaredSet::default();
        let mut backup = pb::DeclaredSet::default();
        cron.cron_jobs.insert("report".into(), Default::default());
        backup.backups.insert("data".into(), Default::default());
        for set in [cron, backup] {
            assert!(required_level("/rswarm.v1.Control/ApplySet", &body(&set)) > level::STACK_RELEASES);
        }
    }

    #[test]
    fn a_rerun_is_not_sent_to_a_daemon_that_would_skip_it() {
        let one_shots = Some(pb::OneShotOptions { rerun: true, interrupt: false });
        let options = Some(pb::RollbackOptions { one_shots, ..Default::default() });
        for (method, body) in [
            ("Control/ApplySet", body(&pb::DeclaredSet { one_shots, ..Default::default() })),
            ("Control/RollbackSet", body(&pb::RollbackSetRequest { options, ..Default::default() })),
            ("Control/RollbackService", body(&pb::RollbackServiceRequest { options, ..Default::default() })),
            ("Syncs/RollbackSync", body(&pb::RollbackSyncRequest { options, ..Default::default() })),
        ] {
            assert_eq!(required_level(&format!("/rswarm.v1.{method}"), &body), level::HISTORY, "{method}");
        }
    }

    #[test]
    fn other_calls_and_invalid_ones_need_no_level() {
        let create = pb::CreateServiceRequest::default();
        assert_eq!(required_level("/rswarm.v1.Control/CreateService", &body(&create)), level::OLDEST);
        assert_eq!(required_level("/rswarm.v1.Control/CreateService", &[]), level::OLDEST);
        assert_eq!(required_level("/rswarm.v1.Control/ListNodes", &[0; GRPC_PREFIX_LEN]), level::OLDEST);
    }
}
