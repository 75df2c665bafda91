//! The `/tasks` endpoints.

use crate::{Api, Call, Failure, Filters, Reply, pb};
use http::StatusCode;
use rswarm_client::{Client, decode_one, lists};
use rswarm_control::admission::TaskSelection;
use rswarm_control::model::{Desired, Network, Node, Observed, Service, Slot, Task};
use rswarm_control::rules::access::View;
use rswarm_control::{NetworkId, NodeId, ServiceId, reconcile::convergence};
use rswarm_formats::docker::task::{desired_state, render_task};
use rswarm_formats::docker::task_list::TaskList;
use rswarm_formats::docker::value::Value;
use rswarm_proto::convert::Tasks;
use rswarm_proto::shared_view::ViewSlot;
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::Code;

/// Selects the tasks that need no replacement. Clients use this filter to show the progress of an update.
const UP_TO_DATE: &str = "_up-to-date";

const FILTERS: [&str; 8] = [UP_TO_DATE, "desired-state", "id", "label", "name", "node", "runtime", "service"];

/// The task states that Docker knows.
const STATES: [&str; 15] = [
    "new",
    "allocated",
    "pending",
    "assigned",
    "accepted",
    "preparing",
    "ready",
    "starting",
    "running",
    "complete",
    "shutdown",
    "failed",
    "rejected",
    "remove",
    "orphaned",
];

pub(crate) async fn list(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let filters = Filters::read(call.query("filters"), &FILTERS)?;
    filters.validate_one_of("desired-state", &STATES)?;
    let listing = TaskListing::fetch(api, &filters).await?;
    Ok(Reply::list(listing.render(filters)))
}

/// The tasks that match the client's service and node filters, with the objects needed to render them and to apply the
/// other filters.
struct TaskListing {
    tasks: Vec<Arc<Task>>,
    services: BTreeMap<ServiceId, Arc<Service>>,
    nodes: BTreeMap<NodeId, Arc<Node>>,
    networks: BTreeMap<NetworkId, Network>,
}

impl TaskListing {
    fn from_view(view: &View, filters: &Filters) -> Result<Self, Failure> {
        let requested = TaskSelection::find(view, filters.values("service"), filters.values("node"), &[])
            .map_err(|rejection| Failure::invalid(rejection.to_string()))?;
        Ok(Self {
            tasks: requested.select_from(view).cloned().collect(),
            services: view.services().map(|service| (service.id, service.clone())).collect(),
            nodes: view.nodes().map(|node| (node.id, node.clone())).collect(),
            networks: crate::networks::all_networks(view),
        })
    }

    async fn fetch(api: &Api, filters: &Filters) -> Result<Self, Failure> {
        let mut client = api.client();
        let services = filters.values("service");
        let nodes = filters.values("node");
        let is_progress = !filters.values(UP_TO_DATE).is_empty();
        let (request, slot) = ViewSlot::request(pb::ListTasksRequest {
            services: services.to_vec(),
            nodes: nodes.to_vec(),
            brief: true,
            ..Default::default()
        });
        let response = client.control.list_tasks(request).await?.into_inner();
        if let Some(view) = slot.take() {
            return Self::from_view(&view, filters);
        }
        let Tasks(tasks) = decode_one(response.tasks)?;
        let (owners, networks) = tokio::try_join!(
            lists::fetch_task_services(client.clone(), services, is_progress),
            lists::networks(&mut client),
        )?;
        let needs_nodes = is_progress || tasks.iter().any(|task| task.slot.node().is_some());
        let task_nodes = if needs_nodes { lists::nodes(&mut client).await? } else { BTreeMap::new() };
        Ok(Self {
            tasks: tasks.into_iter().map(Arc::new).collect(),
            services: owners.into_iter().map(|(id, owner)| (id, Arc::new(owner))).collect(),
            nodes: task_nodes.into_iter().map(|(id, task_node)| (id, Arc::new(task_node))).collect(),
            networks,
        })
    }

