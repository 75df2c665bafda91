//! Resolves an image reference to a digest. Mirrors are tried first, and every request has a timeout. A registry
//! that was slow to fail is skipped for a minute.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use rswarm_control::model;

use super::pull::{BlockingWorkers, PullSource};
use super::registry::RequestError;
use super::{Digest, Reference, RegistrySettings, Store};

/// The timeouts for resolving a reference at a registry and at a mirror. After a timeout, the next host is tried.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);
const MIRROR_RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);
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

/// The reason why a name could not be resolved.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{error_message}")]
pub struct NotFound {
    /// The registry responded that the image does not exist.
    pub is_confirmed_missing: bool,
    /// The error, with the registry's own message.
    pub error_message: String,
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
    /// [`NotFound`] if the registry does not have the image, denies access, or times out.
    pub fn resolve_remote<'a>(
        &'a self,
        reference: &'a Reference,
        registries: &'a RegistrySettings,
    ) -> BoxFuture<'a, Result<ResolvedImage, NotFound>> {
        // Boxed, so that the future is compiled once here instead of in every crate that awaits it.
        Box::pin(self.resolve_at_any_host(reference, registries))
    }

    async fn resolve_at_any_host(
        &self,
        reference: &Reference,
        registries: &RegistrySettings,
    ) -> Result<ResolvedImage, NotFound> {
        let hosts = registries.candidate_hosts(reference.registry());
        let mut not_found =
            NotFound { is_confirmed_missing: false, error_message: "no registry was contacted".into() };
        for host in &hosts {
            let is_mirror = host != reference.registry();
            if let Some(error_message) = registries.unresponsive_hosts.error_message(host) {
                not_found = NotFound { is_confirmed_missing: false, error_message };
                continue;
            }
            match self
                .resolve_at_host(
                    host,
                    reference,
                    registries,
                    if is_mirror { MIRROR_RESOLVE_TIMEOUT } else { RESOLVE_TIMEOUT },
                )
                .await
            {
                Ok(found) => return Ok(found),
                Err(error) if is_mirror => tracing::info!("mirror {host} failed: {error}"),
                Err(error) => not_found = error,
            }
        }
        Err(not_found)
    }

    async fn resolve_at_host(
        &self,
        host: &str,
        reference: &Reference,
        registries: &RegistrySettings,
        timeout: Duration,
    ) -> Result<ResolvedImage, NotFound> {
        let workers = BlockingWorkers::default();
        let request = async {
            let source = PullSource::connect(self, host, reference, registries, &workers).await;
            let source = source.map_err(|error| NotFound {
                is_confirmed_missing: false,
                error_message: error.to_string(),
            })?;
            match source.remote.digest(&source.tag_or_digest()).await {
                Ok(digest) => Ok((source, digest)),
                Err(request_error) => {
                    let is_not_found = matches!(request_error, RequestError::Status { status: 404, .. });
                    Err(NotFound {
                        is_confirmed_missing: is_not_found,
                        error_message: source.handle_request_error(&request_error).to_string(),
                    })
                }
            }
        };
        let Ok(response) = tokio::time::timeout(timeout, request).await else {
            let (name, seconds) = (reference.familiar_string(), timeout.as_secs());
            let error_message = format!("timed out after {seconds} s resolving `{name}` at {host}");
            registries.unresponsive_hosts.record_failure(host, timeout, &error_message);
            return Err(NotFound { is_confirmed_missing: false, error_message });
        };
        let (source, digest) = response?;
        registries.unresponsive_hosts.record_success(host);
        // Fetching the platform list is best effort: without it, each node checks whether it can run the image.
        let platforms = tokio::time::timeout(PLATFORMS_TIMEOUT, source.fetch_platforms(&digest)).await;
        let platforms = platforms.ok().and_then(Result::ok).unwrap_or_default();
        Ok(ResolvedImage { digest, platforms, host: host.to_owned() })
    }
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
