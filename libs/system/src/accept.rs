//! The accept loop of the API servers.

use std::io;
use std::time::Duration;

/// `accept` mostly fails because there are too many open files, and others need time to close.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Waits for the next connection, and retries after errors. `socket` names the listener in the log. Cancel safe, if
/// `accept` is.
pub async fn next_connection<T, F>(socket: &str, mut accept: impl FnMut() -> F) -> T
where
    F: Future<Output = io::Result<T>>,
{
    let mut has_failed = false;
    loop {
        match accept().await {
            Ok(connection) => return connection,
            Err(error) => {
                if !has_failed {
                    tracing::warn!(%error, "cannot accept a connection on {socket}; retrying");
                }
                has_failed = true;
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_failed_accept_is_retried_after_a_pause() {
        let too_many_files = || Err(io::Error::from(rustix::io::Errno::MFILE));
        let mut results = [too_many_files(), too_many_files(), Ok("client")].into_iter();
        let started_at = tokio::time::Instant::now();
        let connection = next_connection("a test", || std::future::ready(results.next().unwrap())).await;
        assert_eq!((connection, started_at.elapsed()), ("client", 2 * RETRY_DELAY));
    }
}
