//! Combines a namespace's native quotas and container limits with those of its Kubernetes objects. The strictest
//! restriction applies, and native defaults win.

use crate::model::Namespace;
use crate::rejection::Rejection;
use std::collections::BTreeMap;

/// Amounts by the names of quotas, or of flags such as `max-memory`.
pub type Limits = BTreeMap<String, u64>;

/// Combines a native value with a declared one.
type Combine = fn(u64, u64) -> u64;
type Place = fn(&mut Namespace) -> &mut u64;

const NATIVE: Combine = |native, _| native;

const CONTAINER_LIMITS: [(&str, Combine, Place); 8] = [
    ("min-cpu", u64::max, |namespace| &mut namespace.container_min.nano_cpus),
    ("min-memory", u64::max, |namespace| &mut namespace.container_min.memory_bytes),
    ("default-reserve-cpu", NATIVE, |namespace| &mut namespace.defaults.reservations.nano_cpus),
    ("default-reserve-memory", NATIVE, |namespace| &mut namespace.defaults.reservations.memory_bytes),
    ("default-limit-cpu", NATIVE, |namespace| &mut namespace.defaults.limits.nano_cpus),
    ("default-limit-memory", NATIVE, |namespace| &mut namespace.defaults.limits.memory_bytes),
    ("max-cpu", u64::min, |namespace| &mut namespace.container_max.nano_cpus),
    ("max-memory", u64::min, |namespace| &mut namespace.container_max.memory_bytes),
];

impl Namespace {
    /// The quotas and container limits that are in effect.
    pub fn limits(&self) -> Limits {
        let mut copy = self.clone();
        let amounts = CONTAINER_LIMITS.map(|(name, _, place)| (name.to_owned(), *place(&mut copy)));
        amounts.into_iter().filter(|(_, amount)| *amount > 0).chain(copy.quota).collect()
    }
}

/// Returns the namespace with other declared limits. Native limits that equal those in `inherited` came from manifests.
pub(crate) fn declare(old: &Namespace, declared: &Limits, inherited: &Limits) -> Namespace {
    let mut native = native_limits(old);
    native.retain(|name, amount| inherited.get(name) != Some(amount));
    combine(old.clone(), native, declared)
}

/// Completes the settings of a native update. Clients send the limits in effect, so only those that differ are new.
pub(crate) fn update(old: &Namespace, requested: &Namespace) -> Result<Namespace, Rejection> {
    let current = old.limits();
    let wanted = requested.limits();
    let changed =
        || current.keys().chain(wanted.keys()).filter(|name| current.get(*name) != wanted.get(*name));

    let mut native = native_limits(old);
    for name in changed() {
        native.remove(name);
        native.extend(wanted.get(name).map(|amount| (name.clone(), *amount)));
    }
    let new = combine(requested.clone(), native, &old.declared_limits);

    let effective = new.limits();
    let removes_native = |name: &String| !wanted.contains_key(name) && old.native_limits.contains_key(name);
    match changed().find(|name| effective.get(*name) != wanted.get(*name) && !removes_native(name)) {
        None => Ok(new),
        Some(name) => Err(Rejection::FailedPrecondition(format!(
            "{name}: a ResourceQuota or LimitRange of namespace {0} also sets this, and would still apply\nhelp: change \
             that object; `kubectl get quota,limits -n {0}` lists them",
            old.name
        ))),
    }
}

fn native_limits(namespace: &Namespace) -> Limits {
    let mut native = namespace.limits();
    native.retain(|name, _| !namespace.declared_limits.contains_key(name));
    native.extend(namespace.native_limits.clone());
    native
}

fn combine(mut namespace: Namespace, mut native: Limits, declared: &Limits) -> Namespace {
    let mut effective = native.clone();
    for (name, amount) in declared {
        let rule = CONTAINER_LIMITS.iter().find(|(other, ..)| other == name);
        let combine = rule.map_or(u64::min as Combine, |(_, combine, _)| *combine);
        effective.insert(name.clone(), native.get(name).map_or(*amount, |native| combine(*native, *amount)));
    }
    for (name, _, place) in CONTAINER_LIMITS {
        *place(&mut namespace) = effective.remove(name).unwrap_or(0);
    }

    native.retain(|name, _| declared.contains_key(name));
    Namespace { quota: effective, declared_limits: declared.clone(), native_limits: native, ..namespace }
}
