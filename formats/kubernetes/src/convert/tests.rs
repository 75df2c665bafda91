use super::*;
use rswarm_formats::compose::{Options, read};
use rswarm_formats::files::{Files, ReadResult};

const MANIFESTS: &str = r#"
{apiVersion: v1, kind: ConfigMap, metadata: {name: site}, data: {site.conf: "a $uri\n\n  b\n"}}
---
{apiVersion: v1, kind: Secret, metadata: {name: db}, stringData: {password: hunter2}}
---
{apiVersion: v1, kind: Service, metadata: {name: front}, spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 81, targetPort: http}]}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: front, port: {number: 81}}}}]}}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: nginx:1
        args: ["no", "$HOME"]
        ports: [{name: http, containerPort: 8080}]
        env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}]
        resources: {limits: {cpu: 500m, memory: 64Mi}}
        volumeMounts: [{name: site, mountPath: /etc/site}, {name: tmp, mountPath: /tmp}]
      - {name: log, image: log, readinessProbe: {tcpSocket: {port: 1}}}
      initContainers: [{name: z, image: z, volumeMounts: [{name: tmp, mountPath: /t, readOnly: true}]}, {name: a, image: a}]
      volumes: [{name: site, configMap: {name: site}}, {name: tmp, emptyDir: {}}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec: {schedule: "@daily", jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}}}
"#;

#[test]
fn the_result_is_a_valid_stack_without_secrets_and_omissions_are_reported() {
    let mut diagnostics = Diagnostics::default();
    let text = to_compose(&crate::manifest::objects(MANIFESTS), &mut diagnostics);
    assert!(!text.contains("hunter2") && !text.contains("aHVudGVy"));
    expect_test::expect![[r#"
        Deployment/web: spec.template.spec.containers[0].env[0].valueFrom.secretKeyRef: the Secret's value is not copied; set SECRET_DB_PASSWORD when you deploy
        Deployment/web: spec.template.spec.containers[1].readinessProbe: not converted
    "#]].assert_eq(&diagnostics.to_string());

    let mut files = Files::default();
    files.contents.insert("compose.yaml".into(), text.clone().into());
    files.variables.insert("SECRET_DB_PASSWORD".into(), "x".into());
    let options =
        Options { files: vec!["compose.yaml".into()], name: Some("shop".into()), ..Default::default() };
    let stack = loop {
        match read(&files, &options) {
            ReadResult::Done(stack) => break stack,
            ReadResult::Needs(names) => {
                files.missing.extend(names.into_iter().map(|it| (it, "absent".into())))
            }
        }
    };
    assert!(stack.is_valid() && stack.cron_jobs.len() == 1, "{text}{:?}", stack.diagnostics);
    let web = &stack.services["shop_web"].spec;
    assert_eq!((web.mode.replicas(), web.task.resources.limits.memory_bytes), (Some(3), 64 << 20));
    assert_eq!((web.endpoint.ports[0].target, web.endpoint.http[0].port), (8080, 8080));
    assert_eq!(
        Vec::from_iter(web.task.containers.iter().map(|it| &it.image).filter(|it| it.len() == 1)),
        ["z", "a"]
    );
    assert_eq!(web.task.containers[0].args, ["no", "$HOME"]);
    assert_eq!(stack.file_objects[0].bytes.0.to_vec(), b"a $uri\n\n  b\n");
}
