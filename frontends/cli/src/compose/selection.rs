//! Which of a project's services a command without a deployment acts on.

use crate::stack::file_flags::FileFlags;
use crate::stack::project_options::ProjectOptions;
use crate::{Client, Context, IntoMessage, pb};
use anyhow::Result;
use rswarm_client::decode_all;
use rswarm_control::model::Service;
use rswarm_deploy::stack::project::no_such_service;
use rswarm_deploy::stack::source::ProjectSource;
use rswarm_formats::compose::{load, service_name};
use std::collections::BTreeSet;

/// The named services, or else those that the files and their profiles declare.
pub struct Selection {
    pub project: String,
    /// The project's objects in the cluster.
    pub deployed: pb::SetSummary,
    /// The full names, which need not be deployed.
    pub names: BTreeSet<String>,
    /// The deployed services that the files do not define, in any profile.
    pub orphans: BTreeSet<String>,
    /// As in Compose, `--project-name` without `--file` stands for the whole project, and reads no files.
    pub files: Option<ProjectSource>,
}

impl Selection {
    pub async fn new(
        cx: &mut Context,
        client: &mut Client,
        options: &ProjectOptions,
        flags: &FileFlags,
        keys: &[String],
    ) -> Result<Self> {
        let mut files = None;
        let project = if options.has_only_name() && flags.is_empty() {
            options.name(cx, flags)?
        } else {
            let (source, name) = options.open(cx, flags, keys)?;
            files = Some(source);
            name
        };

        let sets = client.control.list_sets(pb::ListSetsRequest::default()).await.into_message()?.sets;
        let deployed = sets.into_iter().find(|set| set.owner == project).unwrap_or_default();
        let existing = workload_names(&deployed);
        let DefinedServices { enabled, disabled } = match &mut files {
            Some(source) => defined_services(cx, source, &project)?,
            None => DefinedServices { enabled: existing.clone(), disabled: BTreeSet::new() },
        };

        let defined = &enabled | &disabled;
        let known = &defined | &existing;
        let mut names = if keys.is_empty() { enabled } else { BTreeSet::new() };
        for key in keys {
            let name = service_name(&project, key);
            let found = known.get(&name).or_else(|| known.get(key));
            names.insert(found.ok_or_else(|| no_such_service(&project, &name, known.iter()))?.clone());
        }
        Ok(Self { project, deployed, names, orphans: &existing - &defined, files })
    }

    /// The selected services and cron jobs that the cluster has.
    pub fn deployed_names(&self) -> BTreeSet<String> {
        &self.names & &workload_names(&self.deployed)
    }

    /// Whether nothing of the project runs outside the selection.
    pub fn is_whole_project(&self) -> bool {
        workload_names(&self.deployed).is_subset(&self.names)
    }

    pub fn select_whole_project(&mut self) {
        self.names.extend(workload_names(&self.deployed));
    }

    /// The selected services that the cluster has, without cron jobs.
    pub async fn fetch_services(&self, client: &mut Client) -> Result<Vec<Service>> {
        let mut names = self.deployed.services.clone();
        names.retain(|name| self.names.contains(name));
        fetch_services(client, &names).await
    }
}

pub(super) async fn fetch_services(client: &mut Client, names: &[String]) -> Result<Vec<Service>> {
    // A request without names would match all services in the cluster.
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let services = decode_all(client.services(names).await?.services)?;
    Ok(services)
}

struct DefinedServices {
    enabled: BTreeSet<String>,
    disabled: BTreeSet<String>,
}

/// Reads only the names and profiles, so that a missing variable or an unsupported key keeps nothing running.
fn defined_services(cx: &mut Context, source: &mut ProjectSource, project: &str) -> Result<DefinedServices> {
    source.set_name(project);
    let loaded =
        source.load(cx).or_else(|error| source.load_with(cx, load::load_unresolved).map_err(|_| error))?;
    let enabled = loaded.root.get("services").into_iter().flat_map(|services| services.entries());
    Ok(DefinedServices {
        enabled: enabled.map(|(key, _)| service_name(project, &key.name)).collect(),
        disabled: loaded.disabled.keys().map(|key| service_name(project, key)).collect(),
    })
}

fn workload_names(set: &pb::SetSummary) -> BTreeSet<String> {
    set.services.iter().chain(set.cron_jobs.iter().map(|job| &job.name)).cloned().collect()
}
