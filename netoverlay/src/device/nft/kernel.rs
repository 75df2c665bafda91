//! Sends nftables transactions to the kernel, and queries its state.

use super::{
    Chain, Family, Ruleset, Set, Table,
    encode::{
        ELEMENTS_LIST, ELEMENTS_SET, ELEMENTS_TABLE, GET_CHAIN, GET_ELEMENTS, GET_RULE, GET_SET, GET_TABLE,
        SET_NAME, SET_TABLE, TABLE_NAME, TABLE_USERDATA, Transaction,
    },
};
use crate::device::{
    Result,
    netlink::{NLM_F_DUMP, Socket, Writer, attribute, attributes, parse_string},
    netns::Netns,
};

/// The numbers of nftables objects in a namespace, summed over all tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FilterSize {
    /// The number of tables.
    pub tables: usize,
    /// The number of chains.
    pub chains: usize,
    /// The number of rules.
    pub rules: usize,
    /// Sets and maps, including anonymous ones.
    pub sets: usize,
    /// Elements of all sets and maps.
    pub elements: usize,
}

/// The packet filter of one namespace. Each change is an atomic transaction, so no packet sees a partial update.
/// Calls block until the kernel has responded, which takes a few milliseconds at most.
#[derive(Debug)]
pub struct Nft {
    pub(super) socket: Socket,
}

impl Nft {
    /// Opens the packet filter of `netns`.
    pub fn open(netns: &Netns) -> Result<Self> {
        Ok(Self { socket: Socket::open(netns, libc::NETLINK_NETFILTER)? })
    }

    /// Creates or replaces each table of the ruleset; other tables are left alone.
    pub fn replace(&self, ruleset: &Ruleset) -> Result<()> {
        let mut transaction = Transaction::begin();
        for table in &ruleset.tables {
            transaction.replace_table(table, &fingerprint(table));
        }
        if ruleset.tables.is_empty() { Ok(()) } else { self.socket.transact(&transaction.finish()) }
    }

    /// Like [`Nft::replace`] for one table, but does nothing if the last replacement was identical. Returns whether
    /// anything was sent. Later changes by other programs are not detected.
    pub fn ensure_table(&self, table: &Table) -> Result<bool> {
        if self.userdata(table.family, &table.name)?.is_some_and(|existing| existing == fingerprint(table)) {
            return Ok(false);
        }
        let mut transaction = Transaction::begin();
        transaction.replace_table(table, &fingerprint(table));
        self.socket.transact(&transaction.finish())?;
        Ok(true)
    }

    /// Replaces the rules of an existing chain.
    pub fn replace_rules(&self, family: Family, table: &str, chain: &Chain) -> Result<()> {
        let mut transaction = Transaction::begin();
        transaction.replace_rules(family, table, chain);
        self.socket.transact(&transaction.finish())
    }

    /// Replaces the elements of an existing set or map.
    pub fn replace_elements(&self, family: Family, table: &str, set: &Set) -> Result<()> {
        let mut transaction = Transaction::begin();
        transaction.replace_elements(family, table, set);
        self.socket.transact(&transaction.finish())
    }

    /// Deletes a table, if it exists.
    pub fn remove(&self, family: Family, table: &str) -> Result<()> {
        let mut transaction = Transaction::begin();
        transaction.clear_table(family, table);
        self.socket.transact(&transaction.finish())
    }

    /// The existing tables.
    pub fn tables(&self) -> Result<Vec<(Family, String)>> {
        let mut tables = Vec::new();
        for family in [Family::Inet, Family::Ip, Family::Ip6] {
            self.socket.dump(&request(GET_TABLE, family, "list tables"), |attributes| {
                if let Some(name) = attribute(attributes, TABLE_NAME) {
                    tables.push((family, parse_string(name)));
                }
            })?;
        }
        Ok(tables)
    }

    /// Counts the tables, chains, rules, sets and set elements in the namespace.
    pub fn size(&self) -> Result<FilterSize> {
        let mut size = FilterSize { tables: self.tables()?.len(), ..FilterSize::default() };
        for family in [Family::Inet, Family::Ip, Family::Ip6] {
            self.socket.dump(&request(GET_CHAIN, family, "list chains"), |_| size.chains += 1)?;
            self.socket.dump(&request(GET_RULE, family, "list rules"), |_| size.rules += 1)?;
            let mut sets = Vec::new();
            self.socket.dump(&request(GET_SET, family, "list sets"), |message| {
                let name = |kind| attribute(message, kind).map(parse_string).unwrap_or_default();
                sets.push((name(SET_TABLE), name(SET_NAME)));
            })?;
            size.sets += sets.len();
            for (table, set) in sets {
                self.socket.dump(&elements_request(family, &table, &set), |message| {
                    let list = attribute(message, ELEMENTS_LIST).unwrap_or_default();
                    size.elements += attributes(list).count();
                })?;
            }
        }
        Ok(size)
    }

    fn userdata(&self, family: Family, table: &str) -> Result<Option<Vec<u8>>> {
        let mut userdata = None;
        self.socket.dump(&request(GET_TABLE, family, "list tables"), |attributes| {
            if attribute(attributes, TABLE_NAME).is_some_and(|name| parse_string(name) == table) {
                userdata = Some(attribute(attributes, TABLE_USERDATA).unwrap_or_default().to_vec());
            }
        })?;
        Ok(userdata)
    }
}

impl Drop for Nft {
    fn drop(&mut self) {
        self.socket.close_in_background();
    }
}

pub(super) fn elements_request(family: Family, table: &str, set: &str) -> Writer {
    let mut request = Writer::default();
    request.message(GET_ELEMENTS, NLM_F_DUMP, family.number(), 0, "list elements", |w| {
        w.put_string(ELEMENTS_TABLE, table);
        w.put_string(ELEMENTS_SET, set);
    });
    request
}

pub(super) fn request(kind: u16, family: Family, label: &str) -> Writer {
    let mut request = Writer::default();
    request.message(kind, NLM_F_DUMP, family.number(), 0, label, |_| {});
    request
}

/// A hash of the table's text form (128-bit FNV-1a), which is stored with the table.
fn fingerprint(table: &Table) -> [u8; 16] {
    let hash =
        table.to_string().bytes().fold(0x6c62_272e_07bb_0142_62b8_2175_6295_c58d_u128, |hash, byte| {
            (hash ^ u128::from(byte)).wrapping_mul(0x0000_0000_0100_0000_0000_0000_0000_013b)
        });
    hash.to_be_bytes()
}
