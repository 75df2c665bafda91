//! Renders the container options and task limits that Docker represents differently.

use super::declared::{Keys as _, impl_to_value};
use super::value::{Struct, Value};
use crate::short::host_address_text;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rswarm_control::model::{
    FileReference, OnChange, RuntimeOptions, Seccomp, Swap, TaskField, TaskResources, Ulimit, Userns,
};
use rswarm_control::util::huge_pages;
use std::collections::BTreeMap;
use std::net::IpAddr;

impl_to_value! {
    Swap => |swap| match swap {
        Swap::None => Value::Nil,
        Swap::Unlimited => Value::Int(-1),
        Swap::Bytes(bytes) => Value::from(*bytes),
    };
    TaskField => |field| field.word();
    Userns => |mode| if *mode == Userns::Auto { "auto" } else { "" };
}

/// Renders a group ID as a string, like Docker's other group IDs, so that group 0 is not omitted as empty.
pub(super) fn render_group(group: &Option<u32>) -> String {
    group.map(|id| id.to_string()).unwrap_or_default()
}

pub(super) fn render_limits(task: &TaskResources) -> Struct {
    task.bounds.add_to(task.limits.keys())
}

pub(super) fn render_reservations(task: &TaskResources) -> Struct {
    let generic = |(kind, count): (&String, &u64)| {
        let amount = Struct::new("DiscreteGenericResource").with("Kind", kind).with("Value", *count);
        Struct::new("GenericResource").with("DiscreteResourceSpec", amount)
    };
    task.reservations
        .keys()
        .with_nonempty("GenericResources", task.generic.iter().map(generic).collect::<Vec<_>>())
}

pub(super) fn render_pids_limit(limit: &Option<u64>) -> Option<Value> {
    limit.map(|pids| if pids == 0 { Value::Int(-1) } else { pids.into() })
}

pub(super) fn huge_page_limits(limits: &BTreeMap<u64, u64>) -> Vec<Struct> {
    let limit = |(size, bytes): (&u64, &u64)| {
        Struct::new("HugepageLimit").with("PageSize", huge_pages::name(*size)).with("Limit", *bytes)
    };
    limits.iter().map(limit).collect()
}

pub(super) fn render_hosts(hosts: &[(String, IpAddr)]) -> Vec<String> {
    hosts.iter().map(|(name, at)| format!("{} {name}", host_address_text(*at))).collect()
}

/// Renders capability names with the `CAP_` prefix, as Docker does.
pub(super) fn render_capabilities(names: &[String]) -> Vec<String> {
    names.iter().map(|name| format!("CAP_{name}")).collect()
}

pub(super) fn render_ulimits(limits: &BTreeMap<String, Ulimit>) -> Vec<Struct> {
    let limit = |value: u64| Value::Int(i64::try_from(value).unwrap_or(-1));
    let ulimit = |(name, given): (&String, &Ulimit)| {
        Struct::new("Ulimit")
            .with("Name", name)
            .with("Hard", limit(given.hard))
            .with("Soft", limit(given.soft))
    };
    limits.iter().map(ulimit).collect()
}

pub(super) fn secret_files(files: &[FileReference]) -> Vec<Struct> {
    render_file_references(["SecretID", "SecretName"], files)
}

pub(super) fn config_files(files: &[FileReference]) -> Vec<Struct> {
    render_file_references(["ConfigID", "ConfigName"], files)
}

/// Renders secret or config references: Docker's keys, plus the version and the action to take when it changes.
fn render_file_references([id, name]: [&'static str; 2], files: &[FileReference]) -> Vec<Struct> {
    let file = |file: &FileReference| {
        let target = Struct::new("ReferenceFileTarget")
            .with("Name", file.display_target())
            .with("UID", file.uid.to_string())
            .with("GID", file.gid.to_string())
            .with("Mode", file.mode);
        let on_change = match &file.on_change {
            OnChange::Restart => String::new(),
            OnChange::Signal(signal) => format!("signal={signal}"),
            OnChange::Nothing => "none".into(),
        };
        Struct::new("Reference")
            .with("File", target)
            .with(id, file.file_object.to_string())
            .with(name, &file.name)
            .with("Version", file.version)
            .with_nonempty("OnChange", on_change)
            .with_nonempty("AsEnv", file.as_env)
    };
    files.iter().map(file).collect()
}

pub(super) fn render_privileges(profile: &RuntimeOptions) -> Struct {
    let disabled = || Struct::new("AppArmorOpts").with("Mode", "disabled");
    let apparmor = (profile.apparmor == RuntimeOptions::UNCONFINED).then(disabled);
    Struct::new("Privileges")
        .with_nonempty("Seccomp", render_seccomp(&profile.seccomp))
        .with_nonempty("AppArmor", apparmor)
}

/// Returns the value of the rswarm-only `AppArmorProfile` key. It is empty for `unconfined`, which Docker's
/// `Privileges` already expresses.
pub(super) fn apparmor_profile(name: &str) -> &str {
    if name == RuntimeOptions::UNCONFINED { "" } else { name }
}

fn render_seccomp(filter: &Seccomp) -> Option<Struct> {
    let mode = |name: &str| Struct::new("SeccompOpts").with("Mode", name);
    match filter {
        Seccomp::Default => None,
        Seccomp::Unconfined => Some(mode("unconfined")),
        Seccomp::Custom(text) => Some(mode("custom").with("Profile", BASE64_STANDARD.encode(text))),
    }
}
