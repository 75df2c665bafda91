//! A Docker client gets a service back as it sent it, without settings that it did not specify.

use rswarm_formats::docker::read::{self, AbsentKeys};
use rswarm_formats::docker::service::sparse_spec;
use rswarm_formats::docker::value::Value;
use serde_json::{Value as Json, json};

/// Returns the response for a client that sent this spec, and checks that resending it gives the same spec.
fn returned(sent: &Json) -> Json {
    let (draft, _) = read::parse_service(sent, AbsentKeys::Default).expect("it is a service");
    let text = Value::from(sparse_spec(&draft.spec)).to_json();
    let returned = serde_json::from_str(&text).expect("it is JSON");
    let (again, _) =
        read::parse_service(&returned, AbsentKeys::Kept(&draft.spec)).expect("it still is a service");
    assert_eq!(again, draft, "{text}");
    returned
}

#[test]
fn defaults_are_not_added() {
    let rendered =
        returned(&json!({ "Name": "web", "TaskTemplate": { "ContainerSpec": { "Image": "nginx" } } }));
    assert_eq!(rendered["TaskTemplate"]["ContainerSpec"], json!({ "Image": "nginx" }));
    for key in ["/UpdateConfig", "/RollbackConfig", "/TaskTemplate/RestartPolicy"] {
        assert_eq!(rendered.pointer(key), None, "{key}");
    }
}

#[test]
fn settings_stay() {
    let rendered = returned(&json!({
        "Name": "web",
        "TaskTemplate": {
            "ContainerSpec": { "Image": "nginx", "StopGracePeriod": 2_000_000_000_u64 },
            "RestartPolicy": { "Condition": "on-failure" },
        },
        "UpdateConfig": { "Parallelism": 2 },
    }));
    assert_eq!(rendered["TaskTemplate"]["ContainerSpec"]["StopGracePeriod"], 2_000_000_000_u64);
    assert_eq!(rendered["TaskTemplate"]["RestartPolicy"]["Condition"], "on-failure");
    assert_eq!(rendered["UpdateConfig"]["Parallelism"], 2);
    assert_eq!(rendered.get("RollbackConfig"), None);
}
