//! Gives a build its base images, networks and cluster secrets. Only managers have the cluster's secrets and registry
//! credentials, and may look up the image names of other managers.

use crate::api::control::Control;
use crate::api::images::check_registry_access;
use crate::api::local::error_status;
use crate::api::local_access::LocalCall;
use anyhow::{Context as _, Result, anyhow, ensure};
use futures_util::future::BoxFuture;
use rswarm_base::{audit_queue, builds, registry_credentials};
use rswarm_builder::{Node, StepNetwork};
use rswarm_containers::image::{Image, Platform, PullProgress, Reference, Store};
use rswarm_control::admission::host_access::{self, HostAccess};
use rswarm_control::model::{DEFAULT_NAMESPACE, FileObjectKind, namespace_of, qualify};
use rswarm_control::rules::access::Action;
use rswarm_control::rules::audit;
use rswarm_control::state::State;
use rswarm_proto::v1 as pb;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// How long a manager waits for the leader to confirm that its state is current.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct BuildNode {
    pub call: LocalCall,
    /// The image store that receives the built image.
    pub images: Store,
}

impl Node for BuildNode {
    fn authorize(&self, request: &pb::BuildStart) -> Result<()> {
        if request.ulimits.iter().any(|(name, limit)| host_access::raises_priority(name) && limit.hard > 0) {
            self.require(HostAccess::ProcessPriority)?;
        }
        let memory_bytes_max = self.call.host().config.build_memory_bytes;
        ensure!(
            self.call.caller.is_cluster_admin()
                || memory_bytes_max == 0
                || request.memory_bytes <= memory_bytes_max,
            "--memory above the node's `build-memory` of {} MiB needs a cluster admin",
            memory_bytes_max >> 20
        );
        self.call.audit("image.build", self.images.namespace(), &request.tags.join(", "), "");
        Ok(())
    }

    fn authorize_host_network(&self) -> Result<()> {
        self.require(HostAccess::HostNetwork)
    }

    fn allows_host_addresses(&self) -> bool {
        self.call.check_host_access(self.images.namespace(), HostAccess::HostAddress).is_ok()
    }

    fn fetch_image<'a>(
        &'a self,
        reference: &'a Reference,
        platform: &'a Platform,
        credentials: Option<&'a [u8]>,
        report: &'a (dyn Fn(PullProgress) + Send + Sync),
    ) -> BoxFuture<'a, Result<Image>> {
        Box::pin(async move {
            let images = &self.images;
            let namespace = self.images.namespace();
            let registries = self.call.registries_for(namespace, reference, credentials.unwrap_or_default());
            let mut registries = registries.map_err(|error| anyhow!("{}", error_status(error).message()))?;
            check_registry_access(images, reference, &registries).await?;
            if let Some(state) = self.state().await {
                registries = registry_credentials::with_stored_credentials(
                    &registries,
                    reference.registry(),
                    &state,
                    namespace,
                );
                // Copy the image from another manager only if the registry cannot resolve the tag. As with services,
                // the registry takes precedence.
                if reference.digest().is_none()
                    && let Some(digest) =
                        self.control().find_on_other_managers(&state, namespace, reference).await
                    && images.resolve_remote(reference, &registries).await.is_err()
                {
                    return Ok(images
                        .pull_from_peers(platform, &reference.pinned_to(digest), &registries, report)
                        .await?);
                }
            }
            Ok(images.pull_for_platform(platform, reference, &registries, report).await?)
        })
    }

    fn create_network(&self, egress: bool) -> BoxFuture<'_, Result<StepNetwork>> {
        Box::pin(async move {
            if !egress {
                return builds::create_loopback_network(&self.call.daemon.host_services.config.run_dir).await;
            }
            let member = self.call.daemon.member().map_err(|status| {
                anyhow!(
                    "cannot create the build's network: {}\nhelp: `--network host` and `--network none` need no cluster",
                    status.message()
                )
            })?;
            builds::create_egress_network(member.agent().overlay(), rswarm_agent::embedded_dns_config).await
        })
    }

    fn address(&self) -> Result<IpAddr> {
        let member = self
            .call
            .daemon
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
            let caller = &self.call.caller;
            let name = qualify(self.images.namespace().unwrap_or(DEFAULT_NAMESPACE), name);
            let namespace = namespace_of(&name);
            caller
                .require(Action::WriteFileObject, namespace)
                .map_err(|error| self.deny(&error.to_string()))?;
            // Apply the same access check as for backup credentials, because a build also reads the secret directly
            // instead of through a service.
            host_access::check_backup_credentials(&state, caller, &name)
                .map_err(|error| self.deny(&error.to_string()))?;
            let secret = state.file_object_by_name(FileObjectKind::Secret, &name);
            let payload = secret.and_then(|secret| state.payload(secret.current_version().1.payload));
            let payload = payload
                .with_context(|| format!("the cluster has no secret {name:?}: see `rswarm secret ls`"))?;
            self.call.audit("image.build-secret", Some(namespace), &name, "");
            Ok(payload.bytes.0.to_vec())
        })
    }
}

impl BuildNode {
    fn require(&self, kind: HostAccess) -> Result<()> {
        self.call
            .check_host_access(self.images.namespace(), kind)
            .map_err(|status| self.deny(status.message()))
    }

    /// Writes a denied request to the audit log. This is done here because the client receives it as a build failure,
    /// not as a gRPC status.
    fn deny(&self, message: &str) -> anyhow::Error {
        let namespace = self.images.namespace().unwrap_or_default();
        let mut record = audit::record(&self.call.caller.identity, "image.build", namespace, "");
        record.denied = true;
        record.detail = message.to_owned();
        audit_queue::push(record);
        anyhow!("{message}")
    }

    fn control(&self) -> Control {
        let daemon = self.call.daemon.clone();
        Control::new(Arc::new(move || daemon.member().ok()))
    }

    /// The cluster's state on a manager. Without a quorum it may be stale.
    async fn state(&self) -> Option<Arc<State>> {
        let manager = self.call.daemon.member().ok()?.manager()?;
        let current = tokio::time::timeout(READ_TIMEOUT, manager.cluster().read_linearizable()).await;
        Some(current.ok().and_then(Result::ok).unwrap_or_else(|| manager.cluster().state()))
    }
}
