//! Parses one file into a tree, resolving anchors and merge keys (`<<`). Only this module uses the YAML parser.

use super::budget::{Budget, DEPTH_MAX, Size};
use super::hints;
use super::merge_tags::{MergeTag, MergeTags};
use super::text::SyntaxError;
use super::write::{fits_plain_scalar, is_null};
use crate::compose::tree::{Key, Location, Node, Value};
use granit_parser::{ErrorKind, Event, Marker, Parser, ScalarStyle, ScanError, Span, Tag};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

/// Parses each YAML document into a tree. Always returns at least one tree: empty input parses as null.
pub fn parse(
    file: &Arc<str>,
    text: &str,
    budget: &mut Budget,
    merge_tags: &mut MergeTags,
) -> Result<Vec<Node>, SyntaxError> {
    let mut duplicates = Vec::new();
    let documents = parse_documents(file, text, budget, merge_tags, &mut duplicates);
    duplicates.into_iter().next().map_or(documents, Err)
}

/// Like [`parse`], but mappings keep their repeated keys, which are reported separately.
pub fn parse_documents(
    file: &Arc<str>,
    text: &str,
    budget: &mut Budget,
    merge_tags: &mut MergeTags,
    duplicates: &mut Vec<SyntaxError>,
) -> Result<Vec<Node>, SyntaxError> {
    let options = granit_parser::options! {
        emit_comments: false,
        flow_nesting_limit: DEPTH_MAX,
        block_nesting_limit: DEPTH_MAX
    };
    let mut builder = Builder {
        file,
        budget,
        merge_tags,
        duplicates,
        frames: Vec::new(),
        anchors: BTreeMap::new(),
        documents: Vec::new(),
    };
    for event in Parser::new_from_str_with_options(text, options) {
        let (event, span) = event.map_err(|error| to_syntax_error(&error, text))?;
        builder.handle_event(event, span)?;
    }
    let null_node =
        || Node { location: Location { file: file.clone(), line: 1, column: 1 }, value: Value::Null };
    Ok(if builder.documents.is_empty() { vec![null_node()] } else { builder.documents })
}

struct Builder<'a> {
    file: &'a Arc<str>,
    budget: &'a mut Budget,
    merge_tags: &'a mut MergeTags,
    duplicates: &'a mut Vec<SyntaxError>,
    /// The open lists and mappings, outermost first.
    frames: Vec<Frame>,
    anchors: BTreeMap<usize, (Node, Size)>,
    documents: Vec<Node>,
}

/// An open list or mapping, with its anchor ID or 0.
enum Frame {
    List { at: Location, anchor: usize, items: Vec<Node> },
    Map { at: Location, anchor: usize, entries: Entries },
}

#[derive(Default)]
struct Entries {
    finished: Vec<(Key, Node)>,
    /// The line number of each key seen so far, for reporting duplicates.
    key_lines: BTreeMap<String, usize>,
    /// The key whose value comes next.
    next: Option<Expecting>,
    /// The mappings merged in with `<<`, highest precedence first.
    merged: Vec<Node>,
}

enum Expecting {
    Value(Key),
    /// The value of `<<`.
    Merged,
}

/// How a YAML tag, such as `!!str` or `!reset`, affects a value.
#[derive(PartialEq)]
enum TagKind {
    /// There is no tag, or a core tag other than `!!str`, which is ignored.
    Ignored,
    Text,
    Merge(MergeTag),
}

