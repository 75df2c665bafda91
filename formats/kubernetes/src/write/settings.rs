//! Plans the steps that give a namespace the limits and roles that its objects declare, beside the native ones.

use super::{Planner, stored};
use crate::diagnostic::Diagnostics;
use crate::translate::Context;
use crate::translate::namespace::Settings;
use rswarm_control::admission::{Authority, BatchStep, Request};
use rswarm_control::model::{AccountKind, Grant, Namespace};
use rswarm_control::reconcile::namespaces::NamespaceAction;
use rswarm_control::rules::accounts::{AccountAction, AccountOperation};
use rswarm_control::state::State;
use std::collections::BTreeSet;

/// The kinds of objects that declare settings.
pub(super) const KINDS: [&str; 3] = ["ResourceQuota", "LimitRange", "RoleBinding"];

/// What a namespace's objects declare before and after a write.
struct Declared<'a> {
    old: Settings,
    new: &'a Settings,
    /// What the submitted objects declare by themselves.
    submitted: Settings,
}

impl Planner<'_> {
    pub(super) fn settings_steps(
        &self,
        prepared: &State,
        context: &Context<'_>,
        new: &Settings,
    ) -> Vec<BatchStep> {
        let name = context.namespace;
        let previous =
            self.baseline.manifests_in(name).filter(|manifest| KINDS.contains(&manifest.kind.as_str()));
        let previous: Vec<_> = previous.map(|manifest| stored::parse(manifest)).collect();
        let submitted = context.all().filter(|object| self.submitted.contains(&object.key()));
        let declared = Declared {
            old: Settings::new(&Context::new(name, self.baseline, &previous), &mut Diagnostics::default()),
            new,
            submitted: Settings::new(&Context::new(name, self.state, submitted), &mut Diagnostics::default()),
        };

        let mut steps = self.limit_steps(prepared, name, &declared);
        let subjects: BTreeSet<_> = declared.old.roles.keys().chain(new.roles.keys()).collect();
        steps.extend(subjects.into_iter().flat_map(|subject| self.role_steps(name, subject, &declared)));
        steps
    }

    fn limit_steps(&self, prepared: &State, name: &str, settings: &Declared<'_>) -> Vec<BatchStep> {
        let step = |action| self.step(Request::ChangeNamespace { name: name.into(), action });
        let current = prepared.namespace_or_default(name);
        let mut namespace = Box::new(Namespace::clone(&current));
        if !prepared.writes_through() {
            settings.new.update(&settings.old, &mut namespace);
        }
        let mut steps = Vec::new();
        if !prepared.has_namespace(name) {
            steps.push(step(NamespaceAction::Create(namespace)));
        } else if *namespace != *current {
            steps.push(step(NamespaceAction::Update(namespace)));
        }

        // Below feature level 8, manifests overwrite the native limits. One that an admin has changed again applies
        // alone, until its object is written.
        let mut inherited = settings.old.limits();
        inherited.retain(|limit, _| !current.declared_limits.contains_key(limit));
        let effective = current.limits();
        let submitted = settings.submitted.limits();
        let mut declared = settings.new.limits();
        let is_unchanged = submitted.is_empty() && declared == settings.old.limits();
        declared.retain(|limit, amount| {
            inherited.get(limit) != Some(amount)
                || effective.get(limit) == Some(amount)
                || submitted.contains_key(limit)
        });
        inherited.retain(|limit, amount| effective.get(limit) == Some(amount));

        if prepared.writes_through() && (declared != current.declared_limits || !inherited.is_empty()) {
            let authority = if is_unchanged { Authority::Cluster } else { Authority::Caller };
            steps.push(BatchStep { authority, ..step(NamespaceAction::Declare { declared, inherited }) });
        }
        steps
    }

    fn role_steps(
        &self,
        namespace: &str,
        subject: &(String, String),
        settings: &Declared<'_>,
    ) -> Vec<BatchStep> {
        let (kind, name) = subject;
        let kind = if kind == "User" { AccountKind::User } else { AccountKind::Group };
        let step = |operation| {
            self.step(Request::ChangeAccounts(AccountAction::new(
                operation,
                &self.caller.identity,
                self.wall,
            )))
        };
        let grant = |grant| step(AccountOperation::Grant { kind, name: name.clone(), grant });
        let revoke = |grant| step(AccountOperation::Revoke { kind, name: name.clone(), grant });

        let is_bound = self.state.writes_through();
        let bound = |role| Grant { is_bound, ..Grant::new(role, namespace) };
        let held = self.state.account(&kind.key(name)).map_or(&[][..], |account| &account.grants);
        let old = settings.old.roles.get(subject).copied();
        let mut current = old.filter(|role| held.contains(&bound(*role)));

        // Below feature level 8, a binding's role is stored as a native one.
        let mut steps = Vec::new();
        if let Some(role) =
            old.filter(|role| current.is_none() && held.contains(&Grant::new(*role, namespace)))
        {
            let conversion = [revoke(Grant::new(role, namespace)), grant(bound(role))];
            steps.extend(conversion.map(|step| BatchStep { authority: Authority::Cluster, ..step }));
            current = Some(role);
        }

        let new = settings.new.roles.get(subject).copied();
        let is_written = new != old || (is_bound && settings.submitted.roles.contains_key(subject));
        if is_written && new != current {
            steps.extend(new.map(bound).map(grant).or_else(|| current.map(bound).map(revoke)));
        }
        steps
    }
}
