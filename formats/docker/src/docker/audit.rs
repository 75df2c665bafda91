//! Audit records, as `rswarm audit` prints them and as the `audit-file` contains them.

use super::value::{Struct, Value};
use rswarm_control::model::AuditRecord;
use rswarm_control::schedule::format_utc;

/// Renders an audit record. All values are strings, as in the output of other list commands.
pub fn record(record: &AuditRecord) -> Struct {
    Struct::new("audit")
        .with("ID", record.sequence.to_string())
        .with("Time", format_utc(record.at))
        .with("Kind", record.kind.word())
        .with("User", &record.name)
        .with("UnverifiedName", &record.claimed_name)
        .with("Address", &record.address)
        .with("FrontEnd", &record.front_end)
        .with("Action", &record.action)
        .with("Namespace", &record.namespace)
        .with("Object", &record.object)
        .with("Result", if record.denied { "denied" } else { "allowed" })
        .with("Count", record.count.to_string())
        .with("Detail", &record.detail)
}

/// A record as one line of JSON.
pub fn json_line(entry: &AuditRecord) -> String {
    Value::from(record(entry)).to_json() + "\n"
}
