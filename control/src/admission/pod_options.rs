//! Validates scratch volumes, subpaths, lifecycle hooks, startup probes, and variables that the node resolves.

use super::Rejection;
use super::validate::{PROBE_DURATION_RANGE, invalid, is_path, probe};
use crate::model::{ContainerSpec, LifecycleHook, OnChange, Probe, ScratchMount, TaskSpec, is_subpath};
use crate::util::spelling::sanitize_for_display;
use std::collections::{BTreeMap, BTreeSet};

const ENTRIES_MAX: usize = 256;
const HEADERS_MAX: usize = 32;
const HEADER_BYTES_MAX: usize = 4096;
/// A hook's command must fit in one request to the shim, even if JSON escapes every byte.
const HOOK_BYTES_MAX: usize = 10 << 10;
const FIELD_FILE_BYTES_MAX: usize = 256 << 10;
const GID_MAX: u32 = i32::MAX.unsigned_abs();

pub(super) fn check_task_options(task: &TaskSpec) -> Result<(), Rejection> {
    task.containers.iter().try_for_each(check_container)?;
    let mut volumes = BTreeMap::new();
    for mount in task.containers.iter().flat_map(|container| &container.options.scratch) {
        let name = sanitize_for_display(&mount.name);
        let settings = (mount.in_memory, mount.size_bytes);
        if !ScratchMount::is_name(&mount.name) {
            return invalid(format!(
                "scratch: invalid name `{name}`; use 1 to 63 letters, digits, `-` and `_`"
            ));
        }
        if i64::try_from(mount.size_bytes).is_err() {
            return invalid(format!("scratch {name}: the size is too large; omit it for no limit"));
        }
        if *volumes.entry(&mount.name).or_insert(settings) != settings {
            return invalid(format!("scratch {name}: all its mounts need the same `memory` and `size`"));
        }
    }
    Ok(())
}

pub(super) fn check_headers(what: &str, headers: &[String]) -> Result<(), Rejection> {
    // The characters allowed in an HTTP header name (RFC 9110, section 5.6.2).
    let is_token = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
    let is_valid = |header: &String| {
        header.len() <= HEADER_BYTES_MAX
            && !header.contains(char::is_control)
            && header.split_once(':').is_some_and(|(name, _)| !name.is_empty() && name.chars().all(is_token))
    };
    if headers.len() > HEADERS_MAX || !headers.iter().all(is_valid) {
        return invalid(format!(
            "{what}: expected at most {HEADERS_MAX} headers as `Name: value`, each of at most {HEADER_BYTES_MAX} bytes"
        ));
    }
    Ok(())
}

fn check_container(spec: &ContainerSpec) -> Result<(), Rejection> {
    let options = &spec.options;
    for (field_name, count) in [
        ("scratch volumes, content directories and field files", options.extra_mount_targets().count()),
        ("created bind sources", options.created_sources.len()),
        ("subpaths", options.subpaths.len()),
        ("field variables", options.field_env.len()),
        ("loopback ports", options.loopback_ports.len()),
        ("lifecycle hooks", options.post_start.len() + options.pre_stop.len()),
    ] {
        if count > ENTRIES_MAX {
            return invalid(format!("too many {field_name} in a container (maximum {ENTRIES_MAX})"));
        }
    }
    options.subpaths.iter().try_for_each(|(target, path)| check_subpath(spec, target, path))?;
    options.post_start.iter().try_for_each(|hook| check_hook("post-start hook", hook))?;
    options.pre_stop.iter().try_for_each(|hook| check_hook("pre-stop hook", hook))?;
    if let Some(startup) = &options.startup_probe {
        probe("startup probe", &startup.probe)?;
        let times = [startup.interval, startup.timeout];
        if startup.retries == 0 || !times.iter().all(|time| PROBE_DURATION_RANGE.contains(time)) {
            return invalid(
                "startup probe: retries must be at least 1, and the interval and timeout between 1 ms and 24 h",
            );
        }
    }
    if options.field_files.iter().map(|file| file.text.len()).sum::<usize>() > FIELD_FILE_BYTES_MAX {
        return invalid(format!("field files: the text exceeds {FIELD_FILE_BYTES_MAX} bytes; use a config"));
    }
    if let Some(file) = options.field_files.iter().find(|file| file.mode > 0o777) {
        return invalid(format!("field file: invalid file mode {:o}", file.mode));
    }
    if options.ready_delay > *PROBE_DURATION_RANGE.end() {
        return invalid("readiness delay: must not exceed 24 h");
    }
    if options.fs_group.max(options.run_as_group) > Some(GID_MAX) {
        return invalid(format!("group IDs must not exceed {GID_MAX}"));
    }
    let user = spec.user.as_deref().and_then(|user| user.split(':').next());
    if options.run_as_non_root && matches!(user, Some("0" | "root")) {
        return invalid("the container must run as non-root, but its user is root; set another user");
    }
    check_variables(spec)
}

fn check_subpath(spec: &ContainerSpec, target: &str, path: &str) -> Result<(), Rejection> {
    let mount = spec.mounts.iter().find(|mount| mount.target() == target);
    let problem = if !is_subpath(path) {
        "use a relative path without `..`"
    } else if !spec.has_mount_at(target) {
        "nothing is mounted there; add the mount, or remove the subpath"
    } else if mount.is_some_and(|it| it.upload().is_some() || it.is_docker_socket() || it.is_rswarm_socket())
    {
        "sockets and project files have no subpaths; mount the path itself"
    } else {
        return Ok(());
    };
    invalid(format!(
        "subpath `{}` of {}: {problem}",
        sanitize_for_display(path),
        sanitize_for_display(target)
    ))
}

