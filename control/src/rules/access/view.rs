//! The part of the state that a caller may see. Handlers read only this, so they cannot reveal anything else.

use super::{Action, Caller, masking};
use crate::model::problem_kind::Kind;
use crate::model::{ALL_NAMESPACES, Cluster, Grant, IdentityKind, Labels, Network, Node, namespace_of};
use crate::rules::certificates::certificate_name;
use crate::rules::http::routed_services;
use crate::state::events::{Event, Subject};
use crate::state::{Replacement, State};
use std::ops::Deref;
use std::sync::Arc;

/// The node conditions whose messages never name a service, volume or network.
const GENERAL_CONDITIONS: [Kind; 5] = [Kind::Disk, Kind::Overlay, Kind::Kernel, Kind::Cgroup, Kind::Clock];

/// The state as a caller may see it, cheap to clone. Only [`view`] creates one, so a function that takes a `View`
/// cannot be given the full state by mistake.
#[derive(Clone, Debug)]
pub struct View {
    state: Arc<State>,
    /// `None` if nothing is hidden. Only the grants count, because callers with equal [`ViewKey`]s share a view.
    caller: Option<Arc<Caller>>,
}

impl View {
    /// Whether environment values and the output of health checks are masked in a namespace.
    pub(crate) fn is_masked(&self, namespace: &str) -> bool {
        self.caller.as_ref().is_some_and(|caller| !caller.can(Action::ReadEnvironment, namespace))
    }
}

impl Deref for View {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

/// A cache key for filtered views of the cluster state: callers with equal keys see the same view.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ViewKey(IdentityKind, Option<String>, Vec<Grant>);

impl ViewKey {
    /// Builds the view cache key for a caller.
    pub fn new(caller: &Caller) -> Self {
        Self(caller.identity.kind, caller.scope.clone(), caller.grants().to_vec())
    }
}

/// Filters the cluster state to the objects that a caller may see, and masks the values that it may not read.
pub fn view(state: &Arc<State>, caller: &Caller) -> View {
    if caller.is_cluster_admin() && caller.sees_everything() {
        return View { state: state.clone(), caller: None };
    }
    let mut view = unmasked_view(state, caller);
    for replacement in masking::replacements(&view, caller) {
        view.replace(replacement);
    }
    View { state: Arc::new(view), caller: Some(Arc::new(caller.clone())) }
}

/// The objects that a caller may see, with all their values.
pub fn unmasked_view(state: &State, caller: &Caller) -> State {
    let mut view = if caller.sees_everything() {
        state.without_accounts()
    } else {
        select_visible_objects(state, caller)
    };
    if let Some(cluster) = state.cluster().filter(|_| !caller.is_cluster_admin()) {
        view.replace(Replacement::Cluster(Arc::new(without_keys(Cluster::clone(cluster)))));
    }
    view
}

fn select_visible_objects(state: &State, caller: &Caller) -> State {
    let is_global = caller.role_in(ALL_NAMESPACES).is_some();
    // The empty name belongs to the cluster's own backup policy, which requires a role in all namespaces.
    let can_see = |name: &str| if name.is_empty() { is_global } else { caller.sees(name) };
    let mut objects = state.filter_by_name(&can_see);
    objects.namespaces =
        state.namespaces().filter(|it| caller.role_in(&it.name).is_some()).cloned().collect();
    objects.networks.extend(state.networks().filter_map(|network| shared_network(network, caller)));
    objects.events = state.events().filter(|it| sees_event(it, is_global, &can_see)).cloned().collect();
    if !is_global {
        objects.events.retain(|event| {
            state.namespace(namespace_of(&event.name)).is_none_or(|it| event.index >= it.created_index)
        });
        objects.nodes.iter_mut().for_each(remove_object_names);
    }
    let mut view = state.with_only_objects(objects);
    if state.certificates().next().is_some() {
        let routes = routed_services(&view).into_iter().flat_map(|routed| routed.routes);
        let webhooks = crate::rules::http::webhooks::hosts(&view).map(|(_, host)| host.to_owned());
        let hosts = routes.filter_map(|route| certificate_name(&route)).chain(webhooks).collect();
        view.copy_certificates(state, hosts);
    }
    view
}

/// Returns a redacted copy of another namespace's network, if it is shared with a namespace that the caller can see.
fn shared_network(network: &Network, caller: &Caller) -> Option<Arc<Network>> {
    if caller.sees(&network.name) || !network.shared_with.iter().any(|it| caller.sees_namespace(it)) {
        return None;
    }
    let mut network = Network { labels: Labels::new(), declaration: None, ..network.clone() };
    network.offered_to.retain(|it| caller.sees_namespace(it));
    network.shared_with.retain(|it| caller.sees_namespace(it));
    Some(Arc::new(network))
}

fn sees_event(event: &Event, is_global: bool, can_see: &dyn Fn(&str) -> bool) -> bool {
    match event.subject {
        // Cluster events require a role in all namespaces, because their attributes reveal certificate hostnames.
        Subject::Swarm => is_global,
        Subject::Node(_) => true,
        Subject::Backup => {
            can_see(event.attributes.iter().find(|it| it.0 == "volume").map_or("", |it| &it.1))
        }
        Subject::Service(_)
        | Subject::Network(_)
        | Subject::FileObject { .. }
        | Subject::Sync
        | Subject::CronJob
        | Subject::Task { .. } => can_see(&event.name),
    }
}

fn remove_object_names(node: &mut Arc<Node>) {
    let description = &node.description;
    if node.conditions.is_empty() && description.warnings.is_empty() && description.panic_warning.is_empty() {
        return;
    }
    let node = Arc::make_mut(node);
    node.conditions.retain(|it| GENERAL_CONDITIONS.iter().any(|kind| kind.word() == it.kind));
    // Keep the disk condition, which the scheduler needs, but replace its message if it may name an image.
    let disks = node.conditions.iter_mut().filter(|it| it.kind == Kind::Disk.word());
    disks
        .filter(|it| it.message.contains("image"))
        .for_each(|it| it.message = "a disk is nearly full".into());
    node.description.warnings.clear();
    node.description.panic_warning.clear();
}

fn without_keys(mut cluster: Cluster) -> Cluster {
    let current = [&mut cluster.ca_key_pem, &mut cluster.tokens.worker, &mut cluster.tokens.manager];
    let next = cluster
        .rotation
        .iter_mut()
        .flat_map(|it| [&mut it.key_pem, &mut it.tokens.worker, &mut it.tokens.manager]);
    current.into_iter().chain(next).chain(&mut cluster.unlock_key).for_each(|key| key.0.clear());
    cluster.settings.access.oidc = None;
    cluster
}
