//! CNAME chains. Stub resolvers do not follow them, so a response includes the target's records (RFC 1034, 3.6.2).

use hickory_proto::{
    op::{Message, Query},
    rr::{Name, RData, Record, rdata::CNAME},
};

use super::{Resolution, TTL, Transport, build_response};

/// The maximum length of a CNAME chain. The limit also breaks loops.
const TARGETS_MAX: usize = 8;
/// The TC flag in the third byte of a message.
const TRUNCATED: u8 = 0x02;

/// The overlay CNAME records that were followed while resolving a query.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CnameChain {
    pub(super) targets: Vec<Name>,
}

impl CnameChain {
    /// Rewrites the container's query to ask the upstream DNS server for the chain's last target.
    pub fn upstream_query(&self, query_bytes: &[u8]) -> Option<Vec<u8>> {
        let mut request = Message::from_vec(query_bytes).ok()?;
        let query = request.queries.first_mut()?;
        *query = Query::query(self.last_name(query).clone(), query.query_type());
        request.to_vec().ok()
    }

    /// The response to the container's query, from the response to [`CnameChain::upstream_query`].
    pub fn response(&self, query_bytes: &[u8], upstream: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let request = Message::from_vec(query_bytes).ok()?;
        let upstream = Message::from_vec(upstream).ok()?;
        let records = self.records(request.queries.first()?).chain(upstream.answers).collect();
        let Resolution::Reply(mut reply) =
            build_response(&request, upstream.metadata.response_code, records, transport)
        else {
            return None;
        };
        if upstream.metadata.truncation {
            *reply.get_mut(2)? |= TRUNCATED;
        }
        Some(reply)
    }

    pub(super) fn is_full(&self) -> bool {
        self.targets.len() >= TARGETS_MAX
    }

    pub(super) fn last_name<'a>(&'a self, query: &'a Query) -> &'a Name {
        self.targets.last().unwrap_or(query.name())
    }

    pub(super) fn records<'a>(&'a self, query: &'a Query) -> impl Iterator<Item = Record> {
        let links = std::iter::once(query.name()).chain(&self.targets).zip(&self.targets);
        links.map(|(name, target)| Record::from_rdata(name.clone(), TTL, RData::CNAME(CNAME(target.clone()))))
    }
}
