//! Docker JSON keys generated from the type declarations in `control/src/declare.rs`, and rendering for common field
//! types. Custom render functions are in each object type's module.

use super::health::render_readiness;
use super::profile::*;
use super::service::*;
use super::value::{Struct, Value};
use crate::named::Named;
use rswarm_control::model::*;
use rswarm_control::{TaskId, Timestamp, each_declared};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// A stored type whose declaration assigns JSON keys to its fields.
pub trait Keys {
    /// The struct name shown in errors.
    const KIND: &'static str;

    /// Adds this value's JSON keys to `rendered`.
    fn add_to(&self, rendered: Struct) -> Struct;

    /// Renders this value as a struct with all its keys.
    fn keys(&self) -> Struct {
        self.add_to(Struct::new(Self::KIND))
    }
}

/// A field type that can be rendered.
pub(super) trait ToValue {
    fn to_value(&self) -> Value;
}

macro_rules! keys {
    (struct $name:ident $level:tt $wire:tt [$kind:literal] {
        $($field:ident $own:tt $max:tt $parts:tt $json:tt),+
    }) => {
        impl Keys for $name {
            const KIND: &'static str = $kind;

            fn add_to(&self, mut rendered: Struct) -> Struct {
                $(key!(rendered, self.$field $json);)+
                rendered
            }
        }

        impl ToValue for $name {
            fn to_value(&self) -> Value {
                self.keys().into()
            }
        }
    };
    ($($without_keys:tt)+) => {};
}

/// Adds a struct field's JSON keys to `$rendered`, as specified by the field's `[json …]` annotation.
macro_rules! key {
    ($rendered:ident, $of:tt.$field:ident []) => {
        compile_error!(concat!("the declaration of `", stringify!($field), "` needs a note such as [json \"Key\"]"))
    };
    ($rendered:ident, $of:tt.$field:ident [elsewhere]) => {};
    ($rendered:ident, $of:tt.$field:ident [flat]) => { $rendered = $of.$field.add_to($rendered) };
    ($rendered:ident, $of:tt.$field:ident [$($($always:ident)? $key:literal $($how:ident $function:ident)?),+]) => {
        $($rendered = add!($rendered $($always)?, $key, value!($of.$field $($how $function)?));)+
    };
}

macro_rules! add {
    ($rendered:ident always, $key:expr, $value:expr) => {
        $rendered.with($key, $value)
    };
    ($rendered:ident, $key:expr, $value:expr) => {
        $rendered.with_nonempty($key, $value)
    };
}

macro_rules! value {
    ($of:tt.$field:ident) => {
        $of.$field.to_value()
    };
    ($of:tt.$field:ident by $function:ident) => {
        $function(&$of.$field)
    };
    ($of:tt.$field:ident from $function:ident) => {
        $function($of)
    };
}

each_declared!(keys);

/// Implements `ToValue` for the given types.
macro_rules! impl_to_value {
    ($($($type:ty),+ => |$value:ident| $rendered:expr;)+) => {$($(
        impl $crate::docker::declared::ToValue for $type {
            fn to_value(&self) -> Value {
                let $value = self;
                Value::from($rendered)
            }
        }
    )+)+};
}
pub(super) use impl_to_value;

impl_to_value! {
    bool, i32, u16, u32, u64, Duration => |value| *value;
    String => |text| text;
    Timestamp => |at| Value::time_ms(at.0);
    Allow, Constraint, HttpRoute, IpAddr, TaskId, Toleration => |value| value.to_string();
    EndpointMode, FailureAction, PlacementStrategy, OnNodeLoss, PortMode => |value| value.name();
    Protocol, RestartCondition, UpdateOrder, UpdateState => |value| value.name();
    NamedEndpoint => |endpoint| endpoint.to_string();
    Condition => |condition| condition.word();
    CanaryPhase => |phase| phase.word();
}

impl<T: ToValue> ToValue for Option<T> {
    fn to_value(&self) -> Value {
        self.as_ref().map_or(Value::Nil, T::to_value)
    }
}

impl<T: ToValue> ToValue for Vec<T> {
    fn to_value(&self) -> Value {
        Value::List(self.iter().map(T::to_value).collect())
    }
}

impl ToValue for BTreeSet<String> {
    fn to_value(&self) -> Value {
        Value::List(self.iter().map(String::to_value).collect())
    }
}

impl<T: ToValue> ToValue for BTreeMap<String, T> {
    fn to_value(&self) -> Value {
        Value::Map(self.iter().map(|(key, value)| (key.clone(), value.to_value())).collect())
    }
}

/// Renders an unset number as zero, which is what Docker's format templates see.
fn or_zero<T: ToValue + Copy + Default>(number: &Option<T>) -> Value {
    number.unwrap_or_default().to_value()
}

pub(super) fn version(index: &u64) -> Struct {
    Struct::new("Version").with("Index", *index)
}
