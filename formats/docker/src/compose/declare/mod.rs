//! Translates a merged Compose project into cluster objects.
//!
//! Tables map each key to its handler. Names follow `docker stack deploy`: `STACK_KEY`, unless the file specifies a
//! name.

mod api_socket;
mod attachments;
mod autoscale;
mod backup;
mod build;
mod build_secrets;
mod container;
mod cron;
mod cursor;
mod depends_on;
mod deploy;
mod elsewhere;
mod env;
mod file_objects;
mod hooks;
mod http;
mod limits;
mod mounts;
mod names;
mod numbers;
mod objects;
mod path_layout;
mod path_mounts;
mod path_names;
mod ports;
mod privileges;
mod schedule;
mod service;
mod sidecar_routes;
mod sidecars;
mod strategy;
mod table;

use super::{LoadResult, Options, Project, load};
use crate::draft::FileObjectDraft;
use crate::files::{Declared, Files, Outcome, ReadResult};
use cursor::{Cursor, ParseContext};
use names::sanitize_for_display;
pub use names::service_name;
use objects::Objects;
use path_layout::Layout;
pub use path_names::file_object_name;
use rswarm_control::model::{Condition, FileObjectKind, dependency_order, find_cycle_through};
use service::Draft;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use table::{Key, KeyHandling, handled_elsewhere, no_op, parse_object};

use KeyHandling::{Applied, Noted, Only, Rejected};

/// The top-level keys.
const TOP_LEVEL_KEYS: &[Key<()>] = &[
    ("configs", Applied(handled_elsewhere), ""),
    ("include", Applied(handled_elsewhere), ""),
    ("jobs", Rejected, "make it a service with `deploy.mode: replicated-job`"),
    ("models", Rejected, "AI models are not supported; run the model as a service"),
    ("name", Applied(handled_elsewhere), "the stack's name, unless the command gives one"),
    ("networks", Applied(handled_elsewhere), ""),
    ("secrets", Applied(handled_elsewhere), ""),
    ("services", Applied(handled_elsewhere), ""),
    ("version", Applied(handled_elsewhere), "any, or none"),
    ("volumes", Applied(handled_elsewhere), ""),
];

/// Reads Compose files.
pub fn read(files: &Files, options: &Options) -> ReadResult {
    let project = match load::load(files, options) {
        LoadResult::Done(project) => project,
        LoadResult::Needs(names) => return ReadResult::Needs(names),
        LoadResult::Rejected(diagnostics) => {
            return ReadResult::Done(Declared { diagnostics, ..Declared::default() });
        }
    };
    let stack = options.name.clone().or_else(|| project.name.clone());
    let mut scope = ParseContext::new(files, &project, stack.clone(), Layout::default());
    let mut declared = parse_project(&scope, options);
    let mounted_paths = scope.mounted_paths.take();
    if !mounted_paths.is_empty() {
        scope = ParseContext::new(
            files,
            &project,
            stack,
            Layout::new(&mounted_paths, files, &scope.stack_scoped_name("")),
        );
        declared = Declared { paths: scope.layout.paths(), ..parse_project(&scope, options) };
    }
    let (found, needed_files) = scope.into_results();
    if !needed_files.is_empty() {
        return ReadResult::Needs(needed_files);
    }
    let Project { mut diagnostics, .. } = *project;
    diagnostics.extend(found);
    ReadResult::Done(Declared { diagnostics, ..declared })
}

