//! The options of `up` and `compose run` that make a deployment differ from its files.

use super::project::no_such_service;
use super::{Existing, pull};
use crate::{Client, Failure};
use anyhow::Result;
use rswarm_client::lists;
use rswarm_control::model::{Condition, RestartCondition, ServiceSpec};
use rswarm_control::rules::uploads::spec_uploads;
use rswarm_formats::draft::{FileObjectDraft, ServiceDraft};
use rswarm_formats::files::Declared;
use rswarm_formats::files::set::PullPolicy;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What the command line changes about a project. All service names have the project's prefix.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    /// The pull policy of all services.
    pub pull: Option<PullPolicy>,
    /// The number of replicas, by service.
    pub scale: BTreeMap<String, u32>,
    /// What happens to the services that exist.
    pub scope: Scope,
    /// Whether the tasks of all dependencies are replaced.
    pub recreates_dependencies: bool,
    /// Whether services that have exited run again, apart from those whose completion others wait for.
    pub reruns_exited: bool,
    /// A service that is not restarted, because the command returns its exit code.
    pub runs_once: Option<String>,
}

/// Which services follow the files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// All selected services.
    #[default]
    All,
    /// Only new services. The others start as they are, if they do not run.
    New,
    /// The dependencies of this service that do not run. The service itself becomes a one-off container.
    DependenciesOf(String),
}

/// What the overrides have taken out of a project, or add to its request.
#[derive(Default)]
pub(super) struct Adjustments {
    /// The services whose tasks are replaced.
    pub(super) recreates: BTreeSet<String>,
    /// The secrets and configs that are left out, because a change would restart a service that has to stay as it is.
    pub(super) withheld: Vec<FileObjectDraft>,
}

impl Overrides {
    /// Whether the deployment is what the files alone would give.
    pub(super) fn follows_files(&self) -> bool {
        self.scale.is_empty() && self.scope == Scope::All && self.runs_once.is_none()
    }

    /// Checks the services that the options name, before anything is built.
    pub(super) fn check(&self, project: &str, selected: &Declared) -> Result<(), Failure> {
        for name in self.scale.keys().chain(&self.runs_once) {
            if selected.disabled.contains(name) {
                let failure = Failure::general(format!("{name} is not among the services to deploy"));
                return Err(failure.with_help("name it on the command line, or enable its profile"));
            }
            if !selected.services.contains_key(name) {
                return Err(no_such_service(project, name, selected.services.keys()));
            }
            if selected.cron_jobs.contains_key(name) {
                let failure = Failure::general(format!("{name} is a cron job, not a service"));
                return Err(failure.with_help(format!("`rswarm cron run {name}` starts a run")));
            }
        }
        for name in self.scale.keys() {
            let key = if selected.services[name].spec.mode.is_global() {
                "deploy.mode"
            } else if selected.autoscale.contains_key(name) {
                "x-autoscale"
            } else {
                continue;
            };
            let failure =
                Failure::general(format!("cannot scale {name}: `{key}` decides how many tasks it has"));
            return Err(failure.with_help("remove that key, or --scale"));
        }
        Ok(())
    }

    /// Applies `--pull`. A one-off command does not follow tags by default, so that it runs what its service runs.
    pub(super) fn set_pull_policies(&self, project: &str, declared: &mut Declared) {
        let default = matches!(self.scope, Scope::DependenciesOf(_)).then_some(PullPolicy::Missing);
        for name in
            declared.services.values().flat_map(|service| pull::container_owners(project, &service.spec))
        {
            let own = declared.pull_policies.get(&name).copied();
            declared.pull_policies.extend(self.pull.or(own).or(default).map(|policy| (name, policy)));
        }
    }

    /// Applies all other options to the selected part of a project.
    pub(super) async fn apply(
        &self,
        client: &mut Client,
        project: &str,
        declared: &mut Declared,
    ) -> Result<Adjustments> {
        let mut adjustments = Adjustments::default();
        if self.recreates_dependencies {
            adjustments.recreates.extend(dependencies(declared).map(|(name, _)| name.clone()));
        }

        if self.scope != Scope::All || self.reruns_exited {
            let existing = Existing::fetch(client, project).await?;
            let tasks = existing.tasks(client).await?;
            let live = tasks.iter().filter(|task| task.is_live() && task.is_wanted());
            let running: BTreeSet<&String> = live.map(|task| &task.service_name).collect();

            if self.reruns_exited {
                let is_awaited =
                    |name| dependencies(declared).any(|edge| edge == (name, &Condition::Completed));
                let exited = existing.services.keys().filter(|name| !running.contains(name));
                let reruns =
                    exited.filter(|name| !is_awaited(*name) || self.runs_once.as_ref() == Some(*name));
                adjustments.recreates.extend(reruns.cloned());
            }
            if self.scope != Scope::All {
                self.narrow(declared, &existing, &running)?;
                adjustments.withheld = self.withhold_file_objects(client, declared, &existing).await?;
            }
        }

        for (name, service) in &mut declared.services {
            if let Some(replicas) = self.scale.get(name) {
                service.spec.mode.resize(*replicas);
                service.fields.insert("replicas".to_owned());
            }
            if self.runs_once.as_ref() == Some(name) {
                Arc::make_mut(&mut service.spec.task).restart.condition = RestartCondition::None;
                service.fields.insert("restart".to_owned());
            }
        }
        adjustments.recreates.retain(|name| declared.services.contains_key(name));
        Ok(adjustments)
    }

