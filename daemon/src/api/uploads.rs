//! The gRPC services `Uploads` and `UploadTransfer`.

use super::control::rejected;
use super::upload_checks::{
    compare, readable_upload_digests, record_submission, replicate_to_quorum, submission, unknown_upload,
    was_submitted_here,
};
use crate::member::Member;
use pb::upload_transfer_server::{self, UploadTransfer};
use pb::uploads_server;
use rswarm_base::rpc::access::{self, Roles as _};
use rswarm_base::rpc::{Reply, Stream, stream_from_channel};
use rswarm_base::uploads::{MESSAGE_MAX, blocking, error_status, receive};
use rswarm_containers::host_path;
use rswarm_containers::upload::{Manifest, PathSample, Store};
use rswarm_control::admission::host_access;
use rswarm_control::model::{DEFAULT_NAMESPACE, namespace_of, qualify};
use rswarm_control::rules::access::Action;
use rswarm_control::state::State;
use rswarm_proto::rpc::Service;
use rswarm_proto::upload::Batcher;
use rswarm_proto::v1 as pb;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

/// How many batches are buffered for sending.
const BATCH_QUEUE_CAPACITY: usize = 4;

/// Implements the `Uploads` and `UploadTransfer` gRPC services. The closure returns this node's current cluster
/// membership on each call.
pub struct Uploads(Box<dyn Fn() -> Result<Arc<Member>, Status> + Send + Sync>);

impl Uploads {
    /// Creates the `Uploads` gRPC server, which clients call.
    pub fn for_clients(member: impl Fn() -> Result<Arc<Member>, Status> + Send + Sync + 'static) -> Service {
        uploads_server::service(Self(Box::new(member))).max_decoding_message_size(MESSAGE_MAX)
    }

    /// Creates the `UploadTransfer` gRPC server, which other nodes call.
    pub fn for_nodes(member: Arc<Member>) -> Service {
        upload_transfer_server::service(Self(Box::new(move || Ok(member.clone()))))
            .max_decoding_message_size(MESSAGE_MAX)
    }

    fn store(&self) -> Result<Arc<Store>, Status> {
        Ok(self.0()?.host_services().uploads.clone())
    }

    /// Checks that the caller may access an upload: the caller is a cluster admin, recently submitted the upload, or
    /// may write to a namespace that retains it.
    async fn check_owner(&self, request: &Request<pb::UploadName>) -> Result<(), Status> {
        let caller = access::caller(request)?;
        let digest = &request.get_ref().digest;
        let is_own = caller.is_cluster_admin()
            || was_submitted_here(&submission(&caller, digest))
            || readable_upload_digests(&self.state().await?, &caller).contains(digest);
        if is_own { Ok(()) } else { Err(unknown_upload()) }
    }

    async fn state(&self) -> Result<Arc<State>, Status> {
        let manager =
            self.0()?.manager().ok_or_else(|| Status::failed_precondition("this node is not a manager"))?;
        manager.cluster().read_linearizable().await
    }
}

#[tonic::async_trait]
impl pb::uploads_server::Uploads for Uploads {
    async fn get_manifest(&self, request: Request<pb::UploadName>) -> Reply<pb::UploadManifest> {
        self.check_owner(&request).await?;
        let store = self.store()?;
        let digest = request.into_inner().digest;
        self.0()?
            .agent()
            .upload_fetcher()
            .ensure_present(&digest)
            .await
            .map_err(|error| Status::not_found(format!("{error:#}")))?;
        let manifest = blocking(move || store.manifest_bytes(&digest)).await.map_err(error_status)?.into();
        Ok(Response::new(pb::UploadManifest { manifest }))
    }

    async fn put_manifest(&self, request: Request<pb::UploadManifest>) -> Reply<pb::PutManifestResponse> {
        let caller = access::caller(&request)?;
        let owned_digests = if caller.is_cluster_admin() {
            None
        } else {
            Some(readable_upload_digests(&self.state().await?, &caller))
        };
        let store = self.store()?;
        let manifest = request.into_inner().manifest;
        let missing = blocking(move || {
            let digest = store.add_manifest(&manifest)?;
            let mut missing = store.missing_blobs(&digest)?;
            if let Some(owned_digests) = owned_digests {
                record_submission(submission(&caller, &digest));
                missing.extend(unowned_blobs(&store, &digest, &owned_digests)?);
                missing.sort();
                missing.dedup();
            }
            Ok(missing)
        });
        let missing = missing.await.map_err(error_status)?;
        Ok(Response::new(pb::PutManifestResponse { missing }))
    }

    async fn put_blobs(&self, request: Request<Streaming<pb::UploadBatch>>) -> Reply<pb::PutBlobsResponse> {
        receive(self.store()?, request.into_inner(), |_| true).await.map_err(error_status)?;
        Ok(Response::new(pb::PutBlobsResponse {}))
    }

    async fn replicate(&self, request: Request<pb::UploadName>) -> Reply<pb::ReplicateResponse> {
        let member = self.0()?;
        let state = self.state().await?;
        self.check_owner(&request).await?;
        replicate_to_quorum(&member, &state, &request.into_inner().digest).await.map_err(error_status)?;
        Ok(Response::new(pb::ReplicateResponse {}))
    }

