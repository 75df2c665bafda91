//! Parts of a cluster's objects that have no declaration, such as ids and rules that are written as text.

use super::sample::{Sample, wrapped, written};
use proptest::collection::{btree_map, btree_set, vec};
use proptest::prelude::*;
use rswarm_control::model::*;
use rswarm_control::{
    ClusterId, FileObjectId, NetworkId, NodeId, PayloadId, RaftId, ServiceId, TaskId, Timestamp, WallTime,
};
use std::net::Ipv4Addr;

samples! {
    ClusterId = wrapped(ClusterId);
    FileObjectId = wrapped(FileObjectId);
    NetworkId = wrapped(NetworkId);
    NodeId = wrapped(NodeId);
    PayloadId = wrapped(PayloadId);
    ServiceId = wrapped(ServiceId);
    TaskId = wrapped(TaskId);
    RaftId = (1..=u64::MAX).prop_map(RaftId);
    Timestamp = wrapped(Timestamp);
    WallTime = wrapped(WallTime);
    SecretString = wrapped(SecretString);
}

structs! {
    GatewaySettings { trusted, log }
    LabelSettings {
        requires_enable, constraints, http_entry_points, https_entry_points, unserved_entry_points,
        default_middlewares, ignored_tls_options
    }
}

samples! {
    RedactedBytes = vec(any::<u8>(), 0..20).prop_map(|bytes| RedactedBytes(bytes.into()));
    GenericResource = wrapped(GenericResource::Count);
    Taint = written(&["gpu:no-schedule", "a=b:no-execute", "gpu=x:prefer-no-schedule"]);
    Toleration = written(&["*", "gpu", "a=b:no-execute"]);
    PlacementPreference = written(&["spread=node.labels.zone", "prefer=node.role==worker,weight=-7"]);
    Affinity = {
        let rules = ["db", "web,over=engine.labels.rack", "cache,over=node.labels.zone,weight=9"];
        let affinity = (AffinityRule::sample(), prop::sample::select(rules.to_vec()));
        affinity.prop_map(|(rule, text)| Affinity::parse(rule, text).expect("a rule"))
    };
    Constraint = {
        let key = prop_oneof![
            Just("node.id".to_owned()),
            Just("node.hostname".to_owned()),
            Just("node.platform.os".to_owned()),
            Just("node.platform.arch".to_owned()),
            "node\\.labels\\.[a-zA-Z./-]{1,8}",
        ];
        (key, prop::sample::select(vec!["==", "!="]), "[a-z0-9!=]{1,8}")
            .prop_map(|(key, op, value)| format!("{key}{op}{value}").parse().expect("it is well formed"))
    };
    Subnet = (any::<u32>(), 0u8..=32).prop_map(|(base, prefix)| {
        let base = u64::from(base) >> (32 - prefix) << (32 - prefix);
        let base = Ipv4Addr::from(u32::try_from(base).expect("it only lost bits"));
        Subnet::new(base, prefix).expect("it is aligned")
    });
    AddressBlock = (Ipv4Addr::sample(), 0u8..=32)
        .prop_map(|(address, prefix)| format!("{address}/{prefix}").parse().expect("a block"));
}

/// Generic resources of a task, by name.
pub fn claims() -> impl Strategy<Value = ResourceClaims> {
    btree_map("[a-z]{1,4}", btree_set("[a-z]{1,4}", 1..3), 0..3)
}
