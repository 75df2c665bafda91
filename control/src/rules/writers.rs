//! Finds tasks that may write to the same files on a node. Two tasks of one slot never do so concurrently: stateful
//! applications assume exclusive access, and cannot detect a second instance that has its own PIDs and locks. Tasks of
//! other slots and services may share a volume, and the user gets a warning.

use crate::ids::ServiceId;
use crate::model::{Mode, Mount, Service, TaskSpec, UpdateOrder, VolumeSpec};
use crate::state::State;

/// A volume on the task's node to which the task may write.
struct WritableVolume<'a> {
    /// The name as the user wrote it, which may be a template.
    name: &'a str,
    spec: &'a VolumeSpec,
}

impl WritableVolume<'_> {
    /// Whether each task has its own volume.
    fn is_per_task_volume(&self) -> bool {
        [".Task.ID", ".Task.Name"].iter().any(|placeholder| self.name.contains(placeholder))
    }

    /// Whether each slot has its own volume.
    fn is_per_slot_volume(&self) -> bool {
        self.is_per_task_volume() || self.name.contains(".Task.Slot")
    }

    /// Whether `other`, used by another service's task on the same node, is the same volume.
    fn is_same_volume(&self, other: &Self) -> bool {
        let is_plain = !self.name.contains("{{");
        is_plain && self.name == other.name
            || self.host_directory().is_some() && self.host_directory() == other.host_directory()
    }

    fn host_directory(&self) -> Option<&String> {
        self.spec.options.get("device")
    }

    /// Whether `other`, used by another task of the same slot, could be the same volume. Decided before either task is
    /// scheduled to a node.
    fn may_be_same_volume(&self, other: &Self) -> bool {
        if self.is_per_task_volume() || other.is_per_task_volume() {
            return false;
        }
        self.name == other.name
            || [self, other].iter().any(|volume| volume.name.contains("{{"))
            || self.host_directory().is_some() && self.host_directory() == other.host_directory()
    }
}

fn volumes(spec: &TaskSpec) -> impl Iterator<Item = WritableVolume<'_>> {
    let mounts = spec.containers.iter().flat_map(|container| &container.mounts);
    mounts.filter_map(|mount| match mount {
        Mount::Volume { spec, read_only: false, .. } => {
            mount.local_volume_name().map(|name| WritableVolume { name, spec })
        }
        Mount::Volume { .. } | Mount::Bind { .. } | Mount::Tmpfs { .. } => None,
    })
}

/// The name of the first writable volume that a replacement task would reuse, if any.
pub(crate) fn persistent_volume(spec: &TaskSpec) -> Option<&str> {
    volumes(spec).find(|volume| !volume.is_per_task_volume()).map(|volume| volume.name)
}

/// Whether two tasks of one slot may write to the same volume if they run on the same node.
pub(crate) fn may_share_volume(spec: &TaskSpec, other: &TaskSpec) -> bool {
    volumes(spec).any(|volume| volumes(other).any(|other_volume| volume.may_be_same_volume(&other_volume)))
}

/// A volume to which all replicas would write, apart from uploaded files.
pub(crate) fn volume_shared_by_replicas(spec: &TaskSpec) -> Option<&str> {
    let mut shared = volumes(spec).filter(|it| !it.is_per_slot_volume()).map(|it| it.name);
    shared.find(|name| !crate::rules::uploads::spec_uploads(spec).any(|(uploaded, _)| uploaded == *name))
}

/// Warnings about other tasks that may write to the same files as the tasks of a service.
pub fn shared_write_warnings(state: &State, service: ServiceId) -> Vec<String> {
    // A one-off container shares its service's volumes on purpose.
    let Some(service) = state.service(service).filter(|service| !service.spec.is_one_off()) else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    for volume in volumes(&service.spec.task) {
        let name = volume.name;
        let has_multiple_replicas =
            matches!(service.peak_mode(), Mode::Replicated { replicas } if replicas > 1);
        let is_uploaded =
            crate::rules::uploads::spec_uploads(&service.spec.task).any(|(uploaded, _)| uploaded == name);
        if has_multiple_replicas
            && service.spec.task.placement.max_per_node != 1
            && !volume.is_per_slot_volume()
            && !is_uploaded
        {
            warnings.push(format!(
                "tasks of {} on the same node write to the same volume {name}; use `{name}-{{{{.Task.Slot}}}}` to give each \
                 its own",
                service.spec.name
            ));
        }
        // Services in one stack that use the same volume name share the volume on purpose.
        let owner =
            |service: &Service| service.declaration.as_ref().map(|declaration| declaration.owner.clone());
        let is_outside_stack = |other: &Service| owner(service).is_none() || owner(other) != owner(service);
        let other_services = state.services().filter(|other| {
            other.id != service.id
                && is_outside_stack(other)
                && !other.spec.is_one_off()
                && has_active_tasks(state, other)
        });
        for other in other_services.filter(|other| {
            volumes(&other.spec.task).any(|other_volume| volume.is_same_volume(&other_volume))
        }) {
            let is_standalone =
                other.spec.task.containers.iter().any(|container| container.options.standalone);
            let kind = if is_standalone { "container" } else { "service" };
            warnings.push(format!("{kind} {} also writes to volume {name}", other.spec.name));
        }
    }
    if service.spec.update.order == UpdateOrder::StartFirst {
        let paths = writable_host_dirs(&service.spec.task).map(|path| {
            format!("with start-first, the old and new tasks on a node write to {path} at the same time")
        });
        warnings.extend(paths);
    }
    warnings
}

