//! Translates a container's environment variables, including the downward API.

use super::file_objects::{FILES_MAX, keys};
use super::{PodTranslator, resources};
use crate::json::Json;
use crate::object::{Field, Object};
use crate::quantity;
use crate::translate::labels::COMPLETION_INDEX;
use rswarm_control::model::{ContainerSpec, EnvVar, FileReference, RuntimeOptions, TaskField};

const VARIABLES_MAX: usize = 4096;
const ENV_BYTES_MAX: usize = 1 << 20;
const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";

/// A downward API value: literal text, optionally followed by a task field that the node resolves at run time.
pub(super) type DownwardValue = (String, Option<TaskField>);

impl PodTranslator<'_> {
    pub(super) fn set_env(&mut self, from: &Field<'_>, container: &mut ContainerSpec) {
        container.options.expands_variables = true;
        if from["env"].items().len() > VARIABLES_MAX || from["envFrom"].items().len() > FILES_MAX {
            return self
                .diagnostics
                .error(from, format!("use at most {VARIABLES_MAX} `env` and {FILES_MAX} `envFrom` entries"));
        }
        if self.is_indexed() {
            container.options.field_env.insert(INDEX_VARIABLE.into(), TaskField::Index);
        }
        for entry in from.at("envFrom").list() {
            let Some((source, _)) = self.find_config_map_or_secret(&entry, ["configMapRef", "secretRef"])
            else {
                continue;
            };
            let mut data_keys = keys(source).filter(|key| source.0["data"].get(key).is_some());
            data_keys.try_for_each(|key| {
                self.add_env_from_key(&format!("{}{key}", entry["prefix"].text()), source, key, container)
            });
        }
        for entry in from.at("env").list() {
            let name = entry["name"].text();
            let origin = entry.at("valueFrom");
            if origin.is_null() {
                add_literal(name, entry["value"].text().to_owned(), container);
            } else if let Some((source, reference)) =
                self.find_config_map_or_secret(&origin, ["configMapKeyRef", "secretKeyRef"])
            {
                if self.has_key(source, reference["key"].text(), &reference) {
                    self.add_env_from_key(name, source, reference["key"].text(), container);
                }
            } else if let Some(value) = self.downward_value(&origin, from) {
                add_downward_env(name, value, container);
                if container.env.iter().map(|it| it.value.len()).sum::<usize>() > ENV_BYTES_MAX {
                    return self
                        .diagnostics
                        .error(&entry, "environment variables exceed 1 MiB; use a volume");
                }
            }
        }
    }

    fn add_env_from_key(
        &mut self,
        name: &str,
        source: &Object,
        key: &str,
        container: &mut ContainerSpec,
    ) -> Option<()> {
        remove_env_source(name, &mut container.options);
        container.env.retain(|it| it.name != name);
        let file = FileReference {
            target: name.into(),
            as_env: true,
            mode: FileReference::DEFAULT_MODE,
            ..FileReference::default()
        };
        self.add_file_object(source, key, file, &mut container.options)
    }

    /// The value of the `fieldRef` or `resourceFieldRef` in `origin`.
    pub(super) fn downward_value(
        &mut self,
        origin: &Field<'_>,
        container: &Field<'_>,
    ) -> Option<DownwardValue> {
        if let Some(reference) = origin.at("resourceFieldRef").present() {
            return Some((self.resource_value(&reference, container)?.to_string(), None));
        }
        let path = origin.at("fieldRef.fieldPath").present()?;
        let text = |it: &str| Some((it.to_owned(), None));
        let field = |it| Some((String::new(), Some(it)));
        let subscript = path.text().strip_suffix("']").and_then(|it| it.split_once("['"));
        match subscript.unwrap_or((path.text(), "")) {
            ("metadata.name", "") | ("metadata.labels", "statefulset.kubernetes.io/pod-name") => {
                Some(self.pod_name())
            }
            ("metadata.labels", "apps.kubernetes.io/pod-index") => field(TaskField::Slot),
            ("metadata.labels" | "metadata.annotations", COMPLETION_INDEX) if self.is_indexed() => {
                field(TaskField::Index)
            }
            ("metadata.namespace", "") => text(self.context.namespace),
            ("metadata.uid", "") => field(TaskField::Id),
            ("spec.nodeName", "") => field(TaskField::NodeName),
            ("spec.serviceAccountName", "") => text(self.service_account()),
            ("status.podIP" | "status.podIPs", "") => field(TaskField::Ip),
            ("status.hostIP" | "status.hostIPs", "") => field(TaskField::NodeIp),
            (map @ ("metadata.labels" | "metadata.annotations"), "") => {
                // Omit the last-applied-configuration annotation: it contains environment variables, which the viewer
                // role may not read.
                let all = self
                    .template
                    .at(map)
                    .value
                    .entries()
                    .filter(|(key, _)| !key.ends_with("/last-applied-configuration"));
                text(&all.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join("\n"))
            }
            (map @ ("metadata.labels" | "metadata.annotations"), key) => {
                text(self.template.at(map)[key].text())
            }
            _ => {
                self.diagnostics
                    .error(&path, "not a field of the downward API, such as metadata.name or status.podIP");
                None
            }
        }
    }

    fn resource_value(&mut self, reference: &Field<'_>, current_container: &Field<'_>) -> Option<u64> {
        let mut containers =
            ["containers", "initContainers"].into_iter().flat_map(|it| self.spec.value[it].items());
        let container = match reference["containerName"].text() {
            "" => Some(current_container.value),
            name => containers.find(|it| it["name"] == name),
        };
        let (Some(container), Some((side @ ("limits" | "requests"), name))) =
            (container, reference["resource"].text().split_once('.'))
        else {
            self.diagnostics
                .error(reference, "name a container of the pod, and a resource such as limits.memory");
            return None;
        };
        let (parse, unit): (fn(&_) -> _, u64) =
            if name == "cpu" { (quantity::nanos, 1_000_000_000) } else { (quantity::units, 1) };
        let amount = parse(resources::resource_quantity(container, side, name));
        if amount.is_none() && side == "limits" {
            self.diagnostics
                .warn(reference, "the container has no such limit, so the value is omitted; set the limit");
            return None;
        }
        Some(amount.unwrap_or(0).div_ceil(parse(&reference["divisor"]).filter(|it| *it > 0).unwrap_or(unit)))
    }
}

