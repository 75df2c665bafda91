//! Finds the volumes and host paths that tasks use, under the names that they have in the cluster.

mod index;

pub(crate) use index::{NodeCopies, VolumeIndex, VolumeSlot, colocation_conflict, list, used_volume_names};

use crate::ids::NodeId;
use crate::level;
use crate::model::{
    Mode, Mount, Node, Observed, OnNodeLoss, PortMode, Service, Slot, Step, Task, TaskSpec, Volume,
    VolumeKind, VolumeScope, VolumeState, sibling,
};
use crate::rules::template::Placeholders;
use crate::state::{Change, State};
use crate::time::Timestamp;
use std::sync::Arc;

/// The use of one volume or host path by one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VolumeUse {
    /// The name of the [`Volume`].
    pub(crate) name: String,
    /// The mount's source as written in the spec; empty for an anonymous volume.
    pub(crate) source: String,
    pub(crate) kind: VolumeKind,
    pub(crate) is_writable: bool,
    /// Whether the slot belongs to the volume's placement group, and so runs on the volume's home node.
    pub(crate) in_placement_group: bool,
    /// Whether this use requires a separate copy of the volume on each node.
    pub(crate) per_node: bool,
}

impl VolumeUse {
    /// Whether the slot needs the current copy, if the volume has a single current copy.
    pub(crate) fn needs_current(&self) -> bool {
        self.in_placement_group || self.is_writable
    }
}

/// The volumes that a slot uses with this task spec. Volumes whose names depend on the node or task ID are omitted,
/// because no other task can find them.
pub(crate) fn slot_volume_uses(
    state: &State,
    service: &Service,
    spec: &TaskSpec,
    slot: Slot,
) -> Vec<VolumeUse> {
    if state.feature_level() < level::VOLUME_OBJECTS {
        return Vec::new();
    }
    let placeholders = Placeholders::for_slot(service, slot);
    let mut uses: Vec<VolumeUse> = Vec::new();
    for mount in spec.mounts() {
        let volume_use = match mount {
            Mount::Volume { .. } => named_volume_use(service, mount, &placeholders),
            // Place a service with a read-only bind mount on the node where another service of its stack writes to that
            // path.
            Mount::Bind { source, read_only: true, .. } => {
                host_path_use(service, mount, source, slot, &placeholders)
                    .filter(|used| runs_on_one_node(service) && state.volume(&used.name).is_some())
                    .map(|used| VolumeUse { is_writable: false, ..used })
            }
            Mount::Bind { .. } => mount
                .writable_data_path()
                .and_then(|it| host_path_use(service, mount, it, slot, &placeholders)),
            Mount::Tmpfs { .. } => None,
        };
        let Some(volume_use) = volume_use else { continue };
        match uses.iter_mut().find(|existing| existing.name == volume_use.name) {
            Some(existing) if volume_use.is_writable && !existing.is_writable => *existing = volume_use,
            Some(_) => {}
            None => uses.push(volume_use),
        }
    }
    if let Some(prefix) = anonymous_prefix(service, slot) {
        uses.extend(
            state.volumes_with_prefix(&prefix).filter_map(|volume| anonymous_volume_use(&volume.name, slot)),
        );
    }
    uses
}

/// The volumes that a task uses. If its service has been removed, they are unknown.
pub(crate) fn task_volume_uses(state: &State, task: &Task) -> Vec<VolumeUse> {
    state
        .service(task.service)
        .map_or_else(Vec::new, |service| slot_volume_uses(state, service, &task.spec, task.slot))
}

/// The single-copy volumes whose current copy a task needs.
pub(crate) fn required_volumes<'a>(state: &'a State, task: &Task) -> Vec<&'a Arc<Volume>> {
    let needed = task_volume_uses(state, task).into_iter().filter(VolumeUse::needs_current);
    let volumes = needed.filter_map(|used| state.volume(&used.name));
    volumes.filter(|volume| volume.scope == VolumeScope::Single).collect()
}

/// The name prefix of a slot's anonymous volumes, if they persist across its tasks. The node derives the rest of each
/// name from the mount target.
pub(crate) fn anonymous_prefix(service: &Service, slot: Slot) -> Option<String> {
    // Exclude cron runs, because no later run would reuse their anonymous volumes.
    let declaration = service.declaration.as_ref().filter(|_| service.run_of.is_none())?;
    let generation = declaration.compose.as_ref()?.anonymous_generation;
    let slot = match slot {
        Slot::Replica(number) => number,
        Slot::Node(_) => 0,
    };
    Some(sibling(&service.spec.name, &format!("{:016x}{generation:08x}{slot:08x}", service.id.0)))
}

/// The only service whose [prefix](anonymous_prefix) a volume's name can have.
fn anonymous_owner(name: &str) -> Option<crate::ids::ServiceId> {
    let digits = crate::model::local_name(name).get(..16)?;
    u64::from_str_radix(digits, 16).ok().map(crate::ids::ServiceId)
}

