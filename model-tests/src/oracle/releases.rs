//! Releases: a rollback returns to what last served, and what was rolled back returns only on request.

use super::Oracle;
use super::ledger::{Record, Served};
use crate::files::FRONT;
use crate::history::{Key, SECRET, Step};
use crate::image::{Behavior, Image};
use crate::law::{Cause, Law};
use crate::meetings::object_of;
use crate::observation::{Container, Snapshot, Spec, differences};
use crate::verb::{Effect, Target, Verb};
use rswarm_control::model::qualify;
use std::collections::BTreeMap;

/// The word for a service that has got its secret back before the update that dropped it had succeeded.
const REGAINED_SECRET: &str = "regained-secret";
/// The word for a service that was rolled back with `--to`.
const NAMED_ROLLBACK: &str = "named-rollback";

impl Oracle {
    pub(super) fn record_requested_versions(&mut self, step: &Step) {
        if matches!(step.verb, Verb::SyncAdd | Verb::SyncPause | Verb::SyncResume) {
            self.ledger.is_sync_paused = step.verb == Verb::SyncPause;
        }
        match step.verb {
            Verb::Push | Verb::PushRemoval => {
                let old = self.repository.clone();
                step.commit(&mut self.repository);
                let has_front =
                    |files: &BTreeMap<String, Step>| files.values().any(|file| file.has(Key::Route));
                self.is_front_dropped |= has_front(&old) && !has_front(&self.repository);
                for file in differences(&old, &self.repository).into_iter().filter_map(|(_, file)| file) {
                    self.command.has_new_files = true;
                    self.record_declaration(&file);
                    let kept = BTreeMap::from_iter(file.requested_images());
                    for (service, _) in old.get(&file.target).into_iter().flat_map(Step::requested_images) {
                        self.record(&service).has_left_repository |= !kept.contains_key(&service);
                    }
                    let is_failing = self.services().any(|(name, spec)| {
                        let has_returned = self.ledger.services[name].cause == Cause::AutomaticRollback;
                        spec.stack.as_ref() == Some(&file.target)
                            && (spec.image.fails_at_once() || has_returned)
                    });
                    for (service, image) in file.requested_images() {
                        let is_rolling_back = is_failing && self.record(&service).image() == Some(image);
                        let is_new = self.record(&service).image() != Some(image);
                        let waits = self.ledger.is_sync_paused || is_rolling_back || is_new;
                        self.record(&service).queued = waits.then_some(image);
                    }
                }
            }
            Verb::SyncAdd | Verb::SyncUpdate | Verb::SyncRetry | Verb::SyncResume | Verb::SyncConfirm => {
                self.record_repository()
            }
            Verb::ServicePromote => {
                // It is the stable revision of the next canary, even before it has replaced all tasks.
                let record = self.record(&step.target);
                record.stable = None;
                if let Some(version) = record.image().map(|image| record.version(image)) {
                    version.served = version.served.max(Served::Perhaps);
                }
            }
            // The rotated value goes with it, so a rollback can only warn that it restores the file's.
            Verb::SecretRm => {
                self.record(&step.target.replace(SECRET, Key::Web.word())).rotated_secrets.clear()
            }
            Verb::SecretUpdate => {
                let value = step.get(Key::Value).unwrap_or(0);
                self.ledger
                    .services
                    .values_mut()
                    .for_each(|record| record.rotated_secrets.retain(|old| *old != value));
                self.record_declaration(step)
            }
            Verb::KubectlUndo => self.record(&step.target).stable = None,
            _ => self.record_declaration(step),
        }
    }

    /// A commit is deployed as a whole, so all of its services wait while one does.
    pub(super) fn record_queued_commits(&mut self) {
        for images in Vec::from_iter(self.repository.values().map(Step::requested_images)) {
            let is_queued = images.iter().any(|(service, image)| self.record(service).queued == Some(*image));
            for (service, image) in images {
                self.record(&service).queued_with_sibling = is_queued.then_some(image);
            }
        }
    }

