//! Resolves image names at their registry for the leader and for clients on this machine, with this manager's
//! credentials or the cluster's.

use super::control::rejected;
use rswarm_base::host::HostServices;
use rswarm_base::rpc::{Reply, access};
use rswarm_base::{image_namespace, registry_credentials};
use rswarm_containers::image::{Reference, RegistrySettings, ResolvedImage, Store};
use rswarm_control::model::DEFAULT_NAMESPACE;
use rswarm_control::rules::access::Action;
use rswarm_control::rules::images::{FailureKind, LookupFailure, PinnedImage, RegistryResponse};
use rswarm_control::{admission::image_access, reconcile::namespaces};
use rswarm_manager::Manager;
use rswarm_proto::rpc::Service;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::registries_server::{self, Registries};
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// The gRPC service `Registries`.
pub struct RegistryService {
    host_services: HostServices,
    manager: Arc<dyn Fn() -> Option<Arc<Manager>> + Send + Sync>,
}

/// Creates the gRPC server for a member's control port.
pub fn server(
    host_services: &HostServices,
    manager: Arc<dyn Fn() -> Option<Arc<Manager>> + Send + Sync>,
) -> Service {
    registries_server::service(RegistryService { host_services: host_services.clone(), manager })
}

#[tonic::async_trait]
impl Registries for RegistryService {
    async fn look_up(&self, request: Request<pb::LookUpRequest>) -> Reply<pb::LookUpResponse> {
        let caller = access::caller(&request)?;
        let forwarded_namespace =
            image_namespace::from_request(&request).filter(|_| caller.is_cluster_admin());
        let namespace =
            forwarded_namespace
                .as_deref()
                .or(image_access::select_namespace(&caller, Action::WriteImage).map_err(rejected)?);
        let name: Result<Reference, _> = request.into_inner().name.parse();
        let name = name.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let HostServices { images, registries, .. } = &self.host_services;
        let registries = match (self.manager)() {
            Some(manager) => {
                let state = manager.cluster().state();
                namespaces::check_image(
                    &state,
                    namespace.unwrap_or(DEFAULT_NAMESPACE),
                    &name.familiar_string(),
                )
                .map_err(rejected)?;
                registry_credentials::with_stored_credentials(registries, name.registry(), &state, namespace)
            }
            None if caller.is_cluster_admin() => registry_credentials::for_namespace(registries, namespace),
            None => {
                return Err(Status::permission_denied(
                    "a worker contacts registries only for cluster admins: connect to a manager",
                ));
            }
        };
        Ok(Response::new(encode_response(look_up(images, &name, &registries).await)))
    }
}

/// Queries a registry from this node.
pub(super) async fn look_up(
    images: &Store,
    name: &Reference,
    registries: &RegistrySettings,
) -> RegistryResponse {
    match images.resolve_remote(name, registries).await {
        Ok(ResolvedImage { digest, platforms, host }) => {
            RegistryResponse::Has { image: PinnedImage { digest: digest.to_string(), platforms }, host }
        }
        Err(failure) => RegistryResponse::Failed(failure),
    }
}

pub(super) fn encode_response(response: RegistryResponse) -> pb::LookUpResponse {
    match response {
        RegistryResponse::Has { image, host } => {
            let platforms = image.platforms.iter().map(Into::into).collect();
            pb::LookUpResponse { digest: image.digest, platforms, host, ..Default::default() }
        }
        RegistryResponse::Failed(LookupFailure { kind, message }) => pb::LookUpResponse {
            why: message,
            lacks: kind == FailureKind::Missing,
            is_denied: kind == FailureKind::Denied,
            is_rate_limited: kind == FailureKind::RateLimited,
            ..Default::default()
        },
    }
}

pub(super) fn decode_response(response: pb::LookUpResponse) -> RegistryResponse {
    if !response.digest.is_empty() {
        let platforms = response.platforms.into_iter().map(Into::into).collect();
        return RegistryResponse::Has {
            image: PinnedImage { digest: response.digest, platforms },
            host: response.host,
        };
    }
    let kind = match response {
        pb::LookUpResponse { lacks: true, .. } => FailureKind::Missing,
        pb::LookUpResponse { is_denied: true, .. } => FailureKind::Denied,
        pb::LookUpResponse { is_rate_limited: true, .. } => FailureKind::RateLimited,
        _ => FailureKind::Unreachable,
    };
    RegistryResponse::Failed(LookupFailure { kind, message: response.why })
}
