//! Plans an action, so that the user can review it before applying it. Changes to the desired state are dry-run by the
//! leader. Other actions, such as running a cron job, are described from the object's current state. The plan is kept
//! on the server, and the browser gets a token for it.

use super::actions::Action;
use super::jobs::{arguments, format_command};
use super::workloads::image;
use super::{Api, Result, drain, find_service, new_token, preview, stack};
use crate::deploy::Diagnostic;
use crate::error::HttpError;
use crate::live::lock;
use crate::{reply, to_json};
use axum::body::Bytes;
use axum::extract::State;
use axum::response::Response;
use rswarm_cli::change_author;
use rswarm_cli::embedded::Job;
use rswarm_cli::for_ui::{format_task_changes, plan_diff, update_request, volume_move_lines};
use rswarm_cli::output::diff::diff_config;
use rswarm_cli::output::natural_cmp;
use rswarm_cli::view_model::Task;
use rswarm_client::Client;
use rswarm_control::model::{FileObject, namespace_of};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::dry_run_result::Action as Change;
use rswarm_proto::v1::planned_request::What;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::sync::Arc;

/// The maximum number of plans that are kept for one user.
const PLANS_MAX: usize = 16;

#[derive(Clone, Deserialize)]
pub(super) struct Request {
    pub(super) action: Action,
    pub(super) id: String,
    #[serde(default)]
    pub(super) values: BTreeMap<String, String>,
    /// The values of the Compose file's variables. `None` keeps a variable's stored value.
    #[serde(default)]
    pub(super) variables: BTreeMap<String, Option<String>>,
}

#[derive(Default, Serialize)]
pub(super) struct Plan {
    title: String,
    pub(super) command: String,
    lines: Vec<Line>,
    pub(super) warnings: Vec<String>,
    pub(super) remarks: Vec<Diagnostic>,
    pub(super) missing: BTreeSet<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

#[derive(Serialize)]
struct Line {
    kind: &'static str,
    text: String,
}

/// The operation to perform when the user applies a plan.
pub(super) enum PendingAction {
    /// Submits the plan from the leader's dry run. Then waits for the given job or, without one, for the resulting
    /// rollouts.
    Simulated(Bytes, Option<Job>),
    /// Runs the equivalent CLI command, provided that the request's preview has not changed since it was planned.
    Previewed(Request, preview::Preview),
}

pub(super) async fn plan(State(api): State<Arc<Api>>, body: Bytes) -> Result<Response> {
    let request: Request = serde_json::from_slice(&body).map_err(HttpError::invalid)?;
    if request.id.is_empty() {
        return Err(HttpError::invalid("a name is required"));
    }
    api.caller().await?.require_in_scope(request.action.permission())?;
    let mut plan = Plan::default();
    plan.set_object(request.action, &request.id);
    let step = match request.action {
        Action::Deploy => Box::pin(stack::plan(&api, &request, &mut plan)).await?,
        _ => Some(Box::pin(plan.prepare(&api, request)).await?),
    };
    if let Some(step) = step {
        let mut plans = lock(&api.plans);
        plans.push_back((plan.token.insert(new_token()).clone(), step));
        if plans.len() > PLANS_MAX {
            plans.pop_front();
        }
    }
    Ok(reply::json(to_json(&plan)))
}

impl Request {
    pub(super) fn value(&self, name: &str) -> &str {
        self.values.get(name).map_or("", String::as_str)
    }

    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<T> {
        self.value(name)
            .parse()
            .map_err(|_| HttpError::invalid(format!("{name}: expected a whole number, 0 or more")))
    }
}

impl Plan {
    async fn prepare(&mut self, api: &Api, request: Request) -> Result<PendingAction> {
        use Action::*;
        let action = request.action;
        let id = request.id.clone();
        let author = change_author();
        let client = &mut api.client();
        let operation = match action {
            Scale | Restart | RollBack | Promote | Remove => return self.change_service(api, request).await,
            RollBackStack => {
                let to = request.number("to")?;
                self.title = format!("Roll back {id} to release {to}");
                self.command += &format!(" --to {to}");
                What::RollbackSet(pb::RollbackSetRequest { owner: id, to, author, ..Default::default() })
            }
            RemoveStack => What::RemoveSet(pb::RemoveSetRequest { owner: id }),
            Drain | Activate => {
                let (id, node) = preview::find_node(api, &id).await?;
                self.set_object(action, &node.name);
                let availability =
                    if action == Drain { pb::Availability::Drain } else { pb::Availability::Active };
                let update = pb::UpdateNodeRequest {
                    node: id.clone(),
                    availability: Some(availability.into()),
                    ..Default::default()
                };
                let result = self.simulate(client, What::UpdateNode(update)).await?;
                let losses = if action == Drain { drain::warnings(&result.places) } else { Vec::new() };
                self.warnings = [losses, std::mem::take(&mut self.warnings)].concat();
                return Ok(PendingAction::Simulated(
                    result.plan,
                    (action == Drain).then_some(Job::Drain(id, result.places)),
                ));
            }
            RotateSecret | UpdateConfig => self.update_data(client, &request).await?,
            _ => return self.describe(api, request).await,
        };
        Ok(PendingAction::Simulated(self.simulate(client, operation).await?.plan, None))
    }

