//! `rswarm stack history shop`, `rswarm stack rollback --to 3 shop`

use super::ps::fetch_stack_summary;
use crate::output::{ListFormat, ListOptions, Struct, Value, units};
use crate::service::dry_run::DryRun;
use crate::service::ls::without_digest;
use crate::service::results::print_results_and_wait;
use crate::service::revisions::format_author;
use crate::service::rollback_flags::RollbackFlags;
use crate::service::wait;
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_control::model::ReleaseOutcome;
use rswarm_proto::v1::planned_request::What;

/// Show the recent releases of a stack, with their outcomes and changes
#[derive(Debug, clap::Args)]
pub struct History {
    /// Name of the stack
    #[arg(value_name = "STACK")]
    stack: String,
    #[command(flatten)]
    options: ListOptions,
}

/// Roll a stack back to an earlier release
#[derive(Debug, clap::Args)]
pub struct Rollback {
    /// Name of the stack
    #[arg(value_name = "STACK")]
    stack: String,
    /// Release to roll back to, as shown by `stack history` [default: the latest earlier one that succeeded and is not withdrawn]
    #[arg(long, value_name = "RELEASE", value_parser = clap::value_parser!(u64).range(1..))]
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

pub const LISTING: ListFormat = ListFormat {
    columns: &[
        ("Release", "RELEASE"),
        ("Since", "SINCE"),
        ("Author", "AUTHOR"),
        ("Origin", "ORIGIN"),
        ("Images", "IMAGES"),
        ("At", "AT"),
        ("Outcome", "OUTCOME"),
        ("Reason", "REASON"),
        ("Changes", "CHANGES"),
        ("Withdrawn", "WITHDRAWN"),
    ],
    table: "{{.Release}}\t{{.Since}}\t{{.Author}}\t{{.Origin}}\t{{.Images}}\t{{.Outcome}}\t{{.Changes}}",
    raw_template: "release: {{.Release}}\nsince: {{.At}}\nauthor: {{.Author}}\norigin: {{.Origin}}\nimages: {{.Images}}\n\
          outcome: {{.Outcome}}\nreason: {{.Reason}}\nchanges: {{.Changes}}\n",
};

impl History {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        let set = fetch_stack_summary(&mut cx.client().await?, &self.stack).await?;
        self.options.age = cx.response_age();
        let now_ms = cx.cluster_now_ms().await;
        cx.print(&render(&set, now_ms, &self.options)?)
    }
}

fn render(set: &pb::SetSummary, now_ms: u64, options: &ListOptions) -> Result<String> {
    let is_table = options.format.is_none();
    let rows = set.releases.iter().rev().map(|release| {
        let origin = match release.rollback_to {
            0 => release.origin.clone(),
            earlier => format!("release {earlier}"),
        };
        let outcome = ReleaseOutcome::try_from(release.outcome()).map_or("unknown", ReleaseOutcome::word);
        let is_skipped = release.withdrawn && release.outcome() == pb::ReleaseOutcome::Succeeded;
        Struct::new("release")
            .with("At", Value::time_ms(release.at_ms))
            .with("Author", format_author(&release.author, set.releases.iter().map(|it| &it.author), options))
            .with("Changes", format_changes(&set.owner, release))
            .with(
                "Outcome",
                if is_table && is_skipped { format!("{outcome}, withdrawn") } else { outcome.to_owned() },
            )
            .with("Withdrawn", release.withdrawn)
            .with("Reason", &release.reason)
            .with("Images", format_images(set, release, is_table))
            .with("Origin", origin)
            .with("Release", release.number)
            .with("Since", units::format_time_ago(release.at_ms, now_ms))
    });
    LISTING.print(&rows.collect::<Vec<_>>(), "Release", options)
}

/// Formats the objects that a release changed, without the stack prefix: `+cache, ~web, -config site`.
fn format_changes(owner: &str, release: &pb::Release) -> String {
    let prefix = format!("{owner}_");
    let changes = release.changes.iter().map(|(object, done)| {
        let sign = match done.as_str() {
            "created" => '+',
            "updated" => '~',
            _ => '-',
        };
        format!("{sign}{}", object.trim_start_matches("service ").replacen(&prefix, "", 1))
    });
    changes.collect::<Vec<_>>().join(", ")
}

