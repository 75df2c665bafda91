//! Conversions generated from the declarations of stored types (`control/src/declare.rs`).

use super::{Invalid, OnWire, choices, messages, nested, put, require_at_most, required, take};
use crate::v1::store::change;
use crate::v1::{self as pb, mode, mount};
use rswarm_control::model::*;
use rswarm_control::{Change, NewTask, Report, Rollback, each_declared};

macro_rules! convert {
    // A type that declares no Protobuf message has a handwritten conversion.
    ($keyword:ident $name:ident $level:tt [] $($rest:tt)+) => {};
    (struct $name:ident $level:tt [$($message:ident)::+ $(, $($absent:ident)+)?] $json:tt {
        $($field:ident $own:tt [$($max:literal)?] $parts:tt $key:tt),+
    }) => {
        messages! { $name = pb::$($message)::+ $([$($absent)+])? {
            $($field $parts),+;
            |_value| {
                $($(require_at_most($max, stringify!($field), _value.$field)?;)?)+
                Ok(())
            }
        } }
    };
    // The `oneof` alternatives, and their messages in `module`, are named after the enum's variants.
    (enum $name:ident $level:tt [$($message:ident)::+, $kind:ident: $module:ident::$kinds:ident] {$(
        $variant:ident $own:tt ($($content:ident)?) { $($field:ident $field_level:tt [$($part:ident),*]),* }
    ),+}) => {
        impl From<&$name> for pb::$($message)::+ {
            fn from(value: &$name) -> Self {
                let kind = match value {$(
                    $name::$variant { $(0: $content)? $($field),* } => $module::$kinds::$variant(
                        encode_variant!($module::$variant ($($content)?) $(($field $($part)*))*)
                    ),
                )+};
                Self { $kind: Some(kind) }
            }
        }

        impl TryFrom<pb::$($message)::+> for $name {
            type Error = Invalid;

            fn try_from(wire: pb::$($message)::+) -> Result<Self, Invalid> {
                Ok(match required(stringify!($kind), wire.$kind)? {$(
                    $module::$kinds::$variant(_wire) => {
                        $(let $content = OnWire::from_wire(_wire)?;)?
                        $(let $field = take!(_wire, $field $($part)*);)*
                        variant!($variant ($($content)?) $($field)*)
                    }
                )+})
            }
        }

        nested! { $name = pb::$($message)::+; }
    };
    (enum $name:ident $level:tt [$($message:ident)::+ $(, or $default:ident)?] {
        $($variant:ident $own:tt () {}),+
    }) => {
        choices! { $name = pb::$($message)::+ $([or $default])? { $($variant),+ } }
    };
}

/// Converts an enum variant to its message: the wrapped value's message, or a message with the variant's fields.
macro_rules! encode_variant {
    ($module:ident::$message:ident ($content:ident)) => { $content.to_wire() };
    ($module:ident::$message:ident ()) => { $module::$message {} };
    ($module:ident::$message:ident () $(($($field:ident)+))+) => {{
        let mut wire = $module::$message::default();
        $(put!(wire, $($field)+);)+
        wire
    }};
}

macro_rules! variant {
    ($variant:ident ($content:ident)) => { Self::$variant($content) };
    ($variant:ident () $($field:ident)*) => { Self::$variant { $($field),* } };
}

each_declared!(convert);
