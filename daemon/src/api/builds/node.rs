//! Gives a build its base images, networks and cluster secrets. Only managers have the cluster's secrets and registry
//! credentials, and may look up the image names of other managers.

use crate::api::control::Control;
use crate::api::images::registry_settings;
use crate::membership::Daemon;
use crate::{builds, registry_credentials};
use anyhow::{Context as _, Result, anyhow};
use futures_util::future::BoxFuture;
use rswarm_builder::{Node, StepNetwork};
use rswarm_containers::image::{Image, Platform, PullProgress, Reference};
use rswarm_control::model::ContentKind;
use rswarm_control::state::State;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// How long a manager waits for the leader to confirm that its state is current.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct BuildNode(pub Arc<Daemon>);

impl Node for BuildNode {
    fn fetch_image<'a>(
        &'a self,
        reference: &'a Reference,
        platform: &'a Platform,
        credentials: Option<&'a [u8]>,
        report: &'a (dyn Fn(PullProgress) + Send + Sync),
    ) -> BoxFuture<'a, Result<Image>> {
        Box::pin(async move {
            let host = &self.0.host_services;
            let mut registries = registry_settings(host, reference, credentials.unwrap_or_default())?;
            if let Some(state) = self.state().await {
                registries = registry_credentials::with_state(&registries, reference.registry(), &state);
                // As for services, the registry's tag takes precedence.
                if reference.digest().is_none()
                    && let Some(digest) = self.control().find_on_other_managers(&state, reference).await
                    && host.images.resolve_remote(reference, &registries).await.is_err()
                {
                    return Ok(host
                        .images
                        .copy(platform, &reference.pinned_to(digest), &registries, report)
                        .await?);
                }
            }
            Ok(host.images.pull_for(platform, reference, &registries, report).await?)
        })
    }

    fn create_network(&self, egress: bool) -> BoxFuture<'_, Result<StepNetwork>> {
        Box::pin(async move {
            if !egress {
                return builds::create_loopback_network(&self.0.host_services.config.run_dir).await;
            }
            let member = self.0.member().map_err(|status| {
                anyhow!(
                    "cannot create the build's network: {}\nhelp: `--network host` and `--network none` need no cluster",
                    status.message()
                )
            })?;
            builds::create_egress_network(member.agent().overlay(), crate::agent::embedded_dns_config).await
        })
    }

    fn address(&self) -> Result<IpAddr> {
        let member = self
            .0
            .member()
            .map_err(|status| anyhow!("cannot resolve `host-gateway`: {}", status.message()))?;
        Ok(member.identity().advertise_addr.parse::<SocketAddr>()?.ip())
    }

    fn read_secret<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<u8>>> {
        Box::pin(async move {
            let state = self.state().await.with_context(|| {
                format!(
                    "only managers can read the cluster secret {name:?}: build on a manager, or pass a file"
                )
            })?;
            let secret = state.content_by_name(ContentKind::Secret, name);
            let payload = secret.and_then(|secret| state.payload(secret.current_version().1.payload));
            let payload = payload
                .with_context(|| format!("the cluster has no secret {name:?}: see `rswarm secret ls`"))?;
            Ok(payload.bytes.0.to_vec())
        })
    }
}

impl BuildNode {
    fn control(&self) -> Control {
        let daemon = self.0.clone();
        Control::new(Arc::new(move || daemon.member().ok()))
    }

    /// The cluster's state on a manager. Without a quorum it may be stale.
    async fn state(&self) -> Option<Arc<State>> {
        let manager = self.0.member().ok()?.manager()?;
        let current = tokio::time::timeout(READ_TIMEOUT, self.control().read_linearizable()).await;
        Some(current.ok().and_then(Result::ok).unwrap_or_else(|| manager.cluster().state()))
    }
}
