//! Reads and changes backup policies. The volume name [`CLUSTER`] selects the cluster's own policy.

use super::text::{self, command, label};
use crate::output::{inspect, units};
use crate::{Client, Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use pb::change_backup_policy_request::{Action, Base, Plain};
use rswarm_client::decode_one;
use rswarm_control::model::{BackupPolicy, BackupSpec};
use rswarm_formats::docker::schedules::render_backup_policy;
use std::io::Write as _;

/// The volume name that stands for the cluster.
pub const CLUSTER: &str = "";

/// How often `set` starts over because someone else has changed the policy.
const SET_ATTEMPTS_MAX: u32 = 20;

/// The options of `inspect`.
#[derive(Debug, clap::Args)]
pub struct InspectOptions {
    /// `json`, or a template such as '{{.Next}}'
    #[arg(short, long, value_name = "FORMAT", conflicts_with = "pretty")]
    format: Option<String>,
    /// Print in a human-readable format
    #[arg(long)]
    pretty: bool,
}

impl InspectOptions {
    pub async fn print(self, cx: &mut Context, volumes: &[String]) -> Result<()> {
        let all = cx.client().await?.backup_policies().await?.policies;
        let find = |volume: &String| {
            all.iter().find(|it| it.volume == *volume).ok_or_else(|| missing_policy_error(volume))
        };
        let policies = volumes.iter().map(find).collect::<Result<Vec<_>, _>>()?;
        if self.pretty {
            return cx.print(
                &Vec::from_iter(policies.iter().map(|it| text::describe(it, units::now_ms()))).join("\n"),
            );
        }
        let view = |policy| inspect::with_response_age(render_backup_policy(policy), cx.response_age());
        let views = Vec::from_iter(policies.into_iter().map(view));
        cx.print(&inspect::print(&views, self.format.as_deref())?)
    }
}

/// Creates or updates a policy. `edit` gets the existing settings, and again if those change meanwhile.
pub async fn set(
    cx: &mut Context,
    volume: &str,
    edit: impl Fn(Option<BackupSpec>) -> BackupSpec,
) -> Result<()> {
    let mut client = cx.client().await?;
    let mut attempts = 0;
    let (before, spec, changed) = loop {
        let before = find(&mut client, volume).await?.map(|policy| policy.spec);
        let spec = edit(before.clone());
        if spec.destinations.is_empty() {
            let failure = Failure::usage_error("a new backup policy needs a destination");
            return Err(failure.with_help("add --to node:NAME or --to s3://BUCKET/PREFIX").into());
        }
        let request = pb::ChangeBackupPolicyRequest {
            volume: volume.into(),
            action: Some(Action::Set((&spec).into())),
            base: Some(Base { spec: before.as_ref().map(Into::into) }),
        };
        attempts += 1;
        match client.backups.change_backup_policy(request).await {
            Err(status) if status.code() == tonic::Code::Aborted && attempts < SET_ATTEMPTS_MAX => {}
            response => break (before, spec, response.into_message()?),
        }
    };
    cx.print_warnings(&changed.warnings)?;
    let policy: BackupPolicy = decode_one(changed.policy.context("the daemon returned no policy")?)?;
    cx.print(&text::describe(&policy, units::now_ms()))?;
    cx.out.flush()?;
    let before = before.unwrap_or_default();
    if !spec.credentials.is_empty() && spec.credentials != before.credentials {
        writeln!(
            cx.err,
            "Keep a copy of the secret `{}` outside the cluster. It cannot be read back, and you need it to restore \
             if the cluster is lost.",
            spec.credentials
        )?;
    }
    if spec.destinations != before.destinations {
        writeln!(cx.err, "Test the destination now with `{}`.", command("run", volume))?;
    }
    Ok(())
}

/// Resumes a restored cluster, and returns what it has held.
pub async fn lift_holds(cx: &mut Context) -> Result<Vec<String>> {
    match cx.client().await?.backups.resume_cluster(pb::ResumeClusterRequest {}).await {
        // An older cluster holds nothing.
        Err(status) if status.code() == tonic::Code::Unimplemented => Ok(Vec::new()),
        response => {
            let resumed = response.into_message()?;
            cx.print_warnings(&resumed.warnings)?;
            Ok(resumed.lifted)
        }
    }
}

/// Applies an action to each policy, and prints its name.
pub async fn change_each(cx: &mut Context, volumes: &[String], action: fn(Plain) -> Action) -> Result<()> {
    let mut client = cx.client().await?;
    cx.run_for_each(volumes, async |cx, volume| {
        change(cx, &mut client, volume, action(Plain {})).await?;
        Ok(writeln!(cx.out, "{}", label(volume))?)
    })
    .await
}

pub(super) async fn change(
    cx: &mut Context,
    client: &mut Client,
    volume: &str,
    action: Action,
) -> Result<pb::ChangeBackupPolicyResponse> {
    let request = pb::ChangeBackupPolicyRequest { volume: volume.into(), action: Some(action), base: None };
    let changed = client.backups.change_backup_policy(request).await.into_message()?;
    cx.print_warnings(&changed.warnings)?;
    Ok(changed)
}

pub(super) async fn find(client: &mut Client, volume: &str) -> Result<Option<BackupPolicy>> {
    Ok(client.backup_policies().await?.policies.into_iter().find(|policy| policy.volume == volume))
}

fn missing_policy_error(volume: &str) -> Failure {
    Failure::general(format!("{} has no backup policy", text::subject(volume)))
        .with_help(format!("create one with `{} --to DESTINATION`", command("set", volume)))
}
