//! Unmodified Helm and k9s against the Kubernetes API.

use crate::kubectl::{KubeUser, has_program};
use crate::sandbox::Sandbox;

/// Replaces the test of `helm create`, whose image is not available, and adds a hook and a generated password.
const TEMPLATES: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: check, annotations: {helm.sh/hook: test}}
spec:
  restartPolicy: Never
  containers: [{name: check, image: rswarm/demo, command: [/rswarm, version]}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, annotations: {helm.sh/hook: "pre-install,pre-upgrade"}}
spec:
  template:
    spec:
      restartPolicy: Never
      containers: [{name: migrate, image: rswarm/demo, command: [/rswarm, version]}]
---
apiVersion: v1
kind: Secret
metadata: {name: db}
data:
  password: {{ lookup "v1" "Secret" .Release.Namespace "db" | dig "data" "password" (randAlpha 12 | b64enc) }}
"#;

const VALUES: &str = "
image: {repository: rswarm/demo, tag: latest}
readinessProbe: {periodSeconds: 1}
";

#[test]
fn helm_4_manages_a_release() {
    manage_release("helm");
}

#[test]
fn helm_3_manages_a_release() {
    manage_release("helm3");
}

fn manage_release(helm: &str) {
    let Some(sandbox) = (has_program(helm) && has_program("kubectl")).then(Sandbox::open).flatten() else {
        return;
    };
    let node = sandbox.manager("n1");
    let admin = KubeUser::new(&node, "admin");
    admin.run(&format!("{helm} create web")).success();
    admin.write("web/templates/tests/test-connection.yaml", TEMPLATES);
    admin.write("values.yaml", VALUES);
    let expect = |arguments: &str, text| admin.expect(&format!("{helm} -n shop {arguments}"), text);
    let get = |user: &KubeUser<'_>, object: &str, path: &str| {
        user.run(&format!("kubectl -n shop get {object} -o jsonpath='{{{path}}}'")).out
    };

    expect("install web ./web -f values.yaml --create-namespace --wait", "STATUS: deployed");
    assert_eq!(get(&admin, "job/migrate", ".status.succeeded"), "1");
    let password = get(&admin, "secret/db", ".data.password");
    assert_eq!(password.len(), 16, "{password}");
    admin.expect(r#"kubectl -n shop patch secret db -p '{"stringData": {"token": "two"}}'"#, "patched");
    admin.expect("kubectl -n shop annotate service web team=blue", "annotated");
    expect("upgrade web ./web -f values.yaml --set replicaCount=2,podLabels.v=two --wait", "REVISION: 2");
    assert_eq!(get(&admin, "secret/db", ".data.password"), password);
    assert_eq!(get(&admin, "deploy/web", ".status.updatedReplicas"), "2");
    assert_eq!(get(&admin, "replicasets", ".items[*].kind"), "ReplicaSet ReplicaSet", "one rollout");
    expect("test web", "Succeeded");
    expect("rollback web 1 --wait", "success");
    assert_eq!(get(&admin, "deploy/web", ".spec.replicas"), "1");
    assert_eq!(get(&admin, "secret/db", ".data.token"), "dHdv");
    assert_eq!(get(&admin, "service/web", ".metadata.annotations.team"), "blue");
    expect("list", "deployed");

    let viewer = KubeUser::new(&node, "viewer");
    assert_ne!(get(&viewer, "secret/db", ".data.password"), password);
    assert_ne!(viewer.run(&format!("{helm} -n shop get manifest web")).code, 0);
    viewer.run("kubectl -n shop delete deploy/web").rejected(1, &["Forbidden"]);
    expect("uninstall web --wait", "uninstalled");
    assert_eq!(get(&admin, "deployments,secrets", ".items[*].kind"), "");
}

#[test]
fn k9s_shows_new_pods_with_their_usage_and_logs() {
    let Some(sandbox) = (has_program("k9s") && has_program("script")).then(Sandbox::open).flatten() else {
        return;
    };
    let node = sandbox.manager("n1");
    let viewer = KubeUser::new(&node, "viewer");
    viewer.write("config.yaml", "k9s: {skipLatestRevCheck: true}");
    let session = r#"export TERM=xterm K9S_CONFIG_DIR=$HOME K9S_LOGS_DIR=$HOME
        see() { until grep -qs "$1" screen; do sleep .1; done; }
        { see Running; printf l; see UDP; printf '\003'; } |
            script -qfc 'stty cols 200 rows 40; k9s --splashless -c pods' screen"#;
    std::thread::scope(|scope| {
        scope.spawn(|| viewer.expect(session, "web-"));
        let screen = || std::fs::read(viewer.home.join("screen")).unwrap_or_default();
        node.until("k9s lists pods", |_| String::from_utf8_lossy(&screen()).contains("%CPU/R"));
        node.rswarm(&["service", "create", "-q", "--name", "web", "rswarm/demo"]).success();
    });
}
