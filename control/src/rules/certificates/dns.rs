//! DNS-01 challenge solvers, which write the TXT records: either a command in a service, or a DNS provider whose API
//! token is in a secret. Labels select them, so that a stack can supply its own.

use crate::ids::{PayloadId, ServiceId};
use crate::model::{FileObjectKind, Labels, Node, NodeStatus, Observed, Task};
use crate::state::State;
use std::cmp::Reverse;

/// The label that marks a solver. Its value is a command on a service, and a provider's name on a secret.
pub const SOLVER_LABEL: &str = "rswarm.dns";
/// The label with a solver's comma-separated domains. Without it, the solver handles all domains.
pub const DOMAINS_LABEL: &str = "rswarm.dns.domains";
/// The label of a secret that overrides the URL of the provider's API.
pub const SERVER_LABEL: &str = "rswarm.dns.server";

/// A DNS-01 challenge solver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DnsSolver {
    /// A command that runs in a task of a service.
    Command {
        /// The service in whose task the command runs.
        service: ServiceId,
        /// The executable and its first arguments.
        words: Vec<String>,
    },
    /// The API of a provider.
    Provider {
        /// The provider's name, as a user has written it.
        name: String,
        /// The token for the API.
        token: PayloadId,
        /// The URL of the API, if a user has named one.
        server: Option<String>,
    },
}

/// The solver for a host or a wildcard domain: the one with the longest matching domain. A service wins a tie.
pub fn find_solver(state: &State, host: &str) -> Option<DnsSolver> {
    let host = host.strip_prefix("*.").unwrap_or(host);
    let commands = state.services().filter_map(|service| {
        let labels = &service.spec.labels;
        let args: Vec<String> = labels.get(SOLVER_LABEL)?.split_whitespace().map(str::to_owned).collect();
        let match_length = match_length(labels, host).filter(|_| !args.is_empty())?;
        Some((match_length, DnsSolver::Command { service: service.id, words: args }))
    });
    let secrets = state.file_objects().filter(|file_object| file_object.kind == FileObjectKind::Secret);
    let providers = secrets.filter_map(|secret| {
        let name = secret.labels.get(SOLVER_LABEL)?.clone();
        let match_length = match_length(&secret.labels, host)?;
        let token = secret.current_version().1.payload;
        let server = secret.labels.get(SERVER_LABEL).cloned();
        Some((match_length, DnsSolver::Provider { name, token, server }))
    });
    let first = commands.chain(providers).min_by_key(|(match_length, _)| Reverse(*match_length));
    first.map(|(_, writer)| writer)
}

/// The task (and its node) in which to run a solver service's command. The node must be ready, because an unresponsive
/// node's last report can still list its tasks as running.
pub fn solver_task(state: &State, service: ServiceId) -> Option<(&Task, &Node)> {
    let running = state.tasks_of(service).filter(|task| task.observed == Observed::Running);
    let mut candidates = running.filter_map(|task| Some((&**task, &**state.node(task.node?)?)));
    candidates.find(|(_, node)| node.status == NodeStatus::Ready)
}

/// The length of a solver's longest domain that matches the host; `None` if none matches.
fn match_length(labels: &Labels, host: &str) -> Option<usize> {
    let Some(domains) = labels.get(DOMAINS_LABEL) else { return Some(0) };
    let domains = domains.split(',').map(|domain| domain.trim().to_ascii_lowercase());
    let has_host = |domain: &String| {
        let rest = host.strip_suffix(domain.as_str()).filter(|_| !domain.is_empty());
        rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    domains.filter(has_host).map(|domain| domain.len()).max()
}
