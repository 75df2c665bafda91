//! Previews of the actions that the leader does not simulate. A plan is stale once its preview has changed.

use super::actions::Action;
use super::jobs::arguments;
use super::kinds::Kind;
use super::plan::Request;
use super::workloads::image;
use super::{Api, Result, find_service};
use crate::error::HttpError;
use rswarm_cli::for_ui::{format_task_changes, plan_diff, volumes_to_evacuate};
use rswarm_cli::view_model::Node;
use rswarm_proto::v1 as pb;

#[derive(PartialEq)]
pub(super) struct Preview {
    /// The object's name as stored in the cluster, including any namespace prefix.
    pub(super) name: String,
    pub(super) args: Vec<String>,
    pub(super) text: String,
    /// State that the action depends on but that `text` omits. It is compared to detect a stale plan.
    state_fingerprint: String,
}

pub(super) async fn preview(api: &Api, request: &Request) -> Result<Preview> {
    use Action::*;
    let action = request.action;
    let mut name = request.id.clone();
    let mut client = api.client();
    let mut args = arguments(action.command(), &name);
    let mut state_fingerprint = String::new();
    let text = match action {
        Scale | Promote | Pause | Resume => {
            let service = find_service(client, &name).await?;
            name = service.spec.name.clone();
            state_fingerprint = format!("{} {}", service.id, service.revision);
            args = arguments(action.command(), &name);
            let revision = format!("revision {} ({})", service.revision, image(&service.spec));
            match action {
                Promote => format!("All traffic of {name} goes to {revision}."),
                Pause => format!("The update to {revision} stops replacing tasks until you resume it."),
                Resume => format!("The update to {revision} continues."),
                _ => {
                    let replicas: u32 = request.number("replicas")?;
                    args = arguments(action.command(), &format!("{name}={replicas}"));
                    let current = service.effective_mode().replicas().unwrap_or_default();
                    format!(
                        "The replica count of {name} goes from {current} to {replicas}. Its autoscaling policy may change it again."
                    )
                }
            }
        }
        SyncNow | ResumeSync => match client.syncs.diff_sync(pb::SyncRequest { name: name.clone() }).await {
            Ok(plan) => describe_sync(plan.into_inner()),
            // Resuming must be possible while the repository is unreachable.
            Err(_) if action == ResumeSync => {
                format!(
                    "The changes are unknown, because {} cannot be read.",
                    client.git_sync(&name).await?.spec.url
                )
            }
            Err(status) => return Err(status.into()),
        },
        PauseSync => format!(
            "No commit of {} is deployed until you resume the sync.",
            client.git_sync(&name).await?.spec.url
        ),
        RunCron | SuspendCron | ResumeCron => {
            let job = client.cron_job(&name).await?;
            state_fingerprint = format!("{:?}", (&job.job, &job.spec, job.suspended));
            let schedule = job.spec.schedule.expressions.join("; ");
            match action {
                RunCron => format!("A run of {name} starts now, with the image {}.", image(&job.job)),
                SuspendCron => format!("{name} no longer runs on its schedule ({schedule})."),
                _ => format!("{name} runs on its schedule again ({schedule})."),
            }
        }
        MoveVolume => {
            let (id, target) = find_node(api, request.value("to")).await?;
            let response =
                client.control.list_cluster_volumes(pb::ListClusterVolumesRequest {}).await?.into_inner();
            let entry = response
                .volumes
                .iter()
                .find(|it| it.name == name)
                .ok_or_else(|| HttpError::not_found(&name))?;
            let home = entry
                .volume
                .as_ref()
                .filter(|it| it.home != id)
                .and_then(|it| response.node_names.get(&it.home));
            let home = home.ok_or_else(|| {
                HttpError::rejected(format!("{name} has no data to move to {}", target.name))
            })?;
            args.insert(2, format!("--to={}", target.name));
            let users = entry
                .services
                .iter()
                .map(|it| format!("\n{it} stops for the final copy pass, and starts on {}.", target.name));
            format!("{name} is copied from {home} to {}.{}", target.name, String::from_iter(users))
        }
        Evacuate => {
            let (id, node) = find_node(api, &name).await?;
            args = arguments(action.command(), &id);
            name = node.name.clone();
            let volumes = movable_volumes(api, &id).await?;
            let moves =
                volumes.iter().map(|volume| format!("{volume} moves to another node, with its services.\n"));
            format!("{}Then the other tasks leave {name}.", String::from_iter(moves))
        }
        BackUp | BackUpCluster => {
            let volume = if action == BackUp { name.as_str() } else { "" };
            let policy = client.backup_policies().await?.policies.into_iter().find(|it| it.volume == volume);
            let spec =
                policy.ok_or_else(|| HttpError::rejected(format!("{name} has no backup policy")))?.spec;
            args = arguments(action.command(), volume);
            state_fingerprint = format!("{spec:?}");
            format!("A snapshot is stored in {}.", spec.destinations.join(", "))
        }
        Renew => {
            let routes =
                client.control.list_routes(pb::ListRoutesRequest::default()).await?.into_inner().routes;
            let certificate = routes
                .into_iter()
                .filter(|it| it.address.split('/').next() == Some(&name))
                .find_map(|it| it.certificate);
            state_fingerprint =
                certificate.ok_or_else(|| HttpError::not_found(&name))?.expires_at_ms.to_string();
            format!(
                "A new certificate for {name} is requested. Any current one is served until it is issued."
            )
        }
        TestAlert if api.listing(Kind::Alert).await?.rows.iter().any(|row| row.id == name) => {
            format!("{name} receives a test notification.")
        }
        _ => return Err(HttpError::not_found(&name)),
    };
    Ok(Preview { name, args, text, state_fingerprint })
}

