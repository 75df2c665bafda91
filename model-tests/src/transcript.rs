//! Describes what happened during a step, for someone who examines a history.

use crate::history::Step;
use crate::observation::{Container, Event, Reply, Snapshot};
use std::time::Duration;

const LINE_CHARS_MAX: usize = 300;

pub fn describe<'a>(
    step: &Step,
    events: impl Iterator<Item = &'a (Duration, Event)>,
    reply: &Reply,
    snapshot: &Snapshot,
) -> String {
    let mut lines: Vec<_> =
        events.map(|(at, event)| format!("{:.1} s: {}", at.as_secs_f32(), describe_event(event))).collect();
    lines.push(format!("{:.1} s: {}", snapshot.at.as_secs_f32(), reply.exit));
    lines.extend(reply.text.lines().filter(|line| !line.is_empty()).map(|line| format!("> {line}")));
    lines.extend(snapshot.problems.iter().map(|problem| format!("status: {problem}")));
    lines.dedup_by(|line, previous| line == previous && line.starts_with('>'));
    lines.iter().fold(format!("{step}\n"), |text, line| text + &format!("  {line:.LINE_CHARS_MAX$}\n"))
}

fn describe_event(event: &Event) -> String {
    let name = |Container { service, image, node, .. }: &Container| format!("{service} {image} on {node}");
    match event {
        Event::Started(container) => format!("{} starts", name(container)),
        Event::Ended(container, end) => format!("{} ends: {end:?}", name(container)),
        Event::Changed { service, spec: None } => format!("{service} is removed"),
        Event::Changed { service, spec: Some(spec) } => {
            let canary = if spec.has_canary { " as a canary" } else { "" };
            let pending = spec.pending.map(|image| format!(", and {image} waits")).unwrap_or_default();
            format!("{service} revision {} has {}{canary}{pending}", spec.revision, spec.image)
        }
        Event::Answers { service, images } => {
            format!(
                "{service} answers with [{}]",
                Vec::from_iter(images.iter().map(ToString::to_string)).join(" ")
            )
        }
        other => format!("{other:?}"),
    }
}
