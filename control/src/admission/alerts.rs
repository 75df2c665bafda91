//! Admits the commands that manage the receivers and silences of alerts.

use super::validate::{self, invalid};
use super::{AdmissionResult, Rejection, RequestResult, objects_by_owner, require_feature_level};
use crate::level;
use crate::model::problem_kind::Kind;
use crate::model::{ALL_NAMESPACES, AlertOutbox, AlertReceiver, AlertSilence, ReceiverSpec, namespace_of};
use crate::reconcile::namespaces::find_namespace;
use crate::rules::access::{Action, Caller};
use crate::rules::lookup::name_hint;
use crate::state::{Change, State};
use crate::time::Timestamp;
use std::sync::Arc;
use std::time::Duration;

const RECEIVERS_MAX: usize = 16;
/// Maximum number of silences in a namespace.
const SILENCES_MAX: usize = 100;
const SILENCE_DURATION_MAX: Duration = Duration::from_secs(90 * 24 * 3600);
const COMMENT_BYTES_MAX: usize = 256;

/// A change to the receivers or silences.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub enum AlertAction {
    /// Add a receiver with a random ID. With `replace`, an existing one gets these settings and keeps its alerts.
    Add { name: String, id: u64, spec: ReceiverSpec, replace: bool },
    /// Remove a receiver, with its undelivered alerts.
    Remove { name: String },
    /// Add a silence, which expires after `duration`.
    Silence { silence: AlertSilence, duration: Duration },
    /// Remove a silence.
    Unsilence { id: String },
}

impl AlertAction {
    pub(super) fn authorize(&self, state: &State, caller: &Caller) -> Result<(), Rejection> {
        match self {
            Self::Add { .. } | Self::Remove { .. } => caller.require(Action::ManageAlerts, ALL_NAMESPACES),
            Self::Silence { silence, .. } => caller.require(Action::SilenceAlerts, silence.scope()),
            Self::Unsilence { id } => {
                caller.require_in_scope(Action::SilenceAlerts)?;
                match state.alert_silence(id).map(|it| it.scope()) {
                    Some(scope) if caller.sees_namespace(scope) => {
                        caller.require(Action::SilenceAlerts, scope)
                    }
                    Some(_) => Err(no_such_silence()),
                    None => Ok(()),
                }
            }
        }
    }

    /// The action, namespace, object and detail for the audit log.
    pub(super) fn describe(&self, state: &State) -> (&'static str, String, &str, String) {
        match self {
            Self::Add { name, spec, .. } => {
                ("alert.add", String::new(), name, format!("type={}", spec.format))
            }
            Self::Remove { name } => ("alert.remove", String::new(), name, String::new()),
            Self::Silence { silence: it, duration } => {
                let detail = format!("object={} kind={} for={}s", it.object, it.kind, duration.as_secs());
                ("alert.silence", it.namespace.clone(), &it.id, detail)
            }
            Self::Unsilence { id } => {
                let namespace = state.alert_silence(id).map(|it| it.namespace.clone());
                ("alert.unsilence", namespace.unwrap_or_default(), id, String::new())
            }
        }
    }
}

/// The receiver with this name.
pub fn find_receiver(state: &State, name: &str) -> Result<Arc<AlertReceiver>, Rejection> {
    check_name(name)?;
    state.alert_receiver(name).cloned().ok_or_else(|| {
        let hint = name_hint(name, state.alert_receivers().map(|it| it.name.as_str()));
        Rejection::NotFound(format!("no such receiver: {name}{hint}"))
    })
}

pub(super) fn apply_action(state: &State, action: &AlertAction, now: Timestamp) -> AdmissionResult {
    require_feature_level(state, level::ALERTS, "alerts")?;
    let changes = match action {
        AlertAction::Add { name, id, spec, replace } => {
            Vec::from_iter(add(state, name, *id, spec, *replace)?.into_change(state))
        }
        AlertAction::Remove { name } => {
            let version = find_receiver(state, name)?.version;
            vec![Change::SetAlertReceiver { name: name.clone(), version, receiver: None }]
        }
        AlertAction::Silence { silence, duration } => add_silence(state, silence, *duration, now)?,
        AlertAction::Unsilence { id } => vec![state.alert_silence(id).ok_or_else(no_such_silence)?.removal()],
    };
    Ok((changes, RequestResult::Done))
}

fn no_such_silence() -> Rejection {
    Rejection::NotFound("no such silence\nhelp: `rswarm alert silences` lists their IDs".into())
}

/// Validates an alert receiver's name. The error does not echo a URL that was passed as the name by mistake.
fn check_name(name: &str) -> Result<(), Rejection> {
    if name.contains('/') {
        return invalid("a receiver's name cannot contain `/`: use a name such as `ops`");
    }
    validate::name("receiver", name)
}

