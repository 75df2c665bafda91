//! Turns the hooks and waves of Argo CD (<https://argo-cd.readthedocs.io/en/release-3.4/user-guide/sync-waves/>) and the hooks
//! of Helm into dependencies between services. A stack is then still one release, and a hook is a migration like any other.

use crate::json::{Json as _, object_mut};
use crate::names::service_name;
use crate::object::Object;
use crate::write::DEPENDENCIES_FIELD;
use rswarm_control::model::{Condition, DeclaredSet, Dependencies, qualify};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

const HOOK: &str = "argocd.argoproj.io/hook";
const WAVE: &str = "argocd.argoproj.io/sync-wave";
const HELM_HOOK: &str = "helm.sh/hook";
const HELM_WEIGHT: &str = "helm.sh/hook-weight";
/// On the pod template of a hook, the release that it runs for.
const RELEASE_ANNOTATION: &str = "rswarm.sync.release";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hook {
    PreSync,
    Sync,
    PostSync,
    /// A hook for failures or deletions, or an object that is to be skipped.
    Unused,
}

/// When an object is deployed. Stages begin in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stage {
    phase: Hook,
    wave: i64,
}

/// An annotation with an invalid value.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum InvalidOrder {
    Hook,
    Wave(&'static str),
}

impl fmt::Display for InvalidOrder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hook => write!(formatter, "{HOOK} must be one of PreSync, Sync, PostSync and Skip"),
            Self::Wave(annotation) => write!(formatter, "{annotation} must be an integer"),
        }
    }
}

impl Hook {
    /// The phase of an Argo CD hook. A Job runs once in a release, so it cannot have several.
    pub(super) fn of(object: &Object) -> Result<Option<Self>, InvalidOrder> {
        let names = object.annotation(HOOK).into_iter().flat_map(|list| list.split(','));
        let hooks = names.map(|name| match name.trim() {
            "PreSync" => Ok(Self::PreSync),
            "Sync" => Ok(Self::Sync),
            "PostSync" => Ok(Self::PostSync),
            "Skip" | "SyncFail" | "PreDelete" | "PostDelete" => Ok(Self::Unused),
            _ => Err(InvalidOrder::Hook),
        });
        let hooks = hooks.collect::<Result<BTreeSet<_>, _>>()?;
        if hooks.range(..Self::Unused).count() > 1 {
            return Err(InvalidOrder::Hook);
        }
        Ok(hooks.first().copied())
    }

    fn of_helm(object: &Object) -> Option<Self> {
        let events = object.annotation(HELM_HOOK)?;
        let is_first = events.contains("pre-install") || events.contains("pre-upgrade");
        Some(if is_first { Self::PreSync } else { Self::PostSync })
    }
}

impl Stage {
    pub(super) fn of(object: &Object) -> Result<Self, InvalidOrder> {
        let phase = Hook::of(object)?.or_else(|| Hook::of_helm(object)).unwrap_or(Hook::Sync);
        let annotation =
            [WAVE, HELM_WEIGHT].into_iter().find_map(|name| Some((name, object.annotation(name)?)));
        let wave = annotation.map(|(name, text)| text.trim().parse().map_err(|_| InvalidOrder::Wave(name)));
        Ok(Self { phase, wave: wave.transpose()?.unwrap_or(0) })
    }
}

/// Whether an object is a hook of Argo CD or of Helm.
pub(super) fn is_hook(object: &Object) -> bool {
    [HOOK, HELM_HOOK].iter().any(|name| object.annotation(name).is_some())
}

/// Makes a hook Job differ from that of any other release, so that it runs again.
pub(super) fn stamp_hook(object: &mut Object, release: u64) {
    if object.kind() == "Job" && matches!(Hook::of(object), Ok(Some(_))) {
        let path = ["spec", "template", "metadata", "annotations"];
        path.into_iter().fold(&mut object.0, object_mut)[RELEASE_ANNOTATION] = release.to_string().into();
    }
}

/// The stage of each workload, by the name of its service.
pub(super) struct Stages {
    services: BTreeMap<String, Stage>,
    /// The workloads that the next stage can wait for.
    awaitable: BTreeMap<Stage, Vec<String>>,
}

impl Stages {
    pub(super) fn new(namespace: &str, objects: &[Object]) -> Self {
        let mut stages = Self { services: BTreeMap::new(), awaitable: BTreeMap::new() };
        for workload in objects.iter().filter(|object| object.pod_template().is_some()) {
            let Ok(stage) = Stage::of(workload) else { continue };
            let name = qualify(namespace, &service_name(workload.name()));
            if workload.kind() != "CronJob" && workload.0["spec"]["replicas"].integer::<u32>() != Some(0) {
                stages.awaitable.entry(stage).or_default().push(name.clone());
            }
            stages.services.insert(name, stage);
        }
        stages
    }

    /// Makes each workload wait until those of the stage before it are ready or have completed.
    pub(super) fn add_dependencies(&self, set: &mut DeclaredSet) {
        let conditions: Dependencies = set
            .services
            .iter()
            .map(|declared| {
                let condition =
                    if declared.spec.mode.is_job() { Condition::Completed } else { Condition::Healthy };
                (declared.spec.name.clone(), condition)
            })
            .collect();

        for declared in &mut set.services {
            let Some(stage) = self.services.get(&declared.spec.name) else {
                // It only stays until it is pruned, and a change of its Services must not wait for a hook.
                declared.spec.depends_on.clear();
                declared.spec.optional_dependencies.clear();
                declared.fields.insert(DEPENDENCIES_FIELD.into());
                continue;
            };
            let previous = self.awaitable.range(..stage).next_back().into_iter().flat_map(|(_, names)| names);
            let mut dependencies: Dependencies =
                previous.filter_map(|name| Some((name.clone(), *conditions.get(name)?))).collect();
            declared.spec.optional_dependencies.clear();
            if set.cron_jobs.contains_key(&declared.spec.name) {
                // Every run waits for its dependencies, so those must not outlast the deployment.
                dependencies.retain(|_, condition| *condition == Condition::Completed);
                declared.spec.optional_dependencies.extend(dependencies.keys().cloned());
            }
            declared.spec.depends_on = dependencies;
            declared.fields.insert(DEPENDENCIES_FIELD.into());
        }
    }
}
