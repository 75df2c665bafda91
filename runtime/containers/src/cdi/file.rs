//! Container Device Interface (CDI) spec files. Each defines a device kind, its devices, and the container edits
//! needed to use them, both shared and per device.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};
use rswarm_formats::compose::{load::parse_yaml, tree};
use serde::Deserialize;
use serde_json::Value;

use crate::executor::Hook;

/// A CDI file. Its version is not checked: an unknown field is rejected only when a requested device needs it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CdiFile {
    pub kind: String,
    /// The edits for all devices of the file.
    #[serde(default, rename = "containerEdits")]
    pub edits: ContainerEdits,
    #[serde(default)]
    pub devices: Vec<Device>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Json,
    Yaml,
}

impl CdiFile {
    /// Parses a CDI spec file.
    ///
    /// # Errors
    /// If the text cannot be parsed in this format, or is not a valid CDI file.
    pub fn read(text: &[u8], format: Format) -> Result<Self> {
        match format {
            Format::Json => Ok(serde_json::from_slice(text)?),
            Format::Yaml => {
                let documents =
                    parse_yaml(text).map_err(|error| anyhow!("line {}: {}", error.line, error.text))?;
                let [document @ tree::Node { value: tree::Value::Map(_), .. }] = &documents[..] else {
                    bail!("expected a single YAML mapping")
                };
                Ok(serde_json::from_value(yaml_to_json(document, ""))?)
            }
        }
    }
}

