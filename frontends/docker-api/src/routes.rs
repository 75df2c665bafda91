//! Routes requests to their handlers.

use crate::{
    Api, Call, Failure, Reply, archive, build, containers, disk, events, exec, file_objects, images, logs,
    metrics, networks, nodes, services, swarm, system, tasks, volumes,
};
use http::{Method, StatusCode};
use rswarm_proto::v1::task_action_request::What;

/// Dispatches a request. Unknown routes get 501.
pub(crate) async fn dispatch(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let path = call.path.clone();
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    // HEAD is handled as GET, and the body is dropped later.
    let method = if call.method == Method::HEAD { Method::GET } else { call.method.clone() };
    match (method.as_str(), path.as_slice()) {
        ("GET", ["_ping"]) => system::ping(api).await,
        ("GET", ["version"]) => system::version(api).await,
        ("GET", ["info"]) => system::info(api).await,
        ("GET", ["metrics"]) => metrics::scrape(api, call).await,
        ("GET", ["v1", "sd", "tasks"]) => metrics::task_targets(api, call).await,
        ("GET", ["v1", "sd", "nodes"]) => metrics::node_targets(api).await,
        ("GET", ["services"]) => services::list(api, call).await,
        ("POST", ["services", "create"]) => services::create(api, call).await,
        ("GET", ["services", _]) => services::inspect(api, call).await,
        ("POST", ["services", _, "update"]) => services::update(api, call).await,
        ("DELETE", ["services", _]) => services::remove(api, call).await,
        ("GET", ["services" | "tasks", _, "logs"]) => logs::read(api, call).await,
        ("GET", ["tasks"]) => tasks::list(api, call).await,
        ("GET", ["tasks", _]) => tasks::inspect(api, call).await,
        ("GET", ["networks"]) => networks::list(api, call).await,
        ("POST", ["networks", "create"]) => networks::create(api, call).await,
        ("POST", ["networks", "prune"]) => networks::prune(api, call).await,
        ("GET", ["networks", _]) => networks::inspect(api, call).await,
        ("DELETE", ["networks", _]) => networks::remove(api, call).await,
        ("POST", ["networks", _, "connect" | "disconnect"]) => networks::reject_connect(api, call).await,
        ("GET", ["secrets" | "configs"]) => file_objects::list(api, call).await,
        ("POST", ["secrets" | "configs", "create"]) => file_objects::create(api, call).await,
        ("GET", ["secrets" | "configs", _]) => file_objects::inspect(api, call).await,
        ("POST", ["secrets" | "configs", _, "update"]) => file_objects::update(api, call).await,
        ("DELETE", ["secrets" | "configs", _]) => file_objects::remove(api, call).await,
        ("GET", ["volumes"]) => volumes::list(api, call).await,
        ("POST", ["volumes", "create"]) => volumes::create(api, call).await,
        ("POST", ["volumes", "prune"]) => volumes::prune(api, call).await,
        ("GET", ["volumes", _]) => volumes::inspect(api, call).await,
        ("DELETE", ["volumes", _]) => volumes::remove(api, call).await,
        ("GET", ["plugins"]) => Ok(system::plugins()),
        ("GET", ["system", "df"]) => disk::df(api, call).await,
        ("POST", ["auth"]) => system::auth(api, call).await,
        ("GET", ["containers", "json"]) => containers::list(api, call).await,
        ("GET", ["containers", name, "json"]) => containers::inspect(api, call, name).await,
        ("GET", ["containers", name, "archive"]) => archive::read(api, call, name).await,
        ("PUT", ["containers", name, "archive"]) => archive::write(api, call, name).await,
        ("GET", ["containers", name, "logs"]) => containers::logs(api, call, name).await,
        ("GET", ["containers", name, "stats"]) => containers::stats(api, call, name).await,
        ("GET", ["containers", name, "top"]) => containers::top(api, call, name).await,
        ("POST", ["containers", "prune"]) => containers::prune(call),
        ("POST", ["containers", name, "attach"]) => exec::attach(api, call, name).await,
        ("POST", ["containers", name, "exec"]) => exec::create(api, call, name).await,
        ("POST", ["containers", name, "resize"]) => exec::resize_container(api, call, name).await,
        ("POST", ["containers", name, "kill"]) => containers::kill(api, call, name).await,
        ("POST", ["containers", name, "pause"]) => containers::set_paused(api, name, What::Pause).await,
        ("POST", ["containers", name, "restart"]) => containers::restart(api, call, name).await,
        ("POST", ["containers", name, "start"]) => containers::start(api, name).await,
        ("POST", ["containers", name, "stop"]) => containers::stop(api, call, name).await,
        ("POST", ["containers", name, "unpause"]) => containers::set_paused(api, name, What::Unpause).await,
        ("POST", ["containers", name, "wait"]) => containers::wait(api, call, name).await,
        ("GET", ["exec", id, "json"]) => exec::inspect(api, call, id),
        ("POST", ["exec", id, "resize"]) => exec::resize(api, call, id).await,
        ("POST", ["exec", id, "start"]) => exec::start(api, call, id).await,
        ("GET", ["events"]) => events::stream_events(api, call).await,
        ("GET", ["distribution", name @ .., "json"]) => images::distribution(api, &name.join("/")).await,
        ("GET", ["images", "json"]) => images::list(api, call).await,
        ("GET", ["images", "get"]) => {
            images::save(api, call.query_values("names").map(str::to_owned).collect()).await
        }
        ("GET", ["images", name @ .., "get"]) => images::save(api, vec![name.join("/")]).await,
        ("GET", ["images", name @ .., "history"]) => images::history(api, &name.join("/")).await,
        ("GET", ["images", name @ .., "json"]) => images::inspect(api, call, &name.join("/")).await,
        ("DELETE", ["images", name @ ..]) => images::remove(api, call, &name.join("/")).await,
        ("POST", ["images", "create"]) => images::pull(api, call).await,
        ("POST", ["images", "load"]) => images::load(api, call).await,
        ("POST", ["images", "prune"]) => images::prune(api, call).await,
        ("POST", ["images", name @ .., "push"]) => images::push(api, call, &name.join("/")).await,
        ("POST", ["images", name @ .., "tag"]) => images::tag(api, call, &name.join("/")).await,
        ("POST", ["build"]) => build::classic::build(api, call).await,
        ("POST", ["build", "prune"]) => build::cache::prune(api, call).await,
        ("POST", ["grpc"]) => build::buildkit::open_control(api, call).await,
        ("POST", ["session"]) => build::buildkit::open_session(api, call).await,
        ("POST", ["commit"]) => containers::commit(api, call).await,
        ("GET", ["nodes"]) => nodes::list(api, call).await,
        ("GET", ["nodes", name]) => nodes::inspect(api, name).await,
        ("DELETE", ["nodes", name]) => nodes::remove(api, call, name).await,
        ("POST", ["nodes", name, "update"]) => nodes::update(api, call, name).await,
        ("GET", ["swarm"]) => swarm::inspect(api).await,
        ("GET", ["swarm", "unlockkey"]) => swarm::unlock_key(api).await,
        ("POST", ["swarm", "init"]) => swarm::init(api, call).await,
        ("POST", ["swarm", "join"]) => swarm::join(api, call).await,
        ("POST", ["swarm", "leave"]) => swarm::leave(api, call).await,
        ("POST", ["swarm", "update"]) => swarm::update(api, call).await,
        ("POST", ["swarm", "unlock"]) => swarm::unlock(api, call).await,
        ("DELETE", ["containers", name]) => containers::remove(api, name).await,
        ("POST" | "DELETE", ["containers", ..]) => containers::reject_standalone(),
        _ => Err(unknown_route_error(call)),
    }
}

fn unknown_route_error(call: &Call) -> Failure {
    let path = call.path.join("/");
    Failure::new(StatusCode::NOT_IMPLEMENTED, format!("{} /{path} is not supported by rswarm", call.method))
}
