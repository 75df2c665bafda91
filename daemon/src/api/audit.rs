//! Serves the audit log, and delivers this daemon's records to the leader.

mod file;

use super::control::Control;
use crate::member::Member;
use rswarm_base::rpc::Reply;
use rswarm_base::rpc::forward::{FindLeader, Leader};
use rswarm_base::{audit_queue, clock};
use rswarm_control::model::AuditRecord;
use rswarm_control::{Change, rules::audit};
use rswarm_formats::docker::audit::json_line;
use rswarm_manager::cluster::Cluster;
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};

const RETRY_DELAY: Duration = Duration::from_secs(1);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);

#[tonic::async_trait]
impl pb::audit_server::Audit for Control {
    async fn list_audit_records(
        &self,
        request: Request<pb::ListAuditRecordsRequest>,
    ) -> Reply<pb::ListAuditRecordsResponse> {
        let view = self.read_state(&request).await?;
        let state = self.cluster()?.unrestricted().state();
        if state.feature_level() < audit::LEVEL {
            return Err(Status::failed_precondition(
                "the audit log begins once all managers are upgraded (see `rswarm node ls`)",
            ));
        }
        let records = audit::readable(&state, self.caller(), request.get_ref().after);
        view.respond(pb::ListAuditRecordsResponse {
            records: records.into_iter().map(|record| record.as_ref().into()).collect(),
            incomplete_until_ms: state.audit_incomplete_until().unwrap_or_default().0,
        })
    }

    async fn append_audit_records(
        &self,
        request: Request<pb::AppendAuditRecordsRequest>,
    ) -> Reply<pb::AppendAuditRecordsResponse> {
        let records: Result<Vec<_>, _> =
            request.into_inner().records.into_iter().map(AuditRecord::try_from).collect();
        let records = records.map_err(|error| Status::invalid_argument(error.to_string()))?;
        append(self.manager()?.cluster(), &records).await?;
        Ok(Response::new(pb::AppendAuditRecordsResponse {}))
    }
}

async fn append(cluster: &Cluster, records: &[AuditRecord]) -> Result<(), Status> {
    let named = records.iter().map(|record| audit::with_object_name(&cluster.state(), record.clone()));
    let changes = named.map(|record| Change::Audit(Box::new(record.sanitized()))).collect();
    cluster.commit(changes, clock::cluster_time_after(cluster.state().cluster_time())).await?;
    Ok(())
}

/// Delivers this daemon's audit records to the leader, and appends the cluster's records to the configured
/// `audit-file`.
pub(super) async fn run(member: Arc<Member>) {
    tokio::join!(deliver_all(&member), file::write(&member));
}

/// Delivers queued audit records to the leader at least once: a batch whose response is lost is retried, and stored
/// twice.
async fn deliver_all(member: &Member) {
    loop {
        let batch = audit_queue::next_batch().await;
        // Log the records locally first, so that they are kept even on a worker, or if the daemon stops before it
        // reaches a leader.
        for record in &batch {
            tracing::info!("audit: {}", json_line(record).trim_end());
        }
        while !matches!(tokio::time::timeout(DELIVERY_TIMEOUT, deliver(member, &batch)).await, Ok(Ok(()))) {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

async fn deliver(member: &Member, batch: &[AuditRecord]) -> Result<(), Status> {
    let manager =
        member.manager().filter(|manager| manager.cluster().state().feature_level() >= audit::LEVEL);
    let Some(manager) = manager else { return Ok(()) };
    match FindLeader::leader(member).await? {
        Leader::Me => append(manager.cluster(), batch).await,
        Leader::Other { channel, .. } => {
            let request = pb::AppendAuditRecordsRequest { records: batch.iter().map(Into::into).collect() };
            pb::audit_client::AuditClient::new(channel).append_audit_records(request).await.map(drop)
        }
    }
}
