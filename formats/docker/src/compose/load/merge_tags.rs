//! The `!reset` and `!override` tags, which control how a value is merged. Tags are keyed by source location, so they
//! also apply to the copies that anchors and `extends` make.

use crate::compose::tree::{Location, Node, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A YAML tag that controls how a value is merged: `!reset` or `!override`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeTag {
    /// The value is removed.
    Reset,
    /// The value replaces the earlier one, instead of being merged with it.
    Override,
}

/// The values with tags, by file, line and column.
#[derive(Debug, Default)]
pub struct MergeTags(BTreeMap<(Arc<str>, usize, usize), MergeTag>);

impl MergeTags {
    pub fn set(&mut self, at: &Location, mark: MergeTag) {
        self.0.insert((at.file.clone(), at.line, at.column), mark);
    }

    pub fn get(&self, node: &Node) -> Option<MergeTag> {
        if self.0.is_empty() {
            return None;
        }
        self.0.get(&(node.location.file.clone(), node.location.line, node.location.column)).copied()
    }

    /// Removes the values tagged `!reset`, along with their keys.
    pub fn remove_reset(&self, node: &mut Node) {
        if self.0.is_empty() {
            return;
        }
        match &mut node.value {
            Value::Null | Value::Text { .. } => {}
            Value::List(items) => {
                items.retain(|item| self.get(item) != Some(MergeTag::Reset));
                items.iter_mut().for_each(|item| self.remove_reset(item));
            }
            Value::Map(entries) => {
                entries.retain(|(_, value)| self.get(value) != Some(MergeTag::Reset));
                entries.iter_mut().for_each(|(_, value)| self.remove_reset(value));
            }
        }
    }
}
