//! Finds the data that a renamed project has left behind. Under Compose, a mounted directory moves with its project,
//! but the name of its volume contains the project's name.

use crate::pb;
use rswarm_formats::files::Declared;

/// The project of the volume `other`, if that holds the same path as `volume` of `stack`, and `stack` may have been
/// renamed from it: it is no longer deployed, or has only services that `declared` has too.
pub(super) fn former_project<'a>(
    stack: &str,
    volume: &str,
    other: &'a str,
    declared: &Declared,
    sets: &[pb::SetSummary],
) -> Option<&'a str> {
    let project = other.strip_suffix(volume.strip_prefix(stack)?)?;
    let is_declared = |service: &String| {
        service
            .strip_prefix(project)
            .is_some_and(|key| declared.services.contains_key(&format!("{stack}{key}")))
    };
    let mut services = sets.iter().filter(|set| set.owner == project).flat_map(|set| &set.services);
    let is_in_other_namespace = project.contains('/');
    (!is_in_other_namespace && services.all(is_declared)).then_some(project)
}
