//! The level: which features of the log all managers of a cluster understand. It rises when the last of them
//! has been upgraded.
//!
//! All managers apply the same log, so none may receive changes that it does not know. Each daemon reports
//! the highest level that it understands. The leader raises the cluster's level to the lowest of these, and
//! writes no change that needs a higher one. The level never falls: a manager that understands less is
//! refused from then on, with an explanation.
//!
//! | level | adds |
//! |---|---|
//! | 1 | everything in the first release, except the following |
//! | 2 | answers to requests are stored ([`Change::Once`]) |
//! | 3 | health events; rebalancing of services ([`Change::SetRebalance`]); a [`Profile`](crate::model::Profile) for containers, [`Bounds`] for tasks, and limits changed while a task runs ([`Change::Retune`]); the first release reports this level |
//! | 4 | isolated networks; for services, allow lists ([`Allow`](crate::model::Allow)), no virtual IP, client affinity, and PROXY protocol headers |
//! | 5 | [rotation](crate::authority) of the root certificate; limits for huge pages ([`Bounds::huge_pages`]) and for a container's own files ([`Bounds::layer_bytes`]); [aliases](EndpointSpec::aliases) of services; labels and further file systems for [volumes](crate::model::VolumeSpec) |
//! | 6 | mounts that [spread](crate::model::Propagation), of anonymous volumes, and of programs in memory; names of a container's [own node](crate::model::OWN_NODE); the managers know each node's [volumes](crate::volumes); services and networks may belong to a [set](crate::admission::DeclaredSet); there are secrets, configs and credentials ([`Content`](crate::model::Content)); containers may use the [network of their node](crate::host_network); tasks that are stopping may get [less time](crate::Change::ShortenStop); new services may [wait](ServiceSpec::depends_on) for others; containers may have a [socket of their own](crate::model::ApiSocket) for Docker's API; services may have [routes](crate::http) over HTTP; the cluster orders [certificates](crate::certificates); gateways have [settings](crate::model::GatewaySettings); the cluster's time can be [set back](crate::Change::SetClockBack) |
//!
//! Workers need not understand the log, but an older one would silently leave out options of a container that
//! it does not know. So a task with such options is only placed on nodes that report the level for it
//! ([`of_task`]).
//!
//! Formats from before the first release do not count. Since then, every addition to the log, including a
//! field that `apply` uses, raises [`LATEST`] and is written only from that level on ([`Change::level`](crate::Change::level)).
//! The functions here name every field of services, endpoints, tasks, containers and bounds, so that the compiler
//! asks for the level of a new one.

use crate::model::{
    Bounds, ContainerSpec, Description, EndpointMode, EndpointSpec, Mount, Node, OWN_NODE, Propagation,
    ServiceSpec, TaskSpec, VolumeSpec,
};

/// The level that every daemon understands.
pub const OLDEST: u32 = 1;
/// The level that this program understands.
pub const LATEST: u32 = 6;
/// The level from which answers to requests are stored.
pub const REQUESTS: u32 = 2;
/// The level from which results of health checks are events.
pub const HEALTH_EVENTS: u32 = 3;
/// The level from which services can be rebalanced.
pub const REBALANCE: u32 = 3;
/// The level from which containers have a [`Profile`](crate::model::Profile), and limits of running tasks can
/// be changed. Later options in a profile name their own level.
pub const PROFILES: u32 = 3;

/// The level from which networks can be isolated and services can have allow lists, which older nodes do not
/// enforce. From it on, services can also be reached without a shared virtual IP.
pub const POLICY: u32 = 4;
/// The level from which the root certificate can be rotated: managers can store a rotation, and nodes follow
/// it.
pub const ROTATION: u32 = 5;

/// The level from which tasks can have limits for huge pages.
pub const HUGE_PAGES: u32 = 5;
/// The level from which containers can have a limit for their own files.
pub const LAYERS: u32 = 5;
/// The level from which volumes can have labels and further file systems.
pub const VOLUMES: u32 = 5;
/// The level from which services can have aliases, which older nodes' name servers do not know.
pub const ALIASES: u32 = 5;

