//! `rswarm why web.1`

use super::output::units::{format_rfc3339, humanize_duration};
use crate::output::{Struct, Value, inspect, table};
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_proto::v1::explanation::{Choice, Criterion, Past, Wait};
use std::fmt::Write as _;
use std::time::Duration;

/// Explain the state of a task, service, node, cron job or sync: what it is waiting for, its placement and its history
#[derive(Debug, clap::Args)]
pub struct Why {
    /// Task, service, node, cron job or sync: a name such as `web.1`, an ID or an ID prefix
    #[arg(value_name = "TASK|SERVICE|NODE|CRON_JOB")]
    of: String,
    /// Object type, if the name is ambiguous: `task`, `service`, `node`, `cron` or `sync`
    #[arg(long = "type", value_name = "TYPE", default_value = "", hide_default_value = true)]
    kind: String,
    /// `json`, or a template such as '{{.Summary}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
    /// Do not truncate reasons or IDs
    #[arg(long)]
    no_trunc: bool,
}

/// The default length at which reasons are truncated, in characters.
const MAX_REASON_CHARS: usize = 60;

impl Why {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let of = match self.kind.as_str() {
            "node" | "cron" | "sync" => self.of.clone(),
            _ => crate::stack::short_names::expand_name(cx, &mut client, &self.of).await?,
        };
        let of = client.resolve_node_name(&of).await?;
        let request = pb::WhyRequest { of, r#type: self.kind };
        let mut explanation = client.diagnostics.why(request.clone()).await;
        // Retry once, because the leader may have changed during the call.
        if explanation
            .as_ref()
            .is_err_and(|status| matches!(status.code(), tonic::Code::Unavailable | tonic::Code::Unknown))
        {
            explanation = client.diagnostics.why(request).await;
        }
        let explanation =
            explanation.into_message().with_context(|| format!("cannot explain `{}`", self.of))?;
        let text = match self.format {
            Some(format) => inspect::print(&[view(&explanation)], Some(&format))?,
            None => render(&explanation, cx.cluster_now_ms().await, self.no_trunc)?,
        };
        cx.print(&text)
    }
}

