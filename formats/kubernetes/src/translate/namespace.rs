//! ResourceQuotas, LimitRanges and RoleBindings, which become a namespace's settings and grants.

use super::Context;
use crate::diagnostic::Diagnostics;
use crate::json::Json;
use crate::object::{Field, Object};
use crate::quantity;
use crate::quota::{QuotaMetric, native_resource};
use crate::support::{Support, applied, rejected, stored, warned, whole};
use rswarm_control::model::{AccessRole, Namespace, Resources};
use std::collections::BTreeMap;

pub(super) const FIELDS: &[Support] = &[
    warned("NamespaceSpec", "finalizers", "deleting a namespace does not wait for finalizers"),
    applied("ResourceQuotaSpec", "hard"),
    rejected(
        "ResourceQuotaSpec",
        "scopes scopeSelector",
        "a quota covers the whole namespace; remove this field",
    ),
    applied("LimitRangeSpec", "limits"),
    applied("LimitRangeItem", "type min max default defaultRequest"),
    whole("RoleBinding", "subjects roleRef"),
    stored("RoleRef", "apiGroup"),
    stored("Subject", "apiGroup"),
];

/// The quotas, container limits and roles that a namespace's Kubernetes objects declare.
#[derive(Default)]
pub(crate) struct Settings {
    quota: BTreeMap<String, u64>,
    /// The minimum, the default reservation, the default limit and the maximum of a container.
    limits: [Resources; 4],
    /// The granted roles, keyed by subject kind and name.
    pub(crate) roles: BTreeMap<(String, String), AccessRole>,
}

impl Settings {
    pub(crate) fn new(context: &Context<'_>, diagnostics: &mut Diagnostics) -> Self {
        let mut settings = Self::default();
        for (name, amount) in
            context.objects_of_kind("ResourceQuota").iter().flat_map(|it| it.at("spec.hard").map())
        {
            settings.add_quota(name, &amount, diagnostics);
        }
        for item in context.objects_of_kind("LimitRange").iter().flat_map(|it| it.at("spec.limits").list()) {
            settings.add_limits(&item, diagnostics);
        }
        for binding in context.objects_of_kind("RoleBinding") {
            let granted = granted_roles(binding);
            if granted.len() < binding.0["subjects"].items().len() {
                diagnostics.warn(&binding.at("subjects"), "only a User or Group that is bound to the ClusterRole `view`, `edit` or `admin` gets access");
            }
            for (subject, role) in granted {
                settings.roles.entry(subject).and_modify(|it| *it = role.max(*it)).or_insert(role);
            }
        }
        settings
    }

    /// The quotas and container limits.
    pub(crate) fn limits(&self) -> rswarm_control::reconcile::namespaces::Limits {
        let mut namespace = Namespace::default();
        self.update(&Self::default(), &mut namespace);
        namespace.limits()
    }

    /// Writes only the settings that differ from `old` to `namespace`, which preserves those that an admin set
    /// directly.
    pub(crate) fn update(&self, old: &Self, namespace: &mut Namespace) {
        if self.quota != old.quota {
            namespace.quota.retain(|name, _| !old.quota.contains_key(name));
            namespace.quota.extend(self.quota.clone());
        }
        let Namespace { container_min, defaults, container_max, .. } = namespace;
        let targets = [container_min, &mut defaults.reservations, &mut defaults.limits, container_max];
        for (at, target) in
            targets.into_iter().enumerate().filter(|(at, _)| self.limits[*at] != old.limits[*at])
        {
            *target = self.limits[at];
        }
    }

    fn add_quota(&mut self, name: &str, amount: &Field<'_>, diagnostics: &mut Diagnostics) {
        let measure = QuotaMetric::of(name);
        if measure == Some(QuotaMetric::Objects(None)) {
            diagnostics.warn(amount, "has no effect: rswarm has no objects of this kind");
        }
        let Some(resource) = native_resource(name) else {
            if measure.is_none() {
                diagnostics.error(amount, "rswarm cannot enforce this quota; remove it");
            }
            return;
        };
        let parse = if resource.is_cpu() { quantity::nanos } else { quantity::units };
        let limit = parse(amount).unwrap_or(u64::MAX);
        let current_limit = self.quota.entry(resource.word().to_owned()).or_insert(limit);
        if *current_limit != limit {
            diagnostics
                .warn(amount, format!("a namespace has one {resource} quota, so the lowest value applies"));
        }
        *current_limit = limit.min(*current_limit);
    }

    fn add_limits(&mut self, item: &Field<'_>, diagnostics: &mut Diagnostics) {
        for (key, resources) in ["min", "defaultRequest", "default", "max"].into_iter().zip(&mut self.limits)
        {
            for (name, field) in item.at(key).map() {
                let (current, amount) = match (item["type"].text(), name) {
                    ("Container", "cpu") => (&mut resources.nano_cpus, quantity::nanos(&field)),
                    ("Container", "memory") => (&mut resources.memory_bytes, quantity::units(&field)),
                    _ => {
                        return diagnostics
                            .error(&field, "rswarm enforces only `cpu` and `memory` of the type Container");
                    }
                };
                let amount = amount.unwrap_or(u64::MAX);
                *current =
                    if key == "min" || *current == 0 { amount.max(*current) } else { amount.min(*current) };
            }
        }
    }
}

/// The roles that a RoleBinding grants, with the kind and name of each subject.
pub(crate) fn granted_roles(object: &Object) -> Vec<((String, String), AccessRole)> {
    let role = match (object.kind(), object.at("roleRef.kind").text(), object.at("roleRef.name").text()) {
        ("RoleBinding", "ClusterRole", "view") => AccessRole::Viewer,
        ("RoleBinding", "ClusterRole", "edit") => AccessRole::Editor,
        ("RoleBinding", "ClusterRole", "admin") => AccessRole::Admin,
        _ => return Vec::new(),
    };
    let subjects =
        object.0["subjects"].items().iter().filter(|it| it["kind"] == "User" || it["kind"] == "Group");
    subjects.map(|it| ((it["kind"].text().into(), it["name"].text().into()), role)).collect()
}
