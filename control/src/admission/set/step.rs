//! The decision about one object of a set.

use super::super::{Answer, Refused, content, find_network, network, service, uploads, validate};
use super::Owned;
use super::fields::merged;
use super::owned::owner;
use crate::host_network;
use crate::ids::{ContentId, NetworkId, ServiceId};
use crate::model::{ComposeProject, Mount, Service, ServiceSpec};
use crate::model::{ContentSpec, Declaration, DeclaredService, DeclaredSet, Joined, Network, NetworkSpec};
use crate::state::{Change, Object, State};
use crate::time::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A step that one object needs.
#[derive(Clone, Copy)]
pub(super) enum Step<'a> {
    /// Remove a service that the set no longer names.
    RemoveService(ServiceId),
    /// Create or change a network.
    Network(&'a NetworkSpec),
    /// Create or change a secret or a config.
    Content(&'a ContentSpec),
    /// Create or change a service.
    Service(&'a DeclaredService),
    /// Remove a secret or a config that the set no longer names.
    RemoveContent(ContentId),
    /// Remove a network that the set no longer names, once nothing uses it.
    RemoveNetwork(NetworkId),
}

/// All steps in their usual order: services that go free names and ports, and networks exist before services
/// join them. Objects in `owned` that the set does not name are removed.
pub(super) fn all<'a>(set: &'a DeclaredSet, owned: &Owned) -> Vec<Step<'a>> {
    let mut steps = Vec::new();
    let named: BTreeSet<&str> = set.services.iter().map(|service| service.spec.name.as_str()).collect();
    let gone = owned.services.iter().filter(|service| !named.contains(service.spec.name.as_str()));
    steps.extend(gone.map(|service| Step::RemoveService(service.id)));
    steps.extend(set.networks.iter().map(Step::Network));
    steps.extend(set.contents.iter().map(Step::Content));
    steps.extend(set.services.iter().map(Step::Service));
    let named: BTreeSet<_> =
        set.contents.iter().map(|content| (content.kind, content.name.as_str())).collect();
    let gone =
        owned.contents.iter().filter(|content| !named.contains(&(content.kind, content.name.as_str())));
    steps.extend(gone.map(|content| Step::RemoveContent(content.id)));
    let named: BTreeSet<&str> = set.networks.iter().map(|network| network.name.as_str()).collect();
    let gone = owned.networks.iter().filter(|network| !named.contains(network.name.as_str()));
    steps.extend(gone.map(|network| Step::RemoveNetwork(network.id)));
    steps
}

impl Step<'_> {
    pub(super) fn decide(
        &self,
        state: &State,
        set: &DeclaredSet,
        now: Timestamp,
    ) -> Result<Vec<Change>, Refused> {
        match *self {
            Self::RemoveService(id) => {
                let service = service::remove(state, &id.to_string());
                service.map(|(changes, _)| changes)
            }
            Self::Network(spec) => {
                let object = format!("network {}", spec.name);
                declare_network(state, set, spec, now).map_err(|refused| refused.about(&object))
            }
            Self::Content(spec) => {
                let object = format!("{} {}", spec.kind, spec.name);
                declare_content(state, set, spec, now).map_err(|refused| refused.about(&object))
            }
            Self::Service(declared) => {
                let object = format!("service {}", declared.spec.name);
                declare_service(state, set, declared, now).map_err(|refused| refused.about(&object))
            }
            Self::RemoveContent(id) => {
                let Some(content) = state.content(id) else { return Ok(Vec::new()) };
                content::remove(state, content.kind, &id.to_string()).map(|(changes, _)| changes)
            }
            Self::RemoveNetwork(id) => Ok(remove_network(state, id)),
        }
    }
}

