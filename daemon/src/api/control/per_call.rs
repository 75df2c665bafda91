//! Binds [`Control`] anew for each call, so that every handler acts for its caller.

use super::Control;
use rswarm_control::rules::access::Caller;
use rswarm_proto::rpc::{Call, ResponseFuture, Service};
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use tonic::Status;

/// The largest response, in bytes: the tasks of a large cluster.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

impl Control {
    /// The services that both the Unix socket and the control port offer.
    pub fn grpc_services(&self) -> Vec<Service> {
        macro_rules! service {
            ($server:ident) => {
                self.per_call(pb::$server::NAME, |control, call| pb::$server::dispatch(control, call))
            };
        }
        vec![
            service!(control_server).max_encoding_message_size(RESPONSE_BYTES_MAX),
            service!(accounts_server),
            service!(alerts_server),
            service!(api_listener_server),
            service!(audit_server),
            service!(autolock_server),
            service!(autoscaling_server),
            service!(backups_server),
            service!(canaries_server),
            service!(cron_jobs_server),
            service!(event_log_server),
            service!(insight_server),
            service!(kubernetes_server),
            service!(login_server),
            service!(namespaces_server),
            service!(network_shares_server),
            service!(syncs_server),
            service!(tasks_server),
        ]
    }

    fn per_call(&self, name: &'static str, dispatch: fn(Arc<Self>, Call) -> ResponseFuture) -> Service {
        let control = self.clone();
        Service::new(name, move |call| match call.extensions().get::<Arc<Caller>>().cloned() {
            Some(caller) => dispatch(Arc::new(control.for_caller(caller)), call),
            None => call.reject(Status::internal("the request has no authenticated caller")),
        })
    }
}
