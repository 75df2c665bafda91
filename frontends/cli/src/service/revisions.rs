//! `rswarm service history web`, `rollback web`, `pause web`, `resume web`

use super::dry_run::DryRun;
use super::rollback_flags::RollbackFlags;
use super::update::find;
use super::wait;
use crate::output::{ListFormat, ListOptions, Struct, Value, units};
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_control::Timestamp;
use rswarm_control::admission::is_verified_author;
use rswarm_control::model::{ContainerSpec, RevisionRecord, Service, ServiceSpec};
use rswarm_formats::named::Named as _;
use rswarm_proto::v1::planned_request::What;
use std::io::Write as _;

/// Show the revision history of a service
#[derive(Debug, clap::Args)]
pub struct History {
    /// Name, ID or ID prefix
    service: String,
    #[command(flatten)]
    options: ListOptions,
}

/// Roll a service back to an earlier revision
#[derive(Debug, clap::Args)]
pub struct Rollback {
    /// Name, ID or ID prefix
    service: String,
    /// Revision to roll back to, as shown by `service history` [default: the previous one, or else the last good one]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    to: Option<u64>,
    /// Allow constraints to move tasks away from a host path or device that they use
    #[arg(long)]
    abandon_data: bool,
    #[command(flatten)]
    flags: RollbackFlags,
    #[command(flatten)]
    dry: DryRun,
    #[command(flatten)]
    wait: wait::WaitOptions,
}

/// Pause an update or a rollback
#[derive(Debug, clap::Args)]
pub struct Pause {
    /// Names, IDs or ID prefixes
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

/// Resume a paused update or rollback
#[derive(Debug, clap::Args)]
pub struct Resume {
    /// Name, ID or ID prefix
    service: String,
    #[command(flatten)]
    wait: wait::WaitOptions,
}

pub const LISTING: ListFormat = ListFormat {
    columns: &[
        ("Revision", "REVISION"),
        ("Since", "SINCE"),
        ("Author", "AUTHOR"),
        ("Image", "IMAGE"),
        ("Replicas", "REPLICAS"),
        ("State", "STATE"),
        ("At", "AT"),
        ("Cause", "CAUSE"),
        ("Outcome", "OUTCOME"),
        ("Withdrawn", "WITHDRAWN"),
    ],
    table: "{{.Revision}}\t{{.Since}}\t{{.Author}}\t{{.Image}}\t{{.Replicas}}\t{{.State}}",
    raw_template: "revision: {{.Revision}}\nsince: {{.At}}\nauthor: {{.Author}}\nimage: {{.Image}}\n\
          replicas: {{.Replicas}}\nstate: {{.State}}\n",
};

impl History {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let service = find(&mut cx.client().await?, &self.service).await?;
        let now_ms = cx.cluster_now_ms().await;
        cx.print(&render(&service, now_ms, &self.options)?)
    }
}

/// Formats an author for the default history table. An unverified author is marked "(unverified)" only if the history
/// also has verified authors.
pub fn format_author<'a>(
    author: &str,
    mut all: impl Iterator<Item = &'a String>,
    options: &ListOptions,
) -> String {
    let is_claimed = !author.is_empty() && !is_verified_author(author);
    if is_claimed && options.format.is_none() && all.any(|it| is_verified_author(it)) {
        format!("{author} (unverified)")
    } else {
        author.to_owned()
    }
}

fn render(service: &Service, now_ms: u64, options: &ListOptions) -> Result<String> {
    let row = |number: u64,
               since: Timestamp,
               author: &str,
               spec: &ServiceSpec,
               state: &str,
               record: RevisionRecord| {
        let main = spec.task.containers.first();
        let authors = service.previous.iter().map(|it| &it.author).chain([&service.author]);
        Struct::new("revision")
            .with("Revision", number)
            .with("Since", units::format_time_ago(since.0, now_ms))
            .with("Author", format_author(author, authors, options))
            .with("Image", main.map(ContainerSpec::pinned_image).unwrap_or_default())
            .with("Replicas", format_replicas(service, number, spec, options))
            .with("State", state)
            .with("At", Value::time_ms(since.0))
            .with("Cause", record.cause.word())
            .with("Outcome", record.outcome.word())
            .with("Withdrawn", record.withdrawn)
    };
    let state = service.update_status.as_ref().map_or("current", |status| match status.state {
        state if state.is_complete() => "current",
        state => state.name(),
    });
    let mut rows = vec![row(
        service.revision,
        service.spec_since,
        &service.author,
        &service.spec,
        state,
        service.current_record(),
    )];
    rows.extend(service.previous.iter().zip(service.records()).rev().map(|(revision, record)| {
        // Templates and JSON have `Withdrawn` for that.
        let shown = RevisionRecord { withdrawn: record.withdrawn && options.format.is_none(), ..record };
        let state = shown.flaw().unwrap_or_default();
        row(revision.number, revision.since, &revision.author, &revision.spec, state, record)
    }));
    LISTING.print(&rows, "Revision", options)
}