fn declare_network(
    state: &State,
    set: &DeclaredSet,
    spec: &NetworkSpec,
    now: Timestamp,
) -> Result<Vec<Change>, Refused> {
    let declaration = of(set, &BTreeSet::new());
    let Some(network) = state.network_named(&spec.name) else {
        let (mut changes, answer) = network::create(state, spec, now)?;
        if let Answer::Network(id) = answer {
            changes.push(Change::Declare { object: Object::Network(id), declaration });
        }
        return Ok(changes);
    };
    free(owner(network.declaration.as_ref(), &network.labels), set)?;
    if let Some((what, has, asked)) = fixed(network, spec) {
        let help = match &network.declaration {
            Some(declaration) if declaration.abandoned => {
                "it is being removed; retry when its last task has ended"
            }
            _ => "remove the network first, or declare what it has",
        };
        return Err(Refused::FailedPrecondition(format!(
            "its {what} is {has} and cannot become {asked}; {help}"
        )));
    }
    let (mut changes, _) = network::update(state, &network.id.to_string(), spec.isolated)?;
    if state.cluster().is_some_and(|cluster| cluster.default_network == network.id) {
        // All services may join it, so it belongs to no set, and stays.
        return Ok(changes);
    }
    if network.labels != spec.labels {
        validate::labels(spec.labels.keys())?;
        changes.push(Change::LabelNetwork { network: network.id, labels: spec.labels.clone() });
    }
    note(&mut changes, Object::Network(network.id), network.declaration.as_ref(), declaration);
    Ok(changes)
}

/// The first property of an existing network that the spec wants otherwise, and that cannot be changed. A prefix only
/// chooses the subnet of a new network.
fn fixed(network: &Network, spec: &NetworkSpec) -> Option<(&'static str, String, String)> {
    fn other<T: PartialEq + ToString>(
        what: &'static str,
        has: T,
        asked: Option<T>,
    ) -> Option<(&'static str, String, String)> {
        let asked = asked.filter(|asked| *asked != has)?;
        Some((what, has.to_string(), asked.to_string()))
    }
    other("subnet", network.subnet, spec.subnet)
        .or_else(|| other("gateway", network.gateway, spec.gateway))
        .or_else(|| other("MTU", network.mtu, spec.mtu))
        .or_else(|| other("setting `attachable`", network.attachable, Some(spec.attachable)))
        .or_else(|| other("setting `internal`", network.internal, Some(spec.internal)))
}

fn declare_content(
    state: &State,
    set: &DeclaredSet,
    spec: &ContentSpec,
    now: Timestamp,
) -> Result<Vec<Change>, Refused> {
    let declaration = of(set, &BTreeSet::new());
    let Some(content) = state.content_named(spec.kind, &spec.name) else {
        let (mut changes, answer) = content::create(state, spec, now)?;
        if let Answer::Content(id) = answer {
            changes.push(Change::Declare { object: Object::Content(id), declaration });
        }
        return Ok(changes);
    };
    free(owner(content.declaration.as_ref(), &content.labels), set)?;
    if content.template != spec.template {
        return Err(Refused::FailedPrecondition(
            "it cannot become a template, or stop being one; give the new one another name".into(),
        ));
    }
    let (id, payload) = (content.id.to_string(), Some(spec.payload));
    let (mut changes, _) = content::update(state, spec.kind, &id, None, Some(&spec.labels), payload)?;
    note(&mut changes, Object::Content(content.id), content.declaration.as_ref(), declaration);
    Ok(changes)
}

fn declare_service(
    state: &State,
    set: &DeclaredSet,
    declared: &DeclaredService,
    now: Timestamp,
) -> Result<Vec<Change>, Refused> {
    let DeclaredService { spec, fields, networks } = declared;
    let former = state.service_named(&spec.name);
    let declaration =
        Declaration { compose: compose(set, spec, former.map(AsRef::as_ref)), ..of(set, fields) };
    let (mut spec, mut joined) = (spec.clone(), Vec::new());
    uploads::order(state, set, &mut spec);
    let Some(service) = state.service_named(&spec.name) else {
        join(state, networks, &mut spec, &mut joined)?;
        let (mut changes, answer) = service::create(state, &spec, &joined, now)?;
        if let Answer::Service(id) = answer {
            changes.push(Change::Declare { object: Object::Service(id), declaration });
        }
        return Ok(changes);
    };
    free(owner(service.declaration.as_ref(), &service.spec.labels), set)?;
    join(state, networks, &mut spec, &mut joined)?;
    let mut spec = merged(&spec, fields, service, &set.owner);
    if renews_anonymous_volumes(set) {
        Arc::make_mut(&mut spec.task).force += 1;
    }
    if !spec.task.networks.is_empty() {
        // The networks are not declared, so the service keeps its own.
        joined.clear();
    }
    let (mut changes, _) = service::update(state, &service.id.to_string(), None, &spec, &joined)?;
    note(&mut changes, Object::Service(service.id), service.declaration.as_ref(), declaration);
    Ok(changes)
}

