//! The Pod Security Standards, and the labels with which a namespace selects them
//! (<https://kubernetes.io/docs/concepts/security/pod-security-standards/>).

use crate::diagnostic::Diagnostics;
use crate::json::Json;
use crate::object::{Field, Object};
use std::fmt;

const LABEL_PREFIX: &str = "pod-security.kubernetes.io/";
const APPARMOR_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";
const LATEST_VERSION: u32 = u32::MAX;

const BASELINE_CAPABILITIES: &str = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE SETFCAP \
    SETGID SETPCAP SETUID SYS_CHROOT";
const RESTRICTED_VOLUMES: &str =
    "configMap csi downwardAPI emptyDir ephemeral image persistentVolumeClaim projected secret";
/// The safe sysctls, each with the minor version of Kubernetes that first allowed it.
const SYSCTLS: &[(u32, &str)] = &[
    (0, "kernel.shm_rmid_forced net.ipv4.ip_local_port_range net.ipv4.ip_unprivileged_port_start"),
    (0, "net.ipv4.tcp_syncookies net.ipv4.ping_group_range"),
    (27, "net.ipv4.ip_local_reserved_ports"),
    (29, "net.ipv4.tcp_keepalive_time net.ipv4.tcp_fin_timeout"),
    (29, "net.ipv4.tcp_keepalive_intvl net.ipv4.tcp_keepalive_probes"),
    (32, "net.ipv4.tcp_rmem net.ipv4.tcp_wmem"),
];
const SELINUX_TYPES: &[(u32, &str)] =
    &[(0, "container_t container_init_t container_kvm_t"), (31, "container_engine_t")];

/// The `baseline` or `restricted` Pod Security Standard. `privileged` is not represented, because it allows everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Standard {
    is_restricted: bool,
    /// The minor version of Kubernetes whose rules apply.
    version: u32,
}

/// A field that breaks a rule, and what the rule requires.
pub(crate) type Violation<'a> = (Field<'a>, &'static str);

impl Standard {
    /// The Pod Security Standard that a namespace's labels select for `mode` (`enforce` or `warn`). An invalid label
    /// selects the strictest standard.
    pub(crate) fn of(namespace: &Object, mode: &str) -> Option<Self> {
        let label = |suffix: &str| namespace.labels()[format!("{LABEL_PREFIX}{mode}{suffix}")].as_str();
        let level = label("").filter(|it| *it != "privileged")?;
        let version = label("-version").and_then(parse_version).unwrap_or(LATEST_VERSION);
        Some(Self { is_restricted: level != "baseline", version })
    }

    /// Returns the violations in a pod template, whose defaults must already be filled in.
    pub(crate) fn violations<'a>(self, template: &Field<'a>) -> Vec<Violation<'a>> {
        let spec = template.at("spec");
        let containers = ["containers", "initContainers", "ephemeralContainers"].map(|it| spec.at(it).list());
        let mut check = PodChecker {
            version: self.version,
            spec,
            containers: containers.concat(),
            violations: Vec::new(),
        };
        check.check_host_access();
        check.check_confinement(template);
        if self.is_restricted {
            check.check_restricted();
        }
        check.violations
    }
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = if self.is_restricted { "restricted" } else { "baseline" };
        match self.version {
            LATEST_VERSION => write!(f, "PodSecurity \"{level}:latest\""),
            minor => write!(f, "PodSecurity \"{level}:v1.{minor}\""),
        }
    }
}

/// Validates a Namespace's `pod-security.kubernetes.io/` labels.
pub(crate) fn check_labels(namespace: &Object, diagnostics: &mut Diagnostics) {
    for (key, value) in namespace.at("metadata.labels").map() {
        let Some(name) = key.strip_prefix(LABEL_PREFIX) else { continue };
        let mode = name.strip_suffix("-version").unwrap_or(name);
        if !["enforce", "warn", "audit"].contains(&mode) {
            diagnostics.error(&value, "unknown label; the modes are enforce, warn and audit");
        } else if mode != name && parse_version(value.text()).is_none() {
            diagnostics.error(&value, "must be `latest` or a version such as v1.34");
        } else if mode == name && !["privileged", "baseline", "restricted"].contains(&value.text()) {
            diagnostics.error(&value, "must be privileged, baseline or restricted");
        } else if name == "audit" && value.text() != "privileged" {
            diagnostics.warn(&value, "has no effect: the audit log does not record violations; use `warn`");
        }
    }
}

fn parse_version(text: &str) -> Option<u32> {
    if text == "latest" { Some(LATEST_VERSION) } else { text.strip_prefix("v1.")?.parse().ok() }
}

fn is_listed(list: &str, word: &str) -> bool {
    list.split(' ').any(|it| it == word)
}

struct PodChecker<'a> {
    version: u32,
    spec: Field<'a>,
    containers: Vec<Field<'a>>,
    violations: Vec<Violation<'a>>,
}

