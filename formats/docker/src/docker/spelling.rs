//! Preserves a service's "spelling": the exact JSON that a Docker client sent, so that reads return the same JSON.
//!
//! The request is compared with the canonical JSON of the parsed spec, and each difference is stored with both values.
//! A difference is applied only while the spec still has the recorded value, so other clients' changes stay visible.
//! Values that the cluster adds later (the default network, digest, platforms and secret versions) cannot be compared
//! in advance, and have their own flags in [`Spelling`].

use super::read::{self, AbsentKeys};
use super::service::{render_service_with, sparse_spec, spec as full_spec};
use super::value::{Struct, Value};
use rswarm_control::NetworkId;
use rswarm_control::admission::{NetworkRef, apply_job_defaults};
use rswarm_control::model::{Service, ServiceSpec, Spelling};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

const NETWORKS_POINTER: &str = "/TaskTemplate/Networks";
const IMAGE_POINTER: &str = "/TaskTemplate/ContainerSpec/Image";
const MOUNTS_POINTER: &str = "/TaskTemplate/ContainerSpec/Mounts";
const PLATFORMS_POINTER: &str = "/TaskTemplate/Placement/Platforms";
const FILE_POINTERS: [&str; 2] =
    ["/TaskTemplate/ContainerSpec/Secrets", "/TaskTemplate/ContainerSpec/Configs"];

/// Keys that are returned even if the client omitted them, because Docker fills them in too.
const SERVER_SET_KEYS: [&str; 18] = [
    "Condition",
    "EndpointSpec",
    "FailureAction",
    "ForceUpdate",
    "MaxAttempts",
    "MaxConcurrent",
    "MaxFailureRatio",
    "Mode",
    "Order",
    "Parallelism",
    "Protocol",
    "PublishMode",
    "Replicas",
    "Replicated",
    "Runtime",
    "TotalCompletions",
    "Type",
    // `Version` is an rswarm-only key; `omits_versions` removes it.
    "Version",
];

/// The settings whose defaults a client gets with `insertDefaults`.
const INSERT_DEFAULTS_POINTERS: [&str; 4] = [
    "/UpdateConfig",
    "/RollbackConfig",
    "/TaskTemplate/RestartPolicy",
    "/TaskTemplate/ContainerSpec/StopGracePeriod",
];

/// A JSON pointer, the canonical value at that pointer, and the value that the client sent. Null means absent.
type Difference = (String, Json, Json);

/// Records the client's spelling in `spec`. `sent` comes from [`super::read::parse_submitted_service`], `before` is the
/// spec being replaced, and `network_id` resolves network names.
pub fn record(
    spec: &mut ServiceSpec,
    mut sent: Json,
    before: Option<&ServiceSpec>,
    network_id: impl Fn(&str) -> Option<NetworkId>,
) {
    let has_legacy_networks = sent.get("Networks").is_some() && sent.pointer(NETWORKS_POINTER).is_none();
    resolve_networks(&mut sent, network_id);
    let is_omitted = |path| sent.pointer(path).and_then(Json::as_array).is_none_or(Vec::is_empty);
    let files: Vec<&Json> =
        FILE_POINTERS.iter().filter_map(|path| sent.pointer(path)?.as_array()).flatten().collect();
    let mut spelling = Spelling {
        omits_networks: spec.task.networks.is_empty() && !spec.task.uses_host_network(),
        omits_digest: sent
            .pointer(IMAGE_POINTER)
            .and_then(Json::as_str)
            .is_some_and(|image| !image.contains('@')),
        omits_platforms: is_omitted(PLATFORMS_POINTER),
        omits_versions: files.iter().any(|file| file.get("Version").is_none()),
        has_legacy_networks,
        updates: before.and_then(|it| it.spelling.as_ref()).map_or(0, |it| it.updates.wrapping_add(1)),
        differences: String::new(),
    };
    if let Some(before) = before {
        undo_normalization(spec, &mut sent, before);
        keep_resolved_image(spec, &spelling, before);
    }
    // Compare the request with the spec parsed from it alone, so that existing settings unknown to this client stay
    // visible in responses.
    let mut differences = Vec::new();
    if let Some(sent_spec) = parse_to_spec(&sent, AbsentKeys::Default) {
        collect_differences("", &to_json(sparse_spec(&sent_spec)), &sent, &mut differences);
    }
    if !differences.is_empty() {
        spelling.differences = json!(differences).to_string();
    }
    spec.spelling = Some(spelling);
}

