//! Security contexts and host namespaces. rswarm's stricter defaults apply to whatever a manifest omits.

use super::PodTranslator;
use crate::json::Json;
use crate::object::Field;
use rswarm_control::model::{ContainerSpec, RuntimeOptions, Seccomp, Userns};
use rswarm_formats::short::normalize_capability;

impl PodTranslator<'_> {
    pub(super) fn set_security(&mut self, from: &Field<'_>, container: &mut ContainerSpec) {
        let container_context = from.at("securityContext");
        let shared = self.spec.at("securityContext");
        let setting = |name| container_context.at(name).present().unwrap_or_else(|| shared.at(name));
        container.user = self.parse_id(&setting("runAsUser")).map(|id| id.to_string());
        container.read_only = container_context["readOnlyRootFilesystem"].is_true();
        let options = &mut container.options;
        options.run_as_group = self.parse_id(&setting("runAsGroup"));
        options.run_as_non_root = setting("runAsNonRoot").is_true();
        options.fs_group = self.parse_id(&shared.at("fsGroup"));
        let groups = shared.at("supplementalGroups").list();
        options.groups = groups.iter().filter_map(|it| Some(self.parse_id(it)?.to_string())).collect();
        // `Strict` requires `runAsGroup`, because the image's group memberships are ignored only when a primary group
        // is set.
        if shared["supplementalGroupsPolicy"] == "Strict" && options.run_as_group.is_none() {
            self.diagnostics
                .error(&shared.at("supplementalGroupsPolicy"), "`Strict` needs runAsGroup; set it");
        }
        options.privileged = container_context["privileged"].is_true();
        options.new_privileges = container_context["allowPrivilegeEscalation"].is_true();
        [options.cap_add, options.cap_drop] = ["add", "drop"].map(|list| {
            container_context["capabilities"][list]
                .items()
                .iter()
                .map(|it| normalize_capability(it.text()))
                .collect()
        });
        let sysctls = shared["sysctls"].items().iter();
        options.sysctls = sysctls.map(|it| (it["name"].text().into(), it["value"].text().into())).collect();
        if container_context["procMount"] == "Unmasked" {
            self.diagnostics.warn(
                &container_context.at("procMount"),
                "/proc stays masked unless the container is privileged",
            );
        }
        let selinux = setting("seLinuxOptions");
        if selinux.entries().next().is_some() && !matches!(selinux["type"].text(), "spc_t" | "unconfined_t") {
            self.diagnostics.error(&selinux, "rswarm does not enforce SELinux labels; remove them");
        }
        let seccomp = setting("seccompProfile");
        match seccomp["type"].text() {
            "" | "RuntimeDefault" => {}
            "Unconfined" => options.seccomp = Seccomp::Unconfined,
            _ => self
                .diagnostics
                .error(&seccomp, "nodes have no seccomp profile files; use RuntimeDefault or Unconfined"),
        }
        options.apparmor = self.apparmor_profile(&setting("appArmorProfile"), &container.name);
        self.set_namespaces(container);
    }

    fn set_namespaces(&mut self, container: &mut ContainerSpec) {
        let options = &mut container.options;
        [options.host_network, options.host_pid, options.host_ipc] =
            ["hostNetwork", "hostPID", "hostIPC"].map(|name| self.spec[name].is_true());
        if self.spec["hostUsers"].as_bool() == Some(false) {
            options.userns = Userns::Auto;
        }
        // Run an init process to reap zombies, as Kubernetes' pause process does in a shared PID namespace.
        container.init = self.spec["shareProcessNamespace"].is_true();
        if container.init && !self.task.containers.is_empty() {
            self.diagnostics.warn(
                &self.spec.at("shareProcessNamespace"),
                "containers cannot see or signal each other's processes",
            );
        }
        if !matches!(self.spec["os"]["name"].text(), "" | "linux") {
            self.diagnostics.error(&self.spec.at("os"), "rswarm runs only Linux containers");
        }
    }

    fn apparmor_profile(&mut self, field: &Field<'_>, container: &str) -> String {
        let key = format!("container.apparmor.security.beta.kubernetes.io/{container}");
        let annotation = self.template.at("metadata.annotations").entry(&key);
        let legacy = annotation.text().split_once('/').unwrap_or((annotation.text(), ""));
        match field["type"].as_str().map_or(legacy, |kind| (kind, field["localhostProfile"].text())) {
            ("" | "RuntimeDefault" | "runtime", _) => String::new(),
            ("Unconfined" | "unconfined", _) => RuntimeOptions::UNCONFINED.into(),
            ("Localhost" | "localhost", name) if !name.is_empty() => name.into(),
            _ => {
                let source_field = if field.is_null() { &annotation } else { field };
                self.diagnostics.error(
                    source_field,
                    "expected the runtime's default, unconfined, or the name of an AppArmor profile on the node",
                );
                String::new()
            }
        }
    }

    fn parse_id(&mut self, field: &Field<'_>) -> Option<u32> {
        let id = field.integer::<i32>().and_then(|id| id.try_into().ok());
        if id.is_none() && !field.is_null() {
            self.diagnostics.error(field, format!("must be between 0 and {}", i32::MAX));
        }
        id
    }
}
