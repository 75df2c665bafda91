//! Protobuf conversions for secrets, configs, registry credentials and their data.

use super::{Invalid, OnWire};
use crate::v1 as pb;
use bytes::Bytes;
use rswarm_control::model::{OnChange, RedactedBytes};
use std::fmt;

impl OnWire<Bytes> for RedactedBytes {
    fn to_wire(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }

    fn from_wire(wire: Bytes) -> Result<Self, Invalid> {
        Ok(Self(wire.as_ref().into()))
    }
}

/// Encoded as a signal name, an empty string for no action, or absent to replace the task.
impl OnWire<Option<String>> for OnChange {
    fn to_wire(&self) -> Option<String> {
        match self {
            Self::Restart => None,
            Self::Signal(signal) => Some(signal.clone()),
            Self::Nothing => Some(String::new()),
        }
    }

    fn from_wire(wire: Option<String>) -> Result<Self, Invalid> {
        Ok(match wire {
            None => Self::Restart,
            Some(signal) if signal.is_empty() => Self::Nothing,
            Some(signal) => Self::Signal(signal),
        })
    }
}

/// Implements a redacting `Debug` for messages that contain secret data.
macro_rules! impl_redacted_debug {
    ($($message:ident),+) => {$(
        impl fmt::Debug for pb::$message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message)).finish_non_exhaustive()
            }
        }
    )+};
}
impl_redacted_debug!(
    Payload,
    PayloadChunk,
    AddPayloadRequest,
    BackupSource,
    BackupDestination,
    SyncSecrets,
    WebhookCall
);
impl_redacted_debug!(KubernetesObject, ReceiverSpec, AddReceiverRequest);
