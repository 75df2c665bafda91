//! Subsets of a service's tasks. Kubernetes selects single pods, so the tasks of an earlier pod template, or of one
//! slot, can have other endpoints and another allow list than the rest of their service.

use super::{Allow, EndpointSpec, NamedEndpoint, Slot, TaskSpec};
use crate::util::spelling::sanitize_for_display;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// The label of a task's main container that identifies the pod template that it came from.
pub const TEMPLATE_HASH_LABEL: &str = "rswarm.pod-template-hash";

declare! {
    /// Endpoint settings that override the service's [`EndpointSpec`] for some of its tasks.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct TaskSubset [level 7] [wire TaskSubset] {
        /// The tasks. A task belongs to the first subset that selects it.
        pub tasks: TaskSelector,
        /// The allow list for the selected tasks.
        pub allow: Vec<Allow>,
        /// The service's named endpoints that route to the selected tasks, with their container ports.
        pub named: Vec<NamedEndpoint>,
        /// For each published port of the service, the container port on the selected tasks; 0 if the port does not
        /// route to them.
        pub port_targets: Vec<u16>,
        /// For each HTTP route of the service, the container port on the selected tasks; 0 if the route excludes them.
        pub route_targets: Vec<u16>,
    }
}

/// Selects tasks of one service: `all`, `template=HASH`, `slot=0+2`, `slot!=0` or `template=HASH;slot=1`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskSelector {
    /// The [pod template hash](TaskSpec::template_hash) to match; `None` matches any.
    pub template: Option<u64>,
    /// The slots to match.
    pub slots: SlotSelector,
}

/// Selects slots by their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SlotSelector {
    /// All slots.
    #[default]
    All,
    /// These slots.
    In(BTreeSet<u32>),
    /// All slots except these.
    NotIn(BTreeSet<u32>),
}

/// The error for an invalid task selector.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid task selector `{0}`: expected `all`, `template=HASH`, `slot=N[+N...]` or `slot!=N[+N...]`")]
pub struct InvalidSelector(String);

impl TaskSelector {
    /// Whether the task with this template hash and slot is selected.
    pub fn matches(&self, template: u64, slot: Slot) -> bool {
        let is_in = |numbers: &BTreeSet<u32>| matches!(slot, Slot::Replica(it) if numbers.contains(&it));
        self.template.is_none_or(|it| it == template)
            && match &self.slots {
                SlotSelector::All => true,
                SlotSelector::In(numbers) => is_in(numbers),
                SlotSelector::NotIn(numbers) => !is_in(numbers),
            }
    }
}

impl FromStr for TaskSelector {
    type Err = InvalidSelector;

    fn from_str(text: &str) -> Result<Self, InvalidSelector> {
        let invalid = || InvalidSelector(sanitize_for_display(text));
        let parse_numbers = |list: &str| {
            list.split('+').map(|it| it.parse().map_err(|_| invalid())).collect::<Result<_, _>>()
        };
        let mut selector = Self::default();
        for term in text.split(';').filter(|_| text != "all") {
            match (term.split_once('='), selector.template, &selector.slots) {
                (Some(("template", hash)), None, _) => {
                    selector.template = Some(u64::from_str_radix(hash, 16).map_err(|_| invalid())?)
                }
                (Some(("slot", list)), _, SlotSelector::All) => {
                    selector.slots = SlotSelector::In(parse_numbers(list)?)
                }
                (Some(("slot!", list)), _, SlotSelector::All) => {
                    selector.slots = SlotSelector::NotIn(parse_numbers(list)?)
                }
                _ => return Err(invalid()),
            }
        }
        Ok(selector)
    }
}

impl fmt::Display for TaskSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list =
            |slot_numbers: &BTreeSet<u32>| Vec::from_iter(slot_numbers.iter().map(u32::to_string)).join("+");
        let slots = match &self.slots {
            SlotSelector::All => None,
            SlotSelector::In(slot_numbers) => Some(format!("slot={}", list(slot_numbers))),
            SlotSelector::NotIn(slot_numbers) => Some(format!("slot!={}", list(slot_numbers))),
        };
        let terms =
            Vec::from_iter(self.template.map(|it| format!("template={it:010x}")).into_iter().chain(slots));
        if terms.is_empty() { f.write_str("all") } else { f.write_str(&terms.join(";")) }
    }
}

values!(TaskSelector);

impl TaskSpec {
    /// The value of [`TEMPLATE_HASH_LABEL`]; 0 without one.
    pub fn template_hash(&self) -> u64 {
        let label = self.containers.first().and_then(|it| it.labels.get(TEMPLATE_HASH_LABEL));
        label.and_then(|it| u64::from_str_radix(it, 16).ok()).unwrap_or_default()
    }
}

impl EndpointSpec {
    /// The service's allow list, and those of its subsets.
    pub fn allow_lists_mut(&mut self) -> impl Iterator<Item = &mut Vec<Allow>> {
        std::iter::once(&mut self.allow).chain(self.subsets.iter_mut().map(|it| &mut it.allow))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_are_parsed_rendered_and_matched() {
        for (text, expected) in [
            ("all", [true, true, true]),
            ("template=00000000ab", [true, true, false]),
            ("slot=0+2", [true, false, true]),
            ("template=00000000ab;slot!=0", [false, true, false]),
        ] {
            let selector: TaskSelector = text.parse().expect(text);
            assert_eq!(selector.to_string(), text);
            let tasks = [(0xab, 0), (0xab, 1), (0xcd, 0)];
            assert_eq!(tasks.map(|(hash, slot)| selector.matches(hash, Slot::Replica(slot))), expected);
        }
        for text in ["", "slot=", "slot=a", "template=x", "slot=1;slot=2", "all;slot=1", "node=1"] {
            assert!(text.parse::<TaskSelector>().is_err(), "{text}");
        }
    }
}
