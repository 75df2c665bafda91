//! Replays the recorded commands against a daemon.
//!
//! The recordings lack every second command. Before a command is replayed, the objects in its recorded responses are
//! created, and those that these responses lack are removed.

use super::comparison::Ids;
use super::recording::{Exchange, Recording};
use super::sandbox::{Node, TIMEOUT};
use serde_json::{Value as Json, json};
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

pub struct Replay<'node, 'sandbox> {
    pub node: &'node Node<'sandbox>,
    pub ids: Ids,
    /// All networks, secrets and configs in the recordings.
    objects: Vec<Json>,
}

impl<'node, 'sandbox> Replay<'node, 'sandbox> {
    pub fn new(node: &'node Node<'sandbox>, recordings: &[Recording]) -> Self {
        let exchanges = recordings.iter().flat_map(|recording| &recording.exchanges);
        let reads = exchanges.filter(|exchange| exchange.method == "GET" && exchange.status == 200);
        let kinds = ["networks", "secrets", "configs"];
        let objects = reads.filter(|exchange| kinds.contains(&exchange.kind().as_str()));
        let objects = objects.flat_map(Exchange::response_objects).cloned().collect();
        let replay = Self { node, ids: Ids::default(), objects };
        node.until("Docker's clients can connect", |_| replay.socket().exists());
        replay
    }

    pub fn socket(&self) -> PathBuf {
        self.node.socket().with_file_name("docker.sock")
    }

