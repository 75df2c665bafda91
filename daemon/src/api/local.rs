//! Handles requests about this machine: creating, joining and leaving a cluster, its status, its images and
//! volumes.

mod join;
mod leave;
mod membership;

pub use join::JoinAttempt;
pub(super) use membership::{
    addresses, availability, clean_up_membership, format_join_tokens, wait_for_leader_session,
};

use super::local_access::LocalCall;
use super::status::status;
use super::{backup, images, logins, volumes};
use crate::membership::{Daemon, Membership};
use anyhow::{Context, Result, bail};
use rswarm_base::doctor;
use rswarm_base::host::HostServices;
use rswarm_base::rpc::Reply;
use rswarm_proto::errors;
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status, Streaming};

/// How long `init` waits to become leader, and `join` waits for its first session.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(20);

/// The gRPC service `Local`.
#[derive(Clone)]
pub struct Local {
    pub(super) daemon: Arc<Daemon>,
}

impl Local {
    /// Creates the service for this daemon.
    pub fn new(daemon: Arc<Daemon>) -> Self {
        Self { daemon }
    }

    fn host(&self) -> &HostServices {
        &self.daemon.host_services
    }

    fn local_call<T>(&self, request: &Request<T>) -> Result<LocalCall, Status> {
        LocalCall::new(&self.daemon, request)
    }

    /// Fails if this machine is already in a cluster.
    pub(super) fn require_no_cluster(&self) -> Result<()> {
        match self.daemon.membership() {
            Membership::Inactive => Ok(()),
            Membership::Active(_) => bail!(
                "this node is already part of a cluster: use `rswarm leave` to leave it before creating or joining another"
            ),
            Membership::Locked => bail!("this node is a locked manager of a cluster: run `rswarm unlock`"),
            Membership::Failed(why) => bail!(
                "this node is already part of a cluster, but cannot participate in it ({why}): fix the problem, or \
                 leave the cluster with `rswarm leave --force`"
            ),
        }
    }
}

/// Runs an operation that must not stop halfway. The future of a handler is dropped when its client disconnects.
async fn run_to_completion<T: Send + 'static>(
    operation: impl Future<Output = Result<T>> + Send + 'static,
) -> Reply<T> {
    let result = rswarm_base::background::spawn(operation).await;
    result.context("the operation did not finish").flatten().map(Response::new).map_err(error_status)
}

#[tonic::async_trait]
impl pb::local_server::Local for Local {
    async fn init(&self, request: Request<pb::InitRequest>) -> Reply<pb::InitResponse> {
        let request = request.into_inner();
        let local = self.clone();
        run_to_completion(async move {
            if request.force_new_cluster {
                local.force_new_cluster(request).await
            } else {
                local.init_cluster(request).await
            }
        })
        .await
    }

    async fn rejoin(&self, request: Request<pb::RejoinRequest>) -> Reply<pb::RejoinResponse> {
        let local = self.clone();
        run_to_completion(async move { local.rejoin_cluster(request.into_inner()).await }).await
    }

    async fn backup(&self, request: Request<pb::BackupRequest>) -> Reply<backup::BackupStream> {
        self.local_call(&request)?.audit("cluster.backup", None, "", "");
        backup::stream_backup(&self.daemon, request.into_inner()).await.map(Response::new)
    }

    async fn restore(&self, request: Request<Streaming<pb::RestoreChunk>>) -> Reply<pb::RestoreResponse> {
        let local = self.clone();
        run_to_completion(async move { local.restore_from_file(request.into_inner()).await }).await
    }

    async fn restore_snapshot(
        &self,
        request: Request<pb::RestoreSnapshotRequest>,
    ) -> Reply<rswarm_base::rpc::Stream<pb::RestoreSnapshotEvent>> {
        Ok(Response::new(self.clone().restore_from_repository(request.into_inner())))
    }

    async fn join(&self, request: Request<pb::JoinRequest>) -> Reply<pb::JoinResponse> {
        let local = self.clone();
        run_to_completion(async move { local.join_cluster(request.into_inner()).await }).await
    }

