//! The dashboard's state and key handling. Key bindings follow k9s where they apply.

use super::keys::navigate;
use super::rows::{List, Row, rows};
use super::text::TextView;
use crate::view_model::{DisplayStatus, Snapshot};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

pub(super) const HELP: &str = "\
1 2 3 4 5    problems, services, tasks, nodes, events; also `:tasks` and so on
↑ ↓ k j      select; with PageUp, PageDown, Home and End
Enter        open: the tasks of a service or a node, the reason for a task's state
w or d       why: the reason for the state of the selected object, with its history
l            logs of the selected service or task
p            logs of the task that failed before the selected one
u            CPU and memory usage over the last hour
/            show only rows with this text, also in logs
ctrl-z       toggle showing problems only
Escape       back
q or ctrl-c  quit";

/// An action that a key press triggers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    None,
    /// Fetch the explanation for the object with this kind and ID.
    Explain(&'static str, String),
    /// Follow the output of the service or task with this id.
    Follow(String),
    /// Fetch the resource usage of the object with this kind and ID.
    FetchUsage(&'static str, String),
    /// Cancel the running fetch of logs, an explanation or usage.
    Stop,
    /// Exit the dashboard.
    Quit,
}

/// Text input in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TextInput {
    /// Editing the filter. The typed text is stored in the filter, not here.
    Filter,
    /// Typing the name of the list to jump to.
    Jump(String),
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) list: List,
    /// The id and the name of the service or node whose tasks are shown.
    pub(super) scope: Option<(String, String)>,
    pub(super) filter: String,
    pub(super) typing: Option<TextInput>,
    /// Whether only rows with problems are shown.
    pub(super) problems_only: bool,
    /// The index and ID of the selected row. If the row moves, the selection follows its ID.
    pub(super) selected: (usize, String),
    /// A text view that is shown instead of the list.
    pub(super) text: Option<TextView>,
}

impl State {
    pub(super) fn rows(&self, snapshot: &Snapshot, now_ms: u64) -> Vec<Row> {
        let scope = self.scope.as_ref().map(|(id, _)| id.as_str());
        let mut rows = rows(self.list, scope, snapshot, now_ms);
        let filter = self.filter.to_lowercase();
        rows.retain(|row| {
            (!self.problems_only || row.display_status <= DisplayStatus::Waiting)
                && row.text.to_lowercase().contains(&filter)
        });
        rows
    }

    pub(super) fn selected_index(&self, rows: &[Row]) -> usize {
        let (index, id) = &self.selected;
        // Prefer the stored index over a search by ID, because an object with several problems has several rows.
        if rows.get(*index).is_some_and(|row| row.id == *id) {
            return *index;
        }
        let position = rows.iter().position(|row| !id.is_empty() && row.id == *id);
        position.unwrap_or(*index).min(rows.len().saturating_sub(1))
    }

    /// Handles a key press. `rows` are the current list's rows, and `size` is the available width and height.
    pub(super) fn handle_key(&mut self, key: KeyEvent, rows: &[Row], size: (usize, usize)) -> Action {
        let key = match key.code {
            code if !key.modifiers.contains(KeyModifiers::CONTROL) => code,
            KeyCode::Char('c') => return Action::Quit,
            // Some terminals send Ctrl-H for Backspace.
            KeyCode::Char('h') => KeyCode::Backspace,
            KeyCode::Char('z') if self.typing.is_none() && self.text.is_none() => {
                self.problems_only = !self.problems_only;
                return Action::None;
            }
            _ => return Action::None,
        };
        if self.typing.is_some() {
            self.handle_input_key(key);
            return Action::None;
        }
        if let Some(text) = &mut self.text {
            match key {
                KeyCode::Char('/') => self.typing = Some(TextInput::Filter),
                KeyCode::Esc if !text.filter.is_empty() => text.filter.clear(),
                KeyCode::Esc | KeyCode::Char('q') => {
                    self.text = None;
                    return Action::Stop;
                }
                _ => text.handle_key(key, size),
            }
            return Action::None;
        }
        let index = self.selected_index(rows);
        let last = rows.len().saturating_sub(1);
        if let Some(index) = navigate(key, index, last, size.1) {
            self.selected = (index, rows.get(index).map(|row| row.id.clone()).unwrap_or_default());
            return Action::None;
        }
        match key {
            KeyCode::Char('q') => return Action::Quit,
            KeyCode::Char('/') => self.typing = Some(TextInput::Filter),
            KeyCode::Char(':') => self.typing = Some(TextInput::Jump(String::new())),
            KeyCode::Char('?') => self.text = Some(TextView::with_content("Keys", HELP)),
            KeyCode::Char(digit @ '1'..='5') => self.show(List::ALL[digit as usize - '1' as usize], None),
            KeyCode::Esc => self.back(),
            _ => return rows.get(index).map_or(Action::None, |row| self.handle_row_key(key, row)),
        }
        Action::None
    }

