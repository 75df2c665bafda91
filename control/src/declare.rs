//! The `declare!` macro, which defines a stored type as plain Rust with annotations in brackets. The following are
//! generated from each declaration:
//!
//! | what | where |
//! |---|---|
//! | the [feature level](crate::level) that a value needs, and its timestamps | `field.rs` |
//! | conversions to and from its protobuf message | `proto/src/convert/declared.rs` |
//! | its keys in `inspect` | `formats/docker/src/docker/declared.rs` |
//! | values for property tests | `proto/tests/strategies/declared.rs` |
//! | the test that a new field has a new level | `proto/tests/levels/` |
//! | the manual's table of keys | `formats/docker/tests/suite/manual_keys.rs` |
//!
//! ```text
//! declare! {
//!     pub struct Bounds [level 3] [wire Bounds, unless default] [json "Limit"] {
//!         pub io_weight: u16 [max 1000] [json "BlkioWeight"],
//!         pub layer_bytes: Option<u64> [level 5] [wire layer_size] [json "StorageBytes"],
//!     }
//! }
//! ```
//!
//! Annotations must appear in the order of this table.
//!
//! | annotation | on a type | on a field or a variant |
//! |---|---|---|
//! | `level 5` | the feature level that introduced the type. `, and f` adds a function for values that were introduced later | its own level, if it differs from the type's. `0` for the variant that an absent field decodes to, and for a field that older daemons may drop |
//! | `max 1000` | | the greatest valid number |
//! | `wire …` | its protobuf message, unless the conversion is handwritten. `, or default` if an absent message means the default; `, unless default` if the default is also omitted when encoding; `, kind: module::Kind` for a `oneof` | its fields in the message, if they have other names |
//! | `json …` | its name in template errors. Each field then needs this annotation | `"Key"`, omitted when empty, or `always "Key"`; `by f` computes the value from the field, `from f` from the whole object. `flat` inlines the keys of the field's type, `elsewhere` emits no key |
//!
//! Other crates get a declaration from a macro with the type's name: `Bounds!(m)` calls their macro `m` with
//!
//! ```text
//! struct NAME [LEVEL] [WIRE] [JSON] { FIELD [LEVEL] [MAX] [WIRE] [JSON], … }
//! enum NAME [LEVEL] [WIRE] { VARIANT [LEVEL] (CONTENT) { FIELD [LEVEL] [WIRE], … }, … }
//! ```
//!
//! Brackets are empty where an annotation is absent. [`each_declared!`](crate::each_declared) does so for all types.

macro_rules! declare {
    (
        $(#[$meta:meta])*
        pub struct $name:ident [level $level:literal $(, and $later:path)?]
        $([wire $($wire:tt)+])? $([json $kind:literal])? {$(
            $(#[$doc:meta])*
            pub $field:ident: $type:ty
            $([level $own:literal])? $([max $max:literal])? $([wire $($part:ident),+])? $([json $($key:tt)+])?,
        )+}
    ) => {
        $(#[$meta])*
        pub struct $name { $($(#[$doc])* pub $field: $type,)+ }

        impl $crate::field::Field for $name {
            fn needs(&self) -> u32 {
                let fields = [$($crate::field::level_if_set([$($own,)? $level][0], &self.$field)),+];
                fields.into_iter().fold(0, u32::max)$(.max($later(self)))?
            }

            fn field_needing(&self, level: u32) -> Option<&'static str> {
                $crate::field::find_field(level, &[$((stringify!($field), [$($own,)? $level][0], &self.$field)),+])
            }

            fn times(&mut self, visit: &dyn Fn(&mut $crate::time::Timestamp)) {
                $(self.$field.times(visit);)+
            }
        }

        #[doc(hidden)]
        #[macro_export]
        macro_rules! $name {
            ($use:ident) => {
                $use! { struct $name [$level] [$($($wire)+)?] [$($kind)?] {
                    $($field [$($own)?] [$($max)?] [$($($part),+)?] [$($($key)+)?]),+
                } }
            };
        }
    };
    (
        $(#[$meta:meta])*
        pub enum $name:ident [level $level:literal $(, and $later:path)?] $([wire $($wire:tt)+])? {$(
            $(#[$doc:meta])*
            $variant:ident $(= $word:literal)? $(($content:ident: $inner:ty))? $({$(
                $(#[$field_doc:meta])*
                $field:ident: $type:ty $([level $field_level:literal])? $([wire $($part:ident),+])?
            ),+ $(,)?})? $([level $own:literal])?,
        )+}
    ) => {
        $(#[$meta])*
        pub enum $name { $($(#[$doc])* $variant $(($inner))? $({ $($(#[$field_doc])* $field: $type),+ })?,)+ }

        impl_variant_names! { $name { $($($variant = $word,)?)+ } }

        impl $crate::field::Field for $name {
            fn needs(&self) -> u32 {
                let needed: u32 = match self {$(
                    Self::$variant { $(0: $content)? $($($field),+)? } => {
                        let own: u32 = [$($own,)? $level][0];
                        own $(.max($content.needs()))?
                            $($(.max($crate::field::level_if_set([$($field_level,)? own][0], $field)))+)?
                    }
                )+};
                needed$(.max($later(self)))?
            }

            #[allow(unused_variables, reason = "some enums have no data")]
            fn times(&mut self, visit: &dyn Fn(&mut $crate::time::Timestamp)) {
                match self {$(
                    Self::$variant { $(0: $content)? $($($field),+)? } => {
                        $($content.times(visit);)?
                        $($($field.times(visit);)+)?
                    }
                )+}
            }
        }

        #[doc(hidden)]
        #[macro_export]
        macro_rules! $name {
            ($use:ident) => {
                $use! { enum $name [$level] [$($($wire)+)?] {$(
                    $variant [$($own)?] ($($content)?) { $($($field [$($field_level)?] [$($($part),+)?]),+)? }
                ),+} }
            };
        }
    };
}
