//! Recorded commands: their arguments and output, and each request with its response.

use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The groups of recordings, in recording order. Another group was recorded against a mock and is not used.
const GROUPS: [&str; 4] = ["real-20.10-api1.41", "real-20.10-stack", "cli28-as-api1.50", "real-20.10-end"];

/// Commands that the test skips, and why.
const SKIPPED: &[(&str, &str)] = &[
    ("swarm-init", "the test creates its own cluster"),
    ("info-inactive", "the node is in a cluster"),
    ("swarm-leave", "the cluster would be destroyed"),
    ("leave2", "the cluster would be destroyed"),
    ("ca-rotate", "the rotation would continue during the other commands"),
    ("service-logs-follow", "it runs until it gets a signal"),
    ("swarm-update", "heartbeats have no settings, so it is rejected"),
    ("stack-deploy-config-changed", "new data is a new version, so it succeeds"),
    ("autolock-off", "the recorded spec has other heartbeats, so it is rejected"),
    ("unlock-key", "managers have no lock"),
    ("pull", "there is no registry"),
];

/// A request and its response.
pub struct Exchange {
    pub method: String,
    pub target: String,
    pub body: Json,
    pub status: u16,
    pub response: Json,
}

/// A Docker CLI command.
pub struct Recording {
    /// The command in short, such as `service-ps`.
    pub title: String,
    pub args: Vec<String>,
    pub input: String,
    pub code: i64,
    pub output: String,
    pub exchanges: Vec<Exchange>,
}

/// All recordings in a directory, in replay order.
pub fn all(directory: &Path) -> Vec<Recording> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).expect("a directory of recordings").flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some((group, rest)) = name.trim_end_matches(".json").split_once("--") else { continue };
        let Some((number, title)) = rest.split_once('-') else { continue };
        let Some(group) = GROUPS.iter().position(|known| *known == group) else { continue };
        if SKIPPED.iter().any(|(skipped, _)| *skipped == title) {
            continue;
        }
        // Later commands ask for the containers of the stack.
        let number = if title == "stack-rm" { "32" } else { number };
        let text = fs::read_to_string(entry.path()).expect("a recording");
        let json: Json = serde_json::from_str(&text).expect("valid JSON");
        found.insert((group, number.to_owned()), recording(title, &json));
    }
    assert!(!found.is_empty(), "{} has no recordings", directory.display());
    found.into_values().collect()
}

fn recording(title: &str, json: &Json) -> Recording {
    let words = json["argv"].as_array().into_iter().flatten().filter_map(Json::as_str);
    Recording {
        title: title.to_owned(),
        args: words.skip(1).map(str::to_owned).collect(),
        input: json["stdin"].as_str().unwrap_or_default().to_owned(),
        code: json["rc"].as_i64().unwrap_or_default(),
        output: json["stdout"].as_str().unwrap_or_default().to_owned(),
        exchanges: json["exchanges"].as_array().into_iter().flatten().map(exchange).collect(),
    }
}

fn exchange(json: &Json) -> Exchange {
    let request = &json["request"];
    let line = request["line"].as_str().expect("a request");
    let mut words = line.split(' ').map(str::to_owned);
    let status = json["status"].as_str().and_then(|status| status.split(' ').next()?.parse().ok());
    Exchange {
        method: words.next().expect("a method"),
        target: words.next().expect("a target"),
        body: request["body"].clone(),
        status: status.expect("a status"),
        response: json["response"].clone(),
    }
}

impl Exchange {
    /// The kind of objects that the request is about, and what it does with one of them: `services`,
    /// `services.update`. That is empty for a ping.
    pub fn kind(&self) -> String {
        let path = self.target.split('?').next().unwrap_or_default();
        let parts: Vec<&str> = path.split('/').skip(2).collect();
        match parts.as_slice() {
            [] => String::new(),
            [kind] | [kind, _] => (*kind).to_owned(),
            [kind, .., action] => format!("{kind}.{action}"),
        }
    }

    /// The objects that the response shows.
    pub fn response_objects(&self) -> Vec<&Json> {
        let response = if self.kind() == "volumes" { &self.response["Volumes"] } else { &self.response };
        match response {
            Json::Array(all) => all.iter().collect(),
            Json::Object(_) => vec![response],
            _ => Vec::new(),
        }
    }
}
