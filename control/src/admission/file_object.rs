//! Requests about secrets, configs and credentials.

use super::{
    AdmissionResult, Rejection, RequestResult, http, out_of_sequence, pending, references, service, validate,
};
use crate::ids::{FileObjectId, PayloadId};
use crate::model::{
    FileObject, FileObjectKind, FileObjectSpec, FileObjectVersion, FileReference, HttpReference, Labels,
    Meta, Payload, RedactedBytes, Service, ServiceSpec, UpdateState, UpdateStatus, local_name, namespace_of,
};
use crate::reconcile::orchestrator::one_shot;
use crate::rules::lookup::find_file_object;
use crate::state::{Change, State, UNREFERENCED_PAYLOAD_TTL};
use crate::time::Timestamp;
use crate::util::spelling::sanitize_for_display;
use crate::{reconcile::history, rules::support};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum length of a secret or config name, in characters.
const NAME_CHARS_MAX: usize = 64;
/// Maximum length of a registry's host with its port, in characters.
const HOST_CHARS_MAX: usize = 260;

pub(super) fn add_payload(state: &State, bytes: &RedactedBytes, now: Timestamp) -> AdmissionResult {
    add_payload_for_uploader(state, String::new(), bytes, now)
}

/// Stores uploaded secret or config data as a payload, or reuses an identical payload from the same uploader.
pub(super) fn add_payload_for_uploader(
    state: &State,
    uploader: String,
    bytes: &RedactedBytes,
    now: Timestamp,
) -> AdmissionResult {
    support::check_secrets_and_configs(state)?;
    let max = FileObjectKind::Config.max_bytes();
    if bytes.0.len() > max {
        return validate::invalid(format!("the data is too large: {} bytes (maximum {max})", bytes.0.len()));
    }
    // The client has yet to reference the payload, so do not reuse one that is about to be garbage-collected.
    let is_retained = |existing: &Payload| {
        existing.added_at.after(UNREFERENCED_PAYLOAD_TTL / 2) > now
            || state.file_objects().any(|file_object| file_object.current_version().1.payload == existing.id)
    };
    if let Some(existing) = state
        .payloads()
        .find(|existing| existing.uploader == uploader && existing.bytes == *bytes && is_retained(existing))
    {
        return Ok((Vec::new(), RequestResult::Payload(existing.id)));
    }
    let number = state.next_number();
    let id = PayloadId::mint(state.id_seed(), number);
    let payload = Payload { id, number, added_at: now, bytes: bytes.clone(), uploader };
    Ok((vec![Change::AddPayload(Box::new(payload))], RequestResult::Payload(id)))
}

pub(super) fn create(state: &State, spec: &FileObjectSpec, now: Timestamp) -> AdmissionResult {
    support::check_secrets_and_configs(state)?;
    let FileObjectSpec { kind, name, labels, template, payload } = spec;
    check_name(*kind, local_name(name))?;
    let name = &references::stored_name(state, name)?;
    validate::labels(labels.keys())?;
    if let Some(other) = state.file_object_by_name(*kind, name) {
        return Err(Rejection::AlreadyExists(format!("a {kind} named {name} already exists ({})", other.id)));
    }
    let size = check_payload(state, *kind, name, *payload)?;
    let number = state.next_number();
    let id = FileObjectId::mint(state.id_seed(), number);
    let version =
        FileObjectVersion { payload: *payload, size, created_at: now, rejected: false, rotated: false };
    let file_object = FileObject {
        id,
        meta: Meta { number, version: 0, created_at: now, updated_at: now },
        kind: *kind,
        name: name.clone(),
        labels: labels.clone(),
        template: *template,
        versions: BTreeMap::from([(1, version)]),
        declaration: None,
    };
    Ok((vec![Change::CreateFileObject(Box::new(file_object))], RequestResult::FileObject(id)))
}

