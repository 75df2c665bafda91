//! The parts of a container's environment that its node resolves: secrets, fields of the task, and `$(NAME)`.

use super::task_runner::TaskRunner;
use anyhow::{Context as _, Result, ensure};
use rswarm_containers::executor::{ContainerRequest, ProcessOverrides};
use rswarm_control::dispatch::assignment::AssignedTask;
use rswarm_control::model::{ContainerSpec, TaskField, namespace_of};
use rswarm_control::rules::template::{Placeholders, expand_variables};
use std::collections::BTreeMap;

/// Linux allows 128 KiB for an argument, or for a variable with its name.
const VALUE_BYTES_MAX: usize = 126 << 10;
/// The limit for all resolved variables and arguments together.
const TOTAL_BYTES_MAX: usize = 1 << 20;

impl TaskRunner {
    pub(super) fn field_value(&self, task: &AssignedTask, spec: &ContainerSpec, field: TaskField) -> String {
        let machine = rswarm_base::machine::hostname();
        let expand = |text: &str| Placeholders::new(task, &self.node, &machine).expand(text);
        match field {
            TaskField::Name => expand("{{.Task.Name}}"),
            TaskField::Id => task.id.to_string(),
            TaskField::Slot => task.slot.to_string(),
            TaskField::Index => expand("{{.Task.Index}}"),
            TaskField::Hostname => match &spec.hostname {
                Some(name) => expand(name),
                None if spec.options.host_network => machine,
                None => task.id.to_string().chars().take(12).collect(),
            },
            TaskField::Ip => task.addresses.first().map_or(self.address, |(_, ip)| (*ip).into()).to_string(),
            TaskField::NamespaceName => namespace_of(&task.service_name).to_owned(),
            TaskField::NodeName => machine,
            TaskField::NodeIp => self.address.to_string(),
        }
    }

    /// Resolves the environment variables and arguments that override those in the container request. `env` holds the
    /// variables from secrets and configs. These and the task fields are resolved first, so that other variables can
    /// refer to them.
    pub(super) fn resolve_process(
        &self,
        task: &AssignedTask,
        spec: &ContainerSpec,
        mut env: BTreeMap<String, String>,
    ) -> Result<ProcessOverrides> {
        let fields = spec.options.field_env.iter();
        env.extend(fields.map(|(name, field)| (name.clone(), self.field_value(task, spec, *field))));
        let mut args = Vec::new();
        if spec.options.expands_variables {
            // The links can be referred to, but stay as they were when the container was created.
            let mut known: BTreeMap<_, _> = service_links(task, spec).chain(env.clone()).collect();
            let mut remaining = TOTAL_BYTES_MAX;
            let mut expand = |text: &str, env: &BTreeMap<String, String>| {
                let value = expand_variables(text, env, VALUE_BYTES_MAX.min(remaining));
                let value = value.context(
                    "the value is too large with $(NAME) expanded (maximum 126 KiB each, 1 MiB in total)",
                )?;
                remaining -= value.len();
                anyhow::Ok(value)
            };
            for variable in &spec.env {
                let value = expand(&variable.value, &known)
                    .with_context(|| format!("env {}", variable.name.escape_debug()))?;
                known.insert(variable.name.clone(), value.clone());
                env.insert(variable.name.clone(), value);
            }
            for argument in spec.command.iter().chain(&spec.args) {
                args.push(expand(argument, &known).context("command")?);
            }
        }
        Ok(ProcessOverrides { env, args })
    }

    /// Expands `$(NAME)` in subpaths. They are stored on disk, so they cannot refer to secrets or configs.
    pub(super) fn expand_subpaths(
        &self,
        task: &AssignedTask,
        spec: &ContainerSpec,
        request: &mut ContainerRequest,
    ) -> Result<()> {
        if !spec.options.expands_variables {
            return Ok(());
        }
        let env = self.resolve_process(task, spec, BTreeMap::new())?.env;
        for path in request.options.subpaths.values_mut() {
            let expanded = expand_variables(path, &env, VALUE_BYTES_MAX).filter(|it| !it.contains("$("));
            *path = expanded.with_context(|| {
                format!("cannot expand subpath {path:?}: use only literal and field variables")
            })?;
        }
        Ok(())
    }
}

/// The variables for the Services of the task's namespace, if the container asks for them.
pub(super) fn service_links(
    task: &AssignedTask,
    spec: &ContainerSpec,
) -> impl Iterator<Item = (String, String)> {
    let links = task.service_links.iter().filter(|_| spec.options.service_links);
    links.map(|variable| (variable.name.clone(), variable.value.clone()))
}

/// Converts the data of a secret or config to an environment variable value. Errors do not reveal the data.
pub(super) fn variable_value(bytes: &[u8]) -> Result<String> {
    ensure!(
        bytes.len() <= VALUE_BYTES_MAX,
        "an environment variable holds at most 126 KiB; mount it as a file"
    );
    let text = str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    Ok(text
        .context("an environment variable must be UTF-8 without NUL bytes; mount it as a file")?
        .to_owned())
}
