//! `rswarm stack history shop`, `rswarm stack rollback --to 3 shop`

use super::ps::summary;
use crate::output::{Listing, Options, Struct, Value, units};
use crate::service::dry_run::DryRun;
use crate::service::ls::without_digest;
use crate::service::results::finish;
use crate::service::wait;
use crate::{Answered, Context, pb};
use anyhow::{Context as _, Result};
use rswarm_proto::v1::planned_request::What;

/// Show the last releases of a stack, with authors and times
#[derive(Debug, clap::Args)]
pub struct History {
    /// Name of the stack
    #[arg(value_name = "STACK")]
    stack: String,
    #[command(flatten)]
    options: Options,
}

/// Declare again what an earlier release of a stack declared
#[derive(Debug, clap::Args)]
pub struct Rollback {
    /// Name of the stack
    #[arg(value_name = "STACK")]
    stack: String,
    /// Release to go back to, as shown by `stack history` [default: the one before the present]
    #[arg(long, value_name = "RELEASE", value_parser = clap::value_parser!(u64).range(1..))]
    to: Option<u64>,
    /// Let tasks start without a host path or a device that their constraints then leave behind
    #[arg(long)]
    abandon_data: bool,
    #[command(flatten)]
    dry: DryRun,
    #[command(flatten)]
    wait: wait::Options,
}

pub const LISTING: Listing = Listing {
    columns: &[
        ("Release", "RELEASE"),
        ("Since", "SINCE"),
        ("Author", "AUTHOR"),
        ("Origin", "ORIGIN"),
        ("Images", "IMAGES"),
        ("At", "AT"),
    ],
    table: "{{.Release}}\t{{.Since}}\t{{.Author}}\t{{.Origin}}\t{{.Images}}",
    raw: "release: {{.Release}}\nsince: {{.At}}\nauthor: {{.Author}}\norigin: {{.Origin}}\nimages: {{.Images}}\n",
};

impl History {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        let set = summary(&mut cx.client().await?, &self.stack).await?;
        self.options.age = cx.age();
        let now_ms = cx.cluster_now_ms().await;
        cx.print(&render(&set, now_ms, &self.options)?)
    }
}

fn render(set: &pb::SetSummary, now_ms: u64, options: &Options) -> Result<String> {
    let rows = set.releases.iter().rev().map(|release| {
        let origin = match release.rollback_to {
            0 => release.origin.clone(),
            earlier => format!("release {earlier}"),
        };
        Struct::new("release")
            .with("At", Value::time_ms(release.at_ms))
            .with("Author", &release.author)
            .with("Images", images(&set.owner, release))
            .with("Origin", origin)
            .with("Release", release.number)
            .with("Since", units::ago(release.at_ms, now_ms))
    });
    LISTING.print(&rows.collect::<Vec<_>>(), "Release", options)
}

/// The services of a release with their images: `api=shop/api:2, db=postgres:17`.
fn images(owner: &str, release: &pb::Release) -> String {
    let images = release.images.iter().map(|(service, image)| {
        let short = service.strip_prefix(owner).and_then(|rest| rest.strip_prefix('_'));
        format!("{}={}", short.unwrap_or(service), without_digest(image))
    });
    images.collect::<Vec<_>>().join(", ")
}

impl Rollback {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let Self { stack, to, abandon_data, dry, wait } = self;
        let what = || format!("cannot roll back `{stack}`");
        let mut client = cx.client().await?;
        let request = pb::RollbackSetRequest {
            owner: stack.clone(),
            to: to.unwrap_or_default(),
            author: crate::author(),
            abandon_data,
        };
        if dry.is_asked() {
            return dry.rehearse(cx, &mut client, What::RollbackSet(request)).await.with_context(what);
        }
        let answer = client.control.rollback_set(request).await.answered().with_context(what)?;
        finish(cx, &mut client, answer, &wait).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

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
        };
        let releases = vec![release(1, "nginx:1", 0), release(2, "nginx:2", 0), release(3, "nginx:1", 1)];
        let set = pb::SetSummary { owner: "shop".into(), releases, ..Default::default() };
        expect![[r"
            RELEASE   SINCE         AUTHOR    ORIGIN         IMAGES
            3         2 hours ago   ann@n1    release 1      db=postgres:17, web=nginx:1
            2         3 hours ago   ann@n1    compose.yaml   db=postgres:17, web=nginx:2
            1         4 hours ago   ann@n1    compose.yaml   db=postgres:17, web=nginx:1
        "]]
        .assert_eq(&render(&set, 5 * 3_600_000, &Options::default()).expect("it renders"));
    }
}
