//! The last answer to a question that many clients ask, so that their number makes no difference to the cluster.

use rswarm_client::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long an answer counts as new. More frequent requests get the same one.
const NEW_FOR: Duration = Duration::from_secs(1);

/// The last answer, with its time.
pub(super) struct Recent<T>(Mutex<Option<(Instant, Arc<T>)>>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> Recent<T> {
    /// The last answer, or a new one. Clients that ask meanwhile wait for it.
    pub(super) async fn get(&self, ask: impl Future<Output = Result<T, Error>>) -> Result<Arc<T>, Error> {
        let mut last = self.0.lock().await;
        if let Some((at, answer)) = &*last
            && at.elapsed() < NEW_FOR
        {
            return Ok(answer.clone());
        }
        let answer = Arc::new(ask.await?);
        *last = Some((Instant::now(), answer.clone()));
        Ok(answer)
    }
}
