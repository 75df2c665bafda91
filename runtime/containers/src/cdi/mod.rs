//! Container Device Interface (CDI) support. Vendors provide spec files that describe how to give a container access to
//! a device. This module finds those files, and applies a device's edits to a container request.

mod file;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, bail, ensure};
use rswarm_control::dispatch::assignment::AssignedTask;
use rswarm_control::model::{ContainerSpec, Device, GenericResource, GenericResources, parse_cdi_name};

use crate::executor::{ContainerRequest, Mount};
use crate::host_path;
use file::{CdiFile, ContainerEdits, Format};

/// The default directories of CDI files. A device in a later directory overrides one of the same name in an
/// earlier one.
pub const DEFAULT_SPEC_DIRS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// The maximum number of files in a directory, size of a file in bytes, and total number of devices.
const FILES_MAX: usize = 1_000;
const BYTES_MAX: u64 = 4 << 20;
const DEVICES_MAX: usize = 1_000;

/// The devices in this machine's CDI files, by `KIND=NAME`, and errors in those files.
#[derive(Clone, Default)]
pub struct DeviceRegistry {
    definitions: BTreeMap<String, DeviceDefinition>,
    /// Messages about unusable files, each with the file's path.
    pub warnings: Vec<String>,
}

#[derive(Clone)]
struct DeviceDefinition {
    path: PathBuf,
    /// The position of the file's directory in the search path. Later directories take precedence.
    directory_index: usize,
    /// The path of a conflicting file, if another file in the same directory defines this device.
    duplicate_file: Option<PathBuf>,
    edits: ContainerEdits,
}

impl DeviceRegistry {
    /// Reads all CDI files, without a timeout.
    pub async fn load(directories: &[PathBuf]) -> std::io::Result<Self> {
        let directories = directories.to_vec();
        host_path::run("CDI", move || Self::read(&directories)).await
    }

    /// Reads all CDI files. If that times out, returns the previous result with a warning.
    pub async fn load_or_cached(directories: &[PathBuf]) -> Self {
        static PREVIOUS: Mutex<Option<DeviceRegistry>> = Mutex::new(None);
        let previous = || PREVIOUS.lock().unwrap_or_else(PoisonError::into_inner);
        // Time out sooner if there is a cached result, so as not to delay the node's session with a new leader.
        let timeout = host_path::STALL_TIMEOUT / if previous().is_some() { 4 } else { 1 };
        if let Ok(Ok(devices)) = tokio::time::timeout(timeout, Self::load(directories)).await {
            return previous().insert(devices).clone();
        }
        let mut devices = previous().get_or_insert_default().clone();
        devices.warnings.push(format!("timed out reading the CDI files in {directories:?}"));
        devices
    }

    /// Reads all CDI files. A file that cannot be used is skipped with a warning.
    pub fn read(directories: &[PathBuf]) -> Self {
        let mut devices = Self::default();
        for (directory_index, directory) in directories.iter().enumerate() {
            let entry_paths =
                fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
            let mut paths: Vec<PathBuf> = entry_paths.take(FILES_MAX).collect();
            paths.sort();
            for path in paths {
                if let Err(error) = devices.add(&path, directory_index) {
                    devices.warnings.push(format!("{}: {error:#}", path.display()));
                }
            }
        }
        devices
    }

