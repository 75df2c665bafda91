//! Creates, replaces, patches and deletes objects. The leader receives whole objects, or configurations to apply, with
//! the version that they replace.

use crate::call::Call;
use crate::error::{ApiError, Result};
use crate::read::{self, Query, group_resource};
use crate::response::{self, Response};
use crate::{store, versions};
use http::{Method, StatusCode};
use rswarm_control::rules::access::View;
use rswarm_kubernetes::json::{Json as _, object_mut};
use rswarm_kubernetes::object::Object;
use rswarm_kubernetes::operation::Operation;
use rswarm_kubernetes::resource::Resource;
use rswarm_kubernetes::status;
use rswarm_kubernetes::write::{dry_run_result, is_derived, is_read_only};
use rswarm_proto::secret::{encode_base36, random_bytes};
use serde_json::Value;

/// The maximum number of retries after a write conflict. One writer succeeds in each round, so this many clients can
/// write the same object concurrently.
const RETRIES_MAX: usize = 64;
/// The kinds whose deletion Kubernetes answers with the object instead of a `Status`, which typed clients rely on.
const KINDS_RETURNED_ON_DELETION: [&str; 7] = [
    "Pod",
    "Service",
    "ServiceAccount",
    "ResourceQuota",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "StorageClass",
];
/// The part of `generateName` that fits into a DNS label with the random suffix.
const NAME_PREFIX_CHARS_MAX: usize = 58;

pub(crate) async fn create(call: &mut Call, resource: &'static Resource) -> Result<Response> {
    let mut object = Object(call.json()?);
    let prefix: String =
        object.at("metadata.generateName").text().chars().take(NAME_PREFIX_CHARS_MAX).collect();
    call.target.name = match object.name() {
        "" if prefix.is_empty() => {
            return Err(ApiError::invalid("metadata.name or metadata.generateName is required"));
        }
        "" => prefix + &encode_base36(&random_bytes::<8>(), 5),
        name => name.to_owned(),
    };
    // Drop `uid` and `resourceVersion`, which manifests copied from existing objects often still contain.
    for key in ["uid", "resourceVersion"] {
        rswarm_kubernetes::json::remove(object_mut(&mut object.0, "metadata"), key);
    }
    let (code, object) = modify(call, resource, |_, _| Ok(object.clone())).await?;
    Ok(response::json(code, &versions::convert(object, &call.target.api_version).0))
}

pub(crate) async fn update(call: &mut Call, resource: &'static Resource) -> Result<Response> {
    let change = |call: &mut Call, current: Option<&Object>| match current {
        _ if call.is_apply() => parse_apply_body(call),
        None => Err(read::not_found(resource, &call.target.name)),
        Some(_) if call.method == Method::PUT => Ok(Object(call.json()?)),
        Some(current) => {
            versions::check_lossless(current, &call.target.api_version)?;
            let mut object = versions::convert(current.clone(), &call.target.api_version);
            call.patch(&mut object).map(|()| object)
        }
    };
    let (code, object) = modify(call, resource, change).await?;
    Ok(response::json(code, &versions::convert(object, &call.target.api_version).0))
}

/// Deletes one object, or all that match the selectors.
pub(crate) async fn delete(call: &mut Call, resource: &'static Resource) -> Result<Response> {
    let options = call.json()?;
    let view = call.view().await?;
    let query = Query::new(call, resource)?;
    let mut objects = query.select(&view).await?;
    objects.retain(|object| !status::is_orphaned(&view, object));
    if objects.is_empty() && !call.target.name.is_empty() {
        return Err(read::not_found(resource, &call.target.name));
    }
    let orphans = options["propagationPolicy"].as_str().or(call.param("propagationPolicy")) == Some("Orphan")
        || options["orphanDependents"].is_true()
        || call.flag("orphanDependents");
    let mut deletions = Vec::new();
    for object in &objects {
        if orphans && object.kind() != "Pod" && object.pod_template().is_some() {
            return Err(ApiError::invalid(
                "pods cannot outlive their workload; delete it without --cascade=orphan",
            ));
        }
        // A pod of a workload ends by an eviction, which takes one pod at a time.
        if object.kind() == "Pod" && is_derived(&view, object) {
            return Err(read_only(object));
        }
        let version = stored_version(&view, object)?;
        check_preconditions(resource, object, version, &options["preconditions"])?;
        deletions.push((object.key(), version.filter(|_| options["preconditions"].is_object())));
    }
    if !deletions.is_empty() {
        store::delete(call, deletions).await?;
    }
    let returns_object = !call.target.name.is_empty() && KINDS_RETURNED_ON_DELETION.contains(&resource.kind);
    Ok(match objects.pop().filter(|_| returns_object) {
        Some(object) => response::json(StatusCode::OK, &query.render(object)),
        None => response::success(StatusCode::OK),
    })
}

