//! Turns the objects that files declare into the set that a deployment applies.

mod pull_policy;

pub use pull_policy::PullPolicy;

use super::Declared;
use crate::draft::ServiceDraft;
use rswarm_control::model::{ComposeProject, DeclaredService, DeclaredSet};
use std::collections::BTreeSet;

/// How a deployment treats the services of a stack.
#[derive(Clone, Debug, Default)]
pub struct DeployMode {
    /// Whether objects that the files no longer name are removed.
    pub prune: bool,
    /// Set if the services are deployed with Docker Compose semantics rather than as a Swarm stack.
    pub compose_project: Option<ComposeProject>,
    /// The names of the services to deploy; empty means all.
    pub selected_services: BTreeSet<String>,
    /// Whether to skip deploying and waiting for the dependencies of the selected services.
    pub ignores_dependencies: bool,
    /// Whether to replace the tasks of the selected services even if nothing has changed.
    pub force_recreate: bool,
}

/// Converts a Compose project to the set of objects that the managers apply atomically. Secrets and configs are left
/// out.
pub fn to_declared_set(owner: &str, origin: String, declared: Declared, mode: DeployMode) -> DeclaredSet {
    let Declared {
        services, networks, disabled, create_paths, cron_jobs, backups, autoscale, awaited, ..
    } = declared;
    let is_recreated = |name: &&String| {
        mode.force_recreate && (mode.selected_services.is_empty() || mode.selected_services.contains(*name))
    };
    let service = |ServiceDraft { spec, networks, fields }| DeclaredService { spec, fields, networks };
    DeclaredSet {
        owner: owner.to_owned(),
        origin,
        networks: networks.into_values().collect(),
        file_objects: Vec::new(),
        recreates: services.keys().filter(is_recreated).cloned().collect(),
        services: services.into_values().map(service).collect(),
        cron_jobs,
        backups,
        autoscale,
        awaited,
        prune: mode.prune,
        // Only Compose mode protects services of inactive profiles from pruning; Swarm treats them as absent from the
        // files.
        keep: if mode.compose_project.is_some() { disabled } else { BTreeSet::new() },
        ignores_dependencies: mode.ignores_dependencies,
        compose: mode.compose_project.map(|project| ComposeProject { create_paths, ..project }),
        ..DeclaredSet::default()
    }
}
