//! Additional container options.

use super::container::{parse_env, parse_readiness};
use crate::docker::fields::Fields;
use crate::docker::health::parse_test;
use crate::short::{normalize_capability, on_change, parse_host_address};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rswarm_control::FileObjectId;
use rswarm_control::model::{Device, DnsConfig, LogDriver, RuntimeOptions, Seccomp, Ulimit, Userns};
use rswarm_control::model::{
    FieldFile, FileReference, HealthTest, LifecycleHook, OnChange, Readiness, ScratchMount, TaskField,
    local_name,
};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The keys that Docker clients do not know. If one is absent, the option keeps its previous value.
const EXTENSION_KEYS: &[&str] = &[
    "Devices",
    "ShmSize",
    "UsernsMode",
    "Domainname",
    "NewPrivileges",
    "AppArmorProfile",
    "Privileged",
    "HostPID",
    "HostIPC",
    "Scratch",
    "Subpaths",
    "ContentDirectories",
    "FieldEnv",
    "FieldFiles",
    "ExpandVariables",
    "PostStart",
    "PreStop",
    "StartupProbe",
    "LivenessOnly",
    "FSGroup",
    "RunAsGroup",
    "RunAsNonRoot",
    "ReadyDelay",
    "EphemeralBytes",
    "CreatedSources",
    "OneAddress",
    "LoopbackPorts",
    "ServiceLinks",
    "FollowTag",
    "OpenEmptyVolumes",
];

/// Parses one field of `RuntimeOptions` if its declaration names a single JSON key; other fields are skipped.
macro_rules! field {
    ($from:ident, $before:ident, $options:ident.$field:ident [$key:literal $(by $function:ident)?]) => {
        $options.$field = parse_value($from, $key, &$before.$field)
    };
    ($($other:tt)+) => {};
}

macro_rules! read {
    (struct RuntimeOptions $level:tt $wire:tt $kind:tt {$(
        $field:ident $own:tt $max:tt $parts:tt $json:tt
    ),+}) => {
        /// Parses the runtime options in a container spec. The log driver and host networking are reset, because
        /// Docker's JSON has them outside the container spec.
        pub(super) fn options(from: &mut Fields, before: &RuntimeOptions) -> RuntimeOptions {
            let mut profile = RuntimeOptions { log: LogDriver::default(), host_network: false, ..before.clone() };
            $(field!(from, before, profile.$field $json);)+
            parse_privileges(from, &mut profile);
            for name in profile.cap_add.iter_mut().chain(&mut profile.cap_drop) {
                *name = normalize_capability(name);
            }
            keep_versions(&mut profile.secrets, &before.secrets);
            keep_versions(&mut profile.configs, &before.configs);
            profile
        }
    };
}
rswarm_control::RuntimeOptions!(read);

fn parse_value<T: Read + Clone>(from: &mut Fields, key: &str, before: &T) -> T {
    if EXTENSION_KEYS.contains(&key) { from.read_or_keep(key, before, T::read) } else { T::read(from, key) }
}

/// A field type that can be parsed.
trait Read {
    fn read(from: &mut Fields, key: &str) -> Self;
}

