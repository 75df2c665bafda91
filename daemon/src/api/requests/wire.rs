//! Converts the messages of commands and plans to requests, and a prepared request back to a plan's message.

use super::Submitted;
use crate::api::control::{parse_node_update, parse_spec, version, with_author};
use crate::api::{file_objects, set};
use rswarm_control::admission::{DataPolicy, ProjectAction, ProjectChange, Request, RequestOptions};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::planned_request::What;
use std::mem::take;
use tonic::Status;

pub(in crate::api) fn parse(message: What) -> Result<Submitted, Status> {
    let allows_unresolved_image = match &message {
        What::CreateService(create) => create.allow_unresolved_image,
        What::UpdateService(update) => update.allow_unresolved_image,
        _ => false,
    };
    let request = match message {
        What::CreateService(create) => {
            let request =
                Request::CreateService { spec: parse_spec(create.spec)?, networks: create.networks };
            with_author(create.author, request)
        }
        What::UpdateService(update) => {
            let request = Request::UpdateService {
                service: update.service,
                version: version(update.version),
                spec: parse_spec(update.spec)?,
                networks: update.networks,
            };
            let one_shots = pb::OneShotOptions { interrupt: update.interrupt, rerun: false };
            with_author(
                update.author,
                request.with_options(deploy_options(update.abandon_data, Some(one_shots))),
            )
        }
        What::RollbackService(rollback) => {
            let request = Request::RollbackService {
                service: rollback.service,
                version: version(rollback.version),
                to: version(rollback.to),
            };
            with_author(
                rollback.author,
                request.with_options(rollback_options(rollback.abandon_data, rollback.options)),
            )
        }
        What::ApplySet(set) => return parse_set(set),
        What::RollbackSet(pb::RollbackSetRequest { owner, to, author, abandon_data, options }) => {
            let request = Request::RollbackSet { owner, to: version(to) };
            with_author(author, request.with_options(rollback_options(abandon_data, options)))
        }
        What::PromoteCanary(pb::PromoteCanaryRequest { service }) => Request::PromoteCanary { service },
        What::RemoveService(service) => Request::RemoveService { service },
        What::RemoveSet(pb::RemoveSetRequest { owner }) => Request::RemoveSet { owner },
        What::ChangeProject(change) => Request::ChangeProject(parse_project_change(change)?),
        What::UpdateFileObject(mut update) => {
            let author = take(&mut update.author);
            with_author(author, file_objects::update(update)?)
        }
        What::UpdateNode(update) => Request::UpdateNode(parse_node_update(update)?),
        What::Rebalance(pb::RebalanceRequest { services, author }) => {
            with_author(author, Request::Rebalance { services })
        }
        What::WriteObjects(_) => {
            return Err(Status::invalid_argument("Kubernetes writes must use the dry run of WriteObjects"));
        }
    };
    Ok(Submitted { allows_unresolved_image, ..request.into() })
}

/// Returns a plan's message without its expected object version. Applying the plan detects a changed object by the
/// different outcome.
pub(in crate::api) fn planned_message(request: pb::PlannedRequest) -> Result<What, Status> {
    let missing = "the planned request type is missing; the sender may be running a newer version";
    let mut message = request.what.ok_or_else(|| Status::invalid_argument(missing))?;
    match &mut message {
        What::UpdateService(update) => update.version = 0,
        What::RollbackService(rollback) => rollback.version = 0,
        What::UpdateFileObject(update) => update.version = 0,
        What::UpdateNode(update) => update.version = 0,
        _ => {}
    }
    Ok(message)
}

/// Copies the IDs and digests of a resolved request into the message that it was parsed from.
pub(in crate::api) fn copy_resolved(request: &Request, message: &mut What) {
    match (request.inner(), message) {
        (Request::CreateService { spec, .. }, What::CreateService(create)) => create.spec = Some(spec.into()),
        (Request::UpdateService { service, spec, .. }, What::UpdateService(update)) => {
            update.service.clone_from(service);
            update.spec = Some(spec.into());
        }
        (Request::RollbackService { service, .. }, What::RollbackService(rollback)) => {
            rollback.service.clone_from(service)
        }
        (Request::PromoteCanary { service }, What::PromoteCanary(promote)) => {
            promote.service.clone_from(service)
        }
        (Request::RemoveService { service }, What::RemoveService(removed)) => removed.clone_from(service),
        (Request::UpdateFileObject { file_object, .. }, What::UpdateFileObject(update)) => {
            update.file_object.clone_from(file_object)
        }
        (Request::ApplySet(set), What::ApplySet(wire)) => {
            *wire = pb::DeclaredSet {
                author: take(&mut wire.author),
                abandon_data: wire.abandon_data,
                one_shots: wire.one_shots,
                ..set.into()
            };
        }
        _ => {}
    }
}

pub(in crate::api) fn rollback_options(
    abandon_data: bool,
    options: Option<pb::RollbackOptions>,
) -> RequestOptions {
    let pb::RollbackOptions { one_shots, with_secrets, no_canary } = options.unwrap_or_default();
    RequestOptions {
        restores_secrets: with_secrets,
        skips_canary: no_canary,
        ..deploy_options(abandon_data, one_shots)
    }
}

fn deploy_options(abandon_data: bool, one_shots: Option<pb::OneShotOptions>) -> RequestOptions {
    let pb::OneShotOptions { interrupt, rerun } = one_shots.unwrap_or_default();
    let data = if abandon_data { DataPolicy::Abandon } else { DataPolicy::Protect };
    RequestOptions { data, interrupts: interrupt, reruns: rerun, ..RequestOptions::default() }
}

fn parse_set(mut wire: pb::DeclaredSet) -> Result<Submitted, Status> {
    let author = take(&mut wire.author);
    let resolve_image = wire.resolve_image();
    let pb::DeclaredSet { abandon_data, supports_schedules, one_shots, .. } = wire;
    let request = Request::ApplySet(set::parse_declared_set(wire)?)
        .with_options(deploy_options(abandon_data, one_shots));
    Ok(Submitted { resolve_image, supports_schedules, ..with_author(author, request).into() })
}

fn parse_project_change(wire: pb::ChangeProjectRequest) -> Result<ProjectChange, Status> {
    use pb::change_project_request::Action;
    let action = match (wire.action(), wire.stop_grace_ns) {
        (Action::Stop, grace) => ProjectAction::Stop { grace: grace.map(std::time::Duration::from_nanos) },
        (_, Some(_)) => return Err(Status::invalid_argument("stop_grace_ns: applies only to a stop")),
        (Action::Start, None) => ProjectAction::Start,
        (Action::Remove, None) => ProjectAction::Remove,
        (Action::Down, None) => ProjectAction::Down,
        (Action::Unspecified, None) => return Err(Status::invalid_argument("action: is missing")),
    };
    Ok(ProjectChange { owner: wire.owner, services: wire.services.into_iter().collect(), action })
}
