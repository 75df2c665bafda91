//! The `/services` endpoints.

use crate::hijack::is_docker_cli;
use crate::service_cache::ServiceCache;
use crate::{AUTHOR, Api, Call, Failure, Filters, Reply, pb, registry_auth, versions};
use http::StatusCode;
use rswarm_client::{Client, decode_one, lists};
use rswarm_control::admission::{DEFAULT_NETWORK, NetworkRef, Rejection, apply_job_defaults, generate_name};
use rswarm_control::model::{Network, Service, ServiceSpec, local_name, namespace_of, qualify};
use rswarm_control::rules::access::View;
use rswarm_control::{NetworkId, reconcile::convergence};
use rswarm_formats::docker::network::address;
use rswarm_formats::docker::read::{self, AbsentKeys};
use rswarm_formats::docker::spelling::{self, ClientView};
use rswarm_formats::docker::value::{Struct, Value};
use rswarm_proto::shared_view::ViewSlot;
use serde_json::json;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

pub(crate) async fn list(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let filters = Filters::read(call.query("filters"), &["id", "label", "mode", "name", "runtime"])?;
    filters.validate_one_of("mode", &["replicated", "global", "replicated-job", "global-job"])?;
    let with_status = call.query_flag("status");
    let mut client = api.client();
    let request = pb::ListServicesRequest { previous_max: Some(1), ..Default::default() };
    let (request, slot) = ViewSlot::request(request);
    let pb::ListServicesResponse { services, statuses } =
        client.control.list_services(request).await?.into_inner();
    if let Some(view) = slot.take() {
        return Ok(Reply::list(render_from_view(&view, &filters, with_status).into_iter()));
    }
    let networks = lists::networks(&mut client).await?;
    let entries = services.into_iter().zip(statuses);
    let entries = entries.map(|(service, status)| (service, with_status.then_some(status)));
    Ok(Reply::list(render_from_response(entries, &filters, &networks)?.into_iter()))
}

/// Renders the matching services from the caller's view of the cluster state, with their statuses if requested.
fn render_from_view(view: &View, filters: &Filters, with_status: bool) -> Vec<Value> {
    let networks = crate::networks::all_networks(view);
    let cache = ServiceCache::for_networks(&networks);
    // Without filters, a cached service is not even read, which avoids a CPU cache miss for each.
    let matching = view.services().filter(|service| filters.is_empty() || passes_filters(filters, service));
    let rendered = matching.map(|service| {
        let status = with_status.then(|| pb::ServiceStatus::from(convergence::task_counts(view, service)));
        cache.get_by_pointer(service, status.as_ref(), || {
            serialize_service(service, status.as_ref(), &networks)
        })
    });
    rendered.map(|json| Struct::from_json("Service", json).into()).collect()
}

/// Renders the matching services from a daemon response, with their statuses if requested.
fn render_from_response(
    services: impl Iterator<Item = (pb::Service, Option<pb::ServiceStatus>)>,
    filters: &Filters,
    networks: &BTreeMap<NetworkId, Network>,
) -> Result<Vec<Value>, Failure> {
    let cache = ServiceCache::for_networks(networks);
    let mut list = Vec::new();
    for (service, status) in services {
        let key = cache.key(&service, status.as_ref());
        // Filtering needs the parsed service, so the cached JSON is not enough.
        let json = match filters.is_empty().then(|| cache.get(&key)).flatten() {
            Some(json) => json,
            None => {
                let service: Service = decode_one(service)?;
                if !passes_filters(filters, &service) {
                    continue;
                }
                cache
                    .get(&key)
                    .unwrap_or_else(|| cache.add(key, serialize_service(&service, status.as_ref(), networks)))
            }
        };
        list.push(Struct::from_json("Service", json).into());
    }
    Ok(list)
}

/// The JSON of a service in a list.
fn serialize_service(
    service: &Service,
    status: Option<&pb::ServiceStatus>,
    networks: &BTreeMap<NetworkId, Network>,
) -> String {
    let view = render_service(service, networks, ClientView::default());
    let view = match status {
        Some(status) => view.with("ServiceStatus", task_counts(status)),
        None => view,
    };
    Value::from(view).to_json()
}

pub(crate) async fn inspect(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let name = call.path[1].clone();
    let view = ClientView {
        with_defaults: call.query_flag("insertDefaults"),
        with_legacy_networks: call.version < (1, 44),
        default_network: None,
    };
    let mut client = api.client();
    let mut service = find(&mut client, &name).await?;
    api.shared.no_op_updates.fill_previous_spec(&mut service);
    // `docker service update` applies `--network-add` and `--network-rm` to the list that it reads here, so it must see
    // the implicit default network. Other clients compare the list with what they sent.
    if is_docker_cli(&call.headers)
        && !view.with_defaults
        && let Some(spelling) = &mut service.spec.spelling
    {
        spelling.omits_networks = false;
    }
    let networks = lists::networks(&mut client).await?;
    Ok(Reply::value(&render_service(&service, &networks, view).into()))
}

