//! `rswarm audit`

use crate::output::units::{now_ms, parse_time_ms};
use crate::output::{ListFormat, ListOptions, filter};
use crate::{Context, pb};
use anyhow::Result;
use rswarm_control::WallTime;
use rswarm_control::model::{AuditRecord, IdentityKind, local_name};
use rswarm_control::schedule::format_utc;

/// Show who did what, when and from where
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only show the requests of this user, token or service
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Show requests since a timestamp or a relative time such as 30d
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<u64>,
    /// Show requests until this time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<u64>,
    #[command(flatten)]
    options: ListOptions,
}

const LISTING: ListFormat = ListFormat {
    columns: &[
        ("ID", "ID"),
        ("Time", "TIME"),
        ("Caller", "CALLER"),
        ("Kind", "KIND"),
        ("User", "USER"),
        ("UnverifiedName", "UNVERIFIED NAME"),
        ("Address", "FROM"),
        ("FrontEnd", "VIA"),
        ("Action", "ACTION"),
        ("Namespace", "NAMESPACE"),
        ("Object", "OBJECT"),
        ("Result", "RESULT"),
        ("Count", "COUNT"),
        ("Detail", "DETAIL"),
    ],
    table: "{{.Time}}\t{{.Caller}}\t{{.Address}}\t{{.FrontEnd}}\t{{.Action}}\t{{.Object}}\t{{.Result}}\t{{.Count}}\t{{.Detail}}",
    raw_template: "time: {{.Time}}\ncaller: {{.Caller}}\nfrom: {{.Address}}\naction: {{.Action}}\n\
                   object: {{.Object}}\nresult: {{.Result}}\n",
};

fn parse_time(text: &str) -> Result<u64, String> {
    match text.strip_suffix('d').and_then(|days| days.parse::<u32>().ok()) {
        Some(days) => Ok(now_ms().saturating_sub(u64::from(days) * 86_400_000)),
        None => parse_time_ms(text, now_ms()),
    }
}

impl Args {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        filter::validate_keys(&self.options.filters, &["action", "object", "result"])?;
        filter::validate_values(&self.options.filters, "result", &["allowed", "denied"])?;
        let response =
            cx.client().await?.audit.list_audit_records(pb::ListAuditRecordsRequest::default()).await;
        let response = response.map_err(rswarm_client::Error::from)?.into_inner();
        self.options.age = cx.response_age();
        let mut records: Vec<AuditRecord> =
            response.records.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
        records.retain(|record| self.matches(record));
        records.sort_by_key(|record| record.at);
        if self.since.unwrap_or(0) < response.incomplete_until_ms {
            cx.print_warnings(&[format!(
                "the cluster no longer has all records from before {}; the audit-file setting keeps them longer",
                format_utc(WallTime(response.incomplete_until_ms))
            )])?;
        }
        let rows = records
            .iter()
            .map(|it| rswarm_formats::docker::audit::record(it).with("Caller", format_caller(it)));
        cx.print(&LISTING.print(&Vec::from_iter(rows), "ID", &self.options)?)
    }

    fn matches(&self, record: &AuditRecord) -> bool {
        let filters = &self.options.filters;
        let is_named = |stored: &str, name: &str| stored == name || local_name(stored) == name;
        self.user.as_ref().is_none_or(|user| is_named(&record.name, user))
            && (self.since.unwrap_or(0)..=self.until.unwrap_or(u64::MAX)).contains(&record.at.0)
            && filter::matches_any(filters, "action", |action| record.action.starts_with(action))
            && filter::matches_any(filters, "object", |name| is_named(&record.object, name))
            && filter::matches_any(filters, "result", |it| it.eq_ignore_ascii_case("denied") == record.denied)
    }
}

/// Who has made a request, with any name that the client has only claimed.
pub fn format_caller(record: &AuditRecord) -> String {
    let verified = match record.kind {
        IdentityKind::User => record.name.clone(),
        kind if record.name.is_empty() => kind.to_string(),
        kind => format!("{kind}:{}", record.name),
    };
    if record.claimed_name.is_empty() || record.claimed_name == record.name || record.front_end == "docker" {
        return verified;
    }
    format!("{verified} (unverified: {})", record.claimed_name)
}
