//! `rswarm sync ls` and `rswarm sync inspect`

use crate::output::units::{format_duration, format_time_ago, now_ms};
use crate::output::{ListFormat, ListOptions, Struct, Value, filter, inspect};
use crate::{Client, Context, IntoMessage, pb};
use anyhow::Result;
use rswarm_control::leader::sync::synced_stack_of;
use rswarm_control::model::{GitSync, Service, SyncState, SyncedStack, local_name, short_commit};
use std::time::Duration;

/// List the stacks of all syncs
#[derive(Debug, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    options: ListOptions,
}

const LISTING: ListFormat = ListFormat {
    columns: &[
        ("Name", "NAME"),
        ("Stack", "STACK"),
        ("Commit", "COMMIT"),
        ("Applied", "APPLIED"),
        ("State", "STATE"),
        ("LastPoll", "LAST POLL"),
        ("NextPoll", "NEXT POLL"),
        ("Message", "MESSAGE"),
        ("URL", "URL"),
    ],
    table: "{{.Name}}\t{{.Stack}}\t{{.Commit}}\t{{.State}}\t{{.LastPoll}}\t{{.NextPoll}}\t{{.Message}}",
    raw_template: "name: {{.Name}}\nstack: {{.Stack}}\ncommit: {{.Commit}}\nstate: {{.State}}\nmessage: {{.Message}}\n",
};

impl Ls {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        filter::validate_keys(&self.options.filters, &["name", "stack", "state"])?;
        let mut client = cx.client().await?;
        let mut syncs = client.git_syncs("").await?;
        self.options.age = cx.response_age();
        if !syncs.is_empty() {
            note_missing_tasks(&mut client, &mut syncs).await?;
        }
        let polls = if self.options.age.is_some() || syncs.is_empty() {
            Vec::new()
        } else {
            client.syncs.list_sync_polls(pb::SyncRequest::default()).await.into_message()?.polls
        };
        let poll_of =
            |sync: &GitSync| polls.iter().find(|it| it.name == sync.name).cloned().unwrap_or_default();
        let mut rows: Vec<_> =
            syncs.iter().flat_map(|sync| table_rows(sync, &poll_of(sync), now_ms())).collect();
        let text = |row: &Struct, column: &str| row.get(column).map(ToString::to_string).unwrap_or_default();
        for (key, column) in [("name", "Name"), ("stack", "Stack"), ("state", "State")] {
            rows.retain(|row| {
                filter::matches_any(&self.options.filters, key, |value| text(row, column) == value)
            });
        }
        if self.options.quiet {
            rows.dedup_by_key(|row| text(row, "Name"));
        }
        cx.print(&LISTING.print(&rows, "Name", &self.options)?)
    }
}

/// Gives a synced stack a message if one of its services lacks tasks, since its state is only about the commit.
async fn note_missing_tasks(client: &mut Client, syncs: &mut [GitSync]) -> Result<()> {
    let request = pb::ListServicesRequest { previous_max: Some(0), ..Default::default() };
    let listed = client.control.list_services(request).await.into_message()?;
    let services =
        listed.services.into_iter().map(Service::try_from).collect::<std::result::Result<Vec<_>, _>>()?;
    let servers = rswarm_control::leader::sync::long_running(&services);
    for (service, counts) in services.into_iter().zip(listed.statuses) {
        if !servers.contains(&service.id) || counts.running >= counts.desired {
            continue;
        }
        for sync in syncs.iter_mut() {
            if let Some(stack) = synced_stack_of(sync, &service).and_then(|name| sync.stacks.get_mut(name)) {
                stack.message = format!(
                    "{} has {} of {} tasks running",
                    service.spec.name, counts.running, counts.desired
                );
            }
        }
    }
    Ok(())
}

