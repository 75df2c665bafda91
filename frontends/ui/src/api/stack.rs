//! Edits a stack's Compose file. The stored values of its variables are never sent to the editor.

use super::jobs::{arguments, format_command};
use super::plan::{PendingAction, Plan, Request};
use super::{Api, Result};
use crate::deploy::{translate, warnings};
use crate::error::HttpError;
use crate::{reply, to_json};
use axum::extract::{Query, State};
use axum::response::Response;
use rswarm_cli::output::diff::diff_config;
use rswarm_control::admission::limit_created_paths;
use rswarm_control::model::{
    DEFAULT_NAMESPACE, DeclaredSet, FileObject, FileObjectKind, QualifiedName, local_name,
};
use rswarm_deploy::stack::project::validate_name;
use rswarm_deploy::stack::{self, ResolveImage, StoredSource};
use rswarm_formats::files::set::DeployMode;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::planned_request::What;
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;

const NO_STORED_FILE_NOTE: &str = "This release has no stored Compose file. A file is stored if it is deployed whole, and needs \
    no builds, mounted project files, secret files or override files. You can paste one here.";

#[derive(Debug, Deserialize)]
pub(super) struct Stack {
    id: String,
}

pub(super) async fn source(
    State(api): State<Arc<Api>>,
    Query(Stack { id }): Query<Stack>,
) -> Result<Response> {
    let (last, source) = fetch_source(&api, &id).await?;
    let mut notes = Vec::from_iter(sync_warning(&api, &id).await?);
    if source.text.is_empty() && notes.is_empty() {
        notes.push(NO_STORED_FILE_NOTE.into());
    }
    for (note, names) in [
        ("These files keep their deployed contents", Vec::from_iter(source.files.into_keys())),
        (
            "The values of secrets are not stored, so enter these again",
            Vec::from_iter(source.secret_variables.iter().cloned()),
        ),
        ("Active profiles", Vec::from_iter(source.profiles)),
    ] {
        notes.extend((!names.is_empty()).then(|| format!("{note}: {}.", names.join(", "))));
    }
    let variables = Vec::from_iter(source.variables.keys().map(|name| json!({ "name": name })));
    let body = json!({
        "text": source.text,
        "release": last.release,
        "variables": variables,
        "secret_variables": source.secret_variables,
        "note": notes.join(" "),
    });
    Ok(reply::json(to_json(&body)))
}