/// Updates the labels or data of a secret, config or credential. New data updates every service that uses the object,
/// except services that [pin their versions](pins_file_object_versions).
pub(super) fn update(
    state: &State,
    kind: FileObjectKind,
    text: &str,
    version: Option<u64>,
    labels: Option<&Labels>,
    payload: Option<PayloadId>,
) -> AdmissionResult {
    let file_object = find_file_object(state, kind, text)?;
    if version.is_some_and(|version| version != file_object.meta.version) {
        return Err(out_of_sequence(kind.word(), &file_object.name));
    }
    let labels = labels.unwrap_or(&file_object.labels);
    validate::labels(labels.keys())?;
    let (number, current) = file_object.current_version();
    // Roll out even unchanged data if a failed canary left workloads out of date: some may still use the data that
    // another service's canary rejected, and stable tasks may lack data that arrived during the canary.
    let is_behind = |it: &Arc<Service>| {
        state.files_outdated_by_canary_rollback(it).any(|it| it.file_object == file_object.id)
    };
    let restores = payload.is_some()
        && (has_users_of_rejected_data(state, &file_object) || state.services().any(is_behind));
    let payload = payload.filter(|payload| !state.has_same_data(*payload, current.payload));
    let next =
        payload.map(|it| (file_object.next_version(), it)).or(restores.then_some((number, current.payload)));
    if let Some(payload) = payload {
        check_payload(state, kind, &file_object.name, payload)?;
        if state.has_http_reference(&HttpReference::File(kind, file_object.name.clone())) {
            http::check_file(state, kind, &file_object.name, payload)?;
        }
    }
    let response = RequestResult::FileObject(file_object.id);
    if next.is_none() && *labels == file_object.labels {
        return Ok((Vec::new(), response));
    }
    let id = file_object.id;
    let version = file_object.meta.version;
    let labels = labels.clone();
    let mut changes =
        vec![Change::UpdateFileObject { file_object: id, version, labels, payload, is_rotation: false }];
    if let Some((number, payload)) = next {
        for user in state.cron_jobs() {
            let mut job = Box::new(user.job.clone());
            if set_version(&mut job, id, number, payload) {
                let spec = Box::new(user.spec.clone());
                let declaration = user.declaration.clone();
                changes.push(Change::PutCronJob { version: user.version, spec, job, declaration });
            }
        }
        for user in state.services().filter(|user| user.spec.uses_file_object(id) || user.pending.is_some()) {
            let mut spec = user.spec.clone();
            if !pins_file_object_versions(state, user) && set_version(&mut spec, id, number, payload) {
                reuse_versions(state, user, &mut spec);
                // A canary would carry the paused version along, and promote it.
                if let Some(strategy) = spec.strategy.as_mut().filter(|_| paused_release(user).is_some()) {
                    strategy.once.skips_canary = true;
                }
                changes.extend(service::update_spec(state, user, spec)?.0);
            }
            if let Some(mut next) = user.pending.as_deref().cloned()
                && set_version(&mut next.spec, id, number, payload)
            {
                changes.push(pending::set_pending_change(user, &changes, Some(next)));
            }
        }
    }
    Ok((changes, response))
}

/// Marks new data as set by hand, so that rollbacks keep it.
pub(super) fn mark_rotation(state: &State, changes: &mut [Change]) {
    if let Some(Change::UpdateFileObject { payload: Some(_), is_rotation, .. }) = changes.first_mut() {
        *is_rotation = state.stores_history();
    }
}

const HELD_ROTATION: &str = "new data waits for `rswarm service resume` or `rswarm service rollback`; ";

/// The status of a service's paused update to a new version, which a rotation must not resume. Workloads roll on, as in
/// Kubernetes.
fn paused_release(service: &Service) -> Option<&UpdateStatus> {
    let status = service.update_status.as_ref().filter(|status| status.state == UpdateState::Paused)?;
    let served = history::fallback_revision(service)?.record?;
    let is_new_version = served.version != service.current_record().version;
    (is_new_version && !service.has_manifest()).then_some(status)
}

/// The changes that pause again each [update](paused_release) that the `rotation` of a secret or config would resume.
pub(super) fn keep_updates_paused(
    state: &State,
    rotation: &[Change],
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    let mut pauses = Vec::new();
    for change in rotation {
        let Change::UpdateService { service, .. } = change else { continue };
        let Some(status) = state.service(*service).and_then(|old| paused_release(old)) else { continue };
        let rotated = state.after(rotation, now)?;
        let Some(new) = rotated.service(*service) else { continue };
        if new.update_status.as_ref().is_some_and(|status| status.state == UpdateState::Updating) {
            let message = format!("{HELD_ROTATION}{}", status.message.trim_start_matches(HELD_ROTATION));
            pauses.push(Change::SetUpdateStatus {
                service: *service,
                spec_version: new.spec_version,
                was: UpdateState::Updating,
                status: UpdateStatus { message, canary: None, ..status.clone() },
            });
        }
    }
    Ok(pauses)
}

