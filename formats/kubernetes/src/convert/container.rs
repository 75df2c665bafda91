//! Converts a pod's containers, with their environment and files.

use super::{Converter, map_strings};
use crate::json::{Json, object_mut};
use crate::object::Field;
use crate::quantity;
use serde_json::{Value, json};

impl<'a> Converter<'a> {
    /// Converts a pod's containers. The first becomes the Compose service being built, and the others become services
    /// with `network_mode: service:NAME`.
    pub(super) fn add_containers(&mut self, name: &str, pod: &Field<'a>) {
        let init = pod.at("initContainers").list();
        let main = pod.at("containers").list();
        let mut previous = None;
        for (position, container) in init.iter().chain(main.iter().skip(1)).enumerate() {
            let key = format!("{name}-{}", container["name"].text());
            self.add_container(pod, container);
            self.set("network_mode", format!("service:{name}"));
            if position < init.len() {
                let keeps_running = self.take(&container.at("restartPolicy")) == "Always";
                self.set("x-role", if keeps_running { "sidecar" } else { "init" });
                self.set("depends_on", previous.replace(vec![key.clone()]));
            } else {
                self.set("x-role", "main");
            }
            self.finish_service(&key, container);
        }
        if let Some(first) = main.first() {
            self.add_container(pod, first);
        }
        self.copy(pod, "hostname=hostname dnsConfig.nameservers=dns dnsConfig.searches=dns_search");
    }

    fn add_container(&mut self, pod: &Field<'a>, container: &Field<'a>) {
        self.take(&container.at("name"));
        self.copy(
            container,
            "image=image workingDir=working_dir tty=tty securityContext.readOnlyRootFilesystem=read_only \
             securityContext.capabilities.add=cap_add securityContext.capabilities.drop=cap_drop",
        );
        self.copy_seconds(pod, "terminationGracePeriodSeconds=stop_grace_period");
        for (from, to) in [("limits", "limits"), ("requests", "reservations")] {
            let amounts = container.at("resources").at(from);
            self.copy_with(&amounts, &format!("cpu=deploy.resources.{to}.cpus"), |it| {
                Some((quantity::nanos(it)? as f64 / 1e9).to_string().into())
            });
            self.copy_with(&amounts, &format!("memory=deploy.resources.{to}.memory"), |it| {
                let bytes = quantity::units(it)?;
                Some(if bytes.is_multiple_of(1 << 20) {
                    format!("{}M", bytes >> 20).into()
                } else {
                    bytes.into()
                })
            });
        }
        let mut id = |key| {
            [container, pod]
                .map(|it| self.take(&it.at("securityContext").at(key)))
                .iter()
                .find_map(Value::as_u64)
        };
        let user = id("runAsUser")
            .map(|user| id("runAsGroup").map_or(user.to_string(), |group| format!("{user}:{group}")));
        self.set("user", user);
        self.add_health_check(&container.at("livenessProbe"));
        self.add_environment(container);
        for (from, to) in [("command", "entrypoint"), ("args", "command")] {
            let value = self.take_expanded(&container.at(from));
            self.set(to, value);
        }
        for mount in container.at("volumeMounts").list() {
            if self.add_mount(pod, &mount).is_some() {
                for key in ["name", "mountPath", "readOnly", "subPath"] {
                    self.take(&mount.at(key));
                }
            }
        }
    }

    fn add_health_check(&mut self, probe: &Field<'a>) {
        let Some(command) = probe.at("exec.command").present() else { return };
        let test = [vec!["CMD".to_owned()], self.take(&command).strings()].concat();
        self.set("healthcheck.test", test);
        self.copy(probe, "failureThreshold=healthcheck.retries");
        self.copy_seconds(
            probe,
            "periodSeconds=healthcheck.interval timeoutSeconds=healthcheck.timeout \
             initialDelaySeconds=healthcheck.start_period",
        );
    }

