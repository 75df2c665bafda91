//! Gets and lists objects, as JSON, tables or metadata.

use crate::call::{Call, Target};
use crate::error::{ApiError, Result};
use crate::filter::Filter;
use crate::response::{self, Response};
use crate::{usage, versions};
use http::StatusCode;
use rswarm_control::Timestamp;
use rswarm_control::rules::access::{Action, View};
use rswarm_kubernetes::json::{items_mut, object_mut};
use rswarm_kubernetes::object::Object;
use rswarm_kubernetes::resource::Resource;
use rswarm_kubernetes::status;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;
use tokio::sync::Semaphore;

/// Limits how many object lists are computed concurrently, which bounds their CPU and memory use on the manager.
static LIST_PERMITS: Semaphore = Semaphore::const_new(4);

/// Which objects a client wants, and in which form.
#[derive(Clone)]
pub(crate) struct Query {
    pub resource: &'static Resource,
    pub target: Target,
    filter: Filter,
    form: ResponseFormat,
}

#[derive(Clone, Copy)]
enum ResponseFormat {
    Objects,
    Metadata,
    Table { has_objects: bool },
}

pub(crate) async fn get(call: &mut Call, resource: &'static Resource) -> Result<Response> {
    let query = Query::new(call, resource)?;
    let view = call.view().await?;
    let mut objects = query.select(&view).await?;
    usage::add_to_autoscalers(call, &view, &mut objects).await;
    query.warn_about_placeholders(call, &view, &objects);
    let object = objects.pop().ok_or_else(|| not_found(resource, &call.target.name))?;
    Ok(response::json(StatusCode::OK, &query.render(object)))
}

/// Lists all objects in one response. `limit` is ignored, which the Kubernetes API allows.
pub(crate) async fn list(call: &mut Call, resource: &'static Resource) -> Result<Response> {
    let query = Query::new(call, resource)?;
    let view = call.view().await?;
    if call.param("resourceVersionMatch") == Some("Exact")
        && call.number("resourceVersion")? != Some(view.applied_index())
    {
        return Err(ApiError::expired());
    }
    let mut objects = query.select(&view).await?;
    query.check_helm_records(call, &objects)?;
    usage::add_to_autoscalers(call, &view, &mut objects).await;
    query.warn_about_placeholders(call, &view, &objects);
    run_blocking(move || response::json(StatusCode::OK, &query.render_list(objects, view.applied_index())))
        .await
}

pub(crate) fn not_found(resource: &Resource, name: &str) -> ApiError {
    ApiError::not_found(&group_resource(resource), name)
}

/// A resource's name in messages, such as `deployments.apps`.
pub(crate) fn group_resource(resource: &Resource) -> String {
    format!("{}.{}", resource.plural, resource.group()).trim_end_matches('.').to_owned()
}

/// Runs CPU-heavy work, such as listing objects, on a blocking thread with limited concurrency.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    let permit = LIST_PERMITS.acquire().await;
    Ok(tokio::task::spawn_blocking(move || (work(), permit)).await.map_err(ApiError::internal)?.0)
}

impl Query {
    pub fn new(call: &Call, resource: &'static Resource) -> Result<Self> {
        let form = if call.accepts("as=Table") {
            ResponseFormat::Table { has_objects: call.param("includeObject") == Some("Object") }
        } else if call.accepts("as=PartialObjectMetadata") {
            ResponseFormat::Metadata
        } else {
            ResponseFormat::Objects
        };
        Ok(Self { resource, target: call.target.clone(), filter: Filter::new(call)?, form })
    }

    /// Refuses Helm's query for its releases if the caller cannot read one, because Helm would skip that and report success.
    fn check_helm_records(&self, call: &Call, objects: &[Object]) -> Result<()> {
        let selector = call.param("labelSelector").unwrap_or_default();
        let is_helm = self.resource.kind == "Secret"
            && matches!(self.form, ResponseFormat::Objects)
            && selector.split(',').any(|term| term == "owner=helm");
        for object in objects.iter().filter(|_| is_helm) {
            call.caller.require(Action::WriteFileObject, object.namespace())?;
        }
        Ok(())
    }

