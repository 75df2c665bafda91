//! `rswarm node update --availability drain n2`

use super::{AvailabilityArg, RoleArg};
use crate::service::dry_run::{self, DryRun};
use crate::volume::relocate::evacuate_node;
use crate::{Client, Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_control::model::{HTTP_LABEL, Node, Taint, Toleration};
use rswarm_formats::short;
use rswarm_proto::v1::planned_request::What;
use std::io::Write as _;
use std::time::Duration;

/// How long a drain waits for the dry run that previews its effects.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(5);

/// Update a node
#[derive(Debug, clap::Args)]
pub struct Update {
    /// Hostname, ID, ID prefix or `self`
    pub(super) node: String,
    /// Availability of the node
    #[arg(long, value_enum)]
    availability: Option<AvailabilityArg>,
    /// With `--availability drain`, first move the node's volumes and their services to other nodes
    #[arg(long, requires = "availability", conflicts_with = "dry_run")]
    move_volumes: bool,
    /// Role of the node
    #[arg(long, value_enum)]
    role: Option<RoleArg>,
    /// Add or replace a label
    #[arg(long, value_name = "KEY[=VALUE]", value_parser = short::parse_label)]
    label_add: Vec<(String, String)>,
    /// Remove a label
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    /// Add a taint, which keeps away tasks that do not tolerate it; the effects are no-schedule,
    /// prefer-no-schedule and no-execute
    #[arg(long, value_name = "KEY[=VALUE]:EFFECT")]
    taint_add: Vec<Taint>,
    /// Remove the taints with this key
    #[arg(long, value_name = "KEY[=VALUE][:EFFECT]")]
    taint_rm: Vec<Toleration>,
    /// Whether the node serves HTTP for the cluster's services (all nodes do by default)
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    http: Option<bool>,
    #[command(flatten)]
    dry: DryRun,
}

impl Update {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        if !self.label_rm.is_empty() {
            let (nodes, response) = super::list_nodes(&mut client).await?;
            cx.print_warnings(&self.removal_warnings(super::find(&nodes, &response.self_id, &self.node)?))?;
        }
        let mut labels_add = self.label_add;
        let mut labels_rm = self.label_rm;
        match self.http {
            Some(true) => labels_rm.push(HTTP_LABEL.to_owned()),
            Some(false) => labels_add.push((HTTP_LABEL.to_owned(), "false".to_owned())),
            None => {}
        }
        let request = pb::UpdateNodeRequest {
            node: client.resolve_node_name(&self.node).await?,
            version: 0,
            availability: self.availability.map(|availability| pb::Availability::from(availability).into()),
            role: self.role.map(|role| pb::Role::from(role).into()),
            labels_add: labels_add.into_iter().collect(),
            labels_rm,
            taints_add: self.taint_add.iter().map(ToString::to_string).collect(),
            taints_rm: self.taint_rm.iter().map(ToString::to_string).collect(),
        };
        if self.dry.is_enabled() {
            let error_context = || format!("cannot update `{}`", self.node);
            return self
                .dry
                .print_plan(cx, &mut client, What::UpdateNode(request))
                .await
                .with_context(error_context);
        }
        let drains = self.availability == Some(AvailabilityArg::Drain);
        let mut evacuated_node = None;
        if self.move_volumes {
            anyhow::ensure!(drains, Failure::usage_error("--move-volumes needs `--availability drain`"));
            let (nodes, node_list) = super::list_nodes(&mut client).await?;
            let id =
                evacuated_node.insert(super::find(&nodes, &node_list.self_id, &self.node)?.id.to_string());
            // Move the volumes before the drain, so that tasks keep running while their data is copied.
            evacuate_node(cx, &mut client, id)
                .await
                .with_context(|| format!("`{}` was not drained", self.node))?;
        }
        let (drain_preview, warnings) =
            if drains { drain_preview(&mut client, &request).await } else { Default::default() };
        let updated = client.control.update_node(request).await;
        updated.into_message().with_context(|| format!("cannot update `{}`", self.node))?;
        if let Some(id) = evacuated_node {
            // Move volumes again, in case a new volume was placed on the node before the drain took effect.
            evacuate_node(cx, &mut client, &id).await?;
        }
        writeln!(cx.out, "{}", self.node)?;
        cx.out.flush()?;
        write!(cx.err, "{drain_preview}")?;
        cx.print_warnings(&warnings)?;
        Ok(())
    }

    /// Warnings about labels to remove that the node does not have. These are not errors, because scripts remove labels
    /// without checking and rely on exit code 0.
    fn removal_warnings(&self, node: &Node) -> Vec<String> {
        let absent = self.label_rm.iter().filter(|key| !node.labels.contains_key(*key));
        let warning = |key: &String| {
            format!("--label-rm {key} has no effect: node {} has no such label", node.hostname)
        };
        absent.map(warning).collect()
    }
}

/// Previews how a drain affects the node's tasks, with warnings. Empty if the manager does not respond in time,
/// because the drain can proceed without a preview.
async fn drain_preview(client: &mut Client, request: &pb::UpdateNodeRequest) -> (String, Vec<String>) {
    let request = pb::PlannedRequest { what: Some(What::UpdateNode(request.clone())), preview: true };
    match tokio::time::timeout(DRY_RUN_TIMEOUT, client.diagnostics.dry_run(request)).await {
        Ok(Ok(plan)) => {
            (dry_run::format_task_changes(plan.get_ref()).unwrap_or_default(), plan.into_inner().warnings)
        }
        Ok(Err(_)) | Err(_) => Default::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parser::arguments;
    use crate::view::samples;

    #[test]
    fn removing_a_missing_label_is_not_an_error() {
        let mut node = samples::sample_node("n1", 1);
        node.labels.insert("disk".into(), "ssd".into());
        let update: Update =
            arguments(["update", "--label-rm", "disk", "--label-rm", "disc", "n1"]).expect("it parses");
        assert_eq!(
            update.removal_warnings(&node),
            ["--label-rm disc has no effect: node n1 has no such label"]
        );
    }
}
