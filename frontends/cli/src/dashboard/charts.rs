//! CPU and memory usage over the last hour, as sparklines.

use crate::output::units::format_memory;
use crate::view_model::UsageSeries;

/// The number of samples per character, so that an hour fits on a narrow screen.
const SAMPLES_PER_BAR: usize = 5;
/// Bars from zero to the peak value.
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Charts for tasks or nodes. `name` maps an ID to its name.
pub(super) fn charts<'a>(all_series: &[UsageSeries], name: impl Fn(&str) -> &'a str) -> Vec<String> {
    let mut lines = Vec::new();
    for used in all_series {
        let cpus = |milli: u32| format!("{:.2} CPUs", f64::from(milli) / 1e3);
        let charts = [
            chart(name(&used.id), &used.milli_cpus, cpus),
            chart(name(&used.id), &used.memory_kib, |kib| format_memory(u64::from(kib) << 10)),
        ];
        lines.extend(charts.into_iter().flatten().flatten());
    }
    if lines.is_empty() {
        lines.push("No usage data yet.".to_owned());
    }
    lines
}

/// A caption with the latest and peak values, and a sparkline; `None` if there are no samples.
fn chart(name: &str, values: &[Option<u32>], format_value: impl Fn(u32) -> String) -> Option<[String; 3]> {
    let peak = values.iter().flatten().copied().max()?;
    let now = values.last().copied().flatten().map_or_else(|| "unknown".to_owned(), &format_value);
    let bar = |values: &[Option<u32>]| {
        let highest = values.iter().flatten().copied().max();
        // Leave a gap where there are no samples.
        highest.map_or(' ', |value| BARS[(u64::from(value) * 7 / u64::from(peak.max(1))) as usize])
    };
    let line = values.rchunks(SAMPLES_PER_BAR).rev().map(bar).collect();
    Some([format!("{name}: {now} now, peak {}", format_value(peak)), line, String::new()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_has_a_gap_where_nothing_was_measured() {
        let mut milli_cpus = vec![Some(0); 7];
        milli_cpus.extend([None; 5]);
        milli_cpus.extend([Some(500), Some(1000), Some(0), Some(0), Some(250)]);
        let used =
            UsageSeries { id: "t1".into(), milli_cpus, memory_kib: vec![None], ..UsageSeries::default() };
        let lines = charts(&[used], |id| if id == "t1" { "web.1" } else { "" });
        assert_eq!(lines, ["web.1: 0.25 CPUs now, peak 1.00 CPUs", "▁▁ █", ""]);
        assert_eq!(charts(&[], |_| ""), ["No usage data yet."]);
    }
}
