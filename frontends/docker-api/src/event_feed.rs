//! A feed of live cluster events that all clients share: there is one stream from the daemon, and each event is
//! converted once. Clients that request past events, or read too slowly, get their own stream.

use crate::event::Event;
use crate::{Failure, pb};
use std::sync::Arc;
use tokio::sync::{Mutex, broadcast};
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

/// The maximum number of messages by which a client may lag.
const LAG_MAX: usize = 256;

/// A message to all clients.
#[derive(Clone)]
pub(crate) enum Update {
    Events(Arc<Vec<Event>>),
    /// The stream failed with this error message.
    Broken(Arc<str>),
}

type SharedSender = Arc<Mutex<Option<broadcast::Sender<Update>>>>;

/// The shared stream, which stays open while it has subscribers.
#[derive(Default)]
pub(crate) struct EventFeed(SharedSender);

impl EventFeed {
    /// Subscribes to the feed. The first subscriber opens the stream with `open`. Some events may predate the call.
    pub(crate) async fn join<S>(
        &self,
        open: impl Future<Output = Result<S, Failure>>,
    ) -> Result<broadcast::Receiver<Update>, Failure>
    where
        S: Stream<Item = Result<pb::EventBatch, Status>> + Send + Unpin + 'static,
    {
        let mut shared = self.0.lock().await;
        if let Some(sender) = &*shared {
            return Ok(sender.subscribe());
        }
        let events = open.await?;
        let (sender, receiver) = broadcast::channel(LAG_MAX);
        *shared = Some(sender.clone());
        tokio::spawn(forward(self.0.clone(), events, sender));
        Ok(receiver)
    }
}

/// Forwards events until the stream ends or the last client disconnects.
async fn forward<S>(shared: SharedSender, mut events: S, sender: broadcast::Sender<Update>)
where
    S: Stream<Item = Result<pb::EventBatch, Status>> + Unpin,
{
    let broken = loop {
        let batch = tokio::select! {
            () = sender.closed() => {
                let mut shared = shared.lock().await;
                // Another client may have joined meanwhile.
                if sender.receiver_count() == 0 {
                    *shared = None;
                    return;
                }
                continue;
            }
            batch = events.next() => batch,
        };
        match batch {
            Some(Ok(batch)) => {
                let events = batch.events.iter().filter_map(Event::read).collect();
                let _ = sender.send(Update::Events(Arc::new(events)));
            }
            Some(Err(status)) => break Some(status),
            None => break None,
        }
    };
    // Clear the shared sender, so that the next client opens a new stream.
    *shared.lock().await = None;
    if let Some(status) = broken {
        let _ = sender.send(Update::Broken(status.message().into()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    type Sent = Result<pb::EventBatch, Status>;

    /// A stream for the feed, with the sender of its events.
    fn stream() -> (mpsc::Sender<Sent>, ReceiverStream<Sent>) {
        let (sender, receiver) = mpsc::channel(8);
        (sender, ReceiverStream::new(receiver))
    }

    async fn update(sender: &mpsc::Sender<Sent>, index: u64) {
        let event = pb::Event { index, r#type: "service".into(), ..Default::default() };
        let batch = pb::EventBatch { events: vec![event], ..Default::default() };
        sender.send(Ok(batch)).await.expect("the feed reads");
    }

    async fn received(client: &mut broadcast::Receiver<Update>) -> Vec<u64> {
        match client.recv().await.expect("the feed goes on") {
            Update::Events(events) => events.iter().map(|event| event.index).collect(),
            Update::Broken(message) => panic!("{message}"),
        }
    }

    #[tokio::test]
    async fn clients_share_a_stream_until_the_last_is_gone() {
        let feed = EventFeed::default();
        let (sender, events) = stream();
        let mut first = feed.join(async { Ok(events) }).await.expect("it opens");
        let none = async { Err::<ReceiverStream<Sent>, _>(Failure::invalid("another stream was opened")) };
        let mut second = feed.join(none).await.expect("it shares the stream of the first");
        update(&sender, 7).await;
        assert_eq!((received(&mut first).await, received(&mut second).await), (vec![7], vec![7]));
        drop(first);
        update(&sender, 8).await;
        assert_eq!(received(&mut second).await, [8]);
        drop(second);
        sender.closed().await;
        let (sender, events) = stream();
        let mut third = feed.join(async { Ok(events) }).await.expect("it opens another");
        update(&sender, 9).await;
        assert_eq!(received(&mut third).await, [9]);
    }

    #[tokio::test]
    async fn clients_learn_that_the_stream_has_broken_and_the_next_opens_another() {
        let feed = EventFeed::default();
        let (sender, events) = stream();
        let mut first = feed.join(async { Ok(events) }).await.expect("it opens");
        sender.send(Err(Status::unavailable("lost"))).await.expect("the feed reads");
        let broken = first.recv().await.expect("a last message");
        assert!(matches!(broken, Update::Broken(message) if &*message == "lost"));
        let (sender, events) = stream();
        let mut next = feed.join(async { Ok(events) }).await.expect("it opens another");
        update(&sender, 3).await;
        assert_eq!(received(&mut next).await, [3]);
    }
}
