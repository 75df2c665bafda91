//! Syncs of Kubernetes manifests on a real daemon, against git's own server.

use crate::sync::{open, run, until};
use std::fs;

const WEB: &str = "apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 1
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: rswarm/demo
        volumeMounts: [{name: settings, mountPath: /settings}]
      volumes: [{name: settings, configMap: {name: settings}}]
";

fn overlay(text: &str, arguments: &str) -> String {
    format!(
        "resources: [../../base]
configMapGenerator: [{{name: settings, literals: [text={text}]}}]
patches:
- target: {{kind: Deployment}}
  patch: '[{{op: add, path: /spec/template/spec/containers/0/args, value: [{arguments}]}}]'
"
    )
}

#[test]
fn an_overlay_is_deployed_pruned_and_rolled_back() {
    let Some((sandbox, server)) = open() else { return };
    let node = &sandbox.manager("n1");
    let ok = |line: &str| run(node, line).success();
    let push = |text, arguments| {
        server.commit(&[("overlays/prod/kustomization.yaml", &overlay(text, arguments))]).unwrap()
    };
    let setting = || {
        let task = ok("service ps -q --filter desired-state=running web");
        let pid = ok(&format!("inspect --format {{{{.Status.ContainerStatus.PID}}}} {task}"));
        fs::read_to_string(format!("/proc/{}/root/settings/text", pid.trim())).unwrap()
    };
    server.commit(&[("base/web.yaml", WEB), ("base/kustomization.yaml", "resources: [web.yaml]")]).unwrap();
    push("one", "");

    let add = format!(
        "sync add {} --insecure --yes --name shop --path overlays/prod --drift-grace 1s",
        server.url()
    );
    run(node, &add).rejected(1, &["no Compose file", "--manifests"]);
    assert!(ok(&format!("{add} --manifests")).contains("shop: synced"));
    assert_eq!(setting(), "one");
    assert!(ok("sync diff shop").contains("No changes"));

    let account = "---\n{apiVersion: v1, kind: ServiceAccount, metadata: {name: robot}}";
    server.commit(&[("base/web.yaml", &format!("{WEB}{account}"))]).unwrap();
    let diff = ok("sync diff shop");
    assert!(diff.contains("+ ServiceAccount/robot") && !diff.contains("No changes"), "{diff}");

    push("two", "");
    ok("sync now shop");
    assert_eq!((setting(), ok("config ls -q").lines().count()), ("two".into(), 1));

    let scaled = run(node, "service scale -d web=2");
    assert!(scaled.code == 0 && scaled.err.contains("sync shop reverts that"), "{scaled}");
    until(node, "service ls", &["web", "1/1"]);

    push("three", "--fail-at-start");
    let failed = run(node, "sync now shop");
    assert_eq!(failed.code, 4, "{failed}");
    assert_eq!(setting(), "two");

    server.commit(&[("base/web.yaml", &WEB.replace("replicas", "replica"))]).unwrap();
    let invalid = run(node, "sync now shop");
    assert!(
        invalid.code == 1 && invalid.to_string().contains("base/web.yaml:1: Deployment/web: spec.replica"),
        "{invalid}"
    );

    ok("sync rm --with-stacks shop");
    assert_eq!(ok("service ls -q") + &ok("stack ls --format {{.Name}}"), "");
}

#[test]
fn manifests_are_deployed_beside_compose_files_only_on_request() {
    let Some((sandbox, server)) = open() else { return };
    let node = &sandbox.manager("n1");
    let ok = |line: &str| run(node, line).success();
    let settings = "{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {text: one}}";
    let compose = "services: {web: {image: rswarm/demo}}";
    server
        .commit(&[("app/web.yaml", WEB), ("blog/compose.yaml", compose), ("common/all.yaml", settings)])
        .unwrap();

    ok(&format!("sync add {} --insecure --yes --interval 1h", server.url()));
    assert_eq!(ok("service ls --format {{.Name}}"), "blog_web\n");
    let running = ok("service ps -q blog_web");

    ok("sync update stacks --manifests");
    ok("sync update stacks --deadline 5m");
    assert_eq!(ok("sync ls --format {{.Stack}}={{.State}}"), "app=synced\nblog=synced\ncommon=synced\n");
    assert_eq!(ok("service ps -q blog_web"), running);
}
