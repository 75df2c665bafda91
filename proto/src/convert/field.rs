//! The wire forms of the model's field types.

use super::{Invalid, Problem};
use rswarm_control::model::{
    AddressBlock, Constraint, NamedEndpoint, PlacementPreference, SecretString, Subnet, Taint, TaskSelector,
    Toleration,
};
use rswarm_control::{
    ClusterId, FileObjectId, NetworkId, NodeId, PayloadId, RaftId, ServiceId, TaskId, Timestamp, WallTime,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

/// A type whose wire form is `W`: a number, a string, another message, or a tuple if it spans several fields.
/// Some types have several forms, and the message's field type selects one.
pub(crate) trait OnWire<W>: Sized {
    fn to_wire(&self) -> W;

    /// Decodes a value. An error's field path is relative to this value, and is empty if the value itself is invalid.
    fn from_wire(wire: W) -> Result<Self, Invalid>;
}

pub(crate) fn field<M: OnWire<W>, W>(name: &str, wire: W) -> Result<M, Invalid> {
    M::from_wire(wire).map_err(|error| error.within_field(name))
}

/// Implements [`OnWire`] for types whose wire form is the type itself.
macro_rules! impl_wire_identity {
    ($($type:ty),+) => {$(
        impl OnWire<$type> for $type {
            fn to_wire(&self) -> Self {
                Self::clone(self)
            }

            fn from_wire(wire: Self) -> Result<Self, Invalid> {
                Ok(wire)
            }
        }
    )+};
}
impl_wire_identity!(bool, i32, u32, u64, String);

/// Implements [`OnWire`] for types that are encoded as strings. An empty string is a missing value.
macro_rules! impl_wire_string {
    ($($type:ty),+) => {$(
        impl OnWire<String> for $type {
            fn to_wire(&self) -> String {
                self.to_string()
            }

            fn from_wire(wire: String) -> Result<Self, Invalid> {
                Option::<$type>::from_wire(wire)?.ok_or(Problem::Missing.into())
            }
        }

        impl OnWire<String> for Option<$type> {
            fn to_wire(&self) -> String {
                self.as_ref().map(ToString::to_string).unwrap_or_default()
            }

            fn from_wire(wire: String) -> Result<Self, Invalid> {
                if wire.is_empty() {
                    return Ok(None);
                }
                Ok(Some(wire.parse::<$type>().map_err(|error| Problem::Malformed(error.to_string()))?))
            }
        }
    )+};
}
impl_wire_string!(ClusterId, FileObjectId, NetworkId, NodeId, PayloadId, ServiceId, TaskId);
impl_wire_string!(NamedEndpoint, TaskSelector);
impl_wire_string!(AddressBlock, Constraint, IpAddr, Ipv4Addr, PlacementPreference, Subnet, Taint, Toleration);

/// Implements [`OnWire`] for types that are encoded as numbers, given a conversion function for each direction.
macro_rules! impl_wire_number {
    ($($type:ty = $wire:ty: $to:expr, $from:expr;)+) => {$(
        impl OnWire<$wire> for $type {
            fn to_wire(&self) -> $wire {
                let to: fn(Self) -> $wire = $to;
                to(*self)
            }

            fn from_wire(wire: $wire) -> Result<Self, Invalid> {
                let from: fn($wire) -> Self = $from;
                Ok(from(wire))
            }
        }
    )+};
}
impl_wire_number! {
    Ipv4Addr = u32: u32::from, Ipv4Addr::from;
    // Durations are sent in nanoseconds, and saturate at `u64::MAX` (about 584 years).
    Duration = u64: |time| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX), Duration::from_nanos;
    Timestamp = u64: |at| at.0, Timestamp;
    WallTime = u64: |at| at.0, WallTime;
    NodeId = u64: |id| id.0, NodeId;
    ServiceId = u64: |id| id.0, ServiceId;
    // For the following options, zero on the wire means `None`.
    Option<Ipv4Addr> = u32: |at| at.map_or(0, u32::from), |wire| (wire != 0).then(|| wire.into());
    Option<RaftId> = u64: |member_id| member_id.map_or(0, |member_id| member_id.0), |wire| (wire != 0).then_some(RaftId(wire));
    Option<u32> = u32: Option::unwrap_or_default, |wire| Some(wire).filter(|number| *number != 0);
    // A prefix length. Larger values saturate to `u8::MAX`, which is not valid for any network.
    Option<u8> = u32: |bits| bits.unwrap_or_default().into(), |wire| {
        Some(u8::try_from(wire).unwrap_or(u8::MAX)).filter(|bits| *bits != 0)
    };
}