fn add(
    state: &State,
    name: &str,
    id: u64,
    spec: &ReceiverSpec,
    replace: bool,
) -> Result<AlertReceiver, Rejection> {
    check_name(name)?;
    if spec.webhook.is_none() && spec.heartbeat.is_none() {
        return invalid("a receiver needs a webhook URL or a heartbeat URL");
    }
    let mut receiver = match state.alert_receiver(name) {
        Some(existing) if replace => AlertReceiver::clone(existing),
        Some(_) => {
            return Err(Rejection::AlreadyExists(format!(
                "receiver {name} already exists\nhelp: use --replace to change it"
            )));
        }
        None if state.alert_receivers().count() >= RECEIVERS_MAX => {
            return Err(Rejection::FailedPrecondition(format!(
                "a cluster can have at most {RECEIVERS_MAX} receivers"
            )));
        }
        None => AlertReceiver { name: name.to_owned(), id, ..AlertReceiver::default() },
    };
    if spec.webhook.is_none() {
        receiver.outbox = AlertOutbox::default();
    }
    if spec.heartbeat != receiver.spec.heartbeat {
        receiver.heartbeat_error.clear();
    }
    Ok(AlertReceiver { spec: spec.clone(), ..receiver })
}

fn add_silence(
    state: &State,
    silence: &AlertSilence,
    duration: Duration,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    if !(Duration::from_secs(1)..=SILENCE_DURATION_MAX).contains(&duration) {
        return invalid("a silence must last between 1 second and 90 days");
    }
    if silence.comment.len() > COMMENT_BYTES_MAX || silence.comment.contains(char::is_control) {
        return invalid(format!("the comment must be one line of at most {COMMENT_BYTES_MAX} bytes"));
    }
    if !silence.namespace.is_empty() {
        find_namespace(state, &silence.namespace)?;
    }
    check_kind(silence)?;
    check_object(state, silence)?;
    if state.alert_silence(&silence.id).is_some() {
        return Err(Rejection::AlreadyExists("a silence with this ID already exists".into()));
    }
    // Expired silences are removed here, so that an idle cluster writes nothing.
    let (expired, active): (Vec<_>, Vec<_>) = state.alert_silences().partition(|it| it.until <= now);
    if active.iter().filter(|it| it.namespace == silence.namespace).count() >= SILENCES_MAX {
        return Err(Rejection::FailedPrecondition(format!(
            "a namespace can have at most {SILENCES_MAX} silences"
        )));
    }
    let stored = Box::new(AlertSilence { until: now.after(duration), ..silence.clone() });
    let addition = Change::SetAlertSilence { id: silence.id.clone(), silence: Some(stored) };
    Ok(expired.into_iter().map(|it| it.removal()).chain([addition]).collect())
}

fn check_kind(silence: &AlertSilence) -> Result<(), Rejection> {
    match Kind::of(&silence.kind) {
        None if !silence.kind.is_empty() => {
            let kinds = Vec::from_iter(Kind::ALL.iter().map(|it| it.word())).join(", ");
            invalid(format!("unknown kind of problem; the kinds are {kinds}"))
        }
        Some(kind) if kind.is_cluster_wide() && !silence.namespace.is_empty() => {
            invalid(format!("{kind} problems belong to no namespace\nhelp: use --namespace '*'"))
        }
        _ => Ok(()),
    }
}

/// Rejects a silence whose object name matches nothing, such as a typo, or a node name in a namespaced silence.
fn check_object(state: &State, silence: &AlertSilence) -> Result<(), Rejection> {
    let name = &silence.object;
    let namespace = &silence.namespace;
    let is_namespaced = state.service_by_name(name).is_some()
        || state.cron_job(name).is_some()
        || state.sync(name).is_some()
        || state.backup_policy(name).is_some()
        || state.cluster_volumes().any(|it| it.name == *name)
        || state.file_objects().any(|it| it.name == *name)
        || state.manifests().any(|it| crate::model::qualify(&it.namespace, &it.name) == *name);
    let is_global = state.nodes().any(|it| it.hostname == *name)
        || state.certificate(name).is_some()
        || state.alert_receiver(name).is_some();
    let shown = String::from_iter(name.escape_debug().take(200));
    match namespace.as_str() {
        _ if name.is_empty() => Ok(()),
        "" if is_namespaced || is_global => Ok(()),
        _ if is_namespaced && namespace_of(name) == namespace => Ok(()),
        _ if ["", namespace_of(name)].contains(&namespace.as_str())
            && objects_by_owner(state).contains_key(name) =>
        {
            invalid(format!(
                "{shown} is a stack, and a silence applies to one object or to a namespace\nhelp: silence each of its \
                 services; `rswarm stack services {shown}` lists them"
            ))
        }
        "" => Err(Rejection::NotFound(format!("no node, service or other object is named {shown}"))),
        _ => Err(Rejection::NotFound(format!(
            "namespace {namespace} has no object named {shown}\nhelp: for a node, use --namespace '*'"
        ))),
    }
}
