//! Parses services, networks, secrets and configs from the JSON that the sibling modules write, that Docker's `inspect`
//! commands print, and that Docker clients send in create and update requests.
//!
//! Settings that would change a container but are not in the model are rejected; harmless ones cause a warning.

mod container;
mod file_object;
mod network;
mod profile;
mod service;
mod strategy;
mod task;

use super::fields;
use crate::draft::{FileObjectDraft, ServiceDraft};
use crate::note::{Note, Rejection};
use rswarm_control::admission::NetworkSpec;
use rswarm_control::model::{Dependencies, EndpointSpec, FileObjectKind, Labels, Mode};
use rswarm_control::model::{ServiceSpec, TaskSpec, UpdateConfig};
use serde_json::Value as Json;
use std::sync::Arc;
use std::time::Duration;

/// How to interpret an absent rswarm-only key.
#[derive(Clone, Copy, Debug)]
pub enum AbsentKeys<'a> {
    /// Use the default: a Docker client is creating a service.
    Default,
    /// Treat it as empty: rswarm wrote the JSON, and omits empty values.
    Empty,
    /// Keep the current value: a Docker client is updating this service, and drops unknown keys.
    Kept(&'a ServiceSpec),
}

impl AbsentKeys<'_> {
    fn base_spec(self) -> ServiceSpec {
        let update = match self {
            Self::Kept(spec) => return spec.clone(),
            Self::Default => UpdateConfig::default(),
            Self::Empty => UpdateConfig { progress_deadline: Duration::ZERO, ..UpdateConfig::default() },
        };
        ServiceSpec {
            name: String::new(),
            labels: Labels::new(),
            mode: Mode::Replicated { replicas: 1 },
            task: Arc::new(TaskSpec::default()),
            rollback: update.clone(),
            update,
            endpoint: EndpointSpec::default(),
            depends_on: Dependencies::new(),
            optional_dependencies: Default::default(),
            scheduling: None,
            strategy: None,
            defaults: Default::default(),
            spelling: None,
        }
    }
}

/// Reads the spec of a service: the body of `services/create`, or what `service inspect` shows as `Spec`.
///
/// # Errors
/// If a value is invalid or not supported.
pub fn parse_service(json: &Json, absent: AbsentKeys) -> Result<(ServiceDraft, Vec<Note>), Rejection> {
    let before = absent.base_spec();
    fields::read(json, |from| service::parse_spec(from, &before))
}

/// Like [`parse_service`], but also returns the request JSON with its keys in canonical case, so that the client's
/// original form (its [spelling](super::spelling)) can be recorded.
///
/// # Errors
/// As for [`parse_service`].
pub fn parse_submitted_service(
    json: &Json,
    absent: AbsentKeys,
) -> Result<(ServiceDraft, Json, Vec<Note>), Rejection> {
    let before = absent.base_spec();
    fields::read_canonical(json, |from| service::parse_spec(from, &before))
}

/// Reads a network: the body of `networks/create`, or what `network inspect` shows.
///
/// # Errors
/// If a value is invalid or not supported.
pub fn parse_network(json: &Json) -> Result<(NetworkSpec, Vec<Note>), Rejection> {
    fields::read(json, network::parse_spec)
}

