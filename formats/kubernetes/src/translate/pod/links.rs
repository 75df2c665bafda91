//! Service links: the variables that describe the Services of a pod's namespace.

use super::PodTranslator;
use super::runtime::Runtime;
use crate::json::Json as _;
use crate::object::Object;
use rswarm_control::model::{ContainerSpec, EnvVar};

const VARIABLES_MAX: usize = 4096;

impl PodTranslator<'_> {
    /// Gives a container its links. Its own variables must have been translated.
    pub(super) fn add_service_links(&self, container: &mut ContainerSpec) {
        if !self.spec["enableServiceLinks"].is_true() {
            return;
        }
        let links = match self.runtime {
            Runtime::Current => {
                container.options.service_links = true;
                return;
            }
            Runtime::Legacy(Some(deployed)) => {
                let deployed = deployed.containers.iter().find(|other| other.name == container.name);
                deployed.map(|deployed| deployed_links(&deployed.env, &container.env)).unwrap_or_default()
            }
            Runtime::Legacy(None) => {
                let options = &container.options;
                let is_overridden = |link: &EnvVar| {
                    options.field_env.contains_key(&link.name)
                        || options.file_references().any(|(_, file)| file.as_env && file.target == link.name)
                };
                let all = self.context.objects_of_kind("Service").into_iter().flat_map(service_links);
                all.filter(|link| !is_overridden(link)).take(VARIABLES_MAX).collect()
            }
        };
        container.env.splice(..0, links);
    }
}

/// The links among the variables of a container in the legacy form, where they come before its `own`.
fn deployed_links(deployed: &[EnvVar], own: &[EnvVar]) -> Vec<EnvVar> {
    let is_link =
        |variable: &&EnvVar| variable.name.ends_with("_SERVICE_HOST") || variable.name.contains("_PORT");
    deployed.strip_suffix(own).unwrap_or(deployed).iter().take_while(is_link).cloned().collect()
}

/// The Docker link variables for a Service, such as `WEB_SERVICE_HOST`. They hold its DNS name, because its IP is not
/// allocated yet.
pub(crate) fn service_links(service: &Object) -> Vec<EnvVar> {
    let upper = |name: &str| name.to_ascii_uppercase().replace('-', "_");
    let host = service.name();
    let spec = &service.0["spec"];
    let mut variables = Vec::new();
    let mut add = |suffix: &str, value: &str| {
        variables.push(EnvVar { name: upper(&format!("{host}_{suffix}")), value: value.into() })
    };
    let has_address = spec["clusterIP"] != "None" && spec["type"] != "ExternalName";
    for (index, port) in spec["ports"].items().iter().enumerate().filter(|_| has_address) {
        let number = port["port"].to_string();
        let protocol = port["protocol"].text().to_ascii_lowercase();
        let url = format!("{protocol}://{host}:{number}");
        if index == 0 {
            add("SERVICE_HOST", host);
            add("SERVICE_PORT", &number);
            add("PORT", &url);
        }
        if let Some(name) = port["name"].as_str() {
            add(&format!("SERVICE_PORT_{name}"), &number);
        }
        for (suffix, value) in [("", &*url), ("_PROTO", &*protocol), ("_PORT", &*number), ("_ADDR", host)] {
            add(&format!("PORT_{number}_{protocol}{suffix}"), value);
        }
    }
    variables
}
