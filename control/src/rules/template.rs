//! Placeholders in a service's spec that depend on the task and its node: `{{.Task.Slot}}` and others.

use crate::ids::{ServiceId, TaskId};
use crate::model::{Service, Slot, Task, local_name};
use std::collections::BTreeMap;

/// Whether `text` has a different value for each of a service's tasks.
pub(crate) fn is_per_task(text: &str) -> bool {
    text.contains(".Task.")
}

/// Expands `$(NAME)` as Kubernetes does: `$$` is a literal `$`, unknown names are left alone, and values are not
/// expanded again. Returns `None` if the result exceeds `bytes_max`.
pub fn expand_variables(
    text: &str,
    variables: &BTreeMap<String, String>,
    bytes_max: usize,
) -> Option<String> {
    let mut expanded = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        expanded.push_str(before);
        if let Some((name, tail)) = after.strip_prefix('(').and_then(|inner| inner.split_once(')')) {
            match variables.get(name) {
                Some(value) => expanded.push_str(value),
                None => expanded.extend(["$(", name, ")"]),
            }
            rest = tail;
        } else {
            expanded.push('$');
            rest = after.strip_prefix('$').unwrap_or(after);
        }
        if expanded.len() > bytes_max {
            return None;
        }
    }
    expanded.push_str(rest);
    (expanded.len() <= bytes_max).then_some(expanded)
}

/// The values of the placeholders.
#[derive(Clone, Debug)]
pub struct Placeholders<'a> {
    service: ServiceId,
    service_name: &'a str,
    slot: Slot,
    task: TaskId,
    node_id: &'a str,
    hostname: &'a str,
}

impl<'a> Placeholders<'a> {
    /// The placeholder values for a task on the node with this ID and hostname.
    pub(crate) fn from_parts(
        (service, service_name): (ServiceId, &'a str),
        (slot, task): (Slot, TaskId),
        (node_id, hostname): (&'a str, &'a str),
    ) -> Self {
        Self { service, service_name, slot, task, node_id, hostname }
    }

    /// The placeholder values that all tasks of a slot share, with dummy values for the task and the node.
    pub(crate) fn for_slot(service: &'a Service, slot: Slot) -> Self {
        Self::from_parts((service.id, &service.spec.name), (slot, TaskId(0)), ("", ""))
    }

    /// The placeholder values for an unscheduled task, as if it were placed on the given node.
    pub(crate) fn for_task(task: &'a Task, node_id: &'a str, hostname: &'a str) -> Self {
        let Task { id, service, service_name, slot, .. } = task;
        Self { service: *service, service_name, slot: *slot, task: *id, node_id, hostname }
    }

    /// The placeholder values for a task of a service that does not exist yet.
    pub(crate) fn for_planned_service(
        service_name: &'a str,
        slot: Slot,
        node_id: &'a str,
        hostname: &'a str,
    ) -> Self {
        Self { service: ServiceId(0), service_name, slot, task: TaskId(0), node_id, hostname }
    }

    /// Replaces every known placeholder in `text`. Anything else in braces is left alone, because variables
    /// may contain templates of other programs.
    pub fn expand(&self, text: &str) -> String {
        let mut filled = String::with_capacity(text.len());
        let mut rest = text;
        while let Some((before, after)) = rest.split_once("{{") {
            filled.push_str(before);
            match after.split_once("}}").and_then(|(key, tail)| Some((self.lookup(key.trim())?, tail))) {
                Some((word, tail)) => {
                    filled.push_str(&word);
                    rest = tail;
                }
                None => {
                    filled.push_str("{{");
                    rest = after;
                }
            }
        }
        filled.push_str(rest);
        filled
    }

    /// The value of a placeholder that is given without its braces, such as `.Task.Slot`.
    pub fn lookup(&self, key: &str) -> Option<String> {
        Some(match key {
            ".Service.ID" => self.service.to_string(),
            ".Service.Name" => local_name(self.service_name).to_owned(),
            ".Node.ID" => self.node_id.to_owned(),
            ".Node.Hostname" => self.hostname.to_owned(),
            ".Task.ID" => self.task.to_string(),
            ".Task.Name" => format!("{}.{}.{}", local_name(self.service_name), self.slot, self.task),
            ".Task.Slot" => self.slot.to_string(),
            ".Task.Index" => match self.slot {
                Slot::Replica(number) => number.saturating_sub(1).to_string(),
                Slot::Node(_) => return None,
            },
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_expanded_as_in_kubernetes() {
        let variables = [("A".into(), "1".into()), ("B".into(), "$(A)".into())].into();
        for (text, expected) in [
            ("$(A)-$(A)", Some("1-1")),
            ("$$(A) $$$(A)", Some("$(A) $1")),
            ("$(B)$(C)", Some("$(A)$(C)")),
            ("$A $(A $", Some("$A $(A $")),
            ("$(B)$(B)$(B)", None),
        ] {
            assert_eq!(expand_variables(text, &variables, 10).as_deref(), expected, "{text}");
        }
    }

    #[test]
    #[rustfmt::skip]
    fn known_placeholders_are_filled_and_others_left_alone() {
        let message = Placeholders::from_parts((ServiceId(8), "web"), (Slot::Replica(3), TaskId(7)), ("0n1", "n1"));
        for (text, filled) in [
            ("plain",                                "plain"),
            ("{{.Service.Name}}-{{.Task.Slot}}",     "web-3"),
            ("{{ .Node.Hostname }}/{{.Node.ID}}",    "n1/0n1"),
            ("{{.Task.Nope}}-{{.Task.Slot}}",        "{{.Task.Nope}}-3"),
            ("{\"a\":{\"b\":1}} {{",                 "{\"a\":{\"b\":1}} {{"),
            ("{{{{.Task.Slot}}",                     "{{3"),
        ] {
            assert_eq!(message.expand(text), filled);
        }
        assert_eq!(message.expand("{{.Task.Name}}"), format!("web.3.{}", TaskId(7)));
    }
}
