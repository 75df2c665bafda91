use super::*;
use crate::diagnostic::{Diagnostics, Severity};
use crate::object::Object;
use serde_json::{Value, json};

fn pod(container: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {"containers": [container]}})
}

fn normalized(value: Value) -> (Value, String) {
    let mut object = Object(value);
    let mut diagnostics = Diagnostics::default();
    normalize(&mut object, Some(Severity::Error), &mut diagnostics);
    (object.0, diagnostics.to_string())
}

fn message(fields: &[(u8, &[u8])]) -> Vec<u8> {
    fields
        .iter()
        .flat_map(|(number, bytes)| [&[number * 8 + 2, bytes.len() as u8][..], bytes].concat())
        .collect()
}

fn envelope(kind: &str, raw: &[u8]) -> Vec<u8> {
    [b"k8s\0".to_vec(), message(&[(1, &message(&[(1, b"v1"), (2, kind.as_bytes())])), (2, raw)])].concat()
}

#[test]
fn objects_get_their_stored_form() {
    let (first, warnings) = normalized(pod(&json!({
        "name": "a", "args": [], "tty": false, "env": null, "ports": [{"containerPort": "80"}],
        "resources": {"limits": {"cpu": 0.5}}, "securityContext": {"runAsUser": 0},
    })));
    let expected = pod(&json!({
        "name": "a", "ports": [{"containerPort": 80}],
        "resources": {"limits": {"cpu": "500m"}}, "securityContext": {"runAsUser": 0},
    }));
    assert_eq!((&first, warnings.lines().count()), (&expected, 1));
    assert_eq!(normalized(first), (expected, String::new()));
    let custom = json!({"kind": "Issuer", "metadata": {}, "spec": {"a": false}});
    assert_eq!(normalized(custom.clone()), (custom, String::new()));
}

#[test]
fn errors_name_the_field_and_the_fix() {
    for (container, expected) in [
        (json!({}), "containers[0].name: required field"),
        (json!({"imagePullPolicyy": "Always"}), "did you mean `imagePullPolicy`"),
        (json!({"volumes": []}), "belongs at `spec.volumes`"),
        (json!({"limits": {}}), "belongs at `spec.containers[0].resources.limits`"),
        (json!({"args": "a"}), "args: expected a list"),
        (json!({"args": [1]}), "args[0]: expected a string; quote it"),
        (json!({"livenessProbe": {"httpGet": {"port": true}}}), "port: expected a 32-bit"),
    ] {
        let (_, errors) = normalized(pod(&container));
        assert!(errors.contains(expected), "{errors}");
    }
    let (_, errors) = normalized(json!({"kind": "Secret", "data": {"a": "hunter2"}}));
    assert!(errors.contains("base64") && !errors.contains("hunter2"));
}

#[test]
fn protobuf_maps_and_inlined_types_are_decoded() {
    let secret =
        message(&[(1, &message(&[(1, b"a"), (2, b""), (8, b"")])), (2, &message(&[(1, b"k"), (2, b"abc")]))]);
    let expected =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a"}, "data": {"k": "YWJj"}});
    assert_eq!(decode_protobuf(&envelope("Secret", &secret)), Ok(expected));
    let volume = message(&[(1, b"v"), (2, &message(&[(2, b"")]))]);
    let pod = decode_protobuf(&envelope("Pod", &message(&[(2, &message(&[(1, &volume)]))]))).unwrap();
    assert_eq!(pod["spec"], json!({"volumes": [{"name": "v", "emptyDir": {}}]}));
}

#[test]
fn every_resource_has_a_complete_openapi_schema() {
    for resource in crate::resource::ALL {
        let document = openapi_v3(resource.api_version).unwrap();
        let schemas = document["components"]["schemas"].as_object().unwrap();
        assert_eq!(schemas[resource.kind]["x-kubernetes-group-version-kind"][0]["kind"], resource.kind);
        assert_eq!(schemas.iter().find(|(_, it)| it["properties"] == json!({})), None);
    }
}

proptest::proptest! {
    #[test]
    fn malformed_protobuf_never_panics(raw in proptest::collection::vec(0..=255_u8, 0..60)) {
        let _ = decode_protobuf(&envelope("Pod", &raw));
    }
}
