//! Sends a write that only scales or restarts a workload as rswarm's own request.

use crate::call::Call;
use crate::error::Result;
use rswarm_kubernetes::operation::{Change, Operation};
use rswarm_proto::v1 as pb;

pub(crate) async fn run(operation: Operation<'_>, call: &mut Call) -> Result<()> {
    operation.authorize(&call.caller)?;
    if call.is_dry_run() {
        return Ok(());
    }
    let service = operation.service.id.to_string();
    let author = call.caller.identity.name.clone();
    let response = match operation.change {
        Change::Scale(replicas) => {
            call.client
                .autoscaling
                .scale_service(pb::ScaleServiceRequest { service, replicas, author })
                .await?
        }
        Change::Restart => {
            let spec = Some((&operation.restarted_spec()).into());
            let version = operation.service.meta.version;
            let request = pb::UpdateServiceRequest { service, version, spec, author, ..Default::default() };
            call.client.control.update_service(request).await?
        }
    };
    call.warnings.extend(response.into_inner().warnings);
    Ok(())
}
