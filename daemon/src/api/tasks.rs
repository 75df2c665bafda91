//! Requests about running tasks: the leader finds the task, and relays between the client and the task's
//! node.

use super::control::{Control, rejected, request_id};
use futures_util::{StreamExt, stream};
use rswarm_base::rpc::dial::Purpose;
use rswarm_base::rpc::{Reply, Stream};
use rswarm_control::admission::{self, find_running_task, find_started_task};
use rswarm_control::model::{Observed, Task, split_container_name};
use rswarm_control::rules::access::Action;
use rswarm_control::{admission::host_access, admission::image_access};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::agent_client::AgentClient;
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind;
use rswarm_proto::v1::task_action_request::What;
use std::sync::Arc;
use tonic::{Code, Request, Response, Status, Streaming};

/// A task, and a connection to its node.
struct TaskConnection {
    task: Arc<Task>,
    /// The index of the selected container.
    container: usize,
    node_name: String,
    agent: AgentClient,
}

impl Control {
    /// Finds the task that `text` names, and authorizes the action on it. The task must be running; with
    /// `allows_exited`, it may also have exited.
    async fn connect_to_task_node(
        &self,
        text: &str,
        action: Action,
        allows_exited: bool,
    ) -> Result<TaskConnection, Status> {
        let state = self.read_linearizable().await?;
        let find = if allows_exited { find_started_task } else { find_running_task };
        let (text, container) = split_container_name(text);
        let task = find(&state, text).map_err(rejected)?;
        self.authorize_object(action, &task.service_name)?;
        if !matches!(action, Action::ReadMetrics | Action::SignalTask) {
            host_access::check_exec_access(&*self.unrestricted_state()?, self.caller(), &task)
                .map_err(rejected)?;
        }
        let container = task.spec.find_container(container).map_err(Status::not_found)?;
        let node = task.node.and_then(|node| state.node(node));
        let runs = matches!(task.observed, Observed::Starting | Observed::Running);
        let Some(node) = node.filter(|_| runs || allows_exited && task.observed.is_terminal()) else {
            return Err(Status::failed_precondition(format!(
                "task {} is not running: it is {}\nhelp: `rswarm service ps {}` shows which tasks are running",
                task.name(),
                task.observed,
                task.service_name,
            )));
        };
        // Uses the bulk connection, so that other calls do not queue behind the copied data.
        let channel = self.dialer()?.probed_channel(&node.id.to_string(), &node.addr, Purpose::Bulk).await;
        let channel = channel.map_err(|error| Status::unavailable(format!("{error:#}")))?;
        Ok(TaskConnection {
            task,
            container,
            node_name: node.hostname.clone(),
            agent: AgentClient::new(channel),
        })
    }
}

impl TaskConnection {
    fn audit_detail(&self, detail: String) -> String {
        match self.container {
            0 => detail,
            index => format!("container={} {detail}", self.task.spec.containers[index].name),
        }
    }

    /// Adds the node's name to a connection error. Errors returned by the node itself are left unchanged.
    fn with_node_name(&self, status: Status) -> Status {
        if status.code() != Code::Unavailable {
            return status;
        }
        Status::unavailable(format!("node {} is unreachable: {}", self.node_name, status.message()))
    }
}

#[tonic::async_trait]
impl pb::tasks_server::Tasks for Control {
    async fn enter(&self, request: Request<Streaming<pb::EnterInput>>) -> Reply<Stream<pb::EnterOutput>> {
        let mut input = request.into_inner();
        let Some(pb::EnterInput { what: Some(Input::Open(open)) }) = input.message().await? else {
            return Err(Status::invalid_argument("the first message must open the stream"));
        };
        // Files can also be copied out of a task that has exited.
        let allows_exited =
            matches!(&open.stream_kind, Some(StreamKind::Copy(stream_kind)) if !stream_kind.into);
        let (action, audited, detail) = describe_stream(&open)?;
        let mut target = self.connect_to_task_node(&open.task, action, allows_exited).await?;
        self.audit_call(audited, &target.task.name(), target.audit_detail(detail));
        let open = pb::EnterOpen { task: target.task.id.container(target.container).to_string(), ..open };
        let first = pb::EnterInput { what: Some(Input::Open(open)) };
        let rest = tokio_stream::StreamExt::map_while(input, Result::ok);
        let output = target.agent.enter(stream::iter([first]).chain(rest)).await;
        let output = output.map_err(|status| target.with_node_name(status))?;
        Ok(Response::new(Box::pin(output.into_inner())))
    }

