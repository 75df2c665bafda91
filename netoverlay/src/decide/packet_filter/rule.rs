//! The expressions of one nftables rule, evaluated over registers whose bytes may be unknown.

use std::collections::BTreeMap;

use super::{Packet, xtables};

/// One step of a rule. Registers are byte offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Expression {
    Load {
        register: usize,
        load: Load,
    },
    Compare {
        register: usize,
        comparison: Comparison,
        value: Vec<u8>,
    },
    Range {
        register: usize,
        negate: bool,
        first: Vec<u8>,
        last: Vec<u8>,
    },
    Bitwise {
        from: usize,
        to: usize,
        mask: Vec<u8>,
        xor: Vec<u8>,
    },
    /// A test for membership in a set, or a lookup in a verdict map.
    Lookup {
        register: usize,
        set: String,
        negate: bool,
        is_verdict_map: bool,
    },
    /// An iptables match extension.
    Xtables {
        name: String,
        revision: u32,
        info: Vec<u8>,
    },
    Verdict(Verdict),
    /// Any other expression. Assumed to possibly match, and to overwrite any register.
    Unknown,
}

/// The part of a packet that is loaded into a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Load {
    Meta(u32),
    Conntrack(u32),
    Payload { base: u32, offset: usize, length: usize },
}

/// The operator of a bytewise nftables `cmp` expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// A rule's decision about a packet. A reject counts as a drop.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Verdict {
    Continue,
    Accept,
    Drop,
    Return,
    Jump(String),
    Goto(String),
}

/// A set or verdict map.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Set {
    /// Whether each element begins or ends an interval.
    pub has_intervals: bool,
    /// The elements, in any order.
    pub elements: Vec<Element>,
}

/// An element of a set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Element {
    /// The key, as raw bytes.
    pub key: Vec<u8>,
    /// Whether the key is the first value after an interval.
    pub ends_interval: bool,
    /// The element's verdict, if the set is a verdict map.
    pub verdict: Option<Verdict>,
}

/// Three-valued logic, ordered so that the minimum is the conjunction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Match {
    No,
    Maybe,
    Yes,
}

impl From<Option<bool>> for Match {
    fn from(matches: Option<bool>) -> Self {
        matches.map_or(Self::Maybe, |matches| if matches { Self::Yes } else { Self::No })
    }
}

/// Evaluates a rule. Returns whether it matches, and its possible verdicts.
pub(super) fn evaluate<'a>(
    rule: &'a [Expression],
    packet: &Packet,
    sets: &'a BTreeMap<String, Set>,
) -> (Match, Vec<&'a Verdict>) {
    let mut registers = Registers::default();
    let mut matched = Match::Yes;
    for expression in rule {
        let matches = match expression {
            Expression::Verdict(verdict) => return (matched, vec![verdict]),
            Expression::Lookup { register, set, is_verdict_map: true, .. } => {
                let Some(set) = sets.get(set) else { return (Match::Maybe, vec![&Verdict::Accept]) };
                return match set.find(&registers, *register) {
                    Some(found) => (matched, found.iter().flat_map(|element| &element.verdict).collect()),
                    None => {
                        (Match::Maybe, set.elements.iter().flat_map(|element| &element.verdict).collect())
                    }
                };
            }
            Expression::Lookup { register, set, negate, .. } => {
                let found = sets.get(set).and_then(|set| set.find(&registers, *register));
                found.map(|found| found.is_some() != *negate)
            }
            Expression::Load { register, load } => {
                registers.write(*register, packet.load(*load));
                Some(true)
            }
            Expression::Bitwise { from, to, mask, xor } => {
                let apply =
                    |bytes: Vec<u8>| bytes.iter().zip(mask).zip(xor).map(|((a, b), c)| (a & b) ^ c).collect();
                registers.write(*to, registers.read(*from, mask.len()).map(apply));
                Some(true)
            }
            Expression::Compare { register, comparison, value } => {
                registers.read(*register, value.len()).map(|bytes| comparison.matches(&bytes, value))
            }
            Expression::Range { register, negate, first, last } => registers
                .read(*register, first.len())
                .map(|bytes| (first..=last).contains(&&bytes) != *negate),
            Expression::Xtables { name, revision, info } => xtables::matches(name, *revision, info, packet),
            Expression::Unknown => {
                registers = Registers::default();
                None
            }
        };
        matched = matched.min(matches.into());
        if matched == Match::No {
            break;
        }
    }
    (matched, Vec::new())
}

impl Comparison {
    fn matches(self, left: &[u8], right: &[u8]) -> bool {
        match self {
            Self::Equal => left == right,
            Self::NotEqual => left != right,
            Self::Less => left < right,
            Self::LessOrEqual => left <= right,
            Self::Greater => left > right,
            Self::GreaterOrEqual => left >= right,
        }
    }
}

impl Set {
    /// Looks up a register's value in the set. Returns `None` if the result is unknown, and `Some(None)` if no match.
    fn find(&self, registers: &Registers, register: usize) -> Option<Option<&Element>> {
        let Some(first) = self.elements.first() else { return Some(None) };
        let key = registers.read(register, first.key.len())?;
        if !self.has_intervals {
            return Some(self.elements.iter().find(|element| element.key == key));
        }
        let before = self.elements.iter().filter(|element| element.key <= key);
        let nearest = before.max_by_key(|element| (&element.key, !element.ends_interval));
        Some(nearest.filter(|element| !element.ends_interval))
    }
}

struct Registers([Option<u8>; 80]);

impl Default for Registers {
    fn default() -> Self {
        Self([None; 80])
    }
}

impl Registers {
    fn read(&self, offset: usize, length: usize) -> Option<Vec<u8>> {
        self.0.get(offset..)?.get(..length)?.iter().copied().collect()
    }

    /// Writes a value, padded to whole registers. An unknown value is assumed to be as long as the longest field.
    fn write(&mut self, offset: usize, value: Option<Vec<u8>>) {
        let length = value.as_ref().map_or(16, |value| value.len().next_multiple_of(4));
        for (index, slot) in self.0.iter_mut().skip(offset).take(length).enumerate() {
            *slot = value.as_ref().map(|value| value.get(index).copied().unwrap_or(0));
        }
    }
}
