//! The network namespaces of build steps.

use anyhow::{Context as _, Result};
use rswarm_builder::StepNetwork;
use rswarm_control::model::DnsConfig;
use rswarm_netoverlay::Overlay;
use rswarm_netoverlay::device::netns::Netns;
use rswarm_netoverlay::network::Sandbox;
use std::path::{Path, PathBuf};

/// The file name prefix, in the run directory, of the bind mounts that pin loopback-only network namespaces.
const PIN_PREFIX: &str = "build-netns-";

/// Creates a network namespace attached to the overlay's node-local network. `dns_config` derives the DNS settings from
/// the node's `/etc/resolv.conf`.
pub async fn create_egress_network(
    overlay: &Overlay,
    dns_config: fn(&str) -> DnsConfig,
) -> Result<StepNetwork> {
    let sandbox = overlay.attach_local(&random_id()).await.context("cannot create the build's network")?;
    let resolv_conf = tokio::fs::read_to_string("/etc/resolv.conf").await.unwrap_or_default();
    Ok(StepNetwork {
        namespace: sandbox.netns.clone(),
        dns: dns_config(&resolv_conf),
        addresses: vec![sandbox.address.into()],
        guard: Box::new(sandbox),
    })
}

/// Creates a network namespace with only a loopback device. This also works outside a cluster.
pub async fn create_loopback_network(run_dir: &Path) -> Result<StepNetwork> {
    let name = format!("{PIN_PREFIX}{}", random_id());
    let namespace = run_dir.join(&name);
    let guard = Box::new(PinGuard { path: namespace.clone(), runtime: tokio::runtime::Handle::current() });
    Sandbox::open_or_create(&name, &namespace).await.context("cannot create the build's network")?;
    Ok(StepNetwork { namespace, dns: Default::default(), addresses: Vec::new(), guard })
}

/// Removes all loopback-only build network namespaces. The overlay cleans up the namespaces that have egress.
pub(super) async fn remove_leftovers(run_dir: &Path) {
    let Ok(mut entries) = tokio::fs::read_dir(run_dir).await else { return };
    while let Ok(Some(entry)) = entries.next_entry().await {
        if entry.file_name().to_string_lossy().starts_with(PIN_PREFIX) {
            remove_pin(&entry.path());
        }
    }
}

struct PinGuard {
    path: PathBuf,
    runtime: tokio::runtime::Handle,
}

impl Drop for PinGuard {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.path);
        self.runtime.spawn_blocking(move || remove_pin(&path));
    }
}

fn remove_pin(path: &Path) {
    if let Err(error) = Netns::remove(path) {
        tracing::warn!(%error, "cannot remove a build's network");
    }
}

fn random_id() -> String {
    format!("{:032x}", u128::from_be_bytes(rswarm_proto::secret::random_bytes()))
}
