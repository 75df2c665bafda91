//! Compares recorded responses with a daemon's, ignoring IDs. An empty value equals a missing one, because clients
//! treat both alike.

use serde_json::Value as Json;
use std::collections::BTreeMap;

/// Response fields that may differ, by path suffix, and why.
const ALLOWED_DIFFERENCES: &[(&str, &str)] = &[
    ("Index", "it counts the changes of the whole cluster"),
    ("Created", "another time"),
    ("CreatedAt", "another time"),
    ("UpdatedAt", "another time"),
    ("StartedAt", "another time"),
    ("CompletedAt", "another time"),
    ("LastExecution", "another time"),
    ("PreviousSpec", "an update without a change is none, and leaves no earlier spec"),
    ("UpdateStatus", "updates progress during the test, and the recordings lack those that have ended"),
    ("ServiceStatus", "tasks start during the test"),
    ("info", "it describes the machine and the parts of Docker's engine"),
    ("version", "it describes the machine and the parts of Docker's engine"),
    ("system", "it counts the containers of earlier commands"),
    ("containers.stats", "another load"),
    ("containers.json", "it describes the parts of Docker's engine, and another container"),
    ("services.logs", "the frames name other tasks"),
    ("Addr", "another network"),
    ("Hostname", "another machine"),
    ("Description.Resources", "another machine"),
    ("EngineVersion", "another program"),
    ("Plugins", "Docker's engine has other drivers"),
    ("TLSInfo", "another certificate"),
    ("nodes.Spec", "the recordings lack commands that changed the node"),
    ("Spec.Raft", "the log has no settings"),
    ("Spec.Dispatcher", "heartbeats have no settings"),
    ("DataPathPort", "packets and calls have the same port"),
    ("JoinTokens", "other tokens"),
    ("IPAM", "the cluster chooses other subnets"),
    ("com.docker.network.driver.overlay.vxlanid_list", "the key is `vni`"),
    ("networks.Containers", "a network does not list its containers"),
    ("Peers", "a network does not list its nodes"),
    ("Mountpoint", "another directory"),
    ("Descriptor.mediaType", "clients need the digest alone"),
    ("Descriptor.size", "clients need the digest alone"),
    ("Isolation", "only Windows has another than `default`"),
    ("DriverConfig", "there is one driver for volumes"),
    ("Constraints", "they are written without spaces"),
    ("Aliases", "they are sorted"),
    ("images.RepoDigests", "the test loads its images, and no registry has them"),
    ("images.Size", "another image"),
    ("images.VirtualSize", "from 1.44 on there is none"),
    ("containers.Status", "another time"),
    ("containers.State", "containers start during the test"),
    ("containers.Ports", "there is no IPv6 address"),
    ("containers.Mounts", "the source of a volume is its name"),
    ("containers.NetworkSettings", "other addresses, and no bridge"),
    ("tasks.Spec", "the recordings contain tasks of earlier specs; those of services are compared"),
    ("tasks.Status", "tasks progress during the test"),
    ("tasks.DesiredState", "tasks progress during the test"),
    ("tasks.NetworksAttachments", "other networks"),
];

/// Maps recorded IDs to the IDs in this cluster.
#[derive(Default)]
pub struct Ids(BTreeMap<String, String>);

impl Ids {
    pub fn learn(&mut self, recorded: &Json, actual: &Json) {
        if let (Some(recorded), Some(actual)) = (recorded.as_str(), actual.as_str()) {
            self.0.insert(recorded.to_owned(), actual.to_owned());
        }
    }

    /// A recorded text with the ids of this cluster.
    pub fn translate(&self, text: &str) -> String {
        self.0.iter().fold(text.to_owned(), |text, (recorded, actual)| text.replace(recorded, actual))
    }

