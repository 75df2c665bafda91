//! Values in an image configuration: lists, ports and signals.

use std::ops::RangeInclusive;

use serde_json::Value;

use crate::Config;
use crate::diagnostic::{quote, unknown_value_message};
use crate::limits::Budget;

const SIGNALS: &str = "ABRT ALRM BUS CHLD CLD CONT FPE HUP ILL INT IO IOT KILL PIPE POLL PROF PWR QUIT RTMAX RTMIN \
    SEGV STKFLT STOP SYS TERM TRAP TSTP TTIN TTOU URG USR1 USR2 VTALRM WINCH XCPU XFSZ";

/// A list of strings; empty if it is absent or null.
pub fn strings<'a>(config: &'a Config, key: &str) -> Vec<&'a str> {
    config.get(key).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str).collect()
}

/// Charges the size of one copy of a JSON object to the planning budget.
pub fn charge_to_budget(object: &Config, budget: &Budget) -> Result<(), String> {
    object
        .iter()
        .try_for_each(|(key, value)| budget.spend(key.len()).and_then(|()| charge_value(value, budget)))
}

/// Converts an argument of EXPOSE to keys such as `80/tcp`. As in Docker, the host side of a mapping is dropped.
pub fn parse_ports(text: &str) -> Result<Vec<String>, String> {
    if text.starts_with('#') {
        return Err("a comment cannot follow EXPOSE; move it to its own line".to_owned());
    }
    let (mapping, protocol) = text.split_once('/').unwrap_or((text, ""));
    let protocol = if protocol.is_empty() { "tcp".to_owned() } else { protocol.to_ascii_lowercase() };
    let protocols = ["tcp", "udp", "sctp"];
    if !protocols.contains(&protocol.as_str()) {
        return Err(unknown_value_message("protocol", &protocol, &protocols));
    }
    let mut parts = mapping.rsplit(':');
    match (parts.next().and_then(parse_range), parts.next().unwrap_or_default()) {
        (Some(ports), host) if host.is_empty() || parse_range(host).is_some() => {
            Ok(ports.map(|port| format!("{port}/{protocol}")).collect())
        }
        _ => Err(format!("invalid port {}; write ports like `80 53/udp 8000-8010`", quote(text))),
    }
}

pub fn check_signal(text: &str) -> Result<(), String> {
    let name = text.to_ascii_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    let is_valid = match name.strip_prefix("RTMIN+").or(name.strip_prefix("RTMAX-")) {
        Some(offset) => matches!(offset.parse(), Ok(1..=15u8)),
        None => matches!(text.parse(), Ok(1..=64u8)) || SIGNALS.split(' ').any(|signal| signal == name),
    };
    if is_valid {
        Ok(())
    } else {
        Err(format!("invalid signal {}; use a number, or a name such as SIGTERM", quote(text)))
    }
}

fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
}

fn charge_value(value: &Value, budget: &Budget) -> Result<(), String> {
    budget.spend(value.as_str().map_or(0, str::len))?;
    match value {
        Value::Object(object) => charge_to_budget(object, budget),
        Value::Array(items) => items.iter().try_for_each(|item| charge_value(item, budget)),
        _ => Ok(()),
    }
}
