//! Asks nodes what an image name stands for, in their own stores and at its registry.

use super::control::Control;
use super::registries;
use futures_util::future::{BoxFuture, FutureExt as _};
use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use rswarm_base::rpc::dial::Purpose;
use rswarm_base::{image_namespace, registry_credentials};
use rswarm_containers::image::{Reference, StoredImage};
use rswarm_control::model::{Node, NodeStatus, Platform, Role};
use rswarm_control::rules::images::{FailureKind, LocalImage, LookupFailure, PinnedImage, RegistryResponse};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::agent_client::AgentClient;
use rswarm_proto::v1::registries_client::RegistriesClient;
use std::sync::Arc;
use std::time::Duration;

/// How long a node may take to find an image in its own store.
const LOCAL_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a node's registry lookup. Longer than its own timeouts and retries together.
const REGISTRY_LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);
/// The other managers also query the registry after this delay, or as soon as the first manager finds no image.
const FAN_OUT_DELAY: Duration = Duration::from_secs(1);
/// How many workers query a registry at once, and how long all of them may take.
const CONCURRENT_WORKERS: usize = 16;
const WORKERS_TIMEOUT: Duration = Duration::from_secs(7);

/// The context in which image names are resolved to digests.
#[derive(Clone, Copy)]
pub(super) struct ImageLookup<'a> {
    /// The manager where the command was run.
    pub origin_node: &'a str,
    /// The namespace whose credentials are used; `None` for the shared images.
    pub namespace: Option<&'a str>,
    /// Whether the namespace's private images are candidates.
    pub includes_private: bool,
}

impl Control {
    /// Queries the registry from the originating manager. If the image is not found, retries from the other managers,
    /// which might have different credentials or network access.
    pub(super) async fn query_registry_via_nodes(
        &self,
        lookup: ImageLookup<'_>,
        managers: &[Arc<Node>],
        reference: &Reference,
    ) -> RegistryResponse {
        let is_first = |manager: &&Arc<Node>| manager.id.to_string() == lookup.origin_node;
        let mut pending: FuturesUnordered<BoxFuture<'_, RegistryResponse>> = FuturesUnordered::new();
        let mut best: Option<LookupFailure> = None;
        if let Some(first) = managers.iter().find(is_first) {
            pending.push(self.query_registry(lookup, first, reference).boxed());
            match tokio::time::timeout(FAN_OUT_DELAY, pending.next()).await {
                Ok(Some(response @ RegistryResponse::Has { .. })) => return response,
                Ok(Some(RegistryResponse::Failed(failure))) => best = Some(failure),
                Ok(None) | Err(_) => {}
            }
        }

        let others = managers.iter().filter(|manager| !is_first(manager));
        pending.extend(others.map(|manager| self.query_registry(lookup, manager, reference).boxed()));
        while let Some(response) = pending.next().await {
            let RegistryResponse::Failed(failure) = response else { return response };
            best = best.into_iter().chain([failure]).reduce(LookupFailure::or_better);
        }
        RegistryResponse::Failed(
            best.unwrap_or_else(|| LookupFailure::not_asked("no manager could query the registry")),
        )
    }

    /// Whether a worker has the image or a login with which it can be pulled, or that cannot be ruled out.
    pub(super) async fn may_be_on_a_worker(&self, lookup: ImageLookup<'_>, reference: &Reference) -> bool {
        let Ok(state) = self.unrestricted_state() else { return true };
        let workers =
            state.nodes().filter(|node| node.role == Role::Worker && node.status == NodeStatus::Ready);
        let answers: Vec<_> =
            workers.map(|worker| self.may_be_on(lookup, worker, reference).boxed()).collect();
        let mut answers = stream::iter(answers).buffer_unordered(CONCURRENT_WORKERS).boxed();
        let any = async {
            while let Some(may_have_it) = answers.next().await {
                if may_have_it {
                    return true;
                }
            }
            false
        };
        tokio::time::timeout(WORKERS_TIMEOUT, any).await.unwrap_or(true)
    }

