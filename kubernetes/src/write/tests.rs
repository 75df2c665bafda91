//! Writes, from planning to the resulting state.

mod access;
mod api;
mod apply;
mod blocked;
mod claims;
mod policies;
mod pools;
mod selectors;
mod stacks;
mod workloads;

use super::*;
use crate::manifest::Reader;
use rswarm_control::admission::{self, ClusterInit, SessionRequest};
use rswarm_control::liveness::Heartbeats;
use rswarm_control::model::{
    AccessRole, Availability, Description, JoinTokens, SecretString, Service, Settings,
};
use rswarm_control::state::{Change, Proposal};

const NOW: Timestamp = Timestamp(1_800_000_000_000);
/// A pod spec that mounts the ConfigMap `conf`.
const CONSUMER: &str = "containers: [{name: app, image: app, volumeMounts: [{name: conf, mountPath: /conf}]}], \
                        volumes: [{name: conf, configMap: {name: conf}}]";
const PLAIN: &str = "containers: [{name: app, image: app, env: [{name: MODE, value: private}]}]";

fn object(version: &str, kind: &str, name: &str, fields: &str) -> String {
    format!("---\n{{apiVersion: {version}, kind: {kind}, metadata: {{name: {name}}}, {fields}}}\n")
}

fn deployment(name: &str, pod: &str) -> String {
    let template = format!("template: {{metadata: {{labels: {{app: {name}}}}}, spec: {{{pod}}}}}");
    object(
        "apps/v1",
        "Deployment",
        name,
        &format!("spec: {{replicas: 2, selector: {{matchLabels: {{app: {name}}}}}, {template}}}"),
    )
}

fn config_map(text: &str) -> String {
    object("v1", "ConfigMap", "conf", &format!("data: {{key: {text}}}"))
}

fn secret(name: &str, value: &str) -> String {
    object("v1", "Secret", name, &format!("stringData: {{key: {value}}}"))
}

/// A write through the Kubernetes API.
fn api(yaml: &str) -> Write {
    let documents = Reader::default().read("test.yaml", yaml.as_bytes()).unwrap();
    Write {
        objects: documents.into_iter().map(|it| (it.object, None)).collect(),
        namespace: "default".into(),
        ..Write::default()
    }
}

/// A write of the stack `shop`.
fn stack(yaml: &str) -> Write {
    Write { stack: "shop".into(), origin: "test.yaml".into(), ..api(yaml) }
}

fn deletion_of(yaml: &str) -> Write {
    let write = api(yaml);
    Write { deletions: vec![(write.objects[0].0.key(), None)], objects: Vec::new(), ..write }
}

fn user(role: AccessRole) -> Caller {
    Caller::user("ann", role, "default")
}

#[derive(Clone, Default)]
struct Cluster {
    state: State,
}

impl Cluster {
    fn new() -> Self {
        let (mut cluster, mut heartbeats) = (Self::default(), Heartbeats::new(NOW));
        let init = ClusterInit {
            name: "test".into(),
            id_seed: 42,
            ca_cert_pem: "cert".into(),
            ca_key_pem: SecretString("key".into()),
            tokens: JoinTokens {
                worker: SecretString("w".repeat(16)),
                manager: SecretString("m".repeat(16)),
            },
            settings: Settings::default(),
            hostname: "n1".into(),
            addr: "10.9.0.1:2377".into(),
            availability: Availability::Active,
            description: Description { level: rswarm_control::level::LATEST, ..Description::default() },
        };
        cluster.commit(admission::init(&cluster.state, &init, NOW).unwrap().0);
        let node = cluster.state.nodes().next().unwrap().id;
        heartbeats.record_heartbeat(node, NOW);
        cluster.submit(&Request::OpenSession(SessionRequest {
            node,
            hostname: init.hostname,
            addr: init.addr,
            description: init.description,
        }));
        cluster.commit(rswarm_control::tick(&cluster.state, &heartbeats, NOW).changes);
        cluster
    }

    /// Skips an index, because a proposer cannot rely on getting the next one. Returns whether there were changes.
    fn commit(&mut self, changes: Vec<Change>) -> bool {
        let is_change = !changes.is_empty();
        self.state.apply(self.state.applied_index() + 2, &Proposal { changes, proposed_at: NOW }).unwrap();
        is_change
    }

    fn submit(&mut self, request: &Request) {
        self.commit(admission::admit(&self.state, request, NOW).unwrap().0);
    }

    /// Writes as the leader does. Returns whether anything entered the log.
    fn write_as(&mut self, caller: &Caller, mut write: Write) -> Result<bool, String> {
        write.authorize(caller).map_err(|it| it.to_string())?;
        for has_uploaded in [false, true] {
            let plan =
                plan(&self.state, caller, &write, NOW, WallTime(NOW.0)).map_err(|it| it.to_string())?;
            if plan.diagnostics.has_errors() {
                return Err(plan.diagnostics.to_string());
            }
            let uploads =
                plan.uploads.iter().map(|it| Request::AddPayload(RedactedBytes(it[..].into())).into());
            let batch = Request::Batch(if plan.uploads.is_empty() { plan.steps } else { uploads.collect() });
            let is_change =
                self.commit(admit_as(&self.state, caller, None, &batch, NOW).map_err(|it| it.to_string())?.0);
            if plan.uploads.is_empty() {
                return Ok(has_uploaded || is_change);
            }
        }
        panic!("one round of uploads is enough");
    }

    /// The diagnostics of a write, which does not happen.
    fn diagnostics(&self, mut write: Write) -> String {
        write.authorize(&Caller::root()).unwrap();
        plan(&self.state, &Caller::root(), &write, NOW, WallTime(NOW.0)).unwrap().diagnostics.to_string()
    }

    #[track_caller]
    fn write(&mut self, write: Write) -> bool {
        self.write_as(&Caller::root(), write).unwrap()
    }

    #[track_caller]
    fn assert_rejects(&mut self, caller: &Caller, write: Write, expected: &str) {
        let error = self.write_as(caller, write).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }

    /// Does what the leader would do this long after the writes.
    fn follow_up(&mut self, seconds: u64) {
        for work in due_follow_ups(&self.state, Timestamp(NOW.0 + seconds * 1000)).into_values() {
            match work {
                FollowUp::Write(write) => {
                    self.write(*write);
                }
                FollowUp::Request(request) => self.submit(&request),
            }
        }
    }

    /// A field of all objects of a kind, as clients read it.
    fn column(&self, kind: &str, path: &str) -> String {
        let objects = crate::status::list(&self.state, Resource::for_kind(kind).unwrap(), None);
        Vec::from_iter(objects.iter().map(|it| it.at(path).value.to_string().replace('"', ""))).join(" ")
    }

    fn read(&self, caller: &Caller, kind: &str, name: &str) -> Object {
        let view = rswarm_control::access::view(&Arc::new(self.state.clone()), caller);
        stored_object(&view, view.manifest("default", kind, name).unwrap())
    }

    #[track_caller]
    fn service(&self, name: &str) -> Arc<Service> {
        self.state.service_by_name(name).unwrap().clone()
    }

    /// The text of the only file that a service mounts.
    #[track_caller]
    fn mounted(&self, name: &str) -> String {
        let payload = self.service(name).spec.task.payload_ids().next().unwrap();
        String::from_utf8_lossy(&self.state.payload(payload).unwrap().bytes.0).into_owned()
    }
}
