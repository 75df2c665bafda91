//! The routes for Prometheus.

use crate::{Api, Call, Failure, Reply};
use bytes::Bytes;
use http::header::ACCEPT;
use rswarm_metrics::discovery;

pub(crate) async fn scrape(api: &Api, call: &Call) -> Result<Reply, Failure> {
    let accept = call.headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let (content_type, mut chunks) = api.metrics.scrape(accept, call.query("part")).await?;
    Ok(match chunks.len() {
        1 => Reply::with_content_type(content_type, chunks.remove(0)),
        _ => Reply::chunked(content_type, chunks.into_iter().map(Bytes::from)),
    })
}

pub(crate) async fn task_targets(api: &Api, call: &Call) -> Result<Reply, Failure> {
    Ok(Reply::list(discovery::tasks(&api.metrics, call.query("client").parse().ok()).await?))
}

pub(crate) async fn node_targets(api: &Api) -> Result<Reply, Failure> {
    Ok(Reply::list(discovery::nodes(&api.metrics, discovery::NODE_PORT).await?))
}