    /// Renders the tasks that match the filters.
    fn render(self, filters: Filters) -> impl Iterator<Item = Value> + Send + 'static {
        let Self { tasks, services: owners, nodes: task_nodes, networks } = self;
        let mut list = TaskList::new(networks);
        tasks.into_iter().filter_map(move |task| {
            let owner = owners.get(&task.service).map(|owner| &**owner);
            let task_node = task.node.and_then(|node| task_nodes.get(&node)).map(|task_node| &**task_node);
            let mut task = mark_shutdown_if_node_lost(task, task_node);
            if !filters.is_empty() && !passes_filters(&filters, &task, owner, task_node) {
                return None;
            }
            let is_progress = !filters.values(UP_TO_DATE).is_empty();
            if is_progress && owner.is_some_and(|service| awaits_update(service, &task, task_node)) {
                Arc::make_mut(&mut task).desired = Desired::Shutdown;
            }
            Some(adapt_job_task(list.render_task(&task, owner), &task, owner))
        })
    }
}

pub(crate) async fn inspect(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let name = call.path[1].clone();
    let mut client = api.client();
    let task = find(&mut client, &name).await?;
    let owner = match client.services(&[task.service.to_string()]).await {
        // A task may outlive its service.
        Err(error) if error.code == Code::NotFound => None,
        owner => owner?.services.into_iter().next(),
    };
    let owner: Option<Service> = owner.map(decode_one).transpose()?;
    let networks = lists::networks(&mut client).await?;
    let task_node = match task.slot.node() {
        Some(node) => lists::nodes(&mut client).await?.remove(&node),
        None => None,
    };
    let task = mark_shutdown_if_node_lost(Arc::new(task), task_node.as_ref());
    Ok(Reply::value(&adapt_job_task(render_task(&task, owner.as_ref(), &networks), &task, owner.as_ref())))
}

/// Finds a task by ID, name or ID prefix.
pub(crate) async fn find(client: &mut Client, name: &str) -> Result<Task, Failure> {
    let request = pb::ListTasksRequest { tasks: vec![name.to_owned()], ..Default::default() };
    let found = client.tasks(request).await?.tasks.into_iter().next();
    let missing = || Failure::new(StatusCode::NOT_FOUND, format!("task {name} not found"));
    Ok(decode_one(found.ok_or_else(missing)?)?)
}

/// Reports a global task on a lost node as shut down, as Swarm does. rswarm keeps the task for the node's return, but
/// clients such as Traefik send requests to every task whose desired state is `running`.
fn mark_shutdown_if_node_lost(mut task: Arc<Task>, task_node: Option<&Node>) -> Arc<Task> {
    let is_lost = task.slot.node().is_some() && task_node.is_some_and(|node| node.status.is_lost());
    if is_lost && task.is_wanted() && task.observed != Observed::Completed {
        Arc::make_mut(&mut task).desired = Desired::Shutdown;
    }
    task
}

/// Adapts a job task's JSON to Docker, which numbers job slots from 0. The Docker CLI waits for every slot to complete.
fn adapt_job_task(mut json: Value, task: &Task, owner: Option<&Service>) -> Value {
    if let (Value::Struct(fields), true) = (&mut json, owner.is_some_and(|it| it.spec.mode.is_job())) {
        // Exclude a task that is being shut down from the job's iteration. The CLI shows each slot's least advanced
        // task, so a task on a lost node would hide its replacement.
        if task.is_live() && !task.is_wanted() {
            fields.remove(&["JobIteration"]);
        }
        if let Slot::Replica(slot) = task.slot {
            fields.set("Slot", slot.saturating_sub(1));
        }
    }
    json
}

