//! Handles requests that follow a service: its progress and its logs.

use super::super::logs::{self, LogSelection, LogTarget};
use super::super::watch;
use super::{Control, rejected};
use rswarm_base::rpc::access::calling_node;
use rswarm_base::rpc::{Reply, Stream, stream_from_channel};
use rswarm_control::admission::{Rejection, find_running_task, find_service, no_such_service_or_task};
use rswarm_control::model::local_name;
use rswarm_control::rules::access::Action;
use rswarm_proto::v1 as pb;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status};

impl Control {
    pub(super) async fn handle_watch_service(
        &self,
        request: Request<pb::WatchServiceRequest>,
    ) -> Reply<Stream<pb::ServiceProgress>> {
        let cluster = self.cluster()?;
        let state = cluster.read_linearizable().await?;
        let request = request.into_inner();
        let service = match find_service(&state, &request.service) {
            Ok(service) => Some(service.id),
            Err(Rejection::NotFound(_)) if request.removal => {
                let id = local_name(&request.service).parse().ok();
                id.filter(|id| self.caller.sees_everything() || state.tasks_of(*id).next().is_some())
            }
            Err(error) => return Err(rejected(error)),
        };
        let (sender, receiver) = mpsc::channel(16);
        match service {
            Some(service) => {
                // Use the unfiltered state, because scheduling depends on all namespaces. The progress reports name
                // only the service's own tasks.
                rswarm_base::background::spawn(watch::stream_progress(
                    cluster.unrestricted(),
                    self.caller.clone(),
                    service,
                    request,
                    sender,
                ));
            }
            None => {
                let state = pb::service_progress::State::Removed.into();
                let _ = sender.send(Ok(pb::ServiceProgress { state, ..Default::default() })).await;
            }
        }
        Ok(Response::new(stream_from_channel(receiver)))
    }

    pub(super) async fn handle_search_logs(
        &self,
        request: Request<pb::SearchLogsRequest>,
    ) -> Reply<Stream<pb::LogLine>> {
        let state = self.read_linearizable().await?;
        let request = request.into_inner();
        let authorize = |service: &str| self.authorize_object(Action::ReadLogs, service);
        let view = self.cluster()?.unrestricted().view().clone();
        let removed =
            logs::removed::RemovedLogs::find(&view.state(), self.caller(), &request, &self.dialer()?).await;
        let selection = logs::selection::Selection::resolve(&state, &request, removed, authorize)?;
        logs::search::start(view, selection, request, self.dialer()?).await
    }

    pub(super) async fn handle_logs(&self, request: Request<pb::LogsRequest>) -> Reply<Stream<pb::LogLine>> {
        let state = self.read_linearizable().await?;
        let worker = self.is_called_by_worker().then(|| calling_node(&request)).transpose()?;
        let request = request.into_inner();
        let (target_name, container) = rswarm_control::model::split_container_name(&request.of);
        let target = match find_service(&state, target_name) {
            Ok(service) => {
                self.authorize_object(Action::ReadLogs, &service.spec.name)?;
                if state.tasks_of(service.id).all(|task| task.spec.find_container(container).is_err()) {
                    service.spec.task.find_container(container).map_err(Status::not_found)?;
                }
                LogTarget::Service(service.id)
            }
            Err(Rejection::NotFound(_)) => {
                let task = find_running_task(&state, target_name)
                    .map_err(|_| rejected(no_such_service_or_task(&state, target_name)))?;
                self.authorize_object(Action::ReadLogs, &task.service_name)?;
                logs::check_worker_access(&task, worker)?;
                task.spec.find_container(container).map_err(Status::not_found)?;
                LogTarget::Task(task.id)
            }
            Err(error) => return Err(rejected(error)),
        };
        let dialer = self.dialer()?;
        // The log target is already authorized, so follow the unfiltered state instead of filtering it for the caller
        // on every change.
        let view = self.cluster()?.unrestricted().view().clone();
        let (sender, receiver) = mpsc::channel(256);
        let selection = LogSelection { target, worker };
        rswarm_base::background::spawn(logs::collect(view, selection, request, dialer, sender));
        Ok(Response::new(stream_from_channel(receiver)))
    }
}
