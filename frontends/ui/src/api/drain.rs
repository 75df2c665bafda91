//! Builds warnings about the services that would lose tasks if a node were drained.

use rswarm_proto::v1::dry_run_result::{Fate, Place};
use std::collections::BTreeMap;

/// Returns a warning for each service with a task that would stop without being rescheduled, complete outages first.
/// `places` holds the dry-run placement of every slot of the affected services.
pub(super) fn warnings(places: &[Place]) -> Vec<String> {
    let mut services = BTreeMap::<&str, Vec<&Place>>::new();
    for place in places {
        let service = place.name.rsplit_once('.').map_or(place.name.as_str(), |(service, _)| service);
        services.entry(service).or_default().push(place);
    }
    let mut outages = Vec::new();
    let mut others = Vec::new();
    for (service, slots) in services {
        let lost = Vec::from_iter(slots.iter().filter(|it| !it.before.is_empty() && it.after.is_empty()));
        let Some(first) = lost.first() else { continue };
        let reason = match (first.fate(), first.note.as_str()) {
            (Fate::Stops, _) => format!("What it runs on {} is not replaced.", first.before),
            (_, "") => "It cannot move to another node.".to_owned(),
            (_, note) => format!("It cannot move: {note}."),
        };
        match (lost.len(), slots.iter().filter(|it| !it.after.is_empty()).count()) {
            (_, 0) => outages.push(format!("{service} stops completely. {reason}")),
            (lost, kept) => others.push(format!("{service} loses {lost} of {} tasks. {reason}", lost + kept)),
        }
    }
    outages.extend(others);
    outages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_services_that_lose_tasks_are_named_and_outages_come_first() {
        let places = [
            ("agent.a", "n1", "", Fate::Stops, ""),
            ("agent.b", "n2", "n2", Fate::Stays, ""),
            ("shop/db.1", "n1", "", Fate::Replaced, "no suitable node"),
            ("web.1", "n1", "n2", Fate::Replaced, ""),
            ("web.2", "", "", Fate::Stays, "no suitable node"),
        ];
        let places = places.map(|(name, before, after, fate, note)| Place {
            name: name.into(),
            before: before.into(),
            after: after.into(),
            fate: fate.into(),
            note: note.into(),
        });
        assert_eq!(
            warnings(&places),
            [
                "shop/db stops completely. It cannot move: no suitable node.",
                "agent loses 1 of 2 tasks. What it runs on n1 is not replaced.",
            ]
        );
    }
}
