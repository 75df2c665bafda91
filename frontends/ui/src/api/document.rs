//! The building blocks of the web UI's screens: cells, rows, tables and sections. The front end renders them without
//! knowing the kinds of objects.

use super::actions::Button;
use super::kinds::Kind;
use super::listings::TASK_COLUMNS;
use rswarm_cli::output::natural_cmp;
use rswarm_cli::view_model::DisplayStatus;
use rswarm_control::model::namespace_of;
use serde::Serialize;
use serde_json::{Value, json};

/// The maximum number of rows of a table on a detail screen.
const SECTION_ROWS_MAX: usize = 100;
/// The maximum number of rows in a detail screen's task table, which links to the full list.
const TASK_ROWS_MAX: usize = 20;

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Cell {
    pub(super) text: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) status: Option<DisplayStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) link: Option<Link>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) at_ms: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) code: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ratio: Option<f32>,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Link {
    pub(super) kind: Kind,
    pub(super) id: String,
}

pub(super) fn text(text: impl Into<String>) -> Cell {
    Cell { text: text.into(), ..Cell::default() }
}

pub(super) fn code(value: impl Into<String>) -> Cell {
    Cell { code: true, ..text(value) }
}

pub(super) fn badge(status: DisplayStatus, label: impl Into<String>) -> Cell {
    Cell { status: Some(status), ..text(label) }
}

/// Creates a status badge from a state name as the CLI prints it.
pub(super) fn state(label: &str) -> Cell {
    let status = match label.split([' ', ':', ',']).next().unwrap_or_default() {
        "failed" | "failing" | "missed" | "lost" | "conflicted" | "rolled" => DisplayStatus::Bad,
        "waiting" | "held" | "paused" | "invited" | "drifted" | "queued" | "undecided" | "incomplete" => {
            DisplayStatus::Waiting
        }
        "running" | "deploying" | "in" | "moving" => DisplayStatus::Busy,
        "ok" | "active" | "synced" | "succeeded" | "idle" | "placed" | "current" => DisplayStatus::Good,
        _ => DisplayStatus::Ended,
    };
    if label.is_empty() { Cell::default() } else { badge(status, label) }
}

/// Creates a timestamp cell, which is empty if `at_ms` is 0.
pub(super) fn time(at_ms: u64) -> Cell {
    Cell { at_ms: (at_ms != 0).then_some(at_ms), ..Cell::default() }
}

pub(super) fn link(kind: Kind, id: &str, label: &str) -> Cell {
    Cell { link: (!label.is_empty()).then(|| Link { kind, id: id.to_owned() }), ..text(label) }
}

pub(super) fn link_by_name(kind: Kind, name: &str) -> Cell {
    link(kind, name, name)
}

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Row {
    #[serde(skip)]
    pub(super) id: String,
    /// The object's namespace; empty for a cluster-scoped object.
    #[serde(skip)]
    pub(super) namespace: String,
    /// The worst status among the cells.
    #[serde(skip)]
    pub(super) status: Option<DisplayStatus>,
    pub(super) cells: Vec<Cell>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) actions: Vec<Button>,
}

impl Row {
    /// Creates the row for an object. The first cell links to the object's detail screen.
    pub(super) fn object(kind: Kind, id: &str, name: &str, cells: impl IntoIterator<Item = Cell>) -> Self {
        let namespace = if kind.is_namespaced() { namespace_of(name) } else { "" };
        Self {
            id: id.into(),
            namespace: namespace.into(),
            ..Self::new([link(kind, id, name)].into_iter().chain(cells))
        }
    }

    pub(super) fn new(cells: impl IntoIterator<Item = Cell>) -> Self {
        let cells = Vec::from_iter(cells);
        Self { status: cells.iter().filter_map(|cell| cell.status).min(), cells, ..Self::default() }
    }

    pub(super) fn name(&self) -> &str {
        self.cells.first().map_or("", |cell| &cell.text)
    }

