//! The syntax of Traefik's rules and constraints: calls such as ``Host(`a.test`)``, joined by `&&`, `||` and `!`.

/// The maximum length of an expression, in bytes.
const TEXT_MAX: usize = 32 << 10;
/// The maximum nesting depth of parentheses and negations.
const DEPTH_MAX: usize = 16;

/// A parsed expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Expression {
    /// A function's name and its arguments.
    Call(String, Vec<String>),
    Not(Box<Expression>),
    All(Vec<Expression>),
    Any(Vec<Expression>),
}

pub(super) fn parse(text: &str) -> Result<Expression, String> {
    if text.len() > TEXT_MAX {
        return Err(format!("the expression is longer than {TEXT_MAX} bytes"));
    }
    let mut parser = Parser { rest: text.trim() };
    let expression = parser.parse_or(0)?;
    if parser.rest.is_empty() { Ok(expression) } else { Err(format!("unexpected `{}`", parser.rest)) }
}

struct Parser<'a> {
    rest: &'a str,
}

impl Parser<'_> {
    /// Consumes a token if it comes next.
    fn eat(&mut self, token: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(token) else { return false };
        self.rest = rest.trim_start();
        true
    }

    fn parse_or(&mut self, depth: usize) -> Result<Expression, String> {
        let mut operands = vec![self.parse_and(depth)?];
        while self.eat("||") {
            operands.push(self.parse_and(depth)?);
        }
        Ok(if operands.len() == 1 { operands.remove(0) } else { Expression::Any(operands) })
    }

    fn parse_and(&mut self, depth: usize) -> Result<Expression, String> {
        let mut operands = vec![self.parse_operand(depth)?];
        while self.eat("&&") {
            operands.push(self.parse_operand(depth)?);
        }
        Ok(if operands.len() == 1 { operands.remove(0) } else { Expression::All(operands) })
    }

    fn parse_operand(&mut self, depth: usize) -> Result<Expression, String> {
        if depth > DEPTH_MAX {
            return Err(format!("the expression is nested more than {DEPTH_MAX} levels deep"));
        }
        if self.eat("!") {
            return Ok(Expression::Not(Box::new(self.parse_operand(depth + 1)?)));
        }
        let expression = if self.eat("(") { self.parse_or(depth + 1)? } else { self.parse_call()? };
        if self.eat(")") { Ok(expression) } else { Err("a `)` is missing".into()) }
    }

    /// Parses a call, up to its closing parenthesis.
    fn parse_call(&mut self) -> Result<Expression, String> {
        let end = self.rest.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(self.rest.len());
        let (name, rest) = self.rest.split_at(end);
        self.rest = rest.trim_start();
        if name.is_empty() || !self.eat("(") {
            return Err(format!("expected a matcher such as Host(`example.com`) at `{name}{rest}`"));
        }
        let mut arguments = vec![self.parse_string()?];
        while self.eat(",") && !self.rest.starts_with(')') {
            arguments.push(self.parse_string()?);
        }
        Ok(Expression::Call(name.to_owned(), arguments))
    }

    /// Parses a Go string literal.
    fn parse_string(&mut self) -> Result<String, String> {
        let mut chars = self.rest.chars();
        let missing = || format!("expected a string in backticks at `{}`", self.rest);
        let quote = chars.next().filter(|c| ['`', '"'].contains(c)).ok_or_else(missing)?;
        let mut value = String::new();
        loop {
            match chars.next().ok_or_else(missing)? {
                c if c == quote => break,
                '\\' if quote == '"' && chars.as_str().starts_with(['\\', '"']) => value.extend(chars.next()),
                c => value.push(c),
            }
        }
        self.rest = chars.as_str().trim_start();
        Ok(value)
    }
}
