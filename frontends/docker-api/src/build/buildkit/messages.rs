//! BuildKit's protobuf messages, reduced to the fields that we use. Only the numbers and wire types have to match.

use bytes::Bytes;
use std::collections::BTreeMap;

pub(super) type Attributes = BTreeMap<String, String>;

macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($tag:tt $field:ident: $type:ty [$($encoding:tt)*],)* })*) => {$(
        $(#[$doc])*
        #[derive(prost::Message)]
        #[prost(skip_debug)]
        pub(super) struct $name {
            $(#[prost($($encoding)*, tag = $tag)] pub(super) $field: $type,)*
        }
    )*};
}

messages! {
    /// Stands in for any BuildKit message from which we need only the string in field 1.
    Text {
        1 value: String [string],
    }
    /// Stands in for any BuildKit message whose only field is a byte string.
    Data {
        1 data: Bytes [bytes = "bytes"],
    }
    /// `google.protobuf.Timestamp`
    Timestamp {
        1 seconds: u64 [uint64],
        2 nanos: u32 [uint32],
    }
    /// `google.rpc.Status`
    RpcStatus {
        1 code: i32 [int32],
        2 message: String [string],
        3 details: Vec<Any> [message, repeated],
    }
    Any {
        1 type_url: String [string],
        2 value: Bytes [bytes = "bytes"],
    }
    /// The request of `Control.Solve`. Fields for unsupported features are left as raw bytes, since we only check
    /// whether they are set.
    SolveRequest {
        1 id: String [string],
        2 definition: Bytes [bytes = "bytes"],
        3 legacy_exporter: String [string],
        4 legacy_exporter_attributes: Attributes [btree_map = "string, string"],
        5 session: String [string],
        6 frontend: String [string],
        7 attributes: Attributes [btree_map = "string, string"],
        8 cache: Bytes [bytes = "bytes"],
        9 entitlements: Vec<String> [string, repeated],
        10 inputs: Vec<Bytes> [bytes = "bytes", repeated],
        12 source_policy: Bytes [bytes = "bytes"],
        13 exporters: Vec<Exporter> [message, repeated],
        14 session_exporter: bool [bool],
        15 source_policy_session: String [string],
    }
    Exporter {
        1 kind: String [string],
        2 attributes: Attributes [btree_map = "string, string"],
    }
    SolveResponse {
        1 metadata: Attributes [btree_map = "string, string"],
    }
    /// The request of `LLBBridge.Solve`.
    FrontendRequest {
        1 definition: Bytes [bytes = "bytes"],
        2 frontend: String [string],
        3 attributes: Attributes [btree_map = "string, string"],
        12 cache_imports: Vec<Bytes> [bytes = "bytes", repeated],
        13 inputs: Vec<Bytes> [bytes = "bytes", repeated],
        15 source_policies: Vec<Bytes> [bytes = "bytes", repeated],
    }
    FrontendResponse {
        3 result: Option<()> [message, optional],
    }
    ReturnRequest {
        2 error: Option<RpcStatus> [message, optional],
    }
    Pong {
        1 frontend_capabilities: Vec<Capability> [message, repeated],
        2 llb_capabilities: Vec<Capability> [message, repeated],
    }
    Capability {
        1 id: String [string],
        2 enabled: bool [bool],
    }
    Info {
        1 version: Option<Version> [message, optional],
    }
    Version {
        2 version: String [string],
    }
    Workers {
        1 workers: Vec<Worker> [message, repeated],
    }
    Worker {
        1 id: String [string],
        3 platforms: Vec<Platform> [message, repeated],
    }
    Platform {
        1 architecture: String [string],
        2 os: String [string],
    }
    StatusResponse {
        1 vertexes: Vec<Vertex> [message, repeated],
        2 transfers: Vec<VertexStatus> [message, repeated],
        3 logs: Vec<VertexLog> [message, repeated],
        4 warnings: Vec<VertexWarning> [message, repeated],
    }
    /// A build step, as shown in BuildKit's progress output.
    Vertex {
        1 digest: String [string],
        3 name: String [string],
        4 cached: bool [bool],
        5 started: Option<Timestamp> [message, optional],
        6 completed: Option<Timestamp> [message, optional],
        7 error: String [string],
    }
    VertexStatus {
        1 id: String [string],
        2 vertex: String [string],
        4 current: u64 [uint64],
        5 total: u64 [uint64],
        6 timestamp: Option<Timestamp> [message, optional],
        7 started: Option<Timestamp> [message, optional],
        8 completed: Option<Timestamp> [message, optional],
    }
    VertexLog {
        1 vertex: String [string],
        2 timestamp: Option<Timestamp> [message, optional],
        3 stream: u64 [uint64],
        4 text: String [string],
    }
    VertexWarning {
        1 vertex: String [string],
        2 level: u64 [uint64],
        3 text: String [string],
    }
    UsageRequest {
        1 filters: Vec<String> [string, repeated],
        2 unused_for_ns: u64 [uint64],
    }
    PruneRequest {
        1 filters: Vec<String> [string, repeated],
        3 unused_for_ns: u64 [uint64],
        4 reserved_bytes: u64 [uint64],
        5 used_bytes_max: u64 [uint64],
        6 free_bytes_min: u64 [uint64],
    }
    UsageResponse {
        1 records: Vec<UsageRecord> [message, repeated],
    }
    UsageRecord {
        1 id: String [string],
        2 mutable: bool [bool],
        3 in_use: bool [bool],
        4 size: u64 [uint64],
        6 created: Option<Timestamp> [message, optional],
        7 used: Option<Timestamp> [message, optional],
        9 description: String [string],
        10 kind: String [string],
    }
    Credentials {
        1 username: String [string],
        2 secret: String [string],
    }
    /// A message of `FileSync.DiffCopy`.
    Packet {
        1 kind: i32 [int32],
        2 stat: Option<Stat> [message, optional],
        3 id: u32 [uint32],
        4 data: Bytes [bytes = "bytes"],
    }
    /// A file's metadata in a `DiffCopy` listing. `mode` is a Go `FileMode`.
    Stat {
        1 path: Bytes [bytes = "bytes"],
        2 mode: u32 [uint32],
        5 size: u64 [uint64],
        6 modified_ns: i64 [int64],
        7 link: Bytes [bytes = "bytes"],
    }
}

pub(super) fn timestamp(unix_ms: u64) -> Timestamp {
    Timestamp { seconds: unix_ms / 1000, nanos: (unix_ms % 1000) as u32 * 1_000_000 }
}
