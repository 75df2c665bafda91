//! The host's networking: its routes, kernel features and firewall, and the rules that give containers egress. Nothing
//! here needs a running overlay. Functions without a namespace argument use the calling thread's namespace.

mod exceptions;
mod features;
mod firewall;
mod forwarding;
mod interfaces;
mod probe;
mod rules;
mod watch;

pub use features::{MissingFeature, missing_features};
pub use firewall::{BlockedTraffic, Firewall, FirewallKind};
pub use interfaces::{Subnet, subnets};
pub use probe::{Egress, probe_egress};
pub use rules::HostRules;
pub(crate) use watch::{HostState, HostWatch};

use crate::device::{Error, Result, netns::Netns};

/// Runs blocking work inside `netns`, without blocking the runtime.
async fn run_blocking_in_netns<T: Send + 'static>(
    netns: &Netns,
    work: impl FnOnce(&Netns) -> Result<T> + Send + 'static,
) -> Result<T> {
    let inside = netns.clone();
    let result = tokio::task::spawn_blocking(move || inside.run(|| work(&inside))?).await;
    result.map_err(|error| Error::new("finish a background job", netns, std::io::Error::other(error)))?
}