/// Parses a project's objects, omitting objects with errors.
fn parse_project(scope: &ParseContext<'_>, options: &Options) -> Declared {
    let top = scope.root();
    parse_object(&top, &[TOP_LEVEL_KEYS], &mut ());
    let objects = Rc::new(Objects::read(&top));
    let mut drafts = BTreeMap::new();
    let mut rejected = BTreeSet::new();
    let services = top.get("services").map(|services| services.entries()).unwrap_or_default();
    for (key, from) in &services {
        let before = scope.error_count();
        drafts.insert(*key, service::read(from, key, &objects));
        if scope.error_count() > before {
            rejected.insert(*key);
        }
    }
    link_services(&mut drafts);
    let members = sidecars::link(&services, &mut drafts);
    let dependencies_of = |key: &str| drafts.get(key).map(|draft| &draft.depends_on);
    let (_, stuck) = dependency_order(&drafts.iter().map(|(key, draft)| (*key, &draft.depends_on)).collect());
    let mut stuck = services.iter().filter(|(key, _)| stuck.binary_search(key).is_ok());
    let waiting = stuck.find_map(|(key, from)| Some((from, find_cycle_through(key, dependencies_of)?)));
    if let Some((from, cycle)) = waiting {
        from.reject(format!("dependency cycle: {cycle}"));
    }
    let mut declared = Declared {
        name: scope.stack().map(str::to_owned),
        disabled: scope.disabled_services(),
        ..Declared::default()
    };
    for (key, from) in scope.all_services() {
        if let Some(build) = build::read(&from, key) {
            declared.builds.entry(scope.service_name(key)).or_insert(build);
        }
    }
    let mut file_objects = BTreeMap::new();
    let secrets_and_configs = objects.secrets.values().chain(objects.configs.values());
    add_secrets_and_configs(
        &top,
        secrets_and_configs.filter_map(|object| object.value.clone()),
        &mut file_objects,
    );
    let mut joined = BTreeSet::new();
    let mut names = BTreeMap::new();
    for (key, from) in &services {
        let Some(mut draft) = drafts.remove(key) else { continue };
        joined.extend(draft.networks.keys().cloned());
        declared.external.append(&mut draft.external);
        declared.create_paths.append(&mut draft.create_paths);
        add_secrets_and_configs(from, draft.file_objects.drain(..), &mut file_objects);
        let before = scope.error_count();
        if let Some((at, build)) = from.get("build").zip(declared.builds.get(&scope.service_name(key))) {
            match (build.has_image, options.can_build) {
                (true, true) => {}
                (true, false) => {
                    at.warn("not built: the service runs `image`; `rswarm up --build` builds it")
                }
                (false, true) => draft.container.image.clone_from(&build.image),
                (false, false) => {
                    at.reject("images cannot be built for this deployment; use `rswarm up`, or set `image`")
                }
            }
        }
        declared
            .pull_policies
            .extend(elsewhere::pull_policy(from).map(|policy| (scope.service_name(key), policy)));
        declared.without_entrypoint.extend(draft.drops_entrypoint.then(|| scope.service_name(key)));
        let autoscale = autoscale::parse_policy(from, &draft);
        let cron = draft.cron.as_ref().map(|cron| cron.spec.clone());
        let service = draft.finish(from, key);
        if let Some(other) = names.insert(service.spec.name.clone(), key) {
            from.reject(format!(
                "this service's name in the cluster conflicts with the service `{}`; rename one",
                sanitize_for_display(other)
            ));
        }
        if scope.error_count() == before && !rejected.contains(key) {
            let kind = if cron.is_some() { "cron job" } else { "service" };
            let kind = if sidecars::owner_key(from).is_some() { "container" } else { kind };
            from.record_declared(format!("{kind} {}", service.spec.name));
            declared.autoscale.extend(autoscale.map(|policy| (service.spec.name.clone(), policy)));
            declared.cron_jobs.extend(cron.map(|cron| (service.spec.name.clone(), cron)));
            declared.services.insert(service.spec.name.clone(), service);
        }
    }
    sidecars::merge(&members, &mut declared.services);
    declared.file_objects = file_objects.into_values().collect();
    backup::add_policies(&top, &objects, &mut declared);
    let mut keys = BTreeMap::new();
    for (key, network) in objects.networks.iter().filter(|(key, it)| !it.is_external && joined.contains(*key))
    {
        let from = object_cursor(&top, "networks", key).unwrap_or_else(|| top.clone());
        let is_renamed = |key: &str| key.contains('.');
        if let Some(other) =
            keys.insert(&network.name, key).filter(|other| is_renamed(other) || is_renamed(key))
        {
            from.reject(format!(
                "this network's name in the cluster conflicts with the network `{}`; rename one",
                sanitize_for_display(other)
            ));
        }
        from.record_declared(format!("network {}", network.name));
        declared.networks.insert(network.name.clone(), network.value.clone());
    }
    declared
}

/// Returns the cursor of the entry `key` in a top-level section, even if its value is null.
fn object_cursor<'a>(top: &Cursor<'a>, section: &str, key: &str) -> Option<Cursor<'a>> {
    let objects = top.get(section)?.entries();
    objects.into_iter().find(|(name, _)| *name == key).map(|(_, from)| from)
}

/// Applies the settings that services impose on each other, such as link aliases.
fn link_services(drafts: &mut BTreeMap<&str, Draft>) {
    let links: Vec<_> = drafts.values().flat_map(|draft| draft.links.clone()).collect();
    for (key, alias) in links {
        if let Some(draft) = drafts.get_mut(key.as_str()) {
            draft.aliases.insert(alias);
        }
    }
    let dependencies = drafts.values().flat_map(|draft| draft.depends_on.clone());
    let awaited: Vec<_> = dependencies.filter(|(_, condition)| *condition == Condition::Completed).collect();
    for (key, _) in awaited {
        if let Some(draft) = drafts.get_mut(key.as_str()) {
            draft.is_completion_awaited = true;
        }
    }
}

/// Adds secrets and configs. Several services can share a config that was created from a mounted file.
fn add_secrets_and_configs(
    from: &Cursor<'_>,
    drafts: impl Iterator<Item = FileObjectDraft>,
    file_objects: &mut BTreeMap<(FileObjectKind, String), FileObjectDraft>,
) {
    for draft in drafts {
        let name = draft.name.clone();
        let bytes = draft.bytes.clone();
        if file_objects.entry((draft.kind, name.clone())).or_insert(draft).bytes != bytes {
            from.reject(format!(
                "two different secrets or configs would be called {name}; rename one with `name:`"
            ));
        }
    }
}

