//! `rswarm alert silence`, `silences` and `unsilence`

use crate::access::parse_lifetime_ms;
use crate::output::units::format_duration;
use crate::output::{ListFormat, ListOptions, Struct, Value};
use crate::{Context, IntoMessage, pb};
use anyhow::Result;
use clap::builder::NonEmptyStringValueParser;
use std::time::Duration;

/// Keep alerts from starting for a while, and print the silence's ID
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("matchers").required(true).multiple(true))]
pub struct Silence {
    /// Name of a node, service, cron job, sync or volume
    #[arg(group = "matchers", value_parser = NonEmptyStringValueParser::new())]
    object: Option<String>,
    /// Silence only this kind of problem, such as crash-loop
    #[arg(long, group = "matchers", value_parser = NonEmptyStringValueParser::new())]
    kind: Option<String>,
    /// Silence everything in the selected namespace, or else in the cluster
    #[arg(long, group = "matchers", conflicts_with_all = ["object", "kind"])]
    all: bool,
    /// How long the silence lasts, such as 30m or 7d
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_lifetime_ms, default_value = "1h")]
    duration_ms: u64,
    /// Reason for the silence
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
}

impl Silence {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let request = pb::AddSilenceRequest {
            object: self.object.unwrap_or_default(),
            kind: self.kind.unwrap_or_default(),
            duration_ms: self.duration_ms,
            comment: self.comment.unwrap_or_default(),
        };
        let id = cx.client().await?.alerts.add_silence(request).await.into_message()?.id;
        cx.print(&format!("{id}\n"))
    }
}

/// List the active silences
#[derive(Debug, clap::Args)]
pub struct Silences {
    #[command(flatten)]
    options: ListOptions,
}

const LISTING: ListFormat = ListFormat {
    columns: &[
        ("ID", "ID"),
        ("Namespace", "NAMESPACE"),
        ("Object", "OBJECT"),
        ("Kind", "KIND"),
        ("Expires", "EXPIRES"),
        ("ExpiresAt", "EXPIRES AT"),
        ("Comment", "COMMENT"),
    ],
    table: "{{.ID}}\t{{.Namespace}}\t{{.Object}}\t{{.Kind}}\t{{.Expires}}\t{{.Comment}}",
    raw_template: "id: {{.ID}}\nnamespace: {{.Namespace}}\nobject: {{.Object}}\nkind: {{.Kind}}\nexpires: {{.Expires}}\n",
};

impl Silences {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        let mut response =
            cx.client().await?.alerts.list_silences(pb::ListSilencesRequest {}).await.into_message()?;
        self.options.age = cx.response_age();
        response.silences.sort_by_key(|it| it.until_ms);
        let mut rows = Vec::from_iter(response.silences.iter().map(|it| table_row(it, response.now_ms)));
        super::apply_filters(&mut rows, &self.options, &[("object", "Object"), ("kind", "Kind")])?;
        cx.print(&LISTING.print(&rows, "ID", &self.options)?)
    }
}

fn table_row(silence: &pb::AlertSilence, now_ms: u64) -> Struct {
    let or_any = |matcher: &str| if matcher.is_empty() { "*" } else { matcher }.to_owned();
    let remaining = Duration::from_secs(silence.until_ms.saturating_sub(now_ms).div_ceil(1000));
    Struct::new("silence")
        .with("Comment", &silence.comment)
        .with("Expires", format!("in {}", format_duration(remaining)))
        .with("ExpiresAt", Value::time_ms(silence.until_ms))
        .with("ID", &silence.id)
        .with("Kind", or_any(&silence.kind))
        .with("Namespace", or_any(&silence.namespace))
        .with("Object", or_any(&silence.object))
}

/// Remove silences before they expire
#[derive(Debug, clap::Args)]
pub struct Unsilence {
    /// IDs of the silences
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
}

impl Unsilence {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        cx.run_for_each(&self.ids, async |cx, id| {
            client.alerts.remove_silence(pb::SilenceId { id: id.clone() }).await.into_message()?;
            cx.print(&format!("{id}\n"))
        })
        .await
    }
}
