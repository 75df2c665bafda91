//! Builds the detail screen of an object: its overview, problems, actions and related objects.

use super::actions::Action;
use super::document::{Choice, Detail, Listing, Row, link, link_by_name, state, text, time};
use super::jobs::{self, arguments};
use super::kinds::Kind;
use super::listings::{CLUSTER_BACKUP, node_link, nodes, task_row};
use super::preview::movable_volumes;
use super::{Api, Permission, Result};
use crate::error::HttpError;
use crate::{reply, to_json};
use axum::extract::{Query, State};
use axum::response::Response;
use rswarm_cli::embedded::Job;
use rswarm_cli::view_model::{DisplayStatus, Problem, Snapshot};
use rswarm_control::model::{CronRunState, FileObject};
use rswarm_control::rules::access::Caller;
use rswarm_formats::terminal::escape;
use rswarm_proto::v1 as pb;
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;

#[derive(Clone, PartialEq, Eq, Hash, Deserialize)]
pub(super) struct Object {
    kind: Kind,
    id: String,
    /// Omits the `inspect` output if it is shown on a separate tab, because it is slower to produce than the rest of
    /// the screen.
    #[serde(default)]
    brief: bool,
}

/// The context from which a detail screen is built.
#[derive(Clone, Copy)]
pub(super) struct ScreenBuilder<'a> {
    pub(super) api: &'a Api,
    pub(super) caller: &'a Caller,
    pub(super) snapshot: &'a Snapshot,
    is_brief: bool,
}

pub(super) async fn detail(State(api): State<Arc<Api>>, Query(object): Query<Object>) -> Result<Response> {
    let caller = api.caller().await?;
    caller.require_in_scope(object.kind.permission())?;
    let (version, snapshot) = api.live.snapshot().await?;
    let screen = ScreenBuilder { api: &api, caller: &caller, snapshot: &snapshot, is_brief: object.brief };
    let render = async {
        let mut detail = match object.kind {
            Kind::Service => screen.service(&object.id).await?,
            Kind::Task => screen.task(&object.id).await?,
            kind => screen.detail_from_listing(kind, &object.id).await?,
        };
        if !caller.can(Permission::ReadLogs, &detail.namespace) {
            detail.logs.clear();
        }
        if !caller.can(Permission::Exec, &detail.namespace) {
            detail.shell.clear();
        }
        Ok(to_json(&detail))
    };
    Ok(reply::json(api.details.get(object.clone(), version, Box::pin(render)).await?.to_string()))
}

