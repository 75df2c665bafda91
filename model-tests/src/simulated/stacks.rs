//! `rswarm up`, `down`, `compose`, `stack` and `apply`.

use super::waits::Wait;
use super::{Outcome, Simulated, invalid, required};
use crate::files::{COMPOSE_FILE, manifests, project};
use crate::history::{Key, Step};
use crate::image::Image;
use crate::verb::Verb;
use rswarm_control::admission::{
    Done, ProjectAction, ProjectChange, Rejection, Request, find_release, find_service, rollback_warnings,
    stack_warnings,
};
use rswarm_control::leader::rollout::{AwaitedChange, RequestCommit};
use rswarm_control::model::{DeclaredSet, qualify};
use rswarm_control::rules::access::Caller;
use rswarm_control::rules::one_off;
use rswarm_control::{SetReport, State};
use rswarm_formats::compose;
use rswarm_formats::files::set::{DeployMode, to_declared_set};
use rswarm_formats::files::{Files, ReadResult};
use rswarm_kubernetes::object::Object;
use rswarm_kubernetes::write::Write;
use std::sync::Arc;

impl Simulated {
    pub(super) fn stack_command(&mut self, step: &Step) -> Outcome {
        let before = self.world.state.clone();
        let owner = step.target.clone();
        let prune = step.has(Key::Prune);
        match step.verb {
            Verb::Up | Verb::StackDeploy => {
                let compose_project = (step.verb == Verb::Up).then(Default::default);
                let mode = DeployMode { prune, compose_project, ..DeployMode::default() };
                let set = self.read_stack(&self.caller(step), step, mode)?;
                let before = self.world.state.clone();
                self.send(step, Request::ApplySet(set.clone()))?;
                Ok([self.report(&before, &set), stack_warnings(&self.world.state, &set)].concat())
            }
            Verb::Apply => {
                let objects = manifests(step).into_iter().map(|object| (Object(object), None)).collect();
                let write = Write {
                    objects,
                    stack: step.local_name().into(),
                    origin: "app.yaml".into(),
                    prune,
                    ..Write::default()
                };
                self.write(step, write)
            }
            Verb::StackRollback => {
                let target = find_release(&self.view(step), &owner, None)?.clone();
                self.send(step, Request::RollbackSet { owner: owner.clone(), to: None })?;
                let warnings = [
                    self.report(&before, &target.set),
                    rollback_warnings(&before, &self.world.state, &owner, None),
                ];
                Ok(warnings.concat())
            }
            Verb::StackRm => {
                self.send(step, Request::RemoveSet { owner })?;
                Ok(Vec::new())
            }
            Verb::ComposeStop => self.change_project(step, ProjectAction::Stop { grace: None }),
            Verb::ComposeStart => self.change_project(step, ProjectAction::Start),
            Verb::ComposeRun => self.run_one_off(step),
            Verb::ComposeRm => self.change_project(step, ProjectAction::Remove),
            Verb::Down => self.change_project(step, ProjectAction::Down),
            other => unreachable!("{other} is not about a stack"),
        }
    }

    /// `compose run -d --no-deps web`. Another image stands for the command.
    fn run_one_off(&mut self, step: &Step) -> Outcome {
        let view = self.view(step);
        let service = find_service(&view, &step.service(Key::Web))?;
        self.one_offs += 1;
        let mut spec = one_off::derive(&service.spec, Some(service.id), Some(&step.target), self.one_offs);
        spec.depends_on.clear();
        Arc::make_mut(&mut spec.task).containers[0].image = Image::ONE_OFF.to_string();

        self.send(step, Request::CreateService { spec, networks: Vec::new() })?;
        Ok(Vec::new())
    }

    fn change_project(&mut self, step: &Step, action: ProjectAction) -> Outcome {
        let files = self.read_stack(&self.caller(step), &step.selection(), DeployMode::default())?;
        let services = files.services.into_iter().map(|declared| declared.spec.name).collect();
        let change = ProjectChange { owner: step.target.clone(), services, action };

        let before = self.world.state.clone();
        self.send(step, Request::ChangeProject(change.clone()))?;
        self.report(&before, &change.reported_set(&before));
        Ok(change.warnings(&self.world.state))
    }

    /// Converts a step's Compose file, and uploads its configs.
    pub(super) fn read_stack(
        &mut self,
        caller: &Caller,
        step: &Step,
        mode: DeployMode,
    ) -> Result<DeclaredSet, Rejection> {
        let files = Files { contents: project(step), ..Files::default() };
        let options = compose::Options {
            files: vec![COMPOSE_FILE.into()],
            name: Some(step.local_name().into()),
            ..Default::default()
        };
        let ReadResult::Done(mut declared) = compose::read(&files, &options) else {
            panic!("`{step}` needs no other files")
        };
        if !declared.is_valid() {
            let lines: Vec<_> = declared.diagnostics.iter().map(ToString::to_string).collect();
            return Err(invalid(lines.join("\n")));
        }
        if step.has(Key::OnlyMigrate) {
            required(step.image(Key::Migrate), Key::Migrate)?;
            declared.select(&[compose::service_name(step.local_name(), Key::Migrate.word())].into(), true);
        }
        let file_objects = self.world.upload(caller, std::mem::take(&mut declared.file_objects))?;
        let mut set = DeclaredSet {
            file_objects,
            ..to_declared_set(&step.target, COMPOSE_FILE.into(), declared, mode)
        };
        for service in &mut set.services {
            service.spec.name = qualify(step.namespace(), &service.spec.name);
        }
        Ok(set)
    }

    /// Returns the warnings about a set that was just applied, and waits for its services and its release.
    pub(super) fn report(&mut self, before: &State, set: &DeclaredSet) -> Vec<String> {
        let after = &self.world.state;
        let has_changed = after.applied_index() > before.applied_index();
        let commit = RequestCommit::Index(after.applied_index() + u64::from(!has_changed));
        let report = SetReport::new(before, after, commit, set);
        for object in
            report.objects.iter().filter(|object| object.kind == "service" && object.change != Done::Leaving)
        {
            let Some(service) = after.service_by_name(&object.name) else { continue };
            let revision = if object.change == Done::Created { 0 } else { service.revision };
            let change = AwaitedChange {
                version: commit.version(service),
                revision,
                started_at: self.world.now,
                ignores_pending: false,
            };
            self.waits.push(Wait::Service(service.id, change));
        }
        self.waits.extend(report.release.map(|number| Wait::Release(set.owner.clone(), number)));
        report.warnings
    }
}