/// Whether a task matches the filters. `owner` is the task's service and `task_node` is its node, if they still exist.
fn passes_filters(filters: &Filters, task: &Task, owner: Option<&Service>, task_node: Option<&Node>) -> bool {
    // Fall back to the container's labels, which also name the stack, because clients list a stack's tasks after its
    // services are removed.
    let labels = match (owner, task.spec.containers.first()) {
        (Some(service), _) => filters.matches_object_labels(&task.service_name, &service.spec.labels),
        (None, Some(container)) => filters.matches_object_labels(&task.service_name, &container.labels),
        (None, None) => filters.values("label").is_empty(),
    };
    labels
        && (filters.values(UP_TO_DATE).is_empty()
            || owner.is_some_and(|service| {
                is_up_to_date(service, task, task_node) || awaits_update(service, task, task_node)
            }))
        && filters.passes("desired-state", |state| desired_state(task) == state)
        && filters.passes("id", |id| task.id.to_string().starts_with(id))
        && filters.passes("name", |name| task.name().starts_with(name))
        && filters.passes("runtime", |runtime| runtime == "container")
}

/// Whether a task counts toward the progress of an update. A task of an earlier revision counts if the update keeps it
/// running; otherwise clients would wait forever for its replacement. Clients also wait for every node that has a task
/// of a global service, even a lost or drained node.
fn is_up_to_date(service: &Service, task: &Task, task_node: Option<&Node>) -> bool {
    if task.slot.node().is_some() && !task.is_wanted() && task.observed != Observed::Completed {
        return false;
    }
    task.spec_version == service.spec_version
        || task.is_wanted() && convergence::is_current(service, task, task_node)
}

