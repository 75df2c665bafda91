//! The merge rules of the Compose specification.

use crate::compose::tree::{Key, Node, Value};

/// How the values of a key are merged.
pub enum Rule {
    /// Mappings are merged by key, lists are concatenated, and the later scalar wins.
    Plain,
    /// The later value replaces the earlier one.
    Replaced,
    /// The later value replaces the earlier one unless both are mappings.
    Either,
    /// Lists in which later items replace earlier ones with the same identity. A scalar is a list of one.
    Distinct(fn(&Node) -> Option<String>),
    /// Mappings, or lists of `KEY=VALUE`.
    Pairs,
    /// Mappings, or lists of keys, each of which gets these default values.
    Names(&'static [(&'static str, &'static str)]),
    /// Mappings, or a scalar that is shorthand for this key.
    Long(&'static str),
    /// Mappings that are merged only if this key has the same value.
    SameKind(&'static str),
}

/// The rule for the value at a path.
pub fn rule(path: &[&str]) -> Rule {
    match path.split_last() {
        // `A:` in `environment` refers to a shell variable, so it is not an absent value.
        Some((_, parent)) if matches!(of(parent), Rule::Pairs) => Rule::Replaced,
        _ => of(path),
    }
}

fn of(path: &[&str]) -> Rule {
    match path {
        ["services", _, rest @ ..] => of_service(rest),
        ["networks" | "volumes" | "secrets" | "configs", _, "labels"] => Rule::Pairs,
        ["networks", _, "ipam", "config"] => Rule::Distinct(subnet),
        [extension, ..] if extension.starts_with("x-") => Rule::Either,
        _ => Rule::Plain,
    }
}

fn of_service(path: &[&str]) -> Rule {
    match path {
        ["command" | "entrypoint"] | ["healthcheck", "test"] => Rule::Replaced,
        ["environment" | "labels" | "annotations" | "sysctls"]
        | ["deploy", "labels"]
        | ["build", "args" | "labels" | "additional_contexts"] => Rule::Pairs,
        ["ports"] => Rule::Distinct(port),
        ["volumes" | "devices"] => Rule::Distinct(mount),
        ["secrets"] => Rule::Distinct(|item| file(item, "/run/secrets/")),
        ["configs"] => Rule::Distinct(|item| file(item, "/")),
        ["env_file" | "label_file"] => Rule::Distinct(|item| text(item.get("path").unwrap_or(item))),
        ["tmpfs"] => Rule::Distinct(|item| Some(item.text()?.split(':').next()?.to_owned())),
        [
            "cap_add" | "cap_drop" | "dns" | "dns_opt" | "dns_search" | "expose" | "extra_hosts"
            | "group_add" | "links" | "profiles",
        ]
        | ["networks", _, "aliases" | "link_local_ips"]
        | ["build", "tags" | "platforms"] => Rule::Distinct(text),
        ["depends_on"] => Rule::Names(&[("condition", "service_started")]),
        ["networks" | "models"] => Rule::Names(&[]),
        ["build"] => Rule::Long("context"),
        ["logging"] => Rule::SameKind("driver"),
        ["ulimits", _] | ["gpus" | "credential_spec" | "provider"] => Rule::Either,
        [.., extension] if extension.starts_with("x-") => Rule::Either,
        _ => Rule::Plain,
    }
}

impl Rule {
    /// Normalizes a value so that it can be merged.
    pub fn form(&self, node: Node) -> Node {
        let Node { at, value } = node;
        let value = match (self, value) {
            (Self::Distinct(_), text @ Value::Text { .. }) => {
                Value::List(vec![Node { at: at.clone(), value: text }])
            }
            // `extra_hosts` and others take `NAME:VALUE`, too.
            (Self::Distinct(_), Value::Map(entries)) => {
                Value::List(entries.into_iter().flat_map(lines).collect())
            }
            (Self::Pairs, Value::List(items)) => Value::Map(items.into_iter().filter_map(pair).collect()),
            (Self::Names(values), Value::List(items)) => {
                Value::Map(items.into_iter().filter_map(|item| named(item, values)).collect())
            }
            (Self::Long(name), text @ Value::Text { .. }) => {
                let key = Key { name: (*name).to_owned(), at: at.clone() };
                Value::Map(vec![(key, Node { at: at.clone(), value: text })])
            }
            (_, value) => value,
        };
        Node { at, value }
    }
}

fn pair(item: Node) -> Option<(Key, Node)> {
    let text = item.text()?;
    let (name, value) = match text.split_once('=') {
        Some((name, value)) => (name, Value::Text { text: value.to_owned(), quoted: true }),
        None => (text, Value::Null),
    };
    Some((Key { name: name.to_owned(), at: item.at.clone() }, Node { at: item.at.clone(), value }))
}

fn named(item: Node, values: &[(&str, &str)]) -> Option<(Key, Node)> {
    let key = |name: &str| Key { name: name.to_owned(), at: item.at.clone() };
    let node = |value| Node { at: item.at.clone(), value };
    let value = |text: &str| node(Value::Text { text: text.to_owned(), quoted: false });
    let entries: Vec<_> = values.iter().map(|&(name, text)| (key(name), value(text))).collect();
    let entries = if entries.is_empty() { Value::Null } else { Value::Map(entries) };
    Some((key(item.text()?), node(entries)))
}

/// Converts a mapping entry to the equivalent `NAME:VALUE` items.
fn lines((key, value): (Key, Node)) -> Vec<Node> {
    let values = if value.items().is_empty() { std::slice::from_ref(&value) } else { value.items() };
    let lines = values.iter().filter_map(Node::text).map(|text| format!("{}:{text}", key.name));
    let node = |text| Node { at: value.at.clone(), value: Value::Text { text, quoted: true } };
    lines.map(node).collect()
}

fn text(item: &Node) -> Option<String> {
    item.text().map(str::to_owned)
}

fn subnet(item: &Node) -> Option<String> {
    item.get("subnet").and_then(text)
}

/// The published port with its address and protocol, and the port of the container.
fn port(item: &Node) -> Option<String> {
    let Some(short) = item.text() else {
        let part =
            |key, otherwise: &str| item.get(key).and_then(text).unwrap_or_else(|| otherwise.to_owned());
        let (address, published) = (part("host_ip", ""), part("published", ""));
        return Some(format!("{address}:{published}:{}/{}", part("target", ""), part("protocol", "tcp")));
    };
    let (ports, protocol) = short.split_once('/').unwrap_or((short, "tcp"));
    let mut parts = ports.rsplitn(3, ':');
    let (target, published) = (parts.next()?, parts.next().unwrap_or_default());
    let address = parts.next().unwrap_or_default().trim_matches(['[', ']']);
    Some(format!("{address}:{published}:{target}/{protocol}"))
}

/// The path of a mount or a device in the container.
fn mount(item: &Node) -> Option<String> {
    let Some(short) = item.text() else {
        return item.get("target").and_then(text);
    };
    // The colon in a path such as `C:\data` is not a separator.
    let drive = if short.get(1..3) == Some(":\\") { 2 } else { 0 };
    let mut parts = short[drive..].split(':');
    let first = parts.next()?;
    Some(parts.next().unwrap_or(first).to_owned())
}

/// The path of a secret or a config in the container.
fn file(item: &Node, folder: &str) -> Option<String> {
    let name = item.text().or_else(|| item.get("target")?.text()).or_else(|| item.get("source")?.text())?;
    Some(if name.starts_with('/') { name.to_owned() } else { format!("{folder}{name}") })
}