/// The options that affect how a service is rendered for a client.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientView {
    /// The client asks for the defaults of settings that were omitted.
    pub with_defaults: bool,
    /// The client supports the legacy `Networks` key outside the task template.
    pub with_legacy_networks: bool,
    /// The network for services that do not specify one.
    pub default_network: Option<NetworkId>,
}

/// A service for Docker's API. `address` formats its virtual IPs.
pub fn render_service(
    service: &Service,
    view: ClientView,
    address: impl Fn(NetworkId, Ipv4Addr) -> String,
) -> Struct {
    let render = |spec: &ServiceSpec| match &spec.spelling {
        Some(spelling) => Struct::from_json("ServiceSpec", render(spec, spelling, view).to_string().into()),
        None if view.with_defaults => full_spec(spec),
        None => sparse_spec(spec),
    };
    let mut rendered = render_service_with(service, render, address);
    if service.autoscale.is_some() {
        rendered.set("Spec", render(&ServiceSpec { mode: service.effective_mode(), ..service.spec.clone() }));
    }
    if !view.with_defaults {
        // Remove `Revision`, which would make the parser treat absent settings as empty instead of default.
        rendered.remove(&["Revision"]);
    }
    if let (Some(spelling), Some(Value::Struct(endpoint))) =
        (&service.spec.spelling, rendered.get("Endpoint"))
        && let Some(endpoint) = with_port_names(endpoint, spelling)
    {
        rendered.set("Endpoint", endpoint);
    }
    rendered
}

/// Adds the port names that the client sent to a rendered `Endpoint`, where Terraform reads them. Returns `None` if
/// there are none.
fn with_port_names(endpoint: &Struct, spelling: &Spelling) -> Option<Struct> {
    let differences: Vec<Difference> = serde_json::from_str(&spelling.differences).ok()?;
    let mut json = None;
    for (path, _, name) in differences {
        if let Some(path) = path.strip_prefix("/EndpointSpec").filter(|path| path.ends_with("/Name")) {
            let json = json.get_or_insert_with(|| to_json(endpoint.clone()));
            set_at_pointer(json, &format!("/Spec{path}"), name.clone());
            set_at_pointer(json, path, name);
        }
    }
    Some(Struct::from_json("Endpoint", json?.to_string().into()))
}

