//! Generates arbitrary values field by field. A model type only lists its fields, unless some values are invalid.

use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// A type for which tests can generate arbitrary valid values.
pub trait Sample: Debug + Sized + 'static {
    fn sample() -> BoxedStrategy<Self>;
}

macro_rules! samples {
    ($($type:ty = $strategy:expr;)+) => {$(
        impl Sample for $type {
            fn sample() -> BoxedStrategy<Self> {
                $strategy.boxed()
            }
        }
    )+};
}

/// Nested pairs, because proptest supports only short tuples.
macro_rules! nested {
    ($one:tt) => { $one };
    ($one:tt $($rest:tt)+) => { ($one, nested!($($rest)+)) };
}

macro_rules! strategy_or_sample {
    () => {
        $crate::strategies::Sample::sample()
    };
    ($strategy:expr) => {
        $strategy
    };
}

/// A struct or a variant. A field without a strategy has any value of its type.
macro_rules! fields {
    ($($type:ident)::+ { $($field:ident $(: $strategy:expr)?),+ $(,)? }) => {
        nested!($({ strategy_or_sample!($($strategy)?) })+)
            .prop_map(|nested!($($field)+)| $($type)::+ { $($field),+ })
            .boxed()
    };
}

macro_rules! structs {
    ($($type:ident { $($fields:tt)+ })+) => {$(
        impl Sample for $type {
            fn sample() -> BoxedStrategy<Self> {
                fields!($type { $($fields)+ })
            }
        }
    )+};
}

macro_rules! choices {
    ($($type:ident { $($choice:ident),+ })+) => {$(
        impl Sample for $type {
            fn sample() -> BoxedStrategy<Self> {
                prop::sample::select(vec![$($type::$choice),+]).boxed()
            }
        }
    )+};
}

samples! {
    bool = any::<bool>();
    u8 = any::<u8>();
    u16 = any::<u16>();
    u32 = any::<u32>();
    u64 = any::<u64>();
    i32 = any::<i32>();
    String = "[ -~é√]{0,8}";
    Box<str> = String::sample().prop_map(String::into_boxed_str);
    Duration = any::<u64>().prop_map(Duration::from_nanos);
    Ipv4Addr = any::<u32>().prop_map(Ipv4Addr::from);
    IpAddr = any::<[u8; 4]>().prop_map(IpAddr::from);
}

impl<T: Sample> Sample for Option<T> {
    fn sample() -> BoxedStrategy<Self> {
        option::of(T::sample()).boxed()
    }
}

impl<T: Sample> Sample for Box<T> {
    fn sample() -> BoxedStrategy<Self> {
        wrapped(Box::new)
    }
}

impl<T: Sample> Sample for Arc<T> {
    fn sample() -> BoxedStrategy<Self> {
        wrapped(Arc::new)
    }
}

impl<T: Sample> Sample for Vec<T> {
    fn sample() -> BoxedStrategy<Self> {
        vec(T::sample(), 0..3).boxed()
    }
}

impl<T: Sample + Ord> Sample for BTreeSet<T> {
    fn sample() -> BoxedStrategy<Self> {
        btree_set(T::sample(), 0..3).boxed()
    }
}

impl<K: Sample + Ord, V: Sample> Sample for BTreeMap<K, V> {
    fn sample() -> BoxedStrategy<Self> {
        btree_map(K::sample(), V::sample(), 0..3).boxed()
    }
}

impl<A: Sample, B: Sample> Sample for (A, B) {
    fn sample() -> BoxedStrategy<Self> {
        (A::sample(), B::sample()).boxed()
    }
}

impl<A: Sample, B: Sample, C: Sample> Sample for (A, B, C) {
    fn sample() -> BoxedStrategy<Self> {
        (A::sample(), B::sample(), C::sample()).boxed()
    }
}

/// An arbitrary value of a tuple struct or tuple variant.
pub fn wrapped<T: Sample, W: Debug + 'static>(wrap: fn(T) -> W) -> BoxedStrategy<W> {
    T::sample().prop_map(wrap).boxed()
}

/// Picks one of these strings and parses it.
pub fn written<T: FromStr<Err: Debug> + Debug + 'static>(texts: &'static [&'static str]) -> BoxedStrategy<T> {
    prop::sample::select(texts).prop_map(|text| text.parse().expect("it is well formed")).boxed()
}

/// A map whose keys are parts of its values.
pub fn keyed<K: Ord + Debug + 'static, V: Sample>(key: fn(&V) -> K) -> BoxedStrategy<BTreeMap<K, V>> {
    let keyed = move |values: Vec<V>| values.into_iter().map(|value| (key(&value), value)).collect();
    <Vec<V>>::sample().prop_map(keyed).boxed()
}