/// The volumes that `--move-volumes` would take from a node.
pub(super) async fn movable_volumes(api: &Api, node: &str) -> Result<Vec<String>> {
    let response =
        api.reader().control.list_cluster_volumes(pb::ListClusterVolumesRequest {}).await?.into_inner();
    Ok(volumes_to_evacuate(&response, node).map(|volume| volume.name.clone()).collect())
}

/// Describes the commit that a Git sync would deploy, and its changes. Estimates are omitted, because they differ
/// between dry runs.
fn describe_sync(plan: pb::SyncPlan) -> String {
    let mut lines = vec![format!("Commit {:.12}: {}", plan.commit, plan.subject), plan.confirmation];
    for stack in plan.stacks {
        let changes = stack.dry_run.as_ref().map(plan_diff).unwrap_or_default();
        let name = if stack.name.is_empty() { stack.path } else { stack.name };
        let note = if changes.is_empty() && stack.error.is_empty() { "no changes" } else { &stack.error };
        lines.push(format!("Stack {name}: {note}"));
        lines.extend(changes.into_iter().map(|(_, line)| line));
        lines.extend(
            stack.dry_run.and_then(|it| format_task_changes(&it).ok()).map(|it| it.trim_end().to_owned()),
        );
    }
    lines.retain(|line| !line.is_empty());
    lines.join("\n")
}

/// Finds a node by ID or hostname, and returns it with its ID.
pub(super) async fn find_node(api: &Api, name: &str) -> Result<(String, Node)> {
    let (_, snapshot) = api.live.snapshot().await?;
    let found =
        snapshot.nodes.get_key_value(name).or_else(|| snapshot.nodes.iter().find(|(_, it)| it.name == name));
    found.map(|(id, node)| (id.clone(), node.clone())).ok_or_else(|| HttpError::not_found(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_commit_makes_a_sync_plan_stale_but_a_new_estimate_does_not() {
        let describe = |commit: &str, took_ms| {
            let dry_run = Some(pb::DryRunResult { took_ms, ..Default::default() });
            let stacks = vec![pb::sync_plan::Stack { dry_run, ..Default::default() }];
            describe_sync(pb::SyncPlan { commit: commit.into(), stacks, ..Default::default() })
        };
        assert_eq!(describe("a", 1_000), describe("a", 2_000));
        assert_ne!(describe("a", 1_000), describe("b", 1_000));
    }

    #[test]
    fn a_sync_plan_lists_the_tasks_that_change() {
        let fate = pb::dry_run_result::Fate::Stops.into();
        let places = vec![pb::dry_run_result::Place { name: "web.1".into(), fate, ..Default::default() }];
        let dry_run = Some(pb::DryRunResult { places, ..Default::default() });
        let stacks = vec![pb::sync_plan::Stack { dry_run, ..Default::default() }];
        assert!(describe_sync(pb::SyncPlan { stacks, ..Default::default() }).contains("web.1"));
    }
}