fn has_active_tasks(state: &State, service: &Service) -> bool {
    state.tasks_of(service.id).any(|task| task.is_live() && task.is_wanted())
}

/// Directories of the node to which a task may write, except those that never contain user data.
fn writable_host_dirs(spec: &TaskSpec) -> impl Iterator<Item = &str> {
    spec.mounts().filter_map(Mount::writable_data_path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ContainerSpec;
    use crate::testing::{self, Testbed};
    use std::sync::Arc;

    #[test]
    fn a_user_is_warned_of_other_writers_to_a_volume() {
        let mut testbed = Testbed::new();
        testbed.node("n1", 64);
        let mut requested = |name: &str, replicas, task: TaskSpec| {
            let mut spec = testing::spec(name, replicas);
            spec.task = Arc::new(task);
            spec.update.order = UpdateOrder::StartFirst;
            let service = testbed.service(spec);
            testbed.tick();
            shared_write_warnings(&testbed.state, service)
        };
        assert_eq!(requested("db", 1, spec("data", false, &[])), [""; 0]);
        assert_eq!(requested("reader", 1, spec("data", true, &[])), [""; 0]);
        assert_eq!(requested("shards", 3, spec("shard-{{.Task.Slot}}", false, &[])), [""; 0]);
        let report = requested("backup", 2, spec("data", false, &[]));
        assert_eq!(
            report,
            [
                "tasks of backup on the same node write to the same volume data; use `data-{{.Task.Slot}}` to give each its own",
                "service db also writes to volume data"
            ]
        );
        let mut bound = spec("own", false, &[]);
        let bind = |source: &str, target: &str| {
            let source = source.to_owned();
            let target = target.to_owned();
            Mount::Bind {
                source,
                target,
                read_only: false,
                propagation: Default::default(),
                scope: Default::default(),
            }
        };
        bound.containers[0].mounts = vec![bind("/srv/pg", "/data"), bind("/var/run/docker.sock", "/docker")];
        let report = requested("bound", 1, bound);
        assert_eq!(
            report,
            ["with start-first, the old and new tasks on a node write to /srv/pg at the same time"]
        );
    }

    fn spec(name: &str, read_only: bool, options: &[(&str, &str)]) -> TaskSpec {
        let options = options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        let spec = VolumeSpec { options: options.collect(), ..VolumeSpec::default() };
        let source = name.to_owned();
        let target = "/data".to_owned();
        let mut container = ContainerSpec::new("demo");
        container.mounts = vec![Mount::Volume {
            source,
            target,
            read_only,
            no_copy: false,
            spec,
            scope: Default::default(),
            upload: None,
        }];
        TaskSpec { containers: vec![container], ..TaskSpec::default() }
    }

    #[test]
    fn tasks_of_a_slot_collide_where_both_may_write_to_one_volume() {
        let data = spec("data", false, &[]);
        let nfs = [("type", "nfs"), ("device", ":/export"), ("o", "addr=192.0.2.1")];
        let directory = [("type", "none"), ("device", "/srv"), ("o", "bind")];
        for (other, does) in [
            (spec("data", false, &[]), true),
            (spec("data", true, &[]), false),
            (spec("logs", false, &[]), false),
            (spec("data-{{.Task.Slot}}", false, &[]), true),
            (spec("data-{{.Task.ID}}", false, &[]), false),
            (spec("data", false, &nfs), false),
        ] {
            assert_eq!(may_share_volume(&data, &other), does, "{other:?}");
            assert_eq!(may_share_volume(&other, &data), does, "{other:?}");
        }
        assert!(
            may_share_volume(&spec("a", false, &directory), &spec("b", false, &directory)),
            "it is one directory"
        );
    }
}
