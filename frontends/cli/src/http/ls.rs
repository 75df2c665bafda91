//! `rswarm http ls`

use crate::output::units::format_rfc3339;
use crate::output::{ListFormat, ListOptions, Struct, filter};
use crate::{Client, Context, IntoMessage, pb};
use anyhow::Result;
use rswarm_proto::v1::route_status::Certificate;

/// List routes with their certificates and problems
#[derive(Debug, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    options: ListOptions,
}

const LISTING: ListFormat = ListFormat {
    columns: &[
        ("Address", "ADDRESS"),
        ("Service", "SERVICE"),
        ("Port", "PORT"),
        ("Entry", "ENTRY"),
        ("Certificate", "CERTIFICATE"),
        ("Problem", "PROBLEM"),
        ("Access", "ACCESS"),
        ("Rule", "RULE"),
        ("New", "NEW"),
    ],
    table: "{{.Address}}\t{{.Service}}\t{{.Port}}\t{{.Entry}}\t{{.Access}}\t{{.Certificate}}\t{{.Problem}}",
    raw_template: "address: {{.Address}}\nservice: {{.Service}}\nport: {{.Port}}\nentry: {{.Entry}}\ncertificate: {{.Certificate}}\nproblem: {{.Problem}}\n",
};

/// The columns of `http enable --dry-run`.
const DRY_RUN_TEMPLATE: &str =
    "table {{.Address}}\t{{.Service}}\t{{.Entry}}\t{{.Access}}\t{{.New}}\t{{.Problem}}";

impl Ls {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        filter::validate_keys(&self.options.filters, &["service"])?;
        let mut client = cx.client().await?;
        let response = fetch_routes(&mut client, pb::ListRoutesRequest::default()).await?;
        self.options.age = cx.response_age();
        let is_shown =
            |service: &str| filter::matches_any(&self.options.filters, "service", |name| name == service);
        let rows: Vec<Struct> =
            response.routes.iter().filter(|route| is_shown(&route.service)).map(table_row).collect();
        cx.print(&LISTING.print(&rows, "Address", &self.options)?)?;
        let warnings = response.warnings.into_iter().filter(|warning| is_shown(&warning.service));
        let mut warnings: Vec<String> = warnings.map(|warning| warning.text).collect();
        warnings.extend(super::port_conflict_warnings(&super::services(&mut client).await?));
        warnings.extend(super::nodes::partial_coverage_warning(&mut client).await?);
        cx.print_warnings(&warnings)?;
        Ok(())
    }
}

pub(super) async fn fetch_routes(
    client: &mut Client,
    request: pb::ListRoutesRequest,
) -> Result<pb::ListRoutesResponse> {
    Ok(client.control.list_routes(request).await.into_message()?)
}

/// Renders a table of the routes that Traefik labels would publish.
pub(super) fn render_preview(routes: &[pb::RouteStatus]) -> Result<String> {
    let rows: Vec<Struct> = routes.iter().filter(|route| route.from_labels).map(table_row).collect();
    LISTING.print(
        &rows,
        "Address",
        &ListOptions { format: Some(DRY_RUN_TEMPLATE.into()), ..ListOptions::default() },
    )
}

fn table_row(route: &pb::RouteStatus) -> Struct {
    let entry = match (route.http, route.https) {
        (true, true) => "http, https",
        (true, false) => "http",
        (false, true) => "https",
        (false, false) => "none",
    };
    let access = if route.is_restricted { "restricted" } else { "public" };
    let access = if route.condition.is_empty() { access.to_owned() } else { format!("{access}, by rule") };
    Struct::new("route")
        .with("Access", access)
        .with("Address", route.address.as_str())
        .with("Certificate", route.certificate.as_ref().map(format_certificate).unwrap_or_default())
        .with("Entry", entry)
        .with("New", if route.is_new { "yes" } else { "" })
        .with("Port", route.port)
        .with("Problem", route_problem(route))
        .with("Rule", route.condition.as_str())
        .with("Service", route.service.as_str())
}

pub(super) fn format_certificate(certificate: &Certificate) -> String {
    let day = |ms: u64| format_time(ms).get(..10).unwrap_or_default().to_owned();
    let issuer = if certificate.is_internal { ", internal CA" } else { "" };
    match (certificate.expires_at_ms, certificate.renew_at_ms) {
        (0, _) if certificate.is_ordered => "ordered".into(),
        (0, _) => "none".into(),
        (until, 0) => format!("until {}", day(until)),
        (until, renewal) => format!("until {}, renews {}{issuer}", day(until), day(renewal)),
    }
}

/// The route's problem, or else the error from renewing its certificate.
fn route_problem(route: &pb::RouteStatus) -> String {
    let Some(failed) = route.certificate.as_ref().filter(|it| !it.failure.is_empty()) else {
        return route.problem.clone();
    };
    let next = format!(
        "next attempt {} UTC",
        format_time(failed.retry_at_ms).get(..16).unwrap_or_default().replace('T', " ")
    );
    match route.problem.as_str() {
        "" => format!("renewal failed: {}; {next}", failed.failure),
        problem if problem.contains(&failed.failure) => format!("{problem}; {next}"),
        problem => problem.to_owned(),
    }
}

fn format_time(ms: u64) -> String {
    format_rfc3339(ms.saturating_mul(1_000_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_listed_with_their_next_renewal_or_attempt() {
        const DAY_MS: u64 = 24 * 3_600_000;
        let issued =
            Certificate { expires_at_ms: 90 * DAY_MS, renew_at_ms: 60 * DAY_MS, ..Default::default() };
        assert_eq!(format_certificate(&issued), "until 1970-04-01, renews 1970-03-02");
        assert_eq!(format_certificate(&Certificate { renew_at_ms: 0, ..issued.clone() }), "until 1970-04-01");
        assert_eq!(format_certificate(&Certificate::default()), "none");
        let failed = Certificate { failure: "no address".into(), retry_at_ms: DAY_MS, ..issued };
        let route = pb::RouteStatus { certificate: Some(failed), ..Default::default() };
        assert_eq!(route_problem(&route), "renewal failed: no address; next attempt 1970-01-02 00:00 UTC");
    }
}
