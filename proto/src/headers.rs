//! The gRPC metadata that clients and managers exchange.

use rswarm_control::state::RequestId;
use std::time::Duration;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

/// Header with the client's ID for a call: 32 hexadecimal digits, the same for all retries. A call
/// without an id gets one from the first manager.
pub const REQUEST_ID: &str = "rswarm-request-id";

/// Builds a [`REQUEST_ID`] header value from random bytes.
pub fn request_id(random: [u8; 16]) -> MetadataValue<Ascii> {
    let id = RequestId(u128::from_be_bytes(random)).to_string();
    MetadataValue::try_from(id).expect("digits are ASCII")
}

/// Header with the namespace that a call selects, or `*` if it selects none. Responses echo this header.
pub const NAMESPACE: &str = "rswarm-namespace";
/// Header with the value `docker` in the calls that the Docker API makes for its clients.
pub const FRONT_END: &str = "rswarm-front-end";
/// Header with the original client's address, set when a server inside the daemon makes a call on that client's behalf.
pub const CLIENT_ADDRESS: &str = "rswarm-client-address";

/// Request header that allows a read to be served from stale state.
pub const STALE: &str = "rswarm-stale";
/// Request header with which a client accepts masked values and omitted log lines in the response. A worker forwards
/// such a call to a manager if the method is [open to workers](is_open_to_workers).
pub const MASKED: &str = "rswarm-masked";
/// Response header: the index of the last Raft log entry applied to the state that was read.
const INDEX_HEADER: &str = "rswarm-stale-index";
/// Response header: the milliseconds since the state was last confirmed as current. Absent if it never was.
const STALENESS_MS: &str = "rswarm-stale-unheard-ms";

/// The gRPC methods that only read the cluster state. Any manager can serve them.
const READ_METHODS: &[&str] = &[
    "/rswarm.v1.Accounts/WhoAmI",
    "/rswarm.v1.Accounts/ListUsers",
    "/rswarm.v1.Accounts/ListGrants",
    "/rswarm.v1.Accounts/ListTokens",
    "/rswarm.v1.Accounts/GetAccessSettings",
    "/rswarm.v1.Alerts/ListReceivers",
    "/rswarm.v1.Alerts/ListSilences",
    "/rswarm.v1.Audit/ListAuditRecords",
    "/rswarm.v1.Kubernetes/GetView",
    "/rswarm.v1.Login/GetLoginInfo",
    "/rswarm.v1.Namespaces/ListNamespaces",
    "/rswarm.v1.Namespaces/GetNamespaceUsage",
    "/rswarm.v1.Backups/ListBackupPolicies",
    "/rswarm.v1.Syncs/ListSyncs",
    "/rswarm.v1.CronJobs/ListCronJobs",
    "/rswarm.v1.Control/ListRoutes",
    "/rswarm.v1.Control/GetCluster",
    "/rswarm.v1.Control/CountProblems",
    "/rswarm.v1.Control/ListNodes",
    "/rswarm.v1.Control/ListServices",
    "/rswarm.v1.Control/ListTasks",
    "/rswarm.v1.Control/ListNetworks",
    "/rswarm.v1.Control/ListContents",
    "/rswarm.v1.Control/ListSets",
    "/rswarm.v1.Control/ListClusterVolumes",
];

/// Whether the call with this path only reads the state.
pub fn is_read(path: &str) -> bool {
    READ_METHODS.contains(&path)
}

/// Whether the call with this path responds with a stream, and not with a single message.
pub fn responds_with_stream(path: &str) -> bool {
    const PATHS: &[&str] = include!(concat!(env!("OUT_DIR"), "/response_streams.rs"));
    PATHS.contains(&path)
}

/// The streaming methods that a worker may call on behalf of its local clients, in addition to `READ_METHODS`.
const OPEN_TO_WORKERS: [&str; 2] = ["/rswarm.v1.Control/Logs", "/rswarm.v1.EventLog/Events"];

/// Whether a worker may call the gRPC method `path` on behalf of its local clients.
pub fn is_open_to_workers(path: &str) -> bool {
    is_read(path) || OPEN_TO_WORKERS.contains(&path)
}

/// The staleness of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Age {
    /// The index of the last Raft log entry applied to the state that was read.
    pub index: u64,
    /// The time since the state was last confirmed as current: by the leader on a follower, or by a majority on the
    /// leader. `None` if that has not happened since the daemon started.
    pub staleness: Option<Duration>,
}

impl Age {
    /// Parses the age from a response's headers, if present.
    pub fn from_headers(headers: &http::HeaderMap) -> Option<Self> {
        let number = |name: &str| headers.get(name)?.to_str().ok()?.parse().ok();
        Some(Self {
            index: number(INDEX_HEADER)?,
            staleness: number(STALENESS_MS).map(Duration::from_millis),
        })
    }

    /// Adds the age to a response's headers.
    pub fn add_to_metadata(self, metadata: &mut MetadataMap) {
        metadata.insert(INDEX_HEADER, self.index.into());
        if let Some(staleness) = self.staleness {
            let millis = u64::try_from(staleness.as_millis()).unwrap_or(u64::MAX);
            metadata.insert(STALENESS_MS, millis.into());
        }
    }
}
