//! Dry runs of requests, and saved plans, which are applied only if their outcome has not changed.

use super::control::{self, Control, rejected};
use super::insight::DecisionInputs;
use super::{contents, set, set_images};
use prost::Message;
use rswarm_control::PayloadId;
use rswarm_control::access::{Action, Caller};
use rswarm_control::admission::{
    DeclaredSet, Request as AdmissionRequest, RequestResult, admit_as, authorize, find_content, find_release,
    find_service,
};
use rswarm_control::dry_run::{self, DryRunOutcome, simulate_as};
use rswarm_control::state::{RequestId, State, UNREFERENCED_PAYLOAD_TTL};
use rswarm_control::volumes;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::planned_request::What;
use std::sync::Arc;
use tonic::Status;

/// The format version of plan files.
pub(super) const PLAN_FORMAT: u32 = 1;

impl Control {
    pub(super) async fn plan(
        &self,
        origin_node: &str,
        request: pb::PlannedRequest,
    ) -> Result<pb::Rehearsal, Status> {
        let mut request = request;
        let mut warnings = self.resolve_names(origin_node, &mut request).await?;
        let decision_inputs = self.decision_inputs().await?;
        let (index, at_ms) = (decision_inputs.state.applied_index(), decision_inputs.now.0);
        let cluster =
            decision_inputs.state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default();
        let operation = self.to_admission_request(request.clone())?;
        authorize(&decision_inputs.state, self.caller(), &operation).map_err(rejected)?;
        self.cluster()?.check_quorum(None, &operation).await?;
        self.check_upload_owners(&operation).await?;
        self.check_uploads(&decision_inputs.state, &operation).await?;
        let (state, planned, now) = (decision_inputs.state.clone(), operation.clone(), decision_inputs.now);
        let found = rswarm_base::background::DRY_RUNS
            .run(move || dry_run::request_warnings(&state, &planned, now))
            .await;
        warnings.extend(found.map_err(|error| Status::internal(format!("the dry run failed: {error}")))?);
        let (outcome, _) = run_simulation(decision_inputs, self.caller().clone(), operation).await?;
        let response = pb::Rehearsal::from(&outcome);
        let plan = pb::Plan {
            format: PLAN_FORMAT,
            cluster,
            index,
            at_ms,
            request: Some(request),
            outcome: Some(response.clone()),
        };
        Ok(pb::Rehearsal { warnings, index, plan: plan.encode_to_vec().into(), ..response })
    }