/// The level from which mounts can spread between a container and its node.
pub const PROPAGATION: u32 = 6;
/// The level from which the managers know each node's volumes.
pub const VOLUME_PLACES: u32 = 6;
/// The level from which services and networks may belong to a set, which has [releases](crate::model::Release).
pub const DECLARATIONS: u32 = 6;
/// The level from which there are secrets, configs and credentials.
pub const CONTENTS: u32 = 6;
/// The level from which tasks that are stopping may get less time.
pub const SHORTER_STOP: u32 = 6;
/// The level from which a new service may wait for others.
pub const DEPENDENCIES: u32 = 6;
/// The level from which containers may have a socket of their own for Docker's API.
pub const API_SOCKETS: u32 = 6;
/// The level from which services may have routes over HTTP, and gateways addresses.
pub const HTTP_ROUTES: u32 = 6;
/// The level from which the cluster orders certificates for hosts of routes.
pub const CERTIFICATES: u32 = 6;
/// The level from which the cluster's time can be set back.
pub const CLOCK: u32 = 6;
/// The level from which a mount of a volume may have no name.
pub const ANONYMOUS_VOLUMES: u32 = 6;
/// The level from which programs in a file system in memory can be executed.
pub const PROGRAMS_IN_MEMORY: u32 = 6;
/// The level from which a line of `/etc/hosts` may name the container's own node.
pub const NODE_IN_HOSTS: u32 = 6;

/// The level from which a daemon supports everything in a task's spec. An older one would silently ignore
/// some of it.
pub fn of_task(spec: &TaskSpec) -> u32 {
    let TaskSpec { containers, resources, restart: _, placement: _, networks: _, force: _, on_node_loss: _ } =
        spec;
    containers.iter().map(of_container).fold(of_bounds(&resources.bounds), u32::max)
}

fn of_container(container: &ContainerSpec) -> u32 {
    #[rustfmt::skip]
    let ContainerSpec {
        mounts, profile, name: _, image: _, image_digest: _, command: _, args: _, env: _, labels: _, hostname: _,
        user: _, workdir: _, stop_signal: _, stop_grace: _, read_only: _, init: _, tty: _, health: _, readiness: _,
    } = container;
    let of_hosts = since(NODE_IN_HOSTS, profile.hosts.iter().any(|(_, at)| *at == OWN_NODE));
    mounts.iter().map(of_mount).fold(of_hosts.max(profile.level()), u32::max)
}

fn of_mount(mount: &Mount) -> u32 {
    match mount {
        Mount::Volume { source, .. } if source.is_empty() => ANONYMOUS_VOLUMES,
        Mount::Volume { spec, .. } => since(VOLUMES, *spec != VolumeSpec::default()),
        Mount::Bind { propagation, .. } => since(PROPAGATION, *propagation != Propagation::default()),
        Mount::Tmpfs { exec, .. } => since(PROGRAMS_IN_MEMORY, *exec),
    }
}

fn of_bounds(bounds: &Bounds) -> u32 {
    let Bounds { huge_pages, layer_bytes, pids: _, swap: _, io_weight: _, io: _ } = bounds;
    since(PROFILES, *bounds != Bounds::default())
        .max(since(HUGE_PAGES, !huge_pages.is_empty()))
        .max(since(LAYERS, layer_bytes.is_some()))
}

/// The level of an option if it is used, or else the oldest.
fn since(level: u32, is_used: bool) -> u32 {
    if is_used { level } else { OLDEST }
}

/// Whether a node supports everything in a task's spec.
pub(crate) fn knows(node: &Node, spec: &TaskSpec) -> bool {
    let its = of(&node.description);
    its >= LATEST || its >= of_task(spec)
}

/// The level from which managers can store the whole spec.
pub fn of_spec(spec: &ServiceSpec) -> u32 {
    let ServiceSpec { task, endpoint, depends_on, name: _, labels: _, mode: _, update: _, rollback: _ } =
        spec;
    since(DEPENDENCIES, !depends_on.is_empty()).max(of_endpoint(endpoint)).max(of_task(task))
}

fn of_endpoint(endpoint: &EndpointSpec) -> u32 {
    let EndpointSpec { mode, ports, allow, client_affinity, aliases, http } = endpoint;
    let is_reached_otherwise = *mode != EndpointMode::Vip
        || *client_affinity
        || !allow.is_empty()
        || ports.iter().any(|port| port.proxy_protocol);
    since(POLICY, is_reached_otherwise)
        .max(since(ALIASES, !aliases.is_empty()))
        .max(since(HTTP_ROUTES, !http.is_empty()))
}

/// The level that a daemon reports in its description; the oldest if it reports none.
pub fn of(description: &Description) -> u32 {
    description.level.max(OLDEST)
}
