//! Turns a router's rule into matchers, and into the hosts and paths under which it is indexed. The syntaxes of
//! Traefik 2 and 3 are both accepted.

use super::syntax::{self, Expression};
use crate::rule::parse_hostname;
use crate::{HostRule, Matcher, PathMatch, PathRule, Pattern, Rule, address};

/// The maximum number of host and path combinations under which one rule is indexed.
const ALTERNATIVES_MAX: usize = 256;

/// A router's rule.
pub(super) struct ParsedRule {
    /// The host and path combinations to index. Every request that matches the rule matches at least one of them.
    pub(super) alternatives: Vec<Rule>,
    /// The full rule as a matcher; `None` if `alternatives` already express it exactly.
    pub(super) condition: Option<Matcher>,
    /// Why the rule is invalid. An invalid rule matches every request that it might have been meant to match.
    pub(super) error: Option<String>,
}

pub(super) fn parse(text: &str) -> ParsedRule {
    let mut error = None;
    let matcher = match syntax::parse(text) {
        Ok(expression) => convert(&expression, true, &mut error),
        Err(reason) => {
            error = Some(reason);
            mentioned_hosts(text)
        }
    };
    let (alternatives, is_exact) = expand_alternatives(&matcher);
    ParsedRule { alternatives, condition: (!is_exact).then_some(matcher), error }
}

/// Converts a rule expression to a matcher. An invalid call evaluates to the boolean `unknown`, which is inverted
/// inside a negation, so that the result matches a superset of the intended requests.
fn convert(expression: &Expression, unknown: bool, error: &mut Option<String>) -> Matcher {
    let mut convert_all =
        |operands: &[Expression]| operands.iter().map(|it| convert(it, unknown, error)).collect();
    match expression {
        Expression::All(operands) => Matcher::All(convert_all(operands)),
        Expression::Any(operands) => Matcher::Any(convert_all(operands)),
        Expression::Not(inner) => Matcher::Not(Box::new(convert(inner, !unknown, error))),
        Expression::Call(function, arguments) => {
            build_matcher(function, arguments).unwrap_or_else(|reason| {
                error.get_or_insert(reason);
                if unknown { Matcher::All(Vec::new()) } else { Matcher::Any(Vec::new()) }
            })
        }
    }
}

fn build_matcher(function: &str, arguments: &[String]) -> Result<Matcher, String> {
    let parse_all = |parse_argument: &dyn Fn(&str) -> Result<Matcher, String>| {
        arguments.iter().map(|argument| parse_argument(argument)).collect::<Result<Vec<_>, _>>()
    };
    let any = |parse_argument| {
        parse_all(parse_argument)
            .map(|mut all| if all.len() == 1 { all.remove(0) } else { Matcher::Any(all) })
    };
    match (function.to_ascii_lowercase().as_str(), arguments) {
        ("host" | "hostheader", _) => any(&|text| parse_host(text).map(Matcher::Host)),
        ("hostregexp", _) => any(&|text| {
            if has_variables(text) {
                template_to_regex(text, "[^.]+", "$").map(Matcher::HostRegexp)
            } else {
                Pattern::new(text).map(Matcher::HostRegexp)
            }
        }),
        ("path", _) => any(&|text| path(text, PathMatch::Exact)),
        ("pathprefix", _) => any(&|text| path(text, PathMatch::Prefix)),
        ("pathregexp", [text]) => Pattern::new(text).map(Matcher::PathRegexp),
        ("method", _) => any(&|text| Ok(Matcher::Method(text.to_ascii_uppercase()))),
        ("clientip", _) => any(&|text| text.parse().map(Matcher::ClientIp).map_err(|it| format!("{it}"))),
        ("header" | "headers", [key, value]) => Ok(Matcher::Header(key.to_ascii_lowercase(), value.clone())),
        ("headerregexp" | "headersregexp", [key, value]) => {
            Ok(Matcher::HeaderRegexp(key.to_ascii_lowercase(), Pattern::new(value)?))
        }
        ("query", [first, ..]) if first.contains('=') => Ok(Matcher::All(parse_all(&parse_query_pair)?)),
        ("query" | "queryregexp", [key]) => Ok(Matcher::Query(key.clone(), String::new())),
        ("query", [key, value]) => Ok(Matcher::Query(key.clone(), value.clone())),
        ("queryregexp", [key, value]) => Ok(Matcher::QueryRegexp(key.clone(), Pattern::new(value)?)),
        _ => Err(format!("there is no matcher {function} with {} arguments", arguments.len())),
    }
}

fn parse_host(text: &str) -> Result<HostRule, String> {
    let host = match text.strip_prefix("*.") {
        _ if text == "*" => Ok(HostRule::Any),
        Some(domain) => parse_hostname(domain).map(HostRule::Wildcard),
        None => parse_hostname(text).map(HostRule::Name),
    };
    host.map_err(|reason| format!("`{text}`: {reason}"))
}

