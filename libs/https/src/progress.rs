//! Upload progress, which tells a slow connection from a stalled one.

use bytes::{Buf, Bytes};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A request extension that counts the bytes of the body that have been written to the connection.
#[derive(Clone, Debug, Default)]
pub struct SentBytes(pub Arc<AtomicUsize>);

pub(crate) struct CountedBody {
    pub bytes: Bytes,
    pub sent: SentBytes,
}

impl Buf for CountedBody {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.sent.0.fetch_add(count, Ordering::Relaxed);
        self.bytes.advance(count);
    }
}