    /// Leaves out the services that are not in scope, or declares them as they are if they have to start or scale.
    fn narrow(
        &self,
        declared: &mut Declared,
        existing: &Existing,
        running: &BTreeSet<&String>,
    ) -> Result<(), Failure> {
        let names: Vec<String> = declared.services.keys().cloned().collect();
        for name in names.iter().filter(|name| existing.spec(name).is_some()) {
            if let Scope::DependenciesOf(target) = &self.scope {
                if name != target && running.contains(name) {
                    omit(declared, name);
                }
                continue;
            }

            let is_needed = !running.contains(name) || self.scale.contains_key(name);
            let Some(service) = existing.services.get(name).filter(|_| is_needed) else {
                omit(declared, name);
                continue;
            };
            let spec = service.desired_spec().as_submitted().into_owned();
            let fields = service.declaration.clone().unwrap_or_default().fields;
            declared.services.insert(name.clone(), ServiceDraft { spec, networks: Vec::new(), fields });
            declared.cron_jobs.remove(name);
            // This keeps the objects that only its current spec uses from being pruned.
            declared.disabled.insert(name.clone());
        }

        let specs = || declared.services.values().map(|service| &service.spec);
        for name in self.scale.keys().filter(|name| running.contains(name)) {
            check_same_uploads(&declared.services[name].spec, specs().chain(existing.specs()))?;
        }
        Ok(())
    }

    async fn withhold_file_objects(
        &self,
        client: &mut Client,
        declared: &mut Declared,
        existing: &Existing,
    ) -> Result<Vec<FileObjectDraft>> {
        let services = lists::services(client).await?;
        let must_stay = |spec: &&ServiceSpec| match &self.scope {
            Scope::DependenciesOf(target) => {
                spec.name == *target || !declared.services.contains_key(&spec.name)
            }
            Scope::All | Scope::New => true,
        };
        let specs = services.iter().map(|service| &service.spec).chain(existing.specs()).filter(must_stay);
        let containers = specs.flat_map(|spec| &spec.task.containers);
        let files = containers.flat_map(|container| container.options.file_references());
        let used: Vec<_> = files.map(|(kind, file)| (kind, &file.name)).collect();
        Ok(declared
            .file_objects
            .extract_if(.., |file_object| used.contains(&(file_object.kind, &file_object.name)))
            .collect())
    }
}

/// Takes a service out of a deployment, which then neither changes nor prunes it.
pub(super) fn omit(declared: &mut Declared, name: &str) -> Option<ServiceDraft> {
    let service = declared.services.remove(name)?;
    declared.disabled.insert(name.to_owned());
    declared.autoscale.remove(name);
    declared.cron_jobs.remove(name);

    let awaited = service.spec.depends_on.iter().filter(|(_, condition)| **condition == Condition::Completed);
    declared.awaited.extend(awaited.map(|(name, _)| name.clone()));
    declared.awaited.retain(|name| declared.services.contains_key(name));

    declared.backups.retain(|volume, _| {
        let mounts = |service: &ServiceDraft| service.spec.task.volumes().any(|name| name == volume);
        !mounts(&service) || declared.services.values().any(mounts)
    });
    Some(service)
}

fn dependencies(declared: &Declared) -> impl Iterator<Item = (&String, &Condition)> {
    declared.services.values().flat_map(|service| &service.spec.depends_on)
}

/// A deployment gives all of its services the same upload for a volume, which would replace the tasks of `kept`.
fn check_same_uploads<'a>(
    kept: &ServiceSpec,
    others: impl Iterator<Item = &'a ServiceSpec>,
) -> Result<(), Failure> {
    for (volume, other) in others.flat_map(|spec| spec_uploads(&spec.task)) {
        if !volume.is_empty()
            && spec_uploads(&kept.task).any(|(name, own)| name == volume && own.digest != other.digest)
        {
            let name = &kept.name;
            let message = format!(
                "cannot scale {name} without recreating it: another service has other files for {}",
                other.path
            );
            return Err(Failure::general(message).with_help(format!("use `rswarm service scale {name}=N`")));
        }
    }
    Ok(())
}
