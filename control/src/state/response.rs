//! Responses to requests, which the state stores for retries.

use crate::ids::{FileObjectId, NetworkId, NodeId, PayloadId, ServiceId};

declare! {
    /// The response to a request, valid once its changes are applied.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum RequestResult [level 2] {
        /// The request succeeded, or needed no changes.
        Done,
        /// The service that was created or changed.
        Service(id: ServiceId),
        /// The network that was created or changed.
        Network(id: NetworkId),
        /// The secret, config or credential that was created or changed.
        FileObject(id: FileObjectId) [level 6],
        /// The payload that was added, or already existed.
        Payload(id: PayloadId) [level 6],
        /// The node that was created or changed.
        Node(id: NodeId),
        /// The node's new session.
        Session {
            /// The sequence number of the node's new session.
            epoch: u64,
        },
    }
}