    async fn may_be_on(&self, lookup: ImageLookup<'_>, worker: &Node, reference: &Reference) -> bool {
        if self.find_local_image(lookup, worker, &reference.to_string()).await.is_some() {
            return true;
        }
        // A namespace never uses a node's logins.
        if lookup.namespace.is_some() {
            return false;
        }
        match self.query_registry(lookup, worker, reference).await {
            RegistryResponse::Has { .. } => true,
            RegistryResponse::Failed(failure) => {
                matches!(failure.kind, FailureKind::NotAsked | FailureKind::RateLimited)
            }
        }
    }

    async fn query_registry(
        &self,
        lookup: ImageLookup<'_>,
        node: &Node,
        reference: &Reference,
    ) -> RegistryResponse {
        let not_asked = |why: &str| {
            RegistryResponse::Failed(LookupFailure::not_asked(format!("node {} {why}", node.hostname)))
        };
        let id = node.id.to_string();
        if id == (self.local_node_id)() {
            let Some(host) = (self.host_services)() else { return not_asked("is leaving the cluster") };
            let settings = match self.unrestricted_state() {
                Ok(state) => registry_credentials::with_stored_credentials(
                    &host.registries,
                    reference.registry(),
                    &state,
                    lookup.namespace,
                ),
                Err(_) => registry_credentials::for_namespace(&host.registries, lookup.namespace),
            };
            return registries::look_up(&host.images, reference, &settings).await;
        }

        let channel =
            self.dialer().ok().and_then(|dialer| dialer.channel(&id, &node.addr, Purpose::Calls).ok());
        let Some(channel) = channel else { return not_asked("is unreachable") };
        let request =
            image_namespace::request(pb::LookUpRequest { name: reference.to_string() }, lookup.namespace);
        match tokio::time::timeout(REGISTRY_LOOKUP_TIMEOUT, RegistriesClient::new(channel).look_up(request))
            .await
        {
            Ok(Ok(response)) => registries::decode_response(response.into_inner()),
            // An older manager does not implement this call.
            Ok(Err(status)) => not_asked(&format!("cannot query the registry: {}", status.message())),
            Err(_) => not_asked("does not respond"),
        }
    }

    /// Looks up a name in a node's image store. Only a manager's answer may decide what a name stands for.
    pub(super) async fn find_local_image(
        &self,
        lookup: ImageLookup<'_>,
        manager: &Node,
        name: &str,
    ) -> Option<LocalImage> {
        let node = manager.id.to_string();
        let namespace = lookup.namespace.filter(|_| lookup.includes_private);
        let local = if node == (self.local_node_id)() {
            let images = (self.host_services)()?.images.in_namespace(namespace);
            let name = name.to_owned();
            rswarm_base::background::spawn_blocking(move || images.find_stored_image(&name)).await.ok()??
        } else {
            let channel = self.dialer().ok()?.channel(&node, &manager.addr, Purpose::Calls).ok()?;
            let request = image_namespace::request(pb::FindImageRequest { name: name.to_owned() }, namespace);
            let response =
                tokio::time::timeout(LOCAL_LOOKUP_TIMEOUT, AgentClient::new(channel).find_image(request))
                    .await;
            let pb::FindImageResponse { digest, os, architecture, by_service, is_original } =
                response.ok()?.ok()?.into_inner();
            StoredImage { digest: digest.parse().ok()?, os, architecture, by_service, is_original }
        };
        let StoredImage { digest, os, architecture: arch, by_service, is_original } = local;
        // Ignore an image that was only pulled for a service in `default`, because it is not shared with other
        // namespaces.
        if by_service && namespace != lookup.namespace {
            return None;
        }
        let has_platform = !os.is_empty() && !arch.is_empty();
        let platforms = has_platform.then_some(Platform { os, arch }).into_iter().collect();
        Some(LocalImage {
            manager: manager.hostname.clone(),
            image: PinnedImage { digest: digest.to_string(), platforms },
            is_request_origin: node == lookup.origin_node,
            is_user_supplied: !by_service,
            is_original,
        })
    }
}