    /// A commit that fails without changing any of its services was rejected.
    pub(super) fn record_rejected_commit(&mut self, step: &Step, snapshot: &Snapshot) {
        if step.verb != Verb::Push || !self.command.has_new_files {
            return;
        }
        let images = step.requested_images();
        let failure = format!("of stack {} failed", step.target);
        let has_failed = snapshot.problems.iter().any(|problem| problem.contains(&failure));
        let has_changed = images.iter().any(|(service, _)| self.command.touched.contains(service));
        for (service, image) in images {
            self.record(&service).rejected = (has_failed && !has_changed).then_some(image);
        }
    }

    /// Records that everything in the repository is asked for again.
    pub(super) fn record_repository(&mut self) {
        for step in self.repository.clone().values() {
            self.record_requested_runs(step);
            self.record_declaration(step);
        }
    }

    fn record_declaration(&mut self, step: &Step) {
        let migration = step.image(Key::Migrate).map(|image| (step.service(Key::Migrate), image));
        // After a rollback, or a release with another value, the same file sets its value again.
        let web =
            self.ledger.services.get(&step.service(Key::Web)).and_then(|record| record.declaration.as_ref());
        let has_changed =
            web.is_some_and(|last| last.is_declarative() && last.own_secret() != step.own_secret());
        if let Some(value) = step.own_secret()
            && (has_changed
                || [Verb::StackRollback, Verb::SyncRollback]
                    .iter()
                    .any(|verb| self.has_met(&step.target, *verb)))
        {
            self.ledger
                .services
                .values_mut()
                .for_each(|record| record.rotated_secrets.retain(|rotated| *rotated != value));
        }
        // A file sets its secret even if the command selects only some services.
        for record in self.ledger.services.values_mut() {
            record.rejected_secret.take_if(|value| step.own_secret() == Some(*value));
        }
        // The first value of a secret has no earlier one to give way to.
        let has_secret = self.previous.secrets.contains_key(&format!("{}_{SECRET}", step.target));
        let new_secret = step.own_secret().filter(|value| self.own_secrets.insert(*value) && has_secret);
        for (service, image) in step.requested_images() {
            if step.verb == Verb::ServiceRollback {
                self.meetings.mark(&service, NAMED_ROLLBACK);
            }
            let record = self.record(&service);
            // An image that is declared in several ways may start in any of them.
            let migration = migration.clone().filter(|_| service == step.service(Key::Web));
            let is_consistent = record
                .versions
                .get(&image)
                .map_or(!record.served_before_removal.contains(&image), |version| {
                    version.migration == migration
                });
            record.version(image).migration = migration.filter(|_| is_consistent);
            record.version(image).new_secret = new_secret;
            record.rejected_secret.take_if(|_| step.verb == Verb::ServiceRollback);
            record.declaration = Some(step.declaration());
            if step.is_declarative() {
                record.is_declared_with_migration = step.has(Key::Migrate);
            }
            if step.verb == Verb::Push {
                record.pushed.insert(image);
            } else {
                record.requested = Some(image).filter(|image| Some(*image) != record.image());
            }
            if step.is_declarative() && !step.has(Key::Canary) {
                record.stable = None;
            }
        }
    }

