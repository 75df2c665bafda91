//! The lines of the screen, as a function of the state and the cluster.

use super::rows::{List, Row};
use super::state::{State, Typing};
use crate::output::table::align;
use crate::output::units::rough;
use crate::view_model::{DisplayStatus, Snapshot};
use std::time::Duration;

/// The number of lines around the rows: the cluster status, the tabs, the column headers and the footer.
pub(super) const FRAME: usize = 4;

/// The style of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style {
    Plain,
    Bold,
    Selected,
    DisplayStatus(DisplayStatus),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) text: String,
    pub(super) style: Style,
}

/// All lines of a screen with `width` columns and `height` lines.
pub(super) fn draw(
    state: &State,
    rows: &[Row],
    snapshot: &Snapshot,
    now_ms: u64,
    (width, height): (usize, usize),
) -> Vec<Line> {
    let line = |text: String, style| Line { text: text.chars().take(width).collect(), style };
    let available = height.saturating_sub(FRAME);
    let (text, display_status) = header(snapshot, now_ms);
    let mut lines = vec![line(text, Style::DisplayStatus(display_status)), line(tabs(state), Style::Plain)];
    match &state.text {
        Some(text) => {
            lines.push(line(text.heading(), Style::Bold));
            lines.extend(
                text.rows(width, available).into_iter().map(|text| Line { text, style: Style::Plain }),
            );
        }
        None => {
            let selected = state.selected_index(rows);
            // Only the rows near the selection need to be aligned.
            let first = (selected + 1).saturating_sub(available);
            let visible = &rows[first.min(rows.len())..(first + available).min(rows.len())];
            // Task errors may contain arbitrary characters.
            let is_unsafe = |next: char| next.is_control() && next != '\t';
            let row =
                |row: &Row| format!("\n{} {}", sign(row.display_status), row.text.replace(is_unsafe, " "));
            let table: String = visible.iter().map(row).collect();
            let table = align(&format!("  {}{table}", state.list.columns()));
            let mut aligned = table.lines().map(str::to_owned);
            lines.push(line(aligned.next().unwrap_or_default(), Style::Bold));
            lines.extend(aligned.zip(visible).enumerate().map(|(index, (text, row))| {
                let is_selected = first + index == selected;
                line(
                    text,
                    if is_selected { Style::Selected } else { Style::DisplayStatus(row.display_status) },
                )
            }));
            if rows.is_empty() {
                lines.push(line(nothing(state, snapshot).to_owned(), Style::Plain));
            }
        }
    }
    lines.resize(height.saturating_sub(1), line(String::new(), Style::Plain));
    lines.push(line(footer(state), Style::Plain));
    lines
}

/// The cluster's status line.
fn header(snapshot: &Snapshot, now_ms: u64) -> (String, DisplayStatus) {
    let cluster = &snapshot.cluster;
    let (text, display_status) = if !cluster.problem.is_empty() {
        (format!("Cluster unavailable: {}", cluster.problem), DisplayStatus::Bad)
    } else if cluster.node.is_empty() {
        ("Loading…".to_owned(), DisplayStatus::Busy)
    } else if cluster.leaderless_since_ms != 0 {
        let since = Duration::from_millis(now_ms.saturating_sub(cluster.leaderless_since_ms));
        (
            format!("No leader for {}: the cluster is read-only", rough(since).to_lowercase()),
            DisplayStatus::Bad,
        )
    } else if cluster.behind_s != 0 {
        (format!("Data is {} s old", cluster.behind_s), DisplayStatus::Waiting)
    } else {
        match cluster.problems {
            0 => ("No problems".to_owned(), DisplayStatus::Good),
            1 => ("1 problem".to_owned(), DisplayStatus::Bad),
            count => (format!("{count} problems"), DisplayStatus::Bad),
        }
    };
    (format!("{} {text}", sign(display_status)), display_status)
}

/// The tab bar: each list with its key. The current one is in brackets.
fn tabs(state: &State) -> String {
    let tab = |(number, list): (usize, &List)| match *list == state.list {
        true => format!("[{number} {}]", list.name()),
        false => format!(" {number} {} ", list.name()),
    };
    let tabs: String = (1..).zip(&List::ALL).map(tab).collect();
    let mut parts = vec![tabs.trim_end().to_owned()];
    if let Some((_, name)) = &state.within {
        parts.push(format!("of {name}"));
    }
    if !state.filter.is_empty() {
        parts.push(format!("with “{}”", state.filter));
    }
    if state.only_bad {
        parts.push("problems only".to_owned());
    }
    parts.join("  ")
}

fn nothing(state: &State, snapshot: &Snapshot) -> &'static str {
    let is_restricted = state.only_bad || !state.filter.is_empty() || state.within.is_some();
    match state.list {
        _ if snapshot.cluster.node.is_empty() => "",
        _ if is_restricted => "  no matches; press Escape to show more",
        List::Problems => "  no problems",
        _ => "  none",
    }
}

fn footer(state: &State) -> String {
    match &state.typing {
        Some(Typing::Filter) => {
            format!("/{}", state.text.as_ref().map_or(&state.filter, |text| &text.filter))
        }
        Some(Typing::Jump(name)) => format!(":{name}"),
        None if state.text.is_some() => "Escape back   ↑ ↓ PageUp PageDown scroll   / filter".to_owned(),
        None => "Enter open   l logs   w why   / filter   ctrl-z problems only   ? keys".to_owned(),
    }
}

/// A symbol that conveys the status without color.
fn sign(display_status: DisplayStatus) -> char {
    match display_status {
        DisplayStatus::Bad => '✖',
        DisplayStatus::Waiting => '○',
        DisplayStatus::Busy => '◐',
        DisplayStatus::Good => '●',
        DisplayStatus::Ended => '–',
    }
}
