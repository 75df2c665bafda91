//! Unmodified kubectl against the Kubernetes API.

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use std::path::PathBuf;
use std::process::{Command, Stdio};

const WEB: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - {name: web, image: rswarm/demo, args: [--port, '8080']}
      - {name: proxy, image: rswarm/demo, args: [--port, '9911', --no-echo, --print-every, 100ms]}
";

const DATABASE: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
      - {name: db, image: rswarm/demo, volumeMounts: [{name: data, mountPath: /data}, {name: logs, mountPath: /logs}]}
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  volumeClaimTemplates:
  - {metadata: {name: logs}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
";

/// Objects for which kubectl computes a patch even if nothing has changed, or that have derived fields.
const OTHERS: &str = "
apiVersion: v1
kind: Secret
metadata: {name: db}
stringData: {user: ann, password: one}
---
apiVersion: v1
kind: Secret
metadata: {name: readable, annotations: {meta.helm.sh/release-name: shop}}
stringData: {user: ann}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 8080}], publishNotReadyAddresses: false}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec: {podSelector: {matchLabels: {app: web}}, ingress: [{ports: [{port: 8080}]}]}
---
apiVersion: autoscaling/v1
kind: HorizontalPodAutoscaler
metadata: {name: none}
spec: {maxReplicas: 3, targetCPUUtilizationPercentage: 50, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: none}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: once}
spec:
  template:
    spec:
      restartPolicy: Never
      containers: [{name: once, image: rswarm/demo, command: [/rswarm, version], resources: {limits: {cpu: 0.5}}}]
---
apiVersion: v1
kind: Pod
metadata: {name: single}
spec: {hostNetwork: false, containers: [{name: single, image: rswarm/demo}]}
";

/// Whether a program is installed. If not, the test counts as skipped.
pub fn has_program(name: &str) -> bool {
    let is_installed =
        std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|it| it.join(name).exists());
    if !is_installed {
        rswarm_testing::skip_missing_program!("{name} is not installed");
    }
    is_installed
}

/// A user of Kubernetes clients, with a home directory and a kubeconfig.
pub struct KubeUser<'a> {
    node: &'a Node<'a>,
    pub home: PathBuf,
}

impl<'a> KubeUser<'a> {
    /// Opens `api-addr`, and creates a token with this role in all namespaces.
    pub fn new(node: &'a Node<'a>, role: &str) -> Self {
        node.rswarm(&["update", "--api-addr", ":2378"]).success();
        let home = node.sandbox.path(role);
        std::fs::create_dir_all(&home).expect("the sandbox is writable");
        let user = Self { node, home };
        user.write("kubeconfig", &node.rswarm(&["kubeconfig", "--role", role]).success());
        user
    }

    pub fn write(&self, file: &str, text: &str) {
        std::fs::write(self.home.join(file), text).expect("the sandbox is writable");
    }

