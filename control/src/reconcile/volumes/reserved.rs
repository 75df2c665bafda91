//! Volumes that no task uses now, but that a later one is meant to find. Pruning keeps them.

use crate::model::{Manifest, Service, Slot, local_name, namespace_of};
use crate::rules::template::{self, Placeholders};
use crate::state::State;

/// Whether a claim names a volume, a waiting update mounts it, or scaling up would.
pub fn is_reserved(state: &State, name: &str) -> bool {
    has_claim(state, name) || state.services().any(|service| may_mount(service, name))
}

fn has_claim(state: &State, name: &str) -> bool {
    let manifests = state.manifests_in(namespace_of(name));
    let mut claims = manifests
        .filter(|manifest| [Manifest::CLAIM, Manifest::RETAINED_CLAIM].contains(&manifest.kind.as_str()));
    // If a claim's name is no valid volume name, its volume has the start of that name, `_` and a hash.
    let start = local_name(name).split_once('_').map(|(start, _)| start);
    claims.any(|claim| claim.name == local_name(name) || start == Some(&format!("{:.100}", claim.name)))
}

fn may_mount(service: &Service, name: &str) -> bool {
    let mut sources = service.spec.task.volumes().chain(service.desired_spec().task.volumes());
    sources.any(|source| {
        let is_named_in = |slot| Placeholders::for_slot(service, Slot::Replica(slot)).expand(source) == name;
        source == name || (template::is_per_task(source) && possible_slots(name).any(is_named_in))
    })
}

/// The slots whose number or index ends one of the runs of digits in a name.
fn possible_slots(name: &str) -> impl Iterator<Item = u32> {
    let runs = name.split(|c: char| !c.is_ascii_digit());
    let numbers = runs.flat_map(|run| (0..run.len()).filter_map(|start| run[start..].parse::<u32>().ok()));
    numbers.flat_map(|number| [number, number.saturating_add(1)])
}
