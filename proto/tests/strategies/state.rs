//! Proposals, events, and what nodes are assigned.

use super::model::claims;
use super::sample::{Sample, keyed, wrapped};
use proptest::prelude::*;
use rswarm_control::assignment::{AssignedTask, Assignment, Difference};
use rswarm_control::events::{Action, Event, Subject};
use rswarm_control::model::Network;
use rswarm_control::state::Object;
use rswarm_control::{Proposal, RequestId};
use std::sync::Arc;

choices! { Action { Create, Update, Healthy, Orphan } }

structs! {
    Proposal { changes, at }
    Event { index, at, subject, action, name, attributes }
    AssignedTask {
        id, service, service_name, slot, spec, desired, ended, started, unhealthy, addresses,
        claims: claims(), credential, depends_on
    }
    Assignment {
        tasks: keyed(|task: &AssignedTask| task.id), networks: keyed(|network: &Arc<Network>| network.id),
        payloads, certificates, gateway
    }
    Difference {
        tasks, removed_tasks, networks, removed_networks, payloads, removed_payloads, certificates,
        removed_certificates, gateway
    }
}

samples! {
    RequestId = any::<u128>().prop_map(RequestId);
    Object = prop_oneof![wrapped(Object::Service), wrapped(Object::Network), wrapped(Object::Content)];
    Subject = prop_oneof![
        Just(Subject::Swarm),
        wrapped(Subject::Node),
        wrapped(Subject::Service),
        fields!(Subject::Task { task, service, node }),
    ];
}
