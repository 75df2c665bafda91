//! Keeps connections to the other managers open, so that no handshake is needed after a leader change.

use futures_util::future::join_all;
use rswarm_base::rpc::dial::{Dialer, Purpose};
use rswarm_raft::{Log, Member};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The check interval while a manager is unreachable, and so the longest delay before reconnecting to it.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The check interval while all managers respond. Each check sends a request to every other manager, which wakes
/// threads on both sides.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The connect timeout. The next check retries.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the connections for one `purpose` open until `stop` is canceled.
pub async fn keep_alive(log: Arc<Log>, dialer: Arc<Dialer>, purpose: Purpose, stop: CancellationToken) {
    let mut status = log.watch();
    loop {
        let now = status.borrow_and_update().clone();
        let peers: Vec<&Member> = now.members().filter(|member| member.id != now.id).collect();
        let members = now.membership_index;
        let round = async {
            let started_at = Instant::now();
            let results = join_all(peers.iter().map(async |member| {
                let connected = tokio::time::timeout(
                    CONNECT_TIMEOUT,
                    dialer.warm_up(&member.node, &member.addr, purpose),
                )
                .await;
                if let Ok(Err(error)) = &connected {
                    tracing::trace!(%member, error = format!("{error:#}"), "manager unreachable");
                }
                matches!(connected, Ok(Ok(())))
            }));
            let all_reachable = results.await.into_iter().all(|results| results);
            tokio::select! {
                () = tokio::time::sleep_until(started_at + if all_reachable { CHECK_INTERVAL } else { RETRY_INTERVAL }) => {}
                _ = status.wait_for(|now| now.membership_index != members) => {}
            }
        };
        tokio::select! {
            () = stop.cancelled() => return,
            () = round => {}
        }
    }
}