    async fn compare(&self, request: Request<pb::CompareRequest>) -> Reply<pb::CompareResponse> {
        let member = self.0()?;
        let state = self.state().await?;
        let caller = access::caller(&request)?;
        let mut request = request.into_inner();
        request.volume = qualify(DEFAULT_NAMESPACE, &request.volume);
        caller.require(Action::WriteVolume, namespace_of(&request.volume)).map_err(rejected)?;
        host_access::check_volume_use(&state, &caller, &request.volume).map_err(rejected)?;
        Ok(Response::new(compare(&member, &state, request).await.map_err(error_status)?))
    }
}

#[tonic::async_trait]
impl UploadTransfer for Uploads {
    async fn fetch(&self, request: Request<pb::FetchUploadRequest>) -> Reply<Stream<pb::UploadBatch>> {
        let node = access::calling_node(&request)?;
        let store = self.store()?;
        let request = request.into_inner();
        if !self.0()?.is_manager(node)
            && !rswarm_control::rules::uploads::is_assigned(&*self.state().await?, node, &request.digest)
        {
            return Err(Status::permission_denied("no task of this node mounts these files"));
        }
        let (sink, batches) = mpsc::channel(BATCH_QUEUE_CAPACITY);
        rswarm_base::background::spawn_blocking(move || {
            let mut batcher = Batcher::new(|batch| sink.blocking_send(Ok(batch)).is_ok());
            let status = match send(&store, &request, &mut batcher).and_then(|()| batcher.flush()) {
                Ok(()) => return,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    Status::not_found("the node does not have the files")
                }
                Err(error) => error_status(error.into()),
            };
            let _ = sink.blocking_send(Err(status));
        });
        Ok(Response::new(stream_from_channel(batches)))
    }

    async fn was_submitted(&self, request: Request<pb::UploadSubmission>) -> Reply<pb::WasSubmittedResponse> {
        Ok(Response::new(pb::WasSubmittedResponse { was_submitted: was_submitted_here(request.get_ref()) }))
    }

    async fn pull(&self, request: Request<pb::UploadName>) -> Reply<pb::ReplicateResponse> {
        self.0()?
            .agent()
            .upload_fetcher()
            .ensure_present(&request.into_inner().digest)
            .await
            .map_err(error_status)?;
        Ok(Response::new(pb::ReplicateResponse {}))
    }

    async fn compare(&self, request: Request<pb::CompareRequest>) -> Reply<pb::CompareResponse> {
        let volumes = self.0()?.host_services().volumes.clone();
        let pb::CompareRequest { volume, manifest, path, wants_base, checks_room, activity_ns } =
            request.into_inner();
        // Treat the volume as a host path that may hang, because an administrator may have mounted another file system
        // inside it.
        let compared = host_path::run("the volume store", move || {
            let mut response = pb::CompareResponse::default();
            let wire = |PathSample { paths, count }| {
                (count > 0).then_some(pb::compare_response::Paths { paths, count })
            };
            match volumes.upload_target(&volume)?.filter(|target| target.data.exists()) {
                None => {}
                Some(target) if activity_ns.is_some() => {
                    let period = std::time::Duration::from_nanos(activity_ns.unwrap_or_default());
                    let new_files = wire(target.new_files(period)?);
                    let (digest, sequence) = target.merged_upload().unwrap_or_default();
                    response.activity = Some(pb::compare_response::Activity { new_files, sequence, digest });
                }
                Some(target) if wants_base => {
                    response.base = target.merged_manifest()?.unwrap_or_default().into()
                }
                Some(target) if manifest.is_empty() => {
                    response.written = wire(target.locally_written_files(&path)?)
                }
                Some(target) => {
                    [response.written, response.deleted] =
                        target.preview_merge(&Manifest::decode(&manifest)?)?.map(wire)
                }
            }
            if checks_room && response.written.is_some() {
                volumes.check_snapshot_space(&volume)?;
            }
            anyhow::Ok(response)
        });
        Ok(Response::new(compared.await.map_err(Into::into).flatten().map_err(error_status)?))
    }
}

/// Returns the blobs of upload `digest` that appear in none of the caller's own uploads. The client must send them even
/// if another namespace has already stored them, so that it cannot learn which files other namespaces have.
fn unowned_blobs(store: &Store, digest: &str, owned_digests: &BTreeSet<String>) -> io::Result<Vec<String>> {
    let manifest = store.manifest(digest)?;
    let mut blobs = manifest.blobs();
    for owned in owned_digests.iter().filter_map(|digest| store.manifest(digest).ok()) {
        let owned = owned.blobs();
        blobs.retain(|blob, _| !owned.contains_key(blob));
    }
    Ok(blobs.into_keys().map(str::to_owned).collect())
}

/// Sends the upload's manifest, or the requested blobs if the manifest lists them.
fn send(
    store: &Store,
    request: &pb::FetchUploadRequest,
    batcher: &mut Batcher<impl FnMut(pb::UploadBatch) -> bool>,
) -> io::Result<()> {
    if request.blobs.is_empty() {
        return batcher.add(&request.digest, &store.manifest_bytes(&request.digest)?[..]);
    }
    let manifest = store.manifest(&request.digest)?;
    let mut blobs = manifest.blobs();
    for blob in &request.blobs {
        blobs
            .remove(blob.as_str())
            .ok_or_else(|| io::Error::other("a blob does not belong to the upload"))?;
        batcher.add(blob, store.blob(blob)?)?;
    }
    Ok(())
}
