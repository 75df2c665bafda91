//! Strategies generated from the declarations of stored types (`control/src/declare.rs`) and of the state's tables.

use super::sample::{Sample, wrapped};
use proptest::prelude::*;
use proptest::strategy::Union;
use rswarm_control::model::*;
use rswarm_control::state::RequestResult;
use rswarm_control::{Change, NewTask, Report, Rollback, Snapshot, Timestamp, each_declared, each_table};
use std::any::Any;
use std::sync::Arc;

macro_rules! sample {
    (struct $name:ident $level:tt $wire:tt $json:tt {
        $($field:ident $own:tt [$($max:literal)?] $parts:tt $key:tt),+
    }) => {
        samples! {
            $name = fields!($name { $($field),+ })
                $($(.prop_map(|value| $name { $field: value.$field % ($max + 1), ..value }))?)+
                .prop_map(valid);
        }
    };
    (enum $name:ident $level:tt $wire:tt {$(
        $variant:ident $own:tt $content:tt { $($field:ident $field_level:tt $parts:tt),* }
    ),+}) => {
        samples! { $name = Union::new([$(variant!($name::$variant $content $($field)*)),+]).prop_map(valid); }
    };
}

macro_rules! variant {
    ($name:ident::$variant:ident ()) => { Just($name::$variant).boxed() };
    ($name:ident::$variant:ident ($content:ident)) => { wrapped($name::$variant) };
    ($name:ident::$variant:ident () $($field:ident)+) => { fields!($name::$variant { $($field),+ }) };
}

each_declared!(sample);

macro_rules! snapshots {
    ($(
        $(#[$doc:meta])+
        $table:ident: $key:ty => $kind:ident $([record $record:ident])? $([key $field:ident])? $([put $put:ident])?
        [restore $($policy:expr),+],
    )+) => {
        samples! {
            Snapshot = fields!(Snapshot {
                index, clock, next_number, next_raft, cluster, removed_nodes, volumes, gateways, requests, events,
                forgotten, $($table),+
            })
            .prop_map(valid);
        }
    };
}
each_table!(snapshots);

/// Repairs the few values that their types allow but that never occur in a cluster.
fn valid<T: Any>(mut value: T) -> T {
    fn make_valid<T: Any>(value: &mut dyn Any, make_valid: impl FnOnce(&mut T)) {
        value.downcast_mut().map(make_valid);
    }
    let claimed = |claims: &mut ResourceClaims| claims.retain(|_, names| !names.is_empty());
    make_valid(&mut value, |cluster: &mut Cluster| cluster.level = cluster.level.max(1));
    make_valid(&mut value, |node: &mut Description| {
        node.generic = parse_node_resources(&["gpu=4", "nic=eth1", "nic=eth2"][..node.generic.len()])
            .expect("they make sense");
    });
    make_valid(&mut value, |task: &mut Task| claimed(&mut task.claims));
    make_valid(&mut value, |change: &mut Change| {
        if let Change::Assign { claims, .. } = change {
            claimed(claims);
        }
    });
    make_valid(&mut value, |object: &mut FileObject| _ = object.versions.entry(1).or_default());
    make_valid(&mut value, |network: &mut NetworkSpec| {
        network.prefix.take_if(|bits| *bits == 0);
        network.mtu.take_if(|bytes| *bytes == 0);
    });
    make_valid(&mut value, |action: &mut OnChange| {
        if let OnChange::Signal(signal) = action {
            signal.insert_str(0, "SIG");
        }
    });
    make_valid(&mut value, |filter: &mut Seccomp| {
        if let Seccomp::Custom(text) = filter {
            text.push('}');
        }
    });
    make_valid(&mut value, |snapshot: &mut Snapshot| {
        snapshot.volumes.retain(|(_, names)| !names.is_empty());
        snapshot.requests.iter_mut().for_each(|(_, at, _)| *at = Timestamp(1));
        rename(&mut snapshot.services, |service| &mut service.spec.name);
        rename(&mut snapshot.networks, |network| &mut network.name);
        rename(&mut snapshot.file_objects, |object| &mut object.name);
    });
    value
}

/// Gives objects unique names, because a state never contains duplicates.
fn rename<T: Clone>(objects: &mut [Arc<T>], name: fn(&mut T) -> &mut String) {
    for (number, object) in objects.iter_mut().enumerate() {
        *name(Arc::make_mut(object)) = format!("n{number}");
    }
}
