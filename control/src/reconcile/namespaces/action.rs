//! Requests to create, update or remove a namespace.

use crate::model::{Namespace, QuotaResource};

/// A change to a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NamespaceAction {
    /// Creates the namespace with these settings, and its default network.
    Create(Box<Namespace>),
    /// Replaces the namespace's settings, provided that `version` is still current.
    Update(Box<Namespace>),
    /// Sets the limits that the namespace's Kubernetes objects declare.
    Declare {
        /// The new limits.
        declared: super::Limits,
        /// Those that the objects had declared below feature level 8, and so had stored as native ones.
        inherited: super::Limits,
    },
    /// Removes the namespace with its grants, tokens and default network. It must contain no other objects.
    Remove,
}

impl NamespaceAction {
    /// The action's name and the resulting settings, for the audit log.
    pub fn describe(&self) -> (&'static str, String) {
        match self {
            Self::Create(namespace) => ("namespace.create", describe_settings(namespace)),
            Self::Update(namespace) => ("namespace.update", describe_settings(namespace)),
            Self::Declare { declared, inherited } => (
                "namespace.update",
                describe_settings(&super::limits::declare(&Namespace::default(), declared, inherited)),
            ),
            Self::Remove => ("namespace.remove", String::new()),
        }
    }
}

fn describe_settings(namespace: &Namespace) -> String {
    let Namespace { host_access, priority_max, policy, hosts, defaults, .. } = namespace;
    let mut parts: Vec<String> = host_access.iter().map(|it| format!("allow-host-access={it}")).collect();
    parts.extend(priority_max.map(|it| format!("max-priority={it}")));
    parts.extend(
        QuotaResource::ALL.iter().filter_map(|it| Some(format!("{it}={}", it.format(namespace.limit(*it)?)))),
    );
    parts.extend(hosts.iter().map(|it| format!("hosts={it}")));
    parts.extend(policy.allowed_registries.iter().map(|it| format!("allow-registry={it}")));
    parts.extend(policy.requires_digest.then(|| "require-digest".into()));
    parts.extend(policy.requires_limits.then(|| "require-limits".into()));
    parts.extend(policy.only_warns.then(|| "policy-mode=warn".into()));
    for (flag, resources) in [
        ("default-limit", defaults.limits),
        ("default-reserve", defaults.reservations),
        ("min", namespace.container_min),
        ("max", namespace.container_max),
    ] {
        for (resource, amount) in
            [(QuotaResource::Cpu, resources.nano_cpus), (QuotaResource::Memory, resources.memory_bytes)]
        {
            parts.extend((amount > 0).then(|| format!("{flag}-{resource}={}", resource.format(amount))));
        }
    }
    parts.extend(defaults.constraints.iter().map(|it| format!("default-constraint={it}")));
    parts.extend((!defaults.timezone.is_empty()).then(|| format!("default-timezone={}", defaults.timezone)));
    parts.join(" ")
}
