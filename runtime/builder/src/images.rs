//! Finds the images that a build reads, and leases them so that they are not removed during the build.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Mutex;

use anyhow::{Context as _, Result, ensure};
use rswarm_containers::image::{Image, Platform, PullProgress, Reference, Store};
use rswarm_dockerfile::{Config, ImageName, Lines};
use serde_json::Value;

use crate::progress::Progress;
use crate::session::{Output, Request, Session, diagnostic};
use crate::settings::{Settings, parse_platform};
use crate::{ID_PREFIX, Node, lock, random_id};

pub struct BaseImage {
    pub image: Image,
    /// The whole OCI image configuration.
    pub document: Value,
    pub platform: Platform,
    /// The layers, topmost first.
    pub directories: Vec<PathBuf>,
    store: Store,
    lease_holder: String,
}

impl BaseImage {
    /// Loads the named image from the node's image store, pulling it if necessary.
    pub fn load(
        store: &Store,
        node: &dyn Node,
        session: &Session,
        settings: &Settings,
        name: &ImageName,
        lines: Lines,
    ) -> Result<Self> {
        Progress::track(session, format!("load image {}", name.reference), lines, |progress| {
            let platform = parse_platform(&name.platform)?;
            let local = find_local(store, &name.reference).and_then(|image| Self::lease(store, image).ok());
            let other_platform = match local {
                Some(local) if platform.match_rank(&local.platform).is_none() => Some(local.platform.clone()),
                // An image that is pinned by digest cannot change, so `--pull` does not pull it again.
                Some(local) if !settings.request.pull || name.reference.contains("sha256:") => {
                    return Ok(local);
                }
                _ => None,
            };
            let mismatch =
                |actual: &Platform| format!("the image `{}` is for {actual}, not {platform}", name.reference);
            let mut pulled = pull(node, session, &name.reference.parse()?, &platform, progress);
            if let Some(actual) = &other_platform {
                pulled = pulled.with_context(|| format!("on this node, {}", mismatch(actual)));
            }
            let base = Self::lease(store, pulled?)?;
            if platform.architecture != base.platform.architecture {
                ensure!(
                    settings.platform.is_none() && platform == Platform::host(),
                    mismatch(&base.platform)
                );
                session.send(Output::Warning(diagnostic(lines, mismatch(&base.platform))));
            }
            Ok(base)
        })
    }

    pub fn lease(store: &Store, image: Image) -> Result<Self> {
        let document = store.config_json(&image)?;
        let directories = store.layer_dirs(&image)?;
        let field = |key: &str| document[key].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
        let platform = Platform {
            os: "linux".into(),
            architecture: field("architecture").unwrap_or_else(|| Platform::host().architecture),
            variant: field("variant").unwrap_or_default(),
        };
        let lease_holder = format!("{ID_PREFIX}{}", random_id());
        store.acquire_lease(&lease_holder, &image)?;
        Ok(Self { image, document, platform, directories, store: store.clone(), lease_holder })
    }

    pub fn config(&self) -> Config {
        self.document["config"].as_object().cloned().unwrap_or_default()
    }
}

impl Drop for BaseImage {
    fn drop(&mut self) {
        if let Err(error) = self.store.release(&self.lease_holder) {
            tracing::warn!("cannot release a build's base image: {error}");
        }
    }
}

fn find_local(store: &Store, name: &str) -> Option<Image> {
    // Fully qualify short names such as `cafe`, so that they are not mistaken for an image ID prefix.
    let qualified =
        name.parse::<Reference>().ok().filter(|_| name.len() < 12).map(|reference| reference.to_string());
    store.resolve(qualified.as_deref().unwrap_or(name)).ok()
}

fn pull(
    node: &dyn Node,
    session: &Session,
    reference: &Reference,
    platform: &Platform,
    progress: &Progress,
) -> Result<Image> {
    progress.start("");
    let credentials =
        session.wait(session.request_value(Request::Credentials(reference.registry().into())))??;
    let layers = Mutex::new(BTreeMap::new());
    let report = |event| {
        if let PullProgress::Downloading { layer, done, total } = event {
            let mut layers = lock(&layers);
            layers.insert(layer, (done, total));
            let sum = |part: fn(&(u64, u64)) -> u64| layers.values().map(part).fold(0, u64::saturating_add);
            progress.report_transfer(sum(|layer| layer.0), sum(|layer| layer.1));
        }
    };
    session.wait(node.fetch_image(reference, platform, credentials.as_deref(), &report))?
}
