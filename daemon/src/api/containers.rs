//! Handles requests about this machine's containers, without contacting the managers.

use super::local_access::LocalCall;
use crate::member::Member;
use crate::membership::Daemon;
use rswarm_agent::containers;
use rswarm_base::rpc::{Reply, Stream, stream_from_channel};
use rswarm_base::{gateway, image_namespace};
use rswarm_containers::executor::Error;
use rswarm_control::admission::image_access::commit_namespace;
use rswarm_control::model::namespace_of;
use rswarm_control::rules::access::Action;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::agent_server::Agent as _;
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind;
use rswarm_proto::v1::task_action_request::What;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

/// The gRPC service `Containers`.
pub struct ContainersService {
    daemon: Arc<Daemon>,
}

impl ContainersService {
    /// Creates the service for this daemon's containers.
    pub fn new(daemon: Arc<Daemon>) -> Self {
        Self { daemon }
    }
}

/// How many events are buffered for a slow client.
const EVENT_BUFFER: usize = 64;

#[tonic::async_trait]
impl pb::containers_server::Containers for ContainersService {
    async fn list_containers(
        &self,
        request: Request<pb::ListContainersRequest>,
    ) -> Reply<pb::ListContainersResponse> {
        let call = LocalCall::new(&self.daemon, &request)?;
        let member = self.daemon.member().ok();
        let agent = member.as_deref().map(Member::agent);
        let mut response = containers::list(&self.daemon.host_services.executor, agent);
        call.retain_visible(&mut response);
        if let Some(manager) = member.as_deref().and_then(Member::manager) {
            let state = manager.cluster().state();
            for container in &mut response.containers {
                let service = container.assigned.as_ref().and_then(|task| task.service.parse().ok());
                let declared = service.and_then(|service| state.service(service)?.declaration.as_ref());
                container.owner = declared.map(|set| set.owner.clone()).unwrap_or_default();
            }
        }
        let &pb::ListContainersRequest { usage, without_pressure, sizes, health_logs } = request.get_ref();
        if let Some(agent) = agent.filter(|_| health_logs) {
            containers::add_health_logs(agent, &mut response.containers);
        }
        for container in response.containers.iter_mut().filter(|_| sizes) {
            let executor = self.daemon.host_services.executor.clone();
            let id = container.task.clone();
            container.layer_bytes =
                super::volumes::walk_tree(move || executor.writable_layer_bytes(&id)).await;
        }
        if usage {
            let host = &self.daemon.host_services;
            let measured = containers::add_usage(&host.executor, &mut response.containers, !without_pressure);
            let ((), mut http) = tokio::join!(measured, gateway::read_counts(&host.config.run_dir));
            http.counts.retain(|count| call.caller.sees(&count.service));
            response.http = Some(http);
            response.namespace_usage = agent.map(|it| it.namespace_usage()).unwrap_or_default();
            response.namespace_usage.retain(|name, _| call.caller.sees_namespace(name));
        }
        response.containers.iter_mut().for_each(|container| call.mask_container(container));
        Ok(Response::new(response))
    }