impl Builder<'_> {
    fn handle_event(&mut self, event: Event<'_>, span: Span) -> Result<(), SyntaxError> {
        let at = self.location(span.tag_start.unwrap_or(span.start));
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                let tag_kind = self.resolve_tag(tag.as_deref(), &at)?;
                let is_string = style != ScalarStyle::Plain || tag_kind == TagKind::Text;
                let value = if !is_string && is_null(&text) {
                    Value::Null
                } else {
                    let quoted = is_string || !fits_plain_scalar(&text);
                    Value::Text { text: text.into_owned(), quoted }
                };
                self.add(Node { location: at, value }, anchor)
            }
            Event::SequenceStart(_, anchor, tag) => {
                self.resolve_tag(tag.as_deref(), &at)?;
                self.begin(Frame::List { at, anchor, items: Vec::new() })
            }
            Event::MappingStart(_, anchor, tag) => {
                self.resolve_tag(tag.as_deref(), &at)?;
                self.begin(Frame::Map { at, anchor, entries: Entries::default() })
            }
            Event::SequenceEnd | Event::MappingEnd => match self.frames.pop() {
                Some(Frame::List { at, anchor, items }) => {
                    self.add(Node { location: at, value: Value::List(items) }, anchor)
                }
                Some(Frame::Map { at, anchor, entries }) => {
                    self.add(Node { location: at, value: Value::Map(entries.into_merged()) }, anchor)
                }
                None => Ok(()),
            },
            Event::Alias(id) => {
                let found = self.anchors.get(&id);
                let (node, size) = found.ok_or_else(|| {
                    SyntaxError::new(at.line, "the alias refers to an anchor that contains it")
                })?;
                if self.frames.len() + size.depth > DEPTH_MAX {
                    return Err(too_deep_error(at.line));
                }
                self.budget.take(*size).map_err(|text| SyntaxError::new(at.line, text))?;
                let node = node.clone();
                self.insert_value(node, at.line)
            }
            _ => Ok(()),
        }
    }

    fn location(&self, marker: Marker) -> Location {
        Location { file: self.file.clone(), line: marker.line(), column: marker.col() + 1 }
    }

    fn begin(&mut self, frame: Frame) -> Result<(), SyntaxError> {
        let (Frame::List { at, .. } | Frame::Map { at, .. }) = &frame;
        if self.frames.len() >= DEPTH_MAX {
            return Err(too_deep_error(at.line));
        }
        self.frames.push(frame);
        Ok(())
    }

    /// Records a merge tag, and rejects tags that are not valid in a Compose file.
    fn resolve_tag(&mut self, tag: Option<&Tag>, at: &Location) -> Result<TagKind, SyntaxError> {
        let Some(tag) = tag else {
            return Ok(TagKind::Ignored);
        };
        let tag_kind = match (tag.core_suffix(), tag.original().as_str()) {
            (Some("str"), _) | (None, "!") => TagKind::Text,
            (Some(_), _) => TagKind::Ignored,
            (None, "!reset") => TagKind::Merge(MergeTag::Reset),
            (None, "!override") => TagKind::Merge(MergeTag::Override),
            (None, other) => {
                let text = format!(
                    "unknown tag `{other}`; expected `!reset` or `!override`, and a string that \
                     begins with `!` needs quotes"
                );
                return Err(SyntaxError::new(at.line, text));
            }
        };
        if let TagKind::Merge(mark) = tag_kind {
            self.merge_tags.set(at, mark);
        }
        Ok(tag_kind)
    }

    /// Adds a completed value.
    fn add(&mut self, node: Node, anchor: usize) -> Result<(), SyntaxError> {
        let line = node.location.line;
        let bytes = node.text().map_or(0, str::len);
        let mut budget_result = self.budget.take(Size { nodes: 1, bytes, depth: 0 });
        if anchor != 0 {
            let size = Size::measure(&node);
            budget_result = budget_result.and_then(|()| self.budget.take(size));
            self.anchors.insert(anchor, (node.clone(), size));
        }
        budget_result.map_err(|text| SyntaxError::new(line, text))?;
        self.insert_value(node, line)
    }

    /// Inserts a value into its parent. `line` is the line where it is used.
    fn insert_value(&mut self, node: Node, line: usize) -> Result<(), SyntaxError> {
        match self.frames.last_mut() {
            Some(Frame::List { items, .. }) => items.push(node),
            Some(Frame::Map { entries, .. }) => entries.add(node, line, self.duplicates)?,
            None if node.value == Value::Null => {}
            None => self.documents.push(node),
        }
        Ok(())
    }
}

