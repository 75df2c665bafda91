//! Renders alerts for each webhook format. Messages are sent as plain text, because they can quote a container's
//! output.

use rswarm_control::model::{AlertEvent, AlertReceiver, Severity, WebhookFormat};
use rswarm_control::report::alerts::truncate;
use rswarm_control::schedule::format_utc;
use rswarm_control::{State, Timestamp, WallTime};
use serde_json::{Value, json};

const JSON_EVENTS_MAX: usize = 50;
/// Slack recommends 4,000 characters, and ntfy turns more than 4,096 bytes into an attachment.
const TEXT_BYTES_MAX: usize = 4000;
/// Discord rejects more than 2,000 characters.
const DISCORD_BYTES_MAX: usize = 2000;
const DISCORD_SUPPRESS_EMBEDS: u32 = 1 << 2;
/// The bytes of a webhook message that are reserved for the title and code fences.
const MESSAGE_OVERHEAD_BYTES: usize = 160;

/// A POST request without its URL.
#[derive(Debug)]
pub(super) struct Payload {
    pub(super) format: WebhookFormat,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: String,
}

pub(super) struct Origin {
    cluster_id: String,
    cluster_name: String,
    receiver: String,
}

impl Origin {
    pub(super) fn new(state: &State, receiver: &AlertReceiver) -> Self {
        let (cluster_id, cluster_name) =
            state.cluster().map(|it| (it.id.to_string(), it.name.clone())).unwrap_or_default();
        Self { cluster_id, cluster_name, receiver: receiver.name.clone() }
    }
}

/// Renders as many leading `events` as fit in one request, and returns their count. At least one always fits.
pub(super) fn render(origin: &Origin, format: WebhookFormat, events: &[AlertEvent]) -> (Payload, usize) {
    let (text, count) = match format {
        WebhookFormat::Json => (String::new(), events.len().min(JSON_EVENTS_MAX)),
        WebhookFormat::Slack => render_lines_within_limit(events, TEXT_BYTES_MAX, |it| {
            it.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
        }),
        WebhookFormat::Discord => {
            render_lines_within_limit(events, DISCORD_BYTES_MAX, |it| it.replace('`', "'"))
        }
        WebhookFormat::Ntfy | WebhookFormat::Teams => {
            render_lines_within_limit(events, TEXT_BYTES_MAX, str::to_owned)
        }
    };
    let events = &events[..count];
    let title = title(origin, events);
    let mut headers = vec![("content-type", "application/json".to_owned())];
    let body = match format {
        WebhookFormat::Json => json!({
            "Version": 1,
            "ClusterID": origin.cluster_id,
            "ClusterName": origin.cluster_name,
            "Receiver": origin.receiver,
            "Events": Vec::from_iter(events.iter().map(to_json)),
        })
        .to_string(),
        WebhookFormat::Slack => {
            json!({"text": format!("{title}\n{text}"), "mrkdwn": false, "unfurl_links": false, "unfurl_media": false}).to_string()
        }
        WebhookFormat::Discord => json!({
            "content": format!("{title}\n```\n{text}\n```"),
            "allowed_mentions": {"parse": []},
            "flags": DISCORD_SUPPRESS_EMBEDS,
        })
        .to_string(),
        WebhookFormat::Teams => adaptive_card_message(&title, &text).to_string(),
        WebhookFormat::Ntfy => {
            let (priority, tag) = match events.iter().filter(|it| it.resolved_at.is_none()).map(|it| it.severity).min() {
                Some(Severity::Outage) => ("5", "rotating_light"),
                Some(Severity::Degraded) => ("4", "warning"),
                Some(Severity::Warning) => ("3", "warning"),
                None => ("3", "white_check_mark"),
            };
            headers = vec![
                ("content-type", "text/plain; charset=utf-8".into()),
                ("x-title", title),
                ("x-priority", priority.into()),
                ("x-tags", tag.into()),
            ];
            text
        }
    };
    (Payload { format, headers, body }, count)
}

/// A Teams workflow answers 202 to any body, but posts only the Adaptive Cards among its attachments
/// (MicrosoftDocs/msteams-docs#11302). Unlike a `TextBlock`, a `TextRun` is not read as Markdown.
fn adaptive_card_message(title: &str, text: &str) -> Value {
    let block = |text: &str, weight: &str| json!({"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": text, "weight": weight}]});
    let lines = text.lines().map(|line| block(line, "Default"));
    let card = json!({
        "type": "AdaptiveCard",
        "version": "1.2",
        "msteams": {"width": "Full"},
        "body": Vec::from_iter(std::iter::once(block(title, "Bolder")).chain(lines)),
    });
    json!({"type": "message", "attachments": [{"contentType": "application/vnd.microsoft.card.adaptive", "content": card}]})
}

