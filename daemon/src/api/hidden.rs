//! Redacts secrets from responses to clients with the viewer role.

use rswarm_control::hidden::{REDACTED, contains_secret, is_secret, is_secret_option};
use rswarm_proto::v1 as pb;
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// Hides the secrets of services, also in their earlier and pending specs.
pub fn services(services: &mut [pb::Service]) {
    for service in services {
        let previous = service.previous.iter_mut().filter_map(|revision| revision.spec.as_mut());
        let pending = service.pending.iter_mut().filter_map(|pending| pending.spec.as_mut());
        service.spec.iter_mut().chain(previous).chain(pending).for_each(mask_service_spec);
    }
}

/// Hides the secrets of a service's spec, or of a cron job's template.
pub fn mask_service_spec(spec: &mut pb::ServiceSpec) {
    spec.task.iter_mut().for_each(mask_task_spec);
    spec.spelling.iter_mut().for_each(|spelling| spelling.differences.clear());
}

/// Hides the secrets in the options of a volume.
pub fn mask_volume_options(options: &mut BTreeMap<String, String>) {
    for (_, value) in options.iter_mut().filter(|(name, value)| is_secret_option(name, value)) {
        REDACTED.clone_into(value);
    }
}

/// Hides the secrets in the environment of an image, and in the build steps that set them.
pub fn mask_image(image: &mut pb::ImageDetails) {
    let mut config: Json = serde_json::from_slice(&image.config).unwrap_or_default();
    for path in ["/config/Env", "/container_config/Env"] {
        for entry in config.pointer_mut(path).and_then(Json::as_array_mut).into_iter().flatten() {
            let variable = entry.as_str().and_then(|text| text.split_once('='));
            if let Some((name, _)) = variable.filter(|(name, value)| is_secret(name, value)) {
                *entry = format!("{name}={REDACTED}").into();
            }
        }
    }
    for step in config.get_mut("history").and_then(Json::as_array_mut).into_iter().flatten() {
        let sets_secret = |line: &str| {
            let mut variables = line.split_whitespace().filter_map(|it| it.split_once('='));
            contains_secret(line) || variables.any(|(name, value)| is_secret(name, value))
        };
        if let Some(line) = step.get_mut("created_by").filter(|line| line.as_str().is_some_and(sets_secret)) {
            *line = REDACTED.into();
        }
    }
    image.config = config.to_string().into();
}

/// Hides the hooks of a backup policy, which may contain a password, and the errors that may quote their output.
pub fn mask_backup_policy(policy: &mut pb::BackupPolicy) {
    let hooks = policy.spec.iter_mut().flat_map(|spec| [&mut spec.before, &mut spec.after]);
    hooks.filter(|hook| !hook.is_empty()).for_each(|hook| *hook = vec![REDACTED.to_owned()]);
    let errors = policy.last.iter_mut().chain(&mut policy.last_stored).map(|result| &mut result.error);
    let failures = policy.repositories.iter_mut().filter_map(|it| it.failure.as_mut());
    let errors = errors.chain(policy.verified.iter_mut().chain(failures).map(|verified| &mut verified.error));
    errors.filter(|error| !error.is_empty()).for_each(|error| REDACTED.clone_into(error));
}

/// Hides the command line of an exec and the error of a backup, which may contain a password.
pub fn mask_event(event: &mut pb::Event) {
    if event.r#type == "backup" {
        event.attributes.retain(|attribute| attribute.name != "error");
    }
    if let Some((action, _)) = event.action.split_once(": ").filter(|(action, _)| action.starts_with("exec_"))
    {
        event.action = format!("{action}: {REDACTED}");
    }
}

/// Hides the secrets of tasks.
pub fn tasks(tasks: &mut [pb::Task]) {
    tasks.iter_mut().filter_map(|task| task.spec.as_mut()).for_each(mask_task_spec);
}

/// Hides the secrets of a node's containers.
pub fn containers(containers: &mut [pb::Container]) {
    // A health check may print the variables that it uses.
    let health_logs = containers.iter_mut().filter_map(|container| container.health_log.as_mut());
    health_logs.flat_map(|log| &mut log.results).for_each(|result| REDACTED.clone_into(&mut result.output));
    let assigned = containers.iter_mut().filter_map(|container| container.assigned.as_mut());
    assigned.filter_map(|task| task.spec.as_mut()).for_each(mask_task_spec);
}

fn mask_task_spec(spec: &mut pb::TaskSpec) {
    for variable in spec.containers.iter_mut().flat_map(|container| &mut container.env) {
        if is_secret(&variable.name, &variable.value) {
            REDACTED.clone_into(&mut variable.value);
        }
    }
    for mount in spec.containers.iter_mut().flat_map(|container| &mut container.mounts) {
        if let Some(pb::mount::Kind::Volume(volume)) = &mut mount.kind {
            mask_volume_options(&mut volume.options);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secrets_of_an_image_are_hidden_in_its_history_too() {
        let config = serde_json::json!({
            "config": { "Env": ["API_TOKEN=hunter2", "PATH=/bin"] },
            "history": [{ "created_by": "ENV API_TOKEN=hunter2" }, { "created_by": "COPY . /app" }],
        });
        let mut details = pb::ImageDetails { config: config.to_string().into(), ..Default::default() };
        mask_image(&mut details);
        let text = String::from_utf8_lossy(&details.config);
        assert!(!text.contains("hunter2") && text.contains("PATH=/bin") && text.contains("COPY"), "{text}");
    }

    #[test]
    fn the_output_of_health_checks_is_hidden() {
        let result = pb::health_log::Result { output: "hunter2".into(), ..Default::default() };
        let health_log = Some(pb::HealthLog { results: vec![result], failing_streak: 0 });
        let mut listed = [pb::Container { health_log, ..Default::default() }];
        containers(&mut listed);
        assert!(!format!("{listed:?}").contains("hunter2") && is_secret("RABBITMQ_ERLANG_COOKIE", "x"));
    }

    #[test]
    fn backup_hooks_and_their_output_are_hidden() {
        let spec = Some(pb::BackupSpec { before: vec!["-phunter2".into()], ..Default::default() });
        let last = Some(pb::BackupResult { error: "hunter2".into(), ..Default::default() });
        let mut policy = pb::BackupPolicy { spec, last, ..Default::default() };
        mask_backup_policy(&mut policy);
        assert!(!format!("{policy:?}").contains("hunter2"));
    }

    #[test]
    fn former_specs_are_hidden_too() {
        let variable = |name: &str| pb::EnvVar { name: name.into(), value: "hunter2".into() };
        let container =
            pb::ContainerSpec { env: vec![variable("PASSWORD"), variable("USER")], ..Default::default() };
        let task = pb::TaskSpec { containers: vec![container], ..Default::default() };
        let spec = pb::ServiceSpec { task: Some(task), ..Default::default() };
        let previous = vec![pb::Revision { spec: Some(spec.clone()), ..Default::default() }];
        let pending = Some(pb::PendingSpec { spec: Some(spec.clone()), ..Default::default() });
        let mut all = [pb::Service { spec: Some(spec), previous, pending, ..Default::default() }];
        services(&mut all);
        let [service] = all;
        let former = service.previous.into_iter().filter_map(|revision| revision.spec);
        for spec in service.spec.into_iter().chain(former).chain(service.pending.and_then(|it| it.spec)) {
            let task = spec.task.expect("a task");
            let env = &task.containers[0].env;
            assert_eq!((env[0].value.as_str(), env[1].value.as_str()), (REDACTED, "hunter2"));
        }
    }
}