fn path(text: &str, kind: PathMatch) -> Result<Matcher, String> {
    if has_variables(text) {
        return template_to_regex(text, "[^/]+", if kind == PathMatch::Exact { "$" } else { "" })
            .map(Matcher::PathRegexp);
    }
    let path = address::path(text).map_err(|_| format!("`{text}` is not a path"))?;
    // Keep a path that ends with a dot as written: normalizing would turn the prefix `/.`, which matches `/.git`, into
    // `/`.
    let path = if text.ends_with('.') { text } else { &path };
    Ok(Matcher::Path(PathRule::new(path, kind).decode_for_matching()))
}

/// Parses a query matcher in Traefik 2's `key=value` syntax. An empty value matches every value.
fn parse_query_pair(text: &str) -> Result<Matcher, String> {
    let (key, value) = text.split_once('=').ok_or(format!("`{text}` is not key=value"))?;
    let pattern = if value.is_empty() { Pattern::new("") } else { template_to_regex(value, ".*", "$") };
    Ok(Matcher::QueryRegexp(key.to_owned(), pattern?))
}

/// Whether `text` contains Traefik 2 template variables, as in `{name:[a-z]+}.example.com`.
fn has_variables(text: &str) -> bool {
    text.split('{').skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_alphabetic()))
}

/// Builds the regular expression for a template. `default` is used for variables without their own expression.
fn template_to_regex(text: &str, default: &str, end: &str) -> Result<Pattern, String> {
    let mut pattern = String::from("^");
    let mut rest = text;
    while let Some((literal, inner)) = rest.split_once('{') {
        let mut depth = 1;
        let close = inner.find(|c: char| {
            depth += i32::from(c == '{') - i32::from(c == '}');
            depth == 0
        });
        let close = close.ok_or_else(|| format!("a closing brace is missing in `{text}`"))?;
        let expression = inner[..close].split_once(':').map_or(default, |(_, expression)| expression);
        pattern += &format!("{}(?:{expression})", regex::escape(literal));
        rest = &inner[close + 1..];
    }
    Pattern::new(&format!("{pattern}{}{end}", regex::escape(rest)))
}

/// Builds the fallback matcher for an unparsable rule: it matches the hostnames in the rule's text, or every request if
/// there are none.
fn mentioned_hosts(text: &str) -> Matcher {
    let tokens = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_.*/".contains(c));
    let hosts = tokens.filter(|token| token.contains('.')).filter_map(|token| parse_host(token).ok());
    let hosts: Vec<Matcher> = hosts.take(ALTERNATIVES_MAX).map(Matcher::Host).collect();
    if hosts.is_empty() { Matcher::All(hosts) } else { Matcher::Any(hosts) }
}

/// Expands a matcher into host and path rules that cover all its requests. The flag is `true` if the cover is exact.
fn expand_alternatives(matcher: &Matcher) -> (Vec<Rule>, bool) {
    let catch_all = Rule { host: HostRule::Any, path: PathRule::default() };
    match matcher {
        Matcher::Host(host) => (vec![Rule { host: host.clone(), ..catch_all }], true),
        Matcher::HostRegexp(it) => {
            (vec![Rule { host: HostRule::Pattern(it.as_str().into()), ..catch_all }], true)
        }
        Matcher::Path(path) => (vec![Rule { path: path.clone(), ..catch_all }], true),
        Matcher::Any(all) => {
            let (rules, exact): (Vec<_>, Vec<_>) = all.iter().map(expand_alternatives).unzip();
            let rules = deduplicate(rules.concat());
            if rules.len() > ALTERNATIVES_MAX {
                (vec![catch_all], false)
            } else {
                (rules, !exact.contains(&false))
            }
        }
        Matcher::All(all) => all.iter().map(expand_alternatives).fold((vec![catch_all], true), intersect),
        _ => (vec![catch_all], false),
    }
}

fn intersect(left: (Vec<Rule>, bool), right: (Vec<Rule>, bool)) -> (Vec<Rule>, bool) {
    if left.0.len() * right.0.len() > ALTERNATIVES_MAX {
        return (left.0, false);
    }
    let mut rules = Vec::new();
    let mut is_exact = left.1 && right.1;
    for (one, other) in left.0.iter().flat_map(|one| right.0.iter().map(move |other| (one, other))) {
        is_exact &= one.host == HostRule::Any || other.host == HostRule::Any;
        is_exact &= one.path.path.is_empty() || other.path.path.is_empty();
        let path = std::cmp::max_by_key(&one.path, &other.path, |it| it.path.len()).clone();
        rules.push(Rule { host: (&one.host).min(&other.host).clone(), path });
    }
    (deduplicate(rules), is_exact)
}

fn deduplicate(mut rules: Vec<Rule>) -> Vec<Rule> {
    let mut seen = std::collections::BTreeSet::new();
    rules.retain(|rule| seen.insert(rule.clone()));
    rules
}