    /// Warns if the response has Secrets whose values are replaced by placeholders. Otherwise a Helm chart could hash a
    /// placeholder without anyone noticing.
    fn warn_about_placeholders(&self, call: &mut Call, view: &View, objects: &[Object]) {
        let is_hidden = |it: &Object| {
            let is_readable =
                view.manifest(it.namespace(), it.kind(), it.name()).is_some_and(|it| it.is_readable);
            !(is_readable && call.caller.can(Action::WriteFileObject, it.namespace()))
        };
        if self.resource.kind == "Secret"
            && matches!(self.form, ResponseFormat::Objects)
            && objects.iter().any(is_hidden)
        {
            call.warnings.push(
                "Secrets are write-only, so their values are placeholders; only editors can read Helm's Secrets"
                    .into(),
            );
        }
    }

    /// Returns the objects that match this query in a snapshot of the cluster state.
    pub async fn select(&self, view: &View) -> Result<Vec<Object>> {
        let Self { resource, target, filter, .. } = self.clone();
        let view = view.clone();
        run_blocking(move || {
            let mut objects = match target.name.as_str() {
                "" => status::list(&view, resource, target.namespace.as_deref()),
                name => Vec::from_iter(status::get(&view, resource, target.namespace_or_empty(), name)),
            };
            objects.retain(|object| filter.matches(object));
            objects
        })
        .await
    }

    /// Returns those of the objects with these namespaces and names that match this query.
    pub async fn select_named(&self, view: &View, names: BTreeSet<(String, String)>) -> Result<Vec<Object>> {
        let Self { resource, target, filter, .. } = self.clone();
        let view = view.clone();
        run_blocking(move || {
            let names = names.iter().filter(|(_, name)| target.name.is_empty() || target.name == *name);
            let objects = names.filter_map(|(namespace, name)| status::get(&view, resource, namespace, name));
            objects.filter(|object| filter.matches(object)).collect()
        })
        .await
    }

    pub fn render(&self, object: Object) -> Value {
        match self.form {
            ResponseFormat::Objects => versions::convert(object, &self.target.api_version).0,
            ResponseFormat::Metadata => only_metadata(&object.0),
            ResponseFormat::Table { .. } => {
                let version = object.at("metadata.resourceVersion").text().parse().unwrap_or_default();
                self.render_list(vec![object], version)
            }
        }
    }

    /// Renders an object that has only metadata, for a watch's `BOOKMARK` event.
    pub fn render_empty(&self, metadata: Value) -> Value {
        let (api_version, kind) = self.item_type();
        json!({"apiVersion": api_version, "kind": kind, "metadata": metadata})
    }

    fn item_type(&self) -> (&str, &str) {
        match self.form {
            ResponseFormat::Objects => (&self.target.api_version, self.resource.kind),
            ResponseFormat::Metadata => ("meta.k8s.io/v1", "PartialObjectMetadata"),
            ResponseFormat::Table { .. } => ("meta.k8s.io/v1", "Table"),
        }
    }

    fn render_list(&self, objects: Vec<Object>, version: u64) -> Value {
        let mut list;
        if let ResponseFormat::Table { has_objects } = self.form {
            let now = Timestamp(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
            list = status::table(self.resource, &objects, now);
            for row in items_mut(&mut list, "rows").iter_mut().filter(|_| !has_objects) {
                row["object"] = only_metadata(&row["object"]);
            }
        } else {
            let (api_version, kind) = self.item_type();
            list = json!({"apiVersion": api_version, "kind": format!("{kind}List")});
            list["items"] = objects.into_iter().map(|object| self.render(object)).collect();
        }
        set_version(&mut list, version);
        list
    }
}

pub(crate) fn set_version(object: &mut Value, index: u64) {
    object_mut(object, "metadata")["resourceVersion"] = index.to_string().into();
}

fn only_metadata(object: &Value) -> Value {
    json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata", "metadata": object["metadata"]})
}
