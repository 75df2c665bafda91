//! Jobs: a one-shot service that has started finishes, and one that has completed runs again only on request.

use super::Oracle;
use crate::history::{Key, Step};
use crate::image::Image;
use crate::law::Law;
use crate::observation::{Container, End, Spec};
use crate::verb::{Effect, Verb};

impl Oracle {
    /// A file that describes a migration differently asks for another run.
    pub(super) fn record_requested_runs(&mut self, step: &Step) {
        if step.verb == Verb::CronRun {
            // A manual run is named after the clock, which may repeat.
            self.unique_runs.clear();
        }
        let service = step.service(Key::Migrate);
        let Some(image) = step.image(Key::Migrate) else {
            // A file that sets the migration's secret changes it, as of the next file that names it.
            let record = self.record(&service);
            let declared = record.declaration.as_ref().and_then(Step::own_secret);
            if step.own_secret().zip(declared).is_some_and(|(new, old)| new != old) {
                record.may_rerun = record.image().into_iter().collect();
            }
            return;
        };
        let definition = |step: &Step| {
            (step.verb, step.has(Key::Job), step.image(Key::Migrate), step.options.get(&Key::Secret).cloned())
        };
        let record = self.record(&service);
        let is_same = record.declaration.as_ref().map(definition) == Some(definition(step));
        let has_secret = record.spec.as_ref().is_some_and(|spec| spec.has_secret);
        if !is_same || step.has(Key::OnlyMigrate) || has_secret != step.has(Key::Secret) {
            // A commit may wait for its sync, and then replaces no earlier request.
            record.may_rerun.retain(|_| step.verb == Verb::Push);
            record.may_rerun.insert(image);
        }
    }

    /// A rollback restores a one-shot program as completed, also for the files that declare it next.
    pub(super) fn record_restored_run(&mut self, service: &str, effect: Option<Effect>, new: &Spec) {
        let has_completed = |image: &Image| self.ever_completed.contains(&(service.to_owned(), *image));
        if let Some(image) =
            new.pending.or(Some(new.image)).filter(has_completed).filter(|_| effect == Some(Effect::Rollback))
        {
            self.record(service).restored_as_completed = Some(image);
        }
    }

    /// A one-shot service that a rollback creates again continues from the run that it is restored with.
    pub(super) fn record_recreated_run(&mut self, service: &str, image: Image) {
        if self.record(service).restored_as_completed == Some(image) {
            self.record(service).last_run = Some(image);
            self.ledger.completed.insert((service.to_owned(), image));
        }
    }

    pub(super) fn check_runs_once(&mut self, container: &Container) {
        let Container { service, image, .. } = container;
        if *image == Image::ONE_OFF {
            let is_first = self.one_offs.insert(service.clone());
            self.check_service(Law::AtMostOnce, service, is_first, || "has started again".into());
        }
        if let Some(job) = container.cron_job()
            && self.record(job).spec.as_ref().is_some_and(|spec| spec.runs_at_most_once)
        {
            let is_first = self.unique_runs.insert(service.clone());
            self.check_service(Law::AtMostOnce, job, is_first, || format!("has started {service} again"));
        }
        if !image.is_server() {
            let has_completed = self.ledger.completed.remove(&(service.clone(), *image));
            let record = self.record(service);
            record.restored_as_completed = None;
            record.last_run = Some(*image);
            let is_requested = record.may_rerun.remove(image);
            let cause = record.unstarted_rollback.take().unwrap_or(record.cause);
            self.check(Law::RunsOnce, service, cause, !has_completed || is_requested, || {
                format!("{service} runs {image} again")
            });
        }
    }

    pub(super) fn check_finishes(&mut self, container: &Container, end: End) {
        let Container { service, image, node, .. } = container;
        let is_removed = self.record(service).spec.is_none();
        if image.is_server() || is_removed {
            return;
        }
        self.record(service).has_failed_run = end == End::Failed;
        if end == End::Completed {
            self.ever_completed.insert((service.clone(), *image));
            self.ledger.completed.insert((service.clone(), *image));
        }
        let is_stopped = self.record(service).spec.as_ref().is_some_and(|spec| spec.is_stopped);
        if !is_stopped && !self.ledger.drained.contains(node) && !self.has_fault() {
            self.check_service(Law::Finishes, service, end != End::Stopped, || {
                format!("was stopped while it ran {image}")
            });
        }
    }
}