    /// As [`Self::translate`], for a command argument or URL, which may contain an ID prefix. Returns `None` for an
    /// object that the test has not seen.
    pub fn translate_arg(&self, text: &str) -> Option<String> {
        let mut whole = self.translate(text);
        let plain = text.replace("%22", " ");
        for id in plain.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|part| is_id(part)) {
            let (recorded, actual) = self.0.iter().find(|(recorded, _)| recorded.contains(id))?;
            if recorded.as_str() != id {
                whole = whole.replace(id, actual);
            }
        }
        Some(whole)
    }

    pub fn json(&self, json: &Json) -> Json {
        serde_json::from_str(&self.translate(&json.to_string())).expect("ids have no quotes")
    }

    /// Adds all differences between two responses to `found`, and learns the IDs in them.
    pub fn compare(&mut self, path: &str, recorded: &Json, actual: &Json, found: &mut Vec<String>) {
        if is_empty(recorded) || may_differ(path) {
            return;
        }
        match (recorded, actual) {
            (Json::String(id), Json::String(_)) if is_id(id.trim_start_matches("sha256:")) => {
                self.learn(recorded, actual);
            }
            (Json::Object(fields), Json::Object(_)) => {
                for (key, value) in fields {
                    self.compare(&format!("{path}.{key}"), value, &actual[key.as_str()], found);
                }
            }
            (Json::Array(all), Json::Array(others)) => {
                let is_top_level = !path.contains('.');
                for (at, one) in all.iter().enumerate() {
                    let name = self.name(one);
                    let same = match &name {
                        Some(_) => others.iter().find(|other| self.name(other) == name),
                        None => others.get(at),
                    };
                    match same {
                        Some(other) => self.compare(path, one, other, found),
                        // The recorded engine had objects of earlier commands.
                        None if is_top_level => {}
                        None => found.push(format!("{path}: {one} is missing")),
                    }
                }
            }
            (Json::String(text), Json::String(other)) if self.translate(text) == *other => {}
            // The cluster resolves a name that the client has not resolved.
            (Json::String(text), Json::String(other))
                if other.split_once("@sha256:").is_some_and(|(name, _)| name == text) => {}
            _ if recorded == actual => {}
            _ => found.push(format!("{path}: {recorded} was recorded, but the response has {actual}")),
        }
    }

    /// The key that identifies an object in a list.
    fn name(&self, object: &Json) -> Option<String> {
        let text = |key: &str| object[key].as_str().map(|text| self.translate(text));
        if object["DesiredState"].is_string() {
            return Some(format!("{} {}", text("ServiceID")?, object["Slot"]));
        }
        if let Some(task) = object["Labels"]["com.docker.swarm.task.name"].as_str() {
            return Some(self.translate(task.rsplit_once('.')?.0));
        }
        if let Some(name) = object["Spec"]["Name"].as_str() {
            return Some(name.to_owned());
        }
        if let Some(tag) = object["RepoTags"][0].as_str() {
            return Some(tag.to_owned());
        }
        ["Name", "SecretName", "ConfigName", "Target", "NetworkID"].into_iter().find_map(text)
    }
}

fn is_empty(value: &Json) -> bool {
    match value {
        Json::Null => true,
        Json::Bool(yes) => !yes,
        Json::Number(number) => number.as_f64() == Some(0.0),
        Json::String(text) => text.is_empty(),
        Json::Array(all) => all.iter().all(is_empty),
        Json::Object(fields) => fields.values().all(is_empty),
    }
}

fn may_differ(path: &str) -> bool {
    let has_suffix =
        |suffix: &str| path.strip_suffix(suffix).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    ALLOWED_DIFFERENCES.iter().any(|(suffix, _)| has_suffix(suffix))
}

/// Whether a text is a Docker ID: a Swarm object's, or a container's in full or short form.
fn is_id(text: &str) -> bool {
    let hexadecimal = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let has_digit = text.bytes().any(|byte| byte.is_ascii_digit());
    let is_lower = text.bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase());
    has_digit
        && match text.len() {
            12 | 64 => hexadecimal,
            25 => is_lower,
            _ => false,
        }
}
