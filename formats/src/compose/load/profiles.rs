//! Profiles: services that belong to some take part only if one of them is wanted.

use super::{Loader, take};
use crate::compose::tree::{At, Node, Value};
use crate::files::Outcome;
use std::collections::{BTreeMap, BTreeSet};

impl Loader<'_> {
    /// Removes the services that no wanted profile has, and the key `profiles` from the others.
    pub(super) fn select(&mut self, root: &mut Node, wanted: &BTreeSet<String>) {
        let services = root.get_mut("services").map(|services| &mut services.value);
        let Some(Value::Map(services)) = services else { return };
        let mut absent = BTreeMap::new();
        services.retain_mut(|(name, service)| {
            let Some(profiles) = take(service, "profiles") else { return true };
            let names: Vec<&str> = match profiles.text() {
                Some(name) => vec![name],
                None => profiles.items().iter().filter_map(Node::text).collect(),
            };
            // As in Compose, the profile with the empty name is the one that is active when no other is.
            let is_wanted = |name: &&str| wanted.contains(*name) || name.is_empty() && wanted.is_empty();
            if names.is_empty() || wanted.contains("*") || names.iter().any(is_wanted) {
                return true;
            }
            absent.insert(name.name.clone(), (name.at.clone(), names.join("`, `")));
            false
        });
        for (name, service) in services {
            self.without_absent(&name.name, service, &absent);
        }
        for (name, (at, profiles)) in absent {
            let text =
                format!("left out, because it belongs to the profile `{profiles}`; `--profile` adds it");
            self.remark(&at, &["services", &name], Outcome::Noted, text);
        }
    }

    /// Removes the dependencies that a service can do without, and refuses the others.
    fn without_absent(&mut self, name: &str, service: &mut Node, absent: &BTreeMap<String, (At, String)>) {
        let Some(needed) = service.get_mut("depends_on") else { return };
        if let Value::Map(entries) = &mut needed.value {
            entries.retain(|(key, entry)| {
                !absent.contains_key(&key.name) || entry.get("required").and_then(Node::text) != Some("false")
            });
        }
        let names = needed.entries().iter().map(|(key, _)| (key.name.as_str(), &key.at));
        let items = needed.items().iter().filter_map(|item| Some((item.text()?, &item.at)));
        for (other, at) in names.chain(items) {
            if let Some((_, profiles)) = absent.get(other) {
                let text = format!(
                    "`{name}` depends on `{other}`, which only the profile `{profiles}` has; add `--profile`, or \
                     `required: false` to the dependency"
                );
                self.remark(at, &["services", name, "depends_on"], Outcome::Refused, text);
            }
        }
    }
}
