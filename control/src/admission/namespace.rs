//! Requests about namespaces.

use super::validate::{self, invalid};
use super::{
    AdmissionResult, Rejection, RequestResult, create_default_network, out_of_sequence,
    remove_namespace_networks, require_feature_level,
};
use crate::admission::host_access::HostAccess;
use crate::model::{
    ContainerSpec, DEFAULT_NAMESPACE, NAMESPACE_BYTES_MAX, Namespace, QuotaResource, Resources, Schedule,
    ServiceSpec, is_namespace_name, namespace_of,
};
use crate::reconcile::namespaces::{self, NamespaceAction, find_namespace};
use crate::state::{Change, State};
use crate::time::{Timestamp, WallTime};
use crate::util::spelling::sanitize_for_display;
use crate::{level, rules::accounts, schedule};
use rswarm_routes::Rule;
use std::collections::BTreeSet;

const NAMESPACES_MAX: usize = 1_000;
const HOSTS_MAX: usize = 1_000;
const PRIORITY_MAX: u32 = 1_000;
/// Maximum number of objects listed in the error for a namespace that is not empty.
const LISTED_OBJECTS_MAX: usize = 5;

pub(super) fn apply_action(
    state: &State,
    name: &str,
    action: &NamespaceAction,
    now: Timestamp,
) -> AdmissionResult {
    require_feature_level(state, level::NAMESPACES, "namespaces")?;
    let changes = match action {
        NamespaceAction::Create(settings) => {
            check_new_name(state, name)?;
            [
                vec![update(&state.namespace_or_default(name), settings, now)?],
                create_default_network(state, name, now)?,
            ]
            .concat()
        }
        NamespaceAction::Update(settings) => {
            let old = find_namespace(state, name)?;
            if settings.version != old.version {
                return Err(out_of_sequence("namespace", name));
            }
            vec![update(&old, settings, now)?]
        }
        NamespaceAction::Declare { declared, inherited } => {
            let old = find_namespace(state, name)?;
            vec![put(&old, &namespaces::limits::declare(&old, declared, inherited), now)?]
        }
        NamespaceAction::Remove => remove(state, name)?,
    };
    Ok((changes, RequestResult::Done))
}

fn check_new_name(state: &State, name: &str) -> Result<(), Rejection> {
    if !is_namespace_name(name) {
        return invalid(format!(
            "invalid namespace name `{}`: use up to {NAMESPACE_BYTES_MAX} lowercase letters, digits and inner hyphens, \
             beginning with a letter",
            sanitize_for_display(name)
        ));
    }
    if state.has_namespace(name) {
        return Err(Rejection::AlreadyExists(format!("a namespace named {name} already exists")));
    }
    if state.namespaces().count() >= NAMESPACES_MAX {
        return invalid(format!("too many namespaces (maximum {NAMESPACES_MAX})"));
    }
    // Even a new name may have leftover objects, because a node can join with volumes from a removed namespace.
    check_empty(state, name, "would inherit")
}

fn update(old: &Namespace, settings: &Namespace, now: Timestamp) -> Result<Change, Rejection> {
    check_settings(settings, now)?;
    put(old, &namespaces::limits::update(old, settings)?, now)
}

fn put(old: &Namespace, settings: &Namespace, now: Timestamp) -> Result<Change, Rejection> {
    check_settings(settings, now)?;
    let parse = |host: &String| match host.parse::<Rule>() {
        Ok(rule) if !host.contains('/') => Ok(rule.to_string()),
        _ => invalid(format!(
            "hosts: invalid entry `{}`; use example.org, *.example.org or *",
            sanitize_for_display(host)
        )),
    };
    let hosts = settings.hosts.iter().map(parse).collect::<Result<_, _>>()?;
    let volume_bytes = settings.limit(QuotaResource::VolumeBytes).map_or(0, |_| old.volume_bytes);
    let namespace = Namespace { name: old.name.clone(), hosts, volume_bytes, ..settings.clone() };
    Ok(Change::SetNamespace {
        name: old.name.clone(),
        version: old.version,
        namespace: Some(Box::new(namespace)),
    })
}

