//! The scorecard: a generated page of guarantees and measurements across all trials.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use anyhow::{Context, Result};
use serde::Deserialize;

use super::result::{Distribution, Outcome, Report, Verdict, rounded};

/// The aggregate of many reports.
#[derive(Debug, Default)]
pub struct Trials {
    drills: BTreeMap<String, DrillSummary>,
    /// The output of `rswarm bench`, by name.
    figures: BTreeMap<String, Vec<Figure>>,
    commits: BTreeSet<String>,
    machines: BTreeSet<String>,
    /// Rows of an earlier page, by table and name.
    kept: [Vec<(String, String)>; TABLES.len()],
}

/// The tables of the page, by their headings: drills, the values measured in them, and benchmarks.
const TABLES: [&str; 3] = [
    "| drill | promise | kept | trials | seeds |",
    "| result | target | median | 99 % | largest | unit | n |",
    "| result | target | value | unit | n |",
];
const COMMIT_PREFIX: &str = "Commit ";
const MACHINES_PREFIX: &str = "Measured on: ";

#[derive(Debug, Default)]
struct DrillSummary {
    promise: String,
    trials: u32,
    failed: usize,
    seeds: BTreeSet<u64>,
    results: BTreeMap<String, Distribution>,
}

impl Trials {
    /// Adds a report.
    pub fn add(&mut self, report: &Report) {
        let line = |line: &super::Measurement| ResultFields {
            goal: line.goal.clone(),
            value: line.value,
            unit: line.unit.to_owned(),
            target: line.target,
            seed: line.seed,
            commit: line.commit.clone(),
        };
        self.count(ReportFields {
            drill: report.drill.to_owned(),
            promise: report.promise.to_owned(),
            rounds: report.rounds,
            verdict: report.verdict.clone(),
            machine: report.machine.clone(),
            lines: report.lines.iter().map(line).collect(),
        });
    }

    /// Adds the output of `drill run --report FILE.json` or `bench --json`.
    ///
    /// # Errors
    /// If it is neither.
    pub fn read(&mut self, json: &str) -> Result<()> {
        if json.trim_start().starts_with('[') {
            let report: Vec<ReportFields> = serde_json::from_str(json).context("not a drill report")?;
            report.into_iter().for_each(|report| self.count(report));
            return Ok(());
        }
        let lines = json.lines().filter(|line| !line.trim().is_empty()).map(serde_json::from_str);
        let figures: Vec<Figure> =
            lines.collect::<Result<_, _>>().context("neither a drill report nor output of `rswarm bench`")?;
        for figure in figures {
            self.commits.insert(figure.commit.clone());
            self.machines.insert(figure.machine.clone());
            self.figures.entry(figure.goal.clone()).or_default().push(figure);
        }
        Ok(())
    }

    /// Keeps the rows of an earlier page for drills and benchmarks without new results.
    pub fn keep(&mut self, page: &str) {
        let mut table = None;
        let split_list = |list: &str, separator| {
            list.trim_end_matches('.').split(separator).map(str::to_owned).collect::<Vec<_>>()
        };
        for line in page.lines() {
            let row = line.strip_prefix("| ").and_then(|row| row.split_once(" |"));
            if let Some(at) = TABLES.iter().position(|first| *first == line) {
                table = Some(at);
            } else if let (Some(table), Some((name, _))) = (table, row) {
                self.kept[table].push((name.to_owned(), line.to_owned()));
            } else if let Some(commits) = line.strip_prefix(COMMIT_PREFIX) {
                self.commits.extend(split_list(commits, ", "));
            } else if let Some(machines) = line.strip_prefix(MACHINES_PREFIX) {
                self.machines.extend(split_list(machines, "; "));
            }
        }
    }

