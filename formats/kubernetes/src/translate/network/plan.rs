//! Decides which networks workloads join. Workloads created by a cluster admin also join a network that spans
//! namespaces. They join it at creation, because joining later would restart them.

use super::policy::is_default_deny;
use super::service::uses_host_network;
use super::{Context, Workload};
use crate::object::Object;
use rswarm_control::admission::{DEFAULT_NETWORK, Request, ShareAction};
use rswarm_control::model::{
    CLUSTER_NETWORK, HOST_NETWORK, Joined, Namespace, NetworkSpec, QualifiedName, namespace_of, qualify,
};
use rswarm_control::reconcile::namespaces::NamespaceAction;
use rswarm_control::state::State;
use std::collections::BTreeSet;

/// The annotation of a workload that lists additional networks, separated by commas.
const NETWORKS_ANNOTATION: &str = "rswarm.networks";

/// The network changes that a namespace's workloads require.
#[derive(Clone, Debug, Default)]
pub struct NetworkPlan {
    namespace: String,
    /// The new isolation of the default network, if a default deny policy was added or removed.
    isolation: Option<bool>,
}

impl NetworkPlan {
    pub(super) fn new(context: &Context<'_>, workloads: &mut [Workload<'_>]) -> Self {
        for workload in workloads {
            let first = if uses_host_network(workload) { HOST_NETWORK } else { DEFAULT_NETWORK };
            let extra_networks =
                workload.object.annotation(NETWORKS_ANNOTATION).unwrap_or_default().split(',').map(str::trim);
            let extra_networks = extra_networks.filter(|name| !name.is_empty() && *name != first);
            workload.service.networks =
                [first].into_iter().chain(extra_networks).map(network_attachment).collect();
        }
        let stored = context
            .state
            .manifests()
            .filter(|it| it.namespace == context.namespace && it.kind == "NetworkPolicy");
        let had_default_deny = stored
            .filter_map(|it| serde_json::from_str(&it.json).ok())
            .any(|it| is_default_deny(&Object(it)));
        let has_default_deny = context.objects_of_kind("NetworkPolicy").into_iter().any(is_default_deny);
        Self {
            namespace: context.namespace.to_owned(),
            isolation: (had_default_deny != has_default_deny).then_some(has_default_deny),
        }
    }

    /// Leaves the default network isolated even if its last default deny policy is removed.
    pub(crate) fn keep_isolation(&mut self) {
        self.isolation = self.isolation.filter(|isolated| *isolated);
    }

    /// Attaches workloads to the cross-namespace network, and returns the requests to apply before deploying them. An
    /// existing workload keeps its connectivity no matter who updates it, unless its service is in `replaced`. A new
    /// one is attached if it `may_join`.
    pub fn connect(
        &self,
        state: &State,
        may_join: &dyn Fn(&Workload<'_>) -> bool,
        replaced: &BTreeSet<String>,
        workloads: &mut [Workload<'_>],
    ) -> Vec<Request> {
        let network = state.network_by_name(CLUSTER_NETWORK);
        let mut is_needed = false;
        for workload in workloads.iter_mut().filter(|it| !uses_host_network(it)) {
            let joins_if_new = may_join(workload);
            let service = &mut workload.service;
            let name = qualify(&self.namespace, &service.spec.name);
            let current = state.service_by_name(&name).map(|it| it.desired_spec());
            let joins = match current
                .or_else(|| state.cron_job(&name).map(|it| &it.job))
                .filter(|_| !replaced.contains(&name))
            {
                Some(spec) => network.is_some_and(|it| spec.task.networks.contains(&it.id)),
                None => joins_if_new,
            };
            is_needed |= joins;
            if joins && service.networks.iter().all(|it| it.network != CLUSTER_NETWORK) {
                service.networks.push(network_attachment(CLUSTER_NETWORK));
            }
            // Drop allow list entries for namespaces that share no network with the workload, so that a selector cannot
            // reveal their workloads.
            let networks = service
                .networks
                .iter()
                .filter_map(|it| state.network_by_name(&qualify(&self.namespace, &it.network)));
            let networks: Vec<_> = networks.filter(|it| it.is_usable_by(&self.namespace)).collect();
            for list in service.spec.endpoint.allow_lists_mut() {
                list.retain(|entry| {
                    let from = QualifiedName::resolve(&self.namespace, &entry.from).namespace;
                    joins || from == self.namespace || networks.iter().any(|it| it.is_usable_by(from))
                });
            }
        }
        let mut requests =
            if is_needed && network.is_none() { create_cluster_network(state) } else { Vec::new() };
        let is_owner = self.namespace == namespace_of(CLUSTER_NETWORK);
        if is_needed && !is_owner && network.is_none_or(|it| !it.is_usable_by(&self.namespace)) {
            let network = CLUSTER_NETWORK.to_owned();
            let namespace = self.namespace.clone();
            requests.push(Request::ShareNetwork { network, namespace, action: ShareAction::Share });
        }
        let network = qualify(&self.namespace, DEFAULT_NETWORK);
        requests.extend(self.isolation.map(|isolated| Request::UpdateNetwork { network, isolated }));
        requests
    }
}

fn network_attachment(network: &str) -> Joined {
    Joined { network: network.to_owned(), ..Joined::default() }
}

fn create_cluster_network(state: &State) -> Vec<Request> {
    let name = namespace_of(CLUSTER_NETWORK).to_owned();
    let action = NamespaceAction::Create(Box::new(Namespace { name: name.clone(), ..Namespace::default() }));
    let namespace = (!state.has_namespace(&name)).then_some(Request::ChangeNamespace { name, action });
    // A subnet cannot be resized later, so reserve a /16, or a sixteenth of the address pool if that is smaller.
    let prefix = state.cluster().and_then(|cluster| {
        let widest = cluster.settings.address_pools.iter().map(|pool| pool.prefix_len()).min()?;
        Some((widest + 4).max(16).min(cluster.settings.address_pool_prefix))
    });
    let network = Request::CreateNetwork(NetworkSpec { prefix, ..NetworkSpec::new(CLUSTER_NETWORK) });
    namespace.into_iter().chain([network]).collect()
}
