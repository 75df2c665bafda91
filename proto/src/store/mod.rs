//! The formats on managers' disks: proposals, one for each log entry, and snapshots of the whole state. Both
//! contain a format version, and readers reject unknown versions.

mod change;
mod snapshot;

pub use snapshot::{RECORD_BYTES_MAX, SnapshotError, read_snapshot, write_snapshot};

use crate::convert::{Invalid, OnWire, field};
use crate::v1::store as disk;
use bytes::Bytes;
use prost::Message;
use rswarm_control::{Proposal, Timestamp};

/// The format version of proposals.
pub const PROPOSAL_FORMAT: u32 = 1;

/// An error from decoding a Raft log entry as a proposal.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not a protobuf message.
    #[error("the log entry is not a proposal")]
    Malformed(#[from] prost::DecodeError),
    /// The bytes have a format that this version does not know.
    #[error(
        "the log entry has format {0}, and this version reads only {PROPOSAL_FORMAT}; install a newer rswarm"
    )]
    Format(u32),
    /// The proposal contains an invalid value.
    #[error("the log entry is invalid")]
    Invalid(#[from] Invalid),
}

/// Encodes a proposal for the log. Equal proposals have equal bytes.
pub fn encode_proposal(proposal: &Proposal) -> Bytes {
    let Proposal { changes, proposed_at: at } = proposal;
    let wire = disk::Proposal { format: PROPOSAL_FORMAT, at_ms: at.0, changes: changes.to_wire() };
    wire.encode_to_vec().into()
}

/// Decodes a proposal from the log.
///
/// # Errors
/// If the bytes are not a proposal in a known format. Never panics.
pub fn decode_proposal(bytes: &[u8]) -> Result<Proposal, DecodeError> {
    let wire = disk::Proposal::decode(bytes)?;
    if wire.format != PROPOSAL_FORMAT {
        return Err(DecodeError::Format(wire.format));
    }
    Ok(Proposal { changes: field("changes", wire.changes)?, proposed_at: Timestamp(wire.at_ms) })
}
