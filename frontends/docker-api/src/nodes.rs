//! The `/nodes` endpoints.

use crate::lookup::find;
use crate::{Api, Call, Failure, Filters, Reply, drivers, pb, versions};
use http::StatusCode;
use rswarm_client::decode_all;
use rswarm_control::model::Node;
use rswarm_formats::docker::get_ignoring_case;
use rswarm_formats::docker::node;
use rswarm_formats::docker::value::Value;
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};

const FILTERS: [&str; 6] = ["id", "label", "membership", "name", "node.label", "role"];

/// All nodes, with the state of the managers.
struct Nodes {
    all: Vec<Node>,
    managers: pb::ListNodesResponse,
    /// The root certificate that every node trusts. Docker clients compare it with the cluster's to see whether a CA
    /// rotation has completed.
    root: String,
}

impl Nodes {
    async fn fetch(api: &Api) -> Result<Self, Failure> {
        let mut client = api.client();
        let root = client.control.get_cluster(pb::GetClusterRequest {}).await?.into_inner().ca_cert_pem;
        let mut response = client.control.list_nodes(pb::ListNodesRequest {}).await?.into_inner();
        let all = decode_all(std::mem::take(&mut response.nodes))?;
        Ok(Self { all, managers: response, root })
    }

    fn find(&self, text: &str) -> Result<&Node, Failure> {
        find("node", text, &self.all, |node| (vec![node.id.to_string()], vec![node.hostname.clone()]))
    }

    fn render(&self, node: &Node) -> Value {
        let manager = rswarm_client::lists::manager_status(node, &self.managers);
        drivers::with_drivers(node::render_node(node, manager, node::state(node.status), &self.root)).into()
    }
}

fn passes_filters(node: &Node, filters: &Filters) -> bool {
    filters.passes("id", |id| node.id.to_string().starts_with(id))
        && filters.passes("name", |name| node.hostname.starts_with(name))
        && filters.passes("role", |role| node.role.to_string() == role)
        && filters.passes("membership", |membership| membership == "accepted")
        && filters.labels("label", &node.description.labels)
        && filters.labels("node.label", &node.labels)
}

pub(crate) async fn list(api: &Api, call: &Call) -> Result<Reply, Failure> {
    let filters = Filters::read(call.query("filters"), &FILTERS)?;
    filters.validate_one_of("role", &["manager", "worker"])?;
    filters.validate_one_of("membership", &["accepted", "pending"])?;
    let nodes = Nodes::fetch(api).await?;
    let matching = nodes.all.iter().filter(|node| passes_filters(node, &filters));
    Ok(Reply::value(&Value::List(matching.map(|node| nodes.render(node)).collect())))
}

pub(crate) async fn inspect(api: &Api, name: &str) -> Result<Reply, Failure> {
    let nodes = Nodes::fetch(api).await?;
    Ok(Reply::value(&nodes.render(nodes.find(name)?)))
}

pub(crate) async fn update(api: &Api, call: &mut Call, name: &str) -> Result<Reply, Failure> {
    let version = versions::read(call)?;
    let spec = call.read_json().await?;
    let nodes = Nodes::fetch(api).await?;
    let request = update_request(nodes.find(name)?, version, &spec)?;
    api.client().control.update_node(request).await?;
    Ok(Reply::empty(StatusCode::OK))
}

pub(crate) async fn remove(api: &Api, call: &Call, name: &str) -> Result<Reply, Failure> {
    let request =
        pb::RemoveNodeRequest { node: name.to_owned(), force: call.query_flag("force"), keep_volumes: false };
    api.client().control.remove_node(request).await?;
    Ok(Reply::empty(StatusCode::OK))
}

/// Parses a node availability.
pub(crate) fn parse_availability(availability_json: &Json) -> Result<pb::Availability, Failure> {
    match availability_json.as_str().map(str::to_lowercase).as_deref() {
        Some("active") => Ok(pb::Availability::Active),
        Some("pause") => Ok(pb::Availability::Pause),
        Some("drain") => Ok(pb::Availability::Drain),
        _ => Err(Failure::invalid(format!("invalid Availability: {availability_json}"))),
    }
}