fn check_settings(settings: &Namespace, now: Timestamp) -> Result<(), Rejection> {
    let Namespace { defaults, container_min, container_max, .. } = settings;
    namespaces::validate_policy(&settings.policy)?;
    if let Some(kind) = settings.host_access.iter().find(|it| HostAccess::of(it).is_none()) {
        let choices = Vec::from_iter(HostAccess::ALL.iter().map(|it| it.word())).join(", ");
        return invalid(format!(
            "unknown kind of host access `{}`; valid kinds: {choices}",
            sanitize_for_display(kind)
        ));
    }
    if let Some(resource) = settings.quota.keys().find(|it| QuotaResource::of(it).is_none()) {
        return invalid(format!("unknown quota `{}`", sanitize_for_display(resource)));
    }
    if settings.hosts.len() > HOSTS_MAX {
        return invalid(format!("hosts: too many entries (maximum {HOSTS_MAX})"));
    }
    if settings.priority_max > Some(PRIORITY_MAX) {
        return invalid(format!("max-priority: must be at most {PRIORITY_MAX}"));
    }
    let ascending = [*container_min, defaults.reservations, defaults.limits, *container_max];
    let is_ordered =
        |amount: fn(Resources) -> u64| ascending.into_iter().map(amount).filter(|it| *it > 0).is_sorted();
    if !is_ordered(|it| it.nano_cpus) || !is_ordered(|it| it.memory_bytes) {
        return invalid(
            "the minimum, the default reservation, the default limit and the maximum must be in ascending order",
        );
    }
    let daily = Schedule { expressions: vec!["0 12 * * *".into()], timezone: defaults.timezone.clone() };
    schedule::validate(&daily, WallTime(now.0))
        .or_else(|error| invalid(format!("default-timezone: {error}")))?;
    let mut sample = ServiceSpec::new("sample", 1, ContainerSpec::new("sample"));
    sample.apply_defaults(defaults.clone());
    validate::check_service(&sample).map_err(|error| error.with_object_prefix("defaults"))
}

fn remove(state: &State, name: &str) -> Result<Vec<Change>, Rejection> {
    let version = find_namespace(state, name)?.version;
    if name == DEFAULT_NAMESPACE {
        return invalid("the default namespace cannot be removed");
    }
    check_empty(state, name, "still has")?;
    let mut changes = vec![namespaces::touch(state, name)];
    let manifests = state.manifests_in(name).chain(state.manifest("", "Namespace", name));
    changes.extend(manifests.map(|it| super::manifests::removal(it)));
    changes.extend(remove_namespace_networks(state, name)?);
    changes.extend(accounts::changes_for_removed_namespace(state, name));
    let stacks: BTreeSet<_> =
        state.releases().map(|it| &it.set.owner).filter(|it| namespace_of(it) == name).collect();
    changes.extend(stacks.into_iter().map(|owner| Change::DropReleases { owner: owner.clone() }));
    changes.extend(state.alert_silences().filter(|it| it.namespace == name).map(|it| it.removal()));
    let host_paths = state.cluster_volumes().filter(|it| namespace_of(&it.name) == name);
    changes.extend(host_paths.map(|it| Change::SetVolume {
        name: it.name.clone(),
        version: it.version,
        volume: None,
        restart: false,
    }));
    changes.push(Change::SetNamespace { name: name.to_owned(), version, namespace: None });
    Ok(changes)
}

fn check_empty(state: &State, name: &str, verb: &str) -> Result<(), Rejection> {
    let objects = BTreeSet::from_iter(
        namespaces::remaining_objects(state, name)
            .into_iter()
            .map(|(kind, object)| format!("{kind} {object}")),
    );
    let suffix = match objects.len() {
        0 => return Ok(()),
        1..=LISTED_OBJECTS_MAX => String::new(),
        count => format!(" and {} more", count - LISTED_OBJECTS_MAX),
    };
    let object_list = Vec::from_iter(objects.into_iter().take(LISTED_OBJECTS_MAX)).join(", ");
    Err(Rejection::FailedPrecondition(format!(
        "namespace {name} {verb} {object_list}{suffix}; remove them first"
    )))
}