/// A recognized Compose key, as listed in the reference documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownKey {
    /// The path of the key; `*` stands for any name.
    pub path: String,
    /// The effect of the key.
    pub outcome: Outcome,
    /// A note, or the reason why the key is ignored or rejected.
    pub warning: String,
}

/// Lists all recognized Compose keys: top-level, service and other object keys first, then nested keys.
pub fn keys() -> Vec<KnownKey> {
    let mut inner = [
        documented_keys("networks.*.ipam.", &[objects::IPAM_KEYS]),
        documented_keys("networks.*.ipam.config.*.", &[objects::IPAM_CONFIG_KEYS]),
        documented_keys("services.*.blkio_config.", &[limits::BLKIO_KEYS]),
        documented_keys("services.*.build.", &[build::BUILD_KEYS]),
        documented_keys("services.*.build.secrets.*.", &[build_secrets::SECRET_KEYS]),
        documented_keys("services.*.configs.*.", &[file_objects::FILE_KEYS]),
        documented_keys("services.*.depends_on.*.", &[depends_on::DEPENDS_ON_KEYS]),
        documented_keys("services.*.deploy.placement.", &[deploy::PLACEMENT_KEYS]),
        documented_keys("services.*.deploy.placement.preferences.*.", &[deploy::PREFERENCE_KEYS]),
        documented_keys("services.*.deploy.resources.limits.", &[deploy::LIMIT_KEYS]),
        documented_keys("services.*.deploy.resources.reservations.", &[deploy::RESERVATION_KEYS]),
        documented_keys("services.*.deploy.restart_policy.", &[deploy::RESTART_KEYS]),
        documented_keys("services.*.deploy.update_config.", &[deploy::UPDATE_KEYS]),
        documented_keys("services.*.devices.*.", &[privileges::DEVICE_KEYS]),
        documented_keys("services.*.env_file.*.", &[env::ENV_FILE_KEYS]),
        documented_keys("services.*.gpus.*.", &[limits::GPU_KEYS]),
        documented_keys("services.*.healthcheck.", &[container::HEALTHCHECK_KEYS]),
        documented_keys("services.*.logging.", &[container::LOGGING_KEYS]),
        documented_keys("services.*.networks.*.", &[attachments::NETWORK_KEYS]),
        documented_keys("services.*.ports.*.", &[ports::PORT_KEYS]),
        documented_keys("services.*.post_start.*.", &[hooks::HOOK_KEYS]),
        documented_keys("services.*.volumes.*.", &[mounts::MOUNT_KEYS]),
        documented_keys("services.*.volumes.*.bind.", &[mounts::BIND_KEYS]),
        documented_keys("services.*.volumes.*.tmpfs.", &[mounts::TMPFS_KEYS]),
        documented_keys("services.*.volumes.*.volume.", &[mounts::VOLUME_KEYS]),
        documented_keys("services.*.x-autoscale.", &[autoscale::POLICY_KEYS]),
        documented_keys("services.*.x-cron.", &[cron::CRON_KEYS]),
        documented_keys("volumes.*.x-backup.", &[backup::BACKUP_KEYS]),
    ]
    .concat();
    inner.sort_by(|one, other| one.path.cmp(&other.path));
    [
        documented_keys("", &[TOP_LEVEL_KEYS]),
        documented_keys("services.*.", service::SERVICE_KEYS),
        documented_keys("services.*.deploy.", &[deploy::DEPLOY_KEYS]),
        documented_keys("networks.*.", &[objects::NETWORK_KEYS]),
        documented_keys("volumes.*.", &[objects::VOLUME_KEYS]),
        documented_keys("secrets.*.", &[file_objects::FILE_OBJECT_KEYS]),
        documented_keys("configs.*.", &[file_objects::FILE_OBJECT_KEYS]),
        inner,
    ]
    .concat()
}

/// Lists the keys in `tables` for the documentation, sorted by name and prefixed with `parent`.
fn documented_keys<T>(parent: &str, tables: &[&[Key<T>]]) -> Vec<KnownKey> {
    let mut keys: Vec<&Key<T>> = tables.iter().copied().flatten().collect();
    keys.sort_by_key(|(name, ..)| *name);
    let to_known_key = |(name, handling, warning): &Key<T>| KnownKey {
        path: format!("{parent}{name}"),
        outcome: handling.outcome(),
        warning: match handling {
            Only(defaults) => format!("except `{}`; {warning}", defaults.join("`, `")),
            Applied(_) | Noted | Rejected => (*warning).to_owned(),
        },
    };
    keys.into_iter().map(to_known_key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::admission::field_names;

    #[test]
    fn each_key_is_declared_once() {
        let keys = keys();
        let paths: BTreeSet<&str> = keys.iter().map(|key| key.path.as_str()).collect();
        assert_eq!(paths.len(), keys.len());
    }

    #[test]
    fn keys_declare_fields_that_exist() {
        let fields: BTreeSet<&str> = field_names().collect();
        for field in service::declared_fields() {
            assert!(fields.contains(field), "{field}");
        }
    }
}