    fn add_environment(&mut self, container: &Field<'a>) {
        for source in container.at("envFrom").list() {
            let config = self.find("ConfigMap", &source.at("configMapRef.name"));
            let Some(object) = config.or_else(|| self.find("Secret", &source.at("secretRef.name"))) else {
                continue;
            };
            self.take(&source);
            for (key, data) in object.at("data").map() {
                let value = self.take(&data);
                let value =
                    if config.is_some() { value } else { self.secret_variable(&source, object.name(), key) };
                object_mut(&mut self.service, "environment")[format!("{}{key}", source["prefix"].text())] =
                    value;
            }
        }
        for variable in container.at("env").list() {
            let [config, secret] =
                ["configMapKeyRef", "secretKeyRef"].map(|key| variable.at("valueFrom").at(key));
            let mut data = |kind, reference: &Field<'a>| {
                let field = self.find(kind, &reference.at("name"))?.at("data").entry(reference["key"].text());
                Some(self.take(&field.present()?))
            };
            let value = match (data("ConfigMap", &config), data("Secret", &secret)) {
                (Some(value), _) => value,
                _ if !secret.is_null() => {
                    self.secret_variable(&secret, secret["name"].text(), secret["key"].text())
                }
                _ if variable["valueFrom"].is_null() => {
                    self.take_expanded(&variable.at("value")).text().into()
                }
                _ => continue,
            };
            self.take(&variable);
            object_mut(&mut self.service, "environment")[variable["name"].text()] = value;
        }
    }

    /// Consumes a field that supports Kubernetes' `$(NAME)` references and `$$` escapes, and escapes it for Compose.
    /// Warns about references, which Compose does not expand.
    fn take_expanded(&mut self, field: &Field<'a>) -> Value {
        let text = self.take(field).to_string();
        if self.service["environment"].entries().any(|(name, _)| text.contains(&format!("$({name})"))) {
            self.diagnostics.warn(field, "Compose does not expand `$(NAME)`; write the value instead");
        }
        map_strings(field, &|text| text.replace("$$", "$").replace('$', "$$"))
    }

    fn secret_variable(&mut self, field: &Field<'a>, secret: &str, key: &str) -> Value {
        let name = format!("SECRET_{secret}_{key}")
            .to_uppercase()
            .replace(|it: char| !it.is_ascii_alphanumeric(), "_");
        self.diagnostics.warn(field, format!("the Secret's value is not copied; set {name} when you deploy"));
        format!("${{{name}:?}}").into()
    }

    /// Converts a `volumeMounts` entry. Returns `None` if it has no Compose equivalent.
    fn add_mount(&mut self, pod: &Field<'a>, mount: &Field<'a>) -> Option<()> {
        let name = &mount["name"];
        let subpath = mount["subPath"].as_str();
        let mut entry =
            json!({"type": "volume", "target": mount["mountPath"], "read_only": mount["readOnly"]});
        entry["volume"] = subpath.map(|it| json!({"subpath": it})).into();
        let claims = pod.object.at("spec.volumeClaimTemplates").list();
        if let Some(claim) = claims.iter().find(|it| it["metadata"]["name"] == *name) {
            self.take(&claim.at("spec.accessModes"));
            let key = format!("{}-{}", name.text(), pod.object.name());
            self.declare("volumes", &key, json!({"name": format!("{key}-{{{{.Task.Slot}}}}")}));
            entry["source"] = key.into();
            self.push("volumes", entry);
            return Some(());
        }
        let volume = pod.at("volumes").list().into_iter().find(|it| it["name"] == *name)?;
        let (kind, source) = volume.map().into_iter().find(|(key, _)| *key != "name")?;
        self.take(&volume.at("name"));
        match kind {
            "configMap" => return self.add_files(mount, &source, "ConfigMap", "name"),
            "secret" => return self.add_files(mount, &source, "Secret", "secretName"),
            "persistentVolumeClaim" => {
                if let Some(claim) = self.find("PersistentVolumeClaim", &source.at("claimName")) {
                    self.take(&claim.at("spec.accessModes"));
                }
                entry["source"] = self.take(&source.at("claimName"));
                self.declare("volumes", entry["source"].text(), json!({}));
            }
            "hostPath" if subpath.is_none() => {
                (entry["type"], entry["source"]) = ("bind".into(), self.take(&source.at("path")))
            }
            "emptyDir" if subpath.is_none() => {
                let memory = if self.take(&source.at("medium")) == "Memory" { ",memory" } else { "" };
                let access = if mount["readOnly"].is_true() { ",readonly" } else { "" };
                self.push(
                    "x-scratch",
                    format!("name={},target={}{memory}{access}", name.text(), mount["mountPath"].text()),
                );
                return Some(());
            }
            _ => return None,
        }
        self.push("volumes", entry);
        Some(())
    }

    /// Mounts each key of a ConfigMap or Secret as a file.
    fn add_files(&mut self, mount: &Field<'a>, source: &Field<'a>, kind: &str, name_key: &str) -> Option<()> {
        let object = self.find(kind, &source.at(name_key))?;
        let mut added = None;
        for (key, data) in object.at("data").map() {
            let default_items = [json!({"key": key, "path": key})];
            for item in source["items"]
                .as_array()
                .map_or(&default_items[..], Vec::as_slice)
                .iter()
                .filter(|it| it["key"] == key)
            {
                let target = match (mount["mountPath"].text().trim_end_matches('/'), mount.get("subPath")) {
                    (directory, None) => format!("{directory}/{}", item["path"].text()),
                    (file, Some(subpath)) if *subpath == item["path"] => file.to_owned(),
                    _ => continue,
                };
                let name = format!("{}_{key}", object.name());
                let content = self.take(&data);
                let (section, definition) = if kind == "Secret" {
                    self.diagnostics.warn(
                        &data,
                        format!("the Secret's value is not copied; write the value to secrets/{name}"),
                    );
                    ("secrets", json!({"file": format!("secrets/{name}")}))
                } else {
                    ("configs", json!({"content": content}))
                };
                let mode = item["mode"].as_u64().or(source["defaultMode"].as_u64()).filter(|it| *it != 0o644);
                self.declare(section, &name, definition);
                self.push(
                    section,
                    json!({"source": name, "target": target, "mode": mode.map(|it| format!("0{it:o}"))}),
                );
                self.take(source);
                added = Some(());
            }
        }
        added
    }
}
