//! Kubernetes objects, from the planning of a write to what clients read.

mod access;
mod affected;
mod api;
mod apply;
mod blocked;
mod claims;
mod everyday;
mod policies;
mod pools;
mod reads;
mod runtime;
mod selectors;
mod settings;
mod stacks;
mod through;
mod workloads;

use rswarm_control::admission::{self, Request, admit_as};
use rswarm_control::model::{AccessRole, Availability, Service};
use rswarm_control::rules::access::Caller;
use rswarm_control::{Change, Heartbeats, State, Timestamp, WallTime, level};
use rswarm_kubernetes::manifest::Reader;
use rswarm_kubernetes::object::{Object, ObjectKey};
use rswarm_kubernetes::ownership::FieldManager;
use rswarm_kubernetes::resource::Resource;
use rswarm_kubernetes::write::*;
use rswarm_model_tests::world::World;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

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

/// A world of one node, with shorthands for manifests.
#[derive(Clone)]
struct Cluster(World);

impl Deref for Cluster {
    type Target = World;

    fn deref(&self) -> &World {
        &self.0
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut World {
        &mut self.0
    }
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self(World::init(level::LATEST, "n1", Availability::Active, NOW));
        cluster.skips_indexes = true;
        cluster.tick();
        cluster
    }

    /// Runs a reconcile pass, without telling the node.
    fn tick(&mut self) {
        let mut heartbeats = Heartbeats::new(NOW);
        for node in self.state.nodes() {
            heartbeats.record_heartbeat(node.id, self.now);
        }
        self.commit(rswarm_control::tick(&self.state, &heartbeats, self.now).changes);
    }

    fn commit(&mut self, changes: Vec<Change>) {
        self.0.commit(changes).unwrap();
    }

    fn submit(&mut self, request: &Request) {
        self.0.submit(request).unwrap();
    }

    /// Writes as the leader does. Returns whether anything entered the log.
    fn write_as(&mut self, caller: &Caller, write: Write) -> Result<bool, String> {
        let before = self.state.applied_index();
        let plan = self.plan_write(caller, write).map_err(|error| error.to_string())?;
        self.submit_as(caller, &Request::Batch(plan.steps)).map_err(|error| error.to_string())?;
        Ok(self.state.applied_index() > before)
    }

    /// Sends a native request as the daemon does.
    fn send_as(&mut self, caller: &Caller, request: Request) -> Result<(), String> {
        let sent = self.prepare(caller, request).and_then(|prepared| self.submit_as(caller, &prepared));
        sent.map(drop).map_err(|error| error.to_string())
    }

    #[track_caller]
    fn send(&mut self, request: Request) {
        self.send_as(&Caller::root(), request).unwrap();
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
        for work in due_follow_ups(&self.state, Timestamp(self.now.0 + seconds * 1000)).into_values() {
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
        let objects = rswarm_kubernetes::status::list(&self.state, Resource::for_kind(kind).unwrap(), None);
        Vec::from_iter(objects.iter().map(|it| it.at(path).value.to_string().replace('"', ""))).join(" ")
    }

    /// The write that changes an object as `kubectl patch` does, starting from what clients read.
    fn edit_request(&self, kind: &str, name: &str, edit: impl FnOnce(&mut serde_json::Value)) -> Write {
        let resource = Resource::for_kind(kind).unwrap();
        let mut object = rswarm_kubernetes::status::get(&self.state, resource, "default", name).unwrap();
        edit(&mut object.0);
        let field_manager = Some(FieldManager { name: "kubectl-patch".into(), ..FieldManager::default() });
        Write {
            objects: vec![(object, None)],
            namespace: "default".into(),
            field_manager,
            ..Write::default()
        }
    }

    fn read(&self, caller: &Caller, kind: &str, name: &str) -> Object {
        let view = rswarm_control::rules::access::view(&Arc::new(self.state.clone()), caller);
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