impl ScreenBuilder<'_> {
    async fn detail_from_listing(self, kind: Kind, id: &str) -> Result<Detail> {
        let listing = match kind {
            Kind::Node => Arc::new(nodes(self.snapshot, |node, name| node == id || name == id)),
            _ => self.api.listing(kind).await?,
        };
        let rows = Vec::from_iter(listing.rows.iter().filter(|row| row.id == id || row.name() == id));
        let row = *rows.first().ok_or_else(|| HttpError::not_found(id))?;
        let mut detail = Detail::new(kind, &listing.columns, row);
        if rows.len() > 1 {
            detail.sections.clear();
            detail.add_table("Overview", &listing.columns, &rows);
        }
        let kind_name = kind.word();
        self.add_problems(&mut detail, |problem| problem.of == kind_name && problem.name == row.name());
        if detail.failure.is_none()
            && row.status == Some(DisplayStatus::Bad)
            && listing.columns.last() == Some(&"Message")
            && let Some(message) = row.cells.last().filter(|it| !it.text.is_empty())
        {
            detail.failure.get_or_insert_default().reason = message.text.clone();
        }
        self.add_sections(kind, &mut detail).await?;
        let inspect = match kind {
            Kind::Node | Kind::Secret | Kind::Config | Kind::Cron => format!("{kind_name} inspect --pretty"),
            Kind::Sync | Kind::Network | Kind::Namespace | Kind::User => format!("{kind_name} inspect"),
            Kind::Backup if id != CLUSTER_BACKUP && !detail.actions.is_empty() => {
                "volume backup inspect".into()
            }
            _ => return Ok(detail),
        };
        self.add_output(&mut detail, "Configuration", &inspect).await;
        Ok(detail)
    }

    async fn add_sections(self, kind: Kind, detail: &mut Detail) -> Result<()> {
        let Self { api, caller, snapshot, .. } = self;
        let id = detail.id.clone();
        match kind {
            Kind::Stack => self.stack(detail).await?,
            Kind::Volume => self.volume(detail).await?,
            Kind::Cron => self.cron_job(detail).await?,
            Kind::Node => {
                detail.charts = true;
                detail.why = true;
                for (availability, action) in [("active", Action::Activate), ("drain", Action::Drain)] {
                    if snapshot.nodes.get(&id).is_some_and(|node| node.availability != availability) {
                        detail.add_action(action, caller);
                    }
                }
                if caller.can(Permission::ManageNodes, &detail.namespace)
                    && movable_volumes(api, &id).await.is_ok_and(|volumes| !volumes.is_empty())
                {
                    detail.add_action(Action::Evacuate, caller);
                }
                let tasks = snapshot.tasks.iter().filter(|(_, task)| task.node == id);
                let tasks = Listing::new(&[], tasks.map(|(id, task)| task_row(snapshot, id, task)));
                detail.add_tasks(tasks.rows);
                self.add_related(detail, "Volumes", Kind::Volume, |row| row.links_to(kind, &id)).await?;
            }
            Kind::Sync => {
                let sync = api.reader().git_sync(&id).await?;
                detail.why = true;
                if !sync.paused {
                    detail.add_action(Action::SyncNow, caller);
                    detail.add_action(Action::PauseSync, caller);
                }
                if sync.paused || sync.stacks.values().any(|stack| stack.paused) {
                    detail.add_action(Action::ResumeSync, caller);
                }
            }
            Kind::Route => {
                self.add_related(detail, "Certificate", Kind::Certificate, |row| {
                    id.split('/').next() == Some(&row.id)
                })
                .await?
            }
            Kind::Certificate => {
                detail.add_action(Action::Renew, caller);
                self.add_related(detail, "Routes", Kind::Route, |row| row.id.split('/').next() == Some(&id))
                    .await?;
            }
            Kind::Backup if id == CLUSTER_BACKUP => _ = detail.add_action(Action::BackUpCluster, caller),
            Kind::Backup
                if snapshot.backups.iter().any(|it| it.volume == id && it.destinations.is_empty()) =>
            {
                detail.add_text("Set up backups", &format!("rswarm volume backup set --to DESTINATION {id}"));
            }
            Kind::Backup => _ = detail.add_action(Action::BackUp, caller),
            Kind::Secret => {
                _ = detail.add_action(Action::RotateSecret, caller).add_field(
                    "value",
                    "New value",
                    "secret",
                    "",
                )
            }
            Kind::Config => self.config(detail).await?,
            Kind::Alert => {
                detail.add_action(Action::TestAlert, caller);
                let firing = api.firing_alerts().await?;
                let is_sent =
                    |row: &&Row| row.cells.last().is_some_and(|it| it.text.split(", ").any(|it| it == id));
                detail.add_table("Firing alerts", &firing.columns, firing.rows.iter().filter(is_sent));
            }
            Kind::Namespace => {
                self.add_related(detail, "Services", Kind::Service, |row| row.namespace == id).await?
            }
            Kind::Service | Kind::Task | Kind::Network | Kind::User | Kind::Build => {}
        }
        Ok(())
    }

    async fn config(self, detail: &mut Detail) -> Result<()> {
        let names = [detail.id.clone()];
        let found = self
            .api
            .reader()
            .fetch_file_objects::<FileObject>(pb::FileObjectKind::Config, &names, true)
            .await?
            .pop();
        let (config, bytes) = found.ok_or_else(|| HttpError::not_found(&detail.id))?;
        let bytes = bytes.unwrap_or_default();
        let Ok(data) = str::from_utf8(&bytes) else {
            detail.add_text("Data", &format!("({} bytes of binary data)", bytes.len()));
            return Ok(());
        };
        // Offer editing only if the line endings are uniform: a `<textarea>` converts them all to LF, which would
        // corrupt mixed line endings.
        let text = data.replace("\r\n", "\n");
        let is_crlf = text != data;
        detail.sections.push(json!({ "title": "Data", "text": escape(&text) }));
        if !text.contains('\r') && (!is_crlf || text.replace('\n', "\r\n") == data) {
            detail
                .add_action(Action::UpdateConfig, self.caller)
                .add_field("value", "Data", "textarea", &text)
                .add_field("version", "", "hidden", &config.current_version().0.to_string())
                .add_field("crlf", "", "hidden", &is_crlf.to_string());
        }
        Ok(())
    }

    async fn volume(self, detail: &mut Detail) -> Result<()> {
        let response = self
            .api
            .reader()
            .control
            .list_cluster_volumes(pb::ListClusterVolumesRequest {})
            .await?
            .into_inner();
        let entry = response
            .volumes
            .into_iter()
            .find(|it| it.name == detail.id)
            .ok_or_else(|| HttpError::not_found(&detail.id))?;
        if let Some(volume) = entry.volume.filter(|it| it.scope == "single") {
            let nodes = self
                .snapshot
                .nodes
                .iter()
                .filter(|(id, it)| **id != volume.home && it.display_status == DisplayStatus::Good);
            let mut nodes =
                Vec::from_iter(nodes.map(|(id, it)| Choice { value: id.clone(), label: it.name.clone() }));
            nodes.sort_by(|a, b| rswarm_cli::output::natural_cmp(&a.label, &b.label));
            if !nodes.is_empty() {
                detail.add_action(Action::MoveVolume, self.caller).add_targets("Target node", &nodes, None);
            }
        }
        let copies = Vec::from_iter(entry.copies.iter().map(|it| {
            let is_incoming = it.copy.as_ref().is_some_and(|it| it.location() == pb::CopyLocation::Incoming);
            let label = if is_incoming {
                "incoming"
            } else if it.stale {
                "stale"
            } else {
                "active"
            };
            Row::new([node_link(self.snapshot, &it.node), state(label)])
        }));
        detail.add_table("Copies", &["Node", "State"], copies);
        detail.add_table(
            "Used by",
            &["Service"],
            entry.services.iter().map(|it| Row::new([link_by_name(Kind::Service, it)])),
        );
        self.add_related(detail, "Backups", Kind::Backup, |row| row.id == entry.name).await
    }

    async fn cron_job(self, detail: &mut Detail) -> Result<()> {
        let job = self.api.reader().cron_job(&detail.id).await?;
        detail.why = true;
        detail.add_action(Action::RunCron, self.caller);
        detail.add_action(if job.suspended { Action::ResumeCron } else { Action::SuspendCron }, self.caller);
        let mut rows = Vec::new();
        for run in job.history.iter().rev() {
            let service =
                run.service.map(|id| id.to_string()).filter(|id| self.snapshot.services.contains_key(id));
            let name = service.as_ref().map_or(text(&run.name), |id| link(Kind::Service, id, &run.name));
            rows.push(Row::new([
                name,
                state(run.state.word()),
                time(run.scheduled_at.0),
                text(&run.message),
            ]));
            detail.logs.extend(service);
        }
        detail.add_task_settings(&job.job.task);
        if let Some(run) = job.history.last().filter(|it| it.state == CronRunState::Failed) {
            let failure = detail.failure.get_or_insert_default();
            failure.reason = format!("{} failed: {}", run.name, run.message);
            failure.output = self.failure_output(std::slice::from_ref(&run.name)).await;
        }
        detail.add_table("Runs", &["Run", "State", "Time", "Message"], rows);
        Ok(())
    }

    /// Adds the cluster problems (as listed by `rswarm status`) that satisfy `matches` to the screen, with suggested
    /// fixes.
    pub(super) fn add_problems(self, detail: &mut Detail, matches: impl Fn(&Problem) -> bool) {
        for problem in self.snapshot.problems.iter().filter(|it| it.severity != "warning" && matches(it)) {
            let failure = detail.failure.get_or_insert_default();
            failure.reason =
                format!("{}\n{}: {}", failure.reason, problem.name, problem.message).trim().to_owned();
            let command = (!problem.command.is_empty()).then(|| format!("Run `{}`", problem.command));
            for fix in advice(&problem.kind).map(str::to_owned).into_iter().chain(command) {
                if !failure.fixes.contains(&fix) {
                    failure.fixes.push(fix);
                }
            }
        }
    }

    /// Adds a table of related objects: the rows in the listing of `kind` that satisfy `matches`.
    pub(super) async fn add_related(
        self,
        detail: &mut Detail,
        title: &str,
        kind: Kind,
        matches: impl Fn(&Row) -> bool,
    ) -> Result<()> {
        match self.api.listing(kind).await {
            Ok(listing) => {
                detail.add_table(title, &listing.columns, listing.rows.iter().filter(|row| matches(row)))
            }
            Err(error) if error.status == http::StatusCode::UNAUTHORIZED => return Err(error),
            Err(error) => detail.add_text(title, &error.message),
        }
        Ok(())
    }

    /// Runs a CLI command on the object, and adds its output or error as a text section.
    pub(super) async fn add_output(self, detail: &mut Detail, title: &str, command: &str) {
        // A screen with charts shows this output on a separate tab, so a brief request can skip the command.
        if self.is_brief && detail.charts {
            detail.add_text(title, "");
            return;
        }
        let lines =
            jobs::output(self.api.connection.clone(), Job::StaleRead(arguments(command, &detail.id))).await;
        // Cut a config's data from the output, because the screen shows it in a separate section.
        let is_config = detail.kind == Some(Kind::Config);
        let join = |lines: Vec<String>| {
            Vec::from_iter(lines.into_iter().take_while(|line| !is_config || line != "Data:")).join("\n")
        };
        detail.add_text(title, &lines.map_or_else(|error| error.message, join));
    }
}

/// Returns advice on fixing a kind of problem, for the kinds whose suggested command only shows details.
fn advice(kind: &str) -> Option<&'static str> {
    Some(match kind {
        "crash-loop" | "given-up" => {
            "Correct the command, image or configuration that makes the task exit, and deploy again"
        }
        "rejected" => "Correct the image, mount or setting that the node rejects, and deploy again",
        "no-place" => "Relax the service's constraints or reservations, or add a node that meets them",
        "unhealthy" => "Fix the application or its health check; a slow start needs a longer start period",
        "update-paused" => "Roll back, or fix the cause and resume the update",
        _ => return None,
    })
}