/// A service's part of the settings of a Compose project.
fn compose(set: &DeclaredSet, spec: &ServiceSpec, former: Option<&Service>) -> Option<ComposeProject> {
    let project = set.compose.as_ref()?;
    let former = former.and_then(|service| service.declaration.as_ref()?.compose.as_ref());
    let paths =
        spec.task.mounts().filter_map(Mount::data_path).filter(|path| project.create_paths.contains(*path));
    let generation = former.map_or(0, |former| former.anonymous_generation);
    Some(ComposeProject {
        node: former.map_or(project.node, |former| former.node),
        create_paths: paths.map(str::to_owned).collect(),
        anonymous_generation: generation.wrapping_add(renews_anonymous_volumes(set).into()),
    })
}

fn renews_anonymous_volumes(set: &DeclaredSet) -> bool {
    set.compose.as_ref().is_some_and(|project| project.anonymous_generation != 0)
}

/// Looks the networks up that a service joins, and adds its aliases on them.
fn join(
    state: &State,
    networks: &[Joined],
    spec: &mut ServiceSpec,
    joined: &mut Vec<String>,
) -> Result<(), Refused> {
    for Joined { network, aliases } in networks {
        if host_network::is_meant(state, network) {
            if !aliases.is_empty() {
                return Err(Refused::Invalid(host_network::NO_ALIASES.into()));
            }
            Arc::make_mut(&mut spec.task).set_on_host(true);
            continue;
        }
        let id = find_network(state, network)?.id;
        joined.push(id.to_string());
        if !aliases.is_empty() {
            spec.endpoint.aliases.insert(id, aliases.clone());
        }
    }
    Ok(())
}

/// A network disappears with its last user: tasks of a service that was just removed still run.
fn remove_network(state: &State, id: NetworkId) -> Vec<Change> {
    let declaration = state.network(id).and_then(|network| network.declaration.clone());
    match state.network_user(id) {
        None => vec![Change::RemoveNetwork { network: id }],
        Some(_) => {
            let declaration = Declaration { abandoned: true, ..declaration.unwrap_or_default() };
            vec![Change::Declare { object: Object::Network(id), declaration }]
        }
    }
}

fn of(set: &DeclaredSet, fields: &BTreeSet<String>) -> Declaration {
    let (owner, origin) = (set.owner.clone(), set.origin.clone());
    Declaration { owner, origin, fields: fields.clone(), abandoned: false, compose: None }
}

/// Checks that an object does not belong to another owner.
fn free(owner: Option<&str>, set: &DeclaredSet) -> Result<(), Refused> {
    match owner {
        Some(owner) if owner != set.owner => {
            Err(Refused::FailedPrecondition(format!("it belongs to {owner}; remove it there first")))
        }
        _ => Ok(()),
    }
}

/// Adds the declaration to the changes, unless only its origin is new: an object that stays the same is not
/// touched.
fn note(changes: &mut Vec<Change>, object: Object, before: Option<&Declaration>, now: Declaration) {
    let same = |before: &Declaration| Declaration { origin: now.origin.clone(), ..before.clone() } == now;
    if !changes.is_empty() || !before.is_some_and(same) {
        changes.push(Change::Declare { object, declaration: now });
    }
}