    /// The status and the body of a response; null if it is not JSON.
    pub fn call(&self, method: &str, target: &str, body: &Json) -> (u16, Json) {
        let mut stream = UnixStream::connect(self.socket()).expect("the server listens");
        stream.set_read_timeout(Some(TIMEOUT * 4)).expect("a nonzero timeout");
        let body = if body.is_null() { String::new() } else { body.to_string() };
        // In HTTP/1.0, the server closes the connection after the response.
        let request = format!("{method} {target} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).expect("the write succeeds");
        let mut response = Vec::new();
        stream.read_to_end(&mut response).expect("the daemon responds");
        let response = String::from_utf8_lossy(&response);
        let (head, body) = response.split_once("\r\n\r\n").expect("response headers");
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
        (status, serde_json::from_str(body).unwrap_or_default())
    }

    /// Puts the cluster into the recorded cluster's state before a command.
    pub fn prepare(&mut self, recording: &Recording) {
        let changes = recording.exchanges.iter().filter(|exchange| exchange.target.contains("/create"));
        let created_names: Vec<&Json> = changes.map(|exchange| &exchange.body["Name"]).collect();
        let reads = || recording.exchanges.iter().filter(|exchange| exchange.method == "GET");
        for kind in ["services", "networks", "secrets", "configs"] {
            for exchange in reads().filter(|exchange| exchange.kind() == kind) {
                let is_empty = exchange.response == json!([]) && exchange.target.contains("label");
                if exchange.status == 404 || is_empty {
                    self.remove_all(kind, &exchange.target);
                }
            }
        }
        for kind in ["networks", "secrets", "configs", "volumes", "services"] {
            let successful_reads =
                reads().filter(|exchange| exchange.kind() == kind && exchange.status == 200);
            for object in successful_reads.flat_map(Exchange::response_objects) {
                let name = if object["Spec"].is_object() { &object["Spec"]["Name"] } else { &object["Name"] };
                if !created_names.contains(&name) {
                    self.create(kind, object);
                }
            }
        }
    }

    fn remove_all(&self, kind: &str, target: &str) {
        let (status, found) = self.call("GET", target, &Json::Null);
        let found = match found {
            Json::Array(all) => all,
            one if status == 200 => vec![one],
            _ => Vec::new(),
        };
        for object in &found {
            let id = object["ID"].as_str().or(object["Id"].as_str()).expect("an id");
            let (status, why) = self.call("DELETE", &format!("/{kind}/{id}"), &Json::Null);
            assert!(status < 300, "{kind} {id}: {why}");
        }
    }

    /// Creates a recorded object if it is missing, or gives a service its recorded spec.
    fn create(&mut self, kind: &str, object: &Json) {
        match kind {
            "services" => self.ensure_service(object),
            "networks" => self.ensure_network(object),
            "volumes" => {
                self.ensure_exists(kind, &object["Name"], object, &json!({ "Name": object["Name"] }))
            }
            _ => {
                let mut spec = object["Spec"].clone();
                if spec["Data"].is_null() {
                    spec["Data"] = json!("aHVudGVyMgo=");
                }
                self.ensure_exists(kind, &object["Spec"]["Name"], &object["ID"], &spec);
            }
        }
    }

    /// Creates an object with this body if none has its name, and learns its id.
    fn ensure_exists(&mut self, kind: &str, name: &Json, recorded_id: &Json, body: &Json) {
        let name = name.as_str().expect("a name");
        let target = format!("/{kind}/{name}");
        if self.call("GET", &target, &Json::Null).0 == 404 {
            let (status, why) = self.call("POST", &format!("/{kind}/create"), body);
            assert_eq!(status, 201, "{kind} {name}: {why}");
        }
        let (_, own) = self.call("GET", &target, &Json::Null);
        let id = if kind == "networks" { &own["Id"] } else { &own["ID"] };
        self.ids.learn(recorded_id, id);
    }

    fn ensure_network(&mut self, object: &Json) {
        if object["Scope"] == "swarm" && object["Ingress"] == false {
            let body = json!({
                "Name": object["Name"],
                "Driver": "overlay",
                "Attachable": object["Attachable"],
                "Labels": object["Labels"],
            });
            self.ensure_exists("networks", &object["Name"], &object["Id"], &body);
        }
    }

    fn ensure_service(&mut self, recorded: &Json) {
        let task = &recorded["Spec"]["TaskTemplate"];
        for (kind, list, key) in [
            ("networks", &task["Networks"], "Target"),
            ("secrets", &task["ContainerSpec"]["Secrets"], "SecretID"),
            ("configs", &task["ContainerSpec"]["Configs"], "ConfigID"),
        ] {
            for needed in list.as_array().into_iter().flatten() {
                let is_needed = |object: &&Json| [&object["ID"], &object["Id"]].contains(&&needed[key]);
                if let Some(object) = self.objects.iter().find(is_needed).cloned() {
                    self.create(kind, &object);
                }
            }
        }

        let name = recorded["Spec"]["Name"].as_str().expect("a name");
        let target = format!("/services/{name}");
        let (mut status, mut own) = self.call("GET", &format!("{target}?insertDefaults=true"), &Json::Null);
        if status == 200 {
            self.ids.learn(&recorded["ID"], &own["ID"]);
            let mut differences = Vec::new();
            self.ids.compare("services.Spec", &recorded["Spec"], &own["Spec"], &mut differences);
            if differences.is_empty() {
                return;
            }
        }
        for spec in [&recorded["PreviousSpec"], &recorded["Spec"]].into_iter().filter(|spec| spec.is_object())
        {
            let to = match status {
                200 => format!("{target}/update?version={}", own["Version"]["Index"]),
                _ => "/services/create".to_owned(),
            };
            let (code, why) = self.call("POST", &to, &self.ids.json(spec));
            assert!(code < 300, "{to} {name}: {why}");
            (status, own) = self.call("GET", &target, &Json::Null);
        }
        self.ids.learn(&recorded["ID"], &own["ID"]);
    }

    /// Sends a recorded request, and adds the differences between the responses to `found`.
    pub fn request(&mut self, exchange: &Exchange, found: &mut Vec<String>) {
        // An object that a recorded list has and this cluster lacks cannot be asked for.
        let Some(mut target) = self.ids.translate_arg(&exchange.target) else { return };
        if target.contains("/nodes/vm") {
            target = target.replace("/nodes/vm", &format!("/nodes/{}", self.node.node_id()));
        }
        if let Some((before, rest)) = target.clone().split_once("version=") {
            let object = before.split("/update").next().unwrap_or_default();
            let (_, now) = self.call("GET", object, &Json::Null);
            let rest = rest.trim_start_matches(|digit: char| digit.is_ascii_digit());
            target = format!("{before}version={}{rest}", now["Version"]["Index"]);
        }
        let (status, response) = self.call(&exchange.method, &target, &self.ids.json(&exchange.body));
        if status != exchange.status {
            found.push(format!("{} {target}: {status} {response}, not {}", exchange.method, exchange.status));
        } else if status < 300 {
            self.ids.compare(&exchange.kind(), &exchange.response, &response, found);
        }
    }
}
