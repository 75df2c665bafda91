use crate::diagnostic::Diagnostics;
use crate::manifest::objects;
use crate::translate::context::Context;
use rswarm_control::model::{ContainerRole, FileObjectKind, TaskSpec};
use rswarm_control::state::State;

const SOURCES: &str = "
{apiVersion: v1, kind: ConfigMap, metadata: {name: app}, data: {A: '1', B: ''}}
---
{apiVersion: v1, kind: Secret, metadata: {name: db}, stringData: {A: hunter2}}";

/// The task and the diagnostics of a StatefulSet with these fields in its container and in its pod.
fn translate(container: &str, pod: &str, more: &str) -> (TaskSpec, String) {
    let all = objects(&format!(
        "{SOURCES}\n---\n{{apiVersion: apps/v1, kind: StatefulSet, metadata: {{name: web}}, spec: {{serviceName: web,
          selector: {{matchLabels: {{a: b}}}}, template: {{metadata: {{labels: {{a: b}}}},
          spec: {{containers: [{{name: app, image: x, {container}}}], {pod}}}}}}}}}\n{more}"
    ));
    let state = State::default();
    let mut diagnostics = Diagnostics::default();
    let result = crate::translate::translate(&Context::new("default", &state, &all), &mut diagnostics);
    let task = TaskSpec::clone(&result.workloads[0].service.spec.task);
    for (kind, file) in task.containers[0].options.file_references() {
        assert!(result.file_objects.iter().any(|it| it.kind == kind && it.name == file.name), "{file:?}");
    }
    (task, diagnostics.to_string())
}

fn files(task: &TaskSpec) -> Vec<String> {
    let all = task.containers[0].options.file_references();
    all.map(|(_, it)| format!("{}={}", it.path(FileObjectKind::Config), it.name)).collect()
}

#[test]
fn later_variables_win_and_secrets_stay_out_of_the_spec() {
    let env = "envFrom: [{configMapRef: {name: app}}, {secretRef: {name: db}}, {secretRef: {name: absent, optional: true}}],
        env: [{name: B, value: '$(B) -v'}, {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}},
          {name: CPUS, valueFrom: {resourceFieldRef: {resource: requests.cpu}}}], resources: {limits: {cpu: 1500m}}";
    let (task, diagnostics) = translate(env, "", "");
    assert_eq!(files(&task), ["$A=db_A", "$RSWARM_ORIGINAL_B=app_B"]);
    let values: Vec<_> = task.containers[0].env.iter().map(|it| it.value.as_str()).collect();
    assert_eq!(values, ["$(RSWARM_ORIGINAL_B) -v", "web-$(RSWARM_SLOT)", "2"]);
    assert_eq!((task.resources.reservations.nano_cpus, &*diagnostics), (1_500_000_000, ""));
    assert!(!format!("{task:?}").contains("hunter2"));
}

#[test]
fn a_subpath_mounts_one_key_over_a_directory_of_keys() {
    let (task, _) = translate(
        "volumeMounts: [{name: s, mountPath: /etc/app/A, subPath: A}, {name: c, mountPath: etc/app/}]",
        "volumes: [{name: c, configMap: {name: app}}, {name: s, secret: {secretName: db}}]",
        "",
    );
    assert_eq!(files(&task), ["/etc/app/A=db_A", "/etc/app/B=app_B"]);
    assert_eq!(task.containers[0].options.content_directories, ["/etc/app"]);
}

#[test]
fn containers_inherit_the_security_context_and_probes_find_named_ports() {
    let (task, _) = translate(
        "ports: [{name: web, containerPort: 81}], readinessProbe: {httpGet: {port: web, path: up, scheme: HTTPS}}",
        "securityContext: {runAsUser: 7}, initContainers: [{name: i, image: x, securityContext: {runAsUser: 0}},
          {name: s, image: x, restartPolicy: Always}]",
        "",
    );
    let all: Vec<_> = task.containers.iter().map(|it| (it.role, it.user.as_deref().unwrap())).collect();
    assert_eq!(all, [(ContainerRole::Main, "7"), (ContainerRole::Init, "0"), (ContainerRole::Sidecar, "7")]);
    assert_eq!(task.containers[0].readiness.as_ref().unwrap().probe.to_string(), "https /up:81");
    assert_eq!(task.containers[0].hostname.as_deref(), Some("web-{{.Task.Slot}}"));
}

#[test]
fn missing_references_and_unenforceable_restrictions_are_reported() {
    for (container, expected) in [
        ("envFrom: [{configMapRef: {name: absent}}]", "ConfigMap/absent does not exist"),
        ("env: [{name: X, valueFrom: {secretKeyRef: {name: db, key: X}}}]", "Secret/db has no key X"),
        (
            "securityContext: {seccompProfile: {type: Localhost, localhostProfile: a}}",
            "no seccomp profile files",
        ),
        ("securityContext: {seLinuxOptions: {level: s0}}", "SELinux"),
        ("livenessProbe: {tcpSocket: {port: 1, host: db}}", "only to the pod itself"),
    ] {
        let (_, diagnostics) = translate(container, "", "");
        assert!(diagnostics.contains(expected), "{diagnostics}");
    }
}