    pub(super) fn links_to(&self, kind: Kind, id: &str) -> bool {
        self.cells.iter().flat_map(|cell| &cell.link).any(|link| link.kind == kind && link.id == id)
    }
}

/// A table of all objects of one kind, sorted with the worst status first.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) columns: Vec<&'static str>,
    pub(super) rows: Vec<Row>,
}

impl Listing {
    pub(super) fn new(columns: &[&'static str], rows: impl IntoIterator<Item = Row>) -> Self {
        let mut rows = Vec::from_iter(rows);
        rows.sort_by(|a, b| a.status.cmp(&b.status).then_with(|| natural_cmp(a.name(), b.name())));
        Self { columns: columns.to_vec(), rows }
    }
}

/// The content of an object's detail screen.
#[derive(Debug, Default, Serialize)]
pub(super) struct Detail {
    pub(super) kind: Option<Kind>,
    pub(super) id: String,
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) status: Option<DisplayStatus>,
    pub(super) summary: String,
    pub(super) failure: Option<Failure>,
    pub(super) actions: Vec<Button>,
    pub(super) sections: Vec<Value>,
    pub(super) logs: Vec<String>,
    pub(super) charts: bool,
    pub(super) why: bool,
    pub(super) shell: Vec<Choice>,
    pub(super) editable: bool,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Failure {
    pub(super) reason: String,
    pub(super) output: Vec<String>,
    pub(super) fixes: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Choice {
    pub(super) value: String,
    pub(super) label: String,
}

impl Detail {
    /// Creates a detail screen whose overview section shows the cells of the object's list row.
    pub(super) fn new(kind: Kind, columns: &[&str], row: &Row) -> Self {
        let fields = columns
            .iter()
            .zip(&row.cells)
            .skip(1)
            .filter(|(_, it)| !it.text.is_empty() || it.at_ms.is_some());
        Self {
            kind: Some(kind),
            id: row.id.clone(),
            name: row.name().into(),
            namespace: row.namespace.clone(),
            status: row.status,
            summary: row
                .cells
                .iter()
                .find(|it| it.status.is_some() && it.status == row.status)
                .map(|it| it.text.clone())
                .unwrap_or_default(),
            sections: vec![json!({ "title": "Overview", "facts": Vec::from_iter(fields) })],
            ..Self::default()
        }
    }

    /// Adds a table, unless it is empty.
    pub(super) fn add_table(
        &mut self,
        title: &str,
        columns: &[&str],
        rows: impl IntoIterator<Item = impl Serialize>,
    ) {
        let mut rows = Vec::from_iter(rows);
        let total = rows.len();
        rows.truncate(SECTION_ROWS_MAX);
        if total > 0 {
            self.sections.push(
                json!({ "title": title, "tab": tab(title), "table": { "columns": columns, "rows": rows, "total": total } }),
            );
        }
    }

    /// Adds a table with up to `TASK_ROWS_MAX` tasks of this service or node.
    pub(super) fn add_tasks(&mut self, mut rows: Vec<Row>) {
        let total = rows.len();
        rows.truncate(TASK_ROWS_MAX);
        if total > 0 {
            let more_link = (total > rows.len()).then(|| json!({ "kind": Kind::Task, "q": self.id }));
            let table = json!({ "columns": TASK_COLUMNS, "rows": rows, "total": total });
            self.sections.push(json!({ "title": "Tasks", "table": table, "more": more_link }));
        }
    }

    pub(super) fn add_text(&mut self, title: &str, text: &str) {
        self.sections.push(json!({ "title": title, "tab": tab(title), "text": text.trim() }));
    }
}

/// Returns the tab on which the section `title` is shown; `None` means the first tab.
fn tab(title: &str) -> Option<&'static str> {
    match title {
        "Configuration" | "All settings" => Some("config"),
        "Revisions" | "Releases" => Some("history"),
        _ => None,
    }
}
