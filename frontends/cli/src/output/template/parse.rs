//! Parses the tokens of a template into a tree.

use super::SyntaxError;
use super::lex::{LocatedToken, Token, lex};
use std::collections::BTreeMap;

/// Nodes that are executed in order.
pub(super) type Block = Vec<Node>;

#[derive(Clone, Debug)]
pub(super) enum Node {
    Text(String),
    Action(Pipeline),
    If { pipe: Pipeline, then: Block, other: Block },
    With { pipe: Pipeline, then: Block, other: Block },
    Range { pipe: Pipeline, then: Block, other: Block },
    Break,
    Continue,
    Template { name: String, pipe: Option<Pipeline>, at: usize },
}

#[derive(Clone, Debug)]
pub(super) struct Pipeline {
    /// The variables that the pipeline's result is assigned to.
    pub variables: Vec<String>,
    pub is_declaration: bool,
    /// Commands; each gets the result of the previous one as its last argument.
    pub commands: Vec<Vec<Operand>>,
    pub offset: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Operand {
    pub kind: OperandKind,
    /// The chain of field accesses on the operand, such as `Spec` and `Name` in `.Spec.Name`.
    pub fields: Vec<String>,
    pub offset: usize,
}

#[derive(Clone, Debug)]
pub(super) enum OperandKind {
    Dot,
    Nil,
    Bool(bool),
    Int(i64),
    Float(f64),
    Str(String),
    Variable(String),
    Function(String),
    Pipe(Box<Pipeline>),
}

/// A template and the templates defined in it.
#[derive(Clone, Debug)]
pub(super) struct SyntaxTree {
    pub main: Block,
    pub definitions: BTreeMap<String, Block>,
}

/// Maximum nesting depth.
const DEPTH_MAX: usize = 100;

pub(super) fn parse(source: &str) -> Result<SyntaxTree, SyntaxError> {
    let tokens = lex(source)?;
    let mut parser = Parser {
        source,
        tokens: &tokens,
        next: 0,
        nesting_depth: 0,
        loop_depth: 0,
        definitions: BTreeMap::new(),
    };
    let (main, end) = parser.parse_block()?;
    match end {
        BlockTerminator::EndOfInput => Ok(SyntaxTree { main, definitions: parser.definitions }),
        BlockTerminator::Block => Err(parser.error("unexpected {{end}}")),
        BlockTerminator::Else(_) => Err(parser.error("unexpected {{else}}")),
    }
}

struct Parser<'a> {
    source: &'a str,
    tokens: &'a [LocatedToken],
    next: usize,
    nesting_depth: usize,
    loop_depth: usize,
    definitions: BTreeMap<String, Block>,
}

enum BlockTerminator {
    EndOfInput,
    /// An `{{end}}` action.
    Block,
    /// An `{{else}}`, `{{else if}}` or `{{else with}}` action.
    Else(Option<LocatedToken>),
}