    async fn change_service(&mut self, api: &Api, request: Request) -> Result<PendingAction> {
        let service = find_service(api.client(), &request.id).await?;
        let id = service.id.to_string();
        let name = &service.spec.name;
        let mut spec = service.spec.clone();
        let mut wait = None;
        self.set_object(request.action, name);
        let operation = match request.action {
            // Use a preview instead of a dry run, because an autoscaled service's replica count is not part of its
            // spec.
            Action::Scale if service.autoscale.is_some() => return self.describe(api, request).await,
            Action::Scale => {
                let replicas = request.number("replicas")?;
                if !spec.mode.resize(replicas) {
                    return Err(HttpError::rejected(format!(
                        "cannot scale: {name} runs one task on each eligible node"
                    )));
                }
                self.command += &format!("={replicas}");
                What::UpdateService(update_request(&service, &spec))
            }
            Action::Restart => {
                Arc::make_mut(&mut spec.task).force += 1;
                What::UpdateService(update_request(&service, &spec))
            }
            Action::RollBack => {
                let to: u64 = request.number("to")?;
                let target = service.previous.iter().find(|it| it.number == to);
                let target = target
                    .ok_or_else(|| HttpError::rejected(format!("{name} has no earlier revision {to}")))?;
                self.title = format!("Roll back {name} to revision {to} ({})", image(&target.spec));
                self.command += &format!(" --to {to}");
                What::RollbackService(pb::RollbackServiceRequest {
                    service: id,
                    to,
                    author: change_author(),
                    ..Default::default()
                })
            }
            Action::Promote => {
                // Use the preview to detect a stale plan, because a dry run cannot tell one canary from its successor.
                let step = self.describe(api, request).await?;
                self.simulate(
                    &mut api.client(),
                    What::PromoteCanary(pb::PromoteCanaryRequest { service: id }),
                )
                .await?;
                return Ok(step);
            }
            _ => {
                wait = Some(Job::Removal(pb::RemoveServiceResponse {
                    id: id.clone(),
                    name: name.clone(),
                    ..Default::default()
                }));
                What::RemoveService(id)
            }
        };
        Ok(PendingAction::Simulated(self.simulate(&mut api.client(), operation).await?.plan, wait))
    }

