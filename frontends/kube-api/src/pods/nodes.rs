//! `kubectl cordon`, `uncordon`, `label node` and `taint`.

use super::target;
use crate::call::Call;
use crate::error::{ApiError, Result};
use crate::response::{self, Response};
use http::{Method, StatusCode};
use rswarm_control::model::Labels;
use rswarm_kubernetes::json::Json as _;
use rswarm_kubernetes::object::Object;
use rswarm_kubernetes::status;
use rswarm_proto::v1 as pb;
use serde_json::Value;
use std::collections::BTreeSet;

pub(super) async fn update(call: &mut Call) -> Result<Response> {
    let state = call.view().await?;
    let old = target::find_object(call, &state, "Node")?;
    let node =
        status::find_node(&state, old.name()).ok_or_else(|| ApiError::not_found("nodes", old.name()))?;
    let mut new = old.clone();
    if call.method == Method::PUT {
        new = Object(call.json()?);
    } else {
        call.patch(&mut new)?;
    }
    let version = new.at("metadata.resourceVersion").text();
    if !version.is_empty() && version != old.at("metadata.resourceVersion").text() {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            "the node has been modified; read it again and retry",
        ));
    }
    let request = pb::UpdateNodeRequest {
        node: node.id.to_string(),
        ..build_update_request(&old, &new, &node.labels)?
    };
    if !call.is_dry_run() {
        call.client.control.update_node(request).await?;
        let state = call.view().await?;
        new = target::find_object(call, &state, "Node")?;
    }
    Ok(response::json(StatusCode::OK, &new.0))
}

/// Builds the node update request from the old and new Node objects. Only `own_labels`, which users have set, can be
/// changed or removed; the other labels describe the machine.
fn build_update_request(old: &Object, new: &Object, own_labels: &Labels) -> Result<pb::UpdateNodeRequest> {
    for (section, writable) in
        [("metadata", ["labels", "resourceVersion"]), ("spec", ["unschedulable", "taints"])]
    {
        let mut changed = new.0[section].entries().filter(|(key, value)| old.0[section][*key] != **value);
        if let Some((key, _)) =
            changed.find(|(key, value)| !writable.contains(&key.as_str()) && !value.is_null())
        {
            return Err(ApiError::invalid(format!(
                "{section}.{key}: only a node's labels, taints and `unschedulable` can be changed"
            )));
        }
    }
    let before = old.labels().string_map();
    let after = new.labels().string_map();
    if let Some((key, _)) =
        before.iter().find(|(key, value)| !own_labels.contains_key(*key) && after.get(*key) != Some(*value))
    {
        return Err(ApiError::invalid(format!(
            "the label {key} describes the machine and cannot be changed"
        )));
    }
    let [was_cordoned, is_cordoned] = [old, new].map(|node| node.0["spec"]["unschedulable"].is_true());
    let availability = if is_cordoned { pb::Availability::Pause } else { pb::Availability::Active };
    let old_taints = taints(old);
    let new_taints = taints(new);
    Ok(pb::UpdateNodeRequest {
        availability: (was_cordoned != is_cordoned).then_some(availability.into()),
        labels_rm: before.keys().filter(|key| !after.contains_key(*key)).cloned().collect(),
        labels_add: after.into_iter().filter(|(key, value)| before.get(key) != Some(value)).collect(),
        taints_add: new_taints.difference(&old_taints).cloned().collect(),
        taints_rm: old_taints.difference(&new_taints).cloned().collect(),
        ..Default::default()
    })
}

/// The taints as `KEY[=VALUE]:EFFECT`.
fn taints(node: &Object) -> BTreeSet<String> {
    let format = |taint: &Value| {
        let [key, value, effect] = ["key", "value", "effect"].map(|field| taint[field].text());
        let effect = match effect {
            "NoSchedule" => "no-schedule",
            "PreferNoSchedule" => "prefer-no-schedule",
            "NoExecute" => "no-execute",
            unknown => unknown,
        };
        if value.is_empty() { format!("{key}:{effect}") } else { format!("{key}={value}:{effect}") }
    };
    node.0["spec"]["taints"].items().iter().map(format).collect()
}
