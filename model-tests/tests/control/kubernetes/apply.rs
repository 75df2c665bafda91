//! Server-side apply, and the owners that all writes record.

use super::*;
use rswarm_kubernetes::json::Json;
use rswarm_kubernetes::ownership::FieldManager;
use rswarm_kubernetes::{patch, status};
use serde_json::{Value, json};

fn apply(name: &str, yaml: &str) -> Write {
    let manager = FieldManager { name: name.into(), applies: true, ..FieldManager::default() };
    Write { field_manager: Some(manager), ..api(yaml) }
}

fn force(name: &str, yaml: &str) -> Write {
    let write = apply(name, yaml);
    Write {
        field_manager: write.field_manager.clone().map(|it| FieldManager { forces: true, ..it }),
        ..write
    }
}

fn update(name: &str, object: Object) -> Write {
    let field_manager = Some(FieldManager { name: name.into(), ..FieldManager::default() });
    Write { field_manager, objects: vec![(object, None)], namespace: "default".into(), ..Write::default() }
}

fn parse(yaml: &str) -> Object {
    api(yaml).objects.remove(0).0
}

fn secret_with(entries: &str) -> String {
    object("v1", "Secret", "db", &format!("stringData: {{{entries}}}"))
}

impl Cluster {
    fn get(&self, kind: &str, name: &str) -> Object {
        status::get(&self.state, Resource::for_kind(kind).unwrap(), "default", name).unwrap()
    }

    #[track_caller]
    fn patch(&mut self, manager: &str, kind: &str, name: &str, patch: Value) {
        let mut object = self.get(kind, name);
        patch::strategic(kind, &mut object.0, &patch).unwrap();
        self.write(update(manager, object));
    }

    fn conflicts(&self, mut write: Write) -> Vec<String> {
        write.authorize(&Caller::root()).unwrap();
        let plan = plan(&self.state, &Caller::root(), &write, NOW, WallTime(NOW.0)).unwrap();
        assert_eq!(plan.diagnostics.has_errors(), !plan.conflicts.is_empty(), "{}", plan.diagnostics);
        plan.conflicts.iter().map(|it| format!("{}: {}", it.manager, it.path)).collect()
    }

    fn secret_values(&self) -> String {
        let values = &self.state.manifest("default", "Secret", "db").unwrap().values;
        let text = |id| String::from_utf8_lossy(&self.state.payload(id).unwrap().bytes.0).into_owned();
        Vec::from_iter(values.iter().map(|(key, id)| format!("{key}={}", text(*id)))).join(" ")
    }

    /// What `kubectl diff` compares for a write of one object.
    fn diff(&self, write: Write) -> [Object; 2] {
        let key = ObjectKey { namespace: "default".into(), ..write.objects[0].0.key() };
        let current = self.get(&key.kind, &key.name);
        let mut after = self.clone();
        after.write(write);
        let result = dry_run_result(written_object(&self.state, &after.state, &key).unwrap(), &current);
        [current, result].map(|mut it| {
            rswarm_kubernetes::json::remove(&mut it.0["metadata"], "managedFields");
            it
        })
    }
}

#[test]
fn an_apply_removes_only_what_its_manager_applied_before() {
    let mut cluster = Cluster::new();
    cluster.write(apply("helm", &secret_with("a: hunter1, b: hunter2")));
    let added = json!({"metadata": {"annotations": {"allow": "office"}}, "stringData": {"c": "hunter3"}});
    cluster.patch("kubectl-patch", "Secret", "db", added);
    cluster.write(apply("helm", &secret_with("a: hunter4")));
    assert_eq!(cluster.secret_values(), "a=hunter4 c=hunter3");
    let read = cluster.get("Secret", "db");
    assert_eq!(read.annotation("allow"), Some("office"));
    assert_eq!(read.0["metadata"]["managedFields"][0]["fieldsV1"], json!({"f:data": {"f:a": {}}}));
    assert!(!["hunter", "aHVudGVy"].iter().any(|it| read.0.to_string().contains(it)), "{}", read.0);
    assert!(!cluster.write(apply("helm", &secret_with("a: hunter4"))), "a repeated apply writes nothing");
}

