//! The state as plain lists, for storage.

use super::{RequestId, RequestResult, State};
use crate::field::Field;
use crate::ids::{NetworkId, NodeId};
use crate::model::*;
use crate::state::events::Event;
use crate::time::Timestamp;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

macro_rules! define {
    ($(
        $(#[$doc:meta])+
        $table:ident: $key:ty => $kind:ident $([record $record:ident])? $([key $field:ident])? $([put $put:ident])?
        [restore $($policy:expr),+],
    )+) => {
        /// Everything needed to rebuild a [`State`]. Tasks with the same service and `spec_version` share one spec,
        /// which need only be written once.
        #[derive(Clone, Debug, Default, PartialEq)]
        #[allow(missing_docs, reason = "the names and types are self-explanatory")]
        pub struct Snapshot {
            /// The index of the last applied log entry.
            pub index: u64,
            pub clock: Timestamp,
            /// The sequence number of the next object to be created.
            pub next_number: u64,
            /// The last Raft member ID that was assigned.
            pub next_raft: u64,
            pub cluster: Option<Arc<Cluster>>,
            $($(#[$doc])+ pub $table: Vec<Arc<$kind>>,)+
            /// Removed nodes, with the times of their removal.
            pub removed_nodes: Vec<(NodeId, Timestamp)>,
            /// Nodes with named volumes, with the volumes' names.
            pub volumes: Vec<(NodeId, Arc<BTreeSet<String>>)>,
            pub gateways: Vec<(NodeId, NetworkId, Ipv4Addr)>,
            /// The most recently applied requests, oldest first.
            pub requests: Vec<(RequestId, Timestamp, RequestResult)>,
            /// The last events, oldest first.
            pub events: Vec<Arc<Event>>,
            /// The log index of the last event that was evicted from `events`; 0 if none was.
            pub forgotten: u64,
        }

        impl Snapshot {
            /// Visits each timestamp in the snapshot.
            pub(super) fn times(&mut self, visit: &dyn Fn(&mut Timestamp)) {
                visit(&mut self.clock);
                self.cluster.times(visit);
                $(self.$table.times(visit);)+
                self.removed_nodes.times(visit);
                self.requests.iter_mut().for_each(|(_, at, _)| visit(at));
                self.events.iter_mut().for_each(|event| visit(&mut Arc::make_mut(event).at));
            }
        }

        impl State {
            /// The state as plain lists.
            pub fn snapshot(&self) -> Snapshot {
                Snapshot {
                    index: self.index,
                    clock: self.clock,
                    next_number: self.next_number,
                    next_raft: self.next_raft,
                    cluster: self.cluster.clone(),
                    $($table: self.$table().cloned().collect(),)+
                    removed_nodes: self.removed_nodes.iter().map(|(id, at)| (*id, *at)).collect(),
                    volumes: self.volumes.iter().map(|(node, names)| (*node, names.clone())).collect(),
                    gateways: self.gateway_addresses().collect(),
                    requests: self.requests.iter().map(|(id, at, response)| (id, at, *response)).collect(),
                    events: self.events.iter().cloned().collect(),
                    forgotten: self.forgotten,
                }
            }

            /// Rebuilds the state from a snapshot.
            pub fn restore(snapshot: Snapshot) -> Self {
                let mut state = Self {
                    index: snapshot.index,
                    clock: snapshot.clock,
                    next_number: snapshot.next_number,
                    next_raft: snapshot.next_raft,
                    cluster: snapshot.cluster,
                    removed_nodes: snapshot.removed_nodes.into_iter().collect(),
                    requests: snapshot.requests.into_iter().collect(),
                    events: snapshot.events.into_iter().collect(),
                    forgotten: snapshot.forgotten,
                    ..Self::default()
                };
                $(for object in snapshot.$table {
                    $(state.$table.insert(object.$field.to_owned(), object);)?
                    $(state.$put(object);)?
                })+
                for (node, names) in snapshot.volumes {
                    state.change_copies(node, |state| drop(state.volumes.insert(node, names)));
                }
                for (node, network, address) in snapshot.gateways {
                    state.put_gateway(node, network, address);
                }
                state
            }
        }
    };
}
crate::each_table!(define);
