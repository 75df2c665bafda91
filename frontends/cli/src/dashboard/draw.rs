//! Renders the screen from the UI state and a cluster snapshot.

use super::rows::{List, Row};
use super::state::{State, TextInput};
use crate::output::table::align_columns;
use crate::output::terminal::escape;
use crate::output::units::humanize_duration;
use crate::view_model::{DisplayStatus, Snapshot};
use ratatui::Frame;
use ratatui::style::Style;
use ratatui::text::Line;
use ratatui::widgets::Paragraph;
use std::time::Duration;

/// The number of lines around the rows: the cluster status, the tabs, the column headers and the footer.
pub(super) const FRAME_LINES: usize = 4;

/// Draws the whole screen. Without `colors`, only symbols convey the status.
pub(super) fn draw(
    frame: &mut Frame,
    state: &State,
    rows: &[Row],
    snapshot: &Snapshot,
    now_ms: u64,
    colors: bool,
) {
    let width = usize::from(frame.area().width);
    let height = usize::from(frame.area().height);
    let available = height.saturating_sub(FRAME_LINES);
    let line = |text: &str, style| Line::styled(escape(text), style);
    let color = |status| match status {
        DisplayStatus::Bad if colors => Style::new().red(),
        DisplayStatus::Waiting if colors => Style::new().yellow(),
        DisplayStatus::Busy if colors => Style::new().cyan(),
        _ => Style::new(),
    };
    let (text, status) = header(snapshot, now_ms);
    let mut lines = vec![line(&text, color(status)), line(&tabs(state), Style::new())];
    if let Some(text) = &state.text {
        lines.push(line(&text.heading(), Style::new().bold()));
        lines.extend(text.rows(width, available).iter().map(|text| line(text, Style::new())));
    } else {
        let selected = state.selected_index(rows);
        // Lay out only the visible rows, scrolled so that the selection is on screen.
        let first = (selected + 1).saturating_sub(available);
        let visible = &rows[first.min(rows.len())..(first + available).min(rows.len())];
        // Replace control characters with spaces, so that a multiline task error stays on one row.
        let is_unsafe = |next: char| next.is_control() && next != '\t';
        let row = |row: &Row| {
            format!("\n{} {}", status_symbol(row.display_status), row.text.replace(is_unsafe, " "))
        };
        let table: String = visible.iter().map(row).collect();
        let table = align_columns(&format!("  {}{table}", state.list.columns()));
        let styles = (first..).zip(visible).map(|(index, row)| {
            if index == selected { Style::new().reversed() } else { color(row.display_status) }
        });
        let styles = std::iter::once(Style::new().bold()).chain(styles);
        lines.extend(table.lines().zip(styles).map(|(text, style)| line(text, style)));
        if rows.is_empty() {
            lines.push(line(empty_list_message(state, snapshot), Style::new()));
        }
    }
    lines.resize(height.saturating_sub(1), Line::default());
    lines.push(line(&footer(state), Style::new()));
    frame.render_widget(Paragraph::new(lines), frame.area());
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
            format!("No leader for {}: the cluster is read-only", humanize_duration(since).to_lowercase()),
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
    (format!("{} {text}", status_symbol(display_status)), display_status)
}

/// The tab bar, which shows each list with its shortcut key. The current list is in brackets.
fn tabs(state: &State) -> String {
    let tab = |(number, list): (usize, &List)| {
        if *list == state.list {
            format!("[{number} {}]", list.name())
        } else {
            format!(" {number} {} ", list.name())
        }
    };
    let tabs: String = (1..).zip(&List::ALL).map(tab).collect();
    let mut parts = vec![tabs.trim_end().to_owned()];
    if let Some((_, name)) = &state.scope {
        parts.push(format!("of {name}"));
    }
    if !state.filter.is_empty() {
        parts.push(format!("with “{}”", state.filter));
    }
    if state.problems_only {
        parts.push("problems only".to_owned());
    }
    parts.join("  ")
}

fn empty_list_message(state: &State, snapshot: &Snapshot) -> &'static str {
    let is_restricted = state.problems_only || !state.filter.is_empty() || state.scope.is_some();
    match state.list {
        _ if snapshot.cluster.node.is_empty() => "",
        _ if is_restricted => "  no matches; press Escape to show more",
        List::Problems => "  no problems",
        _ => "  none",
    }
}

fn footer(state: &State) -> String {
    match &state.typing {
        Some(TextInput::Filter) => {
            format!("/{}", state.text.as_ref().map_or(&state.filter, |text| &text.filter))
        }
        Some(TextInput::Jump(name)) => format!(":{name}"),
        None if state.text.is_some() => "Escape back   ↑ ↓ PageUp PageDown scroll   / filter".to_owned(),
        None => "Enter open   l logs   w why   / filter   ctrl-z problems only   ? keys".to_owned(),
    }
}

/// A symbol that conveys the status without color.
fn status_symbol(display_status: DisplayStatus) -> char {
    match display_status {
        DisplayStatus::Bad => '✖',
        DisplayStatus::Waiting => '○',
        DisplayStatus::Busy => '◐',
        DisplayStatus::Good => '●',
        DisplayStatus::Ended => '–',
    }
}
