//! The merge rules of the Compose specification.

use crate::compose::tree::{Key, Node, Value};

/// How the values of a key are merged.
pub enum MergeRule {
    /// Mappings are merged by key, lists are concatenated, and the later scalar wins.
    Plain,
    /// The later value replaces the earlier one.
    Replaced,
    /// The later value replaces the earlier value, unless both are mappings.
    MergeMapsOrReplace,
    /// A list in which a later item replaces an earlier item with the same identity. A scalar counts as one item.
    Distinct(fn(&Node) -> Option<String>),
    /// Mappings, or lists of `KEY=VALUE`.
    Pairs,
    /// A mapping, or a list of names in which each name gets these default values.
    Names(&'static [(&'static str, &'static str)]),
    /// A mapping, or a scalar that is shorthand for a mapping with only this key.
    Shorthand(&'static str),
    /// Like `Shorthand`, for a key that also takes a list.
    ListShorthand(&'static str),
    /// Mappings that are merged only if this key has the same value.
    MergeIfSameValue(&'static str),
}

/// The rule for the value at a path.
pub fn merge_rule(path: &[&str]) -> MergeRule {
    match path.split_last() {
        // Entries of `environment` and similar keys are replaced even by null, because `A:` means "take `A` from the
        // shell", not "no value".
        Some((_, parent)) if matches!(rule_for_path(parent), MergeRule::Pairs) => MergeRule::Replaced,
        _ => rule_for_path(path),
    }
}

fn rule_for_path(path: &[&str]) -> MergeRule {
    match path {
        ["services", _, rest @ ..] => rule_for_service_key(rest),
        ["networks" | "volumes" | "secrets" | "configs", _, "labels"] => MergeRule::Pairs,
        ["networks", _, "ipam", "config"] => MergeRule::Distinct(subnet_identity),
        ["volumes", _, "x-backup", "schedule" | "to" | "before" | "after"] => MergeRule::Replaced,
        [extension, ..] if extension.starts_with("x-") => MergeRule::MergeMapsOrReplace,
        _ => MergeRule::Plain,
    }
}

fn rule_for_service_key(path: &[&str]) -> MergeRule {
    match path {
        ["command" | "entrypoint"] | ["healthcheck", "test"] | ["x-cron", "schedule"] => MergeRule::Replaced,
        ["environment" | "labels" | "annotations" | "sysctls"]
        | ["deploy", "labels"]
        | ["build", "args" | "labels" | "additional_contexts" | "ssh"] => MergeRule::Pairs,
        ["ports"] => MergeRule::Distinct(port_identity),
        ["volumes" | "devices"] => MergeRule::Distinct(mount_identity),
        ["secrets"] => MergeRule::Distinct(|item| file_identity(item, "/run/secrets/")),
        ["configs"] => MergeRule::Distinct(|item| file_identity(item, "/")),
        ["env_file" | "label_file"] => {
            MergeRule::Distinct(|item| text_identity(item.get("path").unwrap_or(item)))
        }
        ["tmpfs"] => MergeRule::Distinct(|item| Some(item.text()?.split(':').next()?.to_owned())),
        [
            "cap_add" | "cap_drop" | "dns" | "dns_opt" | "dns_search" | "expose" | "extra_hosts"
            | "group_add" | "links" | "profiles",
        ]
        | ["networks", _, "aliases" | "link_local_ips"]
        | ["build", "tags" | "platforms" | "extra_hosts"] => MergeRule::Distinct(text_identity),
        ["depends_on"] => MergeRule::Names(&[("condition", "service_started")]),
        ["networks" | "models"] => MergeRule::Names(&[]),
        ["build"] => MergeRule::Shorthand("context"),
        ["x-cron"] => MergeRule::ListShorthand("schedule"),
        ["logging"] => MergeRule::MergeIfSameValue("driver"),
        ["ulimits", _] | ["build", "ulimits", _] | ["gpus" | "credential_spec" | "provider"] => {
            MergeRule::MergeMapsOrReplace
        }
        [.., extension] if extension.starts_with("x-") => MergeRule::MergeMapsOrReplace,
        _ => MergeRule::Plain,
    }
}

impl MergeRule {
    /// Normalizes a value so that it can be merged.
    pub fn normalize(&self, node: Node) -> Node {
        let Node { location: at, value } = node;
        let value = match (self, value) {
            (Self::Distinct(_), text @ Value::Text { .. }) => {
                Value::List(vec![Node { location: at.clone(), value: text }])
            }
            // Convert the mapping form of keys such as `extra_hosts` to a list of `NAME:VALUE`.
            (Self::Distinct(_), Value::Map(entries)) => {
                Value::List(entries.into_iter().flat_map(entry_to_items).collect())
            }
            (Self::Pairs, Value::List(items)) => {
                Value::Map(items.into_iter().filter_map(item_to_pair).collect())
            }
            (Self::Names(values), Value::List(items)) => {
                Value::Map(items.into_iter().filter_map(|item| item_to_named_entry(item, values)).collect())
            }
            (Self::Shorthand(name), short @ Value::Text { .. })
            | (Self::ListShorthand(name), short @ (Value::Text { .. } | Value::List(_))) => {
                let key = Key { name: (*name).to_owned(), location: at.clone() };
                Value::Map(vec![(key, Node { location: at.clone(), value: short })])
            }
            (_, value) => value,
        };
        Node { location: at, value }
    }
}

fn item_to_pair(item: Node) -> Option<(Key, Node)> {
    let text = item.text()?;
    let (name, value) = match text.split_once('=') {
        Some((name, value)) => (name, Value::Text { text: value.to_owned(), quoted: true }),
        None => (text, Value::Null),
    };
    Some((
        Key { name: name.to_owned(), location: item.location.clone() },
        Node { location: item.location.clone(), value },
    ))
}

fn item_to_named_entry(item: Node, values: &[(&str, &str)]) -> Option<(Key, Node)> {
    let key = |name: &str| Key { name: name.to_owned(), location: item.location.clone() };
    let node = |value| Node { location: item.location.clone(), value };
    let value = |text: &str| node(Value::Text { text: text.to_owned(), quoted: false });
    let entries: Vec<_> = values.iter().map(|&(name, text)| (key(name), value(text))).collect();
    let entries = if entries.is_empty() { Value::Null } else { Value::Map(entries) };
    Some((key(item.text()?), node(entries)))
}

/// Converts a mapping entry to the equivalent `NAME:VALUE` items.
fn entry_to_items((key, value): (Key, Node)) -> Vec<Node> {
    let values = if value.items().is_empty() { std::slice::from_ref(&value) } else { value.items() };
    let lines = values.iter().filter_map(Node::text).map(|text| format!("{}:{text}", key.name));
    let node = |text| Node { location: value.location.clone(), value: Value::Text { text, quoted: true } };
    lines.map(node).collect()
}

fn text_identity(item: &Node) -> Option<String> {
    item.text().map(str::to_owned)
}

fn subnet_identity(item: &Node) -> Option<String> {
    item.get("subnet").and_then(text_identity)
}

/// A port's merge identity: its address, published port, protocol and container port.
fn port_identity(item: &Node) -> Option<String> {
    let Some(short) = item.text() else {
        let part =
            |key, default: &str| item.get(key).and_then(text_identity).unwrap_or_else(|| default.to_owned());
        let address = part("host_ip", "");
        let published = part("published", "");
        return Some(format!("{address}:{published}:{}/{}", part("target", ""), part("protocol", "tcp")));
    };
    let (ports, protocol) = short.split_once('/').unwrap_or((short, "tcp"));
    let mut parts = ports.rsplitn(3, ':');
    let target = parts.next()?;
    let published = parts.next().unwrap_or_default();
    let address = parts.next().unwrap_or_default().trim_matches(['[', ']']);
    Some(format!("{address}:{published}:{target}/{protocol}"))
}

/// The merge identity of a mount or device: its path in the container.
fn mount_identity(item: &Node) -> Option<String> {
    let Some(short) = item.text() else {
        return item.get("target").and_then(text_identity);
    };
    // The colon in a path such as `C:\data` is not a separator.
    let drive = if short.get(1..3) == Some(":\\") { 2 } else { 0 };
    let mut parts = short[drive..].split(':');
    let first = parts.next()?;
    Some(parts.next().unwrap_or(first).to_owned())
}

/// The merge identity of a secret or config: its path in the container.
fn file_identity(item: &Node, folder: &str) -> Option<String> {
    let name = item.text().or_else(|| item.get("target")?.text()).or_else(|| item.get("source")?.text())?;
    Some(if name.starts_with('/') { name.to_owned() } else { format!("{folder}{name}") })
}
