//! Handwritten conversions for the parts of state changes that cannot be generated from their declarations.

use crate::convert::{Invalid, OnWire, Problem, field, messages};
use crate::v1::store as disk;
use crate::v1::store::change as wire;
use bytes::Bytes;
use rswarm_control::admission::RequestResult;
use rswarm_control::model::Cluster;
use rswarm_control::state::Object;
use rswarm_control::{RequestId, level};

messages! {
    Cluster = disk::Cluster {
        id, meta, name, id_seed, ca_cert_pem, ca_key_pem, tokens, settings, default_network, epoch,
        level, rotation, unlock_key, unlock_key_id, manager_locks, holds;
        |cluster| {
            cluster.level = cluster.level.max(level::OLDEST);
            Ok(())
        }
    }
}

/// Encoded as 16 bytes.
impl OnWire<Bytes> for RequestId {
    fn to_wire(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_be_bytes())
    }

    fn from_wire(wire: Bytes) -> Result<Self, Invalid> {
        let bytes = <[u8; 16]>::try_from(&*wire);
        let bytes = bytes.map_err(|_| Problem::Malformed("a request ID must have 16 bytes".into()))?;
        Ok(Self(u128::from_be_bytes(bytes)))
    }
}

/// Only services, networks, secrets, configs and credentials can appear in an apply set.
impl OnWire<Option<wire::declare::Object>> for Object {
    fn to_wire(&self) -> Option<wire::declare::Object> {
        match self {
            Self::Service(id) => Some(wire::declare::Object::Service(id.to_wire())),
            Self::Network(id) => Some(wire::declare::Object::Network(id.to_wire())),
            Self::FileObject(id) => Some(wire::declare::Object::FileObject(id.to_wire())),
            Self::Cluster | Self::Node(_) | Self::Task(_) => None,
        }
    }

    fn from_wire(wire: Option<wire::declare::Object>) -> Result<Self, Invalid> {
        match wire.ok_or(Problem::Missing)? {
            wire::declare::Object::Service(id) => field("service", id).map(Self::Service),
            wire::declare::Object::Network(id) => field("network", id).map(Self::Network),
            wire::declare::Object::FileObject(id) => field("content", id).map(Self::FileObject),
        }
    }
}

impl OnWire<Option<disk::RequestResult>> for RequestResult {
    fn to_wire(&self) -> Option<disk::RequestResult> {
        use disk::request_result::What;
        let what = match self {
            Self::Done => None,
            Self::Service(id) => Some(What::Service(id.to_wire())),
            Self::Network(id) => Some(What::Network(id.to_wire())),
            Self::Node(id) => Some(What::Node(id.to_wire())),
            Self::FileObject(id) => Some(What::FileObject(id.to_wire())),
            Self::Payload(id) => Some(What::Payload(id.to_wire())),
            Self::Session { epoch } => Some(What::Session(*epoch)),
        };
        Some(disk::RequestResult { what })
    }

    fn from_wire(wire: Option<disk::RequestResult>) -> Result<Self, Invalid> {
        use disk::request_result::What;
        match wire.and_then(|response| response.what) {
            None => Ok(Self::Done),
            Some(What::Service(id)) => field("service", id).map(Self::Service),
            Some(What::Network(id)) => field("network", id).map(Self::Network),
            Some(What::Node(id)) => field("node", id).map(Self::Node),
            Some(What::FileObject(id)) => field("content", id).map(Self::FileObject),
            Some(What::Payload(id)) => field("payload", id).map(Self::Payload),
            Some(What::Session(epoch)) => Ok(Self::Session { epoch }),
        }
    }
}
