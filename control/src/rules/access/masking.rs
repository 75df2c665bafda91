//! Masks the values that a viewer may not read.

use super::{Action, Caller};
use crate::model::{
    ALL_NAMESPACES, BackupPolicy, BackupSpec, CronJob, GitSync, IdentityKind, Release, Service, ServiceSpec,
    Task, TaskReason, namespace_of,
};
use crate::rules::hidden::{Masking, REDACTED, VISIBLE_LABEL};
use crate::state::events::{Event, Subject};
use crate::state::{Replacement, State};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Masking {
    /// Chooses how values are masked for a caller in a namespace. Proxies and similar tools read variables such as
    /// `VIRTUAL_HOST`, so services and workers see the variables that look harmless, unless the cluster has
    /// `strict_env`.
    pub fn for_caller(caller: &Caller, namespace: &str, strict_env: bool) -> Self {
        match caller.identity.kind {
            _ if caller.can(Action::ReadEnvironment, namespace) => Self::None,
            IdentityKind::Service | IdentityKind::Node if !strict_env => Self::Patterns,
            _ => Self::Strict,
        }
    }

    fn mask_service(self, spec: &mut ServiceSpec) {
        spec.task = self.mask_task(&spec.task, visible_variables(spec));
        spec.spelling.iter_mut().for_each(|spelling| spelling.differences.clear());
    }
}

fn visible_variables(spec: &ServiceSpec) -> &str {
    spec.labels.get(VISIBLE_LABEL).map_or("", String::as_str)
}

/// Returns masked copies of the objects that may contain values which the caller must not read.
pub(super) fn replacements(state: &State, caller: &Caller) -> Vec<Replacement> {
    let strict_env = state.cluster().is_some_and(|cluster| cluster.settings.access.strict_env);
    let masking = |name: &str| {
        let namespace = if name.is_empty() { ALL_NAMESPACES } else { namespace_of(name) };
        Some(Masking::for_caller(caller, namespace, strict_env)).filter(|it| *it != Masking::None)
    };
    let mut all = Vec::new();
    all.extend(state.services().filter_map(|it| Some(masked_service(it, masking(&it.spec.name)?))));
    all.extend(state.cron_jobs().filter_map(|it| Some(masked_cron_job(it, masking(&it.name)?))));
    for release in state.releases().filter(|it| !it.set.source.0.is_empty()) {
        if masking(&release.set.owner).is_none()
            && !caller.can(Action::WriteStack, namespace_of(&release.set.owner))
        {
            let mut release = Release::clone(release);
            release.set.source = Default::default();
            all.push(Replacement::Release(Arc::new(release)));
        }
    }
    all.extend(state.releases().filter_map(|it| Some(masked_release(it, masking(&it.set.owner)?))));
    all.extend(
        state.backup_policies().filter_map(|it| masking(&it.volume).map(|_| masked_backup_policy(it))),
    );
    all.extend(state.syncs().map(|it| masked_git_sync(it, masking(&it.name).is_some())));
    for manifest in state.manifests() {
        let namespace = if manifest.namespace.is_empty() { ALL_NAMESPACES } else { &manifest.namespace };
        if !caller.can(Action::WriteFileObject, namespace) {
            let mut manifest = crate::model::Manifest { is_readable: false, ..(**manifest).clone() };
            if !caller.can(Action::ReadEnvironment, namespace) {
                manifest.mask();
            }
            all.push(Replacement::Manifest(Arc::new(manifest)));
        }
    }
    let mut specs = BTreeMap::new();
    for task in state.tasks() {
        let masked = specs.entry((task.service, task.spec_version)).or_insert_with(|| {
            let visible = state.service(task.service).map_or("", |it| visible_variables(&it.spec));
            let masked = masking(&task.service_name)?.mask_task(&task.spec, visible);
            (!Arc::ptr_eq(&masked, &task.spec)).then_some(masked)
        });
        let has_output = contains_probe_output(task) && masking(&task.service_name).is_some();
        if masked.is_some() || has_output {
            let mut task =
                Task { spec: masked.clone().unwrap_or_else(|| task.spec.clone()), ..Task::clone(task) };
            mask_task_output(&mut task);
            all.push(Replacement::Task(Arc::new(task)));
        }
    }
    for (position, event) in state.events().enumerate() {
        let is_backup = event.subject == Subject::Backup;
        let has_output = event.attributes.iter().any(|(_, value)| probe_output_at(value).is_some());
        if (is_backup || has_output) && masking(&event.name).is_some() {
            let mut event = Event::clone(event);
            event.attributes.retain(|(name, _)| !is_backup || name != "error");
            event.attributes.iter_mut().for_each(|(_, value)| mask_probe_output(value));
            all.push(Replacement::Event(position, Arc::new(event)));
        }
    }
    all
}

fn masked_service(service: &Service, masking: Masking) -> Replacement {
    let mut service = service.clone();
    let previous = service.previous.iter_mut().map(|revision| &mut revision.spec);
    let pending = service.pending.iter_mut().map(|pending| &mut pending.spec);
    previous.chain(pending).chain([&mut service.spec]).for_each(|spec| masking.mask_service(spec));
    service.update_status.iter_mut().for_each(|status| mask_probe_output(&mut status.message));
    Replacement::Service(Arc::new(service))
}