impl Entries {
    fn add(&mut self, node: Node, line: usize, duplicates: &mut Vec<SyntaxError>) -> Result<(), SyntaxError> {
        match self.next.take() {
            Some(Expecting::Value(key)) => self.finished.push((key, node)),
            Some(Expecting::Merged) => self.merge(node, line)?,
            None => self.next = Some(self.key(node, line, duplicates)?),
        }
        Ok(())
    }

    fn key(
        &mut self,
        node: Node,
        line: usize,
        duplicates: &mut Vec<SyntaxError>,
    ) -> Result<Expecting, SyntaxError> {
        let (name, quoted) = match node.value {
            Value::Text { text, quoted } => (text, quoted),
            Value::Null => return Err(SyntaxError::new(line, "the key before the colon is missing")),
            Value::List(_) | Value::Map(_) => {
                let text = "a key must be a string, not a list or a mapping; a template such as `{{ name }}` has to be \
                            filled in first, or needs quotes";
                return Err(SyntaxError::new(line, text));
            }
        };
        if name == "<<" && !quoted {
            return Ok(Expecting::Merged);
        }
        if let Some(first) = self.key_lines.insert(name.clone(), line) {
            let text = format!("duplicate key `{name}`, first defined on line {first}; remove one of them");
            duplicates.push(SyntaxError::new(line, text));
        }
        Ok(Expecting::Value(Key { name, location: Location { line, ..node.location } }))
    }

    fn merge(&mut self, node: Node, line: usize) -> Result<(), SyntaxError> {
        let sources = match node.value {
            Value::List(items) => items,
            _ => vec![node],
        };
        for source in sources {
            match source.value {
                Value::Map(_) => self.merged.push(source),
                Value::Null => {}
                Value::Text { .. } | Value::List(_) => {
                    let text = "`<<` takes a mapping or a list of mappings, such as `<<: *defaults`";
                    return Err(SyntaxError::new(line, text));
                }
            }
        }
        Ok(())
    }

    /// All entries, including merged ones. The mapping's own entries take precedence, followed by the earliest source.
    fn into_merged(mut self) -> Vec<(Key, Node)> {
        for source in self.merged {
            let Value::Map(entries) = source.value else { continue };
            for (key, value) in entries {
                if let Entry::Vacant(vacant) = self.key_lines.entry(key.name.clone()) {
                    vacant.insert(key.location.line);
                    self.finished.push((key, value));
                }
            }
        }
        self.finished
    }
}

fn too_deep_error(line: usize) -> SyntaxError {
    SyntaxError::new(line, format!("lists and mappings are nested more than {DEPTH_MAX} levels deep"))
}

/// Turns a parser error into a message that suggests a fix.
fn to_syntax_error(error: &ScanError, text: &str) -> SyntaxError {
    let line = error.marker().line().max(1);
    if let Some(mistake) = hints::diagnose_typo(text, line) {
        return mistake;
    }
    let message = match error.kind() {
        ErrorKind::UnclosedQuotedScalar | ErrorKind::DocumentIndicatorInQuotedScalar => {
            "the quote that opens here is not closed".to_owned()
        }
        ErrorKind::InvalidTrailingSingleQuotedScalar | ErrorKind::InvalidTrailingDoubleQuotedScalar => {
            "unexpected text after the closing quote; quote the whole value, using the other kind of quote if it contains one"
                .to_owned()
        }
        ErrorKind::UnknownQuotedScalarEscape => {
            "a backslash in double quotes begins an escape such as `\\n`; use single quotes, or write `\\\\`"
                .to_owned()
        }
        ErrorKind::UnclosedFlowCollection { open } => format!("the bracket `{open}` is not closed"),
        ErrorKind::UnknownAnchor | ErrorKind::MissingAnchorOrAliasName => {
            "unknown anchor: define `&name` before `*name`, in the same file; a string that begins with `*` or \
             `&` needs quotes"
                .to_owned()
        }
        ErrorKind::UnexpectedCharacter { character } => {
            format!("unexpected character `{}`; a value that begins with it needs quotes", character.escape_default())
        }
        ErrorKind::MappingValueNotAllowed => {
            "a second colon in the line, or a line that is indented too far; a value with `: ` in it needs quotes"
                .to_owned()
        }
        ErrorKind::SimpleKeyExpected => {
            "the colon after a key is missing, here or in the line before".to_owned()
        }
        ErrorKind::ExpectedBlockMappingKey
        | ErrorKind::ExpectedBlockSequenceEntry
        | ErrorKind::BlockSequenceEntryNotAllowed
        | ErrorKind::InvalidIndentation => {
            "inconsistent indentation; the entries of a list or mapping must start in the same column".to_owned()
        }
        ErrorKind::RecursionLimitExceeded => return too_deep_error(line),
        kind => format!("invalid YAML: {kind}"),
    };
    SyntaxError::new(line, message)
}

