//! Macros that generate both conversions between an object and its message from one list of fields. A field's type
//! determines how it is converted; see [`OnWire`](super::OnWire).

/// Generates both conversions between structs and their messages:
///
/// ```text
/// Model = pb::Message { field, field [other_name], field [first, second] }
/// ```
///
/// A closure after the fields validates or completes the decoded object. Other fields of the message stay empty.
///
/// A missing nested message is an error; with `[or default]`, it means the default. With `[unless default]`, the
/// default is also omitted when encoding.
macro_rules! messages {
    ($(
        $model:ident = $wire:ty $([or $default:ident])? $([unless $unset:ident])? {
            $($field:ident $([$($part:ident),*])?),+ $(; $check:expr)?
        }
    )*) => {$(
        impl From<&$model> for $wire {
            fn from(value: &$model) -> Self {
                let $model { $($field),+ } = value;
                let mut wire = Self::default();
                $($crate::convert::put!(wire, $field $($($part)*)?);)+
                wire
            }
        }

        impl TryFrom<$wire> for $model {
            type Error = $crate::Invalid;

            fn try_from(wire: $wire) -> Result<Self, $crate::Invalid> {
                let value = Self { $($field: $crate::convert::take!(wire, $field $($($part)*)?)),+ };
                $(let value = $crate::convert::finish_decoding(value, $check)?;)?
                Ok(value)
            }
        }

        $crate::convert::nested! { $model = $wire $([or $default])? $([unless $unset])?; }
    )*};
}
pub(crate) use messages;

/// Writes a model field to the message field of the same name, to a renamed field, or to several fields.
macro_rules! put {
    ($wire:ident, $field:ident) => {
        $crate::convert::put!($wire, $field $field)
    };
    ($wire:ident, $field:ident $part:ident) => {
        $wire.$part = $crate::convert::OnWire::to_wire($field)
    };
    ($wire:ident, $field:ident $($part:ident)+) => {
        ($($wire.$part),+) = $crate::convert::OnWire::to_wire($field)
    };
}
pub(crate) use put;

/// Reads a model field from a message. If it spans several message fields, its `OnWire` impl names the invalid field.
macro_rules! take {
    ($wire:ident, $field:ident) => {
        $crate::convert::take!($wire, $field $field)
    };
    ($wire:ident, $field:ident $part:ident) => {
        $crate::convert::field(stringify!($part), $wire.$part)?
    };
    ($wire:ident, $field:ident $($part:ident)+) => {
        $crate::convert::OnWire::from_wire(($($wire.$part),+))?
    };
}
pub(crate) use take;

/// Lets types that have both conversions to a message be used as fields. `[or default]` and `[unless default]` are as
/// in [`messages`].
macro_rules! nested {
    ($($model:ty = $wire:ty $([or $default:ident])? $([unless $unset:ident])?;)*) => {$(
        impl $crate::convert::OnWire<$wire> for $model {
            fn to_wire(&self) -> $wire {
                self.into()
            }

            fn from_wire(wire: $wire) -> Result<Self, $crate::Invalid> {
                Self::try_from(wire).map_err($crate::Invalid::from)
            }
        }

        impl $crate::convert::OnWire<Option<$wire>> for $model {
            fn to_wire(&self) -> Option<$wire> {
                $(if *self == Self::$unset() {
                    return None;
                })?
                Some(self.into())
            }

            fn from_wire(wire: Option<$wire>) -> Result<Self, $crate::Invalid> {
                $(if wire.is_none() {
                    return Ok(Self::$default());
                })?
                $(if wire.is_none() {
                    return Ok(Self::$unset());
                })?
                $crate::convert::OnWire::from_wire(wire.ok_or($crate::Problem::Missing)?)
            }
        }
    )*};
}
pub(crate) use nested;

/// Generates both conversions between fieldless enums and their generated counterparts. In a message, zero
/// stands for a value that is not set; with `[or default]`, it means the default.
macro_rules! choices {
    ($($model:ty = $wire:ty $([or $default:ident])? { $($name:ident),* $(,)? })*) => {$(
        impl From<$model> for $wire {
            fn from(value: $model) -> Self {
                match value { $(<$model>::$name => Self::$name),* }
            }
        }

        impl TryFrom<$wire> for $model {
            type Error = $crate::Problem;

            fn try_from(value: $wire) -> Result<Self, $crate::Problem> {
                match value {
                    <$wire>::Unspecified => Err($crate::Problem::Missing),
                    $(<$wire>::$name => Ok(Self::$name)),*
                }
            }
        }

        impl $crate::convert::OnWire<i32> for $model {
            fn to_wire(&self) -> i32 {
                <$wire>::from(*self).into()
            }

            fn from_wire(wire: i32) -> Result<Self, $crate::Invalid> {
                $(if wire == 0 {
                    return Ok(Self::$default());
                })?
                let known = <$wire>::try_from(wire).map_err(|_| $crate::Problem::UnknownEnumValue(wire))?;
                Self::try_from(known).map_err($crate::Invalid::from)
            }
        }

        impl $crate::convert::OnWire<i32> for Option<$model> {
            fn to_wire(&self) -> i32 {
                self.map_or(0, |value| <$wire>::from(value).into())
            }

            fn from_wire(wire: i32) -> Result<Self, $crate::Invalid> {
                if wire == 0 { Ok(None) } else { $crate::convert::OnWire::from_wire(wire).map(Some) }
            }
        }
    )*};
}
pub(crate) use choices;

/// Generates conversions between a 2-tuple and a message. With `{ key, .. }`, the first element maps to the field
/// `key`, and the second to all other fields.
macro_rules! pair {
    (($first:ty, $second:ty) = $wire:ty { $a:ident, $b:ident }) => {
        impl $crate::convert::OnWire<$wire> for ($first, $second) {
            fn to_wire(&self) -> $wire {
                type Pair = $wire;
                Pair {
                    $a: $crate::convert::OnWire::to_wire(&self.0),
                    $b: $crate::convert::OnWire::to_wire(&self.1),
                }
            }

            fn from_wire(wire: $wire) -> Result<Self, $crate::Invalid> {
                use $crate::convert::field;
                Ok((field(stringify!($a), wire.$a)?, field(stringify!($b), wire.$b)?))
            }
        }
    };
    (($first:ty, $second:ty) = $wire:ty { $key:ident, .. }) => {
        impl $crate::convert::OnWire<$wire> for ($first, $second) {
            fn to_wire(&self) -> $wire {
                type Pair = $wire;
                Pair {
                    $key: $crate::convert::OnWire::to_wire(&self.0),
                    ..$crate::convert::OnWire::to_wire(&self.1)
                }
            }

            fn from_wire(wire: $wire) -> Result<Self, $crate::Invalid> {
                let key = $crate::convert::field(stringify!($key), wire.$key)?;
                Ok((key, $crate::convert::OnWire::from_wire(wire)?))
            }
        }
    };
}
pub(crate) use pair;