    /// Handles a key that acts on the selected row.
    fn handle_row_key(&mut self, key: KeyCode, row: &Row) -> Action {
        let Row { kind, id, name, details, previous_task_id, .. } = row;
        match (key, *kind) {
            // An event's object may no longer exist, but the event itself can still be shown.
            (KeyCode::Enter, _) if self.list == List::Events => {
                self.text = Some(TextView::with_content("Event", details));
                Action::None
            }
            (KeyCode::Enter | KeyCode::Char('w' | 'd'), "") if !details.is_empty() => {
                self.text = Some(TextView::with_content("Problem", details));
                Action::None
            }
            (KeyCode::Enter, "service" | "node") => {
                self.show(List::Tasks, Some((id.clone(), name.clone())));
                Action::None
            }
            (KeyCode::Enter | KeyCode::Char('w' | 'd'), "service" | "node" | "task") => {
                self.text = Some(TextView::waiting(format!("Why {name}")));
                Action::Explain(kind, id.clone())
            }
            (KeyCode::Char('l'), "service" | "task") => {
                self.text = Some(TextView::following(format!("Logs of {name}")));
                Action::Follow(id.clone())
            }
            (KeyCode::Char('u'), "service" | "node" | "task") => {
                self.text = Some(TextView::waiting(format!("Resource usage of {name} over the last hour")));
                Action::FetchUsage(kind, id.clone())
            }
            (KeyCode::Char('p'), "task") if !previous_task_id.is_empty() => {
                self.text = Some(TextView::following(format!("Logs of {name} before it was replaced")));
                Action::Follow(previous_task_id.clone())
            }
            _ => Action::None,
        }
    }

    fn show(&mut self, list: List, scope: Option<(String, String)>) {
        self.list = list;
        self.scope = scope;
        self.selected = (0, String::new());
        self.filter.clear();
    }

    /// Handles Escape: clears the text filter if there is one, else the service or node scope, and otherwise returns to
    /// the problem list.
    fn back(&mut self) {
        if !self.filter.is_empty() {
            self.filter.clear();
        } else if self.scope.is_some() {
            self.scope = None;
        } else {
            self.show(List::Problems, None);
        }
    }

    fn handle_input_key(&mut self, key: KeyCode) {
        let input = match (&mut self.typing, &mut self.text) {
            (Some(TextInput::Jump(name)), _) => name,
            (_, Some(text)) => &mut text.filter,
            _ => &mut self.filter,
        };
        match key {
            KeyCode::Char(next) => input.push(next),
            KeyCode::Backspace => {
                input.pop();
            }
            KeyCode::Esc => {
                input.clear();
                self.typing = None;
            }
            KeyCode::Enter => {
                if let Some(TextInput::Jump(name)) = self.typing.take() {
                    let matches_name = |list: &&List| !name.is_empty() && list.name().starts_with(&name);
                    if let Some(list) = List::ALL.iter().find(matches_name) {
                        self.show(*list, None);
                    }
                }
            }
            _ => {}
        }
    }
}