    async fn watch_containers(
        &self,
        request: Request<pb::WatchContainersRequest>,
    ) -> Reply<Stream<pb::EventBatch>> {
        let member = self.daemon.member()?;
        let call = LocalCall::new(&self.daemon, &request)?;
        let remaining = match request.into_inner().until_ms {
            0 => Duration::MAX,
            until => Duration::from_millis(until.saturating_sub(rswarm_base::clock::now().0)),
        };
        let executor = self.daemon.host_services.executor.clone();
        let (sender, receiver) = mpsc::channel(EVENT_BUFFER);
        let mut events = executor.events();
        rswarm_base::background::spawn(async move {
            let deadline = tokio::time::sleep(remaining);
            tokio::pin!(deadline);
            loop {
                let event = tokio::select! {
                    () = sender.closed() => return,
                    () = &mut deadline => return,
                    () = member.stop_token().cancelled() => return,
                    event = events.next() => event,
                };
                let Some(event) = event else { return };
                let event = containers::to_cluster_event(&executor, member.agent(), event);
                let Some(event) = event.filter(|event| call.caller.sees(&event.name)) else {
                    continue;
                };
                let batch = pb::EventBatch { events: vec![event], forgotten: 0 };
                if sender.send(Ok(batch)).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(stream_from_channel(receiver)))
    }

    async fn watch_activity(
        &self,
        request: Request<pb::WatchActivityRequest>,
    ) -> Reply<Stream<pb::EventBatch>> {
        let daemon = self.daemon.clone();
        let call = LocalCall::new(&self.daemon, &request)?;
        let (mut events, mut live_events) =
            daemon.host_services.activity.subscribe(request.get_ref().since_ms);
        let (sender, receiver) = mpsc::channel(EVENT_BUFFER);
        rswarm_base::background::spawn(async move {
            let mut is_first = true;
            loop {
                events.retain_mut(|event| call.filter_event(event));
                if let Ok(member) = daemon.member() {
                    events.iter_mut().for_each(|event| containers::add_task_details(member.agent(), event));
                }
                let is_due = std::mem::take(&mut is_first) || !events.is_empty();
                if is_due && sender.send(Ok(pb::EventBatch { events, forgotten: 0 })).await.is_err() {
                    return;
                }
                let event = tokio::select! {
                    () = sender.closed() => return,
                    event = live_events.recv() => event,
                };
                let Ok(event) = event else {
                    let _ = sender
                        .send(Err(Status::resource_exhausted("the client reads events too slowly")))
                        .await;
                    return;
                };
                events = vec![*event];
            }
        });
        Ok(Response::new(stream_from_channel(receiver)))
    }

    async fn stop_container(
        &self,
        request: Request<pb::StopContainerRequest>,
    ) -> Reply<pb::StopContainerResponse> {
        let call = LocalCall::new(&self.daemon, &request)?;
        let pb::StopContainerRequest { mut task, grace_ns } = request.into_inner();
        let name = call.authorize_container(&mut task, Action::SignalTask)?;
        call.audit("task.stop", Some(namespace_of(&name)), &name, "");
        let executor = &self.daemon.host_services.executor;
        executor.stop(&task, Duration::from_nanos(grace_ns)).await.map_err(|error| match error {
            Error::Unknown(_) => Status::not_found(error.to_string()),
            _ => Status::failed_precondition(error.to_string()),
        })?;
        self.daemon.host_services.activity.record_container_event(executor, &task, "stop", &[]);
        Ok(Response::new(pb::StopContainerResponse {}))
    }

    async fn task_logs(&self, mut request: Request<pb::TaskLogsRequest>) -> Reply<Stream<pb::TaskLogLine>> {
        let api = self.daemon.member()?.agent().node_api();
        let call = LocalCall::new(&self.daemon, &request)?;
        call.authorize_container(&mut request.get_mut().task_id, Action::ReadLogs)?;
        api.task_logs(request).await
    }

    async fn enter(&self, request: Request<Streaming<pb::EnterInput>>) -> Reply<Stream<pb::EnterOutput>> {
        let call = LocalCall::new(&self.daemon, &request)?;
        let member = self.daemon.member()?;
        let mut input = request.into_inner();
        let Some(pb::EnterInput { what: Some(Input::Open(mut open)) }) = input.message().await? else {
            return Err(Status::invalid_argument("the first message must open the stream"));
        };
        let (action, detail) = match &open.stream_kind {
            Some(StreamKind::Exec(exec)) => (Action::Exec, exec.args.first().cloned().unwrap_or_default()),
            Some(StreamKind::Copy(copy)) => (Action::CopyFiles, copy.path.clone()),
            Some(StreamKind::Forward(forward)) => (Action::PortForward, forward.port.to_string()),
            Some(StreamKind::Attach(_)) | None => (Action::Exec, "attach".to_owned()),
        };
        let name = call.authorize_container(&mut open.task, action)?;
        call.check_entry(&member, &open.task)?;
        if open.stream_kind.is_none() {
            return Err(Status::invalid_argument("the stream has no kind"));
        }
        call.audit(action.word(), Some(namespace_of(&name)), &name, &detail);
        member.agent().node_api().open_stream(open, input)
    }

    async fn ask(&self, request: Request<pb::TaskActionRequest>) -> Reply<pb::TaskActionResponse> {
        let call = LocalCall::new(&self.daemon, &request)?;
        let member = self.daemon.member()?;
        let mut query = request.into_inner();
        let action = match query.what() {
            What::Top | What::Stats => Action::ReadMetrics,
            What::Unspecified | What::Pause | What::Unpause | What::Kill | What::Stop => Action::SignalTask,
            What::Commit => Action::WriteImage,
        };
        let name = call.authorize_container(&mut query.task, action)?;
        if action == Action::WriteImage {
            call.check_entry(&member, &query.task)?;
        }
        if action != Action::ReadMetrics {
            let verb = query.what().as_str_name().to_lowercase();
            call.audit(&format!("task.{verb}"), Some(namespace_of(&name)), &name, "");
        }
        let api = member.agent().node_api();
        let request = image_namespace::request(query, commit_namespace(&call.caller, &name));
        api.ask(request).await
    }
}