    pub(super) async fn execute_plan(
        &self,
        request_id: Option<RequestId>,
        plan: &[u8],
    ) -> Result<pb::ApplyPlanResponse, Status> {
        let plan = pb::Plan::decode(plan).map_err(|_| Status::invalid_argument("not a valid plan file"))?;
        if plan.format != PLAN_FORMAT {
            let message = format!(
                "the plan has format {}, but this version only supports format {PLAN_FORMAT}",
                plan.format
            );
            return Err(Status::invalid_argument(message));
        }
        let decision_inputs = self.decision_inputs().await?;
        let cluster =
            decision_inputs.state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default();
        if plan.cluster != cluster {
            let message =
                format!("the plan was created for cluster {}, but this is cluster {cluster}", plan.cluster);
            return Err(Status::failed_precondition(message));
        }
        let missing = || Status::invalid_argument("the plan is empty");
        let planned = DryRunOutcome::try_from(plan.outcome.ok_or_else(missing)?)
            .map_err(|error| Status::invalid_argument(format!("outcome.{error}")))?;
        if let Some(What::WriteObjects(request)) = plan.request.as_ref().and_then(|it| it.what.as_ref()) {
            return self.apply_planned_objects(request_id, request, &planned).await;
        }
        let operation = self.to_admission_request(plan.request.ok_or_else(missing)?)?;
        authorize(&decision_inputs.state, self.caller(), &operation).map_err(rejected)?;
        if !control::is_already_applied(&decision_inputs.state, request_id) {
            check_payloads(&self.cluster()?.state(), &operation)?;
            let (outcome, _) =
                run_simulation(decision_inputs, self.caller().clone(), operation.clone()).await?;
            if let Some(moved) = planned.describe_drift(&outcome) {
                return Err(Status::failed_precondition(format!(
                    "the plan is out of date: {moved}\nhelp: review the current changes with --dry-run, and create a new plan"
                )));
            }
        }
        // Use the unfiltered state: the request is already authorized, and the plan may be for a namespace other than
        // the selected one.
        let before = self.unrestricted_state()?;
        let set = declared_set(&operation, &before);
        let (reply, _, commit) = self.commit(request_id, operation).await?;
        let state = self.unrestricted_state()?;
        let mut response = pb::ApplyPlanResponse::default();
        match reply {
            RequestResult::Service(id) => {
                if let Some(service) = state.service(id) {
                    response.name.clone_from(&service.spec.name);
                    response.service = Some(pb::UpdateServiceResponse {
                        id: id.to_string(),
                        changed: true,
                        warnings: Vec::new(),
                        version: commit.version(service),
                        revision: service.revision,
                        images: Vec::new(),
                    });
                }
            }
            RequestResult::Node(id) => {
                response.name = state.node(id).map(|node| node.hostname.clone()).unwrap_or_default()
            }
            RequestResult::Done => match set {
                Some(set) => {
                    self.propagate_stack_change(&before, &set.owner).await?;
                    response.set = Some(set::apply_set_response(&before, &state, commit, &set));
                    response.name = set.owner;
                }
                None => "cluster".clone_into(&mut response.name),
            },
            RequestResult::Content(id) => {
                response.name = state.content(id).map(|content| content.name.clone()).unwrap_or_default();
                response.content = Some(contents::update_content_response(&before, &state, id));
            }
            RequestResult::Network(_) | RequestResult::Payload(_) | RequestResult::Session { .. } => {}
        }
        Ok(response)
    }

