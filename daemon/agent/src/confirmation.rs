//! Acknowledges the applied endpoint table to the leader. The leader starts ACME validation of a hostname once all
//! nodes have acknowledged the challenge responses, so a node acknowledges only after its gateway has received them.
//!
//! After a daemon restart, a running gateway reconnects at the first assignment, which arrives after the first table.
//! The agent therefore must not block while it waits for the gateway.

use super::session::Outbox;
use rswarm_base::gateway::RouteSender;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long to wait for the gateway to receive ACME challenge responses: about as long as the leader waits for a live
/// node.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(5);

/// The acknowledgment of the latest endpoint table that has yet to be sent to the leader.
pub(super) struct PendingTableAck {
    outbox: Outbox,
    /// The generation of the applied endpoint table, while its acknowledgment is pending.
    pending_generation: Option<u64>,
    /// When to stop waiting for the gateway to receive the ACME challenge responses. Newer endpoint tables do not
    /// extend this deadline.
    deadline: Option<Instant>,
}

impl PendingTableAck {
    /// Starts with no pending acknowledgment.
    pub(super) fn new(outbox: Outbox) -> Self {
        Self { outbox, pending_generation: None, deadline: None }
    }

    /// Acknowledges an applied endpoint table: immediately if the gateway already has its ACME challenge responses,
    /// otherwise when [due](Self::wait_until_due).
    pub(super) fn begin(&mut self, generation: u64, gateway: &RouteSender) {
        self.pending_generation = Some(generation);
        if gateway.has_challenges() {
            self.finish(gateway);
        } else {
            self.deadline.get_or_insert(Instant::now() + GATEWAY_TIMEOUT);
        }
    }

    /// Resolves when the latest endpoint table should be acknowledged. Never resolves if no acknowledgment is pending.
    pub(super) fn wait_until_due(&self, gateway: &RouteSender) -> impl Future<Output = ()> + use<> {
        let open = self
            .pending_generation
            .and(self.deadline)
            .map(|until| timeout_at(until, gateway.wait_for_challenges()));
        async move {
            match open {
                Some(open) => {
                    let _ = open.await;
                }
                None => std::future::pending().await,
            }
        }
    }

    /// Acknowledges the latest endpoint table to the leader.
    pub(super) fn finish(&mut self, gateway: &RouteSender) {
        if gateway.has_challenges() {
            self.deadline = None;
        }
        if let Some(generation) = self.pending_generation.take() {
            self.outbox.ack_table(generation);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tables::{TableManager, TableSink};
    use super::*;
    use futures_util::FutureExt as _;
    use rswarm_base::gateway::{RouteReceiver, Routes, channel};
    use rswarm_control::dispatch::endpoints::EndpointTable;
    use rswarm_control::ids::NodeId;
    use rswarm_control::model::ChallengeResponse;
    use rswarm_netoverlay::{Error, table as overlay};
    use rswarm_proto::v1 as pb;
    use rswarm_proto::v1::from_node::What as Up;
    use std::net::SocketAddr;
    use std::sync::Arc;

    /// An overlay that accepts all tables.
    struct Fake;

    impl TableSink for Fake {
        async fn take(&self, _: overlay::Table) -> Result<(), Error> {
            Ok(())
        }
    }

    /// The tables of a daemon whose gateway has not reconnected yet.
    fn tables() -> (TableManager, Outbox, RouteReceiver) {
        let outbox = Outbox::default();
        let (teller, listener) = channel();
        let my_addr = SocketAddr::from(([192, 0, 2, 1], 2377));
        // No test writes the file.
        (TableManager::new(NodeId(1), my_addr, "table.pb".into(), outbox.clone(), teller), outbox, listener)
    }

    fn challenge_responses(token: &str) -> Vec<ChallengeResponse> {
        vec![ChallengeResponse { host: "a.test".into(), token: token.into(), ..ChallengeResponse::default() }]
    }

    async fn apply_pending(tables: &mut TableManager, generation: u64, token: &str) {
        let table =
            EndpointTable { challenge_responses: challenge_responses(token), ..EndpointTable::default() };
        tables.receive_table(pb::Table { generation, ..(&table).into() });
        tables.apply_pending(&Fake).await;
    }

    #[tokio::test(start_paused = true)]
    async fn acme_challenges_are_acknowledged_once_the_gateway_has_them() {
        let (mut tables, outbox, listener) = tables();
        apply_pending(&mut tables, 3, "t").await;
        assert_eq!(outbox.take(), [], "the authority would look too early");
        assert!(tables.wait_until_ack_due().now_or_never().is_none());
        listener.acknowledge(Arc::new(Routes {
            challenge_responses: challenge_responses("t"),
            ..Routes::default()
        }));
        tables.wait_until_ack_due().now_or_never().expect("the gateway has the answers");
        tables.acknowledge();
        assert_eq!(outbox.take(), [Up::Taken(3)]);
        assert!(tables.wait_until_ack_due().now_or_never().is_none(), "it is confirmed once");
    }

    #[tokio::test(start_paused = true)]
    async fn a_gateway_that_misses_its_challenges_delays_only_one_table() {
        let (mut tables, outbox, _listener) = tables();
        let began = Instant::now();
        for (generation, token) in [(3, "t"), (4, "u"), (5, "v")] {
            apply_pending(&mut tables, generation, token).await;
            tables.wait_until_ack_due().await;
            tables.acknowledge();
            assert_eq!(outbox.take(), [Up::Taken(generation)]);
        }
        assert!((GATEWAY_TIMEOUT..GATEWAY_TIMEOUT * 2).contains(&began.elapsed()), "{:?}", began.elapsed());
    }
}