/// Whether a global service's update has yet to replace this task. Clients count only the nodes that have a listed
/// task, so they would report success between two batches. Listed as shut down, the task keeps them waiting.
fn awaits_update(service: &Service, task: &Task, task_node: Option<&Node>) -> bool {
    let is_updating = service.update_status.as_ref().is_some_and(|status| status.state.is_in_progress());
    is_updating && task.slot.node().is_some() && task.is_wanted() && !is_up_to_date(service, task, task_node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::{
        ContainerSpec, Endpoint, Meta, NodeStatus, ResourceClaims, ServiceSpec, TaskSpec, TaskStatus,
    };
    use rswarm_control::{TaskId, Timestamp};

    fn task(container: ContainerSpec, desired: Desired) -> Task {
        Task {
            id: TaskId(1),
            meta: Meta::default(),
            service: ServiceId(2),
            service_name: "shop_web".into(),
            slot: Slot::Replica(1),
            spec: Arc::new(TaskSpec { containers: vec![container], ..TaskSpec::default() }),
            spec_version: 1,
            node: None,
            desired,
            observed: Observed::Running,
            status: TaskStatus::default(),
            addresses: Vec::new(),
            claims: ResourceClaims::new(),
            note: String::new(),
            start_at: Timestamp::default(),
            restarts: 0,
            failures: 0,
            history: Vec::new(),
        }
    }

    fn service() -> Service {
        Service {
            id: ServiceId(2),
            meta: Meta::default(),
            spec: ServiceSpec::new("shop_web", 1, ContainerSpec::new("nginx:1")),
            author: String::new(),
            spec_since: Timestamp(1),
            revision: 3,
            previous: Vec::new(),
            spec_version: 3,
            version_since: Timestamp(1),
            expired_at: None,
            endpoint: Endpoint::default(),
            update_status: None,
            rebalance: None,
            declaration: None,
            held: false,
            run_of: None,
            record: None,
            skips_run: false,
            stop: None,
            autoscale: None,
            pins_host_paths: false,
            pending: None,
            rollout: Default::default(),
        }
    }

    #[test]
    fn a_task_that_was_left_on_a_lost_node_is_not_part_of_a_jobs_run() {
        let mut job = service();
        job.spec.mode = rswarm_control::model::Mode::GlobalJob { deadline: std::time::Duration::ZERO };
        for (desired, is_part) in [(Desired::Running, true), (Desired::Shutdown, false)] {
            let task = task(ContainerSpec::new("nginx"), desired);
            let json =
                adapt_job_task(super::render_task(&task, Some(&job), &BTreeMap::new()), &task, Some(&job));
            assert_eq!(json.to_json().contains("JobIteration"), is_part);
        }
    }

    #[test]
    fn nobody_waits_for_or_routes_to_a_global_task_on_a_lost_node() {
        let mut global = service();
        global.spec.mode = rswarm_control::model::Mode::Global;
        let service = Arc::new(global);
        let id = NodeId(7);
        let running = task(ContainerSpec::new("nginx:1"), Desired::Running);
        let running = Arc::new(Task { slot: Slot::Node(id), node: Some(id), spec_version: 3, ..running });
        for (status, expected) in [(NodeStatus::Ready, 1), (NodeStatus::Down, 0)] {
            for filter in [r#"{"_up-to-date":{"true":true}}"#, r#"{"desired-state":["running"]}"#] {
                let found = TaskListing {
                    tasks: vec![running.clone()],
                    services: [(service.id, service.clone())].into(),
                    nodes: [(id, Arc::new(Node { id, status, ..crate::nodes::tests::node() }))].into(),
                    networks: BTreeMap::new(),
                };
                let listed = found.render(Filters::read(filter, &FILTERS).expect("a filter")).count();
                assert_eq!(listed, expected, "{status:?}, {filter}");
            }
        }
    }

    #[test]
    fn a_node_that_a_global_update_has_not_reached_keeps_clients_waiting() {
        use rswarm_control::model::{Mode, UpdateState, UpdateStatus};
        let outdated = task(ContainerSpec::new("nginx:0"), Desired::Running);
        let outdated = Arc::new(Task { slot: Slot::Node(NodeId(7)), ..outdated });
        for (state, is_listed) in [(UpdateState::Updating, true), (UpdateState::Completed, false)] {
            let mut global = service();
            global.spec.mode = Mode::Global;
            global.update_status = Some(UpdateStatus {
                state,
                started_at: Timestamp(1),
                since: Timestamp(1),
                completed_at: None,
                message: String::new(),
                timed_out: false,
                failed_task: None,
                automatic: false,
                canary: None,
                stable: None,
            });
            let listing = TaskListing {
                tasks: vec![outdated.clone()],
                services: [(global.id, Arc::new(global))].into(),
                nodes: BTreeMap::new(),
                networks: BTreeMap::new(),
            };
            let filters = Filters::read(r#"{"_up-to-date":{"true":true}}"#, &FILTERS).expect("a filter");
            let json = Value::List(listing.render(filters).collect()).to_json();
            assert_eq!(json.contains(r#""DesiredState":"shutdown""#), is_listed, "{json}");
        }
    }

    #[test]
    fn tasks_are_found_after_their_service() {
        let mut container = ContainerSpec::new("nginx");
        container.labels.insert("com.docker.stack.namespace".into(), "shop".into());
        let left = task(container, Desired::Remove);
        let passes =
            |text: &str| passes_filters(&Filters::read(text, &FILTERS).expect("a filter"), &left, None, None);
        assert!(passes(r#"{"label":{"com.docker.stack.namespace=shop":true}}"#));
        assert!(passes(r#"{"name":["shop_web.1"],"desired-state":["remove","running"]}"#));
        assert!(!passes(r#"{"label":["com.docker.stack.namespace=other"]}"#));
        assert!(!passes(r#"{"_up-to-date":{"true":true}}"#) && !passes(r#"{"desired-state":["running"]}"#));
    }

    #[test]
    fn a_task_that_a_rollback_keeps_is_up_to_date() {
        // The service was updated and rolled back, each with a new version, before the update reached the task.
        let service = service();
        let filters = Filters::read(r#"{"_up-to-date":{"true":true}}"#, &FILTERS).expect("a filter");
        for (image, desired, counts) in [
            ("nginx:1", Desired::Running, true),
            ("nginx:2", Desired::Running, false),
            ("nginx:1", Desired::Shutdown, false),
        ] {
            let task = task(ContainerSpec::new(image), desired);
            assert_eq!(passes_filters(&filters, &task, Some(&service), None), counts, "{image}, {desired:?}");
        }
    }
}
