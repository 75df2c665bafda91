//! This node's volumes.

use crate::{Api, Call, Client, Failure, Filters, Reply, pb};
use http::StatusCode;
use rswarm_control::model::{Upload, is_generated_volume_name};
use rswarm_formats::docker::get_ignoring_case;
use rswarm_formats::docker::value::{Struct, Value};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use tonic::Code;

pub(crate) async fn list(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let filters = Filters::read(call.query("filters"), &["dangling", "driver", "label", "name"])?;
    let volumes = list_all(&mut api.client()).await?;
    let names = filters.names()?;
    let dangling = filters.parse_bool("dangling")?;
    let matching = volumes.iter().filter(|volume| {
        dangling.is_none_or(|dangling| dangling == volume.users.is_empty())
            && filters.passes("driver", |driver| driver == "local")
            && names.matches(&volume.name)
            && filters.matches_object_labels(&volume.name, &volume.labels)
    });
    let list = Struct::new("VolumeList")
        .with("Volumes", matching.map(render).collect::<Vec<_>>())
        .with("Warnings", Vec::<String>::new());
    Ok(Reply::value(&list.into()))
}

pub(crate) async fn inspect(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let name = &call.path[1];
    let volumes = list_all(&mut api.client()).await?;
    let found = volumes.iter().find(|volume| volume.name == *name).ok_or_else(|| not_found_error(name))?;
    Ok(Reply::value(&render(found).into()))
}

pub(crate) async fn create(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let request = parse_create_request(&call.read_json().await?)?;
    let created = api.client().local.create_volume(request).await?.into_inner();
    Ok(Reply::value(&render(&created).into()).status(StatusCode::CREATED))
}

pub(crate) async fn remove(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let name = call.path[1].clone();
    let force = call.query_flag("force");
    let mut client = api.client();
    if !force && !list_all(&mut client).await?.iter().any(|volume| volume.name == name) {
        return Err(not_found_error(&name));
    }
    match client.local.remove_volume(pb::RemoveVolumeRequest { name, force }).await {
        // The volume is in use by a container.
        Err(status) if status.code() == Code::FailedPrecondition => {
            Err(Failure { status: StatusCode::CONFLICT, ..status.into() })
        }
        removed => removed.map(|_| Reply::empty(StatusCode::NO_CONTENT)).map_err(Failure::from),
    }
}

pub(crate) async fn prune(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let filters = Filters::read(call.query("filters"), &["all", "label", "label!"])?;
    // Before API 1.42, pruning included named volumes by default.
    let with_named = filters.parse_bool("all")?.unwrap_or_default() || call.version < (1, 42);
    let mut client = api.client();
    let needed = match client.control.list_cluster_volumes(pb::ListClusterVolumesRequest {}).await {
        Ok(listed) => listed.into_inner().volumes,
        // The node is not in a cluster, or its managers are too old to support this call.
        Err(status)
            if matches!(
                status.code(),
                Code::FailedPrecondition | Code::Unimplemented | Code::PermissionDenied
            ) =>
        {
            Vec::new()
        }
        Err(status) => return Err(status.into()),
    };
    let mut removed = Vec::new();
    let mut reclaimed_bytes = 0;
    for volume in list_all(&mut client).await? {
        // Keep volumes whose name contains `/`: they belong to other namespaces.
        let is_needed = volume.name.contains('/')
            || Upload::is_volume(&volume.name)
            || needed.iter().any(|listed| {
                listed.name == volume.name && (listed.is_reserved || !listed.services.is_empty())
            });
        let is_unwanted =
            volume.users.is_empty() && !is_needed && (with_named || is_generated_volume_name(&volume.name));
        if !is_unwanted || !filters.selects_for_pruning(&volume.labels) {
            continue;
        }
        let request = pb::ListVolumesRequest { names: vec![volume.name.clone()], sizes: true };
        let measured = client.local.list_volumes(request).await.ok();
        let size_bytes = measured.and_then(|it| it.into_inner().volumes.pop()?.size_bytes);
        let request = pb::RemoveVolumeRequest { name: volume.name.clone(), force: true };
        match client.local.remove_volume(request).await {
            Ok(_) => {
                removed.push(volume.name);
                reclaimed_bytes += size_bytes.unwrap_or_default();
            }
            // A container has started using the volume in the meantime.
            Err(status) if status.code() == Code::FailedPrecondition => {}
            Err(status) => return Err(status.into()),
        }
    }
    Ok(Reply::json(&json!({ "VolumesDeleted": removed, "SpaceReclaimed": reclaimed_bytes })))
}

async fn list_all(client: &mut Client) -> Result<Vec<pb::Volume>, Failure> {
    let request = pb::ListVolumesRequest::default();
    Ok(client.local.list_volumes(request).await?.into_inner().volumes)
}

fn not_found_error(name: &str) -> Failure {
    Failure::new(StatusCode::NOT_FOUND, format!("get {name}: no such volume"))
}

/// Parses the body of `POST /volumes/create`.
pub(crate) fn parse_create_request(json: &Json) -> Result<pb::CreateVolumeRequest, Failure> {
    let text = |key: &str| get_ignoring_case(json, key).as_str().unwrap_or_default();
    let pairs = |key: &str| {
        let pairs =
            serde_json::from_value::<Option<BTreeMap<String, String>>>(get_ignoring_case(json, key).clone());
        let pairs = pairs.map_err(|error| Failure::invalid(format!("{key}: {error}")))?;
        Ok::<_, Failure>(pairs.unwrap_or_default())
    };
    match text("Driver") {
        "" | "local" => {}
        other => {
            return Err(Failure::new(
                StatusCode::NOT_FOUND,
                format!("volume driver `{other}` not found; only local is supported"),
            ));
        }
    }
    if !get_ignoring_case(json, "ClusterVolumeSpec").is_null() {
        return Err(Failure::unsupported("cluster volumes are not supported; each volume belongs to a node"));
    }
    let labels = pairs("Labels")?;
    let options = pairs("DriverOpts")?;
    Ok(pb::CreateVolumeRequest { name: text("Name").to_owned(), labels, options })
}

fn render(volume: &pb::Volume) -> Struct {
    Struct::new("Volume")
        .with("CreatedAt", Value::time_ms(volume.created_at_ms))
        .with("Driver", "local")
        .with("Labels", &volume.labels)
        .with("Mountpoint", &volume.path)
        .with("Name", &volume.name)
        .with("Options", &volume.options)
        .with("Scope", "local")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_of_dockers_command_line_are_read() {
        let json =
            json!({ "Driver": "local", "DriverOpts": { "type": "tmpfs" }, "Labels": null, "Name": "data" });
        let request = parse_create_request(&json).expect("it is a volume");
        assert_eq!((request.name.as_str(), request.options["type"].as_str()), ("data", "tmpfs"));
        assert!(request.labels.is_empty());
    }

    #[test]
    fn other_drivers_are_rejected() {
        let rejected =
            |json: Json| parse_create_request(&json).expect_err("it is not possible").status.as_u16();
        assert_eq!(rejected(json!({ "Driver": "nfs" })), 404);
        assert_eq!(rejected(json!({ "ClusterVolumeSpec": { "Group": "g" } })), 501);
        assert_eq!(rejected(json!({ "Labels": { "a": 1 } })), 400);
    }
}