/// Builds the request that replaces a node's spec. Taints are preserved if the client does not know about them.
fn update_request(node: &Node, version: u64, spec: &Json) -> Result<pb::UpdateNodeRequest, Failure> {
    let role = match get_ignoring_case(spec, "Role").as_str().map(str::to_lowercase).as_deref() {
        Some("worker") => pb::Role::Worker,
        Some("manager") => pb::Role::Manager,
        _ => return Err(Failure::invalid(format!("invalid Role: {}", get_ignoring_case(spec, "Role")))),
    };
    let availability = parse_availability(get_ignoring_case(spec, "Availability"))?;
    let invalid = |error: serde_json::Error| Failure::invalid(format!("invalid labels or taints: {error}"));
    let labels: Option<BTreeMap<String, String>> =
        serde_json::from_value(get_ignoring_case(spec, "Labels").clone()).map_err(invalid)?;
    let labels = labels.unwrap_or_default();
    let old_taints: BTreeSet<String> = node.taints.iter().map(ToString::to_string).collect();
    let taints: Option<BTreeSet<String>> =
        serde_json::from_value(get_ignoring_case(spec, "Taints").clone()).map_err(invalid)?;
    let taints = taints.unwrap_or_else(|| old_taints.clone());
    Ok(pb::UpdateNodeRequest {
        node: node.id.to_string(),
        version,
        availability: Some(availability.into()),
        role: Some(role.into()),
        labels_rm: node.labels.keys().filter(|key| !labels.contains_key(*key)).cloned().collect(),
        labels_add: labels.into_iter().filter(|(key, value)| node.labels.get(key) != Some(value)).collect(),
        taints_rm: old_taints.difference(&taints).cloned().collect(),
        taints_add: taints.difference(&old_taints).cloned().collect(),
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use rswarm_control::model::{Availability, Description, Meta};
    use rswarm_control::model::{NodeStatus, Role};
    use rswarm_control::{NodeId, Timestamp};
    use serde_json::json;

    pub(crate) fn node() -> Node {
        let at = Timestamp(1_795_216_027_000);
        Node {
            id: NodeId(10),
            meta: Meta { number: 1, version: 7, created_at: at, updated_at: at },
            hostname: "n1".into(),
            addr: "10.0.0.1:2377".into(),
            role: Role::Manager,
            raft: None,
            availability: Availability::Active,
            labels: [("zone".into(), "a".into()), ("old".into(), "1".into())].into(),
            taints: Vec::new(),
            status: NodeStatus::Suspect,
            status_since: at,
            message: String::new(),
            description: Description { labels: [("disk".into(), "ssd".into())].into(), ..Default::default() },
            session: 1,
            conditions: Vec::new(),
        }
    }

    #[test]
    fn a_node_is_rendered_in_docker_format() {
        let response = pb::ListNodesResponse { leader_id: node().id.to_string(), ..Default::default() };
        let nodes = Nodes { all: vec![node()], managers: response, root: "PEM".into() };
        let json: Json = serde_json::from_str(&nodes.render(&nodes.all[0]).to_json()).expect("it is JSON");
        assert_eq!(json["Version"]["Index"], 7);
        assert_eq!(json["Spec"]["Role"], "manager");
        assert_eq!(json["Status"]["State"], "disconnected");
        assert_eq!(json["Status"]["Addr"], "10.0.0.1");
        assert_eq!(json["Description"]["TLSInfo"]["TrustRoot"], "PEM");
        assert_eq!(
            json["ManagerStatus"],
            json!({ "Leader": true, "Reachability": "reachable", "Addr": "10.0.0.1:2377" })
        );
    }

    #[test]
    fn a_whole_spec_replaces_labels() {
        let spec =
            json!({ "Labels": { "zone": "a", "new": "2" }, "Role": "worker", "Availability": "drain" });
        let request = update_request(&node(), 7, &spec).expect("it is a spec");
        assert_eq!((request.role(), request.availability()), (pb::Role::Worker, pb::Availability::Drain));
        assert_eq!(request.labels_add, [("new".to_owned(), "2".to_owned())].into());
        assert_eq!((request.labels_rm, request.version), (vec!["old".to_owned()], 7));
        assert!(update_request(&node(), 7, &json!({ "Role": "king", "Availability": "active" })).is_err());
        assert!(update_request(&node(), 7, &json!({ "Role": "worker" })).is_err());
    }

    #[test]
    fn nodes_are_filtered_as_in_docker() {
        let passes = |filters: &str| {
            passes_filters(&node(), &Filters::read(filters, &FILTERS).expect("these are filters"))
        };
        for matching in [
            "",
            r#"{"name":["n"]}"#,
            r#"{"role":{"manager":true}}"#,
            r#"{"label":["disk=ssd"],"node.label":["zone"]}"#,
            r#"{"membership":["accepted"]}"#,
        ] {
            assert!(passes(matching), "{matching}");
        }
        for non_matching in
            [r#"{"role":["worker"]}"#, r#"{"label":["zone"]}"#, r#"{"membership":["pending"]}"#]
        {
            assert!(!passes(non_matching), "{non_matching}");
        }
    }
}
