//! The interface through which a build asks the daemon for authorization, images, networks and secrets.

use std::any::Any;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::Result;
use futures_util::future::BoxFuture;
use rswarm_containers::image::{Image, Platform, PullProgress, Reference};

/// The node that a build runs on.
pub trait Node: Send + Sync {
    /// Fails if the client may not use these options.
    fn authorize(&self, request: &rswarm_proto::v1::BuildStart) -> Result<()>;

    /// Fails if the client may not use the host's network.
    fn authorize_host_network(&self) -> Result<()>;

    /// Whether `ADD` may download from the host's loopback and link-local addresses.
    fn allows_host_addresses(&self) -> bool;

    /// Fetches an image from its registry or from other nodes. `credentials` are the client's, in JSON, if it has any.
    fn fetch_image<'a>(
        &'a self,
        reference: &'a Reference,
        platform: &'a Platform,
        credentials: Option<&'a [u8]>,
        report: &'a (dyn Fn(PullProgress) + Send + Sync),
    ) -> BoxFuture<'a, Result<Image>>;

    /// Creates a network namespace whose loopback device is up. With `egress`, it also has DNS and a route to the
    /// outside, but none to the cluster's networks.
    fn create_network(&self, egress: bool) -> BoxFuture<'_, Result<StepNetwork>>;

    /// The address that `host-gateway` stands for.
    fn address(&self) -> Result<IpAddr>;

    /// The current value of a cluster secret.
    fn read_secret<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<u8>>>;
}

/// A network namespace, which the steps of one build use one after another.
pub struct StepNetwork {
    /// The path of the namespace.
    pub namespace: PathBuf,
    /// The name servers, search domains and options for `/etc/resolv.conf`.
    pub dns: rswarm_control::model::DnsConfig,
    /// The IP addresses of the network namespace's interfaces.
    pub addresses: Vec<IpAddr>,
    /// Removes the namespace when it is dropped, without blocking.
    pub guard: Box<dyn Any + Send + Sync>,
}
