//! The feature level: the Raft log features that all managers of a cluster support. It rises when the last manager
//! has been upgraded.
//!
//! All managers apply the same log, so none may receive changes that it does not support. Each daemon reports
//! the highest level that it supports. The leader raises the cluster's level to the lowest of these, and
//! writes no change that needs a higher one. The level never falls: a manager with a lower level is
//! rejected from then on, with an explanation.
//!
//! | level | adds |
//! |---|---|
//! | 1 | everything that is not named below |
//! | 2 | stored responses, for idempotent requests |
//! | 3 | health events, rebalancing, [container options](crate::model::RuntimeOptions), [task limits](crate::model::Bounds), in-place updates of limits |
//! | 4 | isolated networks, allow lists, services without a virtual IP, client affinity, the PROXY protocol |
//! | 5 | [rotation](crate::reconcile::root_ca) of the root certificate, aliases, more limits and [volumes](crate::model::VolumeSpec) |
//! | 6 to 8 | see `docs/upgrades.md` |
//!
//! Workers need not understand the log, but an older worker would silently ignore container options that it does not
//! support. So a task with such options is only placed on nodes that report the required level ([`required_by_task`]).
//!
//! Anything added to the log gets a level higher than the last release's. The level is declared together with the field
//! or change (see `declare.rs`), and a test fails if it is missing. The constants here are for code that branches on
//! the level.

use crate::field::{BASE_LEVEL, Field};
use crate::model::{DEFAULT_NAMESPACE, Description, Node, ServiceSpec, TaskSpec, namespace_of};

/// The feature level that every daemon supports.
pub const OLDEST: u32 = BASE_LEVEL;
/// The highest feature level that this binary supports.
pub const LATEST: u32 = 8;
/// The feature level from which responses are stored to deduplicate retried requests.
pub const REQUEST_DEDUPLICATION: u32 = 2;
/// The feature level from which health check results are emitted as events.
pub const HEALTH_EVENTS: u32 = 3;
/// The feature level from which services can be rebalanced.
pub const REBALANCE: u32 = 3;
/// The feature level from which containers have [`RuntimeOptions`](crate::model::RuntimeOptions), and the limits of
/// running tasks can be changed.
pub const RUNTIME_OPTIONS: u32 = 3;

/// The feature level from which networks can be isolated and services can have allow lists, which older nodes do not
/// enforce. It also allows services without a shared virtual IP.
pub const NETWORK_POLICY: u32 = 4;
/// The feature level from which managers and nodes support rotating the root certificate.
pub const CA_ROTATION: u32 = 5;

/// The feature level from which services can have aliases, which the DNS servers of older nodes do not resolve.
pub const SERVICE_ALIASES: u32 = 5;

