//! Reads objects from YAML and JSON files, and remembers the line of each field.

use crate::json::Json;
use crate::object::{Object, join_path};
use rswarm_formats::compose::load::parse_yaml_with_duplicates;
use rswarm_formats::compose::tree::{self, Node};
use rswarm_formats::terminal::escape;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The memory limit for the parsed values of all files, in bytes. The parser limits each file's size and nesting.
const BYTES_MAX: usize = 128 << 20;
/// The estimated memory of a value, without its text and path.
const VALUE_BYTES: usize = 100;
const WARNINGS_MAX: usize = 100;

/// An object from a file.
#[derive(Clone, Debug, PartialEq)]
pub struct Document {
    /// The object, as written.
    pub object: Object,
    /// The file and lines that the object came from.
    pub source: Source,
}

/// The file of a document, and the lines of its fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Source {
    file: String,
    lines: Arc<BTreeMap<String, usize>>,
}

impl Source {
    /// The `file:line` of a field, or of its closest ancestor if the file omits the field.
    pub fn locate(&self, mut path: &str) -> String {
        loop {
            match self.lines.get(path) {
                Some(line) => return format!("{}:{line}", self.file),
                None if path.is_empty() => return self.file.clone(),
                None => path = &path[..path.rfind(['.', '[']).unwrap_or(0)],
            }
        }
    }
}

/// Parses manifest files, enforcing one memory limit across all of them.
#[derive(Debug, Default)]
pub struct Reader {
    used_bytes: usize,
    /// Non-fatal parse problems, each with its file and line.
    pub warnings: Vec<String>,
}

impl Reader {
    /// The objects in a file, including the items of lists.
    ///
    /// # Errors
    /// A message with the file and line, if the file is not YAML, is too large, or has something other than objects.
    pub fn read(&mut self, file: &str, bytes: &[u8]) -> Result<Vec<Document>, String> {
        let nodes = self.parse(file, bytes)?;
        let mut remaining: Vec<&Node> = nodes.iter().rev().collect();
        let mut documents = Vec::new();
        while let Some(node) = remaining.pop() {
            let is_list = node.get("kind").and_then(Node::text).is_some_and(|kind| kind.ends_with("List"));
            if let Some(tree::Value::List(items)) = node.get("items").filter(|_| is_list).map(|it| &it.value)
            {
                remaining.extend(items.iter().rev());
                continue;
            }
            let (value, source) = self.convert_document(file, node)?;
            if let Some(key) = ["apiVersion", "kind"].into_iter().find(|key| value[key].text().is_empty()) {
                let help = match () {
                    () if value["services"].is_object() => "; deploy a Compose file with `rswarm up`",
                    () if file.ends_with("Chart.yaml") => CHART_HELP,
                    () if value["resources"].is_array() => "; apply a kustomization with `-k DIR`",
                    () => "",
                };
                return Err(format!(
                    "{}: not a Kubernetes object, because it has no `{key}`{help}",
                    source.locate("")
                ));
            }
            documents.push(Document { object: Object(value), source });
        }
        Ok(documents)
    }

    /// Parses the documents of a YAML file, which need not be Kubernetes objects.
    ///
    /// # Errors
    /// A message with the file and line, if the file is not YAML or is too large.
    pub fn read_values(&mut self, file: &str, bytes: &[u8]) -> Result<Vec<(Value, Source)>, String> {
        self.parse(file, bytes)?.iter().map(|node| self.convert_document(file, node)).collect()
    }

    fn parse(&mut self, file: &str, bytes: &[u8]) -> Result<Vec<Node>, String> {
        let (mut nodes, duplicates) = parse_yaml_with_duplicates(bytes).map_err(|error| {
            let text = String::from_utf8_lossy(bytes);
            let is_chart =
                ["{{-", "{{ include", ".Values.", ".Release."].iter().any(|mark| text.contains(mark));
            escape(&format!(
                "{file}:{}: {}{}",
                error.line,
                error.text,
                if is_chart { CHART_HELP } else { "" }
            ))
        })?;
        let duplicates = duplicates.iter().take(WARNINGS_MAX.saturating_sub(self.warnings.len()));
        self.warnings.extend(
            duplicates.map(|it| escape(&format!("{file}:{}: {} (the last one applies)", it.line, it.text))),
        );
        nodes.retain(|node| node.value != tree::Value::Null);
        Ok(nodes)
    }

    fn convert_document(&mut self, file: &str, node: &Node) -> Result<(Value, Source), String> {
        let file = escape(file);
        let mut lines = BTreeMap::new();
        let value = self.convert(node, String::new(), node.location.line, &mut lines).ok_or_else(|| {
            format!(
                "{file}: the manifests need more than {} MiB of memory; apply fewer at a time",
                BYTES_MAX >> 20
            )
        })?;
        Ok((value, Source { file, lines: Arc::new(lines) }))
    }