macro_rules! types {
    ($($type:ty = |$from:ident, $key:ident| $read:expr;)+) => {$(
        impl Read for $type {
            fn read($from: &mut Fields, $key: &str) -> Self {
                $read
            }
        }
    )+};
}
types! {
    bool = |from, key| from.boolean(key);
    i32 = |from, key| from.number(key).unwrap_or_default();
    Option<u64> = |from, key| from.nonzero_number(key);
    String = |from, key| from.text(key).unwrap_or_default();
    Vec<String> = |from, key| from.strings(key);
    Vec<u16> = |from, key| from.ports(key);
    BTreeMap<String, String> = |from, key| from.string_map(key);
    Vec<(String, IpAddr)> = |from, key| from.parse_each(key, parse_hosts_line).concat();
    DnsConfig = |from, key| from.object(key, |from| DnsConfig {
        servers: from.parse_each("Nameservers", str::parse),
        search: from.strings("Search"),
        options: from.strings("Options"),
    });
    BTreeMap<String, Ulimit> = |from, key| from.objects(key, |from, _| Some(parse_ulimit(from))).into_iter().collect();
    Vec<Device> = |from, key| from.objects(key, |from, _| Some(parse_device(from)));
    Vec<FileReference> = |from, key| {
        let kind = key.trim_end_matches('s');
        from.objects(key, |from, _| Some(parse_file_reference(from, kind)))
    };
    Userns = |from, key| parse_userns(from, key);
    std::time::Duration = |from, key| from.duration(key).unwrap_or_default();
    Option<u32> = |from, key| from.parse_with(key, parse_number);
    Option<Readiness> = |from, key| from.object(key, parse_readiness);
    Vec<LifecycleHook> = |from, key| from.objects(key, |from, _| Some(parse_hook(from)));
    Vec<ScratchMount> = |from, key| from.objects(key, |from, _| Some(ScratchMount {
        name: from.text("Name").unwrap_or_default(),
        target: from.text("Target").unwrap_or_default(),
        read_only: from.boolean("ReadOnly"),
        in_memory: from.boolean("InMemory"),
        size_bytes: from.number("SizeBytes").unwrap_or_default(),
    }));
    Vec<FieldFile> = |from, key| from.objects(key, |from, _| Some(FieldFile {
        target: from.text("Target").unwrap_or_default(),
        text: from.text("Text").unwrap_or_default(),
        field: from.parse_with("Field", str::parse::<TaskField>),
        mode: from.number("Mode").unwrap_or(FileReference::DEFAULT_MODE),
    }));
    BTreeMap<String, TaskField> = |from, key| {
        let all = from.string_map(key).into_iter();
        let parse = |text: String| text.parse::<TaskField>().map_err(|why| from.reject(key, why)).ok();
        all.filter_map(|(name, text)| Some((name, parse(text)?))).collect()
    };
}

fn parse_hook(from: &mut Fields) -> LifecycleHook {
    let action = match parse_test(&from.strings("Action")).map_err(|reason| from.reject("Action", reason)) {
        Ok(HealthTest::Probe(action)) => Some(action),
        _ => None,
    };
    LifecycleHook {
        action,
        sleep: from.duration("Sleep").unwrap_or_default(),
        user: from.text("User").unwrap_or_default(),
        workdir: from.text("Dir").unwrap_or_default(),
        env: parse_env(from),
    }
}

fn parse_privileges(from: &mut Fields, profile: &mut RuntimeOptions) {
    let (seccomp, apparmor) = from.object("Privileges", |from| {
        // Ignore `NoNewPrivileges`, which is already the default for all containers.
        from.skip(&["NoNewPrivileges"]);
        let is_disabled = |mode: &str| match mode {
            "default" | "disabled" => Ok(mode == "disabled"),
            _ => Err("expected default or disabled".to_owned()),
        };
        let apparmor = from.object("AppArmor", |from| from.parse_with("Mode", is_disabled));
        (from.object("Seccomp", parse_seccomp), apparmor)
    });
    profile.seccomp = seccomp;
    if apparmor == Some(true) {
        profile.apparmor = RuntimeOptions::UNCONFINED.into();
    } else if profile.apparmor == RuntimeOptions::UNCONFINED {
        profile.apparmor.clear();
    }
}

/// Reads a secret or config reference. `kind` is the prefix of its ID and name keys.
fn parse_file_reference(from: &mut Fields, kind: &str) -> FileReference {
    let name = from.text(&format!("{kind}Name")).unwrap_or_default();
    // Ignore an ID that does not parse, such as one from another cluster; the name still identifies the secret or
    // config.
    let file_object = from.text(&format!("{kind}ID")).and_then(|id| id.parse().ok()).unwrap_or_default();
    let on_change = from.parse_with("OnChange", on_change);
    let file = from.object("File", |from| FileReference {
        target: from.text("Name").unwrap_or_default(),
        uid: from.parse_with("UID", parse_number).unwrap_or_default(),
        gid: from.parse_with("GID", parse_number).unwrap_or_default(),
        mode: from.number("Mode").unwrap_or(FileReference::DEFAULT_MODE),
        ..FileReference::default()
    });
    let target = if file.target == local_name(&name) { String::new() } else { file.target.clone() };
    let version = from.nonzero_number("Version").unwrap_or_default();
    let on_change = on_change.unwrap_or_default();
    FileReference { file_object, name, version, target, on_change, as_env: from.boolean("AsEnv"), ..file }
}

