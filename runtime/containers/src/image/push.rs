//! Pushes images to registries. Blobs that the registry has already are not sent again.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _};

use super::backoff::Backoff;
use super::load::{Descriptor, Manifest};
use super::pull::{BlockingWorkers, MAX_CONCURRENT_DOWNLOADS, format_request_error};
use super::registry::{RepositoryClient, RequestError};
use super::{
    Digest, Error, Image, PullProgress, Reference, RegistrySettings, Result, Store, credentials, is_builtin,
    rejected_error,
};

/// The result of a push.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushResult {
    /// The digest of the manifest.
    pub digest: Digest,
    /// The size of the manifest in bytes.
    pub size: usize,
}

impl Store {
    /// Pushes the image with this name to its registry, under its tag.
    ///
    /// `report` is called often, from several threads; [`PullProgress::Downloading`] counts bytes sent.
    ///
    /// # Errors
    /// [`Error::NotFound`] if there is no such image on this machine; [`Error::Registry`] if the registry
    /// is unreachable or rejects the image.
    pub async fn push(
        &self,
        reference: &Reference,
        registries: &RegistrySettings,
        report: impl Fn(PullProgress) + Send + Sync + 'static,
    ) -> Result<PushResult> {
        self.push_boxed(reference, registries, Arc::new(report)).await
    }

    /// Pushes an image. The future is boxed, so that it is compiled once here instead of in every crate that awaits it.
    fn push_boxed<'a>(
        &'a self,
        reference: &'a Reference,
        registries: &'a RegistrySettings,
        report: Arc<dyn Fn(PullProgress) + Send + Sync>,
    ) -> BoxFuture<'a, Result<PushResult>> {
        Box::pin(self.push_and_record(reference, registries, report))
    }

    async fn push_and_record(
        &self,
        reference: &Reference,
        registries: &RegistrySettings,
        report: Arc<dyn Fn(PullProgress) + Send + Sync>,
    ) -> Result<PushResult> {
        let Some(tag) = reference.tag() else {
            return rejected_error(
                format!("image `{}`", reference.familiar_string()),
                "cannot push by digest; specify a tag",
            );
        };
        if is_builtin(reference) {
            return rejected_error(
                format!("image `{}`", reference.familiar_string()),
                "the image is built into rswarm and available on every node",
            );
        }
        // Hold the add lock, so that the image's blobs are not garbage collected during the push.
        let workers = BlockingWorkers::with_add_lock(self).await?;
        let store = self.clone();
        let name = reference.to_string();
        let (image, bytes) = workers
            .run(move || {
                let image = store.resolve(&name)?;
                let bytes = store.read_verified_blob(&image.digest)?;
                Ok((image, bytes))
            })
            .await?;
        let settings = registries.clone();
        let host = reference.registry().to_owned();
        let credentials = workers.run(move || Ok(credentials::find_all(&settings, &host))).await?;
        let remote = RepositoryClient::new(
            reference.registry(),
            reference.repository(),
            "pull,push",
            registries,
            credentials,
        )?;
        let push = Pusher { store: self, reference, remote, on_progress: report };
        push.push_all(&image, tag, &bytes).await?;
        let pinned = reference.with_digest_only(image.digest.clone());
        let store = self.clone();
        let digest = image.digest.clone();
        workers.run(move || store.add_repo_digest(&digest, pinned)).await?;
        workers.finish().await;
        Ok(PushResult { digest: image.digest, size: bytes.len() })
    }

    /// Records that a registry has the image under this digest.
    fn add_repo_digest(&self, digest: &Digest, pinned: Reference) -> Result<()> {
        self.update(|index| {
            if let Some(record) = index.images.get_mut(digest) {
                record.repo_digests.insert(pinned);
            }
            Ok(())
        })
    }
}

struct Pusher<'a> {
    store: &'a Store,
    reference: &'a Reference,
    remote: RepositoryClient,
    on_progress: Arc<dyn Fn(PullProgress) + Send + Sync>,
}

impl Pusher<'_> {
    async fn push_all(&self, image: &Image, tag: &str, bytes: &[u8]) -> Result<()> {
        let subject = format!("manifest {}", image.digest);
        let manifest = Manifest::parse(&subject, bytes)?;
        let Some(config) = &manifest.config else { return rejected_error(subject, "not an image manifest") };
        (self.on_progress)(PullProgress::Resolved {
            digest: image.digest.clone(),
            layers: manifest.layers.iter().map(|layer| (layer.digest.clone(), layer.size)).collect(),
        });
        // Ping first to get a useful error message: the responses to the HEAD requests that follow have no body.
        self.with_retries(|| self.remote.ping().boxed()).await?;
        let mut seen = std::collections::BTreeSet::new();
        let layers = manifest.layers.iter().filter(|layer| seen.insert(&layer.digest));
        futures_util::stream::iter(
            layers.map(|layer| self.push_blob(layer, true).boxed()).collect::<Vec<_>>(),
        )
        .buffer_unordered(MAX_CONCURRENT_DOWNLOADS)
        .try_collect::<()>()
        .await?;
        self.push_blob(config, false).await?;
        let kind = match &*manifest.media_type {
            "" => "application/vnd.oci.image.manifest.v1+json",
            declared => declared,
        };
        self.with_retries(|| self.remote.send_manifest(tag, kind, bytes).boxed()).await
    }

    async fn push_blob(&self, blob: &Descriptor, reports_progress: bool) -> Result<()> {
        let notify = |progress| {
            if reports_progress {
                (self.on_progress)(progress)
            }
        };
        if self.with_retries(|| self.remote.has_blob(&blob.digest).boxed()).await? {
            notify(PullProgress::Exists(blob.digest.clone()));
            return Ok(());
        }
        let path = self.store.blob_path(&blob.digest);
        let report = self.on_progress.clone();
        let digest = blob.digest.clone();
        let total = blob.size;
        let sent = move |done| {
            if reports_progress {
                report(PullProgress::Downloading { layer: digest.clone(), done, total });
            }
        };
        self.with_retries(|| self.remote.send_blob(&blob.digest, &path, blob.size, sent.clone()).boxed())
            .await?;
        notify(PullProgress::Ready(blob.digest.clone()));
        Ok(())
    }

    /// Retries a request on transient errors.
    async fn with_retries<'a, T>(
        &self,
        request: impl Fn() -> BoxFuture<'a, Result<T, RequestError>> + Send + Sync,
    ) -> Result<T> {
        let mut attempts = Backoff::default();
        loop {
            match request().await {
                Ok(response) => return Ok(response),
                Err(error) if error.is_transient() && attempts.retry(&error).await => {}
                Err(error) => {
                    return Err(Error::Registry {
                        operation: format!("push `{}` to", self.reference.familiar_string()),
                        registry: self.reference.registry().into(),
                        why: format_request_error(&error, self.reference.registry()),
                    });
                }
            }
        }
    }
}