    fn convert(
        &mut self,
        node: &Node,
        path: String,
        line: usize,
        lines: &mut BTreeMap<String, usize>,
    ) -> Option<Value> {
        self.used_bytes += VALUE_BYTES + path.len() + node.text().map_or(0, str::len);
        let value = match &node.value {
            _ if self.used_bytes > BYTES_MAX => return None,
            tree::Value::Null => Value::Null,
            tree::Value::Text { text, quoted: true } => text.as_str().into(),
            tree::Value::Text { text, quoted: false } => plain_scalar(text),
            tree::Value::List(items) => {
                let convert = |(index, item): (usize, &Node)| {
                    self.convert(item, format!("{path}[{index}]"), item.location.line, lines)
                };
                Value::Array(items.iter().enumerate().map(convert).collect::<Option<_>>()?)
            }
            tree::Value::Map(entries) => {
                let convert = |(key, value): &(tree::Key, Node)| {
                    Some((
                        key.name.clone(),
                        self.convert(value, join_path(&path, &key.name), key.location.line, lines)?,
                    ))
                };
                Value::Object(entries.iter().map(convert).collect::<Option<_>>()?)
            }
        };
        lines.insert(path, line);
        Some(value)
    }
}

const CHART_HELP: &str =
    "; render a Helm chart first: `helm template NAME CHART | rswarm apply -f - --stack NAME`";

/// Interprets an unquoted scalar by the rules of YAML 1.1, as kubectl does.
fn plain_scalar(text: &str) -> Value {
    match text {
        "true" | "True" | "TRUE" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => return true.into(),
        "false" | "False" | "FALSE" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => return false.into(),
        _ => {}
    }
    let radix = [("0x", 16), ("0o", 8), ("0", 8), ("", 10)].into_iter().find_map(|(prefix, radix)| {
        let digits =
            text.strip_prefix(prefix).filter(|it| prefix.is_empty() || !it.starts_with(['-', '+']))?;
        i64::from_str_radix(digits, radix).ok()
    });
    let float = || text.parse().ok().and_then(serde_json::Number::from_f64).map(Value::Number);
    radix.map(Value::from).or_else(float).unwrap_or_else(|| text.into())
}

/// Parses and prepares the objects in `yaml`. Objects without a namespace get `default`.
#[cfg(test)]
pub(crate) fn objects(yaml: &str) -> Vec<Object> {
    let (objects, diagnostics) = prepare_all(yaml);
    assert!(!diagnostics.has_errors(), "{diagnostics}");
    objects
}

#[cfg(test)]
pub(crate) fn prepare_all(yaml: &str) -> (Vec<Object>, crate::diagnostic::Diagnostics) {
    let mut diagnostics = crate::diagnostic::Diagnostics::default();
    let documents = Reader::default().read("test.yaml", yaml.as_bytes()).unwrap();
    let objects = documents.into_iter().map(|Document { mut object, .. }| {
        if object.namespace().is_empty() {
            crate::json::object_mut(&mut object.0, "metadata")["namespace"] = "default".into();
        }
        crate::prepare(&mut object, None, crate::FieldValidation::Strict, &mut diagnostics);
        object
    });
    (objects.collect(), diagnostics)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn lists_are_flattened_and_fields_know_their_lines() {
        let text = "---\n---\nkind: List\nitems:\n- apiVersion: v1\n  kind: Pod\n  spec:\n    containers:\n    - name: a\n      name: b\n";
        let mut reader = Reader::default();
        let documents = reader.read("pod.yaml", text.as_bytes()).unwrap();
        let [Document { object, source }] = &documents[..] else { panic!("{documents:?}") };
        assert_eq!(object.0["spec"]["containers"], json!([{"name": "b"}]));
        assert_eq!(source.locate("spec.containers[0].image"), "pod.yaml:9");
        assert!(reader.warnings[0].starts_with("pod.yaml:10: duplicate key `name`"));
    }

    #[test]
    fn unquoted_scalars_have_the_types_that_kubectl_gives_them() {
        let values =
            Reader::default().read_values("a", b"[0644, 420, '80', 0, -1, 0.5, yes, 0-5, nan, 1.2.3, 64Mi]");
        assert_eq!(
            values.unwrap()[0].0,
            json!([420, 420, "80", 0, -1, 0.5, true, "0-5", "nan", "1.2.3", "64Mi"])
        );
    }

    #[test]
    fn other_files_get_an_error_with_the_fix() {
        let wide = format!("? {}\n: [{}]", "k".repeat(1 << 20), "1,".repeat(1_000));
        for (text, expected) in [
            ("kind: Pod\nmetadata:\n  name: {{ .Values.name }}\n", "helm template"),
            ("services: {web: {image: nginx}}", "rswarm up"),
            (&"#".repeat(40 << 20), "the maximum is 4 MiB"),
            (&wide, "MiB of memory"),
        ] {
            let error = Reader::default().read("a.yaml", text.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
