//! A bound on the size of a project, so that a small file of nested anchors cannot fill the memory.

use crate::compose::tree::{Node, Value};

/// The maximum number of values in a project. The largest known one (57 services, 142 aliases) has about 10,000.
const NODES_MAX: usize = 500_000;
/// The maximum bytes of text in a project.
const BYTES_MAX: usize = 64 << 20;
/// The maximum nesting depth of lists and mappings.
pub const DEPTH_MAX: usize = 100;

/// The total size of a YAML value, including all nested values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub nodes: usize,
    pub bytes: usize,
    /// The maximum nesting depth within the YAML value.
    pub depth: usize,
}

/// The remaining size budget.
#[derive(Debug)]
pub struct Budget {
    nodes: usize,
    bytes: usize,
}

impl Size {
    pub fn measure(node: &Node) -> Self {
        let mut size = Self { nodes: 1, ..Self::default() };
        match &node.value {
            Value::Null => {}
            Value::Text { text, .. } => size.bytes = text.len(),
            Value::List(items) => items.iter().for_each(|item| size.add(Self::measure(item))),
            Value::Map(entries) => {
                for (key, value) in entries {
                    size.bytes += key.name.len();
                    size.add(Self::measure(value));
                }
            }
        }
        size
    }

    fn add(&mut self, part: Self) {
        self.nodes += part.nodes;
        self.bytes += part.bytes;
        self.depth = self.depth.max(part.depth + 1);
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self { nodes: NODES_MAX, bytes: BYTES_MAX }
    }
}

impl Budget {
    /// Charges a value, or a copy of one, to the budget.
    ///
    /// # Errors
    /// If the budget is exhausted.
    pub fn take(&mut self, size: Size) -> Result<(), String> {
        let remaining = self.nodes.checked_sub(size.nodes).zip(self.bytes.checked_sub(size.bytes));
        let (nodes, bytes) = remaining.ok_or_else(|| {
            format!(
                "the files exceed {NODES_MAX} values or {} MiB after expanding anchors, variables and `extends`; \
                use fewer of them",
                BYTES_MAX >> 20
            )
        })?;
        *self = Self { nodes, bytes };
        Ok(())
    }
}