/// Converts the YAML value of `key` to JSON. Only `additionalGids` and `timeout` become numbers, so that `name: 0`
/// stays a string.
fn yaml_to_json(node: &tree::Node, key: &str) -> Value {
    match &node.value {
        tree::Value::Null => Value::Null,
        tree::Value::Text { text, .. } => match (key, text.parse::<u32>()) {
            ("additionalGids" | "timeout", Ok(number)) => number.into(),
            _ => text.as_str().into(),
        },
        tree::Value::List(items) => items.iter().map(|item| yaml_to_json(item, key)).collect(),
        tree::Value::Map(entries) => entries
            .iter()
            .filter(|(_, node)| node.value != tree::Value::Null)
            .map(|(key, node)| (key.name.as_str(), yaml_to_json(node, &key.name)))
            .collect(),
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Device {
    pub name: String,
    #[serde(default, rename = "containerEdits")]
    pub edits: ContainerEdits,
}

/// The changes to a container's specification.
#[derive(Clone, Default, Deserialize)]
#[serde(from = "RawEdits")]
pub struct ContainerEdits {
    pub env: Vec<String>,
    pub device_nodes: Vec<DeviceNode>,
    pub mounts: Vec<Mount>,
    pub hooks: Vec<Hook>,
    pub groups: Vec<u32>,
    /// The names of fields that are not supported.
    pub unknown: Vec<String>,
    /// The device nodes specific to this device, excluding nodes shared by all devices in the file.
    pub own_nodes: Vec<PathBuf>,
}

impl ContainerEdits {
    /// Merges the file's shared edits with the edits of a single device.
    pub fn merged_with(mut self, device_edits: Self) -> Self {
        self.own_nodes = device_edits.device_nodes.iter().map(|node| (&node.path).into()).collect();
        self.env.extend(device_edits.env);
        self.device_nodes.extend(device_edits.device_nodes);
        self.mounts.extend(device_edits.mounts);
        self.hooks.extend(device_edits.hooks);
        self.groups.extend(device_edits.groups);
        self.unknown.extend(device_edits.unknown);
        self
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawEdits {
    #[serde(default)]
    env: Vec<String>,
    #[serde(default)]
    device_nodes: Vec<DeviceNode>,
    #[serde(default)]
    mounts: Vec<Mount>,
    #[serde(default)]
    hooks: Vec<Hook>,
    #[serde(default)]
    additional_gids: Vec<u32>,
    #[serde(flatten)]
    rest: BTreeMap<String, Value>,
}

impl From<RawEdits> for ContainerEdits {
    fn from(written: RawEdits) -> Self {
        let RawEdits { env, device_nodes, mounts, hooks, additional_gids, rest } = written;
        let unknown = rest.into_iter().filter(|(_, value)| !value.is_null()).map(|(name, _)| name).collect();
        Self {
            env,
            device_nodes,
            mounts,
            hooks,
            // Drop GID 0, so that a device cannot add the container to the root group.
            groups: additional_gids.into_iter().filter(|gid| *gid != 0).collect(),
            unknown,
            own_nodes: Vec::new(),
        }
    }
}

/// A device node. Its numbers, mode and owner come from the machine; those in the file are ignored.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeviceNode {
    pub path: String,
    pub host_path: Option<PathBuf>,
    pub permissions: Option<String>,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mount {
    pub host_path: PathBuf,
    pub container_path: String,
    #[serde(default)]
    pub options: Vec<String>,
    #[serde(rename = "type")]
    pub kind: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn yaml(text: &str) -> Result<CdiFile, String> {
        CdiFile::read(text.as_bytes(), Format::Yaml).map_err(|error| error.to_string())
    }

    /// A file as vendors' tools write it, including empty fields.
    const GPU: &str = "
cdiVersion: 0.5.0
kind: example.com/gpu
containerEdits:
  env:
  - DRIVER=5
  deviceNodes:
  - path: /dev/ctl
  hooks:
  - hookName: createContainer
    path: /usr/bin/hook
    timeout: 5
    env:
    args: [hook, 'create-symlinks', --link, \"a::b\"]
  mounts:
  - hostPath: /usr/lib/x
    containerPath: /usr/lib/x
    options: [ro, nosuid, nodev, bind]
devices:
- name: 0
  containerEdits:
    deviceNodes:
    - {path: /dev/gpu0, hostPath: /dev/null, permissions: rw, major: 195, fileMode: 438}
    additionalGids: [44, 0]
- name: all   # both
  containerEdits:
    intelRdt: null
    netDevices:
    - hostInterfaceName: a
";

    #[test]
    fn yaml_and_json_files_are_equivalent() {
        let file = yaml(GPU).unwrap();
        assert_eq!(
            (file.kind.as_str(), &file.edits.env[..]),
            ("example.com/gpu", &["DRIVER=5".to_owned()][..])
        );
        assert_eq!(file.edits.hooks[0].timeout, Some(5));
        assert_eq!(file.edits.mounts[0].options, ["ro", "nosuid", "nodev", "bind"]);
        let [zero, all] = &file.devices[..] else { panic!("there are two") };
        assert_eq!((zero.name.as_str(), all.name.as_str()), ("0", "all"));
        let node = &zero.edits.device_nodes[0];
        assert_eq!(
            (node.path.as_str(), node.host_path.as_deref()),
            ("/dev/gpu0", Some("/dev/null".as_ref()))
        );
        assert_eq!(
            (&zero.edits.groups[..], &all.edits.unknown[..]),
            (&[44][..], &["netDevices".to_owned()][..])
        );
    }

    #[test]
    fn an_invalid_file_gives_an_error_of_one_line() {
        for text in ["kind: [", "kind: {}", "devices: []", "- 1", "\u{0}", "kind: a.b/c\ndevices: 5"] {
            let error = yaml(text).err().unwrap_or_else(|| panic!("{text:?} makes sense"));
            assert_eq!(error.lines().count(), 1, "{error}");
        }
    }

    #[test]
    fn exponential_aliases_and_deep_nesting_are_rejected() {
        let mut text = "a0: &a0 [x, x, x, x, x, x, x, x, x]\n".to_owned();
        for level in 1..9 {
            let again = vec![format!("*a{}", level - 1); 9].join(", ");
            text += &format!("a{level}: &a{level} [{again}]\n");
        }
        text += "kind: a.b/c\ncontainerEdits: {x: *a8}\n";
        assert!(yaml(&text).is_err());
        let deep =
            format!("kind: a.b/c\ncontainerEdits: {{x: {}{}}}\n", "[".repeat(100_000), "]".repeat(100_000));
        assert!(yaml(&deep).is_err());
    }
}