#[test]
fn a_field_is_shared_by_equal_values_and_taken_only_by_force() {
    let mut cluster = Cluster::new();
    cluster.write(apply("one", &secret_with("a: x, b: x")));
    cluster.write(apply("two", &secret_with("a: x")));
    assert_eq!(
        cluster.conflicts(apply("two", &secret_with("a: z, b: z"))),
        [r#""one": .data.a"#, r#""one": .data.b"#]
    );
    cluster.write(apply("one", &secret_with("b: x")));
    assert_eq!(cluster.secret_values(), "a=x b=x");
    cluster.write(force("two", &secret_with("b: z")));
    assert_eq!(cluster.secret_values(), "b=z");
    assert_eq!(cluster.conflicts(apply("one", &secret_with("b: x"))), [r#""two": .data.b"#]);
}

#[test]
fn list_items_have_their_own_owners() {
    let sidecar = PLAIN.replace("}]}]", "}]}, {name: proxy, image: proxy}]");
    let mut cluster = Cluster::new();
    let web = deployment("web", &sidecar);
    cluster.write(apply("helm", &web));
    let containers =
        json!([{"name": "app", "env": [{"name": "DEBUG", "value": "1"}]}, {"name": "proxy", "image": "new"}]);
    cluster.patch(
        "kubectl-set",
        "Deployment",
        "web",
        json!({"spec": {"template": {"spec": {"containers": containers}}}}),
    );
    assert_eq!(
        cluster.conflicts(apply("helm", &web)),
        [r#""kubectl-set" using apps/v1: .spec.template.spec.containers[name="proxy"].image"#]
    );
    cluster.write(apply("helm", &deployment("web", &PLAIN.replace("MODE", "LEVEL"))));
    let containers = cluster.service("web").spec.task.containers.clone();
    let names = Vec::from_iter(containers[0].env.iter().map(|it| it.name.as_str()));
    assert_eq!((containers.len(), names), (1, vec!["DEBUG", "LEVEL"]));
}

#[test]
fn applying_a_zero_value_conflicts_with_the_owner_of_the_field() {
    let mut cluster = Cluster::new();
    let web = deployment("web", PLAIN);
    cluster.write(apply("helm", &web));
    cluster.patch("kubectl-edit", "Deployment", "web", json!({"spec": {"minReadySeconds": 5}}));
    let zero = web.replace("replicas: 2", "replicas: 2, minReadySeconds: 0");
    assert_eq!(
        cluster.conflicts(apply("helm", &zero)),
        [r#""kubectl-edit" using apps/v1: .spec.minReadySeconds"#]
    );
}

#[test]
fn defaults_and_derived_fields_never_get_in_the_way() {
    let mut cluster = Cluster::new();
    let web = deployment("web", PLAIN);
    let probed = web.replace("image: app", "image: app, livenessProbe: {tcpSocket: {port: 80}}");
    cluster.write(apply("helm", &probed.replace("replicas: 2, ", "")));
    cluster.patch("kubectl-label", "Deployment", "web", json!({"metadata": {"labels": {"a": "b"}}}));
    cluster.write(apply("helm", &web.replace("replicas: 2", "replicas: 2, strategy: {type: Recreate}")));
    assert_eq!(cluster.column("Deployment", "spec.strategy"), "{type:Recreate}");

    let service = |kind: &str| {
        object(
            "v1",
            "Service",
            "web",
            &format!("spec: {{type: {kind}, selector: {{app: web}}, ports: [{{port: 80}}]}}"),
        )
    };
    cluster.write(apply("helm", &service("NodePort")));
    cluster.patch("kubectl-label", "Service", "web", json!({"metadata": {"labels": {"a": "b"}}}));
    cluster.write(apply("helm", &service("ClusterIP")));
    assert!(cluster.service("web").endpoint.ports.is_empty());
}

#[test]
fn a_partial_apply_keeps_the_count_that_an_operator_chose() {
    let mut cluster = Cluster::new();
    cluster.write(apply("helm", &deployment("web", PLAIN)));
    cluster.submit(&Request::ScaleService { service: "web".into(), replicas: 5 });
    cluster.write(apply("other", &object("apps/v1", "Deployment", "web, labels: {a: b}", "")));
    assert_eq!(["spec.replicas", "metadata.labels.a"].map(|it| cluster.column("Deployment", it)), ["5", "b"]);
}

#[test]
fn an_object_without_managers_keeps_its_fields() {
    let mut cluster = Cluster::new();
    cluster.write(stack(&secret_with("a: x, b: x")));
    cluster.patch("kubectl-patch", "Secret", "db", json!({"stringData": {"c": "x"}}));
    assert_eq!(
        cluster.conflicts(apply("helm", &secret_with("a: z"))),
        [r#""before-first-apply" using v1: .data.a"#]
    );
    cluster.write(apply("helm", &secret_with("d: x")));
    assert_eq!(cluster.secret_values(), "a=x b=x c=x d=x");
}

#[test]
fn kubectl_takes_over_the_fields_of_client_side_apply() {
    let mut cluster = Cluster::new();
    let mut secret = parse(&secret_with("a: x, b: x, c: x"));
    let copy = secret.0.to_string();
    secret.0["metadata"]["annotations"] = json!({"kubectl.kubernetes.io/last-applied-configuration": copy});
    cluster.write(update("kubectl-client-side-apply", secret));
    cluster.patch("kubectl-patch", "Secret", "db", json!({"stringData": {"c": "patched"}}));
    let config = secret_with("a: hunter2");
    assert_eq!(cluster.conflicts(apply("helm", &config)).len(), 1);
    assert_eq!(
        cluster.conflicts(apply("kubectl", &secret_with("a: z, c: x"))),
        [r#""kubectl-patch" using v1: .data.c"#]
    );
    cluster.write(apply("kubectl", &config));
    assert!(!cluster.get("Secret", "db").0.to_string().contains("hunter2"));

    // kubectl then moves the old manager's fields to its own entry, and applies again.
    let mut entries = cluster.get("Secret", "db").0["metadata"]["managedFields"].items().to_vec();
    entries.retain(|it| it["manager"] != "kubectl-client-side-apply");
    entries[0]["fieldsV1"]["f:data"]["f:b"] = json!({});
    cluster.patch("kubectl", "Secret", "db", json!({"metadata": {"managedFields": entries}}));
    cluster.write(apply("kubectl", &config));
    assert_eq!(cluster.secret_values(), "a=hunter2 c=patched");
}

#[test]
fn an_update_can_clear_the_managers_but_not_corrupt_them() {
    let deep = (0..40).fold(json!({}), |inner, _| json!({"f:a": inner}));
    let entry = |fields: Value| json!([{"operation": "Apply", "manager": "x", "fieldsV1": fields}]);
    for (entries, expected) in [
        (json!([{}]), ""),
        (json!([]), "helm"),
        (json!([1, {}]), "helm"),
        (entry(json!({"é": {}})), "helm"),
        (entry(json!({"k:{": {}})), "helm"),
        (entry(deep), "helm"),
    ] {
        let mut cluster = Cluster::new();
        cluster.write(apply("helm", &config_map("one")));
        cluster.patch("kubectl", "ConfigMap", "conf", json!({"metadata": {"managedFields": entries}}));
        assert_eq!(
            cluster.get("ConfigMap", "conf").0["metadata"]["managedFields"][0]["manager"].text(),
            expected
        );
    }
}

#[test]
fn an_invalid_configuration_is_rejected_like_any_object() {
    let mut cluster = Cluster::new();
    cluster.write(apply("helm", &deployment("web", PLAIN)));
    for (spec, expected) in [
        ("[]", "expected a mapping"),
        ("{replica: 1}", "unknown field"),
        ("{template: {spec: {containers: [7]}}}", "expected a mapping"),
        ("{template: {spec: {containers: [{image: app}]}}}", "required field"),
    ] {
        let config = object("apps/v1", "Deployment", "web", &format!("spec: {spec}"));
        cluster.assert_rejects(&Caller::root(), apply("other", &config), expected);
    }
}

#[test]
fn a_dry_run_differs_from_the_current_object_only_in_what_it_changes() {
    let claims = "volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]";
    let job = format!("spec: {{template: {{spec: {{restartPolicy: Never, {PLAIN}}}}}}}");
    let mut cluster = Cluster::new();
    for yaml in [
        deployment("web", PLAIN),
        deployment("db", PLAIN).replace("Deployment", "StatefulSet").replace("replicas: 2", claims),
        deployment("agent", PLAIN).replace("Deployment", "DaemonSet").replace("replicas: 2, ", ""),
        object("batch/v1", "Job", "once", &job),
        object(
            "batch/v1",
            "CronJob",
            "daily",
            &format!("spec: {{schedule: '@daily', jobTemplate: {{{job}}}}}"),
        ),
        object("v1", "Service", "web", "spec: {type: NodePort, selector: {app: web}, ports: [{port: 80}]}"),
        object("v1", "ResourceQuota", "all", "spec: {hard: {pods: 100}}"),
        secret("helm, annotations: {meta.helm.sh/release-name: shop}", "one"),
        secret("db", "one"),
        config_map("one"),
    ] {
        cluster.write(apply("helm", &yaml));
        let key = parse(&yaml).key();
        let patched = update("kubectl", cluster.get(&key.kind, &key.name));
        for write in [apply("helm", &yaml), apply("kubectl", &yaml), patched] {
            let [current, result] = cluster.diff(write);
            assert_eq!(current.0.to_string(), result.0.to_string());
        }
    }
    let [current, result] = cluster.diff(apply("helm", &secret("db", "two")));
    assert!(current != result && !result.0.to_string().contains("dHdv"));
}
