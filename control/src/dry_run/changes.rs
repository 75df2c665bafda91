//! The human-readable diff of a dry run: by object, under Compose's keys, and without defaults or secret values.

use super::compose_keys::{self, Entry};
use super::difference::Difference;
use crate::model::{ContainerSpec, Network, RestartCondition, Service, ServiceSpec};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The kind of a change to an object or a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum Action {
    Add,
    Change,
    Remove,
}

/// The change of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectChange {
    /// The object: `service web`.
    pub object: String,
    /// The kind of the change.
    pub action: Action,
    /// Its changed values; none if it is removed.
    pub values: Vec<ValueChange>,
}

/// The change of one value, or of one item of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueChange {
    /// The key: `deploy.replicas`.
    pub key: String,
    /// The kind of the change.
    pub action: Action,
    /// The old value. It is the same as the new one if the change is to something that is not shown.
    pub before: String,
    /// The new value.
    pub after: String,
}

/// The human-readable changes between two states. `differences` is the complete raw diff.
pub(super) fn between(before: &State, after: &State, differences: &[Difference]) -> Vec<ObjectChange> {
    let mut by_object: BTreeMap<&str, Vec<&Difference>> = BTreeMap::new();
    for difference in differences {
        by_object.entry(&difference.of).or_default().push(difference);
    }
    let change = |(object, differences): (&str, Vec<&Difference>)| {
        let (kind, name) = object.split_once(' ').unwrap_or((object, ""));
        let (action, values) = match kind {
            "service" => service(before, after, name),
            "network" => {
                let [old, new] = [before, after].map(|state| state.network_named(name).map(|it| network(it)));
                (action(old.is_some(), new.is_some()), new.map(|new| compare(&old.unwrap_or_default(), &new)))
            }
            "node" => (Action::Change, Some(differences.into_iter().map(plain).collect())),
            _ => content(&differences),
        };
        ObjectChange { object: object.to_owned(), action, values: values.unwrap_or_default() }
    };
    by_object.into_iter().map(change).collect()
}

fn action(was_there: bool, is_there: bool) -> Action {
    match (was_there, is_there) {
        (false, _) => Action::Add,
        (true, true) => Action::Change,
        (true, false) => Action::Remove,
    }
}

fn service(before: &State, after: &State, name: &str) -> (Action, Option<Vec<ValueChange>>) {
    let Some(new) = after.service_named(name) else { return (Action::Remove, None) };
    let old = before.service_named(name);
    let owner = new.declaration.as_ref().map_or("", |declaration| &declaration.owner);
    let secrets = compose_keys::secrets(old.iter().map(|old| old.desired()).chain([new.desired()]));
    let entries = |state, spec: &ServiceSpec| compose_keys::entries(state, spec, owner, &secrets);
    let Some(old) = old else {
        let mut values = compare(&entries(after, &defaults(new)), &entries(after, &new.spec));
        values.retain(|value| value.action != Action::Remove);
        values.iter_mut().for_each(|value| (value.action, value.before) = (Action::Add, String::new()));
        return (Action::Add, Some(values));
    };
    (Action::Change, Some(compare(&entries(before, old.desired()), &entries(after, new.desired()))))
}

/// The default spec of a service.
fn defaults(service: &Service) -> ServiceSpec {
    let mut spec = ServiceSpec::new(&service.spec.name, 1, ContainerSpec::new(""));
    if service.declaration.as_ref().is_some_and(|declaration| declaration.compose.is_some()) {
        let task = Arc::make_mut(&mut spec.task);
        task.restart.condition = RestartCondition::OnFailure;
        task.containers.iter_mut().for_each(|container| container.keeps_unhealthy = true);
    }
    spec
}

fn network(network: &Network) -> Vec<Entry> {
    let flags =
        [("attachable", network.attachable), ("internal", network.internal), ("isolated", network.isolated)];
    let flags = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(key, _)| Entry::new(key, true));
    let labels = compose_keys::labels(&network.labels)
        .map(|(name, value)| Entry::new(&format!("labels.{name}"), value));
    let range = network.ip_range.map(|range| Entry::new("ip_range", range));
    [Entry::new("subnet", network.subnet)].into_iter().chain(range).chain(flags).chain(labels).collect()
}

/// The change of a secret or a config, whose differences never contain its data.
fn content(differences: &[&Difference]) -> (Action, Option<Vec<ValueChange>>) {
    let version = differences.iter().find(|difference| difference.path == "version");
    let action = version.map_or(Action::Change, |it| action(!it.before.is_empty(), !it.after.is_empty()));
    (action, (action == Action::Change).then(|| differences.iter().copied().map(plain).collect()))
}

fn plain(difference: &Difference) -> ValueChange {
    let [before, after] =
        [&difference.before, &difference.after].map(|text| text.trim_matches('"').to_owned());
    let action = action(!difference.before.is_empty(), !difference.after.is_empty());
    ValueChange { key: difference.path.clone(), action, before, after }
}

/// The changes from one list of entries to another, in the order of the keys.
fn compare(old: &[Entry], new: &[Entry]) -> Vec<ValueChange> {
    let existing: BTreeMap<_, &Entry> = old.iter().map(|entry| (entry.identity(), entry)).collect();
    let kept: BTreeSet<_> = new.iter().map(Entry::identity).collect();
    let change = |key: &str, action, before: &str, after: &str| ValueChange {
        key: key.to_owned(),
        action,
        before: before.to_owned(),
        after: after.to_owned(),
    };
    let removed = old.iter().filter(|entry| !kept.contains(&entry.identity()));
    let mut values: Vec<_> =
        removed.map(|entry| change(&entry.key, Action::Remove, &entry.text, "")).collect();
    values.extend(new.iter().filter_map(|entry| match existing.get(&entry.identity()) {
        None => Some(change(&entry.key, Action::Add, "", &entry.text)),
        Some(former) => {
            (*former != entry).then(|| change(&entry.key, Action::Change, &former.text, &entry.text))
        }
    }));
    values.sort_by(|one, other| (one.key != "image", &one.key).cmp(&(other.key != "image", &other.key)));
    values
}