/// Reads a secret or a config with its bytes: the body of `secrets/create` or `configs/create`, or what
/// `config inspect` shows as `Spec`.
///
/// # Errors
/// If a value is invalid or not supported.
pub fn parse_file_object(
    json: &Json,
    kind: FileObjectKind,
) -> Result<(FileObjectDraft, Vec<Note>), Rejection> {
    fields::read(json, |from| file_object::parse_file_object_draft(from, kind))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::{
        FailureAction, HOST_GATEWAY_ADDR, HealthTest, Mount, PlacementPreference, PortMode, Probe,
        RestartCondition,
    };
    use serde_json::json;

    fn rejected(json: &Json) -> String {
        parse_service(json, AbsentKeys::Default).expect_err("it asks for something else").to_string()
    }

    /// A minimal service, with `value` added at the JSON pointer `part`.
    fn with(part: &str, value: Json) -> Json {
        let mut json = json!({ "Name": "web", "TaskTemplate": { "ContainerSpec": { "Image": "nginx" } } });
        let (parents, key) = part.rsplit_once('/').expect("a pointer");
        let mut at = &mut json;
        for parent in parents.split('/').skip(1) {
            at = &mut at[parent];
        }
        at[key] = value;
        json
    }

    #[test]
    fn requests_of_dockers_command_line_are_read() {
        let json = json!({
            "Name": "web",
            "Labels": { "tier": "front" },
            "TaskTemplate": {
                "ContainerSpec": {
                    "Image": "nginx:1@sha256:10447338",
                    "Args": ["-p", "80"],
                    "Env": ["A=1=2", "B"],
                    "Privileges": { "CredentialSpec": null, "SELinuxContext": null, "NoNewPrivileges": false },
                    "Init": false,
                    "Isolation": "default",
                    "Mounts": [{ "Type": "volume", "Source": "data", "Target": "/data",
                                 "VolumeOptions": { "Labels": { "a": "b" } } },
                               { "Type": "tmpfs", "Target": "/tmp",
                                 "TmpfsOptions": { "SizeBytes": 1048576, "Options": [["exec"]] } }],
                    "Healthcheck": { "Test": ["CMD-SHELL", "true"], "Retries": 2 },
                    "Hosts": ["192.0.2.7 db store", "host-gateway host.docker.internal"],
                    "DNSConfig": {},
                    "CapabilityAdd": ["CAP_SYS_TIME"],
                },
                "Resources": { "Limits": { "MemoryBytes": 33554432, "Pids": 50 }, "Reservations": {} },
                "RestartPolicy": { "Condition": "on-failure", "MaxAttempts": 3 },
                "Placement": { "Constraints": ["node.role == manager"],
                               "Preferences": [{ "Spread": { "SpreadDescriptor": "node.labels.zone" } }] },
                "Networks": [{ "Target": "front", "Aliases": ["www"] }],
                "LogDriver": { "Name": "json-file", "Options": { "max-size": "1m" } },
                "ForceUpdate": 0,
                "Runtime": "container",
            },
            "Mode": { "Replicated": {} },
            "UpdateConfig": { "Parallelism": 2, "FailureAction": "rollback", "MaxFailureRatio": 0.1, "Order": "" },
            "EndpointSpec": { "Ports": [{ "Name": "http", "TargetPort": 80, "PublishMode": "host" }] },
        });
        let (draft, notes) = parse_service(&json, AbsentKeys::Default).expect("it is a service");
        let notes: Vec<String> = notes.iter().map(ToString::to_string).collect();
        assert_eq!(
            notes,
            [
                "TaskTemplate.ContainerSpec.Env: `B` has no value; the image's value is used, if it has one",
                "EndpointSpec.Ports[0].Name: port names are ignored",
            ]
        );
        assert_eq!(draft.networks[0].network, "front");
        assert!(draft.networks[0].aliases.contains("www"));
        let spec = draft.spec;
        assert_eq!((spec.name.as_str(), &spec.mode), ("web", &Mode::Replicated { replicas: 1 }));
        assert_eq!((spec.update.parallelism, spec.update.max_failure_permille), (2, 100));
        assert_eq!(spec.update.failure_action, FailureAction::Rollback);
        assert_eq!(spec.update.progress_deadline, UpdateConfig::default().progress_deadline);
        assert_eq!(spec.rollback, UpdateConfig::default());
        assert_eq!((spec.endpoint.ports[0].published, spec.endpoint.ports[0].mode), (None, PortMode::Host));
        let task = &spec.task;
        let container = &spec.task.containers[0];
        assert_eq!(container.image, "nginx:1@sha256:10447338", "the client has chosen this digest");
        assert_eq!((container.env.len(), container.env[0].value.as_str()), (1, "1=2"));
        assert!(matches!(&container.mounts[0], Mount::Volume { spec, .. } if spec.labels["a"] == "b"));
        assert!(matches!(container.mounts[1], Mount::Tmpfs { exec: true, .. }));
        assert_eq!(container.health.test, HealthTest::Probe(Probe::Shell("true".into())));
        assert_eq!(container.options.hosts.len(), 3);
        assert_eq!(container.options.hosts[2].1, HOST_GATEWAY_ADDR);
        assert_eq!(container.options.cap_add, ["SYS_TIME"]);
        assert_eq!(container.options.log.name.as_deref(), Some("json-file"));
        assert_eq!(container.stop_grace, Duration::from_secs(10));
        assert_eq!(
            (task.restart.condition, task.restart.delay),
            (RestartCondition::OnFailure, Duration::from_secs(5))
        );
        assert!(matches!(task.placement.preferences[..], [PlacementPreference::Spread(_)]));
        assert_eq!(task.resources.bounds.pids, Some(50));
    }

    #[test]
    fn an_unsupported_key_is_rejected_with_its_field_path() {
        for (part, value, why) in [
            (
                "/TaskTemplate/ContainerSpec/Runtime",
                json!("runsc"),
                "TaskTemplate.ContainerSpec.Runtime: not supported by rswarm",
            ),
            (
                "/TaskTemplate/ContainerSpec/Secrets",
                json!([{ "SecretName": "s", "File": { "UID": "root" } }]),
                "ContainerSpec.Secrets[0].File.UID: `root` is not a numeric user or group ID",
            ),
            (
                "/DependsOn",
                json!({ "db": "service_ready" }),
                "DependsOn: invalid value `service_ready`; expected service_started or",
            ),
            (
                "/TaskTemplate/ContainerSpec/Privileges",
                json!({ "NoNewPrivileges": true, "SELinuxContext": { "User": "u" } }),
                "Privileges.SELinuxContext: not supported",
            ),
            (
                "/TaskTemplate/ContainerSpec/Mounts",
                json!([{ "Type": "npipe", "Target": "/x" }]),
                "ContainerSpec.Mounts[0].Type: expected volume",
            ),
            (
                "/TaskTemplate/ContainerSpec/Mounts",
                json!([{ "Type": "volume", "VolumeOptions": { "DriverConfig": { "Name": "rexray" } } }]),
                "DriverConfig.Name: invalid value `rexray`; expected local",
            ),
            (
                "/TaskTemplate/ContainerSpec/Mounts",
                json!([{ "Type": "tmpfs", "TmpfsOptions": { "Options": [["uid", "5"]] } }]),
                "TmpfsOptions.Options: invalid value `uid`; expected exec or noexec",
            ),
            (
                "/TaskTemplate/ContainerSpec/Hosts",
                json!(["gateway db"]),
                "Hosts[0]: `gateway db` is not ADDRESS NAME",
            ),
            (
                "/TaskTemplate/Resources",
                json!({ "MemorySwappiness": 0 }),
                "Resources.MemorySwappiness: not supported",
            ),
            (
                "/TaskTemplate/Resources",
                json!({ "Limits": { "NanoCPUs": -1 } }),
                "Limits.NanoCPUs: `-1` is not an integer",
            ),
            (
                "/TaskTemplate/Placement",
                json!({ "Constraints": ["disk==ssd"] }),
                "Constraints[0]: unknown constraint key `disk`",
            ),
            ("/TaskTemplate/Runtime", json!("plugin"), "TaskTemplate.Runtime: invalid value `plugin`"),
            ("/TaskTemplate/ContainerSpec", json!(null), "ContainerSpec: required"),
            (
                "/EndpointSpec",
                json!({ "Ports": [{ "TargetPort": 80, "Protocol": "sctp" }] }),
                "Ports[0].Protocol: invalid value `sctp`; expected tcp or udp",
            ),
            ("/Colour", json!("red"), "Colour: not supported by rswarm"),
            ("/Labels", json!([]), "Labels: `[]` is not an object"),
        ] {
            let rejected = rejected(&with(part, value));
            assert!(rejected.contains(why), "{part}: {rejected}");
        }
        let both = rejected(&json!({ "Colour": "red", "TaskTemplate": 7 }));
        assert!(both.contains("Colour") && both.contains("`7` is not an object"), "all at once: {both}");
    }

    #[test]
    fn a_client_that_drops_the_version_of_a_secret_keeps_it() {
        let secret = json!([{ "SecretID": "000000000000s", "SecretName": "key", "Version": 2, "OnChange": "none",
                              "File": { "Name": "key", "UID": "0", "GID": "0", "Mode": 292 } }]);
        let spec = |secrets: Json, absent: AbsentKeys| {
            let json = with("/TaskTemplate/ContainerSpec/Secrets", secrets);
            parse_service(&json, absent).expect("it is a service").0.spec
        };
        let before = spec(secret.clone(), AbsentKeys::Empty);
        let mut shortened = secret;
        let file = shortened[0].as_object_mut().expect("an object");
        file.remove("Version");
        file.remove("OnChange");
        assert_eq!(spec(shortened.clone(), AbsentKeys::Kept(&before)), before);
        shortened[0]["SecretID"] = json!("000000000000t");
        let other = spec(shortened, AbsentKeys::Kept(&before));
        assert_eq!(
            other.task.containers[0].options.secrets[0].version, 0,
            "another secret: the current version"
        );
    }

    #[test]
    fn keys_match_in_any_case_and_an_empty_mode_has_its_meaning() {
        for (json, mode) in [
            (json!({ "replicated": { "Replicas": 0 } }), Mode::Replicated { replicas: 0 }),
            (json!({ "REPLICATED": { "replicas": 2 }, "Global": null }), Mode::Replicated { replicas: 2 }),
            (json!({ "global": {} }), Mode::Global),
            (json!({ "globaljob": {} }), Mode::GlobalJob { deadline: Duration::ZERO }),
        ] {
            let (draft, _) =
                parse_service(&with("/mode", json), AbsentKeys::Default).expect("it is a service");
            assert_eq!(draft.spec.mode, mode);
        }
        for json in [json!({ "Global": {}, "Replicated": {} }), json!({ "global-job": {} })] {
            assert!(rejected(&with("/Mode", json)).contains("exactly one mode"));
        }
        assert!(rejected(&with("/name", json!("db"))).contains("specified twice"));
    }

    #[test]
    fn empty_settings_of_other_engines_are_ignored() {
        let json =
            with("/TaskTemplate/PluginSpec", json!({ "Name": "", "Privileges": [], "Disabled": false }));
        assert!(parse_service(&json, AbsentKeys::Default).is_ok());
    }

    #[test]
    fn dockers_networks_are_read() {
        let json = json!({
            "Name": "front", "Id": "n7jr1la7bndiqgf1przg0jfpt", "Created": "2026-11-20T23:01:30Z", "Scope": "swarm",
            "Driver": "overlay", "EnableIPv6": false, "Attachable": true, "Ingress": false, "ConfigOnly": false,
            "IPAM": { "Driver": "default", "Options": null, "Config": [{ "Subnet": "10.44.0.0/24", "Gateway": "10.44.0.1" }] },
            "ConfigFrom": { "Network": "" }, "Containers": null, "Labels": { "a": "b" },
            "Options": { "com.docker.network.driver.overlay.vxlanid_list": "4097", "encrypted": "" },
        });
        let (spec, notes) = parse_network(&json).expect("it is a network");
        assert_eq!((spec.name.as_str(), spec.mtu, spec.attachable), ("front", None, true));
        assert_eq!(spec.subnet.map(|subnet| subnet.to_string()).as_deref(), Some("10.44.0.0/24"));
        assert_eq!(notes.len(), 2);
        let bridge = json!({ "Name": "bridge", "Driver": "bridge", "Scope": "local", "EnableIPv6": true });
        let rejected = parse_network(&bridge).expect_err("there are only overlays").to_string();
        assert!(rejected.contains("use `--driver overlay`") && rejected.contains("EnableIPv6"), "{rejected}");
    }
}