/// Implements [`OnWire`] for integer types that are smaller than any Protobuf type.
macro_rules! impl_wire_small_int {
    ($($type:ty),+) => {$(
        impl OnWire<u32> for $type {
            fn to_wire(&self) -> u32 {
                (*self).into()
            }

            fn from_wire(wire: u32) -> Result<Self, Invalid> {
                let large = |_| Problem::TooLarge { value: wire.into(), max: Self::MAX.into() };
                Ok(Self::try_from(wire).map_err(large)?)
            }
        }
    )+};
}
impl_wire_small_int!(u8, u16);

impl OnWire<String> for SecretString {
    fn to_wire(&self) -> String {
        self.0.clone()
    }

    fn from_wire(wire: String) -> Result<Self, Invalid> {
        Ok(Self(wire))
    }
}

impl OnWire<String> for Box<str> {
    fn to_wire(&self) -> String {
        self.to_string()
    }

    fn from_wire(wire: String) -> Result<Self, Invalid> {
        Ok(wire.into())
    }
}

/// Implements [`OnWire`] for smart pointers, which are encoded as their contents.
macro_rules! impl_wire_pointer {
    ($($pointer:ident),+) => {$(
        impl<M: OnWire<W>, W> OnWire<W> for $pointer<M> {
            fn to_wire(&self) -> W {
                M::to_wire(self)
            }

            fn from_wire(wire: W) -> Result<Self, Invalid> {
                M::from_wire(wire).map(Self::new)
            }
        }
    )+};
}
impl_wire_pointer!(Arc, Box);

impl<M: OnWire<W>, W> OnWire<Option<W>> for Option<M> {
    fn to_wire(&self) -> Option<W> {
        self.as_ref().map(OnWire::to_wire)
    }

    fn from_wire(wire: Option<W>) -> Result<Self, Invalid> {
        wire.map(OnWire::from_wire).transpose()
    }
}

impl<M: OnWire<W>, W> OnWire<Vec<W>> for Vec<M> {
    fn to_wire(&self) -> Vec<W> {
        self.iter().map(OnWire::to_wire).collect()
    }

    fn from_wire(wire: Vec<W>) -> Result<Self, Invalid> {
        decode_list::<M, _, _>(wire)
    }
}

impl<M: OnWire<W> + Ord, W> OnWire<Vec<W>> for BTreeSet<M> {
    fn to_wire(&self) -> Vec<W> {
        self.iter().map(OnWire::to_wire).collect()
    }

    fn from_wire(wire: Vec<W>) -> Result<Self, Invalid> {
        decode_list::<M, _, _>(wire)
    }
}

/// Encodes a map as a list of key-value messages. This clones every entry, so use it only for small maps.
impl<K: Clone + Ord, V: Clone, W> OnWire<Vec<W>> for BTreeMap<K, V>
where
    (K, V): OnWire<W>,
{
    fn to_wire(&self) -> Vec<W> {
        self.iter().map(|(key, value)| (key.clone(), value.clone()).to_wire()).collect()
    }

    fn from_wire(wire: Vec<W>) -> Result<Self, Invalid> {
        decode_list::<(K, V), _, _>(wire)
    }
}

impl<K: OnWire<A> + Ord, V: OnWire<B>, A: Ord, B> OnWire<BTreeMap<A, B>> for BTreeMap<K, V> {
    fn to_wire(&self) -> BTreeMap<A, B> {
        self.iter().map(|(key, value)| (key.to_wire(), value.to_wire())).collect()
    }

    fn from_wire(wire: BTreeMap<A, B>) -> Result<Self, Invalid> {
        wire.into_iter().map(|(key, value)| Ok((K::from_wire(key)?, V::from_wire(value)?))).collect()
    }
}

/// Decodes a list. An error's field path starts with the element's index.
fn decode_list<M: OnWire<W>, W, C: FromIterator<M>>(wire: Vec<W>) -> Result<C, Invalid> {
    let decode_item =
        |(index, wire)| M::from_wire(wire).map_err(|error| error.within_field(format_args!("[{index}]")));
    wire.into_iter().enumerate().map(decode_item).collect()
}

/// Decodes a list into a map, taking each key from its element.
pub(crate) fn decode_map<K: Ord, V: OnWire<W>, W>(
    name: &str,
    wire: Vec<W>,
    key: impl Fn(&V) -> K,
) -> Result<BTreeMap<K, V>, Invalid> {
    let values: Vec<V> = field(name, wire)?;
    Ok(values.into_iter().map(|value| (key(&value), value)).collect())
}
