//! Secrets and configs. They differ only in their URL path, and in that a secret's data is never returned.

use crate::{AUTHOR, Api, Call, Client, Failure, Filters, Reply, pb, versions};
use bytes::Bytes;
use http::StatusCode;
use rswarm_control::model::{FileObject, FileObjectKind};
use rswarm_formats::docker::file_object::render_file_object;
use rswarm_formats::docker::value::Value;
use rswarm_formats::docker::{get_ignoring_case, read};
use rswarm_formats::draft::FileObjectDraft;
use serde_json::json;

pub(crate) async fn list(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let filters = Filters::read(call.query("filters"), &["id", "label", "name", "names"])?;
    let file_objects: Vec<(FileObject, _)> =
        api.client().fetch_file_objects(kind(call).into(), &[], true).await?;
    let matching = file_objects.iter().filter(|(file_object, _)| passes_filters(&filters, file_object));
    let rendered: Vec<Value> = matching.map(|(of, bytes)| render_file_object(of, bytes.as_deref())).collect();
    Ok(Reply::value(&rendered.into()))
}

pub(crate) async fn inspect(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let kind = kind(call);
    let name = call.path[1].clone();
    let (file_object, bytes) = find(&mut api.client(), kind, &name).await?;
    Ok(Reply::value(&render_file_object(&file_object, bytes.as_deref())))
}

pub(crate) async fn create(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let kind = kind(call);
    let (FileObjectDraft { name, labels, template, bytes, .. }, _) =
        read::parse_file_object(&call.read_json().await?, kind)?;
    // Reject empty data, as Docker does. Scripts rely on this to catch a failed command that is piped in.
    if bytes.0.is_empty() {
        return Err(Failure::invalid(format!("{kind} {}: the data is empty", name.escape_debug())));
    }
    let mut client = api.client();
    let request = pb::CreateFileObjectRequest {
        kind: pb::FileObjectKind::from(kind).into(),
        name,
        labels,
        template,
        payload: client.add_payload(bytes.0.to_vec().into()).await?,
    };
    let created = client.control.create_file_object(request).await?.into_inner();
    Ok(Reply::json(&json!({ "ID": created.id })).status(StatusCode::CREATED))
}

/// Updates the labels or data of a secret or config. Docker rejects changes to the data; rswarm accepts them and
/// updates the affected services, so that a stack can be redeployed after one of its files has changed.
pub(crate) async fn update(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let kind = kind(call);
    let name = call.path[1].clone();
    let version = versions::read(call)?;
    let json = call.read_json().await?;
    let (draft, _) = read::parse_file_object(&json, kind)?;
    let mut client = api.client();
    let (before, _) = find(&mut client, kind, &name).await?;
    if draft.name != before.name || (draft.template && !before.template) {
        return Err(Failure::invalid(format!("only the labels and the data of a {kind} can change")));
    }
    let has_data = get_ignoring_case(&json, "Data").as_str().is_some_and(|data| !data.is_empty());
    let payload =
        if has_data { client.add_payload(draft.bytes.0.to_vec().into()).await? } else { String::new() };
    let request = pb::UpdateFileObjectRequest {
        kind: pb::FileObjectKind::from(kind).into(),
        file_object: before.id.to_string(),
        version,
        labels: draft.labels,
        replace_labels: true,
        payload,
        author: AUTHOR.to_owned(),
    };
    client.control.update_file_object(request).await?;
    Ok(Reply::empty(StatusCode::OK))
}

pub(crate) async fn remove(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let kind = pb::FileObjectKind::from(kind(call)).into();
    let request = pb::RemoveFileObjectRequest { kind, file_object: call.path[1].clone() };
    api.client().control.remove_file_object(request).await?;
    Ok(Reply::empty(StatusCode::NO_CONTENT))
}

fn kind(call: &Call) -> FileObjectKind {
    if call.path[0] == "secrets" { FileObjectKind::Secret } else { FileObjectKind::Config }
}

async fn find(
    client: &mut Client,
    kind: FileObjectKind,
    name: &str,
) -> Result<(FileObject, Option<Bytes>), Failure> {
    let found = client.fetch_file_objects(kind.into(), &[name.to_owned()], true).await?.into_iter().next();
    found.ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, format!("{kind} {name} not found")))
}

/// The `name` filter matches a prefix, and `names` matches exactly.
fn passes_filters(filters: &Filters, file_object: &FileObject) -> bool {
    filters.passes("id", |id| file_object.id.to_string().starts_with(id))
        && filters.passes("name", |name| file_object.name.starts_with(name))
        && filters.passes("names", |name| file_object.name == name)
        && filters.matches_object_labels(&file_object.name, &file_object.labels)
}