    pub(super) fn check_version_change(
        &mut self,
        request: Option<&Step>,
        service: &str,
        old: Option<&Spec>,
        new: &Spec,
    ) {
        let image = new.image;
        let may_be_commit = !self.ledger.is_sync_paused;
        let is_deployed =
            |queued: &mut Image| may_be_commit && (*queued == image || Some(*queued) == new.pending);
        let was_queued = self.record(service).queued.take_if(is_deployed) == Some(image);
        let Some(old) = old else {
            self.record(service).is_handmade =
                request.is_some_and(|step| step.verb.facts().target == Target::Service);
            if request.is_some_and(|step| step.verb.facts().effect == Effect::Rollback) {
                self.record_restored_run(service, Some(Effect::Rollback), new);
                self.record(service).version(image).served = Served::Perhaps;
                self.record_deployment(service, image);
                return self.record_recreated_run(service, image);
            }
            return self.record_deployment(service, image);
        };
        // The node port of a Service that selected no pods is already in use, and cannot wait.
        let takes_front = |step: &Step| {
            let front = self.previous.fronts.get(&qualify(step.namespace(), FRONT));
            step.has(Key::Route)
                && front.is_some_and(|front| !front.workloads.iter().any(|name| name == service))
        };
        if let Some(step) = request.filter(|step| old.ports != new.ports && !takes_front(step)) {
            self.check_ports(step, service);
        }
        self.check_canary(service, old, new);
        let effect = request.map(|step| step.verb.facts().effect);
        self.record_restored_run(service, effect, new);
        let is_requested = self.record(service).requested == Some(image);
        if effect == Some(Effect::Adjust) && !is_requested {
            let holds = old.image == image;
            self.check_service(Law::KeepsVersion, service, holds, || {
                format!("has changed from {} to {image}", old.image)
            });
        }
        if old.image == image {
            if effect == Some(Effect::Rollback) {
                let is_of_service = request.is_some_and(|step| step.verb.facts().target == Target::Service);
                self.record(service).has_left_its_release = is_of_service;
                // The rotation itself may be what is undone.
                self.record(service).rotated_secrets.clear();
                // The earlier value is then current again, unless another service has the later one.
                let records = self.ledger.services.values_mut();
                let unaffected =
                    records.filter(|record| record.spec.as_ref().is_none_or(|spec| !spec.has_secret));
                unaffected.for_each(|record| record.rotated_secrets.clear());
                self.forget_sibling_releases(service, 0);
                self.record(service).forget_order_if_repeated(image);
                // The release that is undone may be the first that has succeeded with this image.
                let version = self.record(service).version(image);
                if version.first_success == old.template && new.template != old.template {
                    version.served = version.served.min(Served::Perhaps);
                }
            }
            return;
        }

        let is_in_repository = self
            .repository
            .values()
            .flat_map(Step::requested_images)
            .any(|declared| declared == (service.to_owned(), image));
        let has_unread_commit = self.previous.has_unread_commit;
        let record = self.record(service);
        if is_requested && effect == Some(Effect::Rollback) {
            record.requested = None;
            self.record_return(service, old, image);
        } else if is_requested || effect.is_some_and(|effect| effect != Effect::Rollback) {
            self.record_deployment(service, image);
        } else if effect == Some(Effect::Rollback) {
            // A rollback cannot hold back a commit that the sync has not read (git.md).
            record.pushed_since_backup.take_if(|_| !has_unread_commit);
            record.rejected = None;
            self.check_rollback(service, old, image);
        } else if is_in_repository || old.pending == Some(image) {
            record.cause = Cause::Sync;
            let is_news = record.pushed_since_backup.take() == Some(image);
            let was_rejected = record.rejected.take() == Some(image);
            // The stable tasks of a canary stay, even if a paused rollback was about to replace them (deployments.md).
            let keeps_stable_tasks = old.has_canary && !new.has_canary && record.answers.contains(&image);
            let holds = is_news
                || keeps_stable_tasks
                || was_queued
                || was_rejected
                || record.queued_with_sibling == Some(image)
                || record.pushed.contains(&image)
                || old.pending == Some(image)
                || record.version(image).is_repeated
                || !record.version(image).is_withdrawn;
            if image.is_server() {
                self.check_service(Law::StaysWithdrawn, service, holds, || {
                    format!("has returned to {image}")
                });
            }
            self.record_deployment(service, image);
            // A failed canary may return to what the repository declares.
            self.record(service).has_left_its_release = old.has_canary && !new.has_canary;
        } else {
            record.cause = Cause::AutomaticRollback;
            self.check_rollback(service, old, image);
        }
    }

    fn record_deployment(&mut self, service: &str, image: Image) {
        self.deployments += 1;
        let order = self.deployments;
        if self.record(service).last_run != Some(image) {
            self.ledger.completed.remove(&(service.to_owned(), image));
        }
        let record = self.record(service);
        record.requested = record.requested.filter(|requested| *requested != image);
        record.unstarted_rollback = None;
        record.has_left_its_release = false;
        let is_from_stack =
            record.declaration.as_ref().is_some_and(|step| step.verb.facts().target == Target::Stack);
        let has_served = record.served_before_removal.contains(&image);
        let withdrawn = record.versions.iter().filter(|(_, version)| version.is_withdrawn);
        let withdrawn_before = withdrawn.map(|(other, _)| *other).filter(|other| *other != image).collect();
        let version = record.version(image);
        version.withdrawn_before = withdrawn_before;
        if has_served {
            version.served = version.served.max(Served::Perhaps);
        }
        version.is_repeated |= version.served > Served::No && !version.is_withdrawn;
        version.is_redeployed = version.order != 0;
        version.order = order;
        version.is_withdrawn = false;
        version.is_from_stack = is_from_stack;
        version.served = version.served.min(Served::Perhaps);
    }