#[cfg(test)]
mod tests {
    use super::super::write::write;
    use super::*;

    fn read(text: &str) -> Result<String, SyntaxError> {
        let mut budget = Budget::default();
        let mut merge_tags = MergeTags::default();
        parse(&"compose.yaml".into(), text, &mut budget, &mut merge_tags)
            .map(|documents| documents.iter().map(write).collect())
    }

    #[test]
    fn scalars_keep_their_text() {
        let text = "a: 0440\nb: yes\nc: 22:22\nd: 1.50\ne: \"1\"\nf: null\n";
        assert_eq!(read(text).as_deref(), Ok(text));
        assert_eq!(
            read("a: ~\nb:\nc: ''\nd: !!str\n").as_deref(),
            Ok("a: null\nb: null\nc: \"\"\nd: \"\"\n")
        );
    }

    #[test]
    fn own_entries_win_over_merged_ones() {
        let text = "x: &x {a: 1, b: 1}\ny: &y\n  b: 2\n  c: 2\nz:\n  <<: [*x, *y]\n  a: 0\n";
        let whole = read(text).expect("a tree");
        assert!(whole.ends_with("z:\n  a: 0\n  b: 1\n  c: 2\n"), "{whole}");
        assert_eq!(read("a: {'<<': 1}\n").as_deref(), Ok("a:\n  \"<<\": 1\n"));
    }

    #[test]
    fn errors_include_the_line_and_the_fix() {
        for (text, line, message) in [
            ("a: 1\nb: 2\na: 3\n", 3, "duplicate key `a`, first defined on line 1"),
            ("a:\n\tb: 1\n", 2, "a tab"),
            ("a: !Ref x\n", 1, "unknown tag `!Ref`"),
            ("a: 1\nb: \"x\n", 2, "is not closed"),
            ("a: [1, 2\nb: 3\n", 1, ""),
            ("a: *x\n", 1, "anchor"),
            ("a: @x\n", 1, "needs quotes"),
            ("a: b: c\n", 1, "needs quotes"),
            ("image: {{ image }}\n", 1, "template"),
            ("a: {<<: 1}\n", 1, "takes a mapping"),
        ] {
            let fault = read(text).expect_err(text);
            assert!(fault.text.contains(message), "{text}: {fault:?}");
            assert!(fault.line == line || message.is_empty(), "{text}: {fault:?}");
        }
    }

    #[test]
    fn nested_anchors_do_not_fill_the_memory() {
        let mut text = "x0: &x0 [a, a, a, a, a, a, a, a, a, a]\n".to_owned();
        for level in 1..12 {
            let aliases = vec![format!("*x{}", level - 1); 10].join(", ");
            text.push_str(&format!("x{level}: &x{level} [{aliases}]\n"));
        }
        assert!(read(&text).expect_err("too large").text.contains("the files exceed"));
        let deep = read(&"[".repeat(5_000)).expect_err("too deep");
        assert!(deep.text.contains("levels deep"), "{deep:?}");
    }
}