/// An autoscaler overrides the count in each spec, and its earlier counts are not part of any revision.
fn format_replicas(service: &Service, revision: u64, spec: &ServiceSpec, options: &ListOptions) -> String {
    let Some(declared) = spec.mode.replicas() else { return spec.mode.name().into() };
    match &service.autoscale {
        Some(autoscale) if revision == service.revision => autoscale.replicas.to_string(),
        Some(_) if options.format.is_none() => "auto".into(),
        _ => declared.to_string(),
    }
}

impl Rollback {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        roll_back(cx, &self.service, self.to, self.abandon_data, self.flags, &self.dry, &self.wait).await
    }
}

/// Rolls a service back to an earlier spec, and waits for it.
pub async fn roll_back(
    cx: &mut Context,
    name: &str,
    to: Option<u64>,
    abandon_data: bool,
    flags: RollbackFlags,
    dry: &DryRun,
    wait: &wait::WaitOptions,
) -> Result<()> {
    let mut client = cx.client().await?;
    let request = pb::RollbackServiceRequest {
        service: name.to_owned(),
        to: to.unwrap_or_default(),
        author: crate::change_author(),
        abandon_data,
        version: 0,
        options: flags.to_wire(),
    };
    if dry.is_enabled() {
        let error_context = || format!("cannot roll back `{name}`");
        return dry
            .print_plan(cx, &mut client, What::RollbackService(request))
            .await
            .with_context(error_context);
    }
    let response = client.control.rollback_service(request).await.into_message();
    let response = response.with_context(|| format!("cannot roll back `{name}`"))?;
    cx.print_warnings(&response.warnings)?;
    writeln!(cx.out, "{name}")?;
    cx.out.flush()?;
    wait::wait_for_update(cx, &mut client, name, &response, wait).await
}

impl Pause {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        cx.run_for_each(&self.services, async |cx, service| set_paused(cx, service, true).await.map(drop))
            .await
    }
}

impl Resume {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let response = set_paused(cx, &self.service, false).await?;
        let mut client = cx.client().await?;
        wait::wait_for_update(cx, &mut client, &self.service, &response, &self.wait).await
    }
}

async fn set_paused(cx: &mut Context, name: &str, pause: bool) -> Result<pb::UpdateServiceResponse> {
    let verb = if pause { "pause" } else { "resume" };
    let request = pb::PauseUpdateRequest { service: name.to_owned(), pause };
    let response = cx.client().await?.control.pause_update(request).await.into_message();
    let response = response.with_context(|| format!("cannot {verb} the update of `{name}`"))?;
    writeln!(cx.out, "{name}")?;
    cx.out.flush()?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples;
    use expect_test::expect;
    use rswarm_control::model::{Autoscale, Revision};

    #[test]
    fn an_autoscaled_service_shows_the_replicas_that_it_runs() {
        let mut service = samples::sample_service("web");
        service.autoscale = Some(Box::new(Autoscale { replicas: 7, ..Autoscale::default() }));
        let replicas = |revision| format_replicas(&service, revision, &service.spec, &ListOptions::default());
        assert_eq!([service.revision, service.revision - 1].map(replicas), ["7", "auto"]);
    }

    #[test]
    fn the_newest_revision_comes_first_and_incomplete_ones_are_marked() {
        let mut service = samples::sample_service("web");
        service.revision = 3;
        let former = |number: u64, author: &str, settled| Revision {
            number,
            author: author.into(),
            since: Timestamp(service.spec_since.0.saturating_sub((3 - number) * 3_600_000)),
            replaced_at: service.spec_since,
            settled,
            unpromoted: false,
            record: None,
            spec: service.spec.clone(),
        };
        service.previous = vec![former(1, "ann@n1", true), former(2, "bob@n2", false)];
        expect![[r#"
            REVISION   SINCE                AUTHOR    IMAGE                                                                                   REPLICAS   STATE
            3          About a minute ago   ann@n1    rswarm/demo:1@sha256:28402db69fec7c17e179ea87882667f1e054391138f77ffaf0c3eb388efc3ffb   3          current
            2          About an hour ago    bob@n2    rswarm/demo:1@sha256:28402db69fec7c17e179ea87882667f1e054391138f77ffaf0c3eb388efc3ffb   3          incomplete
            1          2 hours ago          ann@n1    rswarm/demo:1@sha256:28402db69fec7c17e179ea87882667f1e054391138f77ffaf0c3eb388efc3ffb   3
        "#]].assert_eq(&render(&service, service.spec_since.0 + 60_000, &ListOptions::default()).expect("it renders"));
    }
}
