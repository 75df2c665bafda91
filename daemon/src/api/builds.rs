//! The gRPC service `Builds`. Every node serves it to its local clients, with or without a cluster.

mod node;
mod replicate;

use super::local::error_status;
use super::local_access::LocalCall;
use crate::membership::Daemon;
use node::BuildNode;
use rswarm_base::background::spawn_blocking;
use rswarm_base::rpc::{Reply, Stream, stream_from_channel};
use rswarm_builder::Builder;
use rswarm_containers::image::Store;
use rswarm_proto::rpc::Service;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::build_output::Kind;
use rswarm_proto::v1::builds_server::{self, Builds};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// The gRPC service `Builds`.
pub struct BuildService {
    daemon: Arc<Daemon>,
    stop: CancellationToken,
}

/// Creates the gRPC server. Its builds fail when `stop` is canceled.
pub fn server(daemon: Arc<Daemon>, stop: CancellationToken) -> Service {
    builds_server::service(BuildService { daemon, stop })
}

#[tonic::async_trait]
impl Builds for BuildService {
    async fn build(&self, request: Request<Streaming<pb::BuildInput>>) -> Reply<Stream<pb::BuildOutput>> {
        let call = LocalCall::new(&self.daemon, &request)?;
        let images = call.writable_images()?;
        let stop = self.stop.clone();
        let builder = builder_for(&call, &images).await?;
        let input = Box::pin(request.into_inner().map_while(Result::ok));
        let mut outputs =
            builder.build(Arc::new(BuildNode { call: call.clone(), images: images.clone() }), input);
        let (sender, receiver) = mpsc::channel(16);
        rswarm_base::background::spawn(async move {
            let relay = async {
                while let Some(output) = outputs.recv().await {
                    if let Some(Kind::Result(image)) = &output.kind {
                        rswarm_base::builds::record_tags(&call.host().activity, images.namespace(), image);
                    }
                    if sender.send(Ok(output)).await.is_err() {
                        return;
                    }
                }
            };
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = sender.closed() => return,
                () = relay => return,
            }
            // Dropping the receiver cancels the build. Do that first, because the send below blocks if the client is
            // not reading.
            drop(outputs);
            let _ = sender
                .send(Err(Status::aborted("the daemon is stopping: build again once it is back")))
                .await;
        });
        Ok(Response::new(stream_from_channel(receiver)))
    }

    async fn replicate(&self, request: Request<pb::CopyImageRequest>) -> Reply<pb::CopyImageResponse> {
        let member = self.daemon.member()?;
        let images = LocalCall::new(&self.daemon, &request)?.writable_images()?;
        if images.namespace().is_some() {
            let images = images.clone();
            let name = request.get_ref().reference.clone();
            let has_image = spawn_blocking(move || images.has_image(&name.parse()?)).await;
            if !matches!(has_image, Ok(Ok(true))) {
                return Err(Status::not_found(
                    "the namespace has no such image on this node: build it again",
                ));
            }
        }
        let copied =
            replicate::copy_to_second_manager(&member, images.namespace(), request.into_inner()).await;
        copied.map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
        Ok(Response::new(pb::CopyImageResponse {}))
    }

    async fn list_cache(&self, request: Request<pb::ListBuildCacheRequest>) -> Reply<pb::BuildCacheRecords> {
        with_cache(&LocalCall::new(&self.daemon, &request)?, Builder::list_cache).await
    }

    async fn prune_cache(
        &self,
        request: Request<pb::PruneBuildCacheRequest>,
    ) -> Reply<pb::BuildCacheRecords> {
        let call = LocalCall::new(&self.daemon, &request)?;
        call.audit("build-cache.prune", call.writable_images()?.namespace(), "", "");
        with_cache(&call, move |builder| builder.prune_cache(request.get_ref())).await
    }
}

async fn builder_for(call: &LocalCall, images: &Store) -> Result<Builder, Status> {
    let builder = call.host().builder.clone();
    let images = images.clone();
    let opened = spawn_blocking(move || builder.for_namespace(images.namespace())).await;
    opened.map_err(Into::into).flatten().map_err(error_status)
}

async fn with_cache(
    call: &LocalCall,
    work: impl FnOnce(&Builder) -> pb::BuildCacheRecords + Send + 'static,
) -> Reply<pb::BuildCacheRecords> {
    let builder = builder_for(call, &call.writable_images()?).await?;
    let records = spawn_blocking(move || work(&builder)).await;
    records.map(Response::new).map_err(|_| Status::internal("the build cache panicked"))
}
