//! Figures: measurements with stable names. They are computed from samples, and printed as a human-readable table
//! or as JSON lines.

use serde::Serialize;
use std::fmt::Write as _;

/// Measurements of one thing, in the order in which they were taken.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Samples(Vec<f64>);

impl Samples {
    pub fn push(&mut self, value: f64) {
        self.0.push(value);
    }

    pub fn iter(&self) -> impl Iterator<Item = f64> + '_ {
        self.0.iter().copied()
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn sum(&self) -> f64 {
        self.0.iter().sum()
    }

    /// The percentile by nearest rank, which is always an actual sample. `None` if there are no samples.
    pub fn percentile(&self, percent: u8) -> Option<f64> {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        let rank = (sorted.len() * usize::from(percent)).div_ceil(100).max(1);
        sorted.get(rank - 1).copied()
    }

    /// The median. `None` if there are no samples.
    pub fn median(&self) -> Option<f64> {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        let middle = sorted.len() / 2;
        match sorted.len() {
            0 => None,
            odd if odd % 2 == 1 => Some(sorted[middle]),
            _ => Some(f64::midpoint(sorted[middle - 1], sorted[middle])),
        }
    }
}

impl FromIterator<f64> for Samples {
    fn from_iter<T: IntoIterator<Item = f64>>(values: T) -> Self {
        Self(values.into_iter().collect())
    }
}

/// The statistic of the samples that a figure shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stat {
    Median,
    /// The 99th percentile by nearest rank. With fewer than 100 samples this is the largest.
    P99,
    Max,
    Sum,
}

/// One result. Its fields are those of the JSON line, in this order.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Figure {
    /// The name of the result.
    pub goal: &'static str,
    /// The value, in `unit`.
    pub value: f64,
    /// `ms`, `MB` (10^6 bytes), `bytes`, `count`, …
    pub unit: &'static str,
    /// The target, for example `<=1000`; absent where nothing is promised.
    pub target: Option<&'static str>,
    /// The number of samples.
    pub n: usize,
    /// The seed of a random workload; a cluster of real processes has none.
    pub seed: Option<u64>,
    /// A human-readable description.
    #[serde(skip)]
    pub description: &'static str,
    /// Smallest and largest sample.
    #[serde(skip)]
    pub range: Option<(f64, f64)>,
}

impl Figure {
    /// A figure of these samples. `None` if there are no samples.
    pub fn new(
        goal: &'static str,
        description: &'static str,
        statistic: Stat,
        samples: &Samples,
        unit: &'static str,
    ) -> Option<Self> {
        let value = match statistic {
            Stat::Median => samples.median(),
            Stat::P99 => samples.percentile(99),
            Stat::Max => samples.percentile(100),
            Stat::Sum => (samples.count() > 0).then(|| samples.sum()),
        }?;
        let range = samples.percentile(0).zip(samples.percentile(100));
        let n = samples.count();
        let value = round(value);
        Some(Self { goal, value, unit, target: None, n, seed: None, description, range })
    }

    /// The same figure with a target: `<=` or `>=` and a number.
    pub fn target(mut self, target: &'static str) -> Self {
        self.target = Some(target);
        self
    }

    /// Whether the target is met. `None` if there is no target.
    pub fn met(&self) -> Option<bool> {
        let target = self.target?;
        match (target.strip_prefix("<="), target.strip_prefix(">=")) {
            (Some(max), _) => Some(self.value <= max.parse().ok()?),
            (_, Some(min)) => Some(self.value >= min.parse().ok()?),
            _ => None,
        }
    }

    /// The line of JSON, without a line feed, with the commit and the machine that were measured.
    pub fn json(&self, commit: &str, machine: &str) -> String {
        #[derive(Serialize)]
        struct Line<'a> {
            #[serde(flatten)]
            figure: &'a Figure,
            commit: &'a str,
            machine: &'a str,
        }
        serde_json::to_string(&Line { figure: self, commit, machine })
            .expect("a figure has neither maps nor foreign types")
    }
}

/// The arguments of [`Figure::new`], and the target, which is empty where nothing is promised.
pub type Row<'s> = (&'static str, &'static str, Stat, &'s Samples, &'static str, &'static str);

/// The figures of these rows, without those that have no samples.
pub fn figures<const ROWS: usize>(rows: [Row<'_>; ROWS]) -> Vec<Figure> {
    let figure = |(metric, description, statistic, samples, unit, target): Row<'_>| {
        let figure = Figure::new(metric, description, statistic, samples, unit)?;
        Some(if target.is_empty() { figure } else { figure.target(target) })
    };
    rows.into_iter().filter_map(figure).collect()
}

