//! Periodically measures volume sizes while any namespace has a `volume-bytes` quota. The Raft log is written only when
//! a namespace's usage crosses its quota.

use super::cluster::Cluster;
use futures_util::future::join_all;
use rswarm_base::clock;
use rswarm_base::rpc::dial::{Dialer, Purpose};
use rswarm_control::model::{Node, QuotaResource};
use rswarm_control::reconcile::namespaces::record_volume_bytes;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::agent_client::AgentClient;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(30);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(cluster: Cluster, dialer: Arc<Dialer>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let state = cluster.state();
        if state.namespaces().all(|it| it.limit(QuotaResource::VolumeBytes).is_none()) {
            continue;
        }
        let mut requests = Vec::new();
        for node in
            state.nodes().filter(|it| !it.status.is_lost() && !state.reported_copies(it.id).is_empty())
        {
            requests.push(measure(&dialer, node));
        }
        let reports = join_all(requests).await;
        let changes = Vec::from_iter(state.namespaces().filter_map(|namespace| {
            let sizes = reports.iter().flatten().filter_map(|it| it.bytes.get(&namespace.name).copied());
            record_volume_bytes(namespace, sizes.fold(0, u64::saturating_add), !reports.contains(&None))
        }));
        if !changes.is_empty()
            && let Err(error) =
                cluster.commit(changes, clock::cluster_time_after(cluster.state().cluster_time())).await
        {
            tracing::debug!(%error, "cannot record the size of volumes");
        }
    }
}

async fn measure(dialer: &Dialer, node: &Node) -> Option<pb::VolumeUse> {
    let response = async {
        let channel = dialer.probed_channel(&node.id.to_string(), &node.addr, Purpose::Bulk).await.ok()?;
        let request = pb::UseRequest { namespace_seconds: 1, files: true, ..Default::default() };
        AgentClient::new(channel).r#use(request).await.ok()?.into_inner().volumes
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, response).await.ok()?
}
