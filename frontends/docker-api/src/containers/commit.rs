//! Saves a container's files as an image.

use super::Containers;
use crate::images::join_reference;
use crate::{Api, Call, Failure, Reply, pb};
use http::StatusCode;
use rswarm_proto::v1::task_action_request::What;
use serde_json::{Value as Json, json};

const BODY_BYTES_MAX: usize = 64 << 10;

pub(crate) async fn commit(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let body = call.read_bytes(BODY_BYTES_MAX).await?;
    if !body.is_empty() && !serde_json::from_slice(&body).is_ok_and(|config| is_unset(&config)) {
        return Err(Failure::unsupported(
            "rswarm does not support a configuration in the body of a commit; pass Dockerfile instructions as `changes`",
        ));
    }
    let options = pb::CommitOptions {
        tag: match call.query("repo") {
            "" => String::new(),
            repository => join_reference(repository, call.query("tag")),
        },
        author: call.query("author").to_owned(),
        message: call.query("comment").to_owned(),
        changes: call
            .query_values("changes")
            .filter(|change| !change.is_empty())
            .map(str::to_owned)
            .collect(),
        no_pause: !call.query("pause").is_empty() && !call.query_flag("pause"),
    };
    let name = call.query("container");
    if name.is_empty() {
        return Err(Failure::invalid("the parameter `container` is required"));
    }
    let mut client = api.client();
    let task = Containers::fetch(&mut client).await?.find(name)?.state.task.clone();
    let request = pb::TaskActionRequest {
        task,
        what: What::Commit.into(),
        commit: Some(options),
        ..Default::default()
    };
    let image = client.containers.ask(request).await?.into_inner().image.unwrap_or_default();
    Ok(Reply::json(&json!({ "Id": image.image_id })).status(StatusCode::CREATED))
}

/// Whether a container configuration is null or has only zero values, which typed clients send instead of omitting it.
fn is_unset(value: &Json) -> bool {
    match value {
        Json::Object(fields) => fields
            .values()
            .all(|field| [json!(null), json!(false), json!(""), json!([]), json!({})].contains(field)),
        other => other.is_null(),
    }
}
