//! Briefly caches the result of a query, so that the load on the cluster does not grow with the number of clients.

use rswarm_client::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long a cached result stays fresh.
const TTL: Duration = Duration::from_secs(1);

/// The cached result and when it was fetched.
pub(super) struct TtlCache<T>(Mutex<Option<(Instant, Arc<T>)>>);

impl<T> Default for TtlCache<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> TtlCache<T> {
    /// Returns the cached result or fetches a new one. Concurrent callers wait for the same fetch.
    pub(super) async fn get(&self, request: impl Future<Output = Result<T, Error>>) -> Result<Arc<T>, Error> {
        let mut last = self.0.lock().await;
        if let Some((at, response)) = &*last
            && at.elapsed() < TTL
        {
            return Ok(response.clone());
        }
        let response = Arc::new(request.await?);
        *last = Some((Instant::now(), response.clone()));
        Ok(response)
    }
}