fn render(spec: &ServiceSpec, spelling: &Spelling, view: ClientView) -> Json {
    let mut json = apply_spelling(spec, &spelling.differences);
    let needs_defaults =
        view.with_defaults || INSERT_DEFAULTS_POINTERS.iter().any(|path| json.pointer(path).is_some());
    let full = if needs_defaults { to_json(full_spec(spec)) } else { Json::Null };
    for (path, defaults) in
        INSERT_DEFAULTS_POINTERS.iter().filter_map(|path| Some((path, full.pointer(path)?)))
    {
        match (json.pointer_mut(path), defaults) {
            // Fill in the keys that Docker always returns: Terraform's provider crashes on an empty restart policy.
            (Some(Json::Object(given)), Json::Object(defaults)) => {
                let is_wanted = |key: &String| view.with_defaults || SERVER_SET_KEYS.contains(&key.as_str());
                for (key, value) in defaults.iter().filter(|(key, _)| is_wanted(key)) {
                    given.entry(key).or_insert_with(|| value.clone());
                }
            }
            (None, _) if view.with_defaults => set_at_pointer(&mut json, path, defaults.clone()),
            _ => {}
        }
    }
    let implicit = view.default_network.map(|id| json!([{ "Target": id.to_string() }]));
    if spelling.omits_networks && json.pointer(NETWORKS_POINTER) == implicit.as_ref() {
        set_at_pointer(&mut json, NETWORKS_POINTER, Json::Null);
    }
    if let Some(container) = spec.task.containers.first().filter(|_| spelling.omits_digest) {
        set_at_pointer(&mut json, IMAGE_POINTER, container.image.as_str().into());
    }
    if spelling.omits_platforms {
        set_at_pointer(&mut json, PLATFORMS_POINTER, Json::Null);
    }
    for path in FILE_POINTERS.into_iter().filter(|_| spelling.omits_versions) {
        for file in json.pointer_mut(path).and_then(Json::as_array_mut).into_iter().flatten() {
            set_at_pointer(file, "/Version", Json::Null);
        }
    }
    if spelling.has_legacy_networks && view.with_legacy_networks {
        let networks = json.pointer(NETWORKS_POINTER).cloned().unwrap_or_default();
        set_at_pointer(&mut json, "/Networks", networks);
        set_at_pointer(&mut json, NETWORKS_POINTER, Json::Null);
    }
    json
}

/// Docker's CLI sorts the mounts and normalizes the image's name in each update. Neither is a reason to replace tasks.
fn undo_normalization(spec: &mut ServiceSpec, sent: &mut Json, before: &ServiceSpec) {
    let task = Arc::make_mut(&mut spec.task);
    let (Some(new), Some(old)) = (task.containers.first_mut(), before.task.containers.first()) else {
        return;
    };
    if split_image(&new.image) == split_image(&old.pinned_image()) {
        new.image.clone_from(&old.image);
        new.image_digest.clone_from(&old.image_digest);
    }

    let has_same_mounts =
        new.mounts.len() == old.mounts.len() && old.mounts.iter().all(|mount| new.mounts.contains(mount));
    if has_same_mounts
        && new.mounts != old.mounts
        && let Some(Json::Array(mounts)) = sent.pointer_mut(MOUNTS_POINTER)
    {
        new.mounts.clone_from(&old.mounts);
        mounts
            .sort_by_cached_key(|sent| old.mounts.iter().position(|mount| sent["Target"] == mount.target()));
    }
}

/// An image's name without Docker's default registry and tag, and its digest.
fn split_image(image: &str) -> (&str, &str) {
    let (name, digest) = image.split_once('@').unwrap_or((image, ""));
    let name = name.strip_prefix("docker.io/library/").or(name.strip_prefix("docker.io/")).unwrap_or(name);
    (name.strip_suffix(":latest").unwrap_or(name), digest)
}

/// Keeps the resolved digest and platforms when a client never saw them and so cannot send them back. Otherwise scaling
/// a service could deploy a tag that has moved. As in Docker, a forced update resolves the tag again.
fn keep_resolved_image(spec: &mut ServiceSpec, spelling: &Spelling, before: &ServiceSpec) {
    let (Some(hidden), Some(old)) = (&before.spelling, before.task.containers.first()) else { return };
    let task = Arc::make_mut(&mut spec.task);
    let Some(container) = task.containers.first_mut().filter(|it| it.image == old.image) else { return };
    if hidden.omits_digest && task.force == before.task.force {
        container.image_digest.clone_from(&old.image_digest);
    }
    if hidden.omits_platforms && spelling.omits_platforms {
        task.placement.platforms.clone_from(&before.task.placement.platforms);
    }
}