/// Does a read-modify-write of the request's object with `change`, retrying on conflicts. Returns the HTTP status and
/// the stored object.
pub(crate) async fn modify(
    call: &mut Call,
    resource: &'static Resource,
    change: impl Fn(&mut Call, Option<&Object>) -> Result<Object>,
) -> Result<(StatusCode, Object)> {
    let target = call.target.clone();
    let find = |view: &View| {
        status::get(view, resource, target.namespace_or_empty(), &target.name)
            .filter(|found| !status::is_orphaned(view, found))
    };
    for _ in 0..=RETRIES_MAX {
        call.warnings.clear();
        let view = call.view().await?;
        let current = find(&view);
        // Scripts for 0.2.0 have to create the default ServiceAccount.
        let exists = |object: &Object| object.kind() != "ServiceAccount" || !is_derived(&view, object);
        if current.as_ref().is_some_and(exists) && call.method == Method::POST {
            return Err(ApiError::name_taken(&group_resource(resource), &target.name));
        }
        let version = current.as_ref().map_or(Ok(None), |it| stored_version(&view, it))?;
        let mut object = change(call, current.as_ref())?;
        fill_identity_from_url(call, resource, &mut object)?;
        if let Some(current) = &current {
            check_preconditions(resource, current, version, &object.0["metadata"])?;
        }
        let operation = Operation::find(&call.caller, &view, current.as_ref(), &object);
        let result = match operation.filter(|_| !call.is_apply()) {
            Some(operation) => crate::operate::run(operation, call).await.map(|()| object),
            None => store::put(call, &object, version).await,
        };
        let prepared = match result {
            Err(error) if error.status == StatusCode::CONFLICT && error.causes.is_empty() => {
                // Retry a version conflict or a concurrent creation, but not a name clash with an object of another
                // kind, which would persist.
                if error.reason == "Conflict" || current.is_none() && find(&call.view().await?).is_some() {
                    continue;
                }
                return Err(error);
            }
            result => result?,
        };
        // Read the object back, but ignore failures, because the write has already succeeded.
        let stored = match &current {
            _ if !call.is_dry_run() => call.view().await.ok().and_then(|view| find(&view)),
            current => current.as_ref().map(|it| dry_run_result(prepared.clone(), it)),
        };
        return Ok((
            if current.is_some() { StatusCode::OK } else { StatusCode::CREATED },
            stored.unwrap_or(prepared),
        ));
    }
    Err(conflict(resource, &target.name))
}

/// The body of a server-side apply. The leader merges it, because only the leader can compare the values of Secrets.
fn parse_apply_body(call: &Call) -> Result<Object> {
    let object = Object(call.json()?);
    if !object.at("metadata.managedFields").items().is_empty() {
        return Err(ApiError::bad_request("metadata.managedFields must be nil"));
    }
    Ok(object)
}

/// Completes an object's type and name from the URL, and rejects one that contradicts it.
fn fill_identity_from_url(call: &Call, resource: &Resource, object: &mut Object) -> Result<()> {
    let set = |parent: &mut Value, key: &str, expected: &str| {
        if !expected.is_empty() && !["", expected].contains(&parent[key].text()) {
            return Err(ApiError::bad_request(format!(
                "the object's {key} differs from {expected:?} in the URL"
            )));
        }
        parent[key] = if expected.is_empty() { Value::Null } else { expected.into() };
        Ok(())
    };
    if !object.0.is_object() {
        return Err(ApiError::bad_request("the request body or patch result must be a JSON object"));
    }
    set(&mut object.0, "apiVersion", &call.target.api_version)?;
    set(&mut object.0, "kind", resource.kind)?;
    let metadata = object_mut(&mut object.0, "metadata");
    set(metadata, "name", &call.target.name)?;
    set(metadata, "namespace", call.target.namespace_or_empty())
}

/// Returns the version of an object's stored manifest, if it has one. Fails if the object is read-only.
fn stored_version(view: &View, object: &Object) -> Result<Option<u64>> {
    if is_read_only(view, object) {
        return Err(read_only(object));
    }
    Ok(view.manifest(object.namespace(), object.kind(), object.name()).map(|manifest| manifest.version))
}

fn read_only(object: &Object) -> ApiError {
    let message = format!(
        "{} is read-only, because it was not created from a manifest; change its owner, or use the rswarm command",
        object.key()
    );
    ApiError::new(StatusCode::FORBIDDEN, message)
}

/// Checks the `uid` and `resourceVersion` that a client expects. A change of only the status is no conflict.
fn check_preconditions(
    resource: &Resource,
    current: &Object,
    stored: Option<u64>,
    expected: &Value,
) -> Result<()> {
    let version = expected["resourceVersion"].text();
    let is_current =
        version.is_empty() || version.parse().is_ok_and(|client_version: u64| Some(client_version) >= stored);
    let is_same = ["", current.at("metadata.uid").text()].contains(&expected["uid"].text());
    if is_current && is_same { Ok(()) } else { Err(conflict(resource, current.name())) }
}

fn conflict(resource: &Resource, name: &str) -> ApiError {
    let message = format!(
        "{} {name:?}: the object has been modified; apply your changes to the latest version and try again",
        group_resource(resource)
    );
    ApiError::new(StatusCode::CONFLICT, message)
}
