//! Secrets and configs. They differ only in their URL path, and in that a secret's data is never returned.

use crate::{AUTHOR, Api, Call, Client, Failure, Filters, Reply, pb, versions};
use bytes::Bytes;
use http::StatusCode;
use rswarm_control::model::{Content, ContentKind};
use rswarm_formats::docker::content::render_content;
use rswarm_formats::docker::value::Value;
use rswarm_formats::docker::{get_ignoring_case, read};
use rswarm_formats::draft::ContentDraft;
use serde_json::json;

pub(crate) async fn list(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let filters = Filters::read(call.query("filters"), &["id", "label", "name", "names"])?;
    let contents: Vec<(Content, _)> = api.client().fetch_contents(kind(call).into(), &[], true).await?;
    let matching = contents.iter().filter(|(content, _)| passes_filters(&filters, content));
    let rendered: Vec<Value> = matching.map(|(of, bytes)| render_content(of, bytes.as_deref())).collect();
    Ok(Reply::value(&rendered.into()))
}

pub(crate) async fn inspect(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let kind = kind(call);
    let name = call.path[1].clone();
    let (content, bytes) = find(&mut api.client(), kind, &name).await?;
    Ok(Reply::value(&render_content(&content, bytes.as_deref())))
}

pub(crate) async fn create(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let kind = kind(call);
    let (ContentDraft { name, labels, template, bytes, .. }, _) =
        read::parse_content(&call.read_json().await?, kind)?;
    // Reject empty data, as Docker does. Scripts rely on this to catch a failed command that is piped in.
    if bytes.0.is_empty() {
        return Err(Failure::invalid(format!("{kind} {}: the data is empty", name.escape_debug())));
    }
    let mut client = api.client();
    let request = pb::CreateContentRequest {
        kind: pb::ContentKind::from(kind).into(),
        name,
        labels,
        template,
        payload: client.add_payload(bytes.0.to_vec().into()).await?,
    };
    let created = client.control.create_content(request).await?.into_inner();
    Ok(Reply::json(&json!({ "ID": created.id })).status(StatusCode::CREATED))
}

/// Updates the labels or data of a secret or config. Docker rejects changes to the data; rswarm accepts them and
/// updates the affected services, so that a stack can be redeployed after one of its files has changed.
pub(crate) async fn update(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let kind = kind(call);
    let name = call.path[1].clone();
    let version = versions::read(call)?;
    let json = call.read_json().await?;
    let (draft, _) = read::parse_content(&json, kind)?;
    let mut client = api.client();
    let (before, _) = find(&mut client, kind, &name).await?;
    if draft.name != before.name || (draft.template && !before.template) {
        return Err(Failure::invalid(format!("only the labels and the data of a {kind} can change")));
    }
    let has_data = get_ignoring_case(&json, "Data").as_str().is_some_and(|data| !data.is_empty());
    let payload =
        if has_data { client.add_payload(draft.bytes.0.to_vec().into()).await? } else { String::new() };
    let request = pb::UpdateContentRequest {
        kind: pb::ContentKind::from(kind).into(),
        content: before.id.to_string(),
        version,
        labels: draft.labels,
        replace_labels: true,
        payload,
        author: AUTHOR.to_owned(),
    };
    client.control.update_content(request).await?;
    Ok(Reply::empty(StatusCode::OK))
}

pub(crate) async fn remove(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let kind = pb::ContentKind::from(kind(call)).into();
    let request = pb::RemoveContentRequest { kind, content: call.path[1].clone() };
    api.client().control.remove_content(request).await?;
    Ok(Reply::empty(StatusCode::NO_CONTENT))
}

fn kind(call: &Call) -> ContentKind {
    if call.path[0] == "secrets" { ContentKind::Secret } else { ContentKind::Config }
}

async fn find(
    client: &mut Client,
    kind: ContentKind,
    name: &str,
) -> Result<(Content, Option<Bytes>), Failure> {
    let found = client.fetch_contents(kind.into(), &[name.to_owned()], true).await?.into_iter().next();
    found.ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, format!("{kind} {name} not found")))
}

/// The `name` filter matches a prefix, and `names` matches exactly.
fn passes_filters(filters: &Filters, content: &Content) -> bool {
    filters.passes("id", |id| content.id.to_string().starts_with(id))
        && filters.passes("name", |name| content.name.starts_with(name))
        && filters.passes("names", |name| content.name == name)
        && filters.matches_object_labels(&content.name, &content.labels)
}