    /// A rollback withdraws the versions that were deployed after its target, and the canary that it ends.
    fn record_return(&mut self, service: &str, from: &Spec, to: Image) {
        let record = self.record(service);
        let order = record.version(to).order;
        let is_undo = record.cause == Cause::Command(Verb::KubectlUndo);
        if is_undo && order == 0 {
            // kubectl also lists the templates that never had a pod.
            record.version(to).migration = None;
            self.record_deployment(service, to);
            self.record(service).version(to).is_from_stack = false;
            return;
        }
        let replaces_canary = is_undo && record.spec.as_ref().is_some_and(|spec| spec.has_canary);
        let withdrawn_before = record.version(to).withdrawn_before.clone();
        for (image, version) in &mut record.versions {
            // The stable tasks stay, even if the canary had their image.
            if replaces_canary && version.served > Served::No && record.answers.contains(image) {
                continue;
            }
            if version.order > order
                || withdrawn_before.contains(image)
                || (*image == from.image && from.has_canary)
            {
                version.is_withdrawn = true;
                record.pushed.remove(image);
            }
        }
        record.forget_order_if_repeated(to);
        // Its release stays withdrawn, so this is a change by hand.
        let was_withdrawn = std::mem::take(&mut record.version(to).is_withdrawn);
        record.version(to).is_from_stack &= !was_withdrawn;
        if was_withdrawn || record.spec.as_ref().is_some_and(|spec| spec.has_canary) {
            // It has to roll out, or pass its canary, again.
            let version = record.version(to);
            version.served = version.served.min(Served::Perhaps);
        }
        record.version(to).migration = None;
        record.unstarted_rollback = Some(record.cause);
        record.has_left_its_release = matches!(
            record.cause,
            Cause::Command(Verb::ServiceRollback | Verb::DockerRollback) | Cause::AutomaticRollback
        );

        self.forget_sibling_releases(service, order);
    }

    /// A release is withdrawn as a whole if it has manifests, or no earlier one can stand in for the service (releases.md).
    fn forget_sibling_releases(&mut self, service: &str, order: u64) {
        let mut versions = self.ledger.services[service].versions.values();
        let has_substitute = versions
            .any(|version| version.order == order && version.is_from_stack && version.served == Served::Yes)
            && !self.has_met(service, Verb::Apply);
        if !has_substitute
            && matches!(
                self.record(service).cause,
                Cause::Command(Verb::ServiceRollback | Verb::DockerRollback | Verb::KubectlUndo)
            )
        {
            let stack_of = |record: &Record| record.spec.as_ref().and_then(|spec| spec.stack.clone());
            let stack = stack_of(&self.ledger.services[service]);
            let siblings = self.ledger.services.iter_mut().filter(|(name, sibling)| {
                let is_in_stack =
                    object_of(name) == object_of(service) || stack.is_some() && stack_of(sibling) == stack;
                *name != service && is_in_stack
            });
            let versions = siblings.flat_map(|(_, sibling)| sibling.versions.values_mut());
            versions
                .filter(|version| version.order > order)
                .for_each(|version| version.is_from_stack = false);
        }
    }