    fn add(&mut self, path: &Path, directory_index: usize) -> Result<()> {
        let file_format = match path.extension().and_then(|extension| extension.to_str()) {
            Some("json") => Format::Json,
            Some("yaml") => Format::Yaml,
            _ => return Ok(()),
        };
        let mut text = Vec::new();
        fs::File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut text)?;
        ensure!(text.len() as u64 <= BYTES_MAX, "the file is larger than {BYTES_MAX} bytes");
        let CdiFile { kind, edits, devices } = CdiFile::read(&text, file_format)?;
        for device in devices {
            let name = format!("{kind}={}", device.name);
            ensure!(parse_cdi_name(&name).is_some(), "invalid device name `{}`", name.escape_debug());
            ensure!(self.definitions.len() < DEVICES_MAX, "too many devices (maximum {DEVICES_MAX})");
            let definition = DeviceDefinition {
                path: path.into(),
                directory_index,
                duplicate_file: None,
                edits: edits.clone().merged_with(device.edits),
            };
            match self.definitions.entry(name) {
                Entry::Vacant(free) => drop(free.insert(definition)),
                Entry::Occupied(mut taken) if taken.get().directory_index == directory_index => {
                    taken.get_mut().duplicate_file = Some(path.into());
                }
                Entry::Occupied(mut taken) => drop(taken.insert(definition)),
            }
        }
        Ok(())
    }

    /// The names of all devices, as `KIND=NAME`.
    pub fn names(&self) -> BTreeSet<String> {
        self.definitions.keys().cloned().collect()
    }

    /// The devices that can be allocated exclusively to a task, by kind. CDI names can overlap: one name can cover
    /// several devices, and one device can have several names. A name is skipped if it shares a device node with a name
    /// that is already included.
    pub fn allocatable_resources(&self) -> GenericResources {
        let mut inventory: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        let mut claimed_nodes: BTreeSet<(&str, &Path)> = BTreeSet::new();
        // Consider the names with the fewest device nodes first, so that a single device such as `gpu=0` wins over
        // `gpu=all`.
        let own_nodes = |definition: &DeviceDefinition| definition.edits.own_nodes.len();
        let mut names: Vec<(&String, &DeviceDefinition)> = self.definitions.iter().collect();
        names.sort_by_key(|(name, definition)| (own_nodes(definition), name.len(), name.as_str()));
        for (full, definition) in names {
            let Some((kind, name)) = parse_cdi_name(full) else { continue };
            let nodes: Vec<(&str, &Path)> =
                definition.edits.own_nodes.iter().map(|node| (kind, node.as_path())).collect();
            if nodes.iter().any(|node| claimed_nodes.contains(node)) {
                continue;
            }
            claimed_nodes.extend(nodes);
            inventory.entry(kind.to_owned()).or_default().insert(name.to_owned());
        }
        inventory.into_iter().map(|(kind, names)| (kind, GenericResource::Named(names))).collect()
    }

    /// Adds the devices to a container request: those that the spec names, and those that the scheduler has
    /// assigned to the task.
    ///
    /// # Errors
    /// If a device is missing, or needs an edit that is not supported.
    pub fn inject_devices(
        &self,
        task: &AssignedTask,
        spec: &ContainerSpec,
        supports_hooks: bool,
        request: &mut ContainerRequest,
    ) -> Result<()> {
        let requested = spec.options.devices.iter().filter(|device| device.is_cdi());
        let requested = requested.map(|device| device.source.clone());
        let claimed = task
            .resource_claims
            .iter()
            .flat_map(|(kind, names)| names.iter().map(move |name| format!("{kind}={name}")));
        // Skip claims that name no CDI device: they are generic resources from the node's configuration.
        let claimed = claimed.filter(|name| self.definitions.contains_key(name));
        let device_names: BTreeSet<String> = requested.chain(claimed).collect();
        for name in device_names {
            self.add_device(&name, supports_hooks, request)
                .with_context(|| format!("cannot add device {name}"))?;
        }
        Ok(())
    }

    fn add_device(&self, name: &str, supports_hooks: bool, request: &mut ContainerRequest) -> Result<()> {
        let Some(definition) = self.definitions.get(name) else {
            let kind = parse_cdi_name(name).map_or(name, |(kind, _)| kind);
            let alternatives: Vec<&str> = self
                .definitions
                .keys()
                .filter_map(|other| other.strip_prefix(kind)?.strip_prefix('='))
                .collect();
            if alternatives.is_empty() {
                bail!("no CDI file on this node defines {kind}")
            } else {
                bail!("this node has no such device; available {kind} devices: {}", alternatives.join(", "))
            }
        };
        if let Some(duplicate) = &definition.duplicate_file {
            bail!(
                "the device is defined in both {} and {}: remove one",
                definition.path.display(),
                duplicate.display()
            );
        }
        apply_edits(&definition.edits, supports_hooks, request)
            .with_context(|| definition.path.display().to_string())
    }
}

