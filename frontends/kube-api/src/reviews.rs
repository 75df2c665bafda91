//! The `SelfSubject*Review` APIs behind `kubectl auth whoami` and `can-i`. The results are advisory: admission
//! authorizes the actual changes.

use crate::call::Call;
use crate::discovery;
use crate::error::Result;
use crate::response::{self, Response};
use http::{Method, StatusCode};
use rswarm_control::admission::Rejection;
use rswarm_control::rules::access::{Action, Caller};
use rswarm_kubernetes::json::Json as _;
use rswarm_kubernetes::resource::{ALL, Resource};
use serde_json::{Value, json};

/// Responds to a `SelfSubject*Review` request; returns `None` for any other request.
pub(crate) fn serve(call: &Call) -> Result<Option<Response>> {
    if call.method != Method::POST || !call.target.plural.starts_with("selfsubject") {
        return Ok(None);
    }
    let caller = &call.caller;
    let body = call.json()?;
    let spec = &body["spec"];
    let (kind, status) = match call.target.plural.as_str() {
        "selfsubjectreviews" => (
            "SelfSubjectReview",
            json!({"userInfo": {"username": caller.identity.name, "groups": caller.identity.groups}}),
        ),
        "selfsubjectaccessreviews" => ("SelfSubjectAccessReview", review_access(caller, spec)),
        "selfsubjectrulesreviews" => {
            ("SelfSubjectRulesReview", review_rules(caller, spec["namespace"].text()))
        }
        _ => return Ok(None),
    };
    let review = json!({"apiVersion": call.target.api_version, "kind": kind, "metadata": {}, "spec": spec, "status": status});
    Ok(Some(response::json(StatusCode::CREATED, &review)))
}

fn review_access(caller: &Caller, spec: &Value) -> Value {
    let Some(attributes) = spec.get("resourceAttributes") else {
        return json!({"allowed": spec["nonResourceAttributes"]["verb"] == "get"});
    };
    let [namespace, verb, plural, subresource] =
        ["namespace", "verb", "resource", "subresource"].map(|key| attributes[key].text());
    match check_permission(caller, required_action(verb, plural, subresource), namespace) {
        Ok(()) => json!({"allowed": true}),
        Err(why) => json!({"allowed": false, "reason": why.to_string()}),
    }
}

fn review_rules(caller: &Caller, namespace: &str) -> Value {
    let rule = |resource: &Resource| {
        let is_allowed = |verb: &&str| {
            check_permission(caller, required_action(verb, resource.plural, ""), namespace).is_ok()
        };
        let verbs: Vec<&str> = discovery::verbs(resource).split(' ').filter(is_allowed).collect();
        (!verbs.is_empty())
            .then(|| json!({"apiGroups": [resource.group()], "resources": [resource.plural], "verbs": verbs}))
    };
    json!({"resourceRules": Vec::from_iter(ALL.iter().filter_map(rule)), "nonResourceRules": [], "incomplete": false})
}

fn check_permission(caller: &Caller, action: Action, namespace: &str) -> Result<(), Rejection> {
    match namespace {
        // Listing across namespaces needs no cluster-wide access, because it returns only the namespaces that the
        // caller can see.
        "" if action == Action::ReadObjects => caller.require_in_scope(action),
        "" => caller.require(action, rswarm_control::model::ALL_NAMESPACES),
        _ => caller.require(action, namespace),
    }
}

pub(crate) fn required_action(verb: &str, plural: &str, subresource: &str) -> Action {
    match (verb, plural, subresource) {
        (_, _, "log") => Action::ReadLogs,
        (_, _, "exec" | "attach") => Action::Exec,
        (_, _, "portforward") => Action::PortForward,
        ("get" | "list" | "watch", ..) => Action::ReadObjects,
        ("delete", "pods", _) | (_, _, "eviction") => Action::SignalTask,
        ("patch" | "update", _, "scale") => Action::ScaleService,
        (_, "nodes", _) => Action::ManageNodes,
        (_, "namespaces" | "resourcequotas" | "limitranges", _) => Action::ManageNamespaces,
        (_, "rolebindings", _) => Action::ManageGrants,
        (_, "secrets" | "configmaps", _) => Action::WriteFileObject,
        _ if ALL.iter().any(|it| it.plural == plural && it.is_namespaced) => Action::WriteStack,
        _ => Action::ManageSettings,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::AccessRole::{Admin, Editor, Operator, Viewer};

    #[test]
    fn a_review_follows_the_role_table() {
        for (role, verb, resource, subresource, namespace, expected) in [
            (Viewer, "list", "pods", "", "", true),
            (Viewer, "list", "pods", "", "blog", false),
            (Viewer, "delete", "pods", "", "shop", false),
            (Viewer, "get", "pods", "exec", "shop", false),
            (Operator, "patch", "deployments", "scale", "shop", true),
            (Operator, "patch", "deployments", "", "shop", false),
            (Editor, "patch", "deployments", "", "shop", true),
            (Editor, "create", "rolebindings", "", "shop", false),
            (Admin, "*", "*", "", "shop", false),
        ] {
            let attributes = json!({"verb": verb, "resource": resource, "subresource": subresource, "namespace": namespace});
            let status =
                review_access(&Caller::user("ann", role, "shop"), &json!({"resourceAttributes": attributes}));
            assert_eq!(status["allowed"], expected, "{attributes}");
        }
    }
}