/// Gives the next run of a one-shot service the secrets and configs that were rotated since its last one.
pub(super) fn apply_rotations_to_run(state: &State, service: &Service, changes: &mut [Change]) {
    if let Some(Change::UpdateService { spec, .. }) = changes.first_mut()
        && spec.task != service.spec.task
        && one_shot::is_one_shot(state, service)
    {
        **spec = history::with_current_data(state, &service.spec, ServiceSpec::clone(spec));
    }
}

fn has_users_of_rejected_data(state: &State, file_object: &FileObject) -> bool {
    file_object.rejected_payloads().any(|payload| {
        let users = state.services().filter(|service| service.spec.uses_file_object(file_object.id));
        let services = users.filter(|user| !pins_file_object_versions(state, user)).map(|user| &user.spec);
        let specs = services.chain(state.cron_jobs().map(|it| &it.job));
        specs
            .flat_map(|it| it.task.file_references())
            .any(|it| (it.file_object, it.payload) == (file_object.id, payload))
    })
}

/// Makes `spec` reuse the secret and config versions of the service's current or stable revision wherever the data is
/// identical, so that restoring old data does not restart tasks that still have it.
pub(super) fn reuse_versions(state: &State, service: &Service, spec: &mut ServiceSpec) {
    if spec.task.payload_ids().next().is_none() {
        return;
    }
    let running = [Some(&service.spec), service.stable_revision().map(|it| &it.spec)];
    let containers = &mut Arc::make_mut(&mut spec.task).containers;
    for (_, file) in containers.iter_mut().flat_map(|container| container.options.file_references_mut()) {
        let mut counterparts =
            running.iter().flatten().filter_map(|it| it.task.matching_file_reference(file));
        if let Some(matching) = counterparts.find(|it| state.has_same_data(it.payload, file.payload)) {
            file.version = matching.version;
            file.payload = matching.payload;
        }
    }
}

/// Whether a service keeps the secret and config versions that it was created with. Updating the spec would rerun a
/// one-shot service, or replace a standalone container.
fn pins_file_object_versions(state: &State, service: &Service) -> bool {
    let spec = &service.spec;
    let is_standalone = spec.task.containers.iter().any(|container| container.options.standalone);
    spec.mode.is_job()
        || is_standalone
        || one_shot::keeps_its_data(state, service)
        || one_shot::has_given_up(state, service)
}

pub(super) fn remove(state: &State, kind: FileObjectKind, text: &str) -> AdmissionResult {
    let file_object = find_file_object(state, kind, text)?;
    if let Some((user_kind, user)) = state.file_object_user(file_object.id) {
        return Err(Rejection::FailedPrecondition(format!(
            "{kind} {} is in use by {user_kind} {user}; remove it from that {user_kind} first",
            file_object.name
        )));
    }
    if let Some(policy) = state.backup_policy_using(&file_object) {
        return Err(Rejection::FailedPrecondition(format!(
            "secret {} holds the credentials for the backups of {}; change or remove that policy first",
            file_object.name,
            policy.describe()
        )));
    }
    let acme = state.cluster().and_then(|cluster| cluster.settings.acme.as_ref());
    if kind == FileObjectKind::Secret && acme.is_some_and(|acme| acme.eab_secret == file_object.name) {
        return Err(Rejection::FailedPrecondition(format!(
            "secret {} is the key for external account binding; change that with `rswarm http enable` first",
            file_object.name
        )));
    }
    let change = Change::RemoveFileObject { file_object: file_object.id, version: file_object.meta.version };
    Ok((vec![change], RequestResult::FileObject(file_object.id)))
}

/// Resolves the ids, versions and payloads of the secrets and configs in a service's containers.
pub(super) fn resolve_files(state: &State, spec: &mut ServiceSpec) -> Result<(), Rejection> {
    if spec.task.payload_ids().next().is_none() {
        return Ok(());
    }
    let containers = &mut Arc::make_mut(&mut spec.task).containers;
    for (kind, file) in containers.iter_mut().flat_map(|container| container.options.file_references_mut()) {
        resolve_file(state, namespace_of(&spec.name), kind, file)?;
    }
    Ok(())
}