    /// One of the [`TABLES`]: new rows, and those that are kept, by name.
    fn table(&self, at: usize, new_rows: impl Iterator<Item = (String, String)>) -> String {
        let mut rows: Vec<(String, String)> = new_rows.collect();
        // Most results are named after their drill; if two drills share a result's name, each has its row.
        let is_new = |name: &str| {
            let drill = name.split('.').next().unwrap_or(name);
            at < 2 && self.drills.contains_key(drill) || rows.iter().any(|(new_rows, _)| new_rows == name)
        };
        let retained_rows: Vec<_> = self.kept[at].iter().filter(|(name, _)| !is_new(name)).cloned().collect();
        rows.extend(retained_rows);
        if rows.is_empty() {
            return String::new();
        }
        rows.sort();
        let columns = TABLES[at].matches(" |").count();
        let rows: String = rows.into_iter().map(|(_, row)| row + "\n").collect();
        format!("{}\n|{}\n{rows}", TABLES[at], "---|".repeat(columns))
    }

    fn count(&mut self, report: ReportFields) {
        let summary = self.drills.entry(report.drill).or_default();
        summary.promise = report.promise;
        // A drill that failed before injecting its fault still counts as a trial.
        summary.trials += report.rounds.max(1);
        summary.failed += usize::from(report.verdict != Verdict::Passed);
        self.machines.insert(report.machine);
        for line in report.lines {
            self.commits.insert(line.commit);
            summary.seeds.insert(line.seed);
            summary.results.entry(line.goal).or_default().add(line.value, &line.unit, line.target);
        }
    }
}

/// The report fields that the scorecard uses.
#[derive(Debug, Deserialize)]
struct ReportFields {
    drill: String,
    promise: String,
    /// Reports of earlier versions lack this, and are of one round.
    #[serde(default)]
    rounds: u32,
    verdict: Verdict,
    /// Reports of earlier versions lack this.
    #[serde(default = "unknown")]
    machine: String,
    lines: Vec<ResultFields>,
}

fn unknown() -> String {
    "an unknown machine".into()
}

/// The result fields that the scorecard uses.
#[derive(Debug, Deserialize)]
struct ResultFields {
    goal: String,
    value: f64,
    unit: String,
    target: Option<f64>,
    seed: u64,
    commit: String,
}

/// A benchmark metric, already aggregated over its samples.
#[derive(Debug, Deserialize)]
struct Figure {
    goal: String,
    value: f64,
    unit: String,
    /// `<=` or `>=`, and a number.
    target: Option<String>,
    n: u64,
    commit: String,
    machine: String,
}

impl Figure {
    fn met(&self) -> Option<bool> {
        let (direction, bound) = self.target.as_deref()?.split_at_checked(2)?;
        let bound: f64 = bound.trim().parse().ok()?;
        match direction {
            "<=" => Some(self.value <= bound),
            ">=" => Some(self.value >= bound),
            _ => None,
        }
    }
}

