//! Tables of keys. Every key of an object has an entry, so that none is silently dropped, and the list in the manual
//! is generated from the same tables.

use super::Cursor;
use crate::files::Outcome;
use rswarm_control::util::spelling::{edit_distance, typo_hint};

/// A key, how it is handled, and a note that tells users why the key is ignored or rejected.
pub(super) type Key<T> = (&'static str, KeyHandling<T>, &'static str);

/// How a key is handled in an object that is parsed into a `T`.
pub(super) enum KeyHandling<T> {
    /// A function applies the value.
    Applied(fn(&Cursor<'_>, &mut T)),
    /// The value is ignored with a warning.
    Noted,
    /// Only these values, which match the default behavior, are accepted.
    Only(&'static [&'static str]),
    /// Any value that is not empty or false is rejected.
    Rejected,
}

impl<T> KeyHandling<T> {
    /// Whether the reference documentation lists the key as applied, ignored or rejected.
    pub(super) fn outcome(&self) -> Outcome {
        match self {
            Self::Applied(_) => Outcome::Applied,
            Self::Noted => Outcome::Noted,
            Self::Only(_) | Self::Rejected => Outcome::Rejected,
        }
    }
}

/// A no-op handler for keys that are read before the main parsing pass.
pub(super) fn handled_elsewhere<T>(_: &Cursor<'_>, _: &mut T) {}

/// A no-op handler for keys that are accepted but need no action.
pub(super) fn no_op<T>(_: &Cursor<'_>, _: &mut T) {}

/// The extensions whose misspellings get a warning. `x-api` is too close to common names such as `x-app`.
const EXTENSIONS: [&str; 8] = [
    "x-backup",
    "x-canary",
    "x-cron",
    "x-http",
    "x-on-change",
    "x-on-node-loss",
    "x-on-unhealthy",
    "x-scope",
];

/// Reads a mapping using its key tables. Extension keys (`x-`) are skipped.
pub(super) fn parse_object<T>(from: &Cursor<'_>, tables: &[&[Key<T>]], into: &mut T) {
    for (name, value) in from.entries() {
        let keys = || tables.iter().copied().flatten();
        if name.starts_with("x-") {
            if keys().all(|(known, ..)| *known != name) {
                check_extension(from, name, &value);
            }
            continue;
        }
        let Some((_, handling, warning)) = keys().find(|(known, ..)| *known == name) else {
            let is_service = keys().any(|(known, ..)| *known == "deploy");
            let is_deploy = keys().any(|(known, ..)| *known == "update_config");
            let hint = match name {
                "ports" | "volumes" | "networks" | "environment" | "healthcheck" | "secrets" | "configs"
                    if is_deploy =>
                {
                    "; move it out of `deploy:`, beside `image`".into()
                }
                "placement" | "replicas" | "resources" | "restart_policy" | "update_config" if is_service => {
                    "; move it under `deploy:`".into()
                }
                _ => typo_hint(name, keys().map(|(known, ..)| *known)),
            };
            value.reject(format!("unknown key{hint}"));
            continue;
        };
        if value.is_empty_or_false() && !matches!(handling, KeyHandling::Applied(_)) || value.is_null() {
            continue;
        }
        match handling {
            KeyHandling::Applied(apply) => apply(&value, into),
            KeyHandling::Noted => value.warn(*warning),
            KeyHandling::Only(defaults) if value.node.text().is_some_and(|text| defaults.contains(&text)) => {
            }
            KeyHandling::Only(_) | KeyHandling::Rejected => value.reject(*warning),
        }
    }
}

/// Reports an extension that `parent` does not support, if it is one of rswarm's or resembles one.
pub(super) fn check_extension(parent: &Cursor<'_>, name: &str, value: &Cursor<'_>) {
    let (section, key, fix) = match name {
        "x-cron" => ("services", "schedule", "move it into a service, beside `image`"),
        "x-backup" => ("volumes", "to", "move it into a volume under the top-level `volumes:`"),
        _ => {
            let is_near = |candidate: &&str| {
                name.len().abs_diff(candidate.len()) <= 1 && edit_distance(name, candidate) == 1
            };
            if let Some(candidate) = EXTENSIONS.into_iter().find(is_near) {
                value.warn(format!("this extension is ignored; did you mean `{candidate}`?"));
            }
            return;
        }
    };
    if !std::ptr::eq(parent.node, parent.scope.root().node) {
        return value.reject(format!("this extension is not supported here; {fix}"));
    }
    // A top-level extension may just hold a YAML anchor, so warn only if it looks like a real setting that no service
    // or volume uses.
    let mut objects = parent.node.get(section).into_iter().flat_map(|all| all.entries());
    if (!value.is_map() || value.get(key).is_some()) && objects.all(|(_, it)| it.get(name).is_none()) {
        value.warn(format!("this extension has no effect at the top level; {fix}"));
    }
}
