//! The configuration that a gateway receives from its node's daemon. Each table completely replaces the previous one.

use rswarm_routes::{GatewaySettings, Route};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

/// The services that serve HTTP, and the certificates for their hosts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Table {
    /// The services. If routes are equal, the first service's takes precedence.
    pub services: Vec<Service>,
    /// The certificates.
    pub certificates: Vec<Certificate>,
    /// The user-supplied certificates, which take precedence while they are valid.
    pub own_certificates: Vec<Certificate>,
    /// The responses to ACME HTTP-01 challenges.
    #[serde(rename = "answers")]
    pub challenge_responses: Vec<HttpChallenge>,
    /// The certificates for ACME TLS-ALPN-01 challenges.
    pub checks: Vec<Certificate>,
    /// The certificate for clients without SNI, such as the health checks of load balancers.
    pub default_certificate: Option<Certificate>,
    /// The settings of all gateways.
    #[serde(default)]
    pub settings: GatewaySettings,
    /// The webhooks, which take precedence over routes.
    #[serde(default)]
    pub webhooks: Vec<Webhook>,
    /// The hostname of the web UI, whose requests never reach a route; empty for none.
    #[serde(default)]
    pub ui_host: String,
}

/// A webhook endpoint for a Git sync. Its requests go to the daemon instead of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    /// The host.
    pub host: String,
    /// The exact path.
    pub path: String,
    /// The name of the Git sync that the webhook triggers.
    pub sync: String,
}

/// The response to an ACME HTTP-01 challenge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpChallenge {
    /// The host.
    pub host: String,
    /// The challenge token, which is the last segment of the path.
    pub token: String,
    /// The key authorization.
    pub text: String,
}

/// A service with routes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Service {
    /// The service's name.
    pub name: String,
    /// The service's routes.
    pub routes: Vec<Route>,
    /// The tasks that are currently eligible for requests.
    pub tasks: Vec<Task>,
    /// The spec version of each task, in the order of `tasks`.
    #[serde(default)]
    pub versions: Vec<u64>,
    /// Per-task port overrides, as `(task, route's port, task's port)`. A task port of 0 means that the task does not
    /// serve the route.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub port_overrides: Vec<(Task, u16, u16)>,
    /// The gateway's own address on the network of the tasks, if it has one.
    #[serde(default)]
    pub own_address: Option<Ipv4Addr>,
    /// The service's ID.
    #[serde(default)]
    pub id: u64,
    /// The canary's share of the requests, if there is a canary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub split: Option<Split>,
    /// The settings of an autoscaled service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<Autoscale>,
}

/// How requests are divided between a canary and all other tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Split {
    /// The spec version of the canary tasks.
    pub version: u64,
    /// The percentage of requests that go to the canary tasks, from 0 to 100.
    pub percent: u8,
}

/// The settings of an autoscaled service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Autoscale {
    /// How long a request waits for the service to scale up from zero; `None` if requests do not wake the service.
    pub wake_timeout: Option<Duration>,
}

/// The network location of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Task {
    /// The VNI of the network on which the task is reached.
    pub network: u32,
    /// The task's address on that network.
    pub address: Ipv4Addr,
}

/// A certificate with its key.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The name of the secret that holds the certificate, for log messages.
    pub name: String,
    /// The certificate, its intermediates and its key, all in PEM.
    pub pem: String,
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Certificate({})", self.name)
    }
}
