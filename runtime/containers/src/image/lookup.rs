//! Resolves an image reference to a digest. Mirrors are tried first, and every request has a timeout. A registry
//! that was slow to fail is skipped for a minute.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use rswarm_control::model;
use rswarm_control::rules::images::{FailureKind, LookupFailure};
use tokio::time::timeout;

use super::backoff::Backoff;
use super::pull::{BlockingWorkers, PullSource, pull_error};
use super::registry::{RepositoryClient, RequestError};
use super::{Digest, Error, Reference, RegistrySettings, Store};

/// The timeouts for resolving a reference at a registry and at a mirror. After a timeout, the next host is tried.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);
const MIRROR_RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a busy registry is asked again.
const RETRY_PERIOD: Duration = Duration::from_millis(2500);
/// The timeout for learning why a registry has refused.
const REASON_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for listing the image's platforms. Without the list, each node checks the platform itself.
const PLATFORMS_TIMEOUT: Duration = Duration::from_secs(2);
/// A registry is temporarily skipped only if a request took at least this long to fail, since fast failures delay
/// nothing.
const SLOW_FAILURE_THRESHOLD: Duration = Duration::from_millis(500);
/// How long a registry that was slow to fail is skipped, and how many such registries are tracked.
const SKIP_DURATION: Duration = Duration::from_secs(60);
const UNRESPONSIVE_MAX: usize = 1000;

/// An image name, resolved at its registry.
#[derive(Clone, Debug)]
pub struct ResolvedImage {
    /// The digest of the manifest, or of an index of manifests.
    pub digest: Digest,
    /// The platforms of the image, in order; empty if they are not known.
    pub platforms: Vec<model::Platform>,
    /// The registry or mirror that responded.
    pub host: String,
}

/// Registries that were slow to fail, with the time and the error.
#[derive(Clone, Debug, Default)]
pub struct UnresponsiveHosts(Arc<Mutex<BTreeMap<String, (Instant, String)>>>);

impl UnresponsiveHosts {
    /// The last error of a host that is currently being skipped.
    pub(super) fn error_message(&self, host: &str) -> Option<String> {
        let mut unresponsive = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        unresponsive.retain(|_, (since, _)| since.elapsed() < SKIP_DURATION);
        unresponsive.get(host).map(|(since, error_message)| {
            format!(
                "{error_message} (last attempt {} s ago; retrying after a minute)",
                since.elapsed().as_secs()
            )
        })
    }

    /// Marks a host as unresponsive if its request took at least `SLOW_FAILURE_THRESHOLD` to fail.
    pub(super) fn record_failure(&self, host: &str, waited: Duration, error_message: &str) {
        let mut unresponsive = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if waited >= SLOW_FAILURE_THRESHOLD && unresponsive.len() < UNRESPONSIVE_MAX {
            unresponsive.insert(host.to_owned(), (Instant::now(), error_message.to_owned()));
        }
    }

    /// Records that a host has responded.
    pub(super) fn record_success(&self, host: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(host);
    }
}

impl Store {
    /// Resolves a name at its registry to a digest and the image's platforms, so that all tasks of a service
    /// can run the same image.
    ///
    /// # Errors
    /// If the registry does not have the image, denies access, or times out.
    pub fn resolve_remote<'a>(
        &'a self,
        reference: &'a Reference,
        registries: &'a RegistrySettings,
    ) -> BoxFuture<'a, Result<ResolvedImage, LookupFailure>> {
        // Boxed, so that the future is compiled once here instead of in every crate that awaits it.
        Box::pin(self.resolve_at_any_host(reference, registries))
    }

    async fn resolve_at_any_host(
        &self,
        reference: &Reference,
        registries: &RegistrySettings,
    ) -> Result<ResolvedImage, LookupFailure> {
        let mut failure = LookupFailure::not_asked("no registry was contacted");
        for host in &registries.candidate_hosts(reference.registry()) {
            match self.resolve_at_host(host, reference, registries).await {
                Ok(found) => return Ok(found),
                Err(error) if host != reference.registry() => tracing::info!("mirror {host} failed: {error}"),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn resolve_at_host(
        &self,
        host: &str,
        reference: &Reference,
        registries: &RegistrySettings,
    ) -> Result<ResolvedImage, LookupFailure> {
        let unreachable =
            |error: Error| LookupFailure { kind: FailureKind::Unreachable, message: error.to_string() };
        if let Some(why) = registries.unresponsive_hosts.error_message(host) {
            return Err(unreachable(pull_error(reference, host, why)));
        }

        let is_mirror = host != reference.registry();
        let workers = BlockingWorkers::default();
        let source =
            PullSource::connect(self, host, reference, registries, &workers).await.map_err(unreachable)?;
        let tag = source.tag_or_digest();
        let digest = if is_mirror {
            within(MIRROR_RESOLVE_TIMEOUT, source.remote.digest(&tag)).await
        } else {
            look_up_with_retries(&source.remote, &tag).await
        };
        let digest = digest.map_err(|error| LookupFailure {
            kind: error.kind(),
            message: source.handle_request_error(&error).to_string(),
        })?;
        registries.unresponsive_hosts.record_success(host);

        // Fetching the platform list is best effort: without it, each node checks whether it can run the image.
        let platforms = timeout(PLATFORMS_TIMEOUT, source.fetch_platforms(&digest)).await;
        let platforms = platforms.ok().and_then(Result::ok).unwrap_or_default();
        Ok(ResolvedImage { digest, platforms, host: host.to_owned() })
    }
}

/// Retries while the registry says that it is busy, as long as a user can be kept waiting.
async fn look_up_with_retries(registry: &RepositoryClient, tag: &str) -> Result<Digest, RequestError> {
    let deadline = Instant::now() + RETRY_PERIOD;
    let mut backoff = Backoff::default();
    loop {
        let error = match within(RESOLVE_TIMEOUT, registry.digest(tag)).await {
            Ok(digest) => return Ok(digest),
            Err(error) => error,
        };
        let is_busy = error.is_transient() && matches!(error, RequestError::Status { .. });
        match backoff.next_delay(&error).filter(|delay| is_busy && Instant::now() + *delay <= deadline) {
            Some(delay) => tokio::time::sleep(delay).await,
            None => {
                let explained = timeout(REASON_TIMEOUT, registry.explain_failure(tag, error.clone())).await;
                return explained.unwrap_or(Err(error));
            }
        }
    }
}

async fn within(
    limit: Duration,
    request: impl Future<Output = Result<Digest, RequestError>>,
) -> Result<Digest, RequestError> {
    let timed_out = |_| Err(RequestError::Interrupted(format!("timed out after {} s", limit.as_secs())));
    timeout(limit, request).await.unwrap_or_else(timed_out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_registry_that_failed_slowly_is_not_retried() {
        let unresponsive = UnresponsiveHosts::default();
        unresponsive.record_failure("fast", Duration::from_millis(3), "refused");
        unresponsive.record_failure("slow", RESOLVE_TIMEOUT, "it does not answer");
        assert_eq!(unresponsive.error_message("fast"), None);
        assert!(
            unresponsive
                .clone()
                .error_message("slow")
                .is_some_and(|error_message| error_message.starts_with("it does not answer ("))
        );
        unresponsive.record_success("slow");
        assert_eq!(unresponsive.error_message("slow"), None);
    }
}
