//! Removes what a caller may not see from this machine's containers, images and events.

use super::LocalCall;
use rswarm_base::activity::NAMESPACE_ATTRIBUTE;
use rswarm_control::dispatch::assignment::has_strict_env;
use rswarm_control::model::{DEFAULT_NAMESPACE, TaskSpec, namespace_of};
use rswarm_control::rules::hidden::{Masking, REDACTED, VISIBLE_LABEL, contains_secret};
use rswarm_proto::v1 as pb;
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::sync::Arc;

impl LocalCall {
    /// The policy for hiding environment values in `namespace` from the caller.
    pub fn masking(&self, namespace: &str) -> Masking {
        let is_strict = match (self.full_state(), self.daemon.member()) {
            (Some(state), _) => has_strict_env(&state),
            (None, Ok(member)) => {
                // Be strict until the first assignment arrives. After that it is never empty, because it includes the
                // caller's own task.
                let assignment = member.agent().assignment();
                assignment.strict_env || assignment.tasks.is_empty()
            }
            (None, Err(_)) => true,
        };
        Masking::for_caller(&self.caller, namespace, is_strict)
    }

    /// Removes other namespaces' containers and networks.
    pub fn retain_visible(&self, response: &mut pb::ListContainersResponse) {
        if self.caller.sees_everything() {
            return;
        }
        response.containers.retain(|container| self.sees_container(&container.task, &container.name));
        let specs = response.containers.iter().filter_map(|it| it.assigned.as_ref()?.spec.as_ref());
        let joined: BTreeSet<&String> = specs.flat_map(|spec| &spec.networks).collect();
        response.networks.retain(|network| joined.contains(&network.id));
        for network in response.networks.iter_mut().filter(|network| !self.caller.sees(&network.name)) {
            let pb::Network { id, name, subnet, gateway, meta, .. } = std::mem::take(network);
            *network = pb::Network { id, name, subnet, gateway, meta, ..Default::default() };
        }
    }

    /// Hides a container's environment values and volume options.
    pub fn mask_container(&self, container: &mut pb::Container) {
        let masking = self.masking(namespace_of(&container.name));
        if masking == Masking::None {
            return;
        }
        // Redact health check output, which may contain the values of environment variables.
        let results = container.health_log.iter_mut().flat_map(|log| &mut log.results);
        results.for_each(|result| REDACTED.clone_into(&mut result.output));
        let (Some(task), state) = (&mut container.assigned, self.full_state()) else { return };
        let service = state.as_ref().and_then(|state| state.service(task.service.parse().ok()?));
        let visible = service.and_then(|it| it.spec.labels.get(VISIBLE_LABEL)).map_or("", String::as_str);
        let spec = task.spec.take().and_then(|spec| TaskSpec::try_from(spec).ok());
        task.spec = spec.map(|spec| (&*masking.mask_task(&Arc::new(spec), visible)).into());
    }

    /// Hides the environment values in an image's configuration.
    pub fn mask_image_config(&self, namespace: Option<&str>, config: Vec<u8>) -> Vec<u8> {
        match self.masking(namespace.unwrap_or(DEFAULT_NAMESPACE)) {
            Masking::None => config,
            masking => {
                mask_config(masking, serde_json::from_slice(&config).unwrap_or_default()).to_string().into()
            }
        }
    }

    /// Returns whether the caller sees an event, and hides the command line of an exec, which may contain a password.
    pub fn filter_event(&self, event: &mut pb::Event) -> bool {
        let namespace = match event.r#type.as_str() {
            "image" => {
                let attribute = event.attributes.iter().find(|it| it.name == NAMESPACE_ATTRIBUTE);
                attribute.map_or(DEFAULT_NAMESPACE, |it| &it.value)
            }
            // Hide the event from restricted callers: its container no longer exists, so its namespace is unknown.
            _ if event.name.is_empty() && !self.caller.sees_everything() => return false,
            _ => namespace_of(&event.name),
        };
        if self.predates_namespace(namespace, event.at_ms) {
            return false;
        }
        if let Some((action, _)) = event.action.split_once(": ")
            && self.masking(namespace) != Masking::None
        {
            event.action = format!("{action}: {REDACTED}");
        }
        self.caller.sees_namespace(namespace)
    }
}

fn mask_config(masking: Masking, mut config: Json) -> Json {
    for path in ["/config/Env", "/container_config/Env"] {
        for entry in config.pointer_mut(path).and_then(Json::as_array_mut).into_iter().flatten() {
            let variable = entry.as_str().and_then(|text| text.split_once('='));
            if let Some((name, _)) = variable.filter(|(name, value)| masking.hides(name, value, "")) {
                *entry = format!("{name}={REDACTED}").into();
            }
        }
    }
    let sets_hidden_value = |line: &str| {
        let mut variables = line.split_whitespace().filter_map(|it| it.split_once('='));
        contains_secret(line)
            || masking == Masking::Strict && line.to_uppercase().contains("ENV")
            || variables.any(|(name, value)| masking.hides(name, value, ""))
    };
    // Redact build instructions in the history and in `Cmd`, where Docker's classic builder records its last
    // instruction.
    for (list, path) in [("/history", "/created_by"), ("/container_config/Cmd", "")] {
        let entries = config.pointer_mut(list).and_then(Json::as_array_mut).into_iter().flatten();
        let lines = entries.filter_map(|entry| entry.pointer_mut(path));
        lines
            .filter(|line| line.as_str().is_some_and(sets_hidden_value))
            .for_each(|line| *line = REDACTED.into());
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_of_an_image_is_hidden_in_its_history_too() {
        let config = serde_json::json!({
            "config": { "Env": ["API_TOKEN=hunter2", "COLOR=blue"] },
            "history": [{ "created_by": "ENV API_TOKEN=hunter2" }, { "created_by": "ENV COLOR blue" }, { "created_by": "COPY . /" }],
        });
        for masking in [Masking::Patterns, Masking::Strict] {
            let text = mask_config(masking, config.clone()).to_string();
            let found = ["hunter2", "blue", "COPY"].map(|value| text.contains(value));
            assert_eq!(found, [false, masking == Masking::Patterns, true], "{text}");
        }
    }
}
