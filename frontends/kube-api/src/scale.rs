//! The `scale` subresource: a workload's replica count.

use crate::call::Call;
use crate::error::{ApiError, Result};
use crate::response::{self, Response};
use crate::{read, write};
use http::{Method, StatusCode};
use rswarm_kubernetes::json::{Json as _, object_mut};
use rswarm_kubernetes::object::Object;
use rswarm_kubernetes::resource::Resource;
use rswarm_kubernetes::status;
use serde_json::{Map, json};

pub(crate) fn is_scalable(resource: &Resource) -> bool {
    matches!(resource.kind, "Deployment" | "StatefulSet" | "ReplicaSet" | "ReplicationController")
}

pub(crate) async fn serve(call: &mut Call, resource: &'static Resource) -> Result<Response> {
    let missing = read::not_found(resource, &call.target.name);
    let workload = if call.method == Method::GET {
        status::get(&*call.view().await?, resource, call.target.namespace_or_empty(), &call.target.name)
            .ok_or(missing)?
    } else {
        write::modify(call, resource, |call, current| rescale(call, current.ok_or_else(|| missing.clone())?))
            .await?
            .1
    };
    Ok(response::json(StatusCode::OK, &to_scale(&workload).0))
}

fn rescale(call: &Call, workload: &Object) -> Result<Object> {
    let mut scale = to_scale(workload);
    let mut workload = workload.clone();
    match call.method {
        Method::PUT => scale.0 = call.json()?,
        _ => call.patch(&mut scale)?,
    }
    // A missing `replicas` means zero, so reject unknown fields; otherwise a typo would scale the workload to zero.
    let is_valid =
        scale.name() == workload.name() && scale.0["spec"].entries().all(|(key, _)| key == "replicas");
    let replicas =
        scale.0["spec"].get("replicas").map_or(Some(0), |it| it.integer::<u32>()).filter(|_| is_valid);
    let replicas = replicas.ok_or_else(|| {
        ApiError::invalid("a Scale needs the workload's name, and a spec with only a nonnegative `replicas`")
    })?;
    object_mut(&mut workload.0, "spec")["replicas"] = replicas.into();
    for key in ["uid", "resourceVersion"] {
        object_mut(&mut workload.0, "metadata")[key] = scale.0["metadata"][key].clone();
    }
    Ok(workload)
}

fn to_scale(workload: &Object) -> Object {
    let keys = ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"];
    let metadata = Map::from_iter(keys.map(|key| (key.to_owned(), workload.0["metadata"][key].clone())));
    let labels = workload.at("spec.template.metadata.labels").string_map();
    let selector = Vec::from_iter(labels.iter().map(|(key, value)| format!("{key}={value}"))).join(",");
    let [desired, running] =
        ["spec", "status"].map(|it| workload.0[it]["replicas"].as_u64().unwrap_or_default());
    Object(json!({
        "apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": metadata,
        "spec": {"replicas": desired}, "status": {"replicas": running, "selector": selector},
    }))
}
