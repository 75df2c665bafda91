//! The Docker API as third-party tools use it. The typed client bollard replays each tool's calls in order, and decodes
//! the responses.

mod dozzle;
mod portainer;
mod responses;
mod swarm_cronjob;

use crate::sandbox::{Node, TIMEOUT};
use bollard::errors::Error;
use bollard::models::{ObjectVersion, ServiceSpec, Task, TaskState};
use bollard::query_parameters::ListTasksOptions;
use bollard::{API_DEFAULT_VERSION, Docker};
use serde_json::Value as Json;
use std::collections::HashMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Runs `action` with a client of Docker's API of a node.
fn with_client(node: &Node<'_>, action: impl AsyncFnOnce(Docker)) {
    let socket = node.socket().with_file_name("docker.sock");
    node.until("Docker's clients can connect", |_| socket.exists());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let path = socket.to_str().expect("a UTF-8 path");
        let docker = Docker::connect_with_unix(path, TIMEOUT.as_secs(), API_DEFAULT_VERSION);
        let docker = docker.expect("the socket is there").negotiate_version().await;
        action(docker.expect("they agree on a version")).await;
    });
}

/// Polls until `request` returns a value.
async fn until<T>(what: &str, request: impl AsyncFn() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(response) = request().await {
            return response;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The response to an update, or `None` on a version conflict.
fn accepted<T>(response: Result<T, Error>) -> Option<T> {
    match response {
        Err(error) if error.to_string().contains("update out of sequence") => None,
        response => Some(response.expect("the change is possible")),
    }
}

fn filters(pairs: &[(&str, &str)]) -> Option<HashMap<String, Vec<String>>> {
    let mut all: HashMap<String, Vec<String>> = HashMap::new();
    for (name, value) in pairs {
        all.entry((*name).to_owned()).or_default().push((*value).to_owned());
    }
    Some(all)
}

/// An object's version, for use in an update.
fn version<T: TryFrom<u64>>(of: Option<ObjectVersion>) -> T {
    let index = of.and_then(|version| version.index).expect("a version");
    T::try_from(index).ok().expect("a small number")
}

/// The time in seconds, as clients write it.
fn now() -> String {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970").as_secs().to_string()
}

/// Creates a service from Docker's JSON, and returns its id.
async fn create(docker: &Docker, spec: Json) -> String {
    let spec: ServiceSpec = serde_json::from_value(spec).expect("it is a service");
    let created = docker.create_service(spec, None).await.expect("create succeeds");
    created.id.expect("an id")
}

async fn tasks(docker: &Docker, service: &str) -> Vec<Task> {
    let options = ListTasksOptions { filters: filters(&[("service", service)]) };
    docker.list_tasks(Some(options)).await.expect("tasks")
}

/// Waits until a service has a task that runs, and returns that.
async fn running(docker: &Docker, service: &str) -> Task {
    until("its task runs", async || {
        let all = tasks(docker, service).await;
        all.into_iter().find(|task| {
            let state = task.status.as_ref().and_then(|status| status.state);
            state == Some(TaskState::RUNNING) && task.desired_state == Some(TaskState::RUNNING)
        })
    })
    .await
}

fn container(task: &Task) -> String {
    let status = task.status.as_ref().and_then(|status| status.container_status.as_ref());
    status.and_then(|status| status.container_id.clone()).expect("a container")
}
