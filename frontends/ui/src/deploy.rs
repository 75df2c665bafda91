//! Deploys a Compose file from the web UI: the browser receives the plan and sends the same plan back to apply it.
//! The managers reject the plan if the cluster has since changed in a way that alters the result.

use super::error::HttpError;
use super::{reply, to_json};
use axum::body::Bytes;
use axum::extract::State;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use rswarm_cli::for_ui::{format_deferred, plan_diff, plan_file, result_line};
use rswarm_client::Client;
use rswarm_deploy::stack::project::validate_name;
use rswarm_deploy::stack::{ResolveImage, StoredSource, request};
use rswarm_formats::files::set::DeployMode;
use rswarm_formats::files::{Declared, Outcome};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::planned_request::What;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The stack name and Compose file that the browser submits for planning.
#[derive(Debug, Deserialize)]
struct Draft {
    name: String,
    text: String,
    /// Whether to remove the stack's objects that are not in the Compose file.
    prune: bool,
}

#[derive(Debug, Deserialize)]
struct ApplyRequest {
    plan: String,
}

/// An error or warning for one line of the Compose file.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Diagnostic {
    line: usize,
    text: String,
    is_refused: bool,
}

/// Responds with the diagnostics for a file, and with the plan if the file can be deployed.
pub(super) async fn plan(State(mut client): State<Client>, body: Bytes) -> Result<Response, HttpError> {
    let Draft { name, text, prune } = serde_json::from_slice(&body).map_err(HttpError::invalid)?;
    let name = validate_name(&name).map_err(anyhow::Error::from)?;
    let declared = translate(name, &StoredSource { text, ..Default::default() })?;
    let warnings = warnings(&declared);
    if !declared.is_valid() {
        return Ok(reply::json(to_json(&json!({ "remarks": warnings }))));
    }
    let origin = "rswarm ui".to_owned();
    let apply_set = request(
        &mut client,
        name,
        origin,
        declared,
        DeployMode { prune, ..DeployMode::default() },
        ResolveImage::Always,
    )
    .await?;
    let request = pb::PlannedRequest { what: Some(What::ApplySet(apply_set)), preview: false };
    let response = client.diagnostics.dry_run(request).await?.into_inner();
    let reply = json!({
        "remarks": warnings,
        "warnings": response.warnings,
        "is_settled": response.settled,
        "diff": plan_diff(&response).into_iter().map(|(_, line)| line).collect::<Vec<_>>(),
        "plan": plan_file(&response),
    });
    Ok(reply::json(to_json(&reply)))
}

/// Applies a plan, and responds with a line for each object of the stack.
pub(super) async fn apply(State(mut client): State<Client>, body: Bytes) -> Result<Response, HttpError> {
    let ApplyRequest { plan } = serde_json::from_slice(&body).map_err(HttpError::invalid)?;
    let plan = BASE64.decode(plan).map_err(HttpError::invalid)?;
    let response =
        client.diagnostics.apply_plan(pb::ApplyPlanRequest { plan: plan.into() }).await?.into_inner();
    let set = response.set.unwrap_or_default();
    let lines: Vec<String> =
        set.objects.iter().map(result_line).chain(set.deferred.iter().map(format_deferred)).collect();
    Ok(reply::json(to_json(&json!({ "objects": lines, "warnings": set.warnings }))))
}

/// Parses a stack's Compose source into the objects that it declares.
pub(super) fn translate(name: &str, source: &StoredSource) -> Result<Declared, HttpError> {
    let declared = source
        .read(name)
        .ok_or_else(|| HttpError::invalid("cannot resolve the file's references to other files"))?;
    match declared.paths.keys().next().filter(|_| declared.is_valid()) {
        Some(path) => {
            Err(HttpError::invalid(format!("the web UI cannot upload {path}; use `rswarm stack deploy`")))
        }
        None => Ok(declared),
    }
}

/// Returns the Compose file's errors and warnings, for display in the editor.
pub(super) fn warnings(declared: &Declared) -> Vec<Diagnostic> {
    let response = declared.diagnostics.iter().filter(|warning| warning.outcome != Outcome::Applied);
    let rendered = response.map(|warning| {
        let path = warning.field_path.to_string();
        let text = if path.is_empty() { warning.text.clone() } else { format!("{path}: {}", warning.text) };
        Diagnostic { line: warning.line, text, is_refused: warning.outcome == Outcome::Rejected }
    });
    let mut warnings: Vec<Diagnostic> = rendered.collect();
    warnings.dedup();
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Declared {
        translate("shop", &StoredSource { text: text.into(), ..Default::default() })
            .expect("it comes to an end")
    }

    #[test]
    fn a_file_becomes_the_services_of_its_stack() {
        let declared = read("services:\n  web:\n    image: nginx\n");
        assert!(declared.is_valid(), "{:?}", declared.diagnostics);
        assert_eq!(declared.services.len(), 1);
    }

    #[test]
    fn an_error_is_reported_with_its_line() {
        let declared = read("services:\n  web:\n    image: nginx\n    imgae: nginx\n");
        let rejected: Vec<Diagnostic> =
            warnings(&declared).into_iter().filter(|warning| warning.is_refused).collect();
        assert_eq!(rejected.iter().map(|warning| warning.line).collect::<Vec<_>>(), [4], "{rejected:?}");
    }

    #[test]
    fn a_file_that_needs_others_names_the_command_that_reads_them() {
        let declared = read("services:\n  web:\n    image: nginx\n    env_file: web.env\n");
        assert!(!declared.is_valid());
        let is_mentioned =
            warnings(&declared).iter().any(|warning| warning.text.contains("`rswarm stack deploy`"));
        assert!(is_mentioned, "{:?}", declared.diagnostics);
    }
}
