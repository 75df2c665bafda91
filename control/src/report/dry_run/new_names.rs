//! Replaces the ids of new objects with their names. An id depends on the objects that were created before, so a plan
//! that is applied later would otherwise appear to have changed.

use super::difference::Difference;
use crate::state::State;
use std::collections::BTreeMap;

/// Substitutes names for the ids of the networks, secrets and configs that exist only in `requested`.
pub(super) fn replace_ids_with_names(
    before: &State,
    requested: &State,
    mut differences: Vec<Difference>,
) -> Vec<Difference> {
    let networks = requested.networks().filter(|network| before.network(network.id).is_none());
    let networks = networks.map(|network| (network.id.to_string(), network.name.clone()));
    let file_objects =
        requested.file_objects().filter(|file_object| before.file_object(file_object.id).is_none());
    let file_objects = file_objects.map(|file_object| (file_object.id.to_string(), file_object.name.clone()));
    let names: BTreeMap<String, String> = networks.chain(file_objects).collect();
    if names.is_empty() {
        return differences;
    }
    let resolve_name = |text: &str| names.get(text).cloned().unwrap_or_else(|| text.to_owned());
    for difference in &mut differences {
        difference.after = resolve_name(&difference.after);
        // IDs also appear in paths, as map keys.
        let parts = difference.path.split_inclusive(['.', '[']);
        difference.path = parts
            .map(|part| {
                let key = part.trim_end_matches(['.', '[']);
                resolve_name(key) + &part[key.len()..]
            })
            .collect();
    }
    differences
}

#[cfg(test)]
mod tests {
    use crate::admission::{DeclaredService, DeclaredSet, Joined, NetworkSpec, Request};
    use crate::report::dry_run::simulate;
    use crate::testing::{spec, testbed};

    #[test]
    fn a_plan_with_a_new_network_stays_valid_after_other_objects_are_created() {
        let mut testbed = testbed();
        let joined = Joined { network: "back".into(), aliases: ["db".to_owned()].into(), address: None };
        let service = DeclaredService {
            spec: spec("db", 1),
            fields: ["networks".to_owned()].into(),
            networks: vec![joined],
        };
        let set = DeclaredSet {
            owner: "shop".into(),
            networks: vec![NetworkSpec::new("back")],
            services: vec![service],
            ..DeclaredSet::default()
        };
        let request = Request::ApplySet(set);
        let (planned, _) = simulate(&testbed.state, &request, testbed.now).expect("it is admitted");
        testbed.service(spec("other", 0));
        let (now, _) = simulate(&testbed.state, &request, testbed.now).expect("it is admitted");
        assert_eq!(planned.describe_drift(&now), None);
        let report = now.differences.iter().find(|difference| difference.path == "task.networks[0]");
        assert_eq!(report.map(|report| report.after.as_str()), Some("back"));
    }
}
