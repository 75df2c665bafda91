//! A task's secrets, configs and credentials, made from the [payloads](super::payloads) that the leader has sent.

use super::environment::variable_value;
use super::payloads::OpenPayloads;
use super::task_runner::TaskRunner;
use super::template;
use anyhow::{Context, Result, bail};
use rswarm_base::registry_credentials;
use rswarm_containers::executor::MemoryFile;
use rswarm_containers::image::{Reference, RegistrySettings};
use rswarm_control::dispatch::assignment::AssignedTask;
use rswarm_control::ids::PayloadId;
use rswarm_control::model::{
    ContainerSpec, FileObjectKind, FileReference, OnChange, RedactedBytes, signal_number,
};
use rswarm_control::rules::template::Placeholders;
use std::collections::BTreeMap;
use std::sync::Arc;

impl TaskRunner {
    /// Opens the payloads of the task's secrets and configs.
    ///
    /// # Errors
    /// If a payload has not been received. The message names the secret or config.
    pub(super) fn open_payloads(&self, task: &AssignedTask) -> Result<OpenPayloads> {
        let files = task.spec.containers.iter().flat_map(|container| container.options.file_references());
        self.payloads.open(files.map(|(kind, file)| (file.payload, format!("{kind} {}", file.name))))
    }

    /// Builds the in-memory files for the task's containers, such as secrets and configs.
    ///
    /// # Errors
    /// If a template cannot be rendered. The message names the file.
    pub(super) fn build_memory_files(
        &self,
        task: &AssignedTask,
        payloads: &OpenPayloads,
    ) -> Result<Vec<MemoryFile>> {
        let machine = rswarm_base::machine::hostname();
        let placeholders = Placeholders::new(task, &self.node, &machine);
        let mut memory_files = Vec::new();
        for spec in &task.spec.containers {
            let mut env = BTreeMap::new();
            for (kind, file) in spec.options.file_references() {
                let built = build_memory_file(payloads, spec, (kind, file), &placeholders);
                let context = || format!("cannot prepare {kind} {} for the task", file.name);
                let built = built.with_context(context)?;
                if file.as_env {
                    let value = variable_value(&built.bytes.0).with_context(context)?;
                    env.insert(file.display_target().to_owned(), value);
                } else {
                    memory_files.push(with_fs_group(spec, built));
                }
            }
            for file in &spec.options.field_files {
                let value = file.field.map(|field| self.field_value(task, spec, field)).unwrap_or_default();
                let bytes = RedactedBytes(format!("{}{value}", file.text).into_bytes().into());
                let file = MemoryFile {
                    target: file.target.clone(),
                    mode: file.mode,
                    bytes,
                    ..MemoryFile::default()
                };
                memory_files.push(with_fs_group(spec, file));
            }
            let overrides = self.resolve_process(task, spec, env)?;
            if !overrides.env.is_empty() || !overrides.args.is_empty() {
                memory_files.push(MemoryFile::with_overrides(&overrides));
            }
        }
        Ok(memory_files)
    }

    /// Updates the secrets and configs in the task's container to their current versions, if it has any.
    pub(super) async fn change_files(&self, id: &str, task: &AssignedTask) -> Result<()> {
        let files = self.build_memory_files(task, &self.open_payloads(task)?)?;
        if files.is_empty() {
            return Ok(());
        }
        Ok(self.executor.change_files(id, files).await?)
    }

    /// The registry settings, with the cluster's credentials for an image.
    pub(super) fn registries_for(
        &self,
        credential: Option<PayloadId>,
        image: &Reference,
    ) -> Arc<RegistrySettings> {
        let read = |payload| {
            let opened = self.payloads.open(std::iter::once((payload, "the credentials".to_owned())))?;
            opened.read(payload)
        };
        match credential.map(read) {
            Some(Ok(bytes)) => {
                registry_credentials::with_encoded_credentials(&self.registries, image.registry(), &bytes)
            }
            Some(Err(error)) => {
                // Continue without credentials, because the image may be public.
                tracing::warn!(%image, error = format!("{error:#}"), "cannot read the cluster's registry credentials");
                self.registries.clone()
            }
            None => self.registries.clone(),
        }
    }
}

/// Lets the container's `fs_group` read a file that has no group of its own.
fn with_fs_group(spec: &ContainerSpec, file: MemoryFile) -> MemoryFile {
    match spec.options.fs_group {
        Some(gid) if file.gid == 0 => MemoryFile { gid, mode: file.mode | 0o040, ..file },
        _ => file,
    }
}

/// Builds a secret or config file for a container, rendering it if it is a template.
fn build_memory_file(
    payloads: &OpenPayloads,
    spec: &ContainerSpec,
    (kind, file): (FileObjectKind, &FileReference),
    placeholders: &Placeholders<'_>,
) -> Result<MemoryFile> {
    let mut bytes = payloads.read(file.payload)?;
    if file.template {
        let value = |expression: &str| eval_expression(payloads, spec, expression, placeholders);
        bytes = template::render_template(&decode_utf8(bytes)?, value)?.into_bytes();
    }
    let signal = match &file.on_change {
        OnChange::Signal(name) => {
            Some(signal_number(name).with_context(|| format!("invalid signal `{name}`"))?)
        }
        OnChange::Restart | OnChange::Nothing => None,
    };
    let target = file.path(kind);
    let bytes = RedactedBytes(bytes.into());
    Ok(MemoryFile { target, uid: file.uid, gid: file.gid, mode: file.mode, bytes, signal })
}

/// Evaluates a template expression: a placeholder, or a variable, secret or config of the same container.
fn eval_expression(
    payloads: &OpenPayloads,
    spec: &ContainerSpec,
    expression: &str,
    placeholders: &Placeholders<'_>,
) -> Result<String> {
    if let Some(expanded) = placeholders.lookup(expression) {
        return Ok(expanded);
    }
    let (function, argument) = template::parse_call(expression)?;
    let (kind, files) = match function {
        "env" => {
            let mut variables = spec.env.iter().rev();
            let variable = variables.find(|variable| variable.name == argument);
            return Ok(variable.map_or_else(String::new, |variable| placeholders.expand(&variable.value)));
        }
        "secret" => (FileObjectKind::Secret, &spec.options.secrets),
        "config" => (FileObjectKind::Config, &spec.options.configs),
        _ => bail!("unknown template function `{function}`"),
    };
    let matches_argument =
        |file: &&FileReference| file.display_target() == argument || file.path(kind) == argument;
    let file = files.iter().find(matches_argument);
    let file = file.with_context(|| format!("the container has no {kind} `{argument}`"))?;
    decode_utf8(payloads.read(file.payload)?)
}

/// Decodes the bytes as UTF-8. The error does not reveal them.
fn decode_utf8(bytes: Vec<u8>) -> Result<String> {
    String::from_utf8(bytes).ok().context("a template and the files it includes must be valid UTF-8")
}
