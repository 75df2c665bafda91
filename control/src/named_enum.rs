//! Enums whose variants each have a stable string name, for users and other programs.

/// Declares an enum whose variants each have a stable string name.
macro_rules! named_enum {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $word:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name { $($(#[$doc])* $variant,)* }

        impl_variant_names! { $name { $($variant = $word,)* } }
    };
}

/// Implements the string conversions of an enum, if its variants have names.
macro_rules! impl_variant_names {
    ($name:ident {}) => {};
    ($name:ident { $($variant:ident = $word:literal,)* }) => {
        impl $name {
            /// All values.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The name of this variant.
            pub fn word(self) -> &'static str {
                match self { $(Self::$variant => $word,)* }
            }

            /// Parses a variant from its name.
            pub fn of(word: &str) -> Option<Self> {
                match word { $($word => Some(Self::$variant),)* _ => None }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.word())
            }
        }
    };
}
