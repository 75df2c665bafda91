//! Predicts whether the host's nftables rules stop a packet, by interpreting them as the kernel would.
//!
//! A chain's policy alone is not enough: firewalld has an accept policy but ends in a reject rule. For any condition
//! that cannot be evaluated (an unknown address, a rate limit, an unfamiliar expression), both outcomes are explored.
//! A packet is reported as blocked only if no path accepts it.

use std::collections::BTreeMap;

use self::rule::Match;
pub use self::{
    packet::{Interface, Packet},
    rule::{Comparison, Element, Expression, Load, Set, Verdict},
};

mod packet;
mod rule;
mod xtables;

/// The netfilter input hook (`NF_INET_LOCAL_IN`).
pub const HOOK_INPUT: u32 = 1;
/// The netfilter forward hook (`NF_INET_FORWARD`).
pub const HOOK_FORWARD: u32 = 2;

/// An nftables table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Table {
    /// The address family: `inet`, `ip` or `ip6`.
    pub family: String,
    /// The table's name.
    pub name: String,
    /// The table's chains, by name.
    pub chains: BTreeMap<String, Chain>,
    /// The table's sets and maps by name. A set that is missing here is treated as having unknown contents.
    pub sets: BTreeMap<String, Set>,
}

/// A chain of rules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Chain {
    /// The hook of a base chain.
    pub hook: Option<u32>,
    /// Whether the chain has the type `nat`.
    pub is_nat: bool,
    /// Whether the chain's default policy is `drop`.
    pub drops_by_default: bool,
    /// The chain's rules, in evaluation order.
    pub rules: Vec<Vec<Expression>>,
}

/// The first base chain at `hook` that certainly stops `packet`, with its table.
pub fn blocking_chain<'a>(tables: &'a [Table], hook: u32, packet: &Packet) -> Option<(&'a Table, &'a str)> {
    let family = if packet.is_ipv6 { "ip6" } else { "ip" };
    tables.iter().filter(|table| table.family == "inet" || table.family == family).find_map(|table| {
        let mut walk = ChainEvaluator { table, packet, visited: BTreeMap::new() };
        let mut base = table.chains.iter().filter(|(_, chain)| chain.hook == Some(hook) && !chain.is_nat);
        let (name, _) = base.find(|(name, chain)| {
            let outcome = walk.evaluate_chain(name);
            !outcome.may_accept && (chain.drops_by_default || !outcome.may_return)
        })?;
        Some((table, name.as_str()))
    })
}

/// The possible results of a chain, other than a drop.
#[derive(Debug, Clone, Copy, Default)]
struct ChainOutcome {
    may_accept: bool,
    may_return: bool,
}

struct ChainEvaluator<'a> {
    table: &'a Table,
    packet: &'a Packet,
    visited: BTreeMap<&'a str, ChainOutcome>,
}

impl<'a> ChainEvaluator<'a> {
    fn evaluate_chain(&mut self, name: &'a str) -> ChainOutcome {
        const UNKNOWN: ChainOutcome = ChainOutcome { may_accept: true, may_return: true };
        if let Some(outcome) = self.visited.get(name) {
            return *outcome;
        }
        // Treat a missing chain or a loop as unknown. A ruleset that was dumped during a change can have either.
        let Some(chain) = self.table.chains.get(name) else { return UNKNOWN };
        self.visited.insert(name, UNKNOWN);
        let mut outcome = ChainOutcome::default();
        let falls_through = chain.rules.iter().all(|rule| {
            let (matched, verdicts) = rule::evaluate(rule, self.packet, &self.table.sets);
            let mut continues = matched != Match::Yes || verdicts.is_empty();
            for verdict in verdicts {
                continues |= self.apply_verdict(verdict, &mut outcome);
            }
            continues
        });
        outcome.may_return |= falls_through;
        self.visited.insert(name, outcome);
        outcome
    }

    /// Adds the effect of a verdict to `outcome`; `true` if the packet may reach the next rule.
    fn apply_verdict(&mut self, verdict: &'a Verdict, outcome: &mut ChainOutcome) -> bool {
        match verdict {
            Verdict::Continue => return true,
            Verdict::Drop => {}
            Verdict::Accept => outcome.may_accept = true,
            Verdict::Return => outcome.may_return = true,
            Verdict::Jump(target) => {
                let inner = self.evaluate_chain(target);
                outcome.may_accept |= inner.may_accept;
                return inner.may_return;
            }
            Verdict::Goto(target) => {
                let inner = self.evaluate_chain(target);
                outcome.may_accept |= inner.may_accept;
                outcome.may_return |= inner.may_return;
            }
        }
        false
    }
}