    fn check_rollback(&mut self, service: &str, old: &Spec, to: Image) {
        let from = old.image;
        let stands_by = (old.has_canary || self.has_met(service, Verb::ServicePromote))
            && self
                .previous
                .containers
                .iter()
                .any(|container| container.service == service && container.image == to);
        let record = self.record(service);
        let source = record.version(from).clone();
        let target = record.version(to).clone();
        // Swarm and Kubernetes toggle between the last two revisions, and kubectl names its target.
        let is_undo = record.cause == Cause::Command(Verb::KubectlUndo);
        let is_of_service =
            matches!(record.cause, Cause::Command(Verb::ServiceRollback | Verb::DockerRollback));
        let is_toggle = is_of_service && target.served > Served::No;

        let has_no_better = record.versions.values().all(|version| version.served == Served::No);
        let is_stable = target.served > Served::No || record.before_canary == Some(to) || has_no_better;
        let is_stopped_stable = record.was_stopped && record.before_canary == Some(to);
        // A canary ends with its stable revision, even if that has never worked either.
        let is_failing_stable =
            to.fails_at_once() && record.versions.values().all(|version| version.served < Served::Yes);
        let has_stable_tasks = is_stable && (record.answers.contains(&to) || is_stopped_stable);
        let has_kept_serving = old.has_canary && (has_stable_tasks || is_failing_stable);
        let candidates = record.versions.iter().filter(|(image, version)| {
            let is_in_history = is_of_service || version.is_from_stack;
            **image != from && version.served == Served::Yes && !version.is_withdrawn && is_in_history
        });
        let best = candidates
            .max_by_key(|(_, version)| version.order)
            .map(|(image, version)| (*image, version.order));
        record.rejected_secret =
            source.new_secret.filter(|_| source.is_aborted_canary && source.served == Served::No);
        self.record_return(service, old, to);

        // A script that reacts to a failure with `rollout undo` does not ask for it (kubernetes-workloads.md).
        let follows_rollback = is_undo && self.record(service).rolled_back_from == Some(to);
        self.check_service(Law::StaysWithdrawn, service, !follows_rollback, || {
            format!("has returned to {to}")
        });
        // A sync that reverts a change by hand has found no failure.
        let is_synced_workload = self.meetings.words_of(service).contains(Key::Manifests.word());
        let is_drift = !source.is_from_stack && (from.is_good() || is_synced_workload && !old.has_canary);
        let is_automatic = self.record(service).cause == Cause::AutomaticRollback && !is_drift;
        self.record(service).rolled_back_from = is_automatic.then_some(from);

        if !to.is_server() || is_undo {
            return;
        }
        let kind = if target.is_aborted_canary { "the aborted canary" } else { "the version" };
        // A rollback hands back a service that its stack has adopted, with the spec that it had then.
        let is_handed_back = self.record(service).is_handmade
            && self.record(service).spec.as_ref().is_some_and(|spec| spec.stack.is_none())
            && old.stack.is_some();
        let may_return =
            !target.is_withdrawn || target.is_repeated || is_toggle || has_kept_serving || is_handed_back;
        self.check_service(Law::StaysWithdrawn, service, may_return, || {
            format!("has returned to {kind} {to}")
        });
        if let Some((best, order)) = best.filter(|_| !target.is_withdrawn) {
            // A stack also undoes its last release if the service was changed by hand afterward.
            let may_skip = !source.is_from_stack && !is_of_service;
            // What a service ran before it was removed is forgotten.
            let may_have_served = target.served > Served::No || target.order == 0;
            let holds = has_kept_serving
                || is_handed_back
                || may_have_served && (target.order >= order || may_skip || stands_by);
            self.check_service(Law::LastServed, service, holds, || {
                format!("has returned to {kind} {to} instead of {best}")
            });
        }
    }

    fn check_canary(&mut self, service: &str, old: &Spec, new: &Spec) {
        self.record(service).is_dropping_secret |= old.has_secret && !new.has_secret;
        if new.has_secret && self.record(service).is_dropping_secret {
            self.meetings.mark(service, REGAINED_SECRET);
        }
        let record = self.record(service);
        let was_undecided = record.stable.is_some_and(|stable| stable != old.image);
        if new.has_canary != old.has_canary {
            record.stable = new.has_canary.then_some(old.image);
            record.before_canary = record.stable.or(record.before_canary);
        }
        record.version(old.image).is_aborted_canary = old.has_canary && new.image != old.image;
        let has_errors = old.image.version.behavior == Behavior::Errors && old.has_route;
        if was_undecided && !new.has_canary && (old.image.fails_at_once() || has_errors) {
            // A promotion keeps the canary's tasks. A rollback can reach the same image in another revision.
            let is_rollback = new.template != old.template
                || matches!(record.cause, Cause::Command(Verb::StackRollback | Verb::SyncRollback));
            // If no version has served, an earlier one with the same image is no worse than another.
            let has_no_better = record.version(old.image).is_redeployed
                && record
                    .versions
                    .iter()
                    .all(|(image, version)| version.served < Served::Yes || image.fails_at_once());
            let has_served_before = record.version(old.image).is_repeated;
            let holds = new.image != old.image || is_rollback && (has_no_better || has_served_before);
            if is_rollback && !holds {
                self.check_service(Law::LastServed, service, holds, || {
                    format!("has returned to the image of its failing canary, {}", old.image)
                });
            } else {
                self.check_service(Law::CanaryProtects, service, holds, || {
                    format!("has promoted {}", old.image)
                });
            }
        }
    }

