//! Converts cluster events to OTLP log records.

use super::messages::{Attribute, LogRecord, Logs, Resource, Text, attributes};
use rswarm_proto::v1 as pb;

const SEVERITY_INFO: i32 = 9;
const SEVERITY_ERROR: i32 = 17;

/// A log record for each event.
pub(super) fn logs(cluster: Resource, events: &[pb::Event]) -> Logs {
    let mut logs = Logs::default();
    logs.add(cluster, events.iter().map(record).collect());
    logs
}

fn record(event: &pb::Event) -> LogRecord {
    let kind = event.r#type.as_str();
    let action = event.action.as_str();
    let event_attributes = event.attributes.iter().map(|attribute| Attribute {
        key: format!("rswarm.{}", attribute.name),
        value: Some(Text { text: attribute.value.clone() }),
    });
    let common_attributes = attributes([
        ("event.name", &format!("rswarm.{kind}.{action}")),
        ("rswarm.log.index", &event.index.to_string()),
        (&format!("rswarm.{kind}.id"), &event.id),
        ("rswarm.service.id", &event.service),
        ("host.id", &event.node),
    ]);
    let failed = |attribute: &pb::event::Attribute| attribute.name == "exitCode" && attribute.value != "0";
    let at_ns = event.at_ms.saturating_mul(1_000_000);
    LogRecord {
        at_ns,
        severity: if event.attributes.iter().any(failed) { SEVERITY_ERROR } else { SEVERITY_INFO },
        body: Some(Text { text: format!("{kind} {action} {}", event.name) }),
        attributes: common_attributes.into_iter().chain(event_attributes).collect(),
        observed_at_ns: at_ns,
    }
}
