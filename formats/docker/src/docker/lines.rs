//! Finds the line numbers of field paths in JSON text that has already been parsed.

use crate::note::{FieldPath, PathSegment};

/// A JSON text and the positions of its line breaks.
pub(super) struct Lines<'a> {
    text: &'a [u8],
    breaks: Vec<usize>,
}

impl<'a> Lines<'a> {
    pub(super) fn new(text: &'a [u8]) -> Self {
        let breaks = text.iter().enumerate().filter(|(_, byte)| **byte == b'\n').map(|(at, _)| at);
        Self { text, breaks: breaks.collect() }
    }

    /// The 1-based line number of a byte offset.
    pub(super) fn line_number(&self, at: usize) -> usize {
        1 + self.breaks.partition_point(|line_break| *line_break < at)
    }

    /// The offset of the first non-whitespace byte at or after `at`.
    pub(super) fn skip_whitespace(&self, at: usize) -> usize {
        let rest = self.text.get(at..).unwrap_or_default();
        at + rest.iter().take_while(|byte| byte.is_ascii_whitespace()).count()
    }

    /// The byte offset of each item in the list that starts at offset `list`.
    pub(super) fn item_offsets(&self, list: usize) -> Vec<usize> {
        let mut at = self.skip_whitespace(list + 1);
        let mut items = Vec::new();
        while !matches!(self.text.get(at), None | Some(b']')) {
            items.push(at);
            at = self.value_end(at);
            if self.text.get(at) == Some(&b',') {
                at = self.skip_whitespace(at + 1);
            }
        }
        items
    }

    /// The offset of a field path within the value at `at`, or of its deepest existing ancestor.
    pub(super) fn find(&self, at: usize, field_path: &FieldPath) -> usize {
        field_path
            .0
            .iter()
            .try_fold(at, |at, step| self.child_offset(at, step).ok_or(at))
            .unwrap_or_else(|last| last)
    }

    fn child_offset(&self, at: usize, step: &PathSegment) -> Option<usize> {
        match (step, self.text.get(at)?) {
            (PathSegment::Item(index), b'[') => self.item_offsets(at).get(*index).copied(),
            (PathSegment::Key(key), b'{') => {
                let mut at = self.skip_whitespace(at + 1);
                while self.text.get(at) == Some(&b'"') {
                    let end = self.string_end(at);
                    let name: String = serde_json::from_slice(self.text.get(at..end)?).ok()?;
                    let value = self.skip_whitespace(self.skip_whitespace(end) + 1);
                    if name == *key {
                        return Some(value);
                    }
                    at = self.skip_whitespace(self.value_end(value) + 1);
                }
                None
            }
            _ => None,
        }
    }

    /// The offset of the comma or closing bracket that follows the value at `at`.
    fn value_end(&self, mut at: usize) -> usize {
        let mut depth = 0_usize;
        while let Some(byte) = self.text.get(at) {
            match byte {
                b'"' => {
                    at = self.string_end(at);
                    continue;
                }
                b'{' | b'[' => depth += 1,
                b'}' | b']' | b',' if depth == 0 => return at,
                b'}' | b']' => depth -= 1,
                _ => {}
            }
            at += 1;
        }
        at
    }

    /// The offset after the quoted string at `at`.
    fn string_end(&self, at: usize) -> usize {
        let mut next = at + 1;
        loop {
            match self.text.get(next) {
                None | Some(b'"') => return next + 1,
                Some(b'\\') => next += 2,
                Some(_) => next += 1,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_paths_map_to_line_numbers() {
        let text = "\n{\n \"a, }\\\"\": [1,\n {\"b\": \"]\"},\n {\"c\": 2,\n  \"b\": []}\n ],\n \"d\": {}}";
        let lines = Lines::new(text.as_bytes());
        let root = lines.skip_whitespace(0);
        let list = FieldPath::default().key("a, }\"");
        for (field_path, line) in [
            (FieldPath::default(), 2),
            (list.clone(), 3),
            (list.item(1).key("b"), 4),
            (list.item(2), 5),
            (list.item(2).key("b"), 6),
            (list.item(2).key("absent"), 5),
            (FieldPath::default().key("d"), 8),
        ] {
            assert_eq!(lines.line_number(lines.find(root, &field_path)), line, "{field_path}");
        }
    }
}
