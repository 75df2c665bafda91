//! Images that services reference. A manager protects them from pruning, and can look them up by those references.

use std::collections::BTreeSet;

use rswarm_control::model::namespace_of;

use super::index::Index;
use super::{Digest, Reference, Result, Store};

/// An image that services reference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceImage {
    /// The services' name for the image, with its digest if that is known.
    pub reference: Reference,
    /// The names of the services.
    pub services: BTreeSet<String>,
}

/// A function that returns the images that services currently reference.
pub(super) struct ServiceImageSource(Box<dyn Fn() -> Vec<ServiceImage> + Send + Sync>);

impl Store {
    /// Sets the callback that lists the images of services. Those images can then be removed only by force.
    pub fn retain_for_services(&self, services: Option<Box<dyn Fn() -> Vec<ServiceImage> + Send + Sync>>) {
        self.inner.services.store(services.map(|services| std::sync::Arc::new(ServiceImageSource(services))));
    }

    /// The images that services currently reference. A namespace sees only its own services.
    pub(super) fn service_images(&self) -> Vec<ServiceImage> {
        let mut images = self.inner.services.load_full().map_or_else(Vec::new, |services| (services.0)());
        if let Some(namespace) = self.namespace() {
            images.iter_mut().for_each(|image| image.services.retain(|name| namespace_of(name) == namespace));
        }
        images
    }

    /// Returns the wanted images that are not in the store. Wanted images that are present become resolvable by name,
    /// unless a user has assigned that name to another image.
    pub fn find_missing_images(&self, required: &[(Reference, bool)]) -> Result<Vec<Reference>> {
        let index = self.load_index()?;
        let find_local =
            |reference: &Reference| index.images.keys().find(|digest| resolves_to(&index, reference, digest));
        let mut missing = Vec::new();
        let mut unnamed = Vec::new();
        for (reference, has_name) in required {
            match find_local(reference) {
                None => missing.push(reference.clone()),
                Some(digest) if *has_name && !index.references.contains_key(&reference.without_digest()) => {
                    if index.find(&reference.without_digest()).as_ref() != Some(digest) {
                        unnamed.push((reference.clone(), digest.clone()));
                    }
                }
                Some(_) => {}
            }
        }
        if !unnamed.is_empty() {
            self.update(|index| {
                unnamed
                    .retain(|(_, digest)| index.images.get(digest).is_some_and(|record| !record.condemned));
                unnamed.drain(..).for_each(|(reference, digest)| index.assign_name(reference, digest));
                Ok(())
            })?;
        }
        Ok(missing)
    }
}

pub(super) fn services_using_image(index: &Index, named: &[ServiceImage], digest: &Digest) -> Vec<String> {
    let matching = named.iter().filter(|named| resolves_to(index, &named.reference, digest));
    let services: BTreeSet<&String> = matching.flat_map(|named| &named.services).collect();
    services.into_iter().map(|service| format!("service {service}")).collect()
}

/// Whether `reference` resolves to the image with this digest on this machine.
pub(super) fn resolves_to(index: &Index, reference: &Reference, digest: &Digest) -> bool {
    let Some(pinned) = reference.digest() else { return index.find(reference).as_ref() == Some(digest) };
    let record = index.images.get(digest);
    digest == pinned || record.is_some_and(|it| it.repo_digests.iter().any(|at| at.digest() == Some(pinned)))
}