    async fn evict(&self, request: Request<pb::EvictTaskRequest>) -> Reply<pb::EvictTaskResponse> {
        /// Serializes evictions. A drain requests them concurrently, and each must see the disruption budget left by
        /// the previous one.
        static EVICTING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let id = request_id(&request)?;
        let pb::EvictTaskRequest { task, respects_budget } = request.into_inner();
        let task = find_running_task(&*self.read_linearizable().await?, &task).map_err(rejected)?;
        let service = task.service.to_string();
        let task = task.id;
        let _guard = EVICTING.lock().await;
        self.submit(id, admission::Request::EvictTask { service, task, respects_budget }).await?;
        Ok(Response::new(pb::EvictTaskResponse {}))
    }

    async fn ask(&self, request: Request<pb::TaskActionRequest>) -> Reply<pb::TaskActionResponse> {
        let query = request.into_inner();
        let is_commit = query.what() == What::Commit;
        let (action, audited) = match query.what() {
            What::Top | What::Stats => (Action::ReadMetrics, None),
            What::Pause => (Action::SignalTask, Some("task.pause")),
            What::Unpause => (Action::SignalTask, Some("task.unpause")),
            What::Kill => (Action::SignalTask, Some("task.kill")),
            What::Stop => (Action::SignalTask, Some("task.stop")),
            What::Commit => (Action::WriteImage, Some("task.commit")),
            What::Unspecified => return Err(missing_field_error("what")),
        };
        let mut target = self.connect_to_task_node(&query.task, action, is_commit).await?;
        if let Some(audited) = audited {
            self.audit_call(audited, &target.task.name(), target.audit_detail(String::new()));
        }
        let mut query =
            pb::TaskActionRequest { task: target.task.id.container(target.container).to_string(), ..query };
        if query.what() == What::Stop && query.grace_ns.is_none() {
            let container = target.task.spec.containers.get(target.container);
            query.grace_ns =
                container.map(|spec| u64::try_from(spec.stop_grace.as_nanos()).unwrap_or(u64::MAX));
        }
        if is_commit {
            query.commit.get_or_insert_default();
        }
        let namespace = image_access::commit_namespace(self.caller(), &target.task.service_name);
        let query = rswarm_base::image_namespace::request(query, namespace);
        let response = match target.agent.ask(query).await {
            Ok(response) => response.into_inner(),
            // The oldest nodes reject an unknown operation as a missing field, so `InvalidArgument` also means that
            // commit is unsupported.
            Err(status)
                if is_commit && matches!(status.code(), Code::Unimplemented | Code::InvalidArgument) =>
            {
                return Err(Status::unimplemented(format!(
                    "node {} runs a version of rswarm that cannot commit tasks: upgrade it",
                    target.node_name
                )));
            }
            Err(status) => return Err(target.with_node_name(status)),
        };
        let task_name = target.task.name();
        let node_name = target.node_name;
        Ok(Response::new(pb::TaskActionResponse { task_name, node_name, ..response }))
    }
}

/// Returns the permission that a stream requires, and the action name and detail for the audit log. Exec arguments are
/// omitted, because they may contain secrets.
fn describe_stream(open: &pb::EnterOpen) -> Result<(Action, &'static str, String), Status> {
    Ok(match open.stream_kind.as_ref().ok_or_else(|| missing_field_error("stream_kind"))? {
        StreamKind::Exec(exec) => (Action::Exec, "task.exec", exec.args.first().cloned().unwrap_or_default()),
        StreamKind::Attach(_) => (Action::Exec, "task.attach", String::new()),
        StreamKind::Forward(forward) => {
            (Action::PortForward, "task.port-forward", format!("port={}", forward.port))
        }
        StreamKind::Copy(copy) => (
            Action::CopyFiles,
            "task.copy",
            format!("{} {}", if copy.into { "to" } else { "from" }, copy.path),
        ),
    })
}

fn missing_field_error(field: &str) -> Status {
    Status::invalid_argument(format!("{field}: is missing; the sender may be running a newer version"))
}