fn render_lines_within_limit(
    events: &[AlertEvent],
    bytes_max: usize,
    escape: fn(&str) -> String,
) -> (String, usize) {
    let budget = bytes_max - MESSAGE_OVERHEAD_BYTES;
    let mut used = 0;
    let lines = events.iter().map(|it| {
        let id = format!(" [{}]", it.id());
        truncate(&escape(&to_line(it)), budget - id.len() - 1) + &id
    });
    let lines = Vec::from_iter(lines.take_while(|line| {
        used += line.len() + 1;
        used <= budget
    }));
    (lines.join("\n"), lines.len())
}

/// Builds the notification's title, using only characters that need no escaping in any webhook format or HTTP header.
fn title(origin: &Origin, events: &[AlertEvent]) -> String {
    let name = &origin.cluster_name;
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_. ".contains(c));
    let name = if is_plain && (1..=63).contains(&name.len()) && name != "default" {
        name
    } else {
        &origin.cluster_id
    };
    match events.iter().filter(|it| it.resolved_at.is_some()).count() {
        0 => format!("rswarm cluster {name}: {} firing", events.len()),
        resolved if resolved == events.len() => format!("rswarm cluster {name}: {resolved} resolved"),
        resolved => format!("rswarm cluster {name}: {} firing, {resolved} resolved", events.len() - resolved),
    }
}

fn to_line(event: &AlertEvent) -> String {
    let AlertEvent { object_type, object, message, command, .. } = event;
    let subject = if object.is_empty() { object_type.clone() } else { format!("{object_type} {object}") };
    match event.resolved_at {
        Some(at) => format!("RESOLVED {subject} at {}; was: {message}", format_time(at)),
        None => {
            let severity = event.severity.word().to_uppercase();
            let since = format_time(event.started_at);
            format!("{severity} {subject}: {message} (since {since}; see `{command}`)")
        }
    }
}

fn to_json(event: &AlertEvent) -> Value {
    json!({
        "ID": event.id(),
        "AlertID": format!("{:016x}", event.alert),
        "Status": if event.resolved_at.is_some() { "resolved" } else { "firing" },
        "Kind": event.kind,
        "Severity": event.severity.word(),
        "ObjectType": event.object_type,
        "Object": event.object,
        "Namespace": event.namespace,
        "Message": event.message,
        "Command": event.command,
        "StartedAt": format_time(event.started_at),
        "ResolvedAt": event.resolved_at.map(format_time),
    })
}

fn format_time(at: Timestamp) -> String {
    format_utc(WallTime(at.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The text that a chat shows for the first of 100 events with this message, and their number.
    fn text(format: WebhookFormat, message: &str) -> (String, usize) {
        let origin = Origin { cluster_id: "c1".into(), cluster_name: "p".repeat(63), receiver: "ops".into() };
        let event = AlertEvent { alert: 0xab, sequence: 1, message: message.into(), ..AlertEvent::default() };
        let (Payload { body, .. }, count) = render(&origin, format, &vec![event; 100]);
        let json: Value = serde_json::from_str(&body).unwrap_or_default();
        (json["text"].as_str().or(json["content"].as_str()).unwrap_or(&body).to_owned(), count)
    }

    #[test]
    fn a_message_fits_its_limit_and_contains_exactly_the_events_that_it_reports() {
        for (format, limit) in
            [(WebhookFormat::Slack, 4000), (WebhookFormat::Discord, 2000), (WebhookFormat::Ntfy, 4096)]
        {
            for message in [String::new(), "&".repeat(600), "√".repeat(200), "√&".repeat(5000)] {
                let (text, count) = text(format, &message);
                assert!(count > 0 && text.len() <= limit, "{format}: {count} in {}", text.len());
                assert_eq!(text.matches("[00000000000000ab-1]").count(), count, "{format}");
            }
        }
    }

    /// Teams rejects messages of more than 28 KiB (MicrosoftDocs/msteams-docs#11274).
    #[test]
    fn teams_gets_a_card_with_a_line_for_each_event() {
        for message in [String::new(), "\"".repeat(5000)] {
            let (body, count) = text(WebhookFormat::Teams, &message);
            let attachment = &serde_json::from_str::<Value>(&body).unwrap()["attachments"][0];
            assert_eq!(attachment["contentType"], "application/vnd.microsoft.card.adaptive");
            assert_eq!(attachment["content"]["body"].as_array().unwrap().len(), count + 1);
            assert!(count > 0 && body.len() < 20_000, "{count} in {}", body.len());
        }
    }

    #[test]
    fn markup_in_a_message_stays_text() {
        let markup = "<!channel> ``` [a](b)";
        assert!(text(WebhookFormat::Slack, markup).0.contains("&lt;!channel&gt;"));
        assert_eq!(text(WebhookFormat::Discord, markup).0.matches('`').count(), 6);
    }
}