fn apply_edits(edits: &ContainerEdits, supports_hooks: bool, request: &mut ContainerRequest) -> Result<()> {
    if let Some(edit_name) = edits.unknown.first() {
        bail!("the container edit `{edit_name}` is not supported");
    }
    if !edits.hooks.is_empty() {
        ensure!(
            supports_hooks,
            "hooks require an external runtime: start this node's daemon with `--runtime` and the path \
            of runc, or generate the file without hooks"
        );
        // Skip hooks that are already present, because all devices of a CDI file repeat its shared edits.
        let new = edits.hooks.iter().filter(|hook| !request.hooks.contains(hook)).cloned();
        let new: Vec<_> = new.collect();
        request.hooks.extend(new);
    }
    for entry in &edits.env {
        let name = entry.split('=').next().unwrap_or_default();
        request.env.retain(|existing| existing.split('=').next() != Some(name));
        request.env.push(entry.clone());
    }
    for node in &edits.device_nodes {
        let device = Device {
            source: node.host_path.as_ref().map_or(node.path.clone(), |path| path.display().to_string()),
            target: node.path.clone(),
            access: node.permissions.clone().filter(|text| !text.is_empty()).unwrap_or_else(|| "rwm".into()),
        };
        request.options.devices.retain(|existing| existing.target != device.target);
        request.options.devices.push(device);
    }
    for mount in &edits.mounts {
        let kind = mount.kind.as_deref().unwrap_or_default();
        ensure!(
            matches!(kind, "" | "none" | "bind"),
            "mounts of type {kind} are not supported, only bind mounts"
        );
        if request.mounts.iter().any(|existing| existing.target() == mount.container_path) {
            continue;
        }
        request.mounts.push(Mount::Bind {
            source: mount.host_path.clone(),
            target: mount.container_path.clone(),
            readonly: mount.options.iter().any(|option| option == "ro"),
        });
    }
    request.options.groups.extend(edits.groups.iter().map(ToString::to_string));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(files: &[(&str, serde_json::Value)]) -> (tempfile::TempDir, DeviceRegistry) {
        let base = tempfile::tempdir().unwrap();
        let spec_dirs = ["etc", "run"].map(|name| base.path().join(name));
        for (name, text) in files {
            let path = base.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text.to_string()).unwrap();
        }
        let devices = DeviceRegistry::read(&spec_dirs);
        (base, devices)
    }

    fn gpus() -> serde_json::Value {
        let node = |path: &str| json!({"path": path, "hostPath": "/dev/null", "permissions": "rw"});
        json!({
            "cdiVersion": "0.6.0",
            "kind": "example.com/gpu",
            "containerEdits": {
                "env": ["DRIVER=5"],
                "mounts": [{"hostPath": "/usr", "containerPath": "/driver", "options": ["ro", "nosuid", "bind"]}],
            },
            "devices": [
                {"name": "0", "containerEdits": {"deviceNodes": [node("/dev/gpu0")]}},
                {"name": "1", "containerEdits": {"deviceNodes": [node("/dev/gpu1")]}},
                {"name": "GPU-1234", "containerEdits": {"deviceNodes": [node("/dev/gpu1")]}},
                {"name": "all", "containerEdits": {"deviceNodes": [node("/dev/gpu0"), node("/dev/gpu1")], "env": ["ALL=1"]}},
            ],
        })
    }

    fn give(devices: &DeviceRegistry, name: &str) -> Result<ContainerRequest, String> {
        let mut request = ContainerRequest::new("c1", vec!["/image".into()], vec!["/run".into()]);
        request.env = vec!["DRIVER=old".into(), "OTHER=1".into()];
        devices.add_device(name, false, &mut request).map(|()| request).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn a_container_gets_the_edits_of_the_file_and_of_the_device() {
        let (_base, devices) = read(&[("etc/gpu.json", gpus())]);
        assert!(devices.warnings.is_empty(), "{:?}", devices.warnings);
        let request = give(&devices, "example.com/gpu=all").unwrap();
        assert_eq!(request.env, ["OTHER=1", "DRIVER=5", "ALL=1"]);
        let targets: Vec<&str> =
            request.options.devices.iter().map(|device| device.target.as_str()).collect();
        assert_eq!(targets, ["/dev/gpu0", "/dev/gpu1"]);
        assert_eq!(
            (request.options.devices[0].source.as_str(), request.options.devices[0].access.as_str()),
            ("/dev/null", "rw")
        );
        // Edits shared by both devices are present once.
        let mut request = request;
        devices.add_device("example.com/gpu=0", false, &mut request).unwrap();
        assert_eq!(request.options.devices.len(), 2);
        assert!(
            matches!(&request.mounts[..], [Mount::Bind { target, readonly: true, .. }] if target == "/driver")
        );
    }

    #[test]
    fn names_of_the_same_device_count_once() {
        let (_base, devices) = read(&[("etc/gpu.json", gpus())]);
        assert_eq!(devices.names().len(), 4);
        let GenericResource::Named(counted) = &devices.allocatable_resources()["example.com/gpu"] else {
            panic!("they have names")
        };
        assert_eq!(counted.iter().collect::<Vec<_>>(), ["0", "1"]);
    }

    #[test]
    fn a_later_directory_overrides_an_earlier_one_and_duplicates_in_one_are_rejected() {
        let spec = |env: &str| json!({"cdiVersion": "0.5.0", "kind": "a.b/c", "devices": [{"name": "x", "containerEdits": {"env": [env]}}]});
        let (_base, devices) = read(&[("etc/a.json", spec("WHO=etc")), ("run/a.json", spec("WHO=run"))]);
        assert!(give(&devices, "a.b/c=x").unwrap().env.contains(&"WHO=run".to_owned()));
        let (_base, devices) = read(&[("etc/a.json", spec("WHO=1")), ("etc/b.json", spec("WHO=2"))]);
        let error = give(&devices, "a.b/c=x").unwrap_err();
        assert!(error.contains("a.json and") && error.contains("remove one"), "{error}");
    }

    #[test]
    fn an_unsupported_edit_is_rejected_by_name() {
        let spec = |edits: serde_json::Value| json!({"cdiVersion": "1.1.0", "kind": "a.b/c", "devices": [{"name": "x", "containerEdits": edits}]});
        for (edits, message) in [
            (json!({"hooks": [{"hookName": "createContainer", "path": "/bin/true"}]}), "--runtime"),
            (json!({"netDevices": [{"hostInterfaceName": "a", "name": "b"}]}), "`netDevices`"),
            (json!({"intelRdt": {"closID": "x"}}), "`intelRdt`"),
            (
                json!({"mounts": [{"hostPath": "tmpfs", "containerPath": "/t", "type": "tmpfs"}]}),
                "type tmpfs",
            ),
        ] {
            let (_base, devices) = read(&[("etc/a.json", spec(edits))]);
            let error = give(&devices, "a.b/c=x").unwrap_err();
            assert!(error.contains(message) && error.contains("a.json"), "{error}");
        }
        let (_base, devices) = read(&[("etc/gpu.json", gpus())]);
        let error = give(&devices, "example.com/gpu=7").unwrap_err();
        assert!(error.contains("available example.com/gpu devices: 0, 1, GPU-1234, all"), "{error}");
        assert!(
            give(&devices, "other.com/x=7")
                .unwrap_err()
                .contains("no CDI file on this node defines other.com/x")
        );
    }

    #[test]
    fn an_invalid_file_is_reported_and_skipped() {
        let (_base, devices) = read(&[
            ("etc/gpu.json", gpus()),
            ("etc/bad.json", json!({"kind": 5})),
            ("etc/odd.json", json!({"cdiVersion": "0.5.0", "kind": "no vendor", "devices": [{"name": "x"}]})),
            ("etc/nvidia.yaml", json!({})),
            ("etc/README", json!({})),
        ]);
        assert_eq!(devices.names().len(), 4);
        assert_eq!(devices.warnings.len(), 3, "{:?}", devices.warnings);
        assert!(devices.warnings.iter().any(|line| line.contains("nvidia.yaml") && line.contains("kind")));
    }
}
