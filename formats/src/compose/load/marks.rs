//! The `!reset` and `!override` tags, which control how a value is merged. Tags are keyed by source location, so they
//! also apply to the copies that anchors and `extends` make.

use crate::compose::tree::{At, Node, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A tag for merging.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// The value is removed.
    Reset,
    /// The value replaces the earlier one, instead of being merged with it.
    Override,
}

/// The values with tags, by file, line and column.
#[derive(Debug, Default)]
pub struct Marks(BTreeMap<(Arc<str>, usize, usize), Mark>);

impl Marks {
    pub fn set(&mut self, at: &At, mark: Mark) {
        self.0.insert((at.file.clone(), at.line, at.column), mark);
    }

    pub fn of(&self, node: &Node) -> Option<Mark> {
        if self.0.is_empty() {
            return None;
        }
        self.0.get(&(node.at.file.clone(), node.at.line, node.at.column)).copied()
    }

    /// Removes the values tagged `!reset`, along with their keys.
    pub fn remove_reset(&self, node: &mut Node) {
        if self.0.is_empty() {
            return;
        }
        match &mut node.value {
            Value::Null | Value::Text { .. } => {}
            Value::List(items) => {
                items.retain(|item| self.of(item) != Some(Mark::Reset));
                items.iter_mut().for_each(|item| self.remove_reset(item));
            }
            Value::Map(entries) => {
                entries.retain(|(_, value)| self.of(value) != Some(Mark::Reset));
                entries.iter_mut().for_each(|(_, value)| self.remove_reset(value));
            }
        }
    }
}
