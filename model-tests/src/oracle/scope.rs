//! Scope: a request changes only what it names, and repeating a declaration changes nothing.

use super::Oracle;
use crate::history::{Key, Step};
use crate::law::{Cause, Law};
use crate::observation::{Exit, Reply};
use crate::verb::Verb;

impl Oracle {
    pub(super) fn check_only_named(&mut self, step: &Step, reply: &Reply) {
        // These send one request for each object, and may fail halfway.
        let is_partial =
            matches!(step.verb, Verb::KubectlApply | Verb::HelmUpgrade | Verb::KubectlDeleteClaim);
        for service in self.command.changed.clone() {
            let is_allowed = self.command.named.contains(&service) && (reply.is_accepted() || is_partial);
            let change = match self.record(&service).spec.is_some() {
                true if self.command.created.contains(&service) => "is created",
                true => "has changed",
                false => "is removed",
            };
            self.check_service(Law::OnlyNamed, &service, is_allowed, || {
                format!("{change}; the command is {}", reply.exit)
            });
        }
    }

    pub(super) fn check_repeat(&mut self, step: &Step, reply: &Reply) {
        let Some(previous) = &self.succeeded else { return };
        let is_unrelated_commit = step.verb == Verb::PushReadme && previous.verb == Verb::Push;
        let is_repeat =
            step.is_declarative() && !step.has(Key::OnlyMigrate) && *previous == step.declaration();
        if !(is_repeat || is_unrelated_commit) || reply.exit == Exit::Denied || self.command.has_fault {
            return;
        }
        for (service, image) in previous.requested_images() {
            if image.is_good() && self.command.resting.contains(&service) {
                let has_changed =
                    self.command.touched.contains(&service) || self.command.started.contains(&service);
                let holds = !has_changed && reply.is_accepted();
                self.check(Law::Repeat, &service, Cause::Command(step.verb), holds, || {
                    format!("{service} did not stay as it was: {}", reply.text)
                });
            }
        }
    }
}
