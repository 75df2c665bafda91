//! Prints explanations for scripts. Times are given in seconds before now, since scripts have no clock.

use rswarm_control::Timestamp;
use rswarm_control::admission::find_any;
use rswarm_control::report::explain::{Explanation, explain};
use rswarm_control::report::problems::{self, Problems};
use rswarm_model_tests::world::World;
use std::fmt::Write;

pub fn why(world: &World, name: &str, out: &mut String) -> Result<(), String> {
    let about = find_any(&world.state, name, "").map_err(|rejected| rejected.to_string())?;
    let output = explain(&world.state, &world.heartbeats, world.now, about).ok_or("it has just gone")?;
    write_explanation(&output, world.now, out).map_err(|error| error.to_string())
}

fn write_explanation(output: &Explanation, now: Timestamp, out: &mut String) -> std::fmt::Result {
    let ago = |at: Timestamp| format!("{:.1} s ago", now.since(at).as_secs_f32());
    writeln!(out, "  {} {}", output.name, output.summary)?;
    for (name, text) in &output.facts {
        writeln!(out, "  {name}: {text}")?;
    }
    for wait in &output.waits {
        let since = wait.since.map_or(String::new(), |since| format!(", since {}", ago(since)));
        let next =
            wait.next.map_or(String::new(), |next| format!(", for {:.1} s", next.since(now).as_secs_f32()));
        writeln!(out, "  - {} waits for {}{since}{next}", wait.subject, wait.condition)?;
    }
    for (reason, nodes) in &output.node_rejections {
        writeln!(out, "  refused by {nodes}: {reason}")?;
    }
    if !output.closest_node.is_empty() {
        writeln!(out, "  nearest: {}", output.closest_node)?;
    }
    if let Some(choice) = &output.placement {
        let other = choice.best_alternative.as_deref().unwrap_or("nobody");
        writeln!(
            out,
            "  number {} of {}, beside {other}{}",
            choice.rank, choice.eligible_nodes, choice.rejection_reason
        )?;
        for criterion in &choice.criteria {
            let decides = if criterion.is_decisive { ", which decides" } else { "" };
            writeln!(
                out,
                "    {}: {} and {}{decides}",
                criterion.description, criterion.current_value, criterion.alternative_value
            )?;
        }
    }
    for past in &output.history {
        let why = if past.reason.is_empty() { String::new() } else { format!(" ({})", past.reason) };
        writeln!(out, "  {}: {} by {}{why}", ago(past.at), past.event, past.author)?;
    }
    Ok(())
}

/// Prints the events, or those of one kind of object.
pub fn events(world: &World, kind: &str, out: &mut String) -> Result<(), String> {
    for event in world.state.events().filter(|event| kind.is_empty() || event.kind() == kind) {
        let more: Vec<String> =
            event.attributes.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let more = if more.is_empty() { String::new() } else { format!(" ({})", more.join(", ")) };
        let at = (event.at.0 - 1_000_000) as f32 / 1000.0;
        writeln!(out, "  {at:.1}s {} {} {}{more}", event.kind(), event.action, event.name)
            .map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Prints all problems, worst first.
pub fn problems(world: &World, out: &mut String) {
    let found = Problems::from_unsorted(problems::collect_problems(&world.state, world.now));
    out.push_str(if found.listed.is_empty() { "  nothing\n" } else { "" });
    for problem in &found.listed {
        let severity = problem.severity.word();
        let kind = problem.kind;
        let message = &problem.message;
        let subject = [problem.subject.kind_name(), problem.subject.name()].join(" ");
        let since = problem.since.map_or("".into(), |at| format!(" for {} s", world.now.since(at).as_secs()));
        say!(out, "  {severity} {kind}{since}: {}: {message} [{}]", subject.trim_end(), problem.command);
    }
    say!(out, "  {} tasks run", problems::running_task_count(&world.state));
}
