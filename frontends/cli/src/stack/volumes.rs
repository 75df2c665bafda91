//! Lists and removes a stack's volumes. They are stored on the nodes where its tasks ran, so the leader asks each node
//! to remove its own.

use crate::{Context, Failure, IntoMessage, pb};
use anyhow::Result;
use pb::remove_set_volumes_response::{Kept, Removed};
use rswarm_client::Client;
use rswarm_control::model::{Mount, STACK_LABEL, ServiceSpec, local_name};
use rswarm_control::reconcile::volumes::matches_volume_pattern;
use std::collections::BTreeSet;
use std::io::Write as _;
use std::time::{Duration, Instant};

/// How long a container may still use a volume after its task has stopped.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The volumes of a stack's services.
#[derive(Default)]
pub struct StackVolumes {
    pub owned: Vec<String>,
    /// The volumes that stay in any case.
    pub external: Vec<String>,
    /// The [patterns](matches_volume_pattern) of the volumes to remove; `None` for all that the stack has created.
    pub only: Option<Vec<String>>,
}

impl StackVolumes {
    pub fn mounted_by(specs: &[&ServiceSpec], stack: &str) -> Self {
        let containers = specs.iter().flat_map(|spec| &spec.task.containers);
        let mut names = Self::default();
        for mount in containers.flat_map(|container| &container.mounts) {
            match (owned_volume_name(mount, stack), mount) {
                (Some(name), _) => names.owned.push(name.to_owned()),
                (None, Mount::Volume { source, .. }) => names.external.push(source.clone()),
                (None, _) => {}
            }
        }
        names
    }

    /// Older daemons ignore `only`, so they are also told what to keep.
    async fn exclude_others(&mut self, client: &mut Client) -> Result<()> {
        let Some(patterns) = &self.only else { return Ok(()) };
        let listed =
            client.control.list_cluster_volumes(pb::ListClusterVolumesRequest {}).await.into_message()?;
        let matches = |patterns: &[String], name: &str| {
            patterns.iter().any(|pattern| matches_volume_pattern(pattern, name))
        };
        let mut others: Vec<_> = listed.volumes.into_iter().map(|volume| volume.name).collect();
        others.retain(|name| !matches(patterns, name) || matches(&self.external, name));
        self.external.extend(others);
        Ok(())
    }
}

/// The name of a volume that belongs to the stack.
fn owned_volume_name<'a>(mount: &'a Mount, stack: &str) -> Option<&'a str> {
    match mount {
        Mount::Volume { source, spec, .. } => {
            spec.labels.get(STACK_LABEL).filter(|owner| *owner == local_name(stack)).map(|_| source.as_str())
        }
        Mount::Bind { .. } | Mount::Tmpfs { .. } => None,
    }
}

/// Removes the stack's volumes from all nodes, and reports offline nodes. Returns those that were not selected.
pub async fn remove(
    cx: &mut Context,
    client: &mut Client,
    stack: &str,
    mut names: StackVolumes,
) -> Result<BTreeSet<String>> {
    let mut unselected = BTreeSet::new();
    if names.only.as_ref().is_some_and(Vec::is_empty) {
        return Ok(unselected);
    }
    names.exclude_others(client).await?;

    let deadline = Instant::now() + IN_USE_TIMEOUT;
    let kept = loop {
        let request = pb::RemoveSetVolumesRequest {
            owner: stack.to_owned(),
            names: names.owned.clone(),
            external: names.external.clone(),
            only: names.only.clone().unwrap_or_default(),
        };
        let removed = client.control.remove_set_volumes(request).await.into_message()?;
        let pb::RemoveSetVolumesResponse { removed, kept, spared } = removed;
        unselected.extend(spared);
        for Removed { node, name } in removed {
            writeln!(cx.out, "volume {name} removed from {node}")?;
        }
        cx.out.flush()?;
        if kept.iter().all(|kept| kept.lost) || Instant::now() >= deadline {
            break kept;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    let (lost, kept): (Vec<Kept>, Vec<Kept>) = kept.into_iter().partition(|kept| kept.lost);
    if !lost.is_empty() {
        write!(cx.err, "{}", offline_volumes_hint(stack, &lost, names.only.is_none()))?;
    }
    if kept.is_empty() {
        return Ok(unselected);
    }
    let reasons: Vec<String> = kept.into_iter().map(|kept| format!("{}: {}", kept.node, kept.why)).collect();
    Err(Failure::general(format!("volumes of `{stack}` remain on {}", reasons.join("; "))).into())
}

fn offline_volumes_hint(stack: &str, lost: &[Kept], is_whole_stack: bool) -> String {
    let nodes: Vec<&str> = lost.iter().map(|volume| volume.node.as_str()).collect();
    let next_step = if is_whole_stack {
        format!("run:\n  rswarm down --volumes -p {stack}")
    } else {
        "repeat this command.".to_owned()
    };
    format!(
        "Volumes of `{stack}` remain on offline nodes: {}. Once they are back online, {next_step}\n",
        nodes.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::VolumeSpec;

    #[test]
    fn offline_nodes_are_listed_with_the_cleanup_command() {
        let lost = |node: &str| Kept { node: node.to_owned(), lost: true, ..Kept::default() };
        let report = offline_volumes_hint("shop", &[lost("n2"), lost("n3")], true);
        assert!(
            report.contains("offline nodes: n2, n3. ") && report.contains("--volumes -p shop\n"),
            "{report}"
        );
    }

    #[test]
    fn only_the_stacks_own_volumes_are_removed() {
        let volume = |source: &str, stack: &str| Mount::Volume {
            source: source.to_owned(),
            target: "/data".to_owned(),
            read_only: false,
            no_copy: false,
            spec: VolumeSpec {
                labels: [(STACK_LABEL.to_owned(), stack.to_owned())].into(),
                ..VolumeSpec::default()
            },
            scope: Default::default(),
            upload: None,
        };
        assert_eq!(owned_volume_name(&volume("files", "shop"), "shop"), Some("files"));
        assert_eq!(owned_volume_name(&volume("files", "blog"), "shop"), None);
    }
}
