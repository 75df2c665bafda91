//! The `Alerts` service.

use super::courier::cluster_now;
use super::{payload, webhook};
use crate::api::control::{Control, rejected, request_id};
use futures_util::future::OptionFuture;
use rswarm_base::rpc::Reply;
use rswarm_control::admission::{AlertAction, Request as AdmissionRequest, find_receiver};
use rswarm_control::model::{
    AlertEvent, AlertReceiver, AlertSilence, DEFAULT_NAMESPACE, ReceiverSpec, SecretString, Severity,
    WebhookFormat, namespace_of, qualify,
};
use rswarm_control::rules::access::Action;
use rswarm_proto::secret::{encode_base36, random_bytes};
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl pb::alerts_server::Alerts for Control {
    async fn list_receivers(
        &self,
        request: Request<pb::ListReceiversRequest>,
    ) -> Reply<pb::ListReceiversResponse> {
        let view = self.read_state(&request).await?;
        let receivers = view.state.alert_receivers().map(|it| receiver_status(it)).collect();
        let mut firing = BTreeMap::<&str, pb::FiringAlert>::new();
        for receiver in view.state.alert_receivers() {
            for (key, event) in &receiver.outbox.firing {
                let alert = firing.entry(key).or_default();
                alert.event.get_or_insert_with(|| event.into());
                alert.receivers.push(receiver.name.clone());
            }
        }
        let firing = firing.into_values().collect();
        view.respond(pb::ListReceiversResponse { receivers, firing })
    }

    async fn add_receiver(
        &self,
        request: Request<pb::AddReceiverRequest>,
    ) -> Reply<pb::ChangeAlertsResponse> {
        let id = request_id(&request)?;
        let request = request.into_inner();
        let spec = parse_spec(&request).map_err(Status::invalid_argument)?;
        let is_detected = spec.webhook.is_some() && request.format.is_empty();
        let detected_format = if is_detected { spec.format.word().to_owned() } else { String::new() };
        let action = AlertAction::Add {
            name: request.name,
            id: u64::from_be_bytes(random_bytes()),
            spec,
            replace: request.replace,
        };
        self.admit(id, AdmissionRequest::ChangeAlerts(action)).await?;
        Ok(Response::new(pb::ChangeAlertsResponse { detected_format }))
    }

    async fn remove_receiver(
        &self,
        request: Request<pb::ReceiverRequest>,
    ) -> Reply<pb::ChangeAlertsResponse> {
        let action = AlertAction::Remove { name: request.get_ref().name.clone() };
        self.admit(request_id(&request)?, AdmissionRequest::ChangeAlerts(action)).await?;
        Ok(Response::new(pb::ChangeAlertsResponse::default()))
    }

    async fn test_receiver(&self, request: Request<pb::ReceiverRequest>) -> Reply<pb::ReceiverStatus> {
        let state = self.cluster()?.read_linearizable().await?;
        let name = &request.get_ref().name;
        let receiver = find_receiver(&state, name).map_err(rejected)?;
        self.audit_call("alert.test", "", format!("receiver={name}"));
        let event = AlertEvent {
            alert: u64::from_be_bytes(random_bytes()),
            sequence: 1,
            kind: "test".into(),
            object_type: "receiver".into(),
            object: name.clone(),
            message: "this is a test alert; nothing is wrong".into(),
            command: "rswarm alert ls".into(),
            started_at: cluster_now(&state),
            ..AlertEvent::default()
        };
        let spec = &receiver.spec;
        let (payload, _) = payload::render(&payload::Origin::new(&state, &receiver), spec.format, &[event]);
        let (alert, heartbeat) = tokio::join!(
            OptionFuture::from(spec.webhook.as_ref().map(|url| webhook::send(url, Some(payload)))),
            OptionFuture::from(spec.heartbeat.as_ref().map(|url| webhook::send(url, None))),
        );
        let errors = Vec::from_iter(
            [("test alert", alert), ("heartbeat", heartbeat)].into_iter().filter_map(|(what, result)| {
                Some(format!("the {what} did not reach receiver {name}: {}", result?.err()?.message))
            }),
        );
        if errors.is_empty() {
            Ok(Response::new(receiver_status(&receiver)))
        } else {
            Err(Status::failed_precondition(errors.join("; ")))
        }
    }

    async fn list_silences(
        &self,
        request: Request<pb::ListSilencesRequest>,
    ) -> Reply<pb::ListSilencesResponse> {
        let view = self.read_state(&request).await?;
        let now = cluster_now(&view.state);
        let active = view
            .state
            .alert_silences()
            .filter(|it| now < it.until && self.caller().sees_namespace(it.scope()));
        let silences = active.map(|it| (&**it).into()).collect();
        view.respond(pb::ListSilencesResponse { silences, now_ms: now.0 })
    }

    async fn add_silence(&self, request: Request<pb::AddSilenceRequest>) -> Reply<pb::SilenceId> {
        let request_id = request_id(&request)?;
        let pb::AddSilenceRequest { mut object, kind, duration_ms, comment } = request.into_inner();
        let prefix = object.contains('/').then(|| namespace_of(&object).to_owned());
        let namespace = self.caller().scope.clone().or(prefix);
        if !object.is_empty() {
            object = qualify(namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE), &object);
            // Reject `default/`, which becomes an empty name and would silence all objects.
            if object.is_empty() {
                return Err(Status::invalid_argument("the object's name is empty"));
            }
            self.authorize_object(Action::SilenceAlerts, &object)?;
        }
        // Derive the silence ID from the request ID, so that a retry gets the same one.
        let id = encode_base36(&request_id.map_or_else(random_bytes, |it| it.0.to_be_bytes()), 12);
        let silence = AlertSilence {
            id: id.clone(),
            namespace: namespace.unwrap_or_default(),
            object,
            kind,
            comment,
            ..AlertSilence::default()
        };
        let action = AlertAction::Silence { silence, duration: Duration::from_millis(duration_ms) };
        self.admit(request_id, AdmissionRequest::ChangeAlerts(action)).await?;
        Ok(Response::new(pb::SilenceId { id }))
    }

    async fn remove_silence(&self, request: Request<pb::SilenceId>) -> Reply<pb::ChangeAlertsResponse> {
        let action = AlertAction::Unsilence { id: request.get_ref().id.clone() };
        self.admit(request_id(&request)?, AdmissionRequest::ChangeAlerts(action)).await?;
        Ok(Response::new(pb::ChangeAlertsResponse::default()))
    }
}

