//! Reads the rules that any program has installed, for [`packet_filter`](crate::decide::packet_filter). Attributes
//! are numbered as in the kernel's header `linux/netfilter/nf_tables.h`.

use super::{
    Family, Nft,
    encode::{
        CHAIN_HOOK, CHAIN_NAME, CHAIN_POLICY, CHAIN_TABLE, CHAIN_TYPE, ELEMENTS_LIST, GET_CHAIN, GET_RULE,
        GET_SET, GET_TABLE, HOOK_NUMBER, RULE_CHAIN, RULE_EXPRESSIONS, RULE_TABLE, SET_FLAGS, SET_NAME,
        SET_TABLE, TABLE_NAME,
    },
    kernel::{elements_request, request},
};
use crate::{
    decide::packet_filter::{Chain, Comparison, Element, Expression, Load, Set, Table, Verdict},
    device::{
        Result,
        netlink::{attribute, attributes, parse_string, parse_u32},
    },
};

/// The maximum number of elements read from an nftables set. Larger sets, such as block lists, are treated as having
/// unknown contents.
const ELEMENTS_MAX: usize = 4096;
const TABLE_FLAGS: u16 = 2;
const TABLE_DORMANT: u32 = 1;
const SET_INTERVAL: u32 = 4;
const FAMILIES: [Family; 3] = [Family::Inet, Family::Ip, Family::Ip6];

impl Nft {
    /// All active tables with their chains and rules, but without their sets.
    pub fn rules(&self) -> Result<Vec<Table>> {
        let mut all = Vec::new();
        for family in FAMILIES {
            let mut tables: Vec<Table> = Vec::new();
            self.socket.dump(&request(GET_TABLE, family, "list tables"), |message| {
                if u32_attribute(message, TABLE_FLAGS).unwrap_or(0) & TABLE_DORMANT == 0 {
                    let name = string_attribute(message, TABLE_NAME);
                    tables.push(Table { family: family.to_string(), name, ..Table::default() });
                }
            })?;
            self.socket.dump(&request(GET_CHAIN, family, "list chains"), |message| {
                let chain = Chain {
                    hook: attribute(message, CHAIN_HOOK).and_then(|hook| u32_attribute(hook, HOOK_NUMBER)),
                    is_nat: string_attribute(message, CHAIN_TYPE) == "nat",
                    drops_by_default: u32_attribute(message, CHAIN_POLICY) == Some(0),
                    rules: Vec::new(),
                };
                let table = string_attribute(message, CHAIN_TABLE);
                if let Some(table) = tables.iter_mut().find(|other| other.name == table) {
                    table.chains.insert(string_attribute(message, CHAIN_NAME), chain);
                }
            })?;
            self.socket.dump(&request(GET_RULE, family, "list rules"), |message| {
                let table = string_attribute(message, RULE_TABLE);
                let table = tables.iter_mut().find(|other| other.name == table);
                if let Some(chain) =
                    table.and_then(|table| table.chains.get_mut(&string_attribute(message, RULE_CHAIN)))
                {
                    chain.rules.push(decode_rule(attribute(message, RULE_EXPRESSIONS).unwrap_or_default()));
                }
            })?;
            all.extend(tables);
        }
        Ok(all)
    }

    /// Reads the sets of each table into `tables`, skipping sets that cannot be interpreted.
    pub fn read_sets(&self, tables: &mut [Table]) -> Result<()> {
        for family in FAMILIES {
            let mut listed_sets = Vec::new();
            self.socket.dump(&request(GET_SET, family, "list sets"), |payload| {
                listed_sets.push((
                    string_attribute(payload, SET_TABLE),
                    string_attribute(payload, SET_NAME),
                    u32_attribute(payload, SET_FLAGS),
                ));
            })?;
            for (table, name, flags) in listed_sets {
                let is_owning_table =
                    |other: &&mut Table| other.name == table && other.family == family.to_string();
                let Some(owner) = tables.iter_mut().find(is_owning_table) else { continue };
                let mut set =
                    Set { has_intervals: flags.unwrap_or(0) & SET_INTERVAL != 0, elements: Vec::new() };
                let mut is_complete = true;
                let dumped = self.socket.dump(&elements_request(family, &table, &name), |payload| {
                    for (_, payload) in attributes(attribute(payload, ELEMENTS_LIST).unwrap_or_default()) {
                        match decode_element(payload).filter(|_| set.elements.len() < ELEMENTS_MAX) {
                            Some(element) => set.elements.push(element),
                            None => is_complete = false,
                        }
                    }
                });
                // Ignore a failed dump, because the set may have been deleted since it was listed.
                if dumped.is_ok() && is_complete {
                    owner.sets.insert(name, set);
                }
            }
        }
        Ok(())
    }
}