    /// Runs a Bash script in the home directory and in the sandbox's network, for at most a minute.
    pub fn run(&self, script: &str) -> CommandOutput {
        let mut command = Command::new("timeout");
        command.args(["60", "bash", "-ec", script]).current_dir(&self.home).stdin(Stdio::null()).env_clear();
        command.env("HOME", &self.home).env("KUBECONFIG", self.home.join("kubeconfig"));
        command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
        let output = self.node.sandbox.inside(async |_| command.output()).expect("the shell runs");
        let [out, err] = [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
        CommandOutput { argv: vec![script.into()], code: output.status.code().unwrap_or(-1), out, err }
    }

    /// Runs a script, which must succeed and print `text`.
    #[track_caller]
    pub fn expect(&self, script: &str, text: &str) {
        let output = self.run(script);
        assert!(output.code == 0 && output.out.contains(text), "expected {text:?}: {output}");
    }
}

#[test]
fn kubectl_deploys_inspects_and_enters_a_workload() {
    let Some(sandbox) = has_program("kubectl").then(Sandbox::open).flatten() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let admin = KubeUser::new(&nodes[0], "admin");
    admin.write("web.yaml", WEB);
    let forward = r"kubectl port-forward deploy/web 18080:8080 >forward 2>&1 & trap 'kill $!' EXIT
        until grep -q Forwarding forward; do sleep .05; done
        for _ in 1 2; do exec 3<>/dev/tcp/127.0.0.1/18080; printf 'GET /healthz HTTP/1.0\r\n\r\n' >&3; grep -c '200 OK' <&3; done";
    for (script, text) in [
        ("kubectl version", "Server Version"),
        ("kubectl cluster-info", "is running"),
        ("kubectl apply -f web.yaml; kubectl rollout status deploy/web", "successfully rolled out"),
        ("kubectl apply -f web.yaml", "unchanged"),
        ("kubectl get pods", "2/2"),
        ("kubectl describe deploy/web", "2 available"),
        ("kubectl logs -f deploy/web -c proxy | head -20", " 9911"),
        (
            "kubectl exec deploy/web -c proxy -- /rswarm demo --fail-at-start --exit-code 7 || echo code $?",
            "code 7",
        ),
        (forward, "1\n1\n"),
        ("kubectl top pods", "web-"),
        ("kubectl top nodes", "Mi"),
        (
            "kubectl scale deploy/web --replicas 1; kubectl rollout restart deploy/web; kubectl rollout status deploy/web",
            "successfully",
        ),
        ("kubectl rollout undo deploy/web; kubectl rollout status deploy/web", "rolled back"),
        ("kubectl delete pods -l app=web; kubectl rollout status deploy/web", "deleted"),
        ("kubectl label nodes --all disk=ssd; kubectl get nodes -l disk=ssd -o name", "labeled\nnode/"),
    ] {
        admin.expect(script, text);
    }
    let operator = KubeUser::new(&nodes[0], "operator");
    let restart = "old=$(kubectl get pods -o name); kubectl rollout restart deploy/web; kubectl rollout status deploy/web
        kubectl get pods -o name | grep -vF \"$old\"";
    operator.expect(restart, "pod/web-");
    operator.expect(
        "kubectl scale deploy/web --replicas 2; kubectl rollout status deploy/web; kubectl get deploy",
        "2/2",
    );
    operator.run("kubectl set image deploy/web web=other").rejected(1, &["may not"]);
    let viewer = KubeUser::new(&nodes[0], "viewer");
    for script in [
        "scale deploy/web --replicas 3",
        "rollout restart deploy/web",
        "exec deploy/web -- /rswarm",
        "port-forward deploy/web 8080",
        "label nodes --all a=b",
    ] {
        // There is an error for each pod, and some may still be terminating.
        let output = viewer.run(&format!("kubectl {script}"));
        assert!(output.code == 1 && output.err.contains("may not"), "{output}");
    }
    viewer.expect("! kubectl delete pods --all 2>&1", "may not");
    admin.expect("kubectl drain -l disk=ssd; kubectl get nodes", "SchedulingDisabled");
    admin.expect(
        "kubectl uncordon -l disk=ssd; kubectl rollout status deploy/web; kubectl delete -f web.yaml",
        "deleted",
    );
}

#[test]
fn kubectl_and_native_commands_share_objects_roles_and_audit_records() {
    let Some(sandbox) = has_program("kubectl").then(Sandbox::open).flatten() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let rswarm = |line: &str| nodes[0].rswarm(&line.split(' ').collect::<Vec<_>>()).success();
    let [admin, operator, viewer] =
        ["admin", "operator", "viewer"].map(|role| KubeUser::new(&nodes[0], role));
    admin.write("web.yaml", WEB);
    admin.expect("kubectl apply -f web.yaml; kubectl annotate deploy/web team=a", "annotated");
    admin.expect("kubectl create cronjob report --image rswarm/demo --schedule @yearly", "created");

    rswarm("service update --env-add MODE=fast --hostname other web");
    admin.expect("kubectl rollout status deploy/web; kubectl set env deploy/web --list", "MODE=fast");
    admin.expect(
        "kubectl apply -f web.yaml; kubectl apply -f web.yaml",
        "configured\ndeployment.apps/web unchanged",
    );
    assert!(
        !rswarm("service inspect --format {{.Spec.TaskTemplate.ContainerSpec.Hostname}} web")
            .contains("other")
    );

    for (script, text) in [
        ("kubectl rollout undo deploy/web; kubectl get deploy/web -o yaml", "team: a"),
        ("kubectl rollout pause deploy/web; kubectl rollout resume deploy/web", "resumed"),
        (r#"kubectl patch cronjob report -p '{"spec": {"suspend": true}}'"#, "patched"),
        ("kubectl create job now --from cronjob/report", "created"),
    ] {
        operator.expect(script, text);
    }
    assert!(rswarm("audit --filter object=web").contains("service.rollback"));
    viewer.expect("! kubectl delete deploy/web 2>&1", "editor role");
    let denials = || rswarm("audit --filter object=web --filter result=denied");
    nodes[0].until("the denial is recorded", |_| denials().contains("service.write"));

    rswarm("service rm web");
    admin.expect("! kubectl get deploy/web 2>&1", "not found");
}

#[test]
fn other_clients_get_the_responses_that_they_expect() {
    let Some(sandbox) = has_program("kubectl").then(Sandbox::open).flatten() else { return };
    let node = sandbox.manager("n1");
    let [admin, viewer] = ["admin", "viewer"].map(|role| KubeUser::new(&node, role));
    admin.expect("kubectl create service clusterip web --tcp 80; kubectl create configmap web", "created");
    admin.expect("kubectl delete --raw /api/v1/namespaces/default/services/web", r#""kind":"Service""#);
    admin.expect("kubectl delete --raw /api/v1/namespaces/default/configmaps/web", r#""kind":"Status""#);

    let record = "kubectl create secret generic record --type helm.sh/release.v1; kubectl label secret record owner=helm";
    admin.expect(record, "labeled");
    let releases = "kubectl get secrets -l owner=helm -o json";
    admin.expect(releases, "record");
    assert!(viewer.run(releases).err.contains("Forbidden"));
    viewer.expect("kubectl get secrets -l owner=helm", "record");
}

#[test]
fn kubectl_deletes_a_namespace_after_its_claims() {
    let Some(sandbox) = has_program("kubectl").then(Sandbox::open).flatten() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let admin = KubeUser::new(&nodes[0], "admin");
    admin.write("db.yaml", DATABASE);
    admin.expect(
        "kubectl create ns shop; kubectl apply -n shop -f db.yaml; kubectl rollout status -n shop sts/db",
        "complete",
    );
    admin.expect("kubectl delete -n shop pvc data --wait=false; kubectl get -n shop pvc data", "Terminating");
    admin.expect("kubectl apply -n shop -f db.yaml; kubectl get -n shop pvc data", "Bound");
    admin.expect("kubectl delete -n shop -f db.yaml; kubectl get -n shop pvc -l app=db", "logs-db-0");
    admin.expect("! kubectl delete ns shop 2>&1", "claims with data: logs-db-0");
    admin.expect("kubectl delete pvc --all -n shop --wait=false", "deleted");
    // A namespace cannot be created while any node has one of its volumes.
    admin.expect("kubectl delete ns shop; kubectl create ns shop", "created");
}

#[test]
fn kubectl_migrates_to_server_side_apply_and_diffs_only_changes() {
    let Some(sandbox) = has_program("kubectl").then(Sandbox::open).flatten() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let admin = KubeUser::new(&nodes[0], "admin");
    admin.write("all.yaml", &[WEB, DATABASE, OTHERS].join("---"));
    let settle = "kubectl rollout status deploy/web; kubectl rollout status sts/db
        kubectl wait --for condition=Complete job/once; kubectl wait --for condition=Ready pod/single";
    // A diff also shows what the leader changes between kubectl's two requests, such as the `resourceVersion` of a
    // Secret whose deferred rollout starts. A difference that lasts times out.
    let settles_without_diff = "until kubectl diff -f all.yaml && kubectl diff --server-side -f all.yaml; do [ $? = 1 ]; done; echo same";
    let keys = "kubectl get secret db -o go-template='{{range $key, $_ := .data}}{{$key}} {{end}}.'";
    for (script, text) in [
        ("kubectl apply -f all.yaml", "created"),
        (settle, "pod/single"),
        (settles_without_diff, "same"),
        (r#"kubectl patch secret db -p '{"stringData": {"token": "two"}}'"#, "patched"),
        (
            "sed -i 's/user: ann, password: one/password: new/' all.yaml; ! kubectl diff -f all.yaml",
            "(after)",
        ),
        (
            "kubectl apply --server-side -f all.yaml 2>warnings; ! grep -i migrat warnings",
            "serverside-applied",
        ),
        (keys, "password token ."),
        (settles_without_diff, "same"),
        (
            "kubectl scale deploy/web --replicas 1; ! kubectl apply --server-side -f all.yaml 2>&1",
            r#"conflict with "kubectl" with subresource "scale" using apps/v1: .spec.replicas"#,
        ),
        (
            "kubectl apply --server-side --force-conflicts -f all.yaml; kubectl get deploy/web -o jsonpath='={.spec.replicas}'",
            "=2",
        ),
    ] {
        admin.expect(script, text);
    }
}

#[test]
fn concurrent_writes_all_succeed() {
    let Some(sandbox) = has_program("kubectl").then(Sandbox::open).flatten() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let admin = KubeUser::new(&nodes[0], "admin");
    admin.expect(
        "kubectl create configmap shared; for n in {1..6}; do kubectl create ns team-$n; done",
        "created",
    );
    // Each first workload needs the network that namespaces share, and each patch must start from the latest version.
    for script in [
        "seq 6 | xargs -P0 -I@ kubectl create -n team-@ deploy web --image rswarm/demo --replicas 0",
        "seq 6 | xargs -P0 -I@ kubectl expose -n team-@ deploy web --type NodePort --port 80",
        r#"seq 24 | xargs -P0 -I@ kubectl patch configmap shared -p '{"data": {"key-@": "x"}}'"#,
    ] {
        admin.expect(script, "");
    }
    admin.expect("kubectl get configmap shared -o go-template='{{len .data}} keys'", "24 keys");
}
