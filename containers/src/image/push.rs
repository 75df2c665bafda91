//! Pushes images to registries. Blobs that the registry has already are not sent again.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _};

use super::backoff::Backoff;
use super::load::{Descriptor, Manifest};
use super::pull::{DOWNLOADS, Workers, error_message};
use super::registry::{Remote, RequestError};
use super::{
    Digest, Error, Image, Progress, Reference, Registries, Result, Store, credentials, is_builtin, rejected,
};

/// The result of a push.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pushed {
    /// The digest of the manifest.
    pub digest: Digest,
    /// The size of the manifest in bytes.
    pub size: usize,
}

impl Store {
    /// Pushes the image with this name to its registry, under its tag.
    ///
    /// `report` is called often, from several threads; [`Progress::Downloading`] counts bytes sent.
    ///
    /// # Errors
    /// [`Error::NotFound`] if there is no such image on this machine; [`Error::Registry`] if the registry
    /// is unreachable or rejects the image.
    pub async fn push(
        &self,
        reference: &Reference,
        registries: &Registries,
        report: impl Fn(Progress) + Send + Sync + 'static,
    ) -> Result<Pushed> {
        self.push_boxed(reference, registries, Arc::new(report)).await
    }

    /// Boxed, so that the future is compiled once here instead of in every crate that awaits it.
    fn push_boxed<'a>(
        &'a self,
        reference: &'a Reference,
        registries: &'a Registries,
        report: Arc<dyn Fn(Progress) + Send + Sync>,
    ) -> BoxFuture<'a, Result<Pushed>> {
        Box::pin(self.push_and_record(reference, registries, report))
    }

    async fn push_and_record(
        &self,
        reference: &Reference,
        registries: &Registries,
        report: Arc<dyn Fn(Progress) + Send + Sync>,
    ) -> Result<Pushed> {
        let Some(tag) = reference.tag() else {
            return rejected(
                format!("image `{}`", reference.familiar()),
                "cannot push by digest; specify a tag",
            );
        };
        if is_builtin(reference) {
            return rejected(
                format!("image `{}`", reference.familiar()),
                "the image is built into rswarm and available on every node",
            );
        }
        // The image cannot be removed while it is being sent.
        let workers = Workers::adding(self).await?;
        let (store, name) = (self.clone(), reference.to_string());
        let (image, bytes) = workers
            .run(move || {
                let image = store.resolve(&name)?;
                let bytes = store.document(&image.digest)?;
                Ok((image, bytes))
            })
            .await?;
        let (settings, host) = (registries.clone(), reference.registry().to_owned());
        let credentials = workers.run(move || Ok(credentials::find_all(&settings, &host))).await?;
        let remote =
            Remote::new(reference.registry(), reference.repository(), "pull,push", registries, credentials)?;
        let push = Push { store: self, reference, remote, report };
        push.push_all(&image, tag, &bytes).await?;
        let pinned = reference.by_digest(image.digest.clone());
        let (store, digest) = (self.clone(), image.digest.clone());
        workers.run(move || store.add_repo_digest(&digest, pinned)).await?;
        workers.finish().await;
        Ok(Pushed { digest: image.digest, size: bytes.len() })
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

struct Push<'a> {
    store: &'a Store,
    reference: &'a Reference,
    remote: Remote,
    report: Arc<dyn Fn(Progress) + Send + Sync>,
}

impl Push<'_> {
    async fn push_all(&self, image: &Image, tag: &str, bytes: &[u8]) -> Result<()> {
        let what = format!("manifest {}", image.digest);
        let manifest = Manifest::parse(&what, bytes)?;
        let Some(config) = &manifest.config else { return rejected(what, "not an image manifest") };
        (self.report)(Progress::Resolved {
            digest: image.digest.clone(),
            layers: manifest.layers.iter().map(|layer| (layer.digest.clone(), layer.size)).collect(),
        });
        // This request comes first because its error response has a body; responses to the HEAD requests that
        // follow have none.
        self.with_retries(|| self.remote.ping().boxed()).await?;
        let mut seen = std::collections::BTreeSet::new();
        let layers = manifest.layers.iter().filter(|layer| seen.insert(&layer.digest));
        futures_util::stream::iter(layers.map(|layer| self.blob(layer, true).boxed()).collect::<Vec<_>>())
            .buffer_unordered(DOWNLOADS)
            .try_collect::<()>()
            .await?;
        self.blob(config, false).await?;
        let kind = match &*manifest.media_type {
            "" => "application/vnd.oci.image.manifest.v1+json",
            declared => declared,
        };
        self.with_retries(|| self.remote.send_manifest(tag, kind, bytes).boxed()).await
    }

    async fn blob(&self, blob: &Descriptor, reports_progress: bool) -> Result<()> {
        let notify = |progress| {
            if reports_progress {
                (self.report)(progress)
            }
        };
        if self.with_retries(|| self.remote.has_blob(&blob.digest).boxed()).await? {
            notify(Progress::Exists(blob.digest.clone()));
            return Ok(());
        }
        let path = self.store.blob_path(&blob.digest);
        let (report, digest, total) = (self.report.clone(), blob.digest.clone(), blob.size);
        let sent = move |done| {
            if reports_progress {
                report(Progress::Downloading { layer: digest.clone(), done, total });
            }
        };
        self.with_retries(|| self.remote.send_blob(&blob.digest, &path, blob.size, sent.clone()).boxed())
            .await?;
        notify(Progress::Ready(blob.digest.clone()));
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
                        act: format!("push `{}` to", self.reference.familiar()),
                        registry: self.reference.registry().into(),
                        why: error_message(&error, self.reference.registry()),
                    });
                }
            }
        }
    }
}