/// Restores the version and the on-change action from the previous spec, because Docker clients drop those keys.
/// Otherwise a reference would move to the current version, which would replace the tasks.
fn keep_versions(files: &mut [FileReference], before: &[FileReference]) {
    for file in files {
        // Preserve `as_env` from the previous reference with the same target, even if another secret now supplies the
        // value.
        let mut same_target = before.iter().filter(|old| old.display_target() == file.display_target());
        let old = same_target
            .clone()
            .find(|old| old.file_object == file.file_object)
            .or_else(|| same_target.next());
        file.as_env |= file.version == 0 && old.is_some_and(|old| old.as_env);
        let is_same = |old: &&FileReference| match file.file_object {
            FileObjectId(0) => old.name == file.name,
            id => old.file_object == id,
        };
        let Some(old) = before.iter().filter(is_same).max_by_key(|old| old.target == file.target) else {
            continue;
        };
        if file.version == 0 {
            file.version = old.version;
            if file.on_change == OnChange::default() {
                file.on_change = old.on_change.clone();
            }
        }
        if file.version == old.version {
            file.file_object = old.file_object;
            file.payload = old.payload;
            file.template = old.template;
        }
    }
}

fn parse_number(text: &str) -> Result<u32, String> {
    text.parse().map_err(|_| format!("`{text}` is not a numeric user or group ID"))
}

fn parse_seccomp(from: &mut Fields) -> Seccomp {
    let text = from.parse_with("Profile", |text| {
        let bytes = BASE64_STANDARD.decode(text).map_err(|error| error.to_string())?;
        String::from_utf8(bytes).map_err(|error| error.to_string())
    });
    match (from.text("Mode").as_deref(), text) {
        (None | Some("default"), None) => Seccomp::Default,
        (Some("unconfined"), None) => Seccomp::Unconfined,
        (Some("custom"), Some(text)) => Seccomp::Custom(text),
        _ => {
            from.reject("Mode", "expected default, unconfined, or custom with a Profile");
            Seccomp::Default
        }
    }
}

fn parse_userns(from: &mut Fields, key: &str) -> Userns {
    match from.text(key).as_deref() {
        None | Some("host") => Userns::Host,
        Some("auto") => Userns::Auto,
        Some(_) => {
            from.reject(key, "expected host or auto");
            Userns::Host
        }
    }
}

/// A line of `/etc/hosts`: an address and its names.
fn parse_hosts_line(line: &str) -> Result<Vec<(String, IpAddr)>, String> {
    let invalid = || format!("`{line}` is not ADDRESS NAME, for example 192.0.2.7 db");
    let mut fields = line.split_whitespace();
    let address: IpAddr = fields.next().and_then(parse_host_address).ok_or_else(invalid)?;
    let names: Vec<_> = fields.map(|name| (name.to_owned(), address)).collect();
    if names.is_empty() { Err(invalid()) } else { Ok(names) }
}

fn parse_ulimit(from: &mut Fields) -> (String, Ulimit) {
    let mut limit = |key: &str| {
        let limit = from.number::<i64>(key).unwrap_or(0);
        u64::try_from(limit).unwrap_or(Ulimit::UNLIMITED)
    };
    let ulimit = Ulimit { soft: limit("Soft"), hard: limit("Hard") };
    (from.text("Name").unwrap_or_default(), ulimit)
}

fn parse_device(from: &mut Fields) -> Device {
    let source = from.text("PathOnHost").unwrap_or_default();
    let target = from.text("PathInContainer");
    let access = from.text("CgroupPermissions");
    if !source.starts_with('/') {
        return Device { source, target: target.unwrap_or_default(), access: access.unwrap_or_default() };
    }
    let target = target.unwrap_or_else(|| source.clone());
    Device { source, target, access: access.unwrap_or_else(|| "rwm".into()) }
}