/// Replaces network names in the request with IDs, as Docker returns them, and moves an old client's top-level
/// `Networks` into the task template.
fn resolve_networks(sent: &mut Json, network_id: impl Fn(&str) -> Option<NetworkId>) {
    let lists = [NETWORKS_POINTER, "/Networks"].map(|path| {
        let list = sent.pointer(path).and_then(Json::as_array).cloned().unwrap_or_default();
        set_at_pointer(sent, path, Json::Null);
        list
    });
    let Some(mut networks) = lists.into_iter().find(|list| !list.is_empty()) else { return };
    for network in &mut networks {
        if let Some(id) = network["Target"].as_str().and_then(&network_id) {
            network["Target"] = id.to_string().into();
        }
    }
    set_at_pointer(sent, NETWORKS_POINTER, networks.into());
}

fn collect_differences(path: &str, model: &Json, sent: &Json, differences: &mut Vec<Difference>) {
    match (model, sent) {
        _ if model == sent => {}
        (Json::Object(model_fields), Json::Object(sent_fields)) => {
            for key in model_fields.keys().chain(sent_fields.keys()).collect::<BTreeSet<_>>() {
                let is_filled_in = SERVER_SET_KEYS.contains(&key.as_str())
                    || model[key] == json!({})
                    || path.is_empty() && key == "Name";
                if sent_fields.contains_key(key) || !is_filled_in {
                    // Escape the key for use in a JSON pointer (RFC 6901).
                    let path = format!("{path}/{}", key.replace('~', "~0").replace('/', "~1"));
                    collect_differences(&path, &model[key], &sent[key], differences);
                }
            }
        }
        (Json::Array(model), Json::Array(sent)) if model.len() == sent.len() => {
            for (index, (model, sent)) in model.iter().zip(sent).enumerate() {
                collect_differences(&format!("{path}/{index}"), model, sent, differences);
            }
        }
        // Record no difference for platforms: `Spelling::omits_platforms` covers an empty list.
        _ if path == PLATFORMS_POINTER => {}
        _ => differences.push((path.to_owned(), model.clone(), sent.clone())),
    }
}

/// Renders a spec as the client wrote it, by applying the recorded differences from the canonical JSON that are still
/// valid.
fn apply_spelling(spec: &ServiceSpec, differences: &str) -> Json {
    let canonical = to_json(sparse_spec(spec));
    let mut differences: Vec<Difference> = serde_json::from_str(differences).unwrap_or_default();
    differences.retain(|(path, model, _)| canonical.pointer(path).unwrap_or(&Json::Null) == model);
    if differences.is_empty() {
        return canonical;
    }
    let mut respelled = canonical.clone();
    differences.into_iter().for_each(|(path, _, sent)| set_at_pointer(&mut respelled, &path, sent));
    // Use the client's form only if it still parses to the same spec: a value's meaning can depend on adjacent fields,
    // which another client may have changed.
    let parse = |json| parse_to_spec(json, AbsentKeys::Kept(spec));
    if parse(&respelled).is_some_and(|sent_spec| Some(sent_spec) == parse(&canonical)) {
        respelled
    } else {
        canonical
    }
}

fn parse_to_spec(json: &Json, absent: AbsentKeys) -> Option<ServiceSpec> {
    let mut spec =
        read::parse_service(json, absent).ok()?.0.resolve_networks(str::parse::<NetworkRef>).ok()?;
    apply_job_defaults(&mut spec);
    Some(spec)
}

fn to_json(spec: Struct) -> Json {
    serde_json::from_str(&Value::from(spec).to_json()).unwrap_or_default()
}

/// Sets the value at a JSON pointer if its parent exists. Null removes a key.
fn set_at_pointer(json: &mut Json, path: &str, value: Json) {
    let Some((parent, key)) = path.rsplit_once('/') else { return };
    let key = key.replace("~1", "/").replace("~0", "~");
    match json.pointer_mut(parent) {
        Some(Json::Object(object)) if value.is_null() => drop(object.remove(&key)),
        Some(Json::Object(object)) => drop(object.insert(key, value)),
        Some(Json::Array(list)) => {
            if let Some(item) = key.parse().ok().and_then(|index: usize| list.get_mut(index)) {
                *item = value;
            }
        }
        _ => {}
    }
}
