//! The sessions of a node with the leader, opened by the test in place of the node's daemon.

use crate::sandbox::{Sandbox, TIMEOUT, cluster};
use pb::dispatcher_client::DispatcherClient;
use pb::from_node::What as Up;
use pb::to_node::What as Down;
use rswarm_base::identity::Identity;
use rswarm_base::rpc::dial::{Dialer, Purpose};
use rswarm_control::model::Description;
use rswarm_proto::v1 as pb;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

struct Session {
    sender: mpsc::Sender<pb::FromNode>,
    messages: tonic::Streaming<pb::ToNode>,
}

impl Session {
    /// Returns once the session has its assignment.
    async fn open(dialer: &Dialer, manager: &str) -> Self {
        let description =
            Description { engine_version: env!("CARGO_PKG_VERSION").into(), ..Description::default() };
        let hello = pb::Hello {
            hostname: "n2".into(),
            description: Some((&description).into()),
            ..Default::default()
        };
        let (sender, receiver) = mpsc::channel(8);
        sender.send(pb::FromNode { what: Some(Up::Hello(hello)) }).await.expect("the channel is open");

        let channel = dialer.channel(manager, "127.0.0.1:2377", Purpose::Calls).expect("a valid ID");
        let response = DispatcherClient::new(channel).session(ReceiverStream::new(receiver)).await;
        let mut session = Self { sender, messages: response.expect("a session").into_inner() };
        while !matches!(session.receive().await, Down::Assignment(_)) {}
        session
    }

    async fn receive(&mut self) -> Down {
        let message = self.messages.message().await.expect("the stream works");
        message.and_then(|message| message.what).expect("the session is open")
    }

    /// Sends heartbeats until the leader rejects the session.
    async fn await_rejection(&mut self) -> pb::rejection::Reason {
        loop {
            // The leader may have closed the stream behind its rejection.
            let _ =
                self.sender.send(pb::FromNode { what: Some(Up::Heartbeat(pb::Heartbeat::default())) }).await;
            if let Down::Rejection(rejection) = self.receive().await {
                return rejection.reason();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

#[test]
fn a_session_ends_when_an_abandoned_attempt_has_replaced_it() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 1);
    let manager = nodes[0].node_id();
    nodes[1].stop();
    let identity = Identity::load(&nodes[1].state).expect("a valid identity").expect("a member");

    sandbox.inside(async |_| {
        let (_, dialer) = rswarm::member::create_connections(&identity).expect("a valid identity");
        // The leader may also notice the new session while it sends a change, so try often.
        for _ in 0..20 {
            let mut live = Session::open(&dialer, &manager).await;
            drop(Session::open(&dialer, &manager).await);
            let reason = tokio::time::timeout(TIMEOUT, live.await_rejection()).await;
            assert_eq!(reason, Ok(pb::rejection::Reason::Superseded));
        }
    });
}
