//! Merges two YAML trees. The later tree takes precedence.

use super::merge_tags::{MergeTag, MergeTags};
use super::rules::{MergeRule, merge_rule};
use crate::compose::tree::{Key, Location, Node, Value};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Two values whose types cannot be merged.
#[derive(Clone, Debug, PartialEq)]
pub struct MergeConflict {
    /// The location of the later value.
    pub location: Location,
    /// The field path of the conflicting values.
    pub path: Vec<String>,
    /// The error message, with a suggested fix.
    pub text: String,
}

/// Merges `overlay` into `base`, using the merge rule for this field path.
pub fn merge(
    base: Node,
    overlay: Node,
    path: &[&str],
    merge_tags: &MergeTags,
) -> Result<Node, MergeConflict> {
    if merge_tags.get(&overlay).is_some() || merge_tags.get(&base) == Some(MergeTag::Reset) {
        return Ok(overlay);
    }
    // Do not merge an object with itself, as when the same service is included twice.
    if path.len() == 2 && base == overlay {
        return Ok(base);
    }
    let rule = merge_rule(path);
    if matches!(rule, MergeRule::Replaced) {
        return Ok(overlay);
    }
    let base = rule.normalize(base);
    let overlay = rule.normalize(overlay);
    let is_other_kind = |key: &str| {
        let kinds = (base.get(key).and_then(Node::text), overlay.get(key).and_then(Node::text));
        matches!(kinds, (Some(base), Some(overlay)) if base != overlay)
    };
    if matches!(rule, MergeRule::MergeIfSameValue(key) if is_other_kind(key)) {
        return Ok(overlay);
    }
    let Node { location: at, value: base } = base;
    let Node { location: over_at, value: overlay } = overlay;
    let value = match (base, overlay) {
        (base, Value::Null) => base,
        (Value::Null, overlay) => return Ok(Node { location: over_at, value: overlay }),
        (Value::Map(base), Value::Map(overlay)) => {
            Value::Map(merge_entries(base, overlay, path, merge_tags)?)
        }
        (Value::List(mut base), Value::List(overlay)) => {
            base.extend(overlay);
            Value::List(match rule {
                MergeRule::Distinct(identity) => deduplicate(base, identity),
                _ => base,
            })
        }
        (Value::Text { .. }, overlay @ Value::Text { .. }) => {
            return Ok(Node { location: over_at, value: overlay });
        }
        (_, overlay) if matches!(rule, MergeRule::MergeMapsOrReplace) => {
            return Ok(Node { location: over_at, value: overlay });
        }
        (base, overlay) => {
            let text = format!(
                "cannot merge {} with {} in {at}; use the same form for both, or put `!override` before this one",
                kind(&overlay),
                kind(&base)
            );
            return Err(MergeConflict {
                location: over_at,
                path: path.iter().map(|key| (*key).to_owned()).collect(),
                text,
            });
        }
    };
    Ok(Node { location: at, value })
}

fn merge_entries(
    mut base: Vec<(Key, Node)>,
    overlay: Vec<(Key, Node)>,
    path: &[&str],
    merge_tags: &MergeTags,
) -> Result<Vec<(Key, Node)>, MergeConflict> {
    let indexes = base.iter().enumerate().map(|(index, (key, _))| (key.name.clone(), index));
    let indexes: BTreeMap<String, usize> = indexes.collect();
    for (key, value) in overlay {
        let Some(index) = indexes.get(&key.name) else {
            base.push((key, value));
            continue;
        };
        let existing = &mut base[*index].1;
        let at = existing.location.clone();
        let base_node = Node { location: at, value: std::mem::replace(&mut existing.value, Value::Null) };
        *existing = merge(base_node, value, &[path, &[key.name.as_str()]].concat(), merge_tags)?;
    }
    Ok(base)
}

/// Deduplicates items by identity. Later items replace earlier ones.
fn deduplicate(items: Vec<Node>, identity: fn(&Node) -> Option<String>) -> Vec<Node> {
    let mut unique = Vec::new();
    let mut indexes = BTreeMap::<String, usize>::new();
    for item in items {
        let Some(identity) = identity(&item) else {
            unique.push(item);
            continue;
        };
        match indexes.entry(identity) {
            Entry::Occupied(slot) => unique[*slot.get()] = item,
            Entry::Vacant(slot) => {
                slot.insert(unique.len());
                unique.push(item);
            }
        }
    }
    unique
}

fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Text { .. } => "a string",
        Value::List(_) => "a list",
        Value::Map(_) => "a mapping",
    }
}

#[cfg(test)]
mod tests {
    use super::super::budget::Budget;
    use super::super::{write::write, yaml};
    use super::*;

    /// Merges two services, each written in one line.
    fn merged(base: &str, over: &str) -> Result<String, MergeConflict> {
        let mut budget = Budget::default();
        let mut merge_tags = MergeTags::default();
        let [base, over] = [("a.yaml", base), ("b.yaml", over)].map(|(file, text)| {
            let text = format!("services: {{a: {{{text}}}}}");
            yaml::parse(&file.into(), &text, &mut budget, &mut merge_tags).expect("YAML").remove(0)
        });
        let mut whole = merge(base, over, &[], &merge_tags)?;
        merge_tags.remove_reset(&mut whole);
        let service = whole.get("services").and_then(|services| services.get("a")).expect("the service");
        Ok(write(service).lines().map(str::trim).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn each_key_is_merged_by_its_rule() {
        for (base, over, is) in [
            ("image: a, user: b", "image: c", "image: c user: b"),
            ("image: a", "image: ", "image: a"),
            ("security_opt: [a]", "security_opt: [b]", "security_opt: - a - b"),
            ("command: [a, b]", "command: c", "command: c"),
            (
                "healthcheck: {test: [a], retries: 1}",
                "healthcheck: {test: b}",
                "healthcheck: test: b retries: 1",
            ),
            ("environment: [A=1, B]", "environment: {A: 2, C: 3}", "environment: A: 2 B: null C: 3"),
            ("environment: {A: 1}", "environment: {A: }", "environment: A: null"),
            ("labels: {a: 1}", "labels: [a=2]", "labels: a: \"2\""),
            (
                "ports: ['80:80', '443:443/udp']",
                "ports: [{target: 80, published: 80}]",
                "ports: - target: 80 published: 80 - \"443:443/udp\"",
            ),
            (
                "ports: ['127.0.0.1:80:80']",
                "ports: ['80:80', '127.0.0.1:80:80/tcp']",
                "ports: - \"127.0.0.1:80:80/tcp\" - \"80:80\"",
            ),
            (
                "volumes: ['a:/x:ro', /y]",
                "volumes: ['b:/x', {type: tmpfs, target: /y}]",
                "volumes: - \"b:/x\" - type: tmpfs target: /y",
            ),
            ("secrets: [a, b]", "secrets: [{source: c, target: a}]", "secrets: - source: c target: a - b"),
            ("devices: ['/dev/a:/dev/x']", "devices: ['/dev/b:/dev/x:r']", "devices: - \"/dev/b:/dev/x:r\""),
            ("dns: 1.1.1.1", "dns: [8.8.8.8, 1.1.1.1]", "dns: - 1.1.1.1 - 8.8.8.8"),
            (
                "extra_hosts: {a: 1.1.1.1}",
                "extra_hosts: ['b:2.2.2.2']",
                "extra_hosts: - \"a:1.1.1.1\" - \"b:2.2.2.2\"",
            ),
            ("networks: [a]", "networks: {b: {aliases: [c]}}", "networks: a: null b: aliases: - c"),
            (
                "depends_on: [a]",
                "depends_on: {a: {condition: service_healthy}}",
                "depends_on: a: condition: service_healthy",
            ),
            ("build: .", "build: {target: a}", "build: context: . target: a"),
            ("logging: {driver: a, options: {b: 1}}", "logging: {driver: c}", "logging: driver: c"),
            ("logging: {options: {b: 1}}", "logging: {driver: c}", "logging: options: b: 1 driver: c"),
            ("ulimits: {nofile: 1}", "ulimits: {nofile: {soft: 1}}", "ulimits: nofile: soft: 1"),
            (
                "ports: ['80:80'], user: a",
                "ports: !override ['81:80'], user: !reset null",
                "ports: - \"81:80\"",
            ),
            ("x-a: 1", "x-a: [b]", "x-a: - b"),
        ] {
            let is = is.to_owned();
            assert_eq!(merged(base, over), Ok(is), "{base} + {over}");
        }
    }

    #[test]
    fn unmergeable_values_are_rejected_with_both_locations() {
        let clash = merged("deploy: {replicas: 1}", "deploy: [a]").expect_err("a clash");
        assert_eq!(clash.path, ["services", "a", "deploy"]);
        assert!(clash.text.contains("a list with a mapping in a.yaml:1"), "{}", clash.text);
    }
}