/// The feature level from which the managers know each node's volumes.
pub const VOLUME_LOCATIONS: u32 = 6;
/// The feature level from which services and networks may belong to a stack, which has
/// [releases](crate::model::Release).
pub const STACK_RELEASES: u32 = 6;
/// The feature level that adds secrets, configs and registry credentials.
pub const SECRETS_AND_CONFIGS: u32 = 6;
/// The feature level from which the grace period of a stopping task can be shortened.
pub const STOP_GRACE_REDUCTION: u32 = 6;
/// The feature level from which a new service may wait for its dependencies.
pub const DEPENDENCIES: u32 = 6;
/// The feature level from which containers can have their own Docker API socket.
pub const API_SOCKETS: u32 = 6;
/// The feature level from which services may have HTTP routes, and gateways may have overlay addresses.
pub const HTTP_ROUTES: u32 = 6;
/// The feature level from which the cluster obtains ACME certificates for the hosts of routes.
pub const ACME_CERTIFICATES: u32 = 6;
/// The feature level from which specs preserve the [original form](crate::model::Spelling) that Docker clients sent,
/// roles apply to the node's own socket, and logs can have attributes.
pub const DOCKER_CLIENTS: u32 = 7;
/// The feature level from which the cluster's time can be set back.
pub const CLOCK_CORRECTION: u32 = 6;
/// The feature level from which the managers know that a node is [shutting down](crate::dispatch::shutdown), or that its daemon
/// is restarting.
pub const NODE_SHUTDOWN: u32 = 7;
/// The feature level from which nodes report their [conditions](crate::reconcile::conditions).
pub const NODE_CONDITIONS: u32 = 7;
/// The feature level from which the address pools can be changed, and the default network replaced.
pub const ADDRESS_POOLS: u32 = 7;
/// The feature level from which [volumes](crate::reconcile::volumes) are cluster objects with a home node and a generation.
pub const VOLUME_OBJECTS: u32 = 7;
/// The feature level from which [rollouts](crate::leader::rollout) have an identity and an outcome, and updates wait for
/// dependencies.
pub const ROLLOUTS: u32 = 7;
/// The feature level from which nodes can bind a published port to one address, and keep unhealthy containers.
pub const COMPOSE: u32 = 7;
/// The feature level from which HTTP routes have options, the cluster has settings for them, and certificates record
/// their CA.
pub const HTTP_OPTIONS: u32 = 7;
/// The feature level from which reason codes are stored. Below it, they are [derived from
/// messages](crate::model::legacy).
pub const REASON_CODES: u32 = 7;
/// The feature level from which nodes can run tasks in namespaces other than `default`.
pub const QUALIFIED_NAMES: u32 = 7;
/// The feature level from which secrets and configs may be empty.
pub const EMPTY_FILE_OBJECTS: u32 = 7;
/// The feature level that adds cron jobs.
pub const CRON_JOBS: u32 = 7;
/// The feature level that adds autoscaling policies and the load reports that they need.
pub const AUTOSCALING: u32 = 7;
/// The feature level that adds namespaces, quotas and admission policies.
pub const NAMESPACES: u32 = 7;
/// The feature level that adds syncs, which deploy from git.
pub const SYNCS: u32 = 7;
/// The feature level that adds alert receivers and silences.
pub const ALERTS: u32 = 7;
/// The feature level that adds named endpoints, traffic splits and the DNS names of ordered slots.
pub const NAMED_ENDPOINTS: u32 = 7;
/// The feature level from which a cluster can have its own stability period.
pub const STABILITY_PERIOD: u32 = 8;
/// The feature level from which the nodes' [disk counters](crate::model::DiskCounter) outlast a leader.
pub const DISK_COUNTERS: u32 = 8;
/// The feature level from which all releases that one log entry has created for a stack get an outcome.
pub const BATCHED_RELEASES: u32 = 8;
/// The feature level from which nodes set the copies of a deleted volume aside at once.
pub const DELETED_COPIES: u32 = 8;
/// The feature level from which a proposal is stale if it starts a task in a job's completed slot.
pub const FINAL_COMPLETIONS: u32 = 8;
/// The feature level from which a sync keeps a service until the existing stack that it may have moved to has succeeded.
pub const MOVED_SERVICES: u32 = 8;
/// The feature level from which a sync can deploy Kubernetes manifests.
pub const SYNCED_MANIFESTS: u32 = 8;
/// The feature level from which the [history](crate::reconcile::history) is stored, and one-shot services are protected.
pub const HISTORY: u32 = 8;
/// The feature level from which a restored cluster has [holds](crate::model::RestoreHolds).
pub const RESTORE_HOLDS: u32 = 8;
/// The feature level from which native changes are written through to Kubernetes objects, and those add to native
/// settings.
pub const WRITE_THROUGH: u32 = 8;
/// The feature level from which nodes resolve what Kubernetes resolves when a pod starts, give a pod one address, report
/// the memory of autoscaled tasks, and answer for names with fixed addresses.
pub const POD_RUNTIME: u32 = 8;
/// The feature level from which a node reports a damaged backup repository by a status code.
pub const DAMAGE_CODE: u32 = 8;
/// Further OIDC clients, and a configured device endpoint or redirect URI.
pub const OIDC_CLIENTS: u32 = 8;
/// A certificate records the challenge that has obtained it.
pub const PREFERRED_CHALLENGE: u32 = 8;

/// The lowest feature level at which a daemon supports everything in a task's spec. An older daemon would silently
/// ignore parts of the spec.
pub fn required_by_task(spec: &TaskSpec) -> u32 {
    spec.needs().max(OLDEST)
}

/// Whether a node supports everything in a task's spec.
pub(crate) fn node_supports(node: &Node, spec: &TaskSpec) -> bool {
    let node_level = reported_by_node(&node.description);
    node_level >= LATEST || node_level >= required_by_task(spec)
}

/// Whether a node supports the namespace of the service with this name.
pub(crate) fn node_supports_name(node: &Node, service: &str) -> bool {
    reported_by_node(&node.description) >= QUALIFIED_NAMES || namespace_of(service) == DEFAULT_NAMESPACE
}

/// A feature level, and the part of a request that needs it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Requirement {
    /// The lowest sufficient level.
    pub level: u32,
    /// What older versions do not support, for error messages.
    pub feature: String,
}

impl Requirement {
    /// Creates a requirement.
    pub fn new(level: u32, feature: &str) -> Self {
        Self { level, feature: feature.into() }
    }
}

/// What managers need to store the whole spec; `None` if every version can.
pub fn required_by_service(spec: &ServiceSpec) -> Option<Requirement> {
    let level = Some(spec.needs()).filter(|level| *level > OLDEST)?;
    let field = spec.field_needing(level).unwrap_or("spec");
    Some(Requirement { level, feature: format!("`{field}` as set for service {}", spec.name) })
}

impl Description {
    /// Strips the fields that managers at a lower feature level cannot store.
    pub(crate) fn downgrade_to_level(mut self, level: u32) -> Self {
        self.shutting_down &= level >= NODE_SHUTDOWN;
        self.restarting &= level >= NODE_SHUTDOWN;
        if level < REASON_CODES {
            self.panic_warning.clear();
        }
        self
    }
}

/// The feature level that a daemon reports in its description; the oldest if it reports none.
pub fn reported_by_node(description: &Description) -> u32 {
    description.level.max(OLDEST)
}
