//! Finds the service of a call by its name.

use super::{ResponseFuture, Service};
use futures_util::FutureExt;
use futures_util::future::{Map, ready};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;

type HttpResult = Result<http::Response<Body>, Infallible>;

/// The services of one server, as a Tower service.
#[derive(Clone)]
pub struct Router {
    services: Arc<BTreeMap<&'static str, Service>>,
}

impl Router {
    /// Routes calls to these services, and answers all others with `UNIMPLEMENTED`.
    pub fn new(services: Vec<Service>) -> Self {
        let by_name = services.into_iter().map(|service| (service.name(), service));
        Self { services: Arc::new(by_name.collect()) }
    }

    fn service_of(&self, path: &str) -> Option<&Service> {
        let (name, _method) = path.strip_prefix('/')?.split_once('/')?;
        self.services.get(name)
    }
}

impl tower::Service<http::Request<Body>> for Router {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Map<ResponseFuture, fn(Self::Response) -> HttpResult>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let response = match self.service_of(request.uri().path()) {
            Some(service) => service.serve(request),
            None => Box::pin(ready(Status::unimplemented("").into_http())),
        };
        response.map(Ok)
    }
}
