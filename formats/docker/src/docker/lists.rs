//! Reads files that contain the output of `docker service inspect`, `docker network inspect` or their rswarm
//! equivalents: JSON arrays of objects.

use super::lines::Lines;
use super::read::{self, AbsentKeys};
use crate::files::{Declared, Diagnostic, Files, Outcome};
use crate::note::{FieldPath, Note, PathSegment, Rejection};
use rswarm_control::model::HOST_NETWORK;
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// Reads the services and networks in all files. Variables are not interpolated.
pub fn parse_inspect_files(files: &Files) -> Declared {
    let mut declared = Declared::default();
    let mut names = BTreeMap::new();
    for (file, text) in &files.contents {
        let lines = Lines::new(text);
        let mut values = serde_json::Deserializer::from_slice(text).into_iter::<Json>();
        loop {
            let start = lines.skip_whitespace(values.byte_offset());
            let Some(value) = values.next() else { break };
            let mut source = Source { file, lines: &lines, start, field_path: FieldPath::default() };
            match value {
                Ok(Json::Array(objects)) => {
                    for (index, (object, start)) in objects.iter().zip(lines.item_offsets(start)).enumerate()
                    {
                        source.start = start;
                        source.field_path = FieldPath::default().item(index);
                        source.declare(object, &mut declared, &mut names);
                    }
                }
                Ok(object) => source.declare(&object, &mut declared, &mut names),
                Err(error) => {
                    let line = error.line();
                    let text = error.to_string();
                    declared.diagnostics.push(source.diagnostic_at_line(
                        line,
                        FieldPath::default(),
                        Outcome::Rejected,
                        text,
                    ));
                    break;
                }
            }
        }
    }
    // Replace the services' network IDs with names, because the IDs mean nothing in another cluster.
    let joined = declared.services.values_mut().flat_map(|service| &mut service.networks);
    for joined in joined {
        if let Some(name) = names.get(&joined.network) {
            joined.network.clone_from(name);
        }
    }
    declared
}

/// The location of a JSON object in a file of `inspect` output.
struct Source<'a> {
    file: &'a str,
    lines: &'a Lines<'a>,
    /// The byte offset at which the object starts.
    start: usize,
    field_path: FieldPath,
}

