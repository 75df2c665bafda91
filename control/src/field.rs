//! The [`Field`] trait, which reports the feature level that a stored value needs and visits its timestamps. For
//! structs and enums, it is generated from the declaration; see `declare.rs`.

use crate::ids::{ClusterId, FileObjectId, NetworkId, NodeId, PayloadId, RaftId, ServiceId, TaskId};
use crate::time::{Timestamp, WallTime};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

/// The feature level of a value that every daemon supports.
pub(crate) const BASE_LEVEL: u32 = 1;

/// A type that stored objects contain.
pub(crate) trait Field {
    /// The lowest [feature level](crate::level) that supports the whole value. It is zero for an unset value, which is
    /// the same as an absent field.
    fn needs(&self) -> u32;

    /// The name of a field inside the value that needs `level`.
    fn field_needing(&self, _level: u32) -> Option<&'static str> {
        None
    }

    /// Visits each timestamp in the value.
    fn times(&mut self, _visit: &dyn Fn(&mut Timestamp)) {}
}

/// The feature level that the value needs in a field introduced at `level`.
pub(crate) fn level_if_set(level: u32, value: &(impl Field + ?Sized)) -> u32 {
    match value.needs() {
        0 => 0,
        own => own.max(level),
    }
}

/// Implements [`Field::field_needing`] for a struct, given each field's name, level and value.
pub(crate) fn find_field(level: u32, fields: &[(&'static str, u32, &dyn Field)]) -> Option<&'static str> {
    let (name, own, value) = *fields.iter().find(|(_, own, value)| level_if_set(*own, *value) >= level)?;
    Some(if own >= level { name } else { value.field_needing(level).unwrap_or(name) })
}

/// Implements [`Field`] for leaf types. Types marked `with default` count as unset when they equal their default.
macro_rules! values {
    (with default: $($type:ty),+) => {$(
        impl $crate::field::Field for $type {
            fn needs(&self) -> u32 {
                if *self == Self::default() { 0 } else { $crate::field::BASE_LEVEL }
            }
        }
    )+};
    ($($type:ty),+) => {$(
        impl $crate::field::Field for $type {
            fn needs(&self) -> u32 {
                $crate::field::BASE_LEVEL
            }
        }
    )+};
}
values!(with default: bool, i32, u8, u16, u32, u64, String, Box<str>, Duration, WallTime);
values!(IpAddr, Ipv4Addr, ClusterId, FileObjectId, NetworkId, NodeId, PayloadId, RaftId, ServiceId, TaskId);

impl Field for Timestamp {
    fn needs(&self) -> u32 {
        self.0.needs()
    }

    fn times(&mut self, visit: &dyn Fn(&mut Timestamp)) {
        visit(self);
    }
}

/// The feature level of a collection. It counts as set if it has any element, even a default one.
fn collection_level<'a, T: Field + 'a>(elements: impl IntoIterator<Item = &'a T>) -> u32 {
    elements.into_iter().map(|element| element.needs().max(BASE_LEVEL)).max().unwrap_or(0)
}

impl<T: Field> Field for Option<T> {
    fn needs(&self) -> u32 {
        collection_level(self)
    }

    fn field_needing(&self, level: u32) -> Option<&'static str> {
        self.as_ref()?.field_needing(level)
    }

    fn times(&mut self, visit: &dyn Fn(&mut Timestamp)) {
        self.iter_mut().for_each(|value| value.times(visit));
    }
}

impl<T: Field> Field for Vec<T> {
    fn needs(&self) -> u32 {
        collection_level(self)
    }

    fn field_needing(&self, level: u32) -> Option<&'static str> {
        self.iter().find_map(|value| value.field_needing(level))
    }

    fn times(&mut self, visit: &dyn Fn(&mut Timestamp)) {
        self.iter_mut().for_each(|value| value.times(visit));
    }
}

impl<T: Field> Field for BTreeSet<T> {
    fn needs(&self) -> u32 {
        collection_level(self)
    }
}

impl<K: Field, V: Field> Field for BTreeMap<K, V> {
    fn needs(&self) -> u32 {
        collection_level(self.keys()).max(collection_level(self.values()))
    }

    fn times(&mut self, visit: &dyn Fn(&mut Timestamp)) {
        self.values_mut().for_each(|value| value.times(visit));
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn needs(&self) -> u32 {
        self.0.needs().max(self.1.needs())
    }

    fn times(&mut self, visit: &dyn Fn(&mut Timestamp)) {
        self.0.times(visit);
        self.1.times(visit);
    }
}

impl<T: Field> Field for Box<T> {
    fn needs(&self) -> u32 {
        T::needs(self)
    }

    fn field_needing(&self, level: u32) -> Option<&'static str> {
        T::field_needing(self, level)
    }

    fn times(&mut self, visit: &dyn Fn(&mut Timestamp)) {
        T::times(self, visit);
    }
}

impl<T: Field + Clone + PartialEq> Field for Arc<T> {
    fn needs(&self) -> u32 {
        T::needs(self)
    }

    fn field_needing(&self, level: u32) -> Option<&'static str> {
        T::field_needing(self, level)
    }

    /// Keeps sharing the `Arc` if the value does not change.
    fn times(&mut self, visit: &dyn Fn(&mut Timestamp)) {
        let mut changed = T::clone(self);
        changed.times(visit);
        if changed != **self {
            *self = Arc::new(changed);
        }
    }
}
