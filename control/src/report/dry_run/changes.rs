//! The human-readable diff of a dry run: by object, under Compose's keys, and without defaults or secret values.

use super::autoscale::with_autoscale_entries;
use super::compose_keys::{self, SettingEntry};
use super::difference::Difference;
use crate::model::{ContainerSpec, CronSpec, Declaration, Network, RestartCondition, ServiceSpec};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The kind of a change to an object or a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum ChangeKind {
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
    pub action: ChangeKind,
    /// The object's changed values; empty if the object is removed.
    pub values: Vec<ValueChange>,
}

/// The change of one value, or of one item of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueChange {
    /// The key: `deploy.replicas`.
    pub key: String,
    /// The kind of the change.
    pub action: ChangeKind,
    /// The old value. It equals the new value if only a hidden detail changed.
    pub before: String,
    /// The new value.
    pub after: String,
}

/// The human-readable changes between two states. `differences` is the complete raw diff.
pub(super) fn object_changes(before: &State, after: &State, differences: &[Difference]) -> Vec<ObjectChange> {
    let mut by_object: BTreeMap<&str, Vec<&Difference>> = BTreeMap::new();
    for difference in differences {
        by_object.entry(&difference.of).or_default().push(difference);
    }
    let change = |(object, differences): (&str, Vec<&Difference>)| {
        let (kind, name) = object.rsplit_once(' ').unwrap_or((object, ""));
        let (action, values) = match kind {
            "service" => service_changes(before, after, name),
            "cron job" => cron_job_changes(before, after, name),
            "backup policy" => backup_changes(before, after, name),
            "network" => {
                let [old, new] =
                    [before, after].map(|state| state.network_by_name(name).map(|it| network_entries(it)));
                (
                    change_kind(old.is_some(), new.is_some()),
                    new.map(|new| compare(&old.unwrap_or_default(), &new)),
                )
            }
            "node" => (ChangeKind::Change, Some(differences.into_iter().map(to_value_change).collect())),
            _ => file_object_changes(&differences),
        };
        ObjectChange { object: object.to_owned(), action, values: values.unwrap_or_default() }
    };
    by_object.into_iter().map(change).collect()
}

fn change_kind(was_there: bool, is_there: bool) -> ChangeKind {
    match (was_there, is_there) {
        (false, _) => ChangeKind::Add,
        (true, true) => ChangeKind::Change,
        (true, false) => ChangeKind::Remove,
    }
}

fn service_changes(before: &State, after: &State, name: &str) -> (ChangeKind, Option<Vec<ValueChange>>) {
    let Some(new) = after.service_by_name(name) else { return (ChangeKind::Remove, None) };
    let old = before.service_by_name(name);
    let owner = new.declaration.as_ref().map_or("", |declaration| &declaration.owner);
    let secrets =
        compose_keys::secret_values(old.iter().map(|old| old.desired_spec()).chain([new.desired_spec()]));
    let entries = |state, spec: &ServiceSpec| compose_keys::service_entries(state, spec, owner, &secrets);
    let Some(old) = old else {
        let defaults = entries(after, &default_spec(name, new.declaration.as_ref()));
        return (
            ChangeKind::Add,
            Some(additions(&defaults, &with_autoscale_entries(entries(after, &new.spec), new))),
        );
    };
    (
        ChangeKind::Change,
        Some(compare(
            &with_autoscale_entries(entries(before, old.desired_spec()), old),
            &with_autoscale_entries(entries(after, new.desired_spec()), new),
        )),
    )
}

fn cron_job_changes(before: &State, after: &State, name: &str) -> (ChangeKind, Option<Vec<ValueChange>>) {
    let Some(new) = after.cron_job(name) else { return (ChangeKind::Remove, None) };
    let old = before.cron_job(name);
    let owner = new.declaration.as_ref().map_or("", |declaration| &declaration.owner);
    let secrets = compose_keys::secret_values(old.iter().map(|old| &old.job).chain([&new.job]));
    let entries = |state, job: &ServiceSpec, spec: &CronSpec| {
        [compose_keys::service_entries(state, job, owner, &secrets), compose_keys::cron_entries(spec)]
            .concat()
    };
    let requested = entries(after, &new.job, &new.spec);
    let Some(old) = old else {
        let defaults = entries(after, &default_spec(name, new.declaration.as_ref()), &CronSpec::default());
        return (ChangeKind::Add, Some(additions(&defaults, &requested)));
    };
    (ChangeKind::Change, Some(compare(&entries(before, &old.job, &old.spec), &requested)))
}