/// Rounded to three decimal places; no measurement here is more precise.
fn round(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

/// The human-readable table, with columns sized to their contents.
pub fn table(figures: &[Figure]) -> String {
    let mut rows = vec![["RESULT", "VALUE", "RANGE", "N", "TARGET", "WHAT"].map(String::from)];
    for figure in figures {
        let range = match figure.range {
            Some((min, max)) if figure.n > 1 => format!("{} .. {}", format_number(min), format_number(max)),
            _ => String::new(),
        };
        let target = figure.target.map_or_else(String::new, |target| {
            format!("{target} {}", if figure.met() == Some(true) { "met" } else { "MISSED" })
        });
        let value = format!("{} {}", format_number(figure.value), figure.unit);
        rows.push([
            figure.goal.into(),
            value,
            range,
            figure.n.to_string(),
            target,
            figure.description.into(),
        ]);
    }
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; 6] = std::array::from_fn(width);
    let mut text = String::new();
    for row in &rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(widths) {
            let _ = write!(line, "{cell:width$}  ");
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// A number with as many decimal places as are significant.
fn format_number(value: f64) -> String {
    match value.abs() {
        0.0 => "0".into(),
        small if small < 10.0 => format!("{value:.2}"),
        medium if medium < 1000.0 => format!("{value:.1}"),
        _ => format!("{value:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(values: &[f64]) -> Samples {
        values.iter().copied().collect()
    }

    #[test]
    fn the_median_is_the_middle_value() {
        assert_eq!(samples(&[]).median(), None);
        assert_eq!(samples(&[3.0]).median(), Some(3.0));
        assert_eq!(samples(&[9.0, 1.0, 5.0]).median(), Some(5.0));
        assert_eq!(samples(&[4.0, 1.0, 2.0, 9.0]).median(), Some(3.0));
    }

    #[test]
    fn a_percentile_is_a_sample_that_was_taken() {
        let hundred: Samples = (1..=100).rev().map(f64::from).collect();
        assert_eq!(hundred.percentile(99), Some(99.0));
        assert_eq!(hundred.percentile(100), Some(100.0));
        assert_eq!(hundred.percentile(0), Some(1.0));
        let twenty: Samples = (1..=20).map(f64::from).collect();
        assert_eq!(twenty.percentile(99), Some(20.0));
        assert_eq!(twenty.percentile(50), Some(10.0));
        assert_eq!(samples(&[]).percentile(50), None);
    }

    #[test]
    fn a_json_line_has_the_fields_in_order() {
        let values = samples(&[410.5, 380.25, 502.0]);
        let figure = Figure::new("raft.failover.p50_ms", "description", Stat::Median, &values, "ms").unwrap();
        assert_eq!(
            figure.target("<=1000").json("abc", "this one"),
            r#"{"goal":"raft.failover.p50_ms","value":410.5,"unit":"ms","target":"<=1000","n":3,"seed":null,"commit":"abc","machine":"this one"}"#
        );
    }

    #[test]
    fn without_samples_there_is_no_figure() {
        assert_eq!(Figure::new("x", "description", Stat::P99, &Samples::default(), "ms"), None);
        assert_eq!(Figure::new("x", "description", Stat::Sum, &Samples::default(), "count"), None);
    }

    #[test]
    fn a_target_is_met_or_missed() {
        let figure = |value, target| {
            Figure::new("x", "description", Stat::Median, &samples(&[value]), "ms")
                .unwrap()
                .target(target)
                .met()
        };
        assert_eq!(figure(1000.0, "<=1000"), Some(true));
        assert_eq!(figure(1000.1, "<=1000"), Some(false));
        assert_eq!(figure(2.3, ">=2.2"), Some(true));
        assert_eq!(figure(0.0, "none"), None);
    }

    #[test]
    fn the_table_says_which_targets_are_missed() {
        let slow = Figure::new("node.loss.p99_ms", "slowest", Stat::P99, &samples(&[3000.0, 4100.0]), "ms");
        let text = table(&[slow.unwrap().target("<=4000")]);
        let mut lines = text.lines();
        assert!(lines.next().unwrap().starts_with("RESULT"));
        let line = lines.next().unwrap();
        assert!(line.contains("4100 ms") && line.contains("3000 .. 4100"), "{line}");
        assert!(line.contains("<=4000 MISSED") && line.ends_with("slowest"), "{line}");
    }
}
