//! Dry runs of requests, and plans that are applied if their outcome is still the same.

use super::control::{self, Control, refused};
use super::insight::Moment;
use super::{contents, set, set_images};
use prost::Message;
use rswarm_control::PayloadId;
use rswarm_control::admission::{
    Answer, DeclaredSet, Request as Ask, find_content, find_release, find_service,
};
use rswarm_control::dry_run::{self, Outcome, simulate};
use rswarm_control::state::{State, UNNAMED_FOR};
use rswarm_control::volumes;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::planned_request::What;
use tonic::Status;

/// The format of plan files.
const FORMAT: u32 = 1;

impl Control {
    pub(super) async fn plan(
        &self,
        typed_on: &str,
        request: pb::PlannedRequest,
    ) -> Result<pb::Rehearsal, Status> {
        let mut request = request;
        let mut warnings = self.resolve(typed_on, &mut request).await?;
        let moment = self.moment().await?;
        let (index, at_ms) = (moment.state.index(), moment.now.0);
        let cluster = moment.state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default();
        let ask = self.ask(request.clone())?;
        self.check_uploads(&moment.state, &ask).await?;
        warnings.extend(dry_run::warnings(&moment.state, &ask, moment.now));
        let (outcome, _) = play(moment, ask).await?;
        let told = pb::Rehearsal::from(&outcome);
        let plan = pb::Plan {
            format: FORMAT,
            cluster,
            index,
            at_ms,
            request: Some(request),
            outcome: Some(told.clone()),
        };
        Ok(pb::Rehearsal { warnings, index, plan: plan.encode_to_vec().into(), ..told })
    }

    pub(super) async fn carry_out(&self, plan: &[u8]) -> Result<pb::ApplyPlanResponse, Status> {
        let plan = pb::Plan::decode(plan).map_err(|_| Status::invalid_argument("this is no plan"))?;
        if plan.format != FORMAT {
            let why = format!("the plan has format {}, and this version reads {FORMAT}", plan.format);
            return Err(Status::invalid_argument(why));
        }
        let moment = self.moment().await?;
        let cluster = moment.state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default();
        if plan.cluster != cluster {
            let why = format!("the plan was made for cluster {}, and this is {cluster}", plan.cluster);
            return Err(Status::failed_precondition(why));
        }
        let missing = || Status::invalid_argument("the plan says nothing");
        let planned = Outcome::try_from(plan.outcome.ok_or_else(missing)?)
            .map_err(|error| Status::invalid_argument(format!("outcome.{error}")))?;
        let ask = self.ask(plan.request.ok_or_else(missing)?)?;
        has_bytes(&moment.state, &ask)?;
        let (outcome, _) = play(moment, ask.clone()).await?;
        if let Some(moved) = planned.moved(&outcome) {
            return Err(Status::failed_precondition(format!(
                "the plan no longer holds: {moved}\nhelp: look at what it comes to now with --dry-run, and make it anew"
            )));
        }
        let before = self.cluster()?.state();
        let set = declared(&ask, &before);
        let (answer, state, commit) = self.commit(None, ask).await?;
        let mut told = pb::ApplyPlanResponse::default();
        match answer {
            Answer::Service(id) => {
                if let Some(service) = state.service(id) {
                    told.name.clone_from(&service.spec.name);
                    told.service = Some(pb::UpdateServiceResponse {
                        id: id.to_string(),
                        changed: true,
                        warnings: Vec::new(),
                        version: commit.version(service),
                        revision: service.revision,
                        images: Vec::new(),
                    });
                }
            }
            Answer::Node(id) => {
                told.name = state.node(id).map(|node| node.hostname.clone()).unwrap_or_default()
            }
            Answer::Done => match set {
                Some(set) => {
                    told.set = Some(set::answer(&before, &state, commit, &set));
                    told.name = set.owner;
                }
                None => "cluster".clone_into(&mut told.name),
            },
            Answer::Content(id) => {
                told.name = state.content(id).map(|content| content.name.clone()).unwrap_or_default();
                told.content = Some(contents::updated(&before, &state, id));
            }
            Answer::Network(_) | Answer::Payload(_) | Answer::Session { .. } => {}
        }
        Ok(told)
    }

