//! The cluster itself: its root certificate, join tokens and settings.

use super::{AccessSettings, AdmissionPolicy, HttpSettings};
use super::{Acme, Meta, PlacementStrategy, Subnet};
use crate::ids::{ClusterId, NetworkId, NodeId};
use crate::time::Timestamp;
use rswarm_routes::GatewaySettings;
use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

declare! {
    /// The cluster-wide singleton object.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Cluster [level 1] {
        /// The cluster's id, derived from the seed like every other id.
        pub id: ClusterId,
        /// Version and timestamps.
        pub meta: Meta,
        /// The cluster's display name; never used for lookups.
        pub name: String,
        /// The random seed from `init` that makes the ids of two clusters differ.
        pub id_seed: u64,
        /// The root certificate that every node trusts and that join tokens pin.
        pub ca_cert_pem: String,
        /// The private key of the root certificate, stored only on managers. It signs node certificates until the next
        /// root takes over in a rotation.
        pub ca_key_pem: SecretString,
        /// The join tokens.
        pub tokens: JoinTokens,
        /// Settings that administrators may change.
        pub settings: Settings,
        /// The network for services that do not specify one.
        pub default_network: NetworkId,
        /// The cluster epoch. Incremented when the cluster is rebuilt from a backup or from one manager, so that nodes
        /// notice.
        pub epoch: u64,
        /// The feature level that all managers support. See [`crate::level`].
        pub level: u32,
        /// The root certificate rotation in progress, if any. See [`crate::reconcile::root_ca`].
        pub rotation: Option<Box<Rotation>> [level 5],
        /// The key that managers need after a restart; `None` if [autolock](crate::rules::autolock) is off.
        pub unlock_key: Option<SecretString> [level 7],
        /// The public fingerprint of the unlock key; empty if autolock is off.
        pub unlock_key_id: String [level 7],
        /// The fingerprint of the key that protects each manager's disk, by node ID.
        pub manager_locks: super::Labels [level 7],
        /// What waits until the restored cluster is resumed.
        pub holds: Option<super::RestoreHolds> [level 8],
    }
}

declare! {
    /// A rotation: the replacement of the cluster's root certificate by the next one.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Rotation [level 5] [wire store::Rotation] {
        /// When the rotation was requested.
        pub began_at: Timestamp [wire began_at_ms],
        /// The new root certificate.
        pub cert_pem: String,
        /// The new root certificate's private key, stored only on managers.
        pub key_pem: SecretString,
        /// The digest of the next root's certificate, by which nodes identify it.
        pub digest: String,
        /// The next root, cross-signed by the current one, so that nodes that only know the current root trust it.
        pub cross_pem: String,
        /// The join tokens that take effect when the rotation ends.
        pub tokens: JoinTokens,
        /// Root certificates from earlier, superseded rotations. Some nodes may still have certificates issued by them.
        pub former: Vec<String>,
        /// Whether the next root already signs certificates. This is set once the nodes trust it.
        pub signs: bool,
        /// The nodes that have confirmed that they trust the next root.
        pub trusted_by: BTreeSet<NodeId>,
        /// The nodes that have confirmed that their certificate is issued by the next root.
        pub moved: BTreeSet<NodeId>,
    }
}

declare! {
    /// The secret parts of the two join tokens.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct JoinTokens [level 1] [wire store::JoinTokens] {
        /// The secret for joining as a worker.
        pub worker: SecretString,
        /// The secret for joining as a manager.
        pub manager: SecretString,
    }
}

declare! {
    /// Cluster-wide settings.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Settings [level 1] [wire store::Settings] {
        /// Number of stopped tasks retained for each slot.
        pub task_history_limit: u32,
        /// Validity of a node's certificate.
        pub cert_expiry: Duration [wire cert_expiry_ns],
        /// Pools from which networks get their subnets, unless a user chooses one.
        pub address_pools: Vec<Subnet>,
        /// Prefix length of the subnets allocated from the pools.
        pub address_pool_prefix: u8 [max 32],
        /// The placement strategy for services that do not specify one.
        pub placement: PlacementStrategy,
        /// `None` if automatic rebalancing is off. Otherwise, a node that comes back after this time triggers a
        /// rebalance; nodes that came back earlier have already been handled.
        pub rebalance_since: Option<Timestamp> [level 3] [wire rebalance_since_ms],
        /// Whether Traefik labels on services define [routes](crate::rules::http).
        pub http_labels: bool [level 6],
        /// The ACME CA that issues certificates for the hosts of routes; `None` if ACME is off.
        pub acme: Option<Acme> [level 6],
        /// The settings of all gateways.
        pub gateways: GatewaySettings [level 6],
        /// The settings of all routes.
        pub http: HttpSettings [level 7],
        /// How clients on other machines connect and log in.
        pub access: AccessSettings [level 7],
        /// The admission policies of all namespaces.
        pub policy: AdmissionPolicy [level 7],
        /// For test clusters: how long a rollout waits to see that its tasks stay up, instead of 5 s. It also replaces
        /// the wait for a service's monitor period, if that is the default.
        pub stability_period: Option<Duration> [level 8] [wire stability_period_ns],
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            task_history_limit: 5,
            cert_expiry: Duration::from_secs(90 * 24 * 3600),
            address_pools: vec![Subnet::new(Ipv4Addr::new(10, 0, 0, 0), 8).expect("10.0.0.0/8 is a subnet")],
            address_pool_prefix: 24,
            placement: PlacementStrategy::default(),
            rebalance_since: None,
            http_labels: false,
            acme: None,
            gateways: GatewaySettings::default(),
            http: HttpSettings::default(),
            access: AccessSettings::default(),
            policy: AdmissionPolicy::default(),
            stability_period: None,
        }
    }
}

/// A string that is redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretString(pub String);

impl fmt::Debug for SecretString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}
