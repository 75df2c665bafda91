//! The channel that carries routes from the agent to the gateway reconciler, and acknowledgments back.
//!
//! The leader stops a task once all nodes have acknowledged a table that omits the task. A node therefore acknowledges
//! a table only after its gateway has stopped sending requests to that task.

use super::Routes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long the agent waits for the gateway to apply new routes. An unresponsive gateway must not block endpoint table
/// updates to the overlay.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);

/// The sending half of the channel, held by the agent.
pub struct RouteSender {
    routes: watch::Sender<Arc<Routes>>,
    applied: watch::Receiver<Arc<Routes>>,
}

/// The receiving half of the channel, held by the gateway reconciler.
pub struct RouteReceiver {
    pub(super) routes: watch::Receiver<Arc<Routes>>,
    applied: watch::Sender<Arc<Routes>>,
}

/// Creates both ends of the channel.
pub fn channel() -> (RouteSender, RouteReceiver) {
    let (routes, latest) = watch::channel(Arc::default());
    let (sender, acknowledged) = watch::channel(Arc::default());
    (RouteSender { routes, applied: acknowledged }, RouteReceiver { routes: latest, applied: sender })
}

impl RouteSender {
    /// Sends new routes, and waits until the gateway has applied them. Does not wait if the gateway was already behind;
    /// see [`Self::wait_for_challenges`] to wait for ACME challenge responses.
    pub async fn send_and_wait(&self, routes: Routes) {
        let before = self.routes.borrow().clone();
        if *before == routes {
            return;
        }
        let was_current = Arc::ptr_eq(&before, &self.applied.borrow());
        let routes = Arc::new(routes);
        self.routes.send_replace(routes.clone());
        if was_current {
            let mut acknowledged = self.applied.clone();
            // The wait also ends if the gateway reconciler has stopped and closed the channel.
            let applied = async {
                acknowledged.wait_for(|acknowledged| Arc::ptr_eq(acknowledged, &routes)).await.is_ok()
            };
            if timeout(ACK_TIMEOUT, applied).await.is_err() {
                tracing::warn!(
                    "the gateway's routes are out of date; requests may reach tasks that are stopping"
                );
            }
        }
    }

    /// Whether the gateway has the ACME challenge responses of the latest routes.
    pub fn has_challenges(&self) -> bool {
        self.applied.borrow().has_challenges_of(&self.routes.borrow())
    }

    /// Resolves when the gateway has the ACME challenge responses of the latest routes.
    pub fn wait_for_challenges(&self) -> impl Future<Output = ()> + use<> {
        let latest = self.routes.borrow().clone();
        let mut acknowledged = self.applied.clone();
        async move {
            // An error means that the gateway reconciler has stopped, so there is nothing to wait for.
            let _ = acknowledged.wait_for(|acknowledged| acknowledged.has_challenges_of(&latest)).await;
        }
    }
}

impl RouteReceiver {
    /// Watches the routes that the gateway should have.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Routes>> {
        self.routes.clone()
    }

    /// Acknowledges that the gateway has applied these routes.
    pub fn acknowledge(&self, routes: Arc<Routes>) {
        self.applied.send_replace(routes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    fn routes(port: u16) -> Routes {
        Routes { ports: [port].into(), ..Routes::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_table_waits_for_the_gateway_unless_that_is_behind() {
        let (teller, listener) = channel();
        teller.send_and_wait(routes(1)).now_or_never().expect("the gateway does not run yet");
        listener.acknowledge(listener.routes.borrow().clone());
        teller.send_and_wait(routes(1)).now_or_never().expect("nothing is new");
        let latest = teller.send_and_wait(routes(2));
        tokio::pin!(latest);
        assert!(latest.as_mut().now_or_never().is_none());
        listener.acknowledge(listener.routes.borrow().clone());
        latest.await;
        // An unresponsive gateway delays only one table.
        teller.send_and_wait(routes(3)).await;
        teller.send_and_wait(routes(4)).now_or_never().expect("it is behind");
    }
}