    async fn update_data(&mut self, client: &mut Client, request: &Request) -> Result<What> {
        let kind = if request.action == Action::RotateSecret {
            pb::FileObjectKind::Secret
        } else {
            pb::FileObjectKind::Config
        };
        let is_config = kind == pb::FileObjectKind::Config;
        let found = client
            .fetch_file_objects::<FileObject>(kind, std::slice::from_ref(&request.id), is_config)
            .await?
            .pop();
        let (before, old_data) = found.ok_or_else(|| HttpError::not_found(&request.id))?;
        if request.values.contains_key("version")
            && request.number::<u64>("version")? != before.current_version().0
        {
            return Err(HttpError::rejected(format!("{} has been updated since you opened it", before.name)));
        }
        if request.value("value").is_empty() {
            return Err(HttpError::invalid("the new value is empty"));
        }
        self.warnings.extend(
            before
                .declaration
                .map(|it| format!("This value lasts only until stack {} declares another one.", it.owner)),
        );
        self.command += " FILE";
        let data = match request.value("crlf") {
            "true" => request.value("value").replace("\r\n", "\n").replace('\n', "\r\n"),
            _ => request.value("value").to_owned(),
        };
        if let Some(old_data) = old_data {
            self.add_diff(diff_config(&before.name, &old_data, data.as_bytes()));
        }
        let payload = client.add_payload(data.into()).await?;
        let kind = kind.into();
        let file_object = before.id.to_string();
        let author = change_author();
        Ok(What::UpdateFileObject(pb::UpdateFileObjectRequest {
            kind,
            file_object,
            payload,
            author,
            ..Default::default()
        }))
    }

    async fn describe(&mut self, api: &Api, request: Request) -> Result<PendingAction> {
        let preview = preview::preview(api, &request).await?;
        api.caller().await?.require(request.action.permission(), namespace_of(&preview.name))?;
        self.set_object(request.action, &preview.name);
        self.command = format_command(&preview.args);
        self.add_text(&preview.text);
        if request.action == Action::Resume {
            let (_, snapshot) = api.live.snapshot().await?;
            let is_remaining = |task: &&Task| {
                let service = snapshot.services.get(&task.service);
                task.is_outdated && !task.is_past && service.is_some_and(|it| it.name == preview.name)
            };
            let mut names = Vec::from_iter(snapshot.tasks.values().filter(is_remaining).map(|it| &*it.name));
            names.sort_by(|a, b| natural_cmp(a, b));
            names.dedup();
            names.iter().for_each(|name| self.add_text(&format!("{name} has yet to be updated.")));
        }
        Ok(PendingAction::Previewed(request, preview))
    }

    /// Dry-runs `operation` on the leader, and adds the resulting changes and warnings to this plan.
    pub(super) async fn simulate(
        &mut self,
        client: &mut Client,
        operation: What,
    ) -> Result<pb::DryRunResult> {
        let result = client
            .diagnostics
            .dry_run(pb::PlannedRequest { what: Some(operation), preview: false })
            .await?
            .into_inner();
        self.add_diff(plan_diff(&result));
        self.add_text(&format_task_changes(&result)?);
        self.add_text(&volume_move_lines(client, &result).await.join("\n"));
        if self.lines.is_empty() {
            self.add_text("No object changes.");
        }
        self.warnings.extend_from_slice(&result.warnings);
        self.warnings
            .extend((!result.settled).then(|| "This change does not converge in the dry run.".to_owned()));
        Ok(result)
    }

    pub(super) fn add_diff(&mut self, lines: Vec<(Change, String)>) {
        for (change, text) in lines {
            let kind = match change {
                Change::Add => "add",
                Change::Remove => "remove",
                Change::Change => "change",
                Change::Unspecified => "info",
            };
            self.lines.push(Line { kind, text });
        }
    }

    fn set_object(&mut self, action: Action, name: &str) {
        let label = action.label();
        self.title = format!("{label}{} {name}", if label.contains(' ') { ":" } else { "" });
        self.command = format_command(&arguments(action.command(), name));
    }

    fn add_text(&mut self, text: &str) {
        self.lines.extend(text.lines().map(|line| Line { kind: "info", text: line.into() }));
    }
}
