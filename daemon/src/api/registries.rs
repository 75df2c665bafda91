//! Resolves image names at their registry for the leader and for clients on this machine, with this manager's
//! credentials or the cluster's.

use super::control::rejected;
use rswarm_base::host::HostServices;
use rswarm_base::rpc::{Reply, access};
use rswarm_base::{image_namespace, registry_credentials};
use rswarm_containers::image::{NotFound, Reference, ResolvedImage};
use rswarm_control::access::Action;
use rswarm_control::model::DEFAULT_NAMESPACE;
use rswarm_control::{image_access, namespaces};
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
        let response = match images.resolve_remote(&name, &registries).await {
            Ok(ResolvedImage { digest, platforms, host }) => {
                let (digest, platforms) = (digest.to_string(), platforms.iter().map(Into::into).collect());
                pb::LookUpResponse { digest, platforms, host, ..Default::default() }
            }
            Err(NotFound { is_confirmed_missing: lacks, error_message: message }) => {
                pb::LookUpResponse { lacks, why: message, ..Default::default() }
            }
        };
        Ok(Response::new(response))
    }
}