/// Whether a task's slot has anonymous volumes that its next task takes over.
pub(crate) fn has_anonymous_volumes(state: &State, task: &Task) -> bool {
    let prefix = state.service(task.service).and_then(|service| anonymous_prefix(service, task.slot));
    prefix.is_some_and(|prefix| match task.slot {
        Slot::Replica(_) => state.volumes_with_prefix(&prefix).next().is_some(),
        Slot::Node(node) => state.reported_copies(node).iter().any(|copy| copy.name.starts_with(&prefix)),
    })
}

/// Whether a task's slot has data on its node, and so waits for that node if it is lost.
pub(crate) fn is_pinned(state: &State, task: &Task) -> bool {
    task.spec.volumes().next().is_some() || has_local_data(state, &task_volume_uses(state, task))
}

/// Whether a task with the service's current spec would be [pinned](is_pinned) in this slot.
pub(crate) fn is_next_task_pinned(state: &State, service: &Service, slot: Slot) -> bool {
    let spec = &service.spec.task;
    spec.volumes().next().is_some() || has_local_data(state, &slot_volume_uses(state, service, spec, slot))
}

fn has_local_data(state: &State, uses: &[VolumeUse]) -> bool {
    uses.iter().any(|used| state.volume(&used.name).is_none_or(|volume| volume.scope != VolumeScope::Shared))
}

/// Whether a task was assigned to its node before one of its volumes switched to another copy.
pub(crate) fn is_outdated(state: &State, task: &Task) -> bool {
    let assigned = task.history.iter().find(|step| step.to == Step::Observed(Observed::Assigned));
    let Some(assigned) = assigned else { return false };
    let restarts =
        |used: &VolumeUse| state.volume(&used.name).is_some_and(|it| assigned.index < it.restart_before);
    task_volume_uses(state, task).iter().any(restarts)
}

/// Whether a task's process has started, so that it may have written something.
pub(crate) fn has_run(task: &Task) -> bool {
    let status = &task.status;
    status.running_at.is_some()
        || status.pid.is_some()
        || status.exit_code.is_some() && status.error.is_empty()
}

impl State {
    /// What happens to a task's slot when its node is lost, according to the service's current spec.
    pub(crate) fn node_loss_policy(&self, task: &Task) -> OnNodeLoss {
        let spec = self.service(task.service).map_or(&task.spec, |service| &service.spec.task);
        match spec.on_node_loss {
            None if !self.volume_map().is_empty() && is_pinned(self, task) => OnNodeLoss::Wait,
            _ => spec.node_loss_policy(),
        }
    }
}

impl Service {
    /// Whether the service's tasks are pinned to their node by a writable bind mount, unless that path is on shared
    /// storage.
    pub fn is_pinned_by_host_path(&self) -> bool {
        let slot = Slot::Replica(1);
        let placeholders = Placeholders::for_slot(self, slot);
        self.spec.task.mounts().any(|mount| {
            mount
                .writable_data_path()
                .and_then(|it| host_path_use(self, mount, it, slot, &placeholders))
                .is_some()
        })
    }
}

impl Node {
    /// Whether the node has the same files at this path as other nodes.
    pub(crate) fn has_shared_path(&self, path: &str) -> bool {
        self.description.shared_paths.iter().any(|shared| std::path::Path::new(path).starts_with(shared))
    }
}

impl Volume {
    /// The change that stores this volume record. With `restart`, tasks already assigned to a node are replaced.
    pub(crate) fn into_change(self, restart: bool) -> Change {
        Change::SetVolume {
            name: self.name.clone(),
            version: self.version,
            volume: Some(Box::new(self)),
            restart,
        }
    }

    /// The change that removes this volume from the cluster state.
    pub(crate) fn removal_change(&self) -> Change {
        Change::SetVolume { name: self.name.clone(), version: self.version, volume: None, restart: false }
    }

    /// Explains why the volume has no home node (the node with its current copy), and how to fix that.
    pub(crate) fn describe_missing_home(&self, state: &State) -> String {
        let what = self.describe();
        let name = &self.name;
        let former = &self.former_home;
        let has_copy = |node: &&Arc<Node>| state.copies_on(node.id).any(|copy| copy.name == *name);
        let holders = || list(state.nodes().filter(has_copy).map(|node| &node.hostname));
        match self.state {
            VolumeState::Conflicted if !self.notice.is_empty() => format!(
                "{what} {}: accept a copy with `rswarm volume adopt {name} --node NODE`, or start empty with \
                 `rswarm volume reset {name}`{}",
                self.notice,
                state.restore_hint(name)
            ),
            VolumeState::Undecided | VolumeState::Conflicted => format!(
                "cannot tell which copy of {what} is current, among those on {}: compare them with `rswarm volume ls \
                 --cluster`, and choose one with `rswarm volume adopt {name} --node NODE`",
                holders()
            ),
            VolumeState::Lost => format!(
                "{what} was on {former}, which has left the cluster: join that machine again, or start empty with \
                 `rswarm volume reset {name}`{}",
                state.restore_hint(name)
            ),
            VolumeState::Unplaced | VolumeState::Placed => format!("{what} has no data yet"),
        }
    }

