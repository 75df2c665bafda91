//! Deploys a Compose file from the web UI: the browser receives the plan and sends the same plan back to apply it.
//! The managers reject the plan if the cluster has since changed in a way that alters the result.

use super::error::HttpError;
use super::{reply, to_json};
use axum::body::Bytes;
use axum::extract::State;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use rswarm_cli::for_ui::{
    DeployMode, ResolveImage, checked_project_name, plan_diff, plan_file, request, result_line,
};
use rswarm_client::Client;
use rswarm_formats::compose::{self, Options};
use rswarm_formats::files::{Declared, Files, Outcome, ReadResult};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::planned_request::What;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The file name used in messages for the submitted text.
const FILE_NAME: &str = "compose.yaml";

/// A stack as the page sends it.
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

/// A diagnostic for a line of the file.
#[derive(Debug, PartialEq, Serialize)]
struct Diagnostic {
    line: usize,
    text: String,
    is_refused: bool,
}

/// Responds with the diagnostics for a file, and with the plan if the file can be deployed.
pub(super) async fn plan(State(mut client): State<Client>, body: Bytes) -> Result<Response, HttpError> {
    let Draft { name, text, prune } = serde_json::from_slice(&body).map_err(HttpError::invalid)?;
    let name = checked_project_name(&name).map_err(anyhow::Error::from)?;
    let declared = declared(name, text)?;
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
    let request = pb::PlannedRequest { what: Some(What::ApplySet(apply_set)) };
    let response = client.diagnostics.rehearse(request).await?.into_inner();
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
    let done = client.diagnostics.apply_plan(pb::ApplyPlanRequest { plan: plan.into() }).await?.into_inner();
    let set = done.set.unwrap_or_default();
    let lines: Vec<String> = set.objects.iter().map(result_line).collect();
    Ok(reply::json(to_json(&json!({ "objects": lines, "warnings": set.warnings }))))
}

/// The objects that the text declares. The web UI submits a single file, so any files it references are missing.
fn declared(name: &str, text: String) -> Result<Declared, HttpError> {
    let options =
        Options { files: vec![FILE_NAME.to_owned()], name: Some(name.to_owned()), ..Options::default() };
    let mut files = Files::default();
    files.contents.insert(FILE_NAME.to_owned(), text.into_bytes());
    files.variables.insert("COMPOSE_PROJECT_NAME".to_owned(), name.to_owned());
    loop {
        let needed = match compose::read(&files, &options) {
            ReadResult::Done(declared) => return Ok(declared),
            ReadResult::Needs(needed) => needed,
        };
        let missing_before = files.missing.len();
        let why = "the web UI cannot read other files; use `rswarm stack deploy`";
        files.missing.extend(needed.into_iter().map(|name| (name, why.to_owned())));
        if files.missing.len() == missing_before {
            return Err(HttpError::invalid("cannot resolve the file's references to other files"));
        }
    }
}

/// The errors and warnings to show.
fn warnings(declared: &Declared) -> Vec<Diagnostic> {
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
        declared("shop", text.to_owned()).expect("it comes to an end")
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