impl Source<'_> {
    /// Adds the object to `declared`. `names` maps network IDs to network names.
    fn declare(&self, object: &Json, declared: &mut Declared, names: &mut BTreeMap<String, String>) {
        let text = |key: &str| object.get(key).and_then(Json::as_str).unwrap_or_default();
        let is_service = |json: &&Json| json.get("TaskTemplate").is_some();
        if let Some(spec) = object.get("Spec").filter(is_service) {
            // Only rswarm's output has a `Revision` key.
            let is_ours = object.get("Revision").is_some();
            let absent = if is_ours { AbsentKeys::Empty } else { AbsentKeys::Default };
            self.declare_service(spec, absent, &FieldPath::default().key("Spec"), declared);
        } else if is_service(&object) {
            self.declare_service(object, AbsentKeys::Default, &FieldPath::default(), declared);
        } else if object.get("IPAM").is_none() {
            let reason = "expected a service or a network".to_owned();
            declared.diagnostics.push(self.field_diagnostic(
                &FieldPath::default(),
                Outcome::Rejected,
                reason,
            ));
        } else if text("Scope") == "local" || object.get("Ingress") == Some(&Json::Bool(true)) {
            let reason =
                format!("skipping Docker's built-in network {}, which rswarm does not need", text("Name"));
            declared.diagnostics.push(self.field_diagnostic(&FieldPath::default(), Outcome::Noted, reason));
            if text("Name") == HOST_NETWORK {
                names.insert(text("Id").to_owned(), HOST_NETWORK.to_owned());
            }
        } else {
            names.insert(text("Id").to_owned(), text("Name").to_owned());
            let read = read::parse_network(object).map(|(spec, notes)| (spec.name.clone(), spec, notes));
            self.add(read, "network", &FieldPath::default(), |declared| &mut declared.networks, declared);
        }
    }

    fn declare_service(
        &self,
        spec: &Json,
        absent: AbsentKeys,
        parent_path: &FieldPath,
        declared: &mut Declared,
    ) {
        let read =
            read::parse_service(spec, absent).map(|(draft, notes)| (draft.spec.name.clone(), draft, notes));
        self.add(read, "service", parent_path, |declared| &mut declared.services, declared);
    }

    fn add<T>(
        &self,
        read: Result<(String, T, Vec<Note>), Rejection>,
        kind: &str,
        parent_path: &FieldPath,
        objects_of: fn(&mut Declared) -> &mut BTreeMap<String, T>,
        declared: &mut Declared,
    ) {
        let root_path = FieldPath::default();
        let (outcome, notes) = match read {
            Err(Rejection(notes)) => (Outcome::Rejected, notes),
            Ok((name, object, notes)) => {
                let is_new = !name.is_empty() && !objects_of(declared).contains_key(&name);
                let (outcome, text) = match is_new {
                    true => (Outcome::Applied, format!("{kind} {name}")),
                    false if name.is_empty() => (Outcome::Rejected, format!("the {kind} has no name")),
                    false => (Outcome::Rejected, format!("the {kind} {name} is declared twice")),
                };
                declared.diagnostics.push(self.field_diagnostic(&root_path, outcome, text));
                if is_new {
                    objects_of(declared).insert(name, object);
                }
                (Outcome::Noted, notes)
            }
        };
        for Note { field_path, text } in notes {
            let field_path = FieldPath([&parent_path.0[..], &field_path.0[..]].concat());
            declared.diagnostics.push(self.field_diagnostic(&field_path, outcome, text));
        }
    }

    /// Builds a diagnostic for a field of the object.
    fn field_diagnostic(&self, field_path: &FieldPath, outcome: Outcome, text: String) -> Diagnostic {
        let line = self.lines.line_number(self.lines.find(self.start, field_path));
        let steps: Vec<PathSegment> = [&self.field_path.0[..], &field_path.0[..]].concat();
        self.diagnostic_at_line(line, FieldPath(steps), outcome, text)
    }

    fn diagnostic_at_line(
        &self,
        line: usize,
        field_path: FieldPath,
        outcome: Outcome,
        text: String,
    ) -> Diagnostic {
        Diagnostic { file: self.file.to_owned(), line, field_path, outcome, text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVICES: &str = r#"[
  {
    "ID": "rmbla0ckyntk042sx3s2mez8h",
    "Spec": {
      "Name": "web",
      "TaskTemplate": {
        "ContainerSpec": { "Image": "nginx" },
        "Networks": [{ "Target": "n7jr1la7bndiqgf1przg0jfpt" }]
      },
      "EndpointSpec": { "Ports": [
        { "Name": "http", "TargetPort": 80 }
      ] }
    }
  },
  {
    "Spec": {
      "Name": "db",
      "TaskTemplate": { "ContainerSpec": {
        "Image": "postgres",
        "Runtime": "runsc"
      } }
    }
  }
]"#;

    const NETWORKS: &str = r#"
{ "Name": "bridge", "Id": "a", "Scope": "local", "Driver": "bridge", "IPAM": {} }
{ "Name": "front", "Id": "n7jr1la7bndiqgf1przg0jfpt", "Scope": "swarm", "Driver": "overlay", "IPAM": {} }
{ "Name": "front", "IPAM": {} } {"#;

    #[test]
    fn a_service_on_dockers_host_network_stays_on_it() {
        let service = r#"{ "Name": "agent", "TaskTemplate": {
            "ContainerSpec": { "Image": "agent" }, "Networks": [{ "Target": "k5" }] } }"#;
        let network = r#"{ "Name": "host", "Id": "k5", "Scope": "local", "Driver": "host", "IPAM": {} }"#;
        let contents = [("a.json", service), ("b.json", network)];
        let contents = contents.map(|(name, text)| (name.to_owned(), text.into()));
        let declared = parse_inspect_files(&Files { contents: contents.into(), ..Files::default() });
        assert!(declared.networks.is_empty());
        assert_eq!(declared.services["agent"].networks[0].network, HOST_NETWORK);
    }

    #[test]
    fn saved_lists_declare_their_objects() {
        let contents = [("a.json", SERVICES), ("b.json", NETWORKS)];
        let contents = contents.map(|(name, text)| (name.to_owned(), text.into()));
        let declared = parse_inspect_files(&Files { contents: contents.into(), ..Files::default() });
        assert_eq!(declared.services.keys().collect::<Vec<_>>(), ["web"]);
        assert_eq!(declared.networks.keys().collect::<Vec<_>>(), ["front"]);
        assert_eq!(declared.services["web"].networks[0].network, "front");
        assert!(!declared.is_valid());
        let diagnostics =
            declared.diagnostics.iter().map(|warning| format!("{:?} {warning}", warning.outcome));
        assert_eq!(
            diagnostics.collect::<Vec<_>>(),
            [
                "Applied a.json:2: [0]: service web",
                "Noted a.json:11: [0].Spec.EndpointSpec.Ports[0].Name: port names are ignored",
                "Rejected a.json:20: [1].Spec.TaskTemplate.ContainerSpec.Runtime: not supported by rswarm",
                "Noted b.json:2: skipping Docker's built-in network bridge, which rswarm does not need",
                "Applied b.json:3: network front",
                "Rejected b.json:4: the network front is declared twice",
                "Rejected b.json:4: EOF while parsing an object at line 4 column 33",
            ]
        );
    }
}
