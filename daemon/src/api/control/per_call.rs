//! Creates the gRPC services of [`Control`] anew for each call, so that every handler is bound to its caller.

use super::Control;
use futures_util::future::{Either, Ready, ok};
use rswarm_control::access::Caller;
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::service::Routes;
use tower::Service;

/// The largest response, in bytes: the tasks of a large cluster.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

impl Control {
    /// The services that both the Unix socket and the control port offer.
    pub fn routes(&self) -> Routes {
        let control =
            |it| pb::control_server::ControlServer::new(it).max_encoding_message_size(RESPONSE_BYTES_MAX);
        Routes::new(self.per_call(control))
            .add_service(self.per_call(pb::accounts_server::AccountsServer::new))
            .add_service(self.per_call(pb::alerts_server::AlertsServer::new))
            .add_service(self.per_call(pb::api_listener_server::ApiListenerServer::new))
            .add_service(self.per_call(pb::audit_server::AuditServer::new))
            .add_service(self.per_call(pb::autolock_server::AutolockServer::new))
            .add_service(self.per_call(pb::backups_server::BackupsServer::new))
            .add_service(self.per_call(pb::canaries_server::CanariesServer::new))
            .add_service(self.per_call(pb::cron_jobs_server::CronJobsServer::new))
            .add_service(self.per_call(pb::event_log_server::EventLogServer::new))
            .add_service(self.per_call(pb::insight_server::InsightServer::new))
            .add_service(self.per_call(pb::login_server::LoginServer::new))
            .add_service(self.per_call(pb::namespaces_server::NamespacesServer::new))
            .add_service(self.per_call(pb::autoscaling_server::AutoscalingServer::new))
            .add_service(self.per_call(pb::kubernetes_server::KubernetesServer::new))
            .add_service(self.per_call(pb::network_shares_server::NetworkSharesServer::new))
            .add_service(self.per_call(pb::syncs_server::SyncsServer::new))
            .add_service(self.per_call(pb::tasks_server::TasksServer::new))
    }

    fn per_call<S>(&self, create: fn(Self) -> S) -> PerCall<S> {
        PerCall { control: Arc::new(self.clone()), create }
    }
}

#[derive(Clone)]
struct PerCall<S> {
    control: Arc<Control>,
    create: fn(Control) -> S,
}

impl<S: NamedService> NamedService for PerCall<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<http::Request<Body>, Response = http::Response<Body>>> Service<http::Request<Body>>
    for PerCall<S>
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<S::Response, S::Error>>>;

    /// Generated servers are always ready.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        match request.extensions().get::<Arc<Caller>>().cloned() {
            Some(caller) => Either::Left((self.create)(self.control.for_caller(caller)).call(request)),
            None => {
                Either::Right(ok(Status::internal("the request has no authenticated caller").into_http()))
            }
        }
    }
}
