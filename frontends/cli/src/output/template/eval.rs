//! Execution of templates.

use super::parse::{Block, Node, Operand, OperandKind, Pipeline, SyntaxTree};
use super::{ExecError, functions};
use crate::output::value::Value;

/// Maximum depth of `{{template}}` calls.
const CALL_DEPTH_MAX: usize = 100;

pub(super) struct Evaluator<'a> {
    pub source: &'a str,
    pub tree: &'a SyntaxTree,
    pub out: String,
    /// Whether a table header is being rendered, in which case string functions have no effect.
    pub is_header: bool,
    pub variables: Vec<(String, Value)>,
    pub call_depth: usize,
}

/// The control flow after a block.
#[derive(PartialEq)]
enum ControlFlow {
    Normal,
    Break,
    Continue,
}

impl Evaluator<'_> {
    pub fn eval_main(&mut self, dot: &Value) -> Result<(), ExecError> {
        self.variables.push((String::new(), dot.clone()));
        let tree = self.tree;
        self.eval_block(&tree.main, dot).map(|_| ())
    }

    fn eval_block(&mut self, block: &Block, dot: &Value) -> Result<ControlFlow, ExecError> {
        let scope = self.variables.len();
        for node in block {
            let flow = self.eval_node(node, dot)?;
            if flow != ControlFlow::Normal {
                self.variables.truncate(scope);
                return Ok(flow);
            }
        }
        self.variables.truncate(scope);
        Ok(ControlFlow::Normal)
    }

    fn eval_node(&mut self, node: &Node, dot: &Value) -> Result<ControlFlow, ExecError> {
        match node {
            Node::Text(text) => self.out.push_str(text),
            Node::Action(pipe) => {
                let value = self.eval_pipeline(pipe, dot)?;
                if pipe.variables.is_empty() {
                    self.out.push_str(&value.to_string());
                }
            }
            Node::If { pipe, then, other } | Node::With { pipe, then, other } => {
                let scope = self.variables.len();
                let value = self.eval_pipeline(pipe, dot)?;
                let inner = if matches!(node, Node::With { .. }) { &value } else { dot };
                let flow = if value.is_empty() {
                    self.eval_block(other, dot)
                } else {
                    self.eval_block(then, inner)
                }?;
                self.variables.truncate(scope);
                return Ok(flow);
            }
            Node::Range { pipe, then, other } => return self.eval_range(pipe, then, other, dot),
            Node::Break => return Ok(ControlFlow::Break),
            Node::Continue => return Ok(ControlFlow::Continue),
            Node::Template { name, pipe, at } => self.call(name, pipe.as_ref(), *at, dot)?,
        }
        Ok(ControlFlow::Normal)
    }

    fn call(&mut self, name: &str, pipe: Option<&Pipeline>, at: usize, dot: &Value) -> Result<(), ExecError> {
        let value = pipe.map_or(Ok(Value::Nil), |pipe| self.eval_pipeline(pipe, dot))?;
        let tree = self.tree;
        let Some(block) = tree.definitions.get(name) else {
            return Err(self.error(
                at,
                &format!("{{{{template {name:?}}}}}"),
                &format!("template {name:?} not defined"),
            ));
        };
        self.call_depth += 1;
        if self.call_depth > CALL_DEPTH_MAX {
            return Err(self.error(at, name, "exceeded maximum template depth"));
        }
        let outer = std::mem::replace(&mut self.variables, vec![(String::new(), value.clone())]);
        self.eval_block(block, &value)?;
        self.variables = outer;
        self.call_depth -= 1;
        Ok(())
    }

    fn eval_range(
        &mut self,
        pipe: &Pipeline,
        body: &Block,
        other: &Block,
        dot: &Value,
    ) -> Result<ControlFlow, ExecError> {
        let bare = Pipeline { variables: Vec::new(), ..pipe.clone() };
        let items: Vec<(Value, Value)> = match self.eval_pipeline(&bare, dot)? {
            Value::Nil => Vec::new(),
            Value::List(values) => (0..).map(Value::Int).zip(values).collect(),
            Value::Map(values) => values.into_iter().map(|(key, value)| (Value::Str(key), value)).collect(),
            Value::Int(count) => (0..count).map(|i| (Value::Int(i), Value::Int(i))).collect(),
            other => {
                let reason = format!("range can't iterate over {other}");
                return Err(self.error(pipe.offset, &self.pipeline_source(pipe), &reason));
            }
        };
        if items.is_empty() {
            return self.eval_block(other, dot);
        }
        for (key, item) in items {
            let scope = self.variables.len();
            match pipe.variables.as_slice() {
                [one] => self.variables.push((one.clone(), item.clone())),
                [first, second] => {
                    self.variables.push((first.clone(), key));
                    self.variables.push((second.clone(), item.clone()));
                }
                _ => {}
            }
            let flow = self.eval_block(body, &item)?;
            self.variables.truncate(scope);
            if flow == ControlFlow::Break {
                break;
            }
        }
        Ok(ControlFlow::Normal)
    }

    fn eval_pipeline(&mut self, pipe: &Pipeline, dot: &Value) -> Result<Value, ExecError> {
        let mut value = None;
        for command in &pipe.commands {
            value = Some(self.eval_command(command, value, dot)?);
        }
        let value = value.expect("a pipeline has a command");
        if let Some(name) = pipe.variables.first() {
            if pipe.is_declaration {
                self.variables.push((name.clone(), value.clone()));
            } else {
                let known = self.variables.iter_mut().rev().find(|(known, _)| known == name);
                match known {
                    Some((_, held)) => *held = value.clone(),
                    None => {
                        return Err(self.error(
                            pipe.offset,
                            name,
                            &format!("undefined variable \"${name}\""),
                        ));
                    }
                }
            }
        }
        Ok(value)
    }

    fn eval_command(
        &mut self,
        operands: &[Operand],
        last: Option<Value>,
        dot: &Value,
    ) -> Result<Value, ExecError> {
        let (first, rest) = operands.split_first().expect("a command has at least one operand");
        let OperandKind::Function(name) = &first.kind else {
            if !rest.is_empty() || last.is_some() {
                return Err(self.error(
                    first.offset,
                    &operand_source(first),
                    "can't give argument to non-function",
                ));
            }
            return self.eval_operand(first, dot);
        };
        // `and` and `or` evaluate only as many arguments as they need.
        let short_circuits =
            |value: &Value| (name == "and" && value.is_empty()) || (name == "or" && !value.is_empty());
        let mut arguments = Vec::new();
        for operand in rest {
            let value = self.eval_operand(operand, dot)?;
            if short_circuits(&value) {
                return Ok(value);
            }
            arguments.push(value);
        }
        arguments.extend(last);
        functions::call(name, &arguments, self.is_header)
            .map_err(|reason| self.error(first.offset, name, &format!("error calling {name}: {reason}")))
    }

    fn eval_operand(&mut self, operand: &Operand, dot: &Value) -> Result<Value, ExecError> {
        let mut value = match &operand.kind {
            OperandKind::Dot => dot.clone(),
            OperandKind::Nil => Value::Nil,
            OperandKind::Bool(yes) => Value::Bool(*yes),
            OperandKind::Int(number) => Value::Int(*number),
            OperandKind::Float(number) => Value::Float(*number),
            OperandKind::Str(text) => Value::Str(text.clone()),
            OperandKind::Variable(name) => match self.variables.iter().rev().find(|(known, _)| known == name)
            {
                Some((_, value)) => value.clone(),
                None => {
                    let reason = format!("undefined variable \"${name}\"");
                    return Err(self.error(operand.offset, &operand_source(operand), &reason));
                }
            },
            OperandKind::Function(_) => return self.eval_command(std::slice::from_ref(operand), None, dot),
            OperandKind::Pipe(pipe) => self.eval_pipeline(pipe, dot)?,
        };
        for field in &operand.fields {
            value = self.eval_field(value, field, operand)?;
        }
        Ok(value)
    }

    fn eval_field(&self, value: Value, name: &str, operand: &Operand) -> Result<Value, ExecError> {
        let missing = |kind: &str| {
            let reason = format!("can't evaluate field {name} in type {kind}");
            Err(self.error(operand.offset, &operand_source(operand), &reason))
        };
        match value {
            Value::Struct(object) => match object.template_field(name) {
                Some(value) => Ok(value.clone()),
                None => missing(object.kind()),
            },
            Value::Map(mut values) => Ok(values.remove(name).unwrap_or(Value::Nil)),
            Value::Nil => {
                let reason = format!("nil has no field {name}; guard it with {{{{with}}}} or {{{{if}}}}");
                Err(self.error(operand.offset, &operand_source(operand), &reason))
            }
            Value::List(_) => missing("list"),
            Value::Str(_) => missing("string"),
            Value::Bool(_) => missing("bool"),
            Value::Int(_) => missing("int"),
            Value::Float(_) => missing("float64"),
            Value::Duration(_) => missing("time.Duration"),
            Value::Time(_) => missing("time.Time"),
        }
    }

    fn pipeline_source(&self, pipe: &Pipeline) -> String {
        pipe.commands.iter().flatten().map(operand_source).collect::<Vec<_>>().join(" ")
    }

    fn error(&self, at: usize, expression: &str, reason: &str) -> ExecError {
        ExecError::new(self.source, at, expression, reason)
    }
}

/// Formats an operand as it appears in the template source, for error messages.
fn operand_source(operand: &Operand) -> String {
    let mut text = match &operand.kind {
        OperandKind::Dot if operand.fields.is_empty() => ".".into(),
        OperandKind::Dot => String::new(),
        OperandKind::Nil => "nil".into(),
        OperandKind::Bool(yes) => yes.to_string(),
        OperandKind::Int(number) => number.to_string(),
        OperandKind::Float(number) => number.to_string(),
        OperandKind::Str(text) => format!("{text:?}"),
        OperandKind::Variable(name) => format!("${name}"),
        OperandKind::Function(name) => name.clone(),
        OperandKind::Pipe(_) => "(…)".into(),
    };
    for field in &operand.fields {
        text.push('.');
        text.push_str(field);
    }
    text
}
