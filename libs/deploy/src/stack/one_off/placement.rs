//! Finds the node with a service's host paths. The scheduler takes a standalone container only to its volumes.

use super::OneOff;
use crate::failure::Failure;
use crate::{Client, IntoMessage as _, pb};
use anyhow::Result;
use rswarm_client::{decode_all, lists};
use rswarm_control::model::{Constraint, Mount, ServiceSpec, Volume, VolumeScope};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Lets a container run only on the contacted node. Fails if its data is elsewhere, since it would start empty.
pub async fn pin_to_this_node(spec: &mut ServiceSpec, client: &mut Client) -> Result<()> {
    let node = client.brief_status().await?.node_id;
    for volume in cluster_volumes(client).await? {
        let is_elsewhere = volume.single_scope_home_node().is_some_and(|home| home.to_string() != node);
        if is_elsewhere && spec.task.volumes().any(|name| name == volume.name) {
            let message =
                format!("cannot mount a path of this node, because volume {} is on another one", volume.name);
            let help = "pipe the data through standard input or output, or use `rswarm volume export` and `volume import`";
            return Err(Failure::general(message).with_help(help).into());
        }
    }
    pin_to(spec, &node)
}

impl OneOff {
    /// Takes the container to the host paths of `owner`, a stack or a service. Those in `create_paths` are created if no
    /// service has used them yet.
    pub(super) async fn follow_host_paths(
        &mut self,
        client: &mut Client,
        owner: &str,
        create_paths: &BTreeSet<String>,
    ) -> Result<()> {
        let task = self.spec.task.clone();
        let paths: Vec<&str> = task.mounts().filter_map(node_path).collect();
        if paths.is_empty() {
            return Ok(());
        }
        let volumes = cluster_volumes(client).await?;
        let find = |name: &str| volumes.iter().find(|volume| volume.name == name);
        let record = |path: &str| find(&format!("{owner}:{}", path.trim_end_matches('/')));

        for container in &mut Arc::make_mut(&mut self.spec.task).containers {
            let own = container.mounts.iter().filter_map(node_path);
            let new = own.filter(|path| create_paths.contains(*path) && record(path).is_none());
            container.options.created_sources.extend(new.map(str::to_owned));
        }

        if let Some(home) = paths.iter().find_map(|path| record(path)?.single_scope_home_node()) {
            return pin_to(&mut self.spec, &home.to_string());
        }
        if task.volumes().filter_map(find).any(|volume| volume.single_scope_home_node().is_some()) {
            return Ok(());
        }
        if let Some(service) = self.service_id {
            let tasks = lists::tasks(client.clone(), &[service.to_string()], &[]).await?;
            let started = tasks.iter().filter(|task| task.status.running_at.is_some());
            let latest = started.max_by_key(|task| (task.is_live() && task.is_wanted(), task.meta.number));
            if let Some(node) = latest.and_then(|task| task.node) {
                return pin_to(&mut self.spec, &node.to_string());
            }
        }
        // A first `up` prefers this node too.
        if task.placement.constraints.is_empty() {
            pin_to_this_node(&mut self.spec, client).await?;
        }
        Ok(())
    }
}

fn pin_to(spec: &mut ServiceSpec, node: &str) -> Result<()> {
    let constraint: Constraint = format!("node.id=={node}").parse()?;
    let constraints = &mut Arc::make_mut(&mut spec.task).placement.constraints;
    if !constraints.contains(&constraint) {
        constraints.push(constraint);
    }
    Ok(())
}

async fn cluster_volumes(client: &mut Client) -> Result<Vec<Volume>> {
    let listed =
        client.control.list_cluster_volumes(pb::ListClusterVolumesRequest {}).await.into_message()?;
    let volumes: Vec<_> = listed.volumes.into_iter().filter_map(|listed| listed.volume).collect();
    Ok(decode_all(volumes)?)
}

/// The source of a bind mount, if its files may differ between nodes.
fn node_path(mount: &Mount) -> Option<&str> {
    mount
        .writable_data_path()
        .or(mount.read_only_data_path())
        .filter(|_| mount.scope() != VolumeScope::Shared)
}