impl<'a> PodChecker<'a> {
    fn check_host_access(&mut self) {
        for name in ["hostNetwork", "hostPID", "hostIPC"] {
            self.forbid(self.spec.at(name), |it| it.is_true(), "must not be true");
        }
        for volume in self.spec.at("volumes").list() {
            self.forbid(volume.at("hostPath"), |_| true, "host paths are forbidden");
        }
        for container in self.containers.clone() {
            for port in container.at("ports").list() {
                self.forbid(port.at("hostPort"), |it| **it != 0, "host ports are forbidden");
            }
            let handlers = "livenessProbe readinessProbe startupProbe lifecycle.postStart lifecycle.preStop";
            let is_checked = self.version >= 34;
            for handler in handlers.split(' ').filter(|_| is_checked) {
                for host in ["httpGet.host", "tcpSocket.host"] {
                    self.forbid(container.at(handler).at(host), |it| !it.text().is_empty(), "must be empty");
                }
            }
        }
    }

    fn check_confinement(&mut self, template: &Field<'a>) {
        let version = self.version;
        let allows = |allowlist: &[(u32, &str)], it: &Field<'_>| {
            allowlist.iter().any(|row| row.0 <= version && is_listed(row.1, it.text()))
        };
        for context in self.security_contexts() {
            for name in ["privileged", "windowsOptions.hostProcess"] {
                self.forbid(context.at(name), |it| it.is_true(), "must not be true");
            }
            for capability in context.at("capabilities.add").list() {
                let is_extra = |it: &Field<'_>| !is_listed(BASELINE_CAPABILITIES, it.text());
                self.forbid(capability, is_extra, "only the default capabilities may be added");
            }
            for name in ["appArmorProfile.type", "seccompProfile.type"] {
                let is_unconfined = |it: &Field<'_>| !is_listed("RuntimeDefault Localhost", it.text());
                self.forbid(context.at(name), is_unconfined, "must be RuntimeDefault or Localhost");
            }
            let is_custom = |it: &Field<'_>| !allows(SELINUX_TYPES, it);
            self.forbid(context.at("seLinuxOptions.type"), is_custom, "must be a container type");
            for name in ["seLinuxOptions.user", "seLinuxOptions.role"] {
                self.forbid(context.at(name), |_| true, "must be empty");
            }
            self.forbid(context.at("procMount"), |it| it.text() != "Default", "must be Default");
            for sysctl in context.at("sysctls").list() {
                self.forbid(sysctl.at("name"), |it| !allows(SYSCTLS, it), "only safe sysctls may be set");
            }
        }
        for (key, profile) in template.at("metadata.annotations").map() {
            let is_unconfined = |it: &Field<'_>| {
                key.starts_with(APPARMOR_PREFIX)
                    && !["", "runtime/default"].contains(&it.text())
                    && !it.text().starts_with("localhost/")
            };
            self.forbid(profile, is_unconfined, "must be runtime/default or localhost/PROFILE");
        }
    }

    fn check_restricted(&mut self) {
        for (name, source) in self.spec.at("volumes").list().iter().flat_map(Field::map) {
            // Skip `hostPath`, which the baseline check has already reported.
            let is_other = !["name", "hostPath"].contains(&name) && !is_listed(RESTRICTED_VOLUMES, name);
            self.forbid(
                source,
                |_| is_other,
                "this type of volume is forbidden; use a PersistentVolumeClaim",
            );
        }
        let version = self.version;
        for context in self.security_contexts() {
            self.forbid(context.at("runAsNonRoot"), |it| !it.is_true(), "must be true");
            self.forbid(context.at("runAsUser"), |it| version >= 23 && **it == 0, "must not be 0");
        }
        let shared = self.spec.at("securityContext");
        for container_context in self.containers.iter().map(|it| it.at("securityContext")) {
            let is_unset = |name: &str| container_context.at(name).is_null() && shared.at(name).is_null();
            let escalates = container_context.at("allowPrivilegeEscalation");
            let added = container_context.at("capabilities.add");
            let drops_all = container_context.at("capabilities.drop").items().iter().any(|it| it == "ALL");
            let adds_others = added.items().iter().any(|it| it != "NET_BIND_SERVICE");
            for (since, is_broken, name, rule) in [
                (0, is_unset("runAsNonRoot"), "runAsNonRoot", "must be true, here or for the pod"),
                (8, escalates.as_bool() != Some(false), "allowPrivilegeEscalation", "must be false"),
                (19, is_unset("seccompProfile"), "seccompProfile", "must be set, here or for the pod"),
                (22, !drops_all, "capabilities.drop", "must include ALL"),
                (22, adds_others, "capabilities.add", "may include only NET_BIND_SERVICE"),
            ] {
                self.violations
                    .extend((is_broken && version >= since).then(|| (container_context.at(name), rule)));
            }
        }
    }

    /// The `securityContext` fields of the pod and of each container.
    fn security_contexts(&self) -> Vec<Field<'a>> {
        [&self.spec].into_iter().chain(&self.containers).map(|it| it.at("securityContext")).collect()
    }

    /// Records a violation if the field is set to a forbidden value.
    fn forbid(&mut self, field: Field<'a>, is_forbidden: impl Fn(&Field<'a>) -> bool, rule: &'static str) {
        if !field.is_null() && is_forbidden(&field) {
            self.violations.push((field, rule));
        }
    }
}