fn decode_rule(expressions: &[u8]) -> Vec<Expression> {
    let decoded = attributes(expressions).filter_map(|(_, item)| {
        let name = string_attribute(item, 1);
        let data = attribute(item, 2).unwrap_or_default();
        let has_no_effect = matches!(name.as_str(), "counter" | "log")
            || (name == "target"
                && matches!(string_attribute(data, 1).as_str(), "LOG" | "NFLOG" | "TCPMSS" | "MARK"));
        (!has_no_effect).then(|| decode_expression(&name, data).unwrap_or(Expression::Unknown))
    });
    decoded.collect()
}

fn decode_expression(name: &str, data: &[u8]) -> Option<Expression> {
    let int = |kind| u32_attribute(data, kind);
    let value = |kind| Some(attribute(attribute(data, kind)?, 1)?.to_vec());
    // Registers 1 to 4 are 16 bytes each, and alias the 4-byte registers numbered from 8.
    let register =
        |kind| int(kind).map(|number| number as usize).map(|n| if n < 8 { n * 16 } else { (n - 4) * 4 });
    Some(match name {
        "meta" => Expression::Load { register: register(1)?, load: Load::Meta(int(2)?) },
        "ct" => Expression::Load { register: register(1)?, load: Load::Conntrack(int(2)?) },
        "payload" => {
            let load = Load::Payload { base: int(2)?, offset: int(3)? as usize, length: int(4)? as usize };
            Expression::Load { register: register(1)?, load }
        }
        "cmp" => {
            use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
            let comparison =
                *[Equal, NotEqual, Less, LessOrEqual, Greater, GreaterOrEqual].get(int(2)? as usize)?;
            Expression::Compare { register: register(1)?, comparison, value: value(3)? }
        }
        "range" => Expression::Range {
            register: register(1)?,
            negate: int(2)? != 0,
            first: value(3)?,
            last: value(4)?,
        },
        "bitwise" => {
            Expression::Bitwise { from: register(1)?, to: register(2)?, mask: value(4)?, xor: value(5)? }
        }
        "lookup" if int(3).unwrap_or(0) == 0 => Expression::Lookup {
            register: register(2)?,
            set: string_attribute(data, 1),
            negate: int(5).unwrap_or(0) & 1 != 0,
            is_verdict_map: int(3).is_some(),
        },
        "match" => Expression::Xtables {
            name: string_attribute(data, 1),
            revision: int(2)?,
            info: attribute(data, 3)?.to_vec(),
        },
        "immediate" => Expression::Verdict(decode_verdict(attribute(data, 2)?)?),
        "reject" => Expression::Verdict(Verdict::Drop),
        "target" if string_attribute(data, 1) == "REJECT" => Expression::Verdict(Verdict::Drop),
        // Another program or an unknown extension decides the verdict, so assume that it accepts.
        "queue" | "target" | "synproxy" => Expression::Verdict(Verdict::Accept),
        _ => return None,
    })
}

fn decode_verdict(data: &[u8]) -> Option<Verdict> {
    let verdict = attribute(data, 2)?;
    Some(match u32_attribute(verdict, 1)? as i32 {
        0 => Verdict::Drop,
        -1 | -2 => Verdict::Continue,
        -3 => Verdict::Jump(string_attribute(verdict, 2)),
        -4 => Verdict::Goto(string_attribute(verdict, 2)),
        -5 => Verdict::Return,
        _ => Verdict::Accept,
    })
}

/// Decodes a set element. Returns `None` for a catch-all element, which has no key, and for a range of concatenated
/// keys.
fn decode_element(payload: &[u8]) -> Option<Element> {
    const KEY_END: u16 = 10;
    let key =
        attribute(attribute(payload, 1)?, 1).filter(|_| attribute(payload, KEY_END).is_none())?.to_vec();
    let ends_interval = u32_attribute(payload, 3).unwrap_or(0) & 1 != 0;
    Some(Element { key, ends_interval, verdict: attribute(payload, 2).and_then(decode_verdict) })
}

fn string_attribute(bytes: &[u8], kind: u16) -> String {
    attribute(bytes, kind).map(parse_string).unwrap_or_default()
}

fn u32_attribute(bytes: &[u8], kind: u16) -> Option<u32> {
    attribute(bytes, kind).map(parse_u32)
}
