use super::*;
use futures_util::{FutureExt as _, stream};
use http_body_util::StreamBody;
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::convert::Infallible;
use tokio::sync::Notify;

/// A follower that becomes the leader once the old one has sent the headers of its response.
#[derive(Default)]
struct Successor {
    headers_sent: Arc<Notify>,
}

impl FindLeader for Successor {
    fn leader(&self) -> BoxFuture<'_, Result<Leader, Status>> {
        async { Ok(Leader::Me) }.boxed()
    }

    fn can_serve_reads(&self) -> bool {
        true
    }

    fn managers(&self) -> Vec<Channel> {
        Vec::new()
    }

    fn deduplicates_requests(&self) -> bool {
        true
    }

    fn check_feature_level(&self, _: Requirement) -> BoxFuture<'_, Result<(), Status>> {
        async { Ok(()) }.boxed()
    }

    fn term(&self) -> u64 {
        1
    }

    fn leader_search_timeout(&self) -> Duration {
        Duration::from_secs(60)
    }

    fn wait_for_leader_change<'a>(&'a self, _: &'a str) -> BoxFuture<'a, ()> {
        // The clock is paused, so the sleep ends only when the headers have arrived and all else waits.
        self.headers_sent.notified().then(|()| tokio::time::sleep(Duration::from_secs(1))).boxed()
    }
}

/// A connection to a leader that stalls after the headers of each response.
fn stalling_leader(headers_sent: Arc<Notify>) -> Channel {
    let respond = hyper::service::service_fn(move |_| {
        headers_sent.notify_one();
        let body = StreamBody::new(stream::pending::<Result<Frame<Bytes>, Infallible>>());
        std::future::ready(Ok::<_, Infallible>(http::Response::new(body)))
    });
    let connect = tower::service_fn(move |_| {
        let (client, server) = tokio::io::duplex(4096);
        let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(builder.serve_connection(TokioIo::new(server), respond.clone()));
        std::future::ready(Ok::<_, Infallible>(TokioIo::new(client)))
    });
    Channel::from_static("http://leader").connect_with_connector_lazy(connect)
}

#[tokio::test(start_paused = true)]
async fn a_call_is_retried_if_the_leader_stalls_within_a_single_response() {
    for (path, is_retried) in [("/rswarm.v1.Insight/Rehearse", true), ("/rswarm.v1.Control/Logs", false)] {
        let finder = Successor::default();
        let request = http::Request::post(path).body(Body::empty()).expect("a valid path");
        let call = RetryableRequest::buffer(request, Idempotency::ReadOnly).await.expect("an empty body");
        let channel = stalling_leader(finder.headers_sent.clone());

        let result = forward_to_leader(&finder, &call, "n1".into(), channel).await;
        assert_eq!(matches!(result, ForwardResult::BecameLeader), is_retried, "{path}");
    }
}
