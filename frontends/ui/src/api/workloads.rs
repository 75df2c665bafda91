//! Builds the detail screens of stacks, services and tasks.

use super::actions::{Action, Button};
use super::detail::ScreenBuilder;
use super::document::{Choice, Detail, Listing, Row, code, link_by_name, state, text, time};
use super::kinds::Kind;
use super::listings::{SERVICE_COLUMNS, TASK_COLUMNS, outcome, service_row, task_row};
use super::{Permission, Result, find_service, find_stack};
use crate::error::HttpError;
use rswarm_cli::view_model::{DisplayStatus, Task};
use rswarm_client::decode_one;
use rswarm_control::model::{self, ALL_NAMESPACES, Service, ServiceSpec, namespace_of};
use rswarm_control::reconcile::history::{self, Selector};
use rswarm_proto::v1 as pb;
use std::time::Duration;

const OUTPUT_LINES: i64 = 15;
/// How long a screen waits for the last output of a task, whose node may be unresponsive.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(2);
const SHELL_CHOICES_MAX: usize = 100;

impl ScreenBuilder<'_> {
    pub(super) async fn service(self, id: &str) -> Result<Detail> {
        let service = find_service(self.api.reader(), id).await?;
        let id = service.id.to_string();
        let name = &service.spec.name;
        // A new service may not be in the snapshot yet, in which case its row has only a name.
        let view = self.snapshot.services.get(&id);
        let row = view.map_or_else(|| Row::object(Kind::Service, &id, name, []), |it| service_row(&id, it));
        let mut detail = Detail::new(Kind::Service, &SERVICE_COLUMNS, &row);
        detail.charts = true;
        detail.why = true;
        detail.logs = vec![id.clone()];
        if service.active_canary().is_some() {
            detail.add_action(Action::Promote, self.caller);
        }
        if let Some(update) = view.and_then(|it| it.update.as_ref()).filter(|it| it.is_open) {
            detail.summary += &format!("; {}", update.message);
            if update.is_paused || service.canary().is_none() {
                detail.add_action(if update.is_paused { Action::Resume } else { Action::Pause }, self.caller);
            }
        }
        if let Some(replicas) = service.effective_mode().replicas() {
            detail.add_action(Action::Scale, self.caller).add_field(
                "replicas",
                "Replicas",
                "number",
                &replicas.to_string(),
            );
        }
        detail.add_action(Action::Restart, self.caller);

        let tasks = Vec::from_iter(self.snapshot.tasks.iter().filter(|(_, task)| task.service == id));
        let rows = Listing::new(&[], tasks.iter().map(|(id, task)| task_row(self.snapshot, id, task))).rows;
        detail.shell = rows
            .iter()
            .filter_map(|row| shell_choice(&row.id, self.snapshot.tasks.get(&row.id)?))
            .take(SHELL_CHOICES_MAX)
            .collect();
        detail.add_tasks(rows);
        self.add_related(&mut detail, "Routes", Kind::Route, |row| row.links_to(Kind::Service, name)).await?;
        self.add_revisions(&mut detail, &service);
        detail.add_action(Action::Remove, self.caller);
        detail.add_service_settings(&service, &self.api.reader().networks(&[]).await?);
        self.add_output(&mut detail, "All settings", "service inspect --pretty").await;

        self.add_problems(&mut detail, |it| it.of == "service" && it.id == id);
        if let Some(failure) = &mut detail.failure {
            failure.output = self.failure_output(std::slice::from_ref(name)).await;
            if let Some(last_good) = history::fallback_revision(&service) {
                let fix = format!(
                    "If an update caused this, run `rswarm service rollback --to {} {name}`",
                    last_good.number
                );
                failure.fixes.insert(0, fix);
            }
        }
        Ok(detail)
    }

    fn add_revisions(self, detail: &mut Detail, service: &Service) {
        let row = |number: u64, label, spec: &ServiceSpec, at_ms, author: &str| {
            Row::new([text(number.to_string()), state(label), code(image(spec)), time(at_ms), text(author)])
        };
        let mut rows =
            vec![row(service.revision, "current", &service.spec, service.spec_since.0, &service.author)];
        let mut targets = Vec::new();
        for (it, record) in service.previous.iter().zip(service.records()).rev() {
            let actions =
                vec![Button::new(Action::RollBack, detail, self.caller).with_target("revision", it.number)];
            let label = record.flaw().unwrap_or_default();
            rows.push(Row { actions, ..row(it.number, label, &it.spec, it.since.0, &it.author) });
            targets.push(Choice {
                value: it.number.to_string(),
                label: format!("Revision {} ({})", it.number, image(&it.spec)),
            });
        }
        if !targets.is_empty() {
            let default = history::revision_target(service, Selector::Previous)
                .or_else(|_| history::revision_target(service, Selector::Default));
            let default = default.ok().map(|target| target.entry.number);
            detail.add_action(Action::RollBack, self.caller).add_targets("Revision", &targets, default);
        }
        detail.add_table("Revisions", &["Revision", "State", "Image", "Deployed", "Author"], rows);
    }

    pub(super) async fn task(self, id: &str) -> Result<Detail> {
        let request = pb::ListTasksRequest { tasks: vec![id.to_owned()], ..Default::default() };
        let found = self.api.reader().tasks(request).await?.tasks.pop();
        let task: model::Task = decode_one(found.ok_or_else(|| HttpError::not_found(id))?)?;
        let id = task.id.to_string();
        let view =
            self.snapshot.tasks.get(&id).cloned().unwrap_or_else(|| Task::new(&task, false, false, false));
        let mut detail = Detail::new(Kind::Task, &TASK_COLUMNS, &task_row(self.snapshot, &id, &view));
        detail.charts = true;
        detail.why = true;
        detail.logs = vec![id.clone()];
        detail.shell.extend(shell_choice(&id, &view));
        if view.display_status == DisplayStatus::Bad || view.is_past && !view.message.is_empty() {
            let failure = detail.failure.get_or_insert_default();
            (failure.reason, failure.output) = (view.message, self.last_output(&id).await);
        }
        detail.add_task_settings(&task.spec);
        self.add_output(&mut detail, "All settings", "inspect --type task").await;
        Ok(detail)
    }

    pub(super) async fn stack(self, detail: &mut Detail) -> Result<()> {
        let stack = find_stack(self.api.reader(), &detail.id).await?;
        detail.charts = true;
        detail.logs = stack.services.clone();
        detail.editable = self.caller.can(Permission::WriteStack, &detail.namespace);
        self.add_problems(detail, |it| it.of == "service" && stack.services.contains(&it.name));
        if let Some(failure) = &mut detail.failure {
            failure.output = self.failure_output(&stack.services).await;
        }
        self.add_related(detail, "Services", Kind::Service, |row| {
            stack.services.iter().any(|it| it == row.name())
        })
        .await?;
        self.add_related(detail, "Git sync", Kind::Sync, |row| row.links_to(Kind::Stack, &stack.owner))
            .await?;
        let mut rows = Vec::new();
        let mut targets = Vec::new();
        for it in stack.releases.iter().rev() {
            let origin =
                if it.rollback_to == 0 { it.origin.clone() } else { format!("release {}", it.rollback_to) };
            let changes = it.changes.iter().map(|(object, change)| format!("{object} {change}"));
            let changes =
                Vec::from_iter(changes.chain(Some(it.reason.clone()).filter(|it| !it.is_empty()))).join("; ");
            let mut row = Row::new([
                text(it.number.to_string()),
                state(outcome(it)),
                time(it.at_ms),
                text(&it.author),
                text(origin),
                text(changes),
            ]);
            if !rows.is_empty() {
                row.actions.push(
                    Button::new(Action::RollBackStack, detail, self.caller).with_target("release", it.number),
                );
                targets.push(Choice {
                    value: it.number.to_string(),
                    label: format!("Release {} ({})", it.number, outcome(it)),
                });
            }
            rows.push(row);
        }
        detail.add_table(
            "Releases",
            &["Release", "Outcome", "Deployed", "Author", "Source", "Changes"],
            rows,
        );
        if !targets.is_empty() {
            let default = stack
                .releases
                .iter()
                .find(|release| release.is_rollback_target)
                .map(|release| release.number);
            detail.add_action(Action::RollBackStack, self.caller).add_targets("Release", &targets, default);
        }
        detail.add_action(Action::RemoveStack, self.caller);
        let owned = [
            (Kind::Cron, "cron job", stack.cron_jobs.into_iter().map(|it| it.name).collect()),
            (Kind::Network, "network", stack.networks),
            (Kind::Secret, "secret", stack.secrets),
            (Kind::Config, "config", stack.configs),
            (Kind::Backup, "backup policy", stack.backups),
        ];
        let rows = owned.iter().flat_map(|(kind, noun, names)| {
            names.iter().map(|it| Row::new([link_by_name(*kind, it), text(*noun)]))
        });
        detail.add_table("Other objects", &["Name", "Kind"], rows);
        Ok(())
    }

    /// Returns the last log lines of the most recently failed task in `services`, ignoring services that have
    /// recovered.
    pub(super) async fn failure_output(self, services: &[String]) -> Vec<String> {
        let is_covered = |id: &String| {
            self.snapshot
                .services
                .get(id)
                .is_some_and(|it| it.display_status != DisplayStatus::Good && services.contains(&it.name))
        };
        let has_failed = |it: &Task| {
            (it.state == "failed" || it.display_status == DisplayStatus::Bad) && is_covered(&it.service)
        };
        let last =
            self.snapshot.tasks.iter().filter(|(_, it)| has_failed(it)).max_by_key(|(_, it)| it.since_ms);
        match last {
            Some((id, _)) => self.last_output(id).await,
            None => Vec::new(),
        }
    }

    /// The last lines of a task's log; none if the caller may not read them.
    async fn last_output(self, task: &str) -> Vec<String> {
        // A denied request would be audited, although the user has not asked for logs.
        let may_read = |view: &Task| self.caller.can(Permission::ReadLogs, namespace_of(&view.name));
        if !self.caller.can(Permission::ReadLogs, ALL_NAMESPACES)
            && !self.snapshot.tasks.get(task).is_some_and(may_read)
        {
            return Vec::new();
        }
        let request = pb::LogsRequest {
            of: task.into(),
            tail: OUTPUT_LINES,
            stdout: true,
            stderr: true,
            ..Default::default()
        };
        let mut lines = Vec::new();
        let read = async {
            let Ok(mut stream) = self.api.client().control.logs(request).await else { return };
            while let Ok(Some(it)) = stream.get_mut().message().await {
                lines.push(if it.note.is_empty() {
                    String::from_utf8_lossy(&it.line).into_owned()
                } else {
                    it.note
                });
            }
        };
        let _ = tokio::time::timeout(OUTPUT_TIMEOUT, read).await;
        lines
    }
}

pub(super) fn image(spec: &ServiceSpec) -> &str {
    spec.task.containers.first().and_then(|it| it.image.split('@').next()).unwrap_or_default()
}

fn shell_choice(id: &str, task: &Task) -> Option<Choice> {
    (task.state == "running" && !task.is_past).then(|| Choice { value: id.into(), label: task.name.clone() })
}
