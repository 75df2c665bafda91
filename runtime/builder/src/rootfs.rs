//! A stack of layers that a build has made so far.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use rswarm_dockerfile::ImageName;

use crate::cache::{Cache, Key, Lease};
use crate::files::DiskTree;

/// The files of a stage after some of its steps.
#[derive(Clone, Default)]
pub struct Rootfs<'a> {
    pub base: Option<ImageName>,
    /// The history entry and the layer of each step since the base image.
    pub steps: Vec<(String, Option<Arc<Lease<'a>>>)>,
    /// The cache key of this stack of layers.
    pub layers_key: Key,
    /// The cache key of the layers and of all inputs that produced them. It also changes for a step that only fills a
    /// cache mount and adds no layer, so that later commands run again.
    pub inputs_key: Key,
    /// The layers, topmost first.
    pub directories: Vec<PathBuf>,
}

impl Rootfs<'_> {
    /// The directories for overlayfs, topmost first: at least one, and none twice.
    pub fn lower_dirs(&self, cache: &Cache) -> Vec<PathBuf> {
        let mut seen = BTreeSet::new();
        let unique = self.directories.iter().filter(|directory| seen.insert(*directory)).cloned();
        unique.chain(self.directories.is_empty().then(|| cache.empty_directory())).collect()
    }

    pub fn mount(&self, cache: &Cache) -> Result<DiskTree> {
        DiskTree::mount(&self.lower_dirs(cache), cache.directory())
    }
}