fn backup_changes(before: &State, after: &State, volume: &str) -> (ChangeKind, Option<Vec<ValueChange>>) {
    // Collect the secret values to redact, because a backup hook may contain a password from its service's environment.
    let specs = before.services().chain(after.services()).map(|service| service.desired_spec());
    let secrets =
        compose_keys::secret_values(specs.filter(|spec| spec.task.volumes().any(|it| it == volume)));
    let [old, new] = [before, after]
        .map(|state| state.backup_policy(volume).map(|it| compose_keys::backup_entries(&it.spec, &secrets)));
    (change_kind(old.is_some(), new.is_some()), new.map(|new| compare(&old.unwrap_or_default(), &new)))
}

/// The values of a new object that differ from the defaults.
fn additions(defaults: &[SettingEntry], new: &[SettingEntry]) -> Vec<ValueChange> {
    let mut values = compare(defaults, new);
    values.retain(|value| value.action != ChangeKind::Remove);
    values.iter_mut().for_each(|value| (value.action, value.before) = (ChangeKind::Add, String::new()));
    values
}

/// The default spec of a service.
fn default_spec(name: &str, declaration: Option<&Declaration>) -> ServiceSpec {
    let mut spec = ServiceSpec::new(name, 1, ContainerSpec::new(""));
    if declaration.is_some_and(|declaration| declaration.compose.is_some()) {
        let task = Arc::make_mut(&mut spec.task);
        task.restart.condition = RestartCondition::OnFailure;
        task.containers.iter_mut().for_each(|container| container.keeps_unhealthy = true);
    }
    spec
}

fn network_entries(network: &Network) -> Vec<SettingEntry> {
    let flags =
        [("attachable", network.attachable), ("internal", network.internal), ("isolated", network.isolated)];
    let flags = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(key, _)| SettingEntry::new(key, true));
    let labels = compose_keys::labels(&network.labels)
        .map(|(name, value)| SettingEntry::new(&format!("labels.{name}"), value));
    let range = network.ip_range.map(|range| SettingEntry::new("ip_range", range));
    [SettingEntry::new("subnet", network.subnet)]
        .into_iter()
        .chain(range)
        .chain(flags)
        .chain(labels)
        .collect()
}

/// The change of a secret or a config, whose differences never contain its data.
fn file_object_changes(differences: &[&Difference]) -> (ChangeKind, Option<Vec<ValueChange>>) {
    let version = differences.iter().find(|difference| difference.path == "version");
    let action =
        version.map_or(ChangeKind::Change, |it| change_kind(!it.before.is_empty(), !it.after.is_empty()));
    (
        action,
        (action == ChangeKind::Change).then(|| differences.iter().copied().map(to_value_change).collect()),
    )
}

fn to_value_change(difference: &Difference) -> ValueChange {
    let [before, after] =
        [&difference.before, &difference.after].map(|text| text.trim_matches('"').to_owned());
    let action = change_kind(!difference.before.is_empty(), !difference.after.is_empty());
    ValueChange { key: difference.path.clone(), action, before, after }
}

/// The changes from one list of entries to another, in the order of the keys.
fn compare(old: &[SettingEntry], new: &[SettingEntry]) -> Vec<ValueChange> {
    let existing: BTreeMap<_, &SettingEntry> = old.iter().map(|entry| (entry.match_key(), entry)).collect();
    let new_keys: BTreeSet<_> = new.iter().map(SettingEntry::match_key).collect();
    let change = |key: &str, action, before: &str, after: &str| ValueChange {
        key: key.to_owned(),
        action,
        before: before.to_owned(),
        after: after.to_owned(),
    };
    let removed = old.iter().filter(|entry| !new_keys.contains(&entry.match_key()));
    let mut values: Vec<_> =
        removed.map(|entry| change(&entry.key, ChangeKind::Remove, &entry.text, "")).collect();
    values.extend(new.iter().filter_map(|entry| match existing.get(&entry.match_key()) {
        None => Some(change(&entry.key, ChangeKind::Add, "", &entry.text)),
        Some(former) => {
            (*former != entry).then(|| change(&entry.key, ChangeKind::Change, &former.text, &entry.text))
        }
    }));
    values.sort_by(|one, other| (one.key != "image", &one.key).cmp(&(other.key != "image", &other.key)));
    values
}
