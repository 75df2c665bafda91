//! Lets a busy Tokio task wait cheaply for a rare event, such as shutdown. Polling a channel or a cancellation token
//! takes a lock that all threads share, and a connection is polled several times for each request.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

struct Signal {
    is_woken: AtomicBool,
    task: Waker,
}

/// Awaits a future, but polls it again only after it has called its waker, or the waker has changed.
pub(crate) async fn poll_when_woken<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let mut signal: Option<Arc<Signal>> = None;
    poll_fn(|cx| {
        if signal
            .as_ref()
            .is_some_and(|it| !it.is_woken.load(Ordering::Acquire) && it.task.will_wake(cx.waker()))
        {
            return Poll::Pending;
        }
        let signal = signal.insert(Arc::new(Signal { is_woken: false.into(), task: cx.waker().clone() }));
        future.as_mut().poll(&mut Context::from_waker(&signal.clone().into()))
    })
    .await
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_event_wakes_the_task_that_polled_last() {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let mut event = Box::pin(poll_when_woken(receiver));
        assert!(event.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let waiting = tokio::spawn(event);
        tokio::task::yield_now().await;
        sender.send(7).expect("it is awaited");
        let received = tokio::time::timeout(std::time::Duration::from_secs(20), waiting).await;
        assert_eq!(received.expect("in time").expect("no panic"), Ok(7));
    }
}
