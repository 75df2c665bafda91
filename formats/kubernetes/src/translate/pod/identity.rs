//! A pod's names, DNS settings, host ports and service account.

use super::PodTranslator;
use super::env::DownwardValue;
use crate::json::Json;
use crate::object::Field;
use rswarm_control::model::{ContainerSpec, PortMode, PortSpec, Protocol, RuntimeOptions, TaskField};
use std::net::IpAddr;

/// The kernel's length limit for a hostname and for a domain name.
const NAME_MAX: usize = 64;
/// The longest name of a CronJob whose pod names always fit in a hostname.
const CRON_NAME_MAX: usize = 30;

impl PodTranslator<'_> {
    pub(super) fn pod_name(&self) -> DownwardValue {
        let name = self.template.object.name();
        match self.template.object.kind() {
            "Pod" => (name.into(), None),
            "StatefulSet" => (format!("{name}-"), Some(TaskField::Slot)),
            "CronJob"
                if name.len() <= CRON_NAME_MAX
                    && !self.is_indexed()
                    && self.spec["hostname"].is_null()
                    && !self.spec["hostNetwork"].is_true() =>
            {
                (String::new(), Some(TaskField::Hostname))
            }
            _ => (format!("{name}-"), Some(TaskField::Id)),
        }
    }

    pub(super) fn set_hostname(&mut self, container: &mut ContainerSpec) {
        if self.spec["hostNetwork"].is_true() {
            return;
        }
        let (prefix, suffix) = self.pod_name();
        let (mut hostname, length) = match (suffix, self.spec["hostname"].as_str()) {
            _ if self.is_indexed() && self.template.object.kind() == "CronJob" => {
                ("{{.Service.Name}}-{{.Task.Index}}".to_owned(), NAME_MAX)
            }
            _ if self.is_indexed() => (format!("{prefix:.58}{{{{.Task.Index}}}}"), prefix.len() + 5),
            (Some(TaskField::Slot), _) => (format!("{prefix:.58}{{{{.Task.Slot}}}}"), prefix.len() + 3),
            (_, Some(name)) => (name.to_owned(), name.len()),
            (None, None) => (format!("{prefix:.63}"), prefix.len()),
            (Some(TaskField::Hostname), None) => ("{{.Service.Name}}-{{.Task.ID}}".to_owned(), NAME_MAX),
            (Some(_), None) => (format!("{prefix:.50}{{{{.Task.ID}}}}"), prefix.len() + 13),
        };
        let subdomain =
            self.template.object.at("spec.serviceName").present().unwrap_or(self.spec.at("subdomain"));
        if !subdomain.text().is_empty() {
            let domain = format!("{}.{}.svc.cluster.local", subdomain.text(), self.context.namespace);
            if self.spec["setHostnameAsFQDN"].is_true() && length + domain.len() >= NAME_MAX {
                self.diagnostics.error(
                    &subdomain,
                    format!("the full hostname exceeds {NAME_MAX} characters; shorten it"),
                );
            } else if self.spec["setHostnameAsFQDN"].is_true() {
                hostname = format!("{hostname}.{domain}");
            } else if domain.len() > NAME_MAX {
                self.diagnostics.warn(
                    &subdomain,
                    format!("`hostname -f` omits a domain of more than {NAME_MAX} characters"),
                );
            } else {
                container.options.domainname = domain;
            }
        }
        container.hostname = Some(self.spec["hostnameOverride"].as_str().map_or(hostname, str::to_owned));
    }

    pub(super) fn set_dns(&mut self, options: &mut RuntimeOptions) {
        let config = self.spec.at("dnsConfig");
        let policy = self.spec.at("dnsPolicy");
        if *policy == "ClusterFirstWithHostNet" && options.host_network {
            self.diagnostics.warn(
                &policy,
                "a pod on the host network uses the node's DNS servers, and cannot resolve Services",
            );
        }
        if *policy == "Default" && !options.host_network {
            self.diagnostics.warn(
                &policy,
                "ignored: the names of Services resolve before the node's DNS servers are asked",
            );
        }
        options.dns.servers =
            config.at("nameservers").list().iter().filter_map(|it| self.parse_address(it)).collect();
        if *policy != "None" && !options.dns.servers.is_empty() {
            self.diagnostics.warn(
                &config.at("nameservers"),
                "these servers replace the node's DNS servers for names outside the cluster",
            );
        }
        options.dns.search = config["searches"].strings();
        for option in config["options"].items() {
            let name = option["name"].text();
            options
                .dns
                .options
                .push(option["value"].as_str().map_or(name.into(), |value| format!("{name}:{value}")));
        }
        for alias in self.spec.at("hostAliases").list() {
            let Some(address) = self.parse_address(&alias.at("ip")) else { continue };
            options.hosts.extend(alias["hostnames"].strings().into_iter().map(|name| (name, address)));
        }
    }

    pub(super) fn add_host_ports(&mut self, container: &Field<'_>, ports: &mut Vec<PortSpec>) {
        for port in container.at("ports").list() {
            let Some(target) = port["containerPort"].integer::<u16>() else { continue };
            // On the host network, treat each container port as a host port, so that pods that need the same port are
            // scheduled on different nodes.
            let published =
                port["hostPort"].integer::<u16>().or(self.spec["hostNetwork"].is_true().then_some(target));
            if published.is_none_or(|number| number == 0) {
                continue;
            }
            let Some(protocol) = Protocol::of(&port["protocol"].text().to_ascii_lowercase()) else {
                self.diagnostics.error(&port.at("protocol"), "a host port must be TCP or UDP");
                continue;
            };
            let host_ip = port
                .at("hostIP")
                .present()
                .and_then(|it| self.parse_address(&it))
                .filter(|it| !it.is_unspecified());
            let spec = PortSpec {
                protocol,
                target,
                published,
                mode: PortMode::Host,
                proxy_protocol: false,
                host_ip,
            };
            if !ports.contains(&spec) {
                ports.push(spec);
            }
        }
    }

    pub(super) fn service_account(&self) -> &str {
        self.spec["serviceAccountName"].as_str().or(self.spec["serviceAccount"].as_str()).unwrap_or("default")
    }

    pub(super) fn check_service_account(&mut self) {
        let name = self.service_account();
        let namespace = self.context.namespace;
        let account = self.context.get("ServiceAccount", name);
        let default = account.and_then(|it| it.0["automountServiceAccountToken"].as_bool());
        let wants_token = self.spec["automountServiceAccountToken"].as_bool().or(default).unwrap_or(true);
        let bindings =
            ["RoleBinding", "ClusterRoleBinding"].map(|kind| self.context.objects_of_kind(kind)).concat();
        let has_roles = bindings.iter().flat_map(|it| it.0["subjects"].items()).any(|it| {
            it["kind"] == "ServiceAccount"
                && it["name"] == name
                && ["", namespace].contains(&it["namespace"].text())
        });
        if wants_token && (has_roles || account.is_none() && name != "default") {
            let reason = if has_roles { "has roles" } else { "does not exist" };
            let message = format!(
                "service account {name} {reason}; the pod gets no token, and cannot use the Kubernetes API"
            );
            self.diagnostics.warn(&self.spec.at("serviceAccountName"), message);
        }
    }

    fn parse_address(&mut self, field: &Field<'_>) -> Option<IpAddr> {
        field.text().parse().map_err(|_| self.diagnostics.error(field, "must be an IP address")).ok()
    }
}