    /// Resolves the names in a request to image digests and object IDs, so that a plan keeps its meaning when it is
    /// applied later.
    async fn resolve_names(
        &self,
        origin_node: &str,
        request: &mut pb::PlannedRequest,
    ) -> Result<Vec<String>, Status> {
        let state = self.read_linearizable().await?;
        match &mut request.what {
            Some(What::CreateService(create)) => {
                let mut spec = control::parse_spec(create.spec.take())?;
                self.authorize_object(Action::WriteService, &spec.name)?;
                let mut warnings = self.pin_digests(origin_node, &mut spec, None).await?.warnings;
                warnings.extend(volumes::missing_data_warnings(&state, &spec, None));
                create.spec = Some((&spec).into());
                Ok(warnings)
            }
            Some(What::UpdateService(update)) => {
                let before = find_service(&state, &update.service).map_err(rejected)?;
                let mut spec = control::parse_spec(update.spec.take())?;
                self.prepare_update(&before, &mut spec)?;
                let mut warnings =
                    self.pin_digests(origin_node, &mut spec, Some(&before.spec)).await?.warnings;
                warnings.extend(volumes::missing_data_warnings(&state, &spec, Some(&before.spec)));
                update.spec = Some((&spec).into());
                update.service = before.id.to_string();
                // Skip the version check: applying the plan detects a changed service by its different outcome.
                update.version = 0;
                Ok(warnings)
            }
            Some(What::RollbackService(rollback)) => {
                let before = find_service(&state, &rollback.service).map_err(rejected)?;
                rollback.service = before.id.to_string();
                if rollback.to == 0 {
                    rollback.to = before.previous_revision_number().unwrap_or_default();
                }
                Ok(Vec::new())
            }
            Some(What::ApplySet(wire)) => {
                let mut set = self.parse_and_authorize_set(wire.clone())?;
                if !wire.supports_schedules {
                    rswarm_control::admission::check_older_client(&state, &set).map_err(rejected)?;
                }
                set.compose.iter_mut().for_each(|project| project.node = origin_node.parse().ok());
                let warnings = match set_images::keep_existing_digests(&state, &mut set, wire.resolve_image())
                {
                    true => self.pin_set_digests(origin_node, &state, &mut set).await?.warnings,
                    false => Vec::new(),
                };
                *wire = pb::DeclaredSet {
                    author: std::mem::take(&mut wire.author),
                    abandon_data: wire.abandon_data,
                    ..(&set).into()
                };
                Ok(warnings)
            }
            Some(What::RollbackSet(rollback)) => {
                let to = Some(rollback.to).filter(|to| *to != 0);
                rollback.to = find_release(&state, &rollback.owner, to).map_err(rejected)?.number;
                Ok(Vec::new())
            }
            Some(What::UpdateContent(update)) => {
                let kind = contents::kind(update.kind())?;
                update.content =
                    find_content(&state, kind, &update.content).map_err(rejected)?.id.to_string();
                update.version = 0;
                Ok(Vec::new())
            }
            Some(What::WriteObjects(_)) => {
                Err(Status::invalid_argument("Kubernetes writes must use the dry run of WriteObjects"))
            }
            Some(
                What::PromoteCanary(pb::PromoteCanaryRequest { service }) | What::RemoveService(service),
            ) => {
                *service = find_service(&state, service).map_err(rejected)?.id.to_string();
                Ok(Vec::new())
            }
            // These requests refer to no objects by name.
            Some(What::Rebalance(_) | What::RemoveSet(_)) => Ok(Vec::new()),
            Some(What::UpdateNode(update)) => {
                update.version = 0;
                Ok(Vec::new())
            }
            None => Err(Status::invalid_argument(
                "the planned request type is missing; the sender may be running a newer version",
            )),
        }
    }

    fn to_admission_request(&self, request: pb::PlannedRequest) -> Result<AdmissionRequest, Status> {
        let with_author = |author: String, operation: AdmissionRequest| AdmissionRequest::By {
            author,
            request: Box::new(operation),
        };
        match request.what {
            Some(What::CreateService(create)) => {
                let spec = control::parse_spec(create.spec)?;
                Ok(with_author(
                    create.author,
                    AdmissionRequest::CreateService { spec, networks: create.networks },
                ))
            }
            Some(What::UpdateService(update)) => {
                let (service, networks) = (update.service, update.networks);
                let spec = control::parse_spec(update.spec)?;
                Ok(with_author(
                    update.author,
                    AdmissionRequest::UpdateService { service, version: None, spec, networks }
                        .with_abandon_data(update.abandon_data),
                ))
            }
            Some(What::RollbackService(pb::RollbackServiceRequest { service, to, author, abandon_data })) => {
                Ok(with_author(
                    author,
                    AdmissionRequest::RollbackService { service, to: Some(to).filter(|to| *to != 0) }
                        .with_abandon_data(abandon_data),
                ))
            }
            Some(What::ApplySet(mut set)) => {
                let (author, abandons) = (std::mem::take(&mut set.author), set.abandon_data);
                Ok(with_author(
                    author,
                    AdmissionRequest::ApplySet(set::parse_declared_set(set)?).with_abandon_data(abandons),
                ))
            }
            Some(What::RollbackSet(pb::RollbackSetRequest { owner, to, author, abandon_data })) => {
                Ok(with_author(
                    author,
                    AdmissionRequest::RollbackSet { owner, to: Some(to).filter(|to| *to != 0) }
                        .with_abandon_data(abandon_data),
                ))
            }
            Some(What::WriteObjects(_)) => {
                Err(Status::invalid_argument("Kubernetes writes must use the dry run of WriteObjects"))
            }
            Some(What::PromoteCanary(it)) => Ok(AdmissionRequest::PromoteCanary { service: it.service }),
            Some(What::RemoveService(service)) => Ok(AdmissionRequest::RemoveService { service }),
            Some(What::RemoveSet(pb::RemoveSetRequest { owner })) => {
                Ok(AdmissionRequest::RemoveSet { owner })
            }
            Some(What::UpdateContent(mut update)) => {
                let author = std::mem::take(&mut update.author);
                Ok(with_author(author, contents::update(update)?))
            }
            Some(What::UpdateNode(update)) => {
                Ok(AdmissionRequest::UpdateNode(control::parse_node_update(update)?))
            }
            Some(What::Rebalance(pb::RebalanceRequest { services, author })) => {
                Ok(with_author(author, AdmissionRequest::Rebalance { services }))
            }
            None => Err(Status::invalid_argument(
                "the planned request type is missing; the sender may be running a newer version",
            )),
        }
    }
}