impl Parser<'_> {
    fn peek(&self) -> Option<&Token> {
        self.tokens.get(self.next).map(|(_, token)| token)
    }

    fn current_offset(&self) -> usize {
        self.tokens.get(self.next).map_or(self.source.len(), |(at, _)| *at)
    }

    fn take(&mut self) -> Option<Token> {
        let token = self.peek().cloned();
        self.next += 1;
        token
    }

    fn error(&self, reason: &str) -> SyntaxError {
        SyntaxError::new(self.source, self.current_offset(), reason)
    }

    fn expect_token(&mut self, token: &Token, expected: &str) -> Result<(), SyntaxError> {
        if self.peek() == Some(token) {
            self.next += 1;
            return Ok(());
        }
        Err(self.error(&format!("expected {expected}")))
    }

    fn expect_close(&mut self) -> Result<(), SyntaxError> {
        self.expect_token(&Token::Close, "}}")
    }

    fn parse_block(&mut self) -> Result<(Block, BlockTerminator), SyntaxError> {
        self.nesting_depth += 1;
        if self.nesting_depth > DEPTH_MAX {
            return Err(self.error("the template is nested too deeply"));
        }
        let mut block = Block::new();
        let end = loop {
            match self.take() {
                None => break BlockTerminator::EndOfInput,
                Some(Token::Text(text)) => block.push(Node::Text(text)),
                Some(_) => match self.parse_action(&mut block)? {
                    Some(end) => break end,
                    None => continue,
                },
            }
        };
        self.nesting_depth -= 1;
        Ok((block, end))
    }

    /// Parses one action, after its opening delimiter.
    fn parse_action(&mut self, block: &mut Block) -> Result<Option<BlockTerminator>, SyntaxError> {
        let at = self.current_offset();
        let Some(Token::Word(word)) = self.peek().cloned() else {
            block.push(Node::Action(self.parse_pipeline()?));
            self.expect_close()?;
            return Ok(None);
        };
        self.next += 1;
        match word.as_str() {
            "end" => {
                self.expect_close()?;
                return Ok(Some(BlockTerminator::Block));
            }
            "else" => {
                let chained = match self.peek().cloned() {
                    Some(Token::Word(word)) if word == "if" || word == "with" => {
                        self.next += 1;
                        Some((at, Token::Word(word)))
                    }
                    _ => {
                        self.expect_close()?;
                        None
                    }
                };
                return Ok(Some(BlockTerminator::Else(chained)));
            }
            "if" | "with" | "range" => {
                let node = self.parse_control(&word)?;
                block.push(node);
            }
            "break" | "continue" => {
                if self.loop_depth == 0 {
                    return Err(self.error(&format!("{{{{{word}}}}} outside of a range")));
                }
                self.expect_close()?;
                block.push(if word == "break" { Node::Break } else { Node::Continue });
            }
            "define" => self.parse_define()?,
            "block" => {
                let name = self.parse_template_name()?;
                let pipe = Some(self.parse_pipeline()?);
                self.expect_close()?;
                let body = self.parse_body()?;
                self.definitions.insert(name.clone(), body);
                block.push(Node::Template { name, pipe, at });
            }
            "template" => {
                let name = self.parse_template_name()?;
                let pipe =
                    if self.peek() == Some(&Token::Close) { None } else { Some(self.parse_pipeline()?) };
                self.expect_close()?;
                block.push(Node::Template { name, pipe, at });
            }
            _ => {
                self.next -= 1;
                block.push(Node::Action(self.parse_pipeline()?));
                self.expect_close()?;
            }
        }
        Ok(None)
    }

    fn parse_control(&mut self, word: &str) -> Result<Node, SyntaxError> {
        let pipe = self.parse_pipeline()?;
        self.expect_close()?;
        self.loop_depth += usize::from(word == "range");
        let (then, end) = self.parse_block()?;
        self.loop_depth -= usize::from(word == "range");
        let other = match end {
            BlockTerminator::Block => Block::new(),
            BlockTerminator::EndOfInput => {
                return Err(self.error(&format!("{{{{{word}}}}} has no {{{{end}}}}")));
            }
            BlockTerminator::Else(None) => self.parse_body()?,
            BlockTerminator::Else(Some((_, Token::Word(next)))) => {
                self.nesting_depth += 1;
                let node = self.parse_control(&next)?;
                self.nesting_depth -= 1;
                vec![node]
            }
            BlockTerminator::Else(Some(_)) => return Err(self.error("unexpected {{else}}")),
        };
        Ok(match word {
            "if" => Node::If { pipe, then, other },
            "with" => Node::With { pipe, then, other },
            _ => Node::Range { pipe, then, other },
        })
    }

    /// Parses a block up to its `end`.
    fn parse_body(&mut self) -> Result<Block, SyntaxError> {
        match self.parse_block()? {
            (block, BlockTerminator::Block) => Ok(block),
            _ => Err(self.error("expected {{end}}")),
        }
    }

    fn parse_define(&mut self) -> Result<(), SyntaxError> {
        let name = self.parse_template_name()?;
        self.expect_close()?;
        let body = self.parse_body()?;
        self.definitions.insert(name, body);
        Ok(())
    }

    fn parse_template_name(&mut self) -> Result<String, SyntaxError> {
        match self.take() {
            Some(Token::Str(name)) => Ok(name),
            _ => {
                self.next -= 1;
                Err(self.error("expected a name in quotes"))
            }
        }
    }

    fn parse_pipeline(&mut self) -> Result<Pipeline, SyntaxError> {
        self.nesting_depth += 1;
        if self.nesting_depth > DEPTH_MAX {
            return Err(self.error("the template is nested too deeply"));
        }
        let at = self.current_offset();
        let (variables, declares) = self.parse_variables();
        let mut commands = vec![self.parse_command()?];
        while self.peek() == Some(&Token::Pipe) {
            self.next += 1;
            commands.push(self.parse_command()?);
        }
        self.nesting_depth -= 1;
        Ok(Pipeline { variables, is_declaration: declares, commands, offset: at })
    }

    /// Parses `$x :=`, `$x =`, `$i, $e :=`, or nothing.
    fn parse_variables(&mut self) -> (Vec<String>, bool) {
        let start = self.next;
        let mut variables = Vec::new();
        while let Some(Token::Variable(name)) = self.peek().cloned() {
            self.next += 1;
            variables.push(name);
            match self.take() {
                Some(Token::Comma) if variables.len() == 1 => {}
                Some(Token::Declare) => return (variables, true),
                Some(Token::Assign) => return (variables, false),
                _ => break,
            }
        }
        self.next = start;
        (Vec::new(), false)
    }

    fn parse_command(&mut self) -> Result<Vec<Operand>, SyntaxError> {
        let mut operands = Vec::new();
        while let Some(operand) = self.parse_operand()? {
            operands.push(operand);
        }
        if operands.is_empty() {
            return Err(self.error("expected a value"));
        }
        Ok(operands)
    }

    fn parse_operand(&mut self) -> Result<Option<Operand>, SyntaxError> {
        let mut at = self.current_offset();
        let start = self.next;
        let mut fields = Vec::new();
        let kind = match self.take() {
            Some(Token::Dot) => return Ok(Some(Operand { kind: OperandKind::Dot, fields, offset: at })),
            Some(Token::Field(name)) => {
                fields.push(name);
                OperandKind::Dot
            }
            Some(Token::Variable(name)) => OperandKind::Variable(name),
            Some(Token::Int(number)) => {
                return Ok(Some(Operand { kind: OperandKind::Int(number), fields, offset: at }));
            }
            Some(Token::Float(number)) => {
                return Ok(Some(Operand { kind: OperandKind::Float(number), fields, offset: at }));
            }
            Some(Token::Str(text)) => {
                return Ok(Some(Operand { kind: OperandKind::Str(text), fields, offset: at }));
            }
            Some(Token::Word(word)) => {
                let kind = match word.as_str() {
                    "true" => OperandKind::Bool(true),
                    "false" => OperandKind::Bool(false),
                    "nil" => OperandKind::Nil,
                    _ => OperandKind::Function(word),
                };
                return Ok(Some(Operand { kind, fields, offset: at }));
            }
            Some(Token::LeftParen) => {
                let pipe = self.parse_pipeline()?;
                self.expect_token(&Token::RightParen, ")")?;
                OperandKind::Pipe(Box::new(pipe))
            }
            _ => {
                self.next = start;
                return Ok(None);
            }
        };
        // A field belongs to the operand before it only if there is no space between them.
        while let Some((field_at, Token::Field(name))) = self.tokens.get(self.next) {
            if self.source[..*field_at].ends_with(char::is_whitespace) {
                break;
            }
            if fields.len() == usize::from(matches!(kind, OperandKind::Dot)) {
                at = *field_at;
            }
            fields.push(name.clone());
            self.next += 1;
        }
        Ok(Some(Operand { kind, fields, offset: at }))
    }
}
