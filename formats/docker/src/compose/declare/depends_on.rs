//! Relations of services to each other: `depends_on` and `links`.

use super::{Applied, Cursor, Draft, Key, Noted, Rejected, parse_object, sanitize_for_display};
use rswarm_control::model::Condition;
use rswarm_control::util::spelling::typo_hint;

pub(super) const KEYS: &[Key<Draft>] = &[
    (
        "depends_on",
        Applied(parse_depends_on),
        "delays a new service, and the updates that a deployment makes",
    ),
    (
        "external_links",
        Rejected,
        "join the other service's network, as an external one, and use the service's name",
    ),
    ("links", Applied(parse_links), "as `depends_on`; an alias becomes a network alias of the other service"),
];

/// A `depends_on` entry.
pub(super) struct DependsOn {
    condition: Condition,
    is_required: bool,
}

pub(super) const DEPENDS_ON_KEYS: &[Key<DependsOn>] = &[
    ("condition", Applied(parse_condition), ""),
    (
        "required",
        Applied(|from, into| into.is_required = from.boolean()),
        "with `false`, the service starts even if the other has failed or is disabled",
    ),
    (
        "restart",
        Noted,
        "a change of the other service replaces only its own tasks; `rswarm restart` replaces those of this one",
    ),
];

fn parse_condition(from: &Cursor<'_>, into: &mut DependsOn) {
    let variants = [Condition::Started, Condition::Healthy, Condition::Completed];
    into.condition =
        from.parse_one_of(&variants.map(|condition| (condition.word(), condition))).unwrap_or_default();
}

fn parse_depends_on(from: &Cursor<'_>, into: &mut Draft) {
    if !from.is_map() {
        for item in from.items() {
            if let Some(key) = item.text().filter(|key| check_service_exists(&item, key, into)) {
                into.depends_on.entry(key.to_owned()).or_default();
            }
        }
        return;
    }
    for (key, value) in from.entries() {
        let mut wait = DependsOn { condition: Condition::default(), is_required: true };
        parse_object(&value, &[DEPENDS_ON_KEYS], &mut wait);
        // Skip an optional dependency on a service that is absent, for example because its profile is inactive.
        let is_absent = !wait.is_required && !into.objects.services.contains(key);
        if !is_absent && check_service_exists(&value, key, into) {
            into.depends_on.insert(key.to_owned(), wait.condition);
            into.optional_dependencies.extend((!wait.is_required).then(|| key.to_owned()));
        }
    }
}

/// Parses `links`, whose entries are `SERVICE` or `SERVICE:ALIAS`.
fn parse_links(from: &Cursor<'_>, into: &mut Draft) {
    for item in from.items() {
        let Some(text) = item.text() else { continue };
        let (key, alias) = text.split_once(':').unwrap_or((text, text));
        if check_service_exists(&item, key, into) {
            into.depends_on.entry(key.to_owned()).or_default();
            if alias != key {
                into.links.push((key.to_owned(), alias.to_owned()));
            }
        }
    }
}

/// Whether the file defines a service. Records an error if it does not.
fn check_service_exists(from: &Cursor<'_>, key: &str, draft: &Draft) -> bool {
    let services = &draft.objects.services;
    let is_known = services.contains(key);
    if !is_known {
        let hint = typo_hint(key, services.iter().map(String::as_str));
        from.reject(format!("the file has no service `{}`{hint}", sanitize_for_display(key)));
    }
    is_known
}