    /// A generation higher than any that the volume or its copies have had.
    pub(crate) fn next_generation(&self, copies: &NodeCopies, now: Timestamp) -> u64 {
        let reported = copies.iter().flat_map(|(_, copy)| [copy.generation, copy.sealed_for]);
        reported.chain([self.generation, self.aborted]).max().unwrap_or(0).saturating_add(1).max(now.0)
    }

    /// Places the volume on `home` with a new generation.
    pub(crate) fn with_new_home(self, home: NodeId, copies: &NodeCopies, now: Timestamp) -> Self {
        Self { generation: self.next_generation(copies, now), ..self.with_restored_home(home, now) }
    }

    /// Places the volume on `home` and keeps its current generation.
    pub(crate) fn with_restored_home(self, home: NodeId, now: Timestamp) -> Self {
        let scope = VolumeScope::Single;
        let state = VolumeState::Placed;
        let former_home = String::new();
        Self { scope, state, home: Some(home), placed_at: now, former_home, has_group: false, ..self }
    }
}

fn named_volume_use(service: &Service, mount: &Mount, placeholders: &Placeholders<'_>) -> Option<VolumeUse> {
    let Mount::Volume { source, read_only, spec, scope, .. } = mount else { return None };
    let is_per_slot = source.contains(".Task.Slot");
    let is_global = service.spec.mode.is_global();
    if source.is_empty()
        || spec.is_node_independent()
        || depends_on_node_or_task(source)
        || is_per_slot && is_global
    {
        return None;
    }
    let is_declared = *scope == VolumeScope::Node;
    let member = !is_declared && (is_per_slot || runs_on_one_node(service));
    Some(VolumeUse {
        name: placeholders.expand(source),
        source: source.clone(),
        kind: if spec.options.is_empty() { VolumeKind::Named } else { VolumeKind::Device },
        is_writable: !read_only,
        in_placement_group: member,
        per_node: is_declared || !member && !read_only,
    })
}

fn host_path_use(
    service: &Service,
    mount: &Mount,
    source: &str,
    slot: Slot,
    placeholders: &Placeholders<'_>,
) -> Option<VolumeUse> {
    let pins = match mount.scope() {
        VolumeScope::Auto => service.pins_host_paths,
        scope => scope != VolumeScope::Shared,
    };
    let fails_over = service.spec.task.on_node_loss.is_some_and(|policy| policy != OnNodeLoss::Wait);
    if !pins
        || fails_over
        || depends_on_node_or_task(source)
        || service.spec.mode.is_global()
        || is_standalone(service)
    {
        return None;
    }
    let owner = service.host_path_owner();
    let path = placeholders.expand(source);
    let path = if path == "/" { &path } else { path.trim_end_matches('/') };
    // Slot 1 always uses the shared volume name, so that scaling the service does not change the name that a slot uses.
    let is_own = slot != Slot::Replica(1) && !service.spec.mode.is_job() && !shares_between_replicas(service);
    let name =
        if is_own { format!("{}.{slot}:{path}", service.spec.name) } else { format!("{owner}:{path}") };
    let source = source.to_owned();
    let kind = VolumeKind::HostPath;
    Some(VolumeUse { name, source, kind, is_writable: true, in_placement_group: true, per_node: false })
}

fn anonymous_volume_use(name: &str, slot: Slot) -> Option<VolumeUse> {
    let name = name.to_owned();
    let source = String::new();
    let kind = VolumeKind::Anonymous;
    slot.node().is_none().then_some(VolumeUse {
        name,
        source,
        kind,
        is_writable: true,
        in_placement_group: true,
        per_node: false,
    })
}

pub(crate) fn depends_on_node_or_task(source: &str) -> bool {
    source.contains("{{")
        && [".Node.", ".Task.ID", ".Task.Name"].iter().any(|placeholder| source.contains(placeholder))
}

/// Whether all tasks of a service can run on the node that has a volume's only copy.
pub(crate) fn runs_on_one_node(service: &Service) -> bool {
    match service.peak_mode() {
        Mode::Replicated { replicas } => replicas <= 1 || shares_between_replicas(service),
        Mode::ReplicatedJob { .. } => true,
        Mode::Global | Mode::GlobalJob { .. } => false,
    }
}

/// Whether all replicas share the same files, as under Compose and Kubernetes. False if a Compose spec keeps replicas
/// on separate nodes.
fn shares_between_replicas(service: &Service) -> bool {
    let is_compose = service.declaration.as_ref().is_some_and(|declaration| declaration.compose.is_some());
    let placement = &service.spec.task.placement;
    let is_manifest = service.declaration.as_ref().is_some_and(|it| it.source_kind().is_kubernetes());
    is_manifest
        || is_compose
            && placement.max_per_node == 0
            && !placement.affinities.iter().any(|rule| rule.excludes_service(&service.spec.name))
            && !service.endpoint.ports.iter().any(|port| port.mode == PortMode::Host)
}

/// Whether the service is a standalone container created by `rswarm run`.
pub(crate) fn is_standalone(service: &Service) -> bool {
    service.spec.task.containers.iter().any(|container| container.options.standalone)
}