/// The stack (apply set) that a request deploys, rolls back or removes, if any.
fn declared_set(operation: &AdmissionRequest, state: &State) -> Option<DeclaredSet> {
    match operation {
        AdmissionRequest::By { request, .. } | AdmissionRequest::WithData { request, .. } => {
            declared_set(request, state)
        }
        AdmissionRequest::ApplySet(set) => Some(set.clone()),
        AdmissionRequest::RollbackSet { owner, to } => {
            Some(find_release(state, owner, *to).ok()?.set.clone())
        }
        AdmissionRequest::RemoveSet { owner } => {
            Some(DeclaredSet { owner: owner.clone(), ..DeclaredSet::default() })
        }
        _ => None,
    }
}

/// Checks that the payloads of planned secrets and configs still exist: a plan only references them.
fn check_payloads(state: &State, operation: &AdmissionRequest) -> Result<(), Status> {
    match referenced_payloads(operation, state)
        .into_iter()
        .find(|(_, payload)| state.payload(*payload).is_none())
    {
        None => Ok(()),
        Some((object, _)) => Err(Status::failed_precondition(format!(
            "the plan is out of date: the data of {object} has expired, because the cluster keeps it for only {} \
            minutes unless the plan is applied\nhelp: create a new plan, and apply it sooner",
            UNREFERENCED_PAYLOAD_TTL.as_secs() / 60
        ))),
    }
}

/// The payloads that a request references, with the objects that they belong to.
fn referenced_payloads(operation: &AdmissionRequest, state: &State) -> Vec<(String, PayloadId)> {
    match operation {
        AdmissionRequest::By { request, .. } | AdmissionRequest::WithData { request, .. } => {
            referenced_payloads(request, state)
        }
        AdmissionRequest::UpdateContent { kind, content, payload, .. } => {
            let existing = find_content(state, *kind, content);
            let name = existing.map_or_else(|_| content.clone(), |existing| existing.name.clone());
            payload.iter().map(|payload| (format!("{kind} {name}"), *payload)).collect()
        }
        _ => {
            let contents = declared_set(operation, state).into_iter().flat_map(|set| set.contents);
            contents.map(|content| (format!("{} {}", content.kind, content.name), content.payload)).collect()
        }
    }
}

/// Runs the dry run on a blocking thread: a large update has many steps, which must not delay other calls.
async fn run_simulation(
    decision_inputs: DecisionInputs,
    caller: Arc<Caller>,
    operation: AdmissionRequest,
) -> Result<(DryRunOutcome, RequestResult), Status> {
    let result = rswarm_base::background::DRY_RUNS
        .run(move || {
            let (state, now) = (&decision_inputs.state, decision_inputs.now);
            let (changes, _) = admit_as(state, &caller, None, &operation, now)?;
            rswarm_manager::interpreted_secrets::check(state, &changes, now)?;
            simulate_as(state, &caller, &operation, now)
        })
        .await;
    result.map_err(|error| Status::internal(format!("the dry run failed: {error}")))?.map_err(rejected)
}
