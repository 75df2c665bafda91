//! Protobuf conversions for diagnostics: `rswarm why` explanations, events and dry-run results.

use super::{Invalid, OnWire, Problem, choices, field, messages, nested, pair};
use crate::v1 as pb;
use rswarm_control::events::{Action, Event, Subject};
use rswarm_control::model::FileObjectKind;
use rswarm_control::report::dry_run::changes::{ChangeKind as ChangeAction, ObjectChange, ValueChange};
use rswarm_control::report::dry_run::difference::Difference;
use rswarm_control::report::dry_run::{DryRunOutcome, PeakReservation, SlotChange, SlotPlacement};
use rswarm_control::report::explain::{Explanation, HistoryEntry, PlacementRank, Wait};
use rswarm_control::report::headroom::{Headroom, NodeLoss, Shortfall};
use std::time::Duration;

choices! { SlotChange = pb::dry_run_result::Fate { Stays, Starts, Replaced, Stops, Updated } }
choices! { ChangeAction = pb::dry_run_result::Action { Add, Change, Remove } }

messages! {
    Difference = pb::dry_run_result::Difference { of, path, before, after }
    ObjectChange = pb::dry_run_result::ObjectChange { object, action, values }
    ValueChange = pb::dry_run_result::ValueChange { key, action, before, after }
    SlotPlacement = pb::dry_run_result::Place { name, node_before [before], node_after [after], change [fate], pending_reason [note] }
    PeakReservation = pb::dry_run_result::Peak { node, before, peak [most], after, capacity }
}

pair!((String, String) = pb::event::Attribute { name, value });

impl From<&Event> for pb::Event {
    fn from(event: &Event) -> Self {
        let Event { index, at, subject, action, name, attributes } = event;
        let (id, service, node) = match subject {
            Subject::Swarm => (String::new(), None, None),
            Subject::CronJob | Subject::Sync | Subject::Backup => (name.to_wire(), None, None),
            Subject::Node(id) => (id.to_wire(), None, None),
            Subject::Service(id) => (id.to_wire(), None, None),
            Subject::Network(id) => (id.to_wire(), None, None),
            Subject::FileObject { id, .. } => (id.to_wire(), None, None),
            Subject::Task { task, service, node } => (task.to_wire(), Some(*service), *node),
        };
        Self {
            index: *index,
            at_ms: at.to_wire(),
            r#type: event.kind().into(),
            action: action.word().into(),
            id,
            name: name.to_wire(),
            service: service.to_wire(),
            node: node.to_wire(),
            attributes: attributes.to_wire(),
        }
    }
}

impl TryFrom<pb::Event> for Event {
    type Error = Invalid;

    fn try_from(wire: pb::Event) -> Result<Self, Invalid> {
        let unknown =
            |field, value: &str| Invalid::new(field, Problem::Malformed(format!("`{value}` is unknown")));
        let subject = match wire.r#type.as_str() {
            "swarm" => Subject::Swarm,
            "cron" => Subject::CronJob,
            "sync" => Subject::Sync,
            "backup" => Subject::Backup,
            "node" => Subject::Node(field("id", wire.id)?),
            "service" => Subject::Service(field("id", wire.id)?),
            "network" => Subject::Network(field("id", wire.id)?),
            "config" => Subject::FileObject { id: field("id", wire.id)?, kind: FileObjectKind::Config },
            "secret" => Subject::FileObject { id: field("id", wire.id)?, kind: FileObjectKind::Secret },
            "credential" => {
                Subject::FileObject { id: field("id", wire.id)?, kind: FileObjectKind::Credential }
            }
            "container" | "task" => Subject::Task {
                task: field("id", wire.id)?,
                service: field("service", wire.service)?,
                node: field("node", wire.node)?,
            },
            other => return Err(unknown("type", other)),
        };
        Ok(Self {
            index: wire.index,
            at: field("at_ms", wire.at_ms)?,
            subject,
            action: Action::of(&wire.action).ok_or_else(|| unknown("action", &wire.action))?,
            name: wire.name.into(),
            attributes: field("attributes", wire.attributes)?,
        })
    }
}

