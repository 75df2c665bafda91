//! Identifiers. Each kind of object has its own type, so a task can never be looked up by a service's id. All
//! are derived from one counter by a mixing function: they look random, sort in no particular order and never
//! repeat. [`Meta::number`](crate::model::Meta::number) keeps the order of creation.

use std::fmt;
use std::str::FromStr;

/// Characters in a printed id: 36^13 is the first power of 36 above 2^64.
pub const ID_LEN: usize = 13;

/// The error for a string that is not a valid ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an id must be {ID_LEN} characters of 0-9 and a-z")]
pub struct NotAnId;

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident,)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl $name {
            /// The ID of the `number`th object in a cluster with this seed.
            pub fn mint(seed: u64, number: u64) -> Self {
                Self(splitmix64(number ^ seed))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(std::str::from_utf8(&encode(self.0)).expect("base 36 is ASCII"))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = NotAnId;

            fn from_str(text: &str) -> Result<Self, NotAnId> {
                decode(text).map(Self)
            }
        }
    )*};
}

ids! {
    /// The cluster as a whole.
    ClusterId,
    /// A machine that is, or was, a member of the cluster.
    NodeId,
    /// A service.
    ServiceId,
    /// One attempt to run one slot of a service. Never reused, never restarted.
    TaskId,
    /// An overlay network.
    NetworkId,
    /// A secret, a config or a credential.
    FileObjectId,
    /// The data of one version of a secret, config or credential.
    PayloadId,
}

/// A container of a task. The first is written as the task's ID, the others as `TASK-INDEX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ContainerId {
    /// The container's task.
    pub task: TaskId,
    /// The container's position in the task's spec.
    pub index: u8,
}

impl TaskId {
    /// The ID of the container at this position in the task's spec.
    pub fn container(self, index: usize) -> ContainerId {
        ContainerId { task: self, index: u8::try_from(index).unwrap_or(u8::MAX) }
    }
}

impl fmt::Display for ContainerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.index {
            0 => fmt::Display::fmt(&self.task, f),
            index => write!(f, "{}-{index}", self.task),
        }
    }
}

impl FromStr for ContainerId {
    type Err = NotAnId;

    fn from_str(text: &str) -> Result<Self, NotAnId> {
        match text.split_once('-') {
            None => Ok(Self { task: text.parse()?, index: 0 }),
            // Reject `-0`, leading zeros and `+`, so that each container ID has exactly one string form.
            Some((_, index)) if index.starts_with(['0', '+']) => Err(NotAnId),
            Some((task, index)) => {
                Ok(Self { task: task.parse()?, index: index.parse().map_err(|_| NotAnId)? })
            }
        }
    }
}

/// A manager's Raft member ID. Never reused: a machine that lost its disk gets a new ID, because it may have voted
/// with the old one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RaftId(pub u64);

impl RaftId {
    /// The member ID of the node that creates a cluster.
    pub const FIRST: Self = Self(1);
}

impl fmt::Display for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A bijection on 64 bits that spreads similar inputs far apart (the finalizer of `SplitMix64`).
fn splitmix64(mut x: u64) -> u64 {
    x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

fn encode(mut value: u64) -> [u8; ID_LEN] {
    let mut text = [b'0'; ID_LEN];
    for digit in text.iter_mut().rev() {
        *digit = b"0123456789abcdefghijklmnopqrstuvwxyz"[(value % 36) as usize];
        value /= 36;
    }
    text
}

fn decode(text: &str) -> Result<u64, NotAnId> {
    if text.len() != ID_LEN {
        return Err(NotAnId);
    }
    text.bytes().try_fold(0u64, |value, byte| {
        let digit = match byte {
            b'0'..=b'9' => byte - b'0',
            b'a'..=b'z' => byte - b'a' + 10,
            _ => return Err(NotAnId),
        };
        value.checked_mul(36).and_then(|v| v.checked_add(u64::from(digit))).ok_or(NotAnId)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_first_container_has_the_id_of_its_task() {
        for (index, text) in [(0, "0000000000007"), (12, "0000000000007-12")] {
            let id = TaskId(7).container(index);
            assert_eq!((id.to_string().as_str(), text.parse()), (text, Ok(id)));
        }
        for suffix in ["-", "-0", "-01", "-+1", "-256"] {
            assert_eq!(format!("0000000000007{suffix}").parse::<ContainerId>(), Err(NotAnId));
        }
    }

    #[test]
    fn ids_print_with_fixed_width_and_parse_back() {
        for value in [0, 1, 35, 36, u64::MAX / 2, u64::MAX] {
            let text = TaskId(value).to_string();
            assert_eq!(text.len(), ID_LEN);
            assert_eq!(text.parse(), Ok(TaskId(value)));
        }
    }

    #[test]
    fn an_invalid_id_is_rejected() {
        for text in ["", "abc", "0000000000000x", "A000000000000", "zzzzzzzzzzzzz", "00000000000é"] {
            assert_eq!(text.parse::<NodeId>(), Err(NotAnId), "{text}");
        }
    }

    #[test]
    fn ids_do_not_repeat_within_a_cluster() {
        let ids: BTreeSet<TaskId> = (0..10_000).map(|n| TaskId::mint(0xfeed_beef, n)).collect();
        assert_eq!(ids.len(), 10_000);
    }

    #[test]
    fn consecutive_ids_have_distinct_prefixes() {
        let prefixes: BTreeSet<String> =
            (0..100).map(|n| TaskId::mint(7, n).to_string()[..4].to_owned()).collect();
        assert!(prefixes.len() > 95, "{}", prefixes.len());
    }
}