fn parse_spec(request: &pb::AddReceiverRequest) -> Result<ReceiverSpec, String> {
    let parse = |kind: &str, url: Option<&str>| {
        url.map(webhook::parse_url).transpose().map_err(|reason| format!("the {kind} URL {reason}"))
    };
    let url = parse("webhook", request.webhook.as_deref())?;
    parse("heartbeat", request.heartbeat.as_deref())?;
    if url.is_none() && !(request.format.is_empty() && request.min_severity.is_empty()) {
        return Err("--type and --min-severity require a webhook".into());
    }
    let format = match request.format.as_str() {
        "" => url.as_ref().map(webhook::detect_format).unwrap_or_default(),
        name => WebhookFormat::of(name).ok_or("unknown type of webhook")?,
    };
    if format == WebhookFormat::Ntfy && url.is_some_and(|url| url.path() == "/") {
        return Err("an ntfy URL must end with the topic".into());
    }
    let min_severity = match request.min_severity.as_str() {
        "" => Severity::Warning,
        name => Severity::of(name).ok_or("unknown severity")?,
    };
    let [webhook, heartbeat] =
        [&request.webhook, &request.heartbeat].map(|url| url.clone().map(SecretString));
    Ok(ReceiverSpec { webhook, format, min_severity, heartbeat })
}

fn receiver_status(receiver: &AlertReceiver) -> pb::ReceiverStatus {
    let spec = &receiver.spec;
    let outbox = &receiver.outbox;
    let if_webhook = |text: &str| if spec.webhook.is_some() { text.to_owned() } else { String::new() };
    pb::ReceiverStatus {
        name: receiver.name.clone(),
        format: if_webhook(spec.format.word()),
        min_severity: if_webhook(spec.min_severity.word()),
        has_heartbeat: spec.heartbeat.is_some(),
        firing: outbox.firing.len() as u64,
        queued: outbox.queue.len() as u64,
        error: outbox.error.clone(),
        heartbeat_error: receiver.heartbeat_error.clone(),
    }
}