    async fn leave(&self, request: Request<pb::LeaveRequest>) -> Reply<pb::LeaveResponse> {
        let local = self.clone();
        run_to_completion(async move {
            let warnings = local.leave_cluster(request.into_inner()).await?;
            Ok(pb::LeaveResponse { warnings })
        })
        .await
    }

    async fn prepare_shutdown(
        &self,
        _: Request<pb::PrepareShutdownRequest>,
    ) -> Reply<pb::PrepareShutdownResponse> {
        let daemon = self.daemon.clone();
        run_to_completion(async move {
            let stopped = crate::shutdown::stop_tasks(&daemon).await?;
            Ok(pb::PrepareShutdownResponse { stopped: stopped.try_into().unwrap_or(u32::MAX) })
        })
        .await
    }

    async fn status(&self, request: Request<pb::StatusRequest>) -> Reply<pb::StatusResponse> {
        let caller = self.local_call(&request)?.caller;
        let request = request.into_inner();
        if let Some(member) = self.daemon.member().ok().filter(|_| !request.brief) {
            // Refresh the network checks, in case a port has just failed to open. The timeout keeps a busy overlay from
            // delaying the status.
            let _ = tokio::time::timeout(Duration::from_millis(200), member.check_networking()).await;
        }
        // Use a blocking thread, because computing the impact of each node's failure is slow in a large cluster.
        let daemon = self.daemon.clone();
        let work = move || status(&daemon, &caller, request);
        let response = if request.brief {
            rswarm_base::background::spawn_blocking(work).await
        } else {
            rswarm_base::background::DIAGNOSTICS.run(work).await
        };
        response
            .map(Response::new)
            .map_err(|error| Status::internal(format!("cannot determine the status: {error}")))
    }

    async fn doctor(&self, request: Request<pb::MachineChecksRequest>) -> Reply<pb::MachineChecks> {
        let member = self.daemon.member().ok();
        if let Some(member) = &member {
            member.check_networking().await;
        }
        let facts = member.map(|member| member.facts());
        let checks =
            doctor::check_with_daemon(self.host(), facts.as_ref(), &request.get_ref().egress_target).await;
        checks.map(Response::new).map_err(error_status)
    }

    async fn list_images(&self, request: Request<pb::ListImagesRequest>) -> Reply<pb::ListImagesResponse> {
        let images = images::list(self.local_call(&request)?).await.map_err(error_status)?;
        Ok(Response::new(pb::ListImagesResponse { images }))
    }

    async fn pull_image(&self, request: Request<pb::PullImageRequest>) -> Reply<images::ProgressStream> {
        let steps = images::pull(self.local_call(&request)?, &request.into_inner()).map_err(error_status)?;
        Ok(Response::new(steps))
    }

    async fn load_image(
        &self,
        request: Request<Streaming<pb::LoadImageChunk>>,
    ) -> Reply<pb::LoadImageResponse> {
        let references =
            images::load(self.local_call(&request)?, request.into_inner()).await.map_err(error_status)?;
        Ok(Response::new(pb::LoadImageResponse { references }))
    }

    async fn inspect_images(
        &self,
        request: Request<pb::InspectImagesRequest>,
    ) -> Reply<pb::InspectImagesResponse> {
        let images = images::inspect(self.local_call(&request)?, request.into_inner().names)
            .await
            .map_err(error_status)?;
        Ok(Response::new(pb::InspectImagesResponse { images }))
    }

    async fn tag_image(&self, request: Request<pb::TagImageRequest>) -> Reply<pb::TagImageResponse> {
        images::tag(self.local_call(&request)?, request.into_inner()).await.map_err(error_status)?;
        Ok(Response::new(pb::TagImageResponse {}))
    }

    async fn prune_images(&self, request: Request<pb::PruneImagesRequest>) -> Reply<pb::PruneImagesResponse> {
        images::prune(self.local_call(&request)?, request.into_inner())
            .await
            .map(Response::new)
            .map_err(error_status)
    }

    async fn save_images(&self, request: Request<pb::SaveImagesRequest>) -> Reply<images::ImageChunks> {
        images::save(self.local_call(&request)?, request.into_inner().names)
            .map(Response::new)
            .map_err(error_status)
    }