fn resolve_file(
    state: &State,
    namespace: &str,
    kind: FileObjectKind,
    file: &mut FileReference,
) -> Result<(), Rejection> {
    let existing =
        state.file_object(file.file_object).filter(|file_object| file_object.kind == kind).cloned();
    let has_version =
        existing.as_ref().is_some_and(|file_object| file_object.versions.contains_key(&file.version));
    // Keep the reference as long as its payload is retained: an older spec may refer to a pruned version, or to a
    // removed secret or config.
    if file.version != 0 && !has_version && state.needs_payload(file.payload) {
        return Ok(());
    }
    let file_object = match existing {
        Some(file_object) => file_object,
        None if file.name.is_empty() => find_file_object(state, kind, &file.file_object.to_string())?,
        None => find_file_object(state, kind, &references::with_namespace_prefix(namespace, &file.name))?,
    };
    let (current, _) = file_object.current_version();
    let number = if file.version == 0 { current } else { file.version };
    let version = file_object.versions.get(&number).ok_or_else(|| {
        let retained: Vec<String> = file_object.versions.keys().map(ToString::to_string).collect();
        Rejection::NotFound(format!(
            "{kind} {} has no version {number}; available versions: {}",
            file_object.name,
            retained.join(", ")
        ))
    })?;
    file.file_object = file_object.id;
    file.version = number;
    file.payload = version.payload;
    file.name = file_object.name.clone();
    file.template = file_object.template;
    Ok(())
}

/// Points every reference to the secret or config `id` in `spec` at a new version. Returns whether `spec` has any such
/// reference.
fn set_version(spec: &mut ServiceSpec, id: FileObjectId, version: u64, payload: PayloadId) -> bool {
    if !spec.uses_file_object(id) {
        return false;
    }
    let containers = &mut Arc::make_mut(&mut spec.task).containers;
    for (_, file) in containers.iter_mut().flat_map(|container| container.options.file_references_mut()) {
        if file.file_object == id {
            file.version = version;
            file.payload = payload;
        }
    }
    true
}

fn check_name(kind: FileObjectKind, name: &str) -> Result<(), Rejection> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if kind == FileObjectKind::Credential {
        let host = |c: char| is_allowed(c) || matches!(c, ':' | '[' | ']');
        if !name.is_empty() && name.len() <= HOST_CHARS_MAX && name.chars().all(host) {
            return Ok(());
        }
        let name = sanitize_for_display(name);
        return validate::invalid(format!("invalid registry `{name}`: expected HOST or HOST:PORT"));
    }
    let edge = |c: char| c.is_ascii_alphanumeric();
    let is_valid = name.len() <= NAME_CHARS_MAX && name.chars().all(is_allowed);
    if is_valid && name.starts_with(edge) && name.ends_with(edge) {
        return Ok(());
    }
    validate::invalid(format!(
        "invalid {kind} name `{}`: use 1 to {NAME_CHARS_MAX} letters, digits, dots, dashes and \
        underscores, beginning and ending with a letter or digit",
        sanitize_for_display(name)
    ))
}

/// Validates a payload for a secret, config or credential, and returns its size.
fn check_payload(
    state: &State,
    kind: FileObjectKind,
    name: &str,
    payload: PayloadId,
) -> Result<u64, Rejection> {
    let existing = state.payload(payload).ok_or_else(|| {
        Rejection::Conflict(format!("the uploaded data of {kind} {name} has expired; upload it again"))
    })?;
    let size = existing.bytes.0.len();
    let max = kind.max_bytes();
    // Reject empty data until all managers are upgraded, because an older leader would never send it to the nodes.
    // Credentials can never be empty.
    if size == 0
        && (kind == FileObjectKind::Credential || state.feature_level() < crate::level::EMPTY_FILE_OBJECTS)
    {
        return validate::invalid(format!("{kind} {name}: the data is empty"));
    }
    if size > max {
        return validate::invalid(format!(
            "{kind} {name}: the data is too large: {size} bytes (maximum {max})"
        ));
    }
    Ok(size as u64)
}

#[cfg(test)]
mod tests;
