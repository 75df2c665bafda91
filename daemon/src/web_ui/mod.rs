//! The web UI behind the gateways. A request travels as opaque bytes from a gateway through its daemon to a manager,
//! which passes it to a confined process. That process calls the API as an anonymous client, with the browser's cookie
//! as its only credential.

mod child;
mod process;

pub use child::dispatch;

use crate::member::Member;
use futures_util::stream::{BoxStream, StreamExt as _};
use process::UiProcess;
use rswarm_base::gateway::ui_relay::CHUNK_BYTES;
use rswarm_base::rpc::Reply;
use rswarm_proto::rpc::Service;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::web_ui_server;
use std::sync::Arc;
use tokio::io::AsyncWriteExt as _;
use tokio_util::io::ReaderStream;
use tonic::{Request, Response, Status, Streaming};

/// The gRPC service `WebUi`, which relays browser connections from gateways to this manager's web UI process.
pub(crate) struct WebUi {
    member: Arc<Member>,
    process: UiProcess,
}

pub(crate) fn server(member: &Arc<Member>) -> Service {
    web_ui_server::service(WebUi { member: member.clone(), process: UiProcess::on_demand(member) })
}

#[tonic::async_trait]
impl pb::web_ui_server::WebUi for WebUi {
    async fn relay(
        &self,
        request: Request<Streaming<pb::WebUiChunk>>,
    ) -> Reply<BoxStream<'static, Result<pb::WebUiChunk, Status>>> {
        if !serves_ui(&self.member) {
            return Err(Status::failed_precondition("this node does not serve the web UI"));
        }
        let connected = self.process.open_connection().await;
        let (stream, permit) = connected.map_err(|error| Status::unavailable(format!("{error:#}")))?;
        let (reader, mut writer) = stream.into_split();
        let mut chunks = request.into_inner();
        let upload = tokio_util::task::AbortOnDropHandle::new(rswarm_base::background::spawn(async move {
            while let Ok(Some(chunk)) = chunks.message().await
                && writer.write_all(&chunk.data).await.is_ok()
            {}
        }));
        // A read error ends the stream normally, so that the bytes before it arrive. HTTP detects truncation.
        let response = ReaderStream::with_capacity(reader, CHUNK_BYTES).filter_map(move |data| {
            let _held = (&permit, &upload);
            std::future::ready(data.ok().map(|data| Ok(pb::WebUiChunk { data })))
        });
        Ok(Response::new(response.boxed()))
    }
}

fn serves_ui(member: &Member) -> bool {
    member
        .manager()
        .is_some_and(|manager| rswarm_control::rules::http::ui::host(&manager.cluster().state()).is_some())
}
