//! Converts Kubernetes write requests and their results to and from protobuf messages.

use prost::Message as _;
use rswarm_control::model::DEFAULT_NAMESPACE;
use rswarm_control::report::dry_run::DryRunOutcome;
use rswarm_control::rules::access::{Caller, View};
use rswarm_kubernetes::FieldValidation;
use rswarm_kubernetes::diagnostic::Severity;
use rswarm_kubernetes::object::{Object, ObjectKey};
use rswarm_kubernetes::ownership::FieldManager;
use rswarm_kubernetes::write::{Plan, Write, written_object};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::planned_request::What;
use rswarm_proto::v1::write_objects_response::{Conflict, Diagnostic, Outcome};
use tonic::Status;

pub(super) fn parse(request: &pb::WriteObjectsRequest, caller: &Caller) -> Result<Write, Status> {
    if request.stack.contains('/') {
        return Err(Status::invalid_argument("the stack's name cannot contain `/`; use --namespace"));
    }
    if request.field_manager.is_some() && !request.stack.is_empty() {
        return Err(Status::invalid_argument(
            "a stack owns its objects as a whole, so it has no field manager",
        ));
    }
    let objects = request.objects.iter().map(|it| it.json.parse().map(|value| (Object(value), it.version)));
    let deletions = request.deletions.iter().map(|it| {
        let pb::KubernetesKey { namespace, kind, name } = it.key.clone().unwrap_or_default();
        (ObjectKey { namespace, kind, name }, it.version)
    });
    let namespace = Some(request.namespace.as_str()).filter(|it| !it.is_empty()).or(caller.scope.as_deref());
    Ok(Write {
        objects: objects
            .collect::<Result<_, _>>()
            .map_err(|error| Status::invalid_argument(format!("objects: {error}")))?,
        deletions: deletions.collect(),
        namespace: namespace.unwrap_or(DEFAULT_NAMESPACE).into(),
        stack: request.stack.clone(),
        origin: request.origin.clone(),
        author: request.author.clone(),
        field_manager: request.field_manager.clone().map(|it| FieldManager {
            name: it.name,
            applies: it.apply,
            forces: it.force,
            subresource: it.subresource,
        }),
        prune: request.prune,
        keeps_secrets: request.keep_secrets,
        abandons_data: request.abandon_data,
        deletes_volumes: request.delete_volumes,
        validation: match request.field_validation.as_str() {
            "Warn" => FieldValidation::Warn,
            "Ignore" => FieldValidation::Ignore,
            _ => FieldValidation::Strict,
        },
        may_defer: request.stack.is_empty() && !request.dry_run,
        ..Write::default()
    })
}

/// Builds the response with a plan's diagnostics and, if the `(before, after)` states are given, the outcome for each
/// object.
pub(super) fn response(
    write: &Write,
    plan: &Plan,
    states: Option<(&View, &View)>,
) -> pb::WriteObjectsResponse {
    let key = |ObjectKey { namespace, kind, name }| Some(pb::KubernetesKey { namespace, kind, name });
    let diagnostics = plan.diagnostics.0.iter().cloned().map(|it| Diagnostic {
        is_error: it.severity == Severity::Error,
        key: key(it.object),
        path: it.path,
        message: it.message,
    });
    let outcomes = plan.outcomes.iter().filter_map(|(of, done)| {
        let (before, after) = states?;
        let object = write.stack.is_empty().then(|| written_object(before, after, of)).flatten();
        let json = object.map(|it| it.0.to_string()).unwrap_or_default();
        Some(Outcome {
            key: key(of.clone()),
            change: done.map_or(Outcome::ABSENT, |done| done.word()).into(),
            json,
        })
    });
    let conflicts = plan.conflicts.iter().cloned().map(|it| Conflict { manager: it.manager, path: it.path });
    pb::WriteObjectsResponse {
        conflicts: conflicts.collect(),
        diagnostics: diagnostics.collect(),
        outcomes: outcomes.collect(),
        ..Default::default()
    }
}

/// The result of a dry run, with a plan that is valid while its objects keep their versions.
pub(super) fn dry_run_response(
    state: &View,
    mut request: pb::WriteObjectsRequest,
    plan: &Plan,
    outcome: &DryRunOutcome,
) -> pb::DryRunResult {
    let saved = plan.saved_objects.iter().map(|it| pb::KubernetesObject {
        json: it.0.to_string(),
        version: Some(state.manifest(it.namespace(), it.kind(), it.name()).map_or(0, |it| it.version)),
    });
    request.objects = saved.collect();
    crate::api::dry_run::dry_run_response(state, What::WriteObjects(request.encode_to_vec().into()), outcome)
}
