//! The part of `rswarm status` about problems.

use crate::output::units::humanize_duration;
use crate::output::{Struct, Value};
use rswarm_control::report::problems::Kind;
use rswarm_proto::v1 as pb;
use std::fmt::Write as _;
use std::time::Duration;

/// The largest number of problems that are listed; the rest are only counted.
const LINES_MAX: usize = 20;

/// Appends one line per problem, most severe first, each with a command that shows details.
pub(super) fn append_list(text: &mut String, status: &pb::StatusResponse, now_ms: u64) {
    text.push_str("\nWhat is wrong:\n");
    for problem in status.problem_details.iter().take(LINES_MAX) {
        let _ = writeln!(text, "  - {}", format_problem(problem, now_ms));
    }
    let total: usize = status.problem_counts.values().map(|count| *count as usize).sum();
    let omitted = total.max(status.problem_details.len()).saturating_sub(LINES_MAX);
    if omitted > 0 {
        let mut kinds: Vec<(&String, &u32)> = status.problem_counts.iter().collect();
        kinds.sort_by_key(|(kind, count)| (std::cmp::Reverse(**count), *kind));
        let kinds: Vec<String> = kinds.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        let _ = writeln!(
            text,
            "  - and {omitted} more; in total {}; `rswarm status --format json` lists the {} most severe",
            kinds.join(", "),
            status.problem_details.len()
        );
    }
}

fn format_problem(problem: &pb::Problem, now_ms: u64) -> String {
    let pb::Problem { kind, of, name, message, since_ms, command, .. } = problem;
    // Cluster membership messages are complete sentences, so print them without a prefix or suffix.
    if kind == Kind::Membership.word() {
        return message.clone();
    }
    let subject = if name.is_empty() { String::new() } else { format!("{of} {name}: ") };
    let since = match since_ms {
        0 => String::new(),
        since => {
            let elapsed = Duration::from_millis(now_ms.saturating_sub(*since));
            format!("for {}; ", humanize_duration(elapsed).to_lowercase())
        }
    };
    format!("{subject}{message} ({since}see `{command}`)")
}

pub(super) fn problem_view(problem: &pb::Problem) -> Value {
    Struct::new("trouble")
        .with("Kind", &problem.kind)
        .with("Severity", &problem.severity)
        .with("Object", &problem.name)
        .with("ObjectType", &problem.of)
        .with("ObjectID", &problem.id)
        .with("Message", &problem.message)
        .with("Words", &problem.message)
        .with("Since", super::optional_time_value(problem.since_ms))
        .with("Command", &problem.command)
        .into()
}

/// The number of problems of each kind.
pub(super) fn counts_by_kind(status: &pb::StatusResponse) -> Value {
    let counts = status.problem_counts.iter();
    Value::Map(counts.map(|(kind, count)| (kind.clone(), Value::Int(i64::from(*count)))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn problem(kind: Kind, of: &str, name: &str, message: &str, since_ms: u64) -> pb::Problem {
        let command = if of == "cluster" { "rswarm ca".into() } else { format!("rswarm why {name}") };
        let kind = kind.word().into();
        let severity = "outage".into();
        pb::Problem {
            kind,
            severity,
            of: of.into(),
            name: name.into(),
            message: message.into(),
            since_ms,
            command,
            ..Default::default()
        }
    }

    #[test]
    fn each_line_has_an_object_a_reason_a_duration_and_a_command() {
        let loops = "0 of 1 task runs; loop.1 has failed 7 times in a row: exited with code 3";
        let mut status = pb::StatusResponse {
            problem_details: vec![
                problem(Kind::Membership, "node", "n1", "no leader for 12 s", 1000),
                problem(Kind::CrashLoop, "service", "loop", loops, 1_000_000),
                problem(
                    Kind::Unhealthy,
                    "service",
                    "web",
                    "2 of 3 tasks run; web.1 runs, and is not ready",
                    0,
                ),
                problem(
                    Kind::Rotation,
                    "cluster",
                    "",
                    "the old root certificate is trusted until n2 have one of the new",
                    1,
                ),
            ],
            ..Default::default()
        };
        let mut text = String::new();
        append_list(&mut text, &status, 1_720_000);
        expect![[r#"

            What is wrong:
              - no leader for 12 s
              - service loop: 0 of 1 task runs; loop.1 has failed 7 times in a row: exited with code 3 (for 12 minutes; see `rswarm why loop`)
              - service web: 2 of 3 tasks run; web.1 runs, and is not ready (see `rswarm why web`)
              - the old root certificate is trusted until n2 have one of the new (for 28 minutes; see `rswarm ca`)
        "#]].assert_eq(&text);
        expect![[r#"
            {
                "Kind": "crash-loop",
                "Severity": "outage",
                "Object": "loop",
                "ObjectType": "service",
                "ObjectID": "",
                "Message": "0 of 1 task runs; loop.1 has failed 7 times in a row: exited with code 3",
                "Words": "0 of 1 task runs; loop.1 has failed 7 times in a row: exited with code 3",
                "Since": "1970-01-01T00:16:40Z",
                "Command": "rswarm why loop"
            }"#]]
        .assert_eq(&problem_view(&status.problem_details[1]).to_json_pretty());

        status.problem_details = vec![status.problem_details[1].clone(); 30];
        status.problem_counts = [("crash-loop".to_owned(), 200), ("no-place".to_owned(), 4)].into();
        let mut text = String::new();
        append_list(&mut text, &status, 1_720_000);
        expect!["  - and 184 more; in total 200 crash-loop, 4 no-place; `rswarm status --format json` lists the 30 most severe"].assert_eq(text.lines().last().unwrap_or_default());
    }
}
