//! Profiles: a service that lists profiles is enabled only if one of them is active.

use super::{Loader, take};
use crate::compose::Options;
use crate::compose::tree::{Node, Value};
use crate::files::Outcome;
use std::collections::{BTreeMap, BTreeSet};

impl Loader<'_> {
    /// Removes the services that have no active profile, and returns them. Naming a service on the command line
    /// activates its profiles. Strips the `profiles` key from the remaining services.
    pub(super) fn apply_profiles(&mut self, root: &mut Node, options: &Options) -> BTreeMap<String, Node> {
        let services = root.get_mut("services").map(|services| &mut services.value);
        let Some(Value::Map(services)) = services else { return BTreeMap::new() };
        let requested = services.iter().filter(|(key, _)| options.services.contains(&key.name));
        let implied = requested.filter_map(|(_, service)| service.get("profiles")).flat_map(profile_names);
        let active_profiles: BTreeSet<String> =
            implied.map(str::to_owned).chain(options.profiles.clone()).collect();
        let mut absent = BTreeMap::new();
        let mut disabled = BTreeMap::new();
        services.retain_mut(|(name, service)| {
            let Some(profiles) = take(service, "profiles") else { return true };
            let names = profile_names(&profiles);
            // As in Compose, the empty profile name is active when no other profile is.
            let is_wanted = |name: &&str| {
                active_profiles.contains(*name) || name.is_empty() && options.profiles.is_empty()
            };
            if names.is_empty() || active_profiles.contains("*") || names.iter().any(is_wanted) {
                return true;
            }
            absent.insert(name.name.clone(), names.join("`, `"));
            disabled.insert(name.name.clone(), service.clone());
            false
        });
        for (name, service) in services {
            self.drop_disabled_dependencies(&name.name, service, &absent);
        }
        disabled
    }

    /// Removes optional dependencies on disabled services, and rejects required dependencies on them.
    fn drop_disabled_dependencies(
        &mut self,
        name: &str,
        service: &mut Node,
        absent: &BTreeMap<String, String>,
    ) {
        let Some(needed) = service.get_mut("depends_on") else { return };
        if let Value::Map(entries) = &mut needed.value {
            entries.retain(|(key, entry)| {
                !absent.contains_key(&key.name) || entry.get("required").and_then(Node::text) != Some("false")
            });
        }
        let names = needed.entries().iter().map(|(key, _)| (key.name.as_str(), &key.location));
        let items = needed.items().iter().filter_map(|item| Some((item.text()?, &item.location)));
        for (other, at) in names.chain(items) {
            if let Some(profiles) = absent.get(other) {
                let text = format!(
                    "`{name}` depends on `{other}`, which is only enabled by the profile `{profiles}`; add `--profile`, or \
                     `required: false` to the dependency"
                );
                self.add_diagnostic(at, &["services", name, "depends_on"], Outcome::Rejected, text);
            }
        }
    }
}

fn profile_names(profiles: &Node) -> Vec<&str> {
    match profiles.text() {
        Some(name) => vec![name],
        None => profiles.items().iter().filter_map(Node::text).collect(),
    }
}
