//! The drivers that every node has. Docker's clients call them plugins.

use rswarm_control::model::LOG_DRIVERS;
use rswarm_formats::docker::value::{Struct, Value};

pub(crate) const VOLUME_DRIVERS: [&str; 1] = ["local"];
pub(crate) const NETWORK_DRIVERS: [&str; 2] = ["host", "overlay"];

/// Adds the drivers to a node. Some clients cannot show a node without them.
pub(crate) fn with_drivers(mut node: Struct) -> Struct {
    if let Some(Value::Struct(description)) = node.get("Description") {
        let mut description = description.clone();
        if let Some(Value::Struct(engine)) = description.get("Engine") {
            let engine = engine.clone().with("Plugins", plugins());
            description.set("Engine", engine);
        }
        node.set("Description", description);
    }
    node
}

fn plugins() -> Vec<Struct> {
    let kinds: [(&str, &[&str]); 3] =
        [("Log", &LOG_DRIVERS), ("Network", &NETWORK_DRIVERS), ("Volume", &VOLUME_DRIVERS)];
    let mut plugins = Vec::new();
    for (kind, names) in kinds {
        let plugin = |name: &&str| Struct::new("PluginDescription").with("Type", kind).with("Name", *name);
        plugins.extend(names.iter().map(plugin));
    }
    plugins
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_its_drivers_beside_its_version() {
        let engine = Struct::new("EngineDescription").with("EngineVersion", "1");
        let node =
            Struct::new("Node").with("Description", Struct::new("NodeDescription").with("Engine", engine));
        let json = Value::from(with_drivers(node)).to_json();
        let json: serde_json::Value = serde_json::from_str(&json).expect("it is JSON");
        let engine = &json["Description"]["Engine"];
        assert_eq!(engine["EngineVersion"], "1");
        assert_eq!(engine["Plugins"][0], serde_json::json!({ "Type": "Log", "Name": "local" }));
        assert_eq!(engine["Plugins"].as_array().map(Vec::len), Some(7));
    }
}