/// The human-readable explanation. `no_trunc` disables truncation of reasons and IDs.
pub(crate) fn render(explanation: &pb::Explanation, now_ms: u64, no_trunc: bool) -> Result<String> {
    let mut text = format!(
        "{} {} {}.\n\n",
        table::capitalize(if explanation.r#type == "cron" { "cron job" } else { &explanation.r#type }),
        explanation.name,
        explanation.summary
    );
    let mut facts = if matches!(&*explanation.r#type, "cron" | "sync") {
        String::new()
    } else {
        format!("ID\t{}\n", explanation.id)
    };
    for fact in &explanation.facts {
        // Relabel some facts for display only: their names are also JSON keys, which cannot change.
        let label = match fact.name.as_str() {
            "Trouble" => "Problem",
            "Wanted" => "Desired state",
            "Heard" => "Last heartbeat",
            name => name,
        };
        writeln!(facts, "{label}\t{}", fact.text)?;
    }
    text += &table::align_columns(&facts);
    if !explanation.waits.is_empty() {
        text += "\nWaiting\n";
        for wait in &explanation.waits {
            writeln!(text, "  {}", format_wait(wait, now_ms))?;
        }
    }
    if !explanation.refusals.is_empty() {
        text += "\nRejected\n";
        for rejection in &explanation.refusals {
            writeln!(text, "  {}", rejection.reason)?;
        }
        if !explanation.nearest.is_empty() {
            writeln!(text, "  closest match: {}", explanation.nearest)?;
        }
    }
    if let Some(choice) = &explanation.choice {
        text += &format_placement(choice)?;
    }
    if !explanation.past.is_empty() {
        text += "\nHistory\n";
        let mut lines = "TIME\tINDEX\tOBJECT\tEVENT\tBY\tREASON\n".to_owned();
        for entry in &explanation.past {
            let index = if entry.index == 0 { "-".to_owned() } else { entry.index.to_string() };
            let reason =
                if no_trunc { entry.why.clone() } else { truncate_text(&entry.why, MAX_REASON_CHARS) };
            // Do not truncate the names of cron job or sync runs, which differ only in their suffix.
            let subject = if no_trunc || matches!(&*explanation.r#type, "cron" | "sync") {
                entry.whom.clone()
            } else {
                truncate_text(&entry.whom, 12)
            };
            writeln!(
                lines,
                "{}\t{index}\t{subject}\t{}\t{}\t{reason}",
                format_timestamp(entry.at_ms),
                entry.what,
                entry.by
            )?;
        }
        text += &table::align_columns(&lines);
    }
    Ok(text)
}

fn format_wait(wait: &Wait, now_ms: u64) -> String {
    let mut text = format!("{} is waiting for {}", wait.who, wait.what);
    if wait.since_ms != 0 {
        let elapsed = Duration::from_millis(now_ms.saturating_sub(wait.since_ms));
        text += &format!(
            ", since {} ({} ago)",
            format_time_of_day(wait.since_ms),
            humanize_duration(elapsed).to_lowercase()
        );
    }
    if wait.next_ms != 0 {
        let remaining_secs = Duration::from_millis(wait.next_ms.saturating_sub(now_ms)).as_secs_f32();
        text += &format!(", until {} (in {remaining_secs:.1} s)", format_time_of_day(wait.next_ms));
    }
    text
}

fn format_placement(choice: &Choice) -> Result<String> {
    let mut text = "\nPlacement if scheduled now\n".to_owned();
    if !choice.refused.is_empty() {
        writeln!(text, "  its node is no longer eligible: {}", choice.refused)?;
        if !choice.other.is_empty() {
            writeln!(text, "  the best of {} other nodes is {}", choice.of, choice.other)?;
        }
        return Ok(text);
    }
    if choice.other.is_empty() {
        writeln!(text, "  no other node is eligible")?;
        return Ok(text);
    }
    writeln!(text, "  its node ranks {} of {}", choice.rank, choice.of)?;
    let mut lines = format!("  \tITS NODE\t{}\n", choice.other);
    for Criterion { what, here, there, decides } in &choice.criteria {
        let mark = if *decides { " ←" } else { "" };
        writeln!(lines, "  {what}\t{here}\t{there}{mark}")?;
    }
    text += &table::align_columns(&lines);
    Ok(text)
}

fn truncate_text(text: &str, at: usize) -> String {
    match text.char_indices().nth(at) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Date and time, to the millisecond.
fn format_timestamp(ms: u64) -> String {
    let text = format_rfc3339(ms * 1_000_000);
    text.get(..19).map_or(text.clone(), |start| format!("{}.{:03}", start.replace('T', " "), ms % 1000))
}

fn format_time_of_day(ms: u64) -> String {
    format_rfc3339(ms * 1_000_000).get(11..19).unwrap_or_default().to_owned()
}

/// The explanation as `--format json` prints it.
pub fn view(explanation: &pb::Explanation) -> Value {
    let time = |ms: u64| if ms == 0 { Value::from("") } else { Value::time_ms(ms) };
    let facts = explanation
        .facts
        .iter()
        .fold(Struct::new("facts"), |facts, fact| facts.with(fact.name.replace(' ', ""), fact.text.as_str()));
    let wait = |wait: &Wait| -> Value {
        let object = Struct::new("wait").with("Who", wait.who.as_str()).with("What", wait.what.as_str());
        object.with("Since", time(wait.since_ms)).with("Next", time(wait.next_ms)).into()
    };
    let rejection = |rejection: &pb::explanation::FilterFailure| -> Value {
        Struct::new("refusal").with("Reason", rejection.reason.as_str()).with("Nodes", rejection.nodes).into()
    };
    let past = |past: &Past| -> Value {
        let fields = Struct::new("past").with("At", time(past.at_ms)).with("Index", past.index);
        let fields = fields.with("Who", past.whom.as_str()).with("What", past.what.as_str());
        fields.with("By", past.by.as_str()).with("Why", past.why.as_str()).into()
    };
    let object = Struct::new("explanation")
        .with("Type", explanation.r#type.as_str())
        .with("ID", explanation.id.as_str())
        .with("Name", explanation.name.as_str())
        .with("Summary", explanation.summary.as_str())
        .with("Facts", facts)
        .with("Waits", Value::List(explanation.waits.iter().map(wait).collect()))
        .with("Refusals", Value::List(explanation.refusals.iter().map(rejection).collect()))
        .with("Nearest", explanation.nearest.as_str());
    let object = match &explanation.choice {
        None => object,
        Some(choice) => object.with("Placement", placement_view(choice)),
    };
    object.with("History", Value::List(explanation.past.iter().map(past).collect())).into()
}

fn placement_view(choice: &Choice) -> Struct {
    let criterion = |criterion: &Criterion| -> Value {
        let base = Struct::new("criterion").with("What", criterion.what.as_str());
        let comparison = base.with("Here", criterion.here.as_str()).with("There", criterion.there.as_str());
        comparison.with("Decides", criterion.decides).into()
    };
    Struct::new("placement")
        .with("Rank", choice.rank)
        .with("Of", choice.of)
        .with("Other", choice.other.as_str())
        .with("Criteria", Value::List(choice.criteria.iter().map(criterion).collect()))
        .with("Refused", choice.refused.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_task_shows_the_reason_and_the_time() {
        use pb::explanation::{Fact, FilterFailure};
        let at = 1_795_216_027_500;
        let explanation = pb::Explanation {
            r#type: "task".into(),
            id: "0000000000001".into(),
            name: "web.1".into(),
            summary: "waits for a node".into(),
            facts: vec![Fact { name: "Service".into(), text: "web".into() }],
            waits: vec![Wait {
                who: "web.1".into(),
                what: "a node".into(),
                since_ms: at,
                next_ms: at + 90_000,
            }],
            refusals: vec![FilterFailure { reason: "insufficient memory on 3 nodes".into(), nodes: 3 }],
            nearest: "n3 lacks 200 MiB".into(),
            choice: None,
            past: vec![Past {
                at_ms: at,
                index: 17,
                whom: "0000000000001".into(),
                what: "created".into(),
                by: "managers".into(),
                why: "for revision 1 by ann@n1".into(),
            }],
        };
        let text = render(&explanation, at + 60_000, false).expect("it renders");
        for part in [
            "Task web.1 waits for a node.\n",
            "  web.1 is waiting for a node, since ",
            "(about a minute ago)",
            "(in 30.0 s)",
            "  insufficient memory on 3 nodes\n  closest match: n3 lacks 200 MiB\n",
            "for revision 1 by ann@n1",
        ] {
            assert!(text.contains(part), "{part} is not in {text}");
        }
        assert!(view(&explanation).to_json().contains("\"Nearest\":\"n3 lacks 200 MiB\""));
    }

    #[test]
    fn a_running_task_is_compared_with_the_next_best_node() {
        let criterion = |what: &str, here: &str, there: &str, decides| Criterion {
            what: what.into(),
            here: here.into(),
            there: there.into(),
            decides,
        };
        let choice = Choice {
            rank: 1,
            of: 3,
            other: "n2".into(),
            criteria: vec![
                criterion("tasks of web on it", "0", "0", false),
                criterion("tasks on it", "1", "4", true),
            ],
            refused: String::new(),
        };
        let text = format_placement(&choice).expect("it renders");
        assert!(text.contains("its node ranks 1 of 3") && text.contains("4 ←"), "{text}");
    }
}
