//! Options of `service create` and `service update` for scratch volumes, hooks, startup probes and task fields.

use crate::Failure;
use rswarm_control::model::{ContainerSpec, FieldFile, FileReference, LifecycleHook, Probe, Readiness};
use rswarm_control::model::{RuntimeOptions, ScratchMount, TaskField};
use rswarm_formats::short::{parse_duration, parse_hook, parse_probe, parse_scratch};
use std::fmt::Write as _;
use std::time::Duration;

/// A repeated option replaces the container's whole list.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Lifecycle and task files (an empty value removes a setting)")]
pub struct PodOptions {
    /// Mount a volume that lives as long as the task; also accepts memory, size=64m and readonly
    #[arg(long, value_name = "name=NAME,target=PATH", value_parser = clearable(parse_scratch))]
    scratch: Vec<Clearable<ScratchMount>>,
    /// Mount only this relative path of the mount at TARGET
    #[arg(long, value_name = "TARGET=PATH", value_parser = clearable(parse_key_value::<String>))]
    subpath: Vec<Clearable<(String, String)>>,
    /// Hide the image's files in a directory, so that it has only the secrets and configs mounted there
    #[arg(long, value_name = "PATH", value_parser = clearable(parse_value::<String>))]
    content_dir: Vec<Clearable<String>>,
    /// Set a variable to a field such as task.ip, task.name or node.ip
    #[arg(long, value_name = "NAME=FIELD", value_parser = clearable(parse_key_value::<TaskField>))]
    env_field: Vec<Clearable<(String, TaskField)>>,
    /// Mount a file with the value of a field
    #[arg(long, value_name = "PATH=FIELD", value_parser = clearable(parse_key_value::<TaskField>))]
    field_file: Vec<Clearable<(String, TaskField)>>,
    /// Expand $(NAME) in variables, arguments and subpaths, and leave templates in variables alone
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    expand_env: Option<bool>,
    /// Run a hook after the container starts: a command, http=PATH:PORT or sleep=DURATION
    #[arg(long, value_name = "HOOK", value_parser = clearable(parse_hook))]
    post_start: Vec<Clearable<LifecycleHook>>,
    /// Run a hook before the stop signal, within the grace period
    #[arg(long, value_name = "HOOK", value_parser = clearable(parse_hook))]
    pre_stop: Vec<Clearable<LifecycleHook>>,
    /// Wait for this probe before other checks begin, as for --health-test
    #[arg(long, value_name = "PROBE", value_parser = clearable(parse_probe))]
    startup_test: Option<Clearable<Probe>>,
    /// Time between startup probes [default: 2s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    startup_interval: Option<Duration>,
    /// Maximum time for one startup probe [default: 2s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    startup_timeout: Option<Duration>,
    /// Retries of the startup probe before the container is unhealthy [default: 30]
    #[arg(long, value_name = "N")]
    startup_retries: Option<u32>,
    /// Route to the task without waiting for its first health check
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    liveness_only: Option<bool>,
    /// Add a group that owns scratch volumes, secrets, configs and empty volumes
    #[arg(long, value_name = "GID", value_parser = clearable(parse_value::<u32>))]
    fs_group: Option<Clearable<u32>>,
    /// Set the primary group without changing the user
    #[arg(long, value_name = "GID", value_parser = clearable(parse_value::<u32>))]
    run_as_group: Option<Clearable<u32>>,
    /// Fail instead of running the container as root
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    run_as_non_root: Option<bool>,
}

impl PodOptions {
    pub fn apply(self, container: &mut ContainerSpec) -> Result<(), Failure> {
        replace(&mut container.options.scratch, self.scratch);
        container.remove_unused_subpaths();
        let options = &mut container.options;
        replace(&mut options.subpaths, self.subpath);
        replace(&mut options.content_directories, self.content_dir);
        replace(&mut options.field_env, self.env_field);
        let file = |(target, field)| FieldFile {
            target,
            text: String::new(),
            field: Some(field),
            mode: FileReference::DEFAULT_MODE,
        };
        replace(
            &mut options.field_files,
            self.field_file.into_iter().map(|it| Clearable(it.0.map(file))).collect(),
        );
        replace(&mut options.post_start, self.post_start);
        replace(&mut options.pre_stop, self.pre_stop);
        options.expands_variables = self.expand_env.unwrap_or(options.expands_variables);
        options.liveness_only = self.liveness_only.unwrap_or(options.liveness_only);
        options.run_as_non_root = self.run_as_non_root.unwrap_or(options.run_as_non_root);
        options.fs_group = self.fs_group.map_or(options.fs_group, |it| it.0);
        options.run_as_group = self.run_as_group.map_or(options.run_as_group, |it| it.0);
        if let Some(Clearable(probe)) = self.startup_test {
            options.startup_probe = probe.map(|probe| match options.startup_probe.take() {
                Some(before) => Readiness { probe, ..before },
                None => Readiness { retries: 30, ..Readiness::new(probe) },
            });
        }
        if let Some(startup) = &mut options.startup_probe {
            startup.interval = self.startup_interval.unwrap_or(startup.interval);
            startup.timeout = self.startup_timeout.unwrap_or(startup.timeout);
            startup.retries = self.startup_retries.unwrap_or(startup.retries);
        } else if self.startup_interval.or(self.startup_timeout).is_some() || self.startup_retries.is_some() {
            let failure = Failure::general("startup options require a startup probe");
            return Err(failure.with_help("define one with --startup-test"));
        }
        Ok(())
    }
}

/// Writes the startup probe, lifecycle hooks, scratch volumes and subpaths for `service inspect --pretty`.
pub fn write_pretty(out: &mut String, options: &RuntimeOptions) -> std::fmt::Result {
    let mut lines = Vec::new();
    lines.extend(options.startup_probe.iter().map(|it| ("Startup probe", it.probe.to_string())));
    lines.extend(options.post_start.iter().map(|hook| ("Post-start", hook.to_string())));
    lines.extend(options.pre_stop.iter().map(|hook| ("Pre-stop", hook.to_string())));
    lines.extend(options.scratch.iter().map(|it| ("Scratch", format!("{} at {}", it.name, it.target))));
    lines.extend(options.subpaths.iter().map(|(target, path)| ("Subpath", format!("{path} at {target}"))));
    lines
        .iter()
        .try_for_each(|(label, text)| writeln!(out, " {label}:\t{}", text.replace(char::is_control, " ")))
}

/// An option value for which the empty string, parsed as `None`, clears the setting.
#[derive(Clone, Debug)]
struct Clearable<T>(Option<T>);

fn clearable<T>(
    parse: fn(&str) -> Result<T, String>,
) -> impl Fn(&str) -> Result<Clearable<T>, String> + Clone {
    move |text| (!text.is_empty()).then(|| parse(text)).transpose().map(Clearable)
}

fn parse_value<T: std::str::FromStr<Err: ToString>>(text: &str) -> Result<T, String> {
    text.parse::<T>().map_err(|error| error.to_string())
}

fn parse_key_value<T: std::str::FromStr<Err: ToString>>(text: &str) -> Result<(String, T), String> {
    let (key, rest) = text.split_once('=').ok_or("expected two parts with `=` between them")?;
    Ok((key.to_owned(), parse_value(rest)?))
}

fn replace<T, C: FromIterator<T>>(list: &mut C, values: Vec<Clearable<T>>) {
    if !values.is_empty() {
        *list = values.into_iter().filter_map(|it| it.0).collect();
    }
}
