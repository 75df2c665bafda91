//! Derives a cluster's problems from its state. Each has a subject (service, node or certificate), a start time,
//! a description, and a command that shows details.
//!
//! The CLI, JSON output, web UI and metrics all use this list, and each formats it separately.

mod alerts;
mod autolock;
mod autoscale;
mod backups;
mod certificates;
mod cron;
mod hosts;
mod manifests;
mod namespaces;
mod nodes;
mod routes;
mod services;
mod slots;
mod syncs;
mod updates;
mod volumes;

use crate::ids::{NodeId, ServiceId};
pub use crate::model::Severity;
pub use crate::model::problem_kind::Kind;
use crate::model::{Observed, namespace_of};
pub use crate::report::route_status::ParsedCertificate;
use crate::state::State;
use crate::time::Timestamp;
pub use certificates::{expiry_problem, unusable_certificate_problem, user_certificate_problems};
pub use hosts::{condition_problem, subnet_overlaps};
pub use namespaces::rule_warnings;
pub use routes::route_problems;
pub(crate) use slots::is_recovering;
use std::collections::BTreeMap;
pub(crate) use syncs::sync_problems;

/// Maximum number of listed problems; the worst come first, and the others are only counted.
pub const LISTED_MAX: usize = 100;

/// One problem. The field order determines the sort order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// The severity.
    pub severity: Severity,
    /// The kind of problem.
    pub kind: Kind,
    /// The object that has the problem.
    pub subject: Subject,
    /// When the problem began, if known.
    pub since: Option<Timestamp>,
    /// The description, without a subject: `0 of 1 task running; …`.
    pub message: String,
    /// The command that shows details.
    pub command: String,
}

named_enum! {
    /// The type of a [`Subject::Other`].
    ObjectType {
        /// A volume, or its backups.
        Volume = "volume",
        /// A secret that rswarm itself reads.
        Secret = "secret",
        /// A Kubernetes object.
        Manifest = "manifest",
        /// A namespace.
        Namespace = "namespace",
        /// The ACME certificate of a host.
        Certificate = "certificate",
        /// The webhook of an alert receiver.
        Receiver = "receiver",
        /// The periodic heartbeat sent to an alert receiver.
        Heartbeat = "heartbeat",
    }
}

/// The object that has a problem.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The cluster as a whole.
    Cluster,
    /// Any other object, by type and name. `rswarm status` lists its problems under the cluster, but alerts are raised
    /// per object.
    Other(ObjectType, String),
    /// A node, with its hostname.
    Node(String, NodeId),
    /// A service, by its name.
    Service(String, ServiceId),
    /// A Git sync, by its name.
    Sync(String),
    /// A cron job, by its name.
    CronJob(String),
}

impl Subject {
    /// `cluster`, `node`, `service`, `sync` or `cron`.
    pub fn kind_name(&self) -> &'static str {
        match self {
            Self::Cluster | Self::Other(..) => "cluster",
            Self::Sync(_) => "sync",
            Self::CronJob(_) => "cron",
            Self::Node(..) => "node",
            Self::Service(..) => "service",
        }
    }

    /// The object's name; empty for the cluster.
    pub fn name(&self) -> &str {
        match self {
            Self::Cluster | Self::Other(..) => "",
            Self::Node(name, _) | Self::Service(name, _) | Self::Sync(name) | Self::CronJob(name) => name,
        }
    }

    /// The type and name of the object, even if `status` lists it under the cluster.
    pub(crate) fn object(&self) -> (&'static str, &str) {
        match self {
            Self::Other(object_type, name) => (object_type.word(), name),
            _ => (self.kind_name(), self.name()),
        }
    }

    /// The object's namespace; empty if it has none.
    pub(crate) fn namespace(&self) -> &str {
        use ObjectType::*;
        match self {
            Self::Cluster | Self::Node(..) | Self::Other(Certificate | Receiver | Heartbeat, _) => "",
            Self::Other(Namespace, name) => name,
            Self::Service(name, _)
            | Self::Sync(name)
            | Self::CronJob(name)
            | Self::Other(Volume | Secret | Manifest, name) => namespace_of(name),
        }
    }

    /// The object's id; empty for the cluster.
    pub fn id(&self) -> String {
        match self {
            Self::Cluster | Self::Other(..) => String::new(),
            Self::Sync(name) | Self::CronJob(name) => name.clone(),
            Self::Node(_, id) => id.to_string(),
            Self::Service(_, id) => id.to_string(),
        }
    }
}

/// The problems of a cluster, worst first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Problems {
    /// The worst problems, up to [`LISTED_MAX`].
    pub listed: Vec<Problem>,
    /// Number of problems of each kind, including those that are not listed.
    pub counts: BTreeMap<Kind, usize>,
}

impl Problems {
    /// Sorts and counts the problems, and limits the list.
    pub fn from_unsorted(mut problems: Vec<Problem>) -> Self {
        problems.sort();
        let mut counts = BTreeMap::new();
        for problem in &problems {
            *counts.entry(problem.kind).or_default() += 1;
        }
        problems.truncate(LISTED_MAX);
        Self { listed: problems, counts }
    }
}

/// The problems that the replicated state shows, unsorted; see [`Problems::from_unsorted`].
pub fn collect_problems(state: &State, now: Timestamp) -> Vec<Problem> {
    let mut problems = nodes::node_problems(state, now);
    problems.extend(alerts::delivery_problems(state));
    problems.extend(autolock::autolock_problems(state));
    problems.extend(hosts::condition_problems(state));
    problems.extend(services::all_service_problems(state, now));
    problems.extend(state.services().filter_map(|service| updates::update_problem(state, service, now)));
    problems.extend(volumes::all_volume_problems(state));
    problems.extend(backups::backup_problems(state, now));
    problems.extend(state.syncs().flat_map(|sync| sync_problems(state, sync, now)));
    problems.extend(certificates::issuance_problems(state, now));
    problems.extend(state.services().filter_map(|service| {
        let name = &service.spec.name;
        Some(Problem {
            message: crate::rules::api_programs::unenforced_role_warning(&service.spec)?,
            severity: Severity::Warning,
            kind: Kind::Access,
            subject: Subject::Service(name.clone(), service.id),
            since: None,
            command: format!("rswarm service update --force {name}"),
        })
    }));
    cron::summarize_runs(state, &mut problems, now);
    problems.extend(autoscale::autoscale_problems(state));
    problems.extend(manifests::manifest_problems(state, now));
    problems.extend(namespaces::namespace_problems(state, None));
    problems
}

/// Number of tasks that are running and should be. Tasks on lost nodes and runs of cron jobs are excluded.
pub fn running_task_count(state: &State) -> u32 {
    let runs = state
        .tasks()
        .filter(|task| task.observed == Observed::Running && task.is_wanted() && !state.is_lost(task))
        .filter(|task| state.service(task.service).is_none_or(|service| service.run_of.is_none()));
    u32::try_from(runs.count()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