fn check_hook(hook_name: &str, hook: &LifecycleHook) -> Result<(), Rejection> {
    let LifecycleHook { action, sleep, user, workdir, env } = hook;
    action.iter().try_for_each(|action| probe(hook_name, action))?;
    if sleep > PROBE_DURATION_RANGE.end() {
        return invalid(format!("{hook_name}: the sleep must not exceed 24 h"));
    }
    let args = match action {
        Some(Probe::Command(args)) => args.as_slice(),
        Some(Probe::Shell(line)) => std::slice::from_ref(line),
        _ if user.is_empty() && workdir.is_empty() && env.is_empty() => return Ok(()),
        _ => {
            return invalid(format!(
                "{hook_name}: only a command hook can set a user, a working directory or environment variables"
            ));
        }
    };
    if !workdir.is_empty() && !is_path(workdir) {
        return invalid(format!("{hook_name}: `{}` is not an absolute path", sanitize_for_display(workdir)));
    }
    let mut texts = args.iter().chain([user, workdir]).chain(env.iter().flat_map(|it| [&it.name, &it.value]));
    let bytes: usize = texts.clone().map(|text| text.len() + 1).sum();
    if bytes > HOOK_BYTES_MAX || texts.any(|text| text.contains('\0')) {
        return invalid(format!("{hook_name}: must not contain NUL or exceed {HOOK_BYTES_MAX} bytes"));
    }
    env.iter().try_for_each(|variable| check_variable_name(&variable.name))
}

fn check_variables(spec: &ContainerSpec) -> Result<(), Rejection> {
    let mut resolved: Vec<&str> = spec.options.field_env.keys().map(String::as_str).collect();
    for (kind, file) in spec.options.file_references().filter(|(_, file)| file.as_env) {
        if file.on_change != OnChange::Restart {
            let name = sanitize_for_display(&file.name);
            return invalid(format!(
                "{kind} {name}: an environment variable changes only with a restart; remove on-change"
            ));
        }
        resolved.push(file.display_target());
    }
    let mut names = BTreeSet::new();
    for name in resolved {
        check_variable_name(name)?;
        if !names.insert(name) || spec.env.iter().any(|variable| variable.name == name) {
            return invalid(format!("env {name}: the variable has more than one source; remove one"));
        }
    }
    Ok(())
}

fn check_variable_name(name: &str) -> Result<(), Rejection> {
    if name.is_empty() || name.len() > 1024 || name.contains(|c: char| c == '=' || c.is_control()) {
        return invalid(format!("env: invalid variable name `{}`", sanitize_for_display(name)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{FileReference, HttpProbe, RuntimeOptions, TaskField};

    #[test]
    fn invalid_options_are_rejected_and_none_reaches_an_old_worker() {
        type Edit = fn(&mut RuntimeOptions);
        fn scratch(name: &str, size_bytes: u64) -> ScratchMount {
            ScratchMount { name: name.into(), target: "/s".into(), size_bytes, ..ScratchMount::default() }
        }
        fn variable(on_change: OnChange) -> FileReference {
            FileReference { name: "A".into(), as_env: true, on_change, ..FileReference::default() }
        }
        fn request(header: &str) -> LifecycleHook {
            let request = HttpProbe { path: "/".into(), port: 80, tls: false, headers: vec![header.into()] };
            LifecycleHook { action: Some(Probe::Http(request)), ..LifecycleHook::default() }
        }
        let cases: &[(Edit, &str)] = &[
            (|it| it.scratch = vec![scratch("a", 1), scratch("a", 1)], "valid."),
            (|it| it.scratch = vec![scratch("a", 1), scratch("a", 2)], "the same `memory` and `size`"),
            (|it| it.scratch = vec![scratch("../a", 0)], "invalid name"),
            (|it| it.subpaths = [("/s".into(), "a/../..".into())].into(), "without `..`"),
            (|it| it.subpaths = [("/s".into(), "a".into())].into(), "nothing is mounted"),
            (|it| it.secrets = vec![variable(OnChange::Restart)], "valid."),
            (|it| it.secrets = vec![variable(OnChange::Nothing)], "only with a restart"),
            (|it| it.secrets = vec![variable(OnChange::Restart); 2], "more than one source"),
            (|it| it.field_env = [("A=".into(), TaskField::Ip)].into(), "invalid variable name"),
            (|it| it.pre_stop = vec![request("Host: a")], "valid."),
            (|it| it.pre_stop = vec![request("A: b\r\nC: d")], "`Name: value`"),
            (|it| it.fs_group = Some(0), "valid."),
            (|it| it.fs_group = Some(u32::MAX), "must not exceed"),
        ];
        for (edit, expected) in cases {
            let mut task = TaskSpec { containers: vec![ContainerSpec::new("x")], ..TaskSpec::default() };
            edit(&mut task.containers[0].options);
            let message =
                check_task_options(&task).map_or_else(|error| error.to_string(), |()| "valid.".into());
            assert!(message.contains(expected), "{message}");
            assert_eq!(crate::level::required_by_task(&task), 7, "{expected}");
        }
    }
}
