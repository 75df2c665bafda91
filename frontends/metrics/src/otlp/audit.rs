//! Exports audit records as OTLP log records. Progress is tracked by sequence number, because records are not stored in
//! timestamp order.

use super::messages::{LogRecord, Logs, Text, attributes};
use super::{OtlpEndpoint, measured};
use crate::Metrics;
use crate::cluster::is_leader;
use anyhow::{Context, Result};
use prost::Message as _;
use rswarm_control::model::AuditRecord;
use rswarm_proto::v1 as pb;

const SEVERITY_INFO: i32 = 9;
const SEVERITY_WARNING: i32 = 13;
/// The maximum number of audit records per export request.
const BATCH_MAX: usize = 500;

/// The position of the last audit record that this daemon exported. It is not shared, so a new leader re-exports what
/// earlier leaders sent.
#[derive(Default)]
pub(super) struct AuditCursor {
    cluster: String,
    after: u64,
}

impl AuditCursor {
    /// Exports new audit records, if this node is the leader. Sets `loss` to a description if the collector rejects any
    /// permanently.
    pub(super) async fn export(
        &mut self,
        metrics: &Metrics,
        endpoint: &OtlpEndpoint,
        status: &pb::StatusResponse,
        loss: &mut Option<String>,
    ) -> Result<()> {
        if !is_leader(status) {
            return Ok(());
        }
        if self.cluster != status.cluster_id {
            *self = Self { cluster: status.cluster_id.clone(), after: 0 };
        }
        let request = pb::ListAuditRecordsRequest { after: self.after };
        let records = match metrics.client().await?.audit.list_audit_records(request).await {
            // There is no audit log until all managers are upgraded.
            Err(status) if status.code() == tonic::Code::FailedPrecondition => return Ok(()),
            response => response.context("cannot read the audit log")?.into_inner().records,
        };
        let records: Vec<AuditRecord> =
            records.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
        for batch in records.chunks(BATCH_MAX) {
            let mut logs = Logs::default();
            logs.add(measured::cluster_resource(status), batch.iter().map(log_record).collect());
            if let Some(lost) = endpoint.send("logs", logs.encode_to_vec()).await? {
                *loss = Some(format!("{lost}, including audit records"));
            }
            self.after = batch.last().map_or(self.after, |record| record.sequence);
        }
        Ok(())
    }
}

fn log_record(record: &AuditRecord) -> LogRecord {
    let at_ns = record.at.0.saturating_mul(1_000_000);
    LogRecord {
        at_ns,
        severity: if record.denied { SEVERITY_WARNING } else { SEVERITY_INFO },
        body: Some(Text { text: format!("{} {}", record.action, record.object) }),
        attributes: attributes([
            ("event.name", "rswarm.audit"),
            ("user.name", &record.name),
            ("client.address", &record.address),
            ("rswarm.namespace", &record.namespace),
            ("rswarm.audit.id", &record.sequence.to_string()),
            ("rswarm.audit.kind", record.kind.word()),
            ("rswarm.audit.front_end", &record.front_end),
            ("rswarm.audit.result", if record.denied { "denied" } else { "allowed" }),
            ("rswarm.audit.count", &record.count.to_string()),
            ("rswarm.audit.detail", &record.detail),
        ]),
        observed_at_ns: at_ns,
    }
}