/// Renders the scorecard as Markdown.
pub fn render(trials: &Trials) -> String {
    let mut text =
        "# Scorecard\n\nGenerated by `rswarm drill`; do not edit. Each row is one measurement of a drill, \
                    over all its trials. A target is met if all trials meet it, or 99% for durations. The \
                    99th percentile of fewer than 100 trials is the maximum.\n"
            .to_owned();
    let listed = |all: &BTreeSet<String>, separator| all.iter().cloned().collect::<Vec<_>>().join(separator);
    let commits = listed(&trials.commits, ", ");
    let machines = listed(&trials.machines, "; ");
    let _ = writeln!(text, "\n{COMMIT_PREFIX}{commits}.\n{MACHINES_PREFIX}{machines}.\n");
    let drills = trials.drills.iter().map(|(name, summary)| {
        let verdict = match Outcome::new(summary.failed > 0, summary.results.values()) {
            Outcome::Passed => "yes".to_owned(),
            Outcome::Missed(count) => format!("**no**, missed {count} of its targets"),
            Outcome::Failed => format!("**no**, {} failed", summary.failed),
        };
        let seeds: Vec<String> = summary.seeds.iter().map(u64::to_string).collect();
        let promise = &summary.promise;
        let count = summary.trials;
        let seeds = seeds.join(", ");
        (name.clone(), format!("| {name} | {promise} | {verdict} | {count} | {seeds} |"))
    });
    text.push_str(&trials.table(0, drills));
    let results = trials.drills.values().flat_map(|summary| &summary.results).map(|(goal, measured)| {
        let target = match (measured.target, measured.met()) {
            (None, _) => "-".to_owned(),
            (Some(target), Some(true)) => format!("≤ {target}"),
            (Some(target), _) => format!("≤ {target}, **missed**"),
        };
        let [median, p99, all] = [50, 99, 100].map(|percent| rounded(measured.percentile(percent)));
        let unit = &measured.unit;
        let count = measured.count();
        (goal.clone(), format!("| {goal} | {target} | {median} | {p99} | {all} | {unit} | {count} |"))
    });
    text.push('\n');
    text.push_str(&trials.table(1, results));
    let figures = trials.figures.iter().filter_map(|(goal, runs)| {
        let first = runs.first()?;
        let listed = |format_figure: &dyn Fn(&Figure) -> String| {
            runs.iter().map(format_figure).collect::<Vec<_>>().join(", ")
        };
        let missed = if runs.iter().any(|run| run.met() == Some(false)) { ", **missed**" } else { "" };
        let target = first.target.as_deref().unwrap_or("-").replace("<=", "≤ ").replace(">=", "≥ ");
        let values = listed(&|run| rounded(run.value).to_string());
        let counts = listed(&|run| run.n.to_string());
        Some((goal.clone(), format!("| {goal} | {target}{missed} | {values} | {} | {counts} |", first.unit)))
    });
    let figures = trials.table(2, figures);
    if !figures.is_empty() {
        text.push_str("\nResults of `rswarm bench`, with one value per run:\n\n");
        text.push_str(&figures);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drill::{Measurement, page, soak_summary};

    fn report(value: f64, verdict: Verdict) -> Report {
        let line = Measurement {
            goal: "leader-kill.writable_after".into(),
            value,
            unit: "ms",
            target: Some(1000.0),
            limit: None,
            seed: 7,
            commit: "abc".into(),
        };
        Report {
            rounds: 1,
            machine: "two CPUs".into(),
            drill: "leader-kill",
            promise: "Writes continue.",
            verdict,
            lines: vec![line],
            timeline: Vec::new(),
            samples: Vec::new(),
            requests: BTreeMap::new(),
            errors: BTreeMap::new(),
        }
    }

    #[test]
    fn a_failure_and_a_missed_target_are_shown() {
        let mut trials = Trials::default();
        for value in [400.0, 700.0, 500.0] {
            trials.add(&report(value, Verdict::Passed));
        }
        let page = render(&trials);
        assert!(page.contains("| leader-kill | Writes continue. | yes | 3 | 7 |"), "{page}");
        assert!(
            page.contains("| leader-kill.writable_after | ≤ 1000 | 500 | 700 | 700 | ms | 3 |"),
            "{page}"
        );

        // Reports that were written to a file count as well.
        let failed = report(1200.0, Verdict::Failed(vec!["it broke".into()]));
        trials.read(&serde_json::to_string(&[failed]).unwrap()).unwrap();
        assert!(trials.read("{}").is_err());
        let page = render(&trials);
        assert!(page.contains("**no**, 1 failed") && page.contains("**missed**"), "{page}");
        assert!(page.contains("Commit abc.") && page.contains("Measured on: two CPUs."), "{page}");
    }

    #[test]
    fn only_the_json_verdict_calls_a_drill_with_a_missed_target_passed() {
        let reports = [report(1200.0, Verdict::Passed)];
        let [missed] = &reports;
        assert!(!missed.has_failed());
        assert_eq!(serde_json::to_value(missed).unwrap()["verdict"], "passed");

        let mut trials = Trials::default();
        trials.add(missed);
        for (text, expected) in [
            (missed.to_string(), "leader-kill: MISSED 1 target\n"),
            (soak_summary(&reports), "1 MISSED a target"),
            (page(&reports), "0 of 1 drills passed"),
            (page(&reports), ">missed 1 target</b>"),
            (render(&trials), "| Writes continue. | **no**, missed 1 of its targets |"),
        ] {
            assert!(text.contains(expected), "{text}");
        }

        let met = report(1000.0, Verdict::Passed);
        assert!(met.to_string().starts_with("leader-kill: passed\n"), "{met}");
        assert_eq!(soak_summary(&[met]), "all passed");
    }

    #[test]
    fn the_rows_of_an_earlier_page_for_other_drills_are_kept() {
        let mut trials = Trials::default();
        trials.add(&report(400.0, Verdict::Passed));
        let other = Report { drill: "node-flap", ..report(900.0, Verdict::Passed) };
        trials.add(&Report {
            lines: vec![Measurement { goal: "node-flap.moved".into(), ..other.lines[0].clone() }],
            ..other
        });
        let page = render(&trials);
        let mut merged = Trials::default();
        merged.keep(&page);
        assert_eq!(render(&merged), page, "nothing is new");
        let row = "| both.do | - | 1 | 1 | 1 | ms | 1 |\n";
        let twice =
            page.replace("| leader-kill.writable_after", &format!("{row}{row}| leader-kill.writable_after"));
        let mut same = Trials::default();
        same.keep(&twice);
        assert_eq!(render(&same), twice, "two drills may have measured the same thing");

        let line = Measurement { commit: "def".into(), ..report(600.0, Verdict::Passed).lines[0].clone() };
        merged.add(&Report { lines: vec![line], ..report(0.0, Verdict::Passed) });
        let page = render(&merged);
        assert!(
            page.contains("| leader-kill.writable_after | ≤ 1000 | 600 | 600 | 600 | ms | 1 |"),
            "{page}"
        );
        assert!(
            page.contains("| node-flap.moved | ≤ 1000 | 900 |") && page.contains("Commit abc, def."),
            "{page}"
        );
    }

    #[test]
    fn durations_are_judged_by_p99_and_counts_by_their_maximum() {
        let mut times = Distribution::default();
        let mut losses = Distribution::default();
        for number in 0..100 {
            times.add(if number == 40 { 5_000.0 } else { f64::from(number) }, "ms", Some(1000.0));
            losses.add(if number == 40 { 1.0 } else { 0.0 }, "count", Some(0.0));
        }
        assert_eq!(
            (times.percentile(50), times.percentile(99), times.percentile(100)),
            (50.0, 99.0, 5_000.0)
        );
        assert_eq!((times.met(), losses.met()), (Some(true), Some(false)));
        times.add(5_000.0, "ms", Some(1000.0));
        assert_eq!(times.met(), Some(false));
        assert_eq!(Distribution::default().percentile(99), 0.0);
    }

    #[test]
    fn the_scorecard_lists_each_benchmark_run() {
        let mut trials = Trials::default();
        let line = |goal: &str, value: f64, target: &str| {
            format!(
                r#"{{"goal":"{goal}","value":{value},"unit":"ms","target":{target},"n":50,"seed":null,"commit":"abc","machine":"m"}}"#
            )
        };
        let run = |value| {
            format!("{}\n{}\n", line("failover.p50", value, r#""<=750""#), line("plain", 1.0, "null"))
        };
        trials.read(&run(700.0)).unwrap();
        trials.read(&run(760.25)).unwrap();
        assert!(trials.read("{}").is_err() && trials.read("nonsense").is_err());
        let page = render(&trials);
        assert!(page.contains("| failover.p50 | ≤ 750, **missed** | 700, 760.25 | ms | 50, 50 |"), "{page}");
        assert!(page.contains("| plain | - | 1, 1 | ms | 50, 50 |"), "{page}");
    }
}