/// Plans a deployment. Returns `None` if the file has errors or lacks variables.
pub(super) async fn plan(api: &Api, request: &Request, plan: &mut Plan) -> Result<Option<PendingAction>> {
    let QualifiedName { namespace, local: name } = QualifiedName::parse(&request.id);
    let edited_release = if request.value("release").is_empty() { 0 } else { request.number("release")? };
    if edited_release == 0 {
        validate_name(name).map_err(anyhow::Error::from)?;
    }
    let (last, source) = fetch_source(api, &request.id).await?;
    let source = apply_edits(source, request)?;
    let prune = request.value("prune") == "true";
    let command = if last.compose.is_some() { "up -f compose.yaml -p" } else { request.action.command() };
    let mut args = arguments(command, name);
    args.extend(prune.then(|| "--prune".to_owned()));
    args.extend((!source.variables.is_empty()).then(|| "--env-file=.env".to_owned()));
    args.extend(source.profiles.iter().map(|profile| format!("--profile={profile}")));
    args.extend((namespace != DEFAULT_NAMESPACE).then(|| format!("--namespace={namespace}")));
    plan.command = format_command(&args);

    let stack = name.to_owned();
    let read = tokio::task::spawn_blocking(move || {
        (translate(&stack, &source), source.missing_variables(&stack), source)
    });
    let (declared, missing, source) = read.await.map_err(anyhow::Error::from)?;
    let mut declared = declared?;
    plan.remarks = warnings(&declared);
    plan.missing = missing;
    if !declared.is_valid() || !plan.missing.is_empty() {
        return Ok(None);
    }
    let stored = source.encode(&declared);
    if stored.is_none() {
        plan.warnings
            .push("The file cannot be stored, because of its size or a secret in it. Keep a copy.".into());
    }
    plan.warnings.extend(sync_warning(api, QualifiedName::normalize(&request.id)).await?);
    if let Some(project) = &last.compose {
        let specs = declared.services.values().map(|service| &service.spec);
        limit_created_paths(specs, &mut declared.create_paths, |path| {
            !project.create_paths.iter().any(|it| it == path)
        });
    }
    let mode = DeployMode {
        prune,
        compose_project: last.compose.map(|_| Default::default()),
        ..DeployMode::default()
    };
    let client = &mut api.connection.clone().with_namespace(namespace)?.client(None);
    if mode.compose_project.is_some() {
        let warnings = stack::pull::apply_policies(client, name, &mut declared).await?;
        plan.warnings.extend(warnings.iter().map(ToString::to_string));
    }
    let configs = declared.file_objects.iter().filter(|it| it.kind == FileObjectKind::Config);
    let configs = Vec::from_iter(configs.map(|it| (it.name.clone(), it.bytes.0.to_vec())));
    let set = stack::request(client, name, "rswarm ui".into(), declared, mode, ResolveImage::Always).await?;
    let set = pb::DeclaredSet {
        source: stored.unwrap_or_default().into(),
        edited_release: Some(edited_release),
        ..set
    };
    let result = plan.simulate(client, What::ApplySet(set)).await?;
    for (name, data) in configs {
        // Show a diff only if the deployment creates a new version: a config that was updated by hand differs from its
        // file, but may keep its value.
        let gets_new_version = result.changes.iter().any(|change| {
            change.object.strip_prefix("config ").map(local_name) == Some(name.as_str())
                && change.action() == pb::dry_run_result::Action::Change
                && change.values.iter().any(|it| it.key == "version")
        });
        if gets_new_version {
            let names = std::slice::from_ref(&name);
            let found =
                client.fetch_file_objects::<FileObject>(pb::FileObjectKind::Config, names, true).await?.pop();
            if let Some((_, Some(old_data))) = found {
                plan.add_diff(diff_config(&name, &old_data, &data));
            }
        }
    }
    Ok(Some(PendingAction::Simulated(result.plan, None)))
}

fn apply_edits(mut source: StoredSource, request: &Request) -> Result<StoredSource> {
    if request.value("text").len() > DeclaredSet::SOURCE_BYTES_MAX {
        let limit = DeclaredSet::SOURCE_BYTES_MAX >> 10;
        return Err(HttpError::invalid(format!("the file exceeds {limit} KiB; use `rswarm stack deploy`")));
    }
    source.text = request.value("text").into();
    let mut stored = std::mem::take(&mut source.variables);
    for (name, value) in &request.variables {
        let value = value.clone().or_else(|| stored.remove(name));
        let value =
            value.ok_or_else(|| HttpError::rejected(format!("{name} has no stored value; enter one")))?;
        source.variables.insert(name.clone(), value);
    }
    Ok(source)
}

async fn fetch_source(api: &Api, stack: &str) -> Result<(pb::StackSourceResponse, StoredSource)> {
    let last = api
        .client()
        .diagnostics
        .get_stack_source(pb::StackSourceRequest { owner: stack.into() })
        .await?
        .into_inner();
    let source = serde_json::from_slice(&last.source).unwrap_or_default();
    Ok((last, source))
}

async fn sync_warning(api: &Api, stack: &str) -> Result<Option<String>> {
    let sync = api.reader().git_syncs("").await?.into_iter().find(|sync| sync.stacks.contains_key(stack));
    Ok(sync.map(|it| {
        format!(
            "Sync {} deploys this stack from git, and reverts other changes. Edit it in the repository.",
            it.name
        )
    }))
}