/// The services of a release with their images: `api=shop/api:2, db=postgres:17`. A table adds the start of the digest
/// to a tag that has meant several images.
fn format_images(set: &pb::SetSummary, release: &pb::Release, is_table: bool) -> String {
    let images = release.images.iter().map(|(service, image)| {
        let short = service.strip_prefix(&set.owner).and_then(|rest| rest.strip_prefix('_'));
        let name = short.unwrap_or(service);
        let tag = without_digest(image);
        let mut deployed = set.releases.iter().filter_map(|other| other.images.get(service));
        let is_ambiguous = deployed.any(|other| other != image && without_digest(other) == tag);
        match image.split_once("@sha256:").filter(|_| is_table && is_ambiguous) {
            Some((_, digest)) => format!("{name}={tag}@{digest:.12}"),
            None => format!("{name}={tag}"),
        }
    });
    images.collect::<Vec<_>>().join(", ")
}

impl Rollback {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let Self { stack, to, abandon_data, flags, dry, wait } = self;
        let error_context = || format!("cannot roll back `{stack}`");
        let mut client = cx.client().await?;
        let request = pb::RollbackSetRequest {
            owner: stack.clone(),
            to: to.unwrap_or_default(),
            author: crate::change_author(),
            abandon_data,
            options: flags.to_wire(),
        };
        if dry.is_enabled() {
            return dry
                .print_plan(cx, &mut client, What::RollbackSet(request))
                .await
                .with_context(error_context);
        }
        let response =
            client.control.rollback_set(request).await.into_message().with_context(error_context)?;
        print_results_and_wait(cx, &mut client, response, &wait).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn builds_with_one_tag_differ_by_their_digests() {
        let release = |digit: &str| pb::Release {
            images: [("shop_web".into(), format!("shop-web:latest@sha256:{}", digit.repeat(64)))].into(),
            ..Default::default()
        };
        let releases = vec![release("a"), release("b")];
        let set = pb::SetSummary { owner: "shop".into(), releases, ..Default::default() };
        assert_eq!(format_images(&set, &release("b"), true), "web=shop-web:latest@bbbbbbbbbbbb");
        assert_eq!(format_images(&set, &release("b"), false), "web=shop-web:latest");
    }

    #[test]
    fn the_newest_release_comes_first() {
        let release = |number: u64, image: &str, rollback_to| pb::Release {
            number,
            at_ms: number * 3_600_000,
            origin: "compose.yaml".into(),
            author: "ann@n1".into(),
            images: [("shop_web".into(), format!("{image}@sha256:aa")), ("db".into(), "postgres:17".into())]
                .into(),
            rollback_to,
            withdrawn: number == 2,
            is_rollback_target: false,
            outcome: if number == 2 { pb::ReleaseOutcome::Failed } else { pb::ReleaseOutcome::Succeeded }
                .into(),
            reason: String::new(),
            changes: [("service shop_web".into(), if number == 1 { "created" } else { "updated" }.into())]
                .into(),
        };
        let releases = vec![release(1, "nginx:1", 0), release(2, "nginx:2", 0), release(3, "nginx:1", 1)];
        let set = pb::SetSummary { owner: "shop".into(), releases, ..Default::default() };
        expect![[r#"
            RELEASE   SINCE         AUTHOR    ORIGIN         IMAGES                        OUTCOME     CHANGES
            3         2 hours ago   ann@n1    release 1      db=postgres:17, web=nginx:1   succeeded   ~web
            2         3 hours ago   ann@n1    compose.yaml   db=postgres:17, web=nginx:2   failed      ~web
            1         4 hours ago   ann@n1    compose.yaml   db=postgres:17, web=nginx:1   succeeded   +web
        "#]]
        .assert_eq(&render(&set, 5 * 3_600_000, &ListOptions::default()).expect("it renders"));
    }
}