    /// Replaces names in a request by image digests and object ids, so that a plan still means the same when
    /// it is applied later.
    async fn resolve(&self, typed_on: &str, request: &mut pb::PlannedRequest) -> Result<Vec<String>, Status> {
        let state = self.fresh().await?;
        match &mut request.what {
            Some(What::CreateService(create)) => {
                let mut spec = control::spec(create.spec.take())?;
                let mut warnings = self.pin(typed_on, &mut spec, None).await?.warnings;
                warnings.extend(volumes::missed(&state, &spec, None));
                create.spec = Some((&spec).into());
                Ok(warnings)
            }
            Some(What::UpdateService(update)) => {
                let before = find_service(&state, &update.service).map_err(refused)?;
                let mut spec = control::spec(update.spec.take())?;
                let mut warnings = self.pin(typed_on, &mut spec, Some(&before.spec)).await?.warnings;
                warnings.extend(volumes::missed(&state, &spec, Some(&before.spec)));
                update.spec = Some((&spec).into());
                update.service = before.id.to_string();
                // The version is not compared: when the plan is applied, a different outcome shows that the
                // service has changed.
                update.version = 0;
                Ok(warnings)
            }
            Some(What::RollbackService(rollback)) => {
                let before = find_service(&state, &rollback.service).map_err(refused)?;
                rollback.service = before.id.to_string();
                if rollback.to == 0 {
                    rollback.to = before.previous.last().map_or(0, |former| former.number);
                }
                Ok(Vec::new())
            }
            Some(What::ApplySet(wire)) => {
                let mut set = set::read(wire.clone())?;
                set.compose.iter_mut().for_each(|project| project.node = typed_on.parse().ok());
                let warnings = match set_images::keep(&state, &mut set, wire.resolve_image()) {
                    true => self.pin_set(typed_on, &state, &mut set).await?.warnings,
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
                rollback.to = find_release(&state, &rollback.owner, to).map_err(refused)?.number;
                Ok(Vec::new())
            }
            Some(What::UpdateContent(update)) => {
                let kind = contents::kind(update.kind())?;
                update.content = find_content(&state, kind, &update.content).map_err(refused)?.id.to_string();
                update.version = 0;
                Ok(Vec::new())
            }
            // These name no objects.
            Some(What::Rebalance(_) | What::RemoveSet(_)) => Ok(Vec::new()),
            Some(What::UpdateNode(update)) => {
                update.version = 0;
                Ok(Vec::new())
            }
            None => Err(Status::invalid_argument("what: is missing; is the sender of a newer version?")),
        }
    }

    fn ask(&self, request: pb::PlannedRequest) -> Result<Ask, Status> {
        let by = |author: String, ask: Ask| Ask::By { author, request: Box::new(ask) };
        match request.what {
            Some(What::CreateService(create)) => {
                let spec = control::spec(create.spec)?;
                Ok(by(create.author, Ask::CreateService { spec, networks: create.networks }))
            }
            Some(What::UpdateService(update)) => {
                let (service, networks) = (update.service, update.networks);
                let spec = control::spec(update.spec)?;
                Ok(by(
                    update.author,
                    Ask::UpdateService { service, version: None, spec, networks }
                        .abandoning_data(update.abandon_data),
                ))
            }
            Some(What::RollbackService(pb::RollbackServiceRequest { service, to, author, abandon_data })) => {
                Ok(by(
                    author,
                    Ask::RollbackService { service, to: Some(to).filter(|to| *to != 0) }
                        .abandoning_data(abandon_data),
                ))
            }
            Some(What::ApplySet(mut set)) => {
                let (author, abandons) = (std::mem::take(&mut set.author), set.abandon_data);
                Ok(by(author, Ask::ApplySet(set::read(set)?).abandoning_data(abandons)))
            }
            Some(What::RollbackSet(pb::RollbackSetRequest { owner, to, author, abandon_data })) => Ok(by(
                author,
                Ask::RollbackSet { owner, to: Some(to).filter(|to| *to != 0) }.abandoning_data(abandon_data),
            )),
            Some(What::RemoveSet(pb::RemoveSetRequest { owner })) => Ok(Ask::RemoveSet { owner }),
            Some(What::UpdateContent(mut update)) => {
                let author = std::mem::take(&mut update.author);
                Ok(by(author, contents::update(update)?))
            }
            Some(What::UpdateNode(update)) => Ok(Ask::UpdateNode(control::node_update(update)?)),
            Some(What::Rebalance(pb::RebalanceRequest { services, author })) => {
                Ok(by(author, Ask::Rebalance { services }))
            }
            None => Err(Status::invalid_argument("what: is missing; is the sender of a newer version?")),
        }
    }
}

/// The set that a request declares, if it declares one.
fn declared(ask: &Ask, state: &State) -> Option<DeclaredSet> {
    match ask {
        Ask::By { request, .. } | Ask::WithData { request, .. } => declared(request, state),
        Ask::ApplySet(set) => Some(set.clone()),
        Ask::RollbackSet { owner, to } => Some(find_release(state, owner, *to).ok()?.set.clone()),
        Ask::RemoveSet { owner } => Some(DeclaredSet { owner: owner.clone(), ..DeclaredSet::default() }),
        _ => None,
    }
}

/// Checks that the bytes of planned secrets and configs are still there: a plan only names them.
fn has_bytes(state: &State, ask: &Ask) -> Result<(), Status> {
    match bytes(ask, state).into_iter().find(|(_, payload)| state.payload(*payload).is_none()) {
        None => Ok(()),
        Some((object, _)) => Err(Status::failed_precondition(format!(
            "the plan no longer holds: the bytes of {object} are gone, since the cluster keeps them for {} minutes only \
             until a plan is applied\nhelp: make the plan anew, and apply it sooner",
            UNNAMED_FOR.as_secs() / 60
        ))),
    }
}

/// The bytes that a request names, with the objects to which they belong.
fn bytes(ask: &Ask, state: &State) -> Vec<(String, PayloadId)> {
    match ask {
        Ask::By { request, .. } | Ask::WithData { request, .. } => bytes(request, state),
        Ask::UpdateContent { kind, content, payload, .. } => {
            let known = find_content(state, *kind, content);
            let name = known.map_or_else(|_| content.clone(), |known| known.name.clone());
            payload.iter().map(|payload| (format!("{kind} {name}"), *payload)).collect()
        }
        _ => {
            let contents = declared(ask, state).into_iter().flat_map(|set| set.contents);
            contents.map(|content| (format!("{} {}", content.kind, content.name), content.payload)).collect()
        }
    }
}

/// Makes the dry run on a blocking thread: a large update has many steps, which must not delay other calls.
async fn play(moment: Moment, ask: Ask) -> Result<(Outcome, Answer), Status> {
    let played = crate::background::spawn_blocking(move || simulate(&moment.state, &ask, moment.now)).await;
    played.map_err(|error| Status::internal(format!("cannot rehearse: {error}")))?.map_err(refused)
}