/// Builds the table rows of a Git sync: first the problems that are not specific to a stack, then one row per stack.
fn table_rows(sync: &GitSync, poll: &pb::SyncPoll, now_ms: u64) -> Vec<Struct> {
    let next = poll
        .next_ms
        .or(sync.resume_at.map(|at| at.0))
        .map(|at| Duration::from_secs(at.saturating_sub(now_ms).div_ceil(1000)));
    let row = |name: &str, stack: &SyncedStack| {
        let drift =
            Vec::from_iter(stack.drift.iter().map(|it| format!("{it} was changed manually"))).join(", ");
        Struct::new("sync")
            .with("Applied", short_commit(&stack.applied_commit))
            .with("Commit", short_commit(&stack.commit))
            .with("LastPoll", poll.last_ms.map(|at| format_time_ago(at, now_ms)).unwrap_or_default())
            .with("Message", stack.message.lines().next().unwrap_or(&drift))
            .with("Name", &sync.name)
            .with("NextPoll", next.map(|it| format!("in {}", format_duration(it))).unwrap_or_default())
            .with("Stack", local_name(name))
            .with("State", sync.status_of(stack))
            .with("URL", &sync.spec.url)
    };
    let error = if poll.error.is_empty() { &sync.error } else { &poll.error };
    let mut general =
        vec![(SyncState::Failed, error.clone()), (SyncState::Waiting, sync.confirmation.clone())];
    general.extend(sync.rejected.iter().map(|(path, why)| (SyncState::Failed, format!("{path}: {why}"))));
    general.retain(|(_, message)| !message.is_empty());
    if general.is_empty() && sync.stacks.is_empty() {
        general.push((SyncState::Waiting, "the repository has not been read yet".into()));
    }
    let general = general
        .into_iter()
        .map(|(state, message)| row("", &SyncedStack { state, message, ..SyncedStack::default() }));
    general.chain(sync.stacks.iter().map(|(name, stack)| row(name, stack))).collect()
}

/// Display detailed information on syncs, without their secrets
#[derive(Debug, clap::Args)]
pub struct Inspect {
    /// Names of the syncs
    #[arg(required = true, value_name = "SYNC")]
    names: Vec<String>,
    /// `json`, or a template such as '{{.Commit}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

impl Inspect {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let mut objects = Vec::new();
        for name in &self.names {
            objects
                .push(inspect::with_response_age(render(&client.git_sync(name).await?), cx.response_age()));
        }
        cx.print(&inspect::print(&objects, self.format.as_deref())?)
    }
}

fn render(sync: &GitSync) -> Value {
    let spec = &sync.spec;
    let settings = Struct::new("SyncSpec")
        .with("URL", &spec.url)
        .with("Branch", &spec.branch)
        .with("Tag", &spec.tag)
        .with("Path", &spec.path)
        .with("Files", &spec.files[..])
        .with("EnvFiles", &spec.env_files[..])
        .with("Profiles", &spec.profiles[..])
        .with("Manifests", spec.reads_manifests())
        .with("Build", spec.build)
        .with("Prune", spec.prune)
        .with("Interval", spec.interval)
        .with("Deadline", spec.deadline)
        .with("DriftGrace", spec.drift_grace)
        .with("WebhookHost", &spec.webhook_host)
        .with("Username", &spec.username)
        .with("HasToken", sync.secrets.token.is_some())
        .with("AllowedSigners", &spec.allowed_signers)
        .with("CACert", &spec.ca_pem)
        .with("Insecure", spec.insecure);
    let stacks = sync.stacks.iter().map(|(name, stack)| {
        Struct::new("SyncedStack")
            .with("Name", local_name(name))
            .with("Path", &stack.path)
            .with("Commit", &stack.commit)
            .with("State", sync.status_of(stack))
            .with("Message", &stack.message)
            .with("Since", Value::time_ms(stack.since.0))
            .with("AppliedCommit", &stack.applied_commit)
            .with("GoodRelease", stack.good_release)
            .with("FailedCommits", &stack.failed_commits[..])
            .with("Drift", Vec::from_iter(&stack.drift))
            .with("RevertAt", sync.revert_at(stack).map(|at| Value::time_ms(at.0)))
    });
    Struct::new("Sync")
        .with("Name", &sync.name)
        .with("Spec", settings)
        .with("Paused", sync.paused)
        .with("ResumeAt", sync.resume_at.map(|at| Value::time_ms(at.0)))
        .with("Commit", &sync.commit)
        .with("Error", &sync.error)
        .with("Confirmation", &sync.confirmation)
        .with("Rejected", &sync.rejected)
        .with("Stacks", Vec::from_iter(stacks))
        .into()
}