fn masked_cron_job(job: &CronJob, masking: Masking) -> Replacement {
    let mut job = job.clone();
    masking.mask_service(&mut job.job);
    job.history.iter_mut().for_each(|run| mask_probe_output(&mut run.message));
    Replacement::CronJob(Arc::new(job))
}

fn masked_release(release: &Release, masking: Masking) -> Replacement {
    let mut release = release.clone();
    release.set.services.iter_mut().for_each(|service| masking.mask_service(&mut service.spec));
    mask_probe_output(&mut release.reason);
    release.manifests.clear();
    release.set.source = Default::default();
    release.set.backups.values_mut().for_each(mask_hooks);
    Replacement::Release(Arc::new(release))
}

/// Strips a Git sync's secrets. If `is_masked`, also cuts its error messages to the first line, because the rest may
/// quote repository files or build output.
fn masked_git_sync(sync: &GitSync, is_masked: bool) -> Replacement {
    let mut sync = sync.without_secrets();
    let messages = sync.stacks.values_mut().map(|stack| &mut stack.message).chain(sync.rejected.values_mut());
    messages.filter(|_| is_masked).for_each(|text| text.truncate(text.find('\n').unwrap_or(text.len())));
    let reasons = sync.stacks.values_mut().flat_map(|stack| [&mut stack.message, &mut stack.failure]);
    reasons.filter(|_| is_masked).for_each(mask_probe_output);
    Replacement::Sync(Arc::new(sync))
}

/// Redacts a backup policy's hooks, which may contain a password, and its errors, which may quote hook output.
fn masked_backup_policy(policy: &BackupPolicy) -> Replacement {
    let mut policy = policy.clone();
    mask_hooks(&mut policy.spec);
    let errors = policy.last.iter_mut().chain(&mut policy.last_stored).map(|result| &mut result.error);
    let failures = policy.repositories.iter_mut().filter_map(|it| it.failure.as_mut());
    let errors = errors.chain(policy.verified.iter_mut().chain(failures).map(|verified| &mut verified.error));
    errors
        .chain([&mut policy.check_error])
        .filter(|error| !error.is_empty())
        .for_each(|error| REDACTED.clone_into(error));
    Replacement::BackupPolicy(Arc::new(policy))
}

fn mask_hooks(spec: &mut BackupSpec) {
    let hooks = [&mut spec.before, &mut spec.after].into_iter();
    hooks.filter(|hook| !hook.is_empty()).for_each(|hook| *hook = vec![REDACTED.to_owned()]);
}

/// Returns the offset in a message at which health check or readiness probe output begins. That output is masked
/// because it may reveal the task's environment.
fn probe_output_at(text: &str) -> Option<usize> {
    let starts =
        TaskReason::PROBE_FAILURES.into_iter().filter(|_| text.contains(": ")).filter_map(|reason| {
            let prefix = reason.message_prefix().trim_end_matches(": ");
            let mut prefix_ends = text.match_indices(prefix).map(|(at, _)| at + prefix.len());
            prefix_ends.find(|end| text[*end..].starts_with(": ")).map(|end| end + 2)
        });
    starts.min()
}

/// Masks the output of a health check or readiness probe in a message.
pub fn mask_probe_output(text: &mut String) {
    if let Some(at) = probe_output_at(text) {
        text.replace_range(at.., REDACTED);
    }
}

fn contains_probe_output(task: &Task) -> bool {
    let exits = task.status.containers.iter().map(|it| &*it.last_exit);
    let mut texts = task
        .history
        .iter()
        .map(|it| &*it.why)
        .chain(exits)
        .chain([&*task.status.message, &*task.status.error]);
    texts.any(|text| probe_output_at(text).is_some())
}

fn mask_task_output(task: &mut Task) {
    let status = &mut task.status;
    let exits = status.containers.iter_mut().map(|it| &mut it.last_exit);
    exits.chain([&mut status.message, &mut status.error]).for_each(mask_probe_output);
    for step in &mut task.history {
        if let Some(at) = probe_output_at(&step.why) {
            step.why = format!("{}{REDACTED}", &step.why[..at]).into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{AccessRole, Grant, Identity, Observed};
    use crate::state::{Change, Report};
    use crate::testing::{Testbed, spec};

    #[test]
    fn a_viewer_reads_the_output_of_a_health_check_nowhere() {
        let mut testbed = Testbed::new();
        testbed.node("n1", 64);
        let web = testbed.service(spec("web", 1));
        testbed.settle();
        let report = testbed.report_of(testbed.tasks(web)[0].id, Observed::Failed);
        let error = "unhealthy container: cannot log in with hunter2".into();
        testbed.commit(vec![Change::Report(Report { error, ..report })]).expect("it applies");
        testbed.tick();
        for (role, is_visible) in [(AccessRole::Viewer, false), (AccessRole::Editor, true)] {
            let caller =
                Caller::new(Identity::new(IdentityKind::User, "ann"), vec![Grant::new(role, ALL_NAMESPACES)]);
            let view = format!("{:?}", crate::rules::access::view(&Arc::new(testbed.state.clone()), &caller));
            assert!(view.contains("unhealthy container"));
            assert_eq!(view.contains("hunter2"), is_visible);
        }
    }
}