impl<'a> PodTranslator<'a> {
    /// Finds the ConfigMap that `fields[0]` of `parent` refers to, or the Secret that `fields[1]` refers to, and
    /// returns it with the referring field.
    pub(super) fn find_config_map_or_secret<'f>(
        &mut self,
        parent: &Field<'f>,
        fields: [&str; 2],
    ) -> Option<(&'a Object, Field<'f>)> {
        let mut candidates = ["ConfigMap", "Secret"].into_iter().zip(fields);
        let (kind, reference) =
            candidates.find_map(|(kind, name)| Some((kind, parent.at(name).present()?)))?;
        Some((self.find_source(kind, &reference)?, reference))
    }
}

fn remove_env_source(name: &str, options: &mut RuntimeOptions) {
    options.field_env.remove(name);
    options.secrets.retain(|it| it.target != name);
    options.configs.retain(|it| it.target != name);
}

fn add_literal(name: &str, mut value: String, container: &mut ContainerSpec) {
    // A variable can have only one source. If the value extends the variable, as in `OPTS=$(OPTS) -v`, move the
    // original to an alias.
    let reference = format!("$({name})");
    let options = &mut container.options;
    if value.contains(&reference) {
        let alias = format!("RSWARM_ORIGINAL_{name}");
        let field =
            options.field_env.remove(name).map(|field| options.field_env.insert(alias.clone(), field));
        let file = options.file_references_mut().find(|(_, it)| it.target == name);
        if file.map(|(_, it)| it.target.clone_from(&alias)).is_some() || field.is_some() {
            value = value.replace(&reference, &format!("$({alias})"));
        }
    }
    remove_env_source(name, options);
    container.env.push(EnvVar { name: name.into(), value });
}

fn add_downward_env(name: &str, (text, field): DownwardValue, container: &mut ContainerSpec) {
    remove_env_source(name, &mut container.options);
    container.env.retain(|it| it.name != name);
    let mut value = text.replace('$', "$$");
    if let Some(field) = field {
        if text.is_empty() {
            container.options.field_env.insert(name.into(), field);
            return;
        }
        // A pod name ends with the task's slot or ID, so expand it from `RSWARM_SLOT` or `RSWARM_TASK`, which every
        // container has anyway.
        let suffix = if field == TaskField::Slot { "RSWARM_SLOT" } else { "RSWARM_TASK" };
        container.options.field_env.insert(suffix.into(), field);
        value.extend(["$(", suffix, ")"]);
    }
    container.env.push(EnvVar { name: name.into(), value });
}