pub(crate) async fn create(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let credentials = registry_auth::read(&call.headers)?;
    let mut client = api.client();
    let (spec, warnings) = parse_submitted_spec(&mut client, call, None).await?;
    // Store the registry credentials first, because the managers need them to resolve the image.
    registry_auth::store(&mut client, credentials, &spec).await?;
    let request = pb::CreateServiceRequest {
        spec: Some((&spec).into()),
        networks: Vec::new(),
        author: AUTHOR.to_owned(),
        allow_unresolved_image: false,
    };
    let created = client.control.create_service(request).await?.into_inner();
    let warnings: Vec<String> = [warnings, created.warnings].concat();
    Ok(Reply::json(&json!({ "ID": created.id, "Warnings": escape_all(&warnings) }))
        .status(StatusCode::CREATED))
}

/// Escapes control characters in warnings, which can quote the spec and which clients print verbatim.
fn escape_all(warnings: &[String]) -> Vec<String> {
    warnings.iter().map(|warning| rswarm_formats::terminal::escape(warning)).collect()
}

pub(crate) async fn update(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let name = call.path[1].clone();
    let version = versions::read(call)?;
    let rollback = call.query("rollback").to_owned();
    let mut client = api.client();
    let before = find(&mut client, &name).await?;
    let warnings: Vec<String> = match rollback.as_str() {
        "" | "none" => {
            let credentials = registry_auth::read(&call.headers)?;
            let (spec, warnings) = parse_submitted_spec(&mut client, call, Some(&before.spec)).await?;
            registry_auth::store(&mut client, credentials, &spec).await?;
            let request = pb::UpdateServiceRequest {
                service: before.id.to_string(),
                version,
                spec: Some((&spec).into()),
                networks: Vec::new(),
                author: AUTHOR.to_owned(),
                abandon_data: false,
                interrupt: false,
                allow_unresolved_image: false,
            };
            let updated = client.control.update_service(request).await?.into_inner();
            api.shared.no_op_updates.record_update(&before);
            [warnings, updated.warnings, Vec::from_iter(ignored_replicas_warning(&before, &spec))].concat()
        }
        "previous" => roll_back(&mut client, &before, version).await?,
        other => return Err(Failure::invalid(format!("invalid value of rollback: '{other}'"))),
    };
    Ok(Reply::json(&json!({ "Warnings": escape_all(&warnings) })))
}

/// Returns a warning if an autoscaled service ignores the requested replica count. Scaling to the count already in the
/// spec is indistinguishable from a redeployment, and scaling an idle service to zero from any other update.
fn ignored_replicas_warning(before: &Service, spec: &ServiceSpec) -> Option<String> {
    let name = &spec.name;
    let current = before.autoscale.as_ref()?.replicas;
    let requested = spec.mode.replicas()?;
    (before.ignores_replicas(requested) && (requested != current || before.is_idle())).then(|| {
        format!("{name} is autoscaled and keeps its count of {current}; to override that, run `rswarm service scale {name}={requested}`")
    })
}

pub(crate) async fn remove(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let request = pb::RemoveServiceRequest { service: call.path[1].clone(), stop_grace_ns: None };
    api.client().control.remove_service(request).await?;
    Ok(Reply::empty(StatusCode::OK))
}

/// Rolls a service back, unless it has changed since the client read it.
async fn roll_back(client: &mut Client, before: &Service, version: u64) -> Result<Vec<String>, Failure> {
    if before.meta.version != version {
        return Err(versions::out_of_sequence(&format!("service {}", before.spec.name)));
    }
    let request = pb::RollbackServiceRequest {
        service: before.id.to_string(),
        version,
        author: AUTHOR.to_owned(),
        ..Default::default()
    };
    Ok(client.control.rollback_service(request).await?.into_inner().warnings)
}

/// Finds a service by ID, name or ID prefix.
pub(crate) async fn find(client: &mut Client, name: &str) -> Result<Service, Failure> {
    let found = client.services(&[name.to_owned()]).await?.services.into_iter().next();
    let missing = || Failure::new(StatusCode::NOT_FOUND, format!("service {name} not found"));
    Ok(decode_one(found.ok_or_else(missing)?)?)
}

