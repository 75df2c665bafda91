//! `rswarm alert add`, `ls`, `test` and `rm`

use crate::output::{ListFormat, ListOptions, Struct};
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use clap::builder::PossibleValuesParser;
use rswarm_control::model::{ALL_NAMESPACES, Severity, WebhookFormat};
use std::io::{Read, Write as _};

/// The maximum number of bytes read from a URL file, which is more than any URL that the managers accept.
const FILE_BYTES_MAX: u64 = 16 << 10;

/// Add a receiver, which is notified when a problem starts and when it resolves
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("urls").required(true).multiple(true))]
pub struct Add {
    /// Name of the receiver
    name: String,
    /// URL to post alerts to; it is never displayed again
    #[arg(long, value_name = "URL", group = "urls")]
    webhook: Option<String>,
    /// Read the webhook's URL from a file, or from standard input with `-`
    #[arg(long, value_name = "FILE", group = "urls", conflicts_with = "webhook")]
    webhook_file: Option<String>,
    /// Format that the webhook expects [default: detected from the host, otherwise json]
    #[arg(long = "type", value_name = "TYPE", value_parser = PossibleValuesParser::new(WebhookFormat::ALL.iter().map(|it| it.word())))]
    format: Option<String>,
    /// Send only problems of this severity or worse [default: warning]
    #[arg(long, value_name = "SEVERITY", value_parser = PossibleValuesParser::new(Severity::ALL.iter().map(|it| it.word())))]
    min_severity: Option<String>,
    /// URL to request every minute, for a monitor that notices when the whole cluster is down
    #[arg(long, value_name = "URL", group = "urls")]
    heartbeat: Option<String>,
    /// Read the heartbeat's URL from a file, or from standard input with `-`
    #[arg(long, value_name = "FILE", group = "urls", conflicts_with = "heartbeat")]
    heartbeat_file: Option<String>,
    /// Replace all settings of an existing receiver, keeping its undelivered alerts
    #[arg(long)]
    replace: bool,
}

impl Add {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        reject_namespace(cx)?;
        let request = pb::AddReceiverRequest {
            name: self.name.clone(),
            webhook: self.webhook.or(read_url("--webhook-file", self.webhook_file)?),
            format: self.format.unwrap_or_default(),
            min_severity: self.min_severity.unwrap_or_default(),
            heartbeat: self.heartbeat.or(read_url("--heartbeat-file", self.heartbeat_file)?),
            replace: self.replace,
        };
        let added = cx.client().await?.alerts.add_receiver(request).await.into_message()?;
        if added.detected_format == WebhookFormat::Json.word() {
            writeln!(
                cx.err,
                "The webhook gets rswarm's own JSON. For a chat service, add --type and --replace."
            )?;
        }
        cx.print(&format!("{}\n", self.name))
    }
}

fn reject_namespace(cx: &Context) -> Result<()> {
    if cx.namespace().is_none_or(|namespace| namespace == ALL_NAMESPACES) {
        return Ok(());
    }
    let failure =
        Failure::usage_error("receivers get the alerts of the whole cluster, and belong to no namespace");
    Err(failure.with_help("use --namespace '*'").into())
}

/// Reads a URL from a file or stdin. Errors name the option instead of the path, in case the secret URL was passed as
/// the path by mistake.
fn read_url(option: &str, path: Option<String>) -> Result<Option<String>> {
    let context = || format!("cannot read the file given to {option}");
    let file: Box<dyn Read> = match path.as_deref() {
        None => return Ok(None),
        Some("-") => Box::new(std::io::stdin()),
        Some(path) => Box::new(std::fs::File::open(path).with_context(context)?),
    };
    Ok(Some(std::io::read_to_string(file.take(FILE_BYTES_MAX)).with_context(context)?.trim().to_owned()))
}

/// List receivers, without their URLs
#[derive(Debug, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    options: ListOptions,
}

const LISTING: ListFormat = ListFormat {
    columns: &[
        ("Name", "NAME"),
        ("Type", "TYPE"),
        ("MinSeverity", "MIN SEVERITY"),
        ("Heartbeat", "HEARTBEAT"),
        ("Firing", "FIRING"),
        ("Queued", "QUEUED"),
        ("Error", "ERROR"),
    ],
    table: "{{.Name}}\t{{.Type}}\t{{.MinSeverity}}\t{{.Heartbeat}}\t{{.Firing}}\t{{.Queued}}\t{{.Error}}",
    raw_template: "name: {{.Name}}\ntype: {{.Type}}\nfiring: {{.Firing}}\nqueued: {{.Queued}}\nerror: {{.Error}}\n",
};

impl Ls {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        reject_namespace(cx)?;
        let response =
            cx.client().await?.alerts.list_receivers(pb::ListReceiversRequest {}).await.into_message()?;
        self.options.age = cx.response_age();
        let mut rows = Vec::from_iter(response.receivers.iter().map(table_row));
        super::apply_filters(&mut rows, &self.options, &[("name", "Name"), ("type", "Type")])?;
        cx.print(&LISTING.print(&rows, "Name", &self.options)?)
    }
}

fn table_row(receiver: &pb::ReceiverStatus) -> Struct {
    let heartbeat = match (receiver.error.as_str(), receiver.heartbeat_error.as_str()) {
        _ if !receiver.has_heartbeat => "off",
        ("", "") => "on",
        ("", _) => "failing",
        _ => "paused",
    };
    Struct::new("receiver")
        .with("Error", if receiver.error.is_empty() { &receiver.heartbeat_error } else { &receiver.error })
        .with("Firing", receiver.firing)
        .with("Heartbeat", heartbeat)
        .with("MinSeverity", &receiver.min_severity)
        .with("Name", &receiver.name)
        .with("Queued", receiver.queued)
        .with("Type", &receiver.format)
}

/// Send a test alert and a heartbeat, and fail unless they are accepted
#[derive(Debug, clap::Args)]
pub struct Test {
    /// Names of the receivers
    #[arg(required = true, value_name = "RECEIVER")]
    names: Vec<String>,
}

impl Test {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        reject_namespace(cx)?;
        let mut client = cx.client().await?;
        cx.run_for_each(&self.names, async |cx, name| {
            let receiver = client
                .alerts
                .test_receiver(pb::ReceiverRequest { name: name.clone() })
                .await
                .into_message()?;
            let description = match (receiver.format.is_empty(), receiver.has_heartbeat) {
                (true, _) => "a heartbeat",
                (false, true) => "a test alert and a heartbeat",
                (false, false) => "a test alert",
            };
            cx.print(&format!("{name} accepted {description}\n"))
        })
        .await
    }
}

/// Remove receivers, with their undelivered alerts
#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Names of the receivers
    #[arg(required = true, value_name = "RECEIVER")]
    names: Vec<String>,
}

impl Rm {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        reject_namespace(cx)?;
        let mut client = cx.client().await?;
        cx.run_for_each(&self.names, async |cx, name| {
            client.alerts.remove_receiver(pb::ReceiverRequest { name: name.clone() }).await.into_message()?;
            cx.print(&format!("{name}\n"))
        })
        .await
    }
}