    async fn push_image(&self, request: Request<pb::PushImageRequest>) -> Reply<images::ProgressStream> {
        images::push(self.local_call(&request)?, &request.into_inner())
            .map(Response::new)
            .map_err(error_status)
    }

    async fn create_volume(&self, request: Request<pb::CreateVolumeRequest>) -> Reply<pb::Volume> {
        volumes::create(self.local_call(&request)?, request.into_inner())
            .await
            .map(Response::new)
            .map_err(error_status)
    }

    async fn list_volumes(&self, request: Request<pb::ListVolumesRequest>) -> Reply<pb::ListVolumesResponse> {
        let call = self.local_call(&request)?;
        let pb::ListVolumesRequest { names, sizes } = request.into_inner();
        let mut volumes = volumes::list(call, names).await.map_err(error_status)?;
        if sizes {
            volumes::add_sizes(&mut volumes).await;
        }
        Ok(Response::new(pb::ListVolumesResponse { volumes }))
    }

    async fn remove_volume(
        &self,
        request: Request<pb::RemoveVolumeRequest>,
    ) -> Reply<pb::RemoveVolumeResponse> {
        volumes::remove(self.local_call(&request)?, request.into_inner()).await.map_err(error_status)?;
        Ok(Response::new(pb::RemoveVolumeResponse {}))
    }

    async fn import_volume(
        &self,
        request: Request<Streaming<pb::ImportVolumeChunk>>,
    ) -> Reply<super::volume_import::ProgressStream> {
        let imported = super::volume_import::import(self.local_call(&request)?, request.into_inner()).await;
        imported.map(Response::new).map_err(error_status)
    }

    async fn snapshot_volume(
        &self,
        request: Request<pb::SnapshotVolumeRequest>,
    ) -> Reply<pb::SnapshotVolumeResponse> {
        volumes::snapshot(self.local_call(&request)?, request.into_inner()).await.map_err(error_status)?;
        Ok(Response::new(pb::SnapshotVolumeResponse {}))
    }

    async fn remove_snapshot(
        &self,
        request: Request<pb::SnapshotVolumeRequest>,
    ) -> Reply<pb::SnapshotVolumeResponse> {
        volumes::remove_snapshot(self.local_call(&request)?, request.into_inner())
            .await
            .map_err(error_status)?;
        Ok(Response::new(pb::SnapshotVolumeResponse {}))
    }

    async fn restore_volume(
        &self,
        request: Request<pb::SnapshotVolumeRequest>,
    ) -> Reply<pb::SnapshotVolumeResponse> {
        volumes::restore(self.local_call(&request)?, request.into_inner()).await.map_err(error_status)?;
        Ok(Response::new(pb::SnapshotVolumeResponse {}))
    }

    async fn login(&self, request: Request<pb::LoginRequest>) -> Reply<pb::LoginResponse> {
        logins::login(&self.local_call(&request)?, request.into_inner())
            .await
            .map(Response::new)
            .map_err(error_status)
    }

    async fn logout(&self, request: Request<pb::LogoutRequest>) -> Reply<pb::LogoutResponse> {
        logins::logout(&self.local_call(&request)?, request.into_inner())
            .await
            .map(Response::new)
            .map_err(error_status)
    }

    async fn share_logins(&self, request: Request<pb::ShareLoginsRequest>) -> Reply<pb::ShareLoginsResponse> {
        let registries = logins::share_credentials(&self.local_call(&request)?, &request.into_inner().images)
            .await
            .map_err(error_status)?;
        Ok(Response::new(pb::ShareLoginsResponse { registries }))
    }

    async fn remove_image(&self, request: Request<pb::RemoveImageRequest>) -> Reply<pb::RemoveImageResponse> {
        let pb::RemoveImageRequest { reference, force } = request.get_ref().clone();
        images::remove(self.local_call(&request)?, reference, force)
            .await
            .map(Response::new)
            .map_err(error_status)
    }
}

pub(super) fn error_status(error: anyhow::Error) -> Status {
    match error.downcast::<Status>() {
        Ok(status) => status,
        Err(error) => Status::failed_precondition(errors::message(&error)),
    }
}
