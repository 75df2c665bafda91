//! A container's privileges: capabilities, devices, sysctls and the seccomp profile.

use super::container::parse_string;
use super::{Applied, Cursor, Draft, Key, Rejected, parse_object, sanitize_for_display};
use crate::short;
use rswarm_control::model::{Device, Seccomp};

pub(super) const KEYS: &[Key<Draft>] = &[
    ("cap_add", Applied(|from, into| into.container.options.cap_add = parse_capabilities(from)), ""),
    ("cap_drop", Applied(|from, into| into.container.options.cap_drop = parse_capabilities(from)), ""),
    ("device_cgroup_rules", Rejected, "name the devices themselves under `devices`"),
    ("devices", Applied(parse_devices), "paths, and names in the nodes' CDI files"),
    ("ipc", Applied(parse_ipc), "`host` or `private`"),
    ("pid", Applied(parse_pid_mode), "`host`"),
    (
        "privileged",
        Applied(|from, into| into.container.options.privileged = from.boolean()),
        "the container has root privileges on its node",
    ),
    ("security_opt", Applied(parse_security_opt), "`seccomp`, `apparmor` and `no-new-privileges`"),
    ("sysctls", Applied(|from, into| into.container.options.sysctls = from.labels()), ""),
    ("userns_mode", Applied(parse_userns), "`host` or `auto`"),
];

fn parse_capabilities(from: &Cursor<'_>) -> Vec<String> {
    from.strings().iter().map(|name| short::normalize_capability(name)).collect()
}

fn parse_ipc(from: &Cursor<'_>, into: &mut Draft) {
    match from.text() {
        None | Some("" | "private" | "shareable" | "none") => {}
        Some("host") => into.container.options.host_ipc = true,
        Some(_) => {
            from.reject("containers cannot share an IPC namespace; use `host` for both, or share a volume")
        }
    }
}

fn parse_pid_mode(from: &Cursor<'_>, into: &mut Draft) {
    match from.text() {
        None | Some("") => {}
        Some("host") => into.container.options.host_pid = true,
        Some(_) => from
            .reject("containers cannot share a PID namespace; use `host` to see all processes on the node"),
    }
}

fn parse_userns(from: &Cursor<'_>, into: &mut Draft) {
    into.container.options.userns = from.parse_with(short::parse_userns).unwrap_or_default();
}

pub(super) const DEVICE_KEYS: &[Key<Device>] = &[
    ("permissions", Applied(|from, into| into.access = parse_string(from)), ""),
    ("source", Applied(|from, into| into.source = parse_string(from)), ""),
    ("target", Applied(|from, into| into.target = parse_string(from)), ""),
];

fn parse_devices(from: &Cursor<'_>, into: &mut Draft) {
    for item in from.items() {
        if !item.is_map() {
            into.container.options.devices.extend(item.parse_with(short::parse_device));
            continue;
        }
        let mut device = Device::from_cdi_name("");
        parse_object(&item, &[DEVICE_KEYS], &mut device);
        if !device.is_cdi() {
            if device.target.is_empty() {
                device.target.clone_from(&device.source);
            }
            if device.access.is_empty() {
                "rwm".clone_into(&mut device.access);
            }
        }
        into.container.options.devices.push(device);
    }
}

fn parse_security_opt(from: &Cursor<'_>, into: &mut Draft) {
    for item in from.items() {
        let Some(option) = item.text() else { continue };
        let profile = &mut into.container.options;
        match option.split_once(['=', ':']).unwrap_or((option, "")) {
            ("seccomp", "unconfined") => profile.seccomp = Seccomp::Unconfined,
            ("seccomp", "builtin" | "default") => profile.seccomp = Seccomp::Default,
            ("seccomp", path) if !path.is_empty() => {
                profile.seccomp = load_seccomp_profile(&item, path).unwrap_or_default();
            }
            ("no-new-privileges", "" | "true") => profile.new_privileges = false,
            ("no-new-privileges", "false") => profile.new_privileges = true,
            ("apparmor", "builtin" | "default" | "docker-default") => profile.apparmor.clear(),
            ("apparmor", name) if !name.is_empty() => profile.apparmor = name.into(),
            ("label", "disable") => {}
            ("label", _) => item.reject("SELinux labels are not supported; remove this option"),
            _ => item.reject(format!(
                "`{}` is not supported; expected seccomp=unconfined, seccomp=FILE, apparmor=PROFILE or no-new-privileges",
                sanitize_for_display(option)
            )),
        }
    }
}

/// A custom seccomp profile, minified because every revision of the service stores it.
fn load_seccomp_profile(from: &Cursor<'_>, path: &str) -> Option<Seccomp> {
    let json = serde_json::from_slice::<serde_json::Value>(from.read_file(&from.path(path))?);
    match json.map(|json| json.to_string()) {
        Ok(text) if text.len() <= Seccomp::TEXT_MAX => Some(Seccomp::Custom(text)),
        Ok(text) => {
            from.reject(format!(
                "the seccomp profile is {} bytes, but the maximum is {}",
                text.len(),
                Seccomp::TEXT_MAX
            ));
            None
        }
        Err(why) => {
            from.reject(format!("{} is not valid JSON: {why}", sanitize_for_display(path)));
            None
        }
    }
}