    fn check_ports(&mut self, step: &Step, service: &str) {
        if let Some(migration) = step.image(Key::Migrate).filter(|_| service == step.service(Key::Web))
            && !self.record(service).answers.is_empty()
        {
            let migrate = step.service(Key::Migrate);
            let holds = self.record(&migrate).restored_as_completed == Some(migration)
                || self.ledger.completed.contains(&(migrate, migration));
            self.check_service(Law::MigrationFirst, service, holds, || {
                format!("has changed its ports before {migration} completed")
            });
        }
    }

    pub(super) fn record_serving(&mut self, service: &str) {
        let paused_nodes = self.ledger.paused.len();
        let record = self.record(service);
        let Some(spec) = record.spec.clone() else { return };
        // A global service keeps its old tasks on paused nodes.
        let unreachable = if spec.replicas.is_none() { paused_nodes } else { 0 };
        let others = record.answers.iter().filter(|image| **image != spec.image).count();
        let is_alone = !spec.has_canary && others <= unreachable;
        if is_alone && (!record.answers.is_empty() || spec.replicas == Some(0)) {
            let version = record.version(spec.image);
            version.served = version.served.max(Served::Perhaps);
        }
    }

    /// The value that came with a failed canary must not reach the next service that mounts the secret (canary.md).
    pub(super) fn check_current_secrets(&mut self, step: &Step, snapshot: &Snapshot) {
        for (secret, value) in &snapshot.secrets {
            let service = secret.replace(SECRET, Key::Web.word());
            let Some(record) = self.ledger.services.get(&service) else { continue };
            // A service that was created by hand may mount the external secret instead.
            let is_own = |container: &Container| {
                container.secret.is_some_and(|value| self.own_secrets.contains(&value))
            };
            let mut containers = snapshot.containers.iter().filter(|container| container.service == service);
            let mounts_it = record.spec.as_ref().is_some_and(|spec| spec.has_secret)
                && (!record.is_handmade || containers.any(is_own));
            if record.rejected_secret.is_some() && mounts_it {
                let holds = record.rejected_secret != Some(*value);
                self.check_state(Law::StaysWithdrawn, secret, step, holds, || {
                    format!("keeps the value {value} of a failed canary")
                });
            }
        }
    }

    pub(super) fn check_started_version(&mut self, container: &Container) {
        let Container { service, image, .. } = container;
        let record = self.record(service);
        if let Some((migrate, migration)) = record.version(*image).migration.take() {
            // A new service has no update that could be canceled, and waits for whichever migration is current.
            let is_new = !record.has_answered;
            let holds = self
                .ever_completed
                .iter()
                .any(|(name, done)| *name == migrate && (*done == migration || is_new));
            self.check_service(Law::MigrationFirst, service, holds, || {
                format!("has started {image} before {migration} completed")
            });
        }
        if let Some(job) = container.cron_job() {
            // A run that a user has asked for may have waited for an address or a node.
            let is_delayed = (self.is_crowded || self.has_fault()) && self.has_met(job, Verb::CronRun);
            let holds = !self.record(job).version(*image).is_withdrawn || is_delayed;
            self.check_service(Law::StaysWithdrawn, job, holds, || format!("has started a run of {image}"));
        }
        if let Some(value) = container.secret.filter(|_| image.is_server()) {
            let record = self.record(service);
            // If a version has failed since a rotation, the stable revision of a canary is the one from before that.
            let has_failed_since = record.before_canary.is_some() && image.version.behavior == Behavior::Late;
            let is_rotated = record.rotated_secrets.remove(&value) && !has_failed_since;
            let is_rejected =
                record.rejected_secret == Some(value) && record.version(*image).new_secret != Some(value);
            let kind = if self.own_secrets.contains(&value) { "stack's" } else { "external" };
            self.check_service(Law::KeepsRotation, service, !is_rotated, || {
                format!("has the {kind} secret's old value {value} again")
            });
            self.check_service(Law::StaysWithdrawn, service, !is_rejected, || {
                format!("has the secret's value {value} of a failed canary")
            });
        }
    }
}