/// Parses the spec in a request, and returns it with any warnings. `before` is the spec being replaced.
async fn parse_submitted_spec(
    client: &mut Client,
    call: &mut Call,
    before: Option<&ServiceSpec>,
) -> Result<(ServiceSpec, Vec<String>), Failure> {
    let absent = before.map_or(AbsentKeys::Default, AbsentKeys::Kept);
    let (draft, sent, notes) = read::parse_submitted_service(&call.read_json().await?, absent)?;
    let mut warnings: Vec<String> = notes.iter().map(ToString::to_string).collect();
    // Resolve network names first, because the stored form of the client's JSON refers to networks by ID.
    let networks = if draft.networks.is_empty() { BTreeMap::new() } else { lists::networks(client).await? };
    // Even if the client selected no namespace, resolve network names relative to the service's namespace first: `shop`
    // for `shop/web`.
    let namespace = namespace_of(&draft.spec.name).to_owned();
    let find = |name: &str| {
        NetworkRef::find(networks.values(), &qualify(&namespace, name))
            .or_else(|_| NetworkRef::find(networks.values(), name))
    };
    let mut spec = draft.resolve_networks(find).map_err(|rejection| match rejection {
        Rejection::NotFound(_) => Failure::new(StatusCode::NOT_FOUND, rejection.to_string()),
        _ => Failure::invalid(rejection.to_string()),
    })?;
    if spec.name.is_empty() {
        // `RandomState` is randomly keyed, so this hash is a random seed.
        spec.name = generate_name(RandomState::new().hash_one(AUTHOR));
    }
    // Apply the job defaults, treating the restart condition `any` as unset, because Docker's clients send it even for
    // jobs.
    apply_job_defaults(&mut spec);
    spelling::record(&mut spec, sent, before, |name| find(name).ok()?.id());
    if let Some(before) = before {
        let was_implicit = before.spelling.as_ref().is_some_and(|it| it.omits_networks);
        let is_cli = is_docker_cli(&call.headers);
        if spec.task.networks.is_empty() && !spec.task.uses_host_network() && (is_cli || !was_implicit) {
            warnings.push("the service now lists no network, so it joins the network `default`, where other services can reach it".into());
        }
        // The CLI only returned the implicit network that `inspect` gave it.
        if is_cli
            && was_implicit
            && spec.task.networks == before.task.networks
            && let Some(spelling) = &mut spec.spelling
        {
            spelling.omits_networks = true;
        }
    }
    Ok((spec, warnings))
}

fn passes_filters(filters: &Filters, service: &Service) -> bool {
    let spec = &service.spec;
    filters.passes("id", |id| service.id.to_string().starts_with(id))
        && filters.passes("name", |name| spec.name.starts_with(name))
        && filters.passes("mode", |mode| spec.mode.name() == mode)
        && filters.passes("runtime", |runtime| runtime == "container")
        && filters.matches_object_labels(&spec.name, &spec.labels)
}

fn render_service(service: &Service, networks: &BTreeMap<NetworkId, Network>, view: ClientView) -> Struct {
    let mut joined = service
        .spec
        .task
        .networks
        .iter()
        .chain(service.previous.last().into_iter().flat_map(|it| &it.spec.task.networks));
    let default_network =
        joined.find(|id| networks.get(id).is_some_and(|it| local_name(&it.name) == DEFAULT_NETWORK)).copied();
    spelling::render_service(service, ClientView { default_network, ..view }, |network, at| {
        address(at, networks.get(&network))
    })
}

fn task_counts(status: &pb::ServiceStatus) -> Value {
    Struct::new("ServiceStatus")
        .with("RunningTasks", status.running)
        .with("DesiredTasks", status.desired)
        .with("CompletedTasks", status.completed)
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::{ContainerSpec, Endpoint, Meta};
    use rswarm_control::{ServiceId, Timestamp};

    fn service() -> Service {
        Service {
            id: ServiceId(7),
            meta: Meta::default(),
            spec: ServiceSpec::new("web", 1, ContainerSpec::new("an \"odd\" image\u{1}é")),
            author: String::new(),
            spec_since: Timestamp(1),
            revision: 3,
            previous: Vec::new(),
            spec_version: 2,
            version_since: Timestamp(2),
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
    fn a_cached_service_renders_like_an_uncached_one() {
        let service = service();
        let networks = BTreeMap::new();
        let filters = Filters::default();
        let status = pb::ServiceStatus { running: 1, desired: 2, ..Default::default() };
        for status in [None, Some(status)] {
            let mut alone = render_service(&service, &networks, ClientView::default());
            if let Some(status) = &status {
                alone = alone.with("ServiceStatus", task_counts(status));
            }
            let alone = Value::List(vec![alone.into()]).to_json();
            // The second pass hits the cache.
            for _ in 0..2 {
                let services = [(pb::Service::from(&service), status)].into_iter();
                let list = render_from_response(services, &filters, &networks).expect("it is valid");
                assert_eq!(Value::List(list).to_json(), alone);
            }
        }
    }
}
