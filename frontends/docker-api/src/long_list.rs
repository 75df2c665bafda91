//! Streams lists of thousands of objects. Each chunk is serialized while the client reads the previous one, so the
//! JSON of a whole list is never in memory.

use crate::reply::{CHUNK_BYTES, CHUNK_CAPACITY, Reply};
use bytes::Bytes;
use rswarm_formats::docker::value::Value;

/// A list with more objects starts with the buffer for a whole chunk, instead of copying its text as that grows.
const SHORT_LIST_MAX: usize = 200;

/// A JSON array that is serialized incrementally, in chunks.
struct ChunkedJsonArray<I> {
    values: I,
    /// The most recently serialized chunk.
    chunk: String,
    has_items: bool,
    is_complete: bool,
}

impl Reply {
    /// A list of objects in Docker's JSON.
    pub(crate) fn list(values: impl Iterator<Item = Value> + Send + 'static) -> Self {
        let (_, count_max) = values.size_hint();
        let is_short = count_max.is_some_and(|count| count <= SHORT_LIST_MAX);
        let mut chunk = String::with_capacity(if is_short { 0 } else { CHUNK_CAPACITY });
        chunk.push('[');

        let mut list = ChunkedJsonArray { values, chunk, has_items: false, is_complete: false };
        list.write();
        if list.is_complete {
            return Self::with_content_type("application/json", list.chunk);
        }
        Self::chunked("application/json", list)
    }
}

impl<I: Iterator<Item = Value>> ChunkedJsonArray<I> {
    /// Writes until the chunk is full or the list is complete.
    fn write(&mut self) {
        while self.chunk.len() < CHUNK_BYTES {
            let Some(value) = self.values.next() else {
                self.chunk.push(']');
                self.is_complete = true;
                return;
            };
            if self.has_items {
                self.chunk.push(',');
            }
            self.has_items = true;
            value.write_json(&mut self.chunk);
        }
    }
}

impl<I: Iterator<Item = Value>> Iterator for ChunkedJsonArray<I> {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.chunk.is_empty() && !self.is_complete {
            self.chunk.reserve(CHUNK_CAPACITY);
            self.write();
        }
        let chunk = std::mem::take(&mut self.chunk);
        (!chunk.is_empty()).then(|| chunk.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::send_chunks;
    use http_body_util::BodyExt;
    use std::sync::Arc;
    use std::time::Duration;
    use tokio::sync::mpsc;

    #[tokio::test]
    async fn a_list_arrives_as_if_it_was_written_at_once() {
        for count in [0, 1, 2, 100_000_u32] {
            let values: Vec<Value> = (0..count).map(Value::from).collect();
            let whole = Value::List(values.clone()).to_json();
            let reply = Reply::list(values.into_iter());
            let arrived = reply.0.into_body().collect().await.expect("it is whole").to_bytes();
            assert!(arrived == whole, "the list of {count} differs");
        }
    }

    #[tokio::test]
    async fn a_list_that_is_not_read_does_not_stay_in_memory() {
        let text: Arc<str> = "an object".into();
        let held = text.clone();
        let values = std::iter::repeat_with(move || Value::from(&*held));
        let list = ChunkedJsonArray { values, chunk: String::new(), has_items: false, is_complete: false };
        let (sender, mut receiver) = mpsc::channel(1);
        tokio::spawn(send_chunks(list, Duration::from_millis(20), sender));
        while Arc::strong_count(&text) > 1 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(receiver.recv().await.is_some_and(|chunk| chunk.is_ok()));
        assert!(receiver.recv().await.is_some_and(|broken| broken.is_err()), "it does not look complete");
    }
}