nested! { Event = pb::Event; }

impl From<Explanation> for pb::Explanation {
    fn from(explanation: Explanation) -> Self {
        use pb::explanation::{Fact, FilterFailure};
        let Explanation {
            id,
            name,
            summary,
            facts,
            waits,
            node_rejections,
            closest_node: nearest,
            placement: choice,
            history,
        } = explanation;
        let fact = |(name, text): (&str, String)| Fact { name: name.into(), text };
        let to_failure = |(reason, nodes)| FilterFailure { reason, nodes };
        Self {
            r#type: String::new(),
            id,
            name,
            summary,
            facts: facts.into_iter().map(fact).collect(),
            waits: waits.into_iter().map(Into::into).collect(),
            refusals: node_rejections.into_iter().map(to_failure).collect(),
            nearest,
            choice: choice.map(Into::into),
            past: history.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<Wait> for pb::explanation::Wait {
    fn from(wait: Wait) -> Self {
        let Wait { subject: who, condition: what, since, next } = wait;
        let ms = |at: Option<rswarm_control::Timestamp>| at.map_or(0, |at| at.0);
        Self { who, what, since_ms: ms(since), next_ms: ms(next) }
    }
}

impl From<PlacementRank> for pb::explanation::Choice {
    fn from(choice: PlacementRank) -> Self {
        let PlacementRank {
            rank,
            eligible_nodes: of,
            best_alternative: other,
            criteria,
            rejection_reason: rejected,
        } = choice;
        let criteria = criteria.into_iter().map(|criterion| pb::explanation::Criterion {
            what: criterion.description,
            here: criterion.current_value,
            there: criterion.alternative_value,
            decides: criterion.is_decisive,
        });
        Self { rank, of, other: other.unwrap_or_default(), criteria: criteria.collect(), refused: rejected }
    }
}

impl From<HistoryEntry> for pb::explanation::Past {
    fn from(entry: HistoryEntry) -> Self {
        let HistoryEntry { at, index, subject, event: what, author: by, reason: why } = entry;
        Self { at_ms: at.0, index, whom: subject, what, by, why }
    }
}

impl From<&Headroom> for pb::Spare {
    fn from(spare: &Headroom) -> Self {
        let Headroom { intolerable_losses: losses, examined_nodes: examined, candidate_nodes, pinned_tasks } =
            spare;
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let short = |short: &Shortfall| pb::spare::Shortfall {
            service: short.name.clone(),
            tasks: count(short.tasks),
            why: short.reason.clone(),
        };
        let loss = |loss: &NodeLoss| pb::spare::Loss {
            node_id: loss.node.to_string(),
            hostname: loss.hostname.clone(),
            shortfalls: loss.shortfalls.iter().map(short).collect(),
        };
        Self {
            losses: losses.iter().map(loss).collect(),
            examined: count(*examined),
            of: count(*candidate_nodes),
            pinned_tasks: count(*pinned_tasks),
        }
    }
}

impl From<&DryRunOutcome> for pb::DryRunResult {
    fn from(outcome: &DryRunOutcome) -> Self {
        let DryRunOutcome {
            differences,
            changes,
            placements: places,
            peak_reservations: peaks,
            min_duration,
            converges: settled,
        } = outcome;
        Self {
            differences: differences.to_wire(),
            changes: changes.to_wire(),
            places: places.to_wire(),
            peaks: peaks.to_wire(),
            took_ms: u64::try_from(min_duration.as_millis()).unwrap_or(u64::MAX),
            settled: *settled,
            warnings: Vec::new(),
            index: 0,
            plan: Default::default(),
        }
    }
}

impl TryFrom<pb::DryRunResult> for DryRunOutcome {
    type Error = Invalid;

    fn try_from(wire: pb::DryRunResult) -> Result<Self, Invalid> {
        Ok(Self {
            differences: field("differences", wire.differences)?,
            changes: field("changes", wire.changes)?,
            placements: field("places", wire.places)?,
            peak_reservations: field("peaks", wire.peaks)?,
            min_duration: Duration::from_millis(wire.took_ms),
            converges: wire.settled,
        })
    }
}
