//! Converts host ports, and the Services and Ingresses that lead to a workload.

use super::Converter;
use crate::json::Json;
use crate::object::Field;
use crate::selector;
use serde_json::{Value, json};

impl<'a> Converter<'a> {
    pub(super) fn add_endpoints(&mut self, template: &Field<'a>) {
        let containers = template.at("spec.containers").list();
        let declared: Value =
            containers.iter().flat_map(|it| self.take(&it.at("ports")).items().to_vec()).collect();
        if template.at("spec.hostNetwork").is_true() {
            self.take(&template.at("spec.hostNetwork"));
            return self.set("network_mode", "host");
        }
        for port in declared.items().iter().filter(|it| !it["hostPort"].is_null()) {
            self.publish(port, &port["hostPort"], &port["containerPort"], Some("host"));
        }
        let labels = template.at("metadata.labels");
        for service in self.objects_of_kind(template, "Service") {
            let required = &service.0["spec"]["selector"];
            if required.is_null() || !selector::contains_all(required, &labels) {
                continue;
            }
            let spec = service.at("spec");
            let mut mappings = Vec::new();
            let kind = self.take(&spec.at("type"));
            for port in spec.at("ports").list() {
                let named_port = declared.items().iter().find(|it| it["name"] == port["targetPort"]);
                let target = named_port.map_or(&port["targetPort"], |it| &it["containerPort"]);
                if !target.is_number() {
                    continue;
                }
                self.take(&port);
                let protocol = if port["protocol"] == "UDP" { "/udp" } else { "" };
                mappings.push(format!("{}:{target}{protocol}", port["port"]));
                match kind.text() {
                    "LoadBalancer" => self.publish(&port, &port["port"], target, None),
                    "NodePort" => self.publish(&port, &port["nodePort"], target, None),
                    _ => {}
                }
                self.add_routes(&port, target);
            }
            if spec["clusterIP"] == "None" {
                self.take(&spec.at("clusterIP"));
                mappings = vec!["headless".into()];
            }
            if !mappings.is_empty() {
                self.push("x-endpoints", format!("{}={}", service.name(), mappings.join(",")));
            }
        }
    }

    fn publish(&mut self, port: &Value, published: &Value, target: &Value, mode: Option<&str>) {
        let protocol = port["protocol"].as_str().filter(|it| *it != "TCP").map(str::to_lowercase);
        let host_ip = &port["hostIP"];
        self.push("ports", json!({"target": target, "published": published, "protocol": protocol, "mode": mode, "host_ip": host_ip}));
    }

    /// Adds the Ingress paths that lead to a Service's port.
    fn add_routes(&mut self, port: &Field<'a>, target: &Value) {
        let ingresses = self.objects_of_kind(port, "Ingress");
        for rule in ingresses.iter().flat_map(|it| it.at("spec.rules").list()) {
            for path in rule.at("http.paths").list() {
                let backend = path.at("backend.service");
                let is_port = backend["port"]["number"] == port["port"]
                    || port.get("name") == Some(&backend["port"]["name"]);
                if backend["name"] != port.object.name() || !is_port {
                    continue;
                }
                let [host, prefix, _] = [rule.at("host"), path.at("path"), backend].map(|it| self.take(&it));
                let has_tls =
                    rule.object.at("spec.tls").items().iter().any(|it| it["hosts"].items().contains(&host));
                let scheme = if has_tls { "https://" } else { "" };
                let host = host.as_str().unwrap_or("*");
                self.push(
                    "x-http",
                    format!("{scheme}{host}{}={target}", prefix.text().trim_end_matches('/')),
                );
                if let Some(annotations) = rule.object.at("metadata.annotations").present() {
                    self.diagnostics
                        .warn(&annotations, "not converted; add any access restrictions to `x-http`");
                }
            }
        }
    }
}
