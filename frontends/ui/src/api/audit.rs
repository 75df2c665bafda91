//! The audit log, newest first.

use super::document::{Listing, Row, badge, code, text, time};
use super::lists::Page;
use super::{Api, Permission, Result};
use crate::{reply, to_json};
use axum::extract::{Query, State};
use axum::response::Response;
use rswarm_cli::for_ui::format_caller;
use rswarm_cli::view_model::DisplayStatus;
use rswarm_client::decode_all;
use rswarm_control::model::AuditRecord;
use rswarm_proto::v1 as pb;
use std::cmp::Reverse;
use std::sync::Arc;

const COLUMNS: [&str; 9] =
    ["Time", "Caller", "Action", "Namespace", "Object", "Result", "From", "Via", "Detail"];

pub(super) async fn list(State(api): State<Arc<Api>>, Query(page): Query<Page>) -> Result<Response> {
    api.caller().await?.require_in_scope(Permission::ReadAudit)?;
    let response =
        api.client().audit.list_audit_records(pb::ListAuditRecordsRequest::default()).await?.into_inner();
    let mut records: Vec<AuditRecord> = decode_all(response.records)?;
    records.retain(|record| page.namespace.is_empty() || record.namespace == page.namespace);
    records.sort_by_key(|record| Reverse((record.at, record.sequence)));

    let mut body = page.render(&Listing { columns: COLUMNS.into(), rows: records.iter().map(row).collect() });
    body["incomplete_until_ms"] = response.incomplete_until_ms.into();
    Ok(reply::json(to_json(&body)))
}

fn row(record: &AuditRecord) -> Row {
    let (status, result) =
        if record.denied { (DisplayStatus::Bad, "denied") } else { (DisplayStatus::Good, "allowed") };
    let result = if record.count > 1 { format!("{result} {} times", record.count) } else { result.into() };
    Row::new([
        time(record.at.0),
        text(format_caller(record)),
        code(&record.action),
        text(&record.namespace),
        code(&record.object),
        badge(status, result),
        text(&record.address),
        text(&record.front_end),
        code(&record.detail),
    ])
}
