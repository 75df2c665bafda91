//! `rswarm apply`, `delete` and `convert` on a real daemon.

use crate::sandbox::{CommandOutput, Node, Sandbox};
use std::fs;

const WEB: &str = "apiVersion: apps/v1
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
        image: rswarm/demo
        imagePullPolicy: IfNotPresent
        volumeMounts: [{name: settings, mountPath: /settings}]
      volumes: [{name: settings, configMap: {name: settings}}]
";

/// A directory of manifests. Its stack and its namespace have the same name.
struct Project<'a> {
    node: &'a Node<'a>,
    name: &'static str,
}

impl<'a> Project<'a> {
    fn new(node: &'a Node<'a>, name: &'static str) -> Self {
        fs::create_dir(node.sandbox.path(name)).unwrap();
        let project = Self { node, name };
        project.write("a.yaml", WEB);
        project.write_settings("one");
        project.write("z.yaml", &format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}}}}}"));
        project
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.node.sandbox.path(self.name).join(file), text).unwrap();
    }

    fn write_settings(&self, text: &str) {
        let header = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: settings}";
        self.write("b.yaml", &format!("{header}\ndata: {{text: {text}}}"));
    }

    fn run(&self, line: &str) -> CommandOutput {
        let line = line.replace("DIR", self.node.sandbox.path(self.name).to_str().unwrap());
        self.node.rswarm(&Vec::from_iter(["--namespace", self.name].into_iter().chain(line.split(' '))))
    }

    /// The ConfigMap's text in each task of a service.
    fn settings(&self, service: &str) -> Vec<String> {
        let read = |task: &str| {
            let pid =
                self.run(&format!("inspect --format {{{{.Status.ContainerStatus.PID}}}} {task}")).success();
            fs::read_to_string(format!("/proc/{}/root/settings/text", pid.trim())).unwrap()
        };
        self.run(&format!("service ps -q --filter desired-state=running {service}"))
            .out
            .lines()
            .map(read)
            .collect()
    }

    #[track_caller]
    fn assert_unchanged(&self, line: &str) {
        let output = self.run(line).success();
        assert!(output.contains("Deployment/web unchanged") && !output.contains("updated"), "{output}");
    }
}

#[test]
fn a_directory_is_applied_updated_rolled_back_and_deleted() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let shop = Project::new(&node, "shop");
    assert!(shop.run("convert -f DIR").success().contains("rswarm/demo"));
    assert!(shop.run("apply -f DIR --dry-run").success().contains("Deployment/web created (dry run)"));
    assert!(shop.run("apply -f DIR").success().contains("Deployment/web created"));
    assert_eq!(shop.settings("web"), ["one"; 3]);
    shop.assert_unchanged("apply -f DIR");

    shop.write_settings("two");
    shop.write("a.yaml", &WEB.replace("Policy", "Policyy"));
    shop.run("apply -f DIR").rejected(1, &["a.yaml:13", "`imagePullPolicy`"]);
    shop.write("a.yaml", WEB);
    shop.run("apply -f DIR --prune --skip configmap/settings").rejected(1, &["a.yaml:", "settings"]);
    shop.run("apply -f DIR --plan-out DIR/plan").success();
    assert_eq!(shop.settings("web"), ["one"; 3]);
    shop.run("service apply-plan DIR/plan").success();
    assert_eq!(shop.settings("web"), ["two"; 3]);
    shop.run("stack rollback shop").success();
    assert_eq!(shop.settings("web"), ["one"; 3]);
    shop.run("stack rollback shop --to 2 --plan-out DIR/plan").success();
    shop.run("service apply-plan DIR/plan").success();
    assert_eq!(shop.settings("web"), ["two"; 3]);

    let generator = "configMapGenerator: [{name: settings, literals: [text=three]}]";
    shop.write("kustomization.yaml", &format!("resources: [a.yaml]\nnamePrefix: new-\n{generator}"));
    shop.run("apply -f DIR").rejected(1, &["-k"]);
    assert!(shop.run("apply -k DIR --prune").success().contains("Deployment/web removed"));
    assert_eq!(shop.settings("new-web"), ["three"; 3]);
    shop.run("delete -k DIR").success();
    assert_eq!(shop.run("service ls -q").success(), "");
    shop.run("delete -k DIR").rejected(1, &["none of the objects exists"]);
}

#[test]
fn a_rendered_chart_runs_its_hooks_first_and_keeps_its_secrets() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let chart = Project::new(&node, "chart");
    let write_hook = |name: &str, hook: &str, argument: &str| {
        let metadata = format!("metadata: {{name: {name}, annotations: {{helm.sh/hook: '{hook}'}}}}");
        let pod = format!(
            "restartPolicy: Never, containers: [{{name: a, image: rswarm/demo, args: [{argument}]}}]"
        );
        let spec = format!("spec: {{backoffLimit: 0, template: {{spec: {{{pod}}}}}}}");
        chart.write(&format!("{name}.yaml"), &format!("apiVersion: batch/v1\nkind: Job\n{metadata}\n{spec}"));
    };
    let secret = "apiVersion: v1\nkind: Secret\nmetadata: {name: db}\nstringData: {password: first}";
    chart.write("secret.yaml", secret);
    write_hook("check", "test", "--unknown");
    write_hook("migrate", "pre-install,pre-upgrade", "--unknown");
    let failed = chart.run("apply -f DIR --timeout 20s");
    assert!(failed.code != 0 && failed.err.contains("later steps were not applied"), "{failed}");
    assert_eq!(chart.run("service ls --format {{.Name}}").success(), "migrate\n");

    write_hook("migrate", "pre-install,pre-upgrade", "--help");
    chart.run("apply -f DIR --timeout 20s").success();
    assert_eq!(chart.settings("web"), ["one"; 3]);
    chart.write("secret.yaml", &secret.replace("first", "second"));
    chart.assert_unchanged("apply -f DIR --keep-secrets");

    chart.write("Chart.yaml", "name: chart");
    chart.run("apply -f DIR").rejected(1, &["helm template"]);
}
