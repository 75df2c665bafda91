//! Validates and stores the settings of a sync.

use crate::admission::validate::{self, invalid};
use crate::admission::{Rejection, references, require_feature_level};
use crate::level;
use crate::model::{GitSync, SyncSecrets, SyncSpec, SyncState, local_name, same_namespace};
use crate::state::State;
use std::time::Duration;

/// Maximum number of syncs in a namespace.
const SYNCS_MAX: usize = 100;
/// Maximum length of a URL, path or name. A URL plus a commit ID must fit in a release's `origin` field.
const TEXT_BYTES_MAX: usize = 400;
const LIST_MAX: usize = 32;
const TOKEN_BYTES_MAX: usize = 4096;
const FILE_BYTES_MAX: usize = 64 << 10;
const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

pub(super) fn new_sync(state: &State, name: &str) -> Result<GitSync, Rejection> {
    require_feature_level(state, level::SYNCS, "syncs")?;
    validate::name("sync", local_name(name))?;
    let name = references::stored_name(state, name)?;
    if state.sync(&name).is_some() {
        return Err(Rejection::AlreadyExists(format!(
            "sync {name} already exists\nhelp: choose another --name, or change it with `rswarm sync update {name}`"
        )));
    }
    if state.syncs().filter(|it| same_namespace(&it.name, &name)).count() >= SYNCS_MAX {
        return Err(Rejection::FailedPrecondition(format!("a namespace can have at most {SYNCS_MAX} syncs")));
    }
    Ok(GitSync { name, ..GitSync::default() })
}

pub(super) fn configure(
    state: &State,
    sync: &mut GitSync,
    spec: &SyncSpec,
    secrets: &SyncSecrets,
) -> Result<(), Rejection> {
    let spec = SyncSpec {
        webhook_host: spec.webhook_host.to_ascii_lowercase(),
        manifests: spec.manifests.or(sync.spec.manifests).filter(|is_enabled| *is_enabled),
        ..spec.clone()
    };
    if spec.reads_manifests() {
        require_feature_level(state, level::SYNCED_MANIFESTS, "syncs of manifests")?;
    }
    check_url(&spec)?;
    check_spec(&spec)?;
    match &secrets.token {
        Some(token) if token.0.len() > TOKEN_BYTES_MAX || token.0.contains(char::is_control) => {
            return invalid(format!("token: must be one line of at most {TOKEN_BYTES_MAX} bytes"));
        }
        Some(token) => sync.secrets.token = Some(token.clone()).filter(|it| !it.0.is_empty()),
        // Require the token again when the URL or TLS settings change. Otherwise the stored token could be leaked to
        // another server, or used for another repository.
        None if sync.secrets.token.is_some()
            && (&spec.url, &spec.ca_pem, spec.insecure)
                != (&sync.spec.url, &sync.spec.ca_pem, sync.spec.insecure) =>
        {
            return invalid(
                "the stored token cannot be reused with another URL or TLS settings\nhelp: add --token-file or --no-token",
            );
        }
        None => {}
    }
    let has_webhook = !spec.webhook_host.is_empty();
    sync.secrets.webhook = secrets.webhook.clone().or(sync.secrets.webhook.take()).filter(|_| has_webhook);
    if has_webhook && spec.webhook_host != sync.spec.webhook_host {
        crate::rules::http::webhooks::check_host(state, &sync.name, &spec.webhook_host)?;
    }
    if spec != sync.spec {
        // Re-evaluate the current commit, because the new settings may produce different stacks. Unchanged stacks are
        // not redeployed.
        (sync.commit, sync.confirmation, sync.confirmed_commit) = Default::default();
        for stack in sync.stacks.values_mut().filter(|stack| stack.state != SyncState::Held) {
            stack.failed_commits.retain(|commit| *commit != stack.commit);
            stack.commit.clear();
        }
        if (&spec.url, &spec.tag) != (&sync.spec.url, &sync.spec.tag) {
            sync.tag.clear();
        }
        sync.spec = spec;
    }
    Ok(())
}

/// Validates the repository URL. Errors do not include the URL, because it may contain a password.
fn check_url(spec: &SyncSpec) -> Result<(), Rejection> {
    let rest = match spec.url.split_once("://") {
        Some(("http", _)) if !spec.insecure => {
            return invalid(
                "url: with http://, anyone on the network can change what is deployed\nhelp: use https://, or add --insecure",
            );
        }
        Some(("https" | "http", rest)) => rest,
        _ => return invalid("url: must start with https://; SSH and local paths are not supported"),
    };
    let host = rest.split('/').next().unwrap_or_default();
    if host.contains('@') || rest.contains(['?', '#']) {
        return invalid(
            "url: must not contain credentials, a query or a fragment\nhelp: use --username and --token-file",
        );
    }
    if host.is_empty() || !rest.bytes().all(|byte| byte.is_ascii_graphic()) {
        return invalid("url: must have a host, and no spaces or non-ASCII characters");
    }
    Ok(())
}

fn check_spec(spec: &SyncSpec) -> Result<(), Rejection> {
    if !spec.branch.is_empty() && !spec.tag.is_empty() {
        return invalid("a sync can follow either a branch or a tag, not both");
    }
    let mut texts = vec![
        ("url", &spec.url),
        ("username", &spec.username),
        ("branch", &spec.branch),
        ("tag", &spec.tag),
        ("path", &spec.path),
    ];
    for (field, list) in [("file", &spec.files), ("env-file", &spec.env_files), ("profile", &spec.profiles)] {
        if list.len() > LIST_MAX {
            return invalid(format!("{field}: too many entries (maximum {LIST_MAX})"));
        }
        texts.extend(list.iter().map(|text| (field, text)));
    }
    if let Some((field, _)) =
        texts.iter().find(|(_, text)| text.len() > TEXT_BYTES_MAX || text.contains(char::is_control))
    {
        return invalid(format!("{field}: must be one line of at most {TEXT_BYTES_MAX} bytes"));
    }
    for (field, file) in [("signed-by", &spec.allowed_signers), ("ca-file", &spec.ca_pem)] {
        if file.len() > FILE_BYTES_MAX || file.contains("PRIVATE KEY") {
            return invalid(format!(
                "{field}: must be at most {} KiB, and contain no private key",
                FILE_BYTES_MAX >> 10
            ));
        }
    }
    for (field, value, min) in
        [("interval", spec.interval, 1), ("deadline", spec.deadline, 1), ("drift-grace", spec.drift_grace, 0)]
    {
        if value.as_secs() < min || value > DURATION_MAX {
            return invalid(format!("{field}: must be between {min} s and a year"));
        }
    }
    Ok(())
}
