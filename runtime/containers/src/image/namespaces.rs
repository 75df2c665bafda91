//! The private images of namespaces. Each namespace has its own part of the index, so its names and records never
//! affect another. Blobs and layers are verified by their digests, and are stored once for all.

use rswarm_control::model::DEFAULT_NAMESPACE;

use super::index::Index;
use super::retained::resolves_to;
use super::{Digest, Image, Reference, Result, Store};

impl Store {
    /// Returns a view of the store for a namespace. The view reads both private and shared images, but modifies only
    /// private ones. With `None`, it reads and modifies the shared images.
    #[must_use]
    pub fn in_namespace(&self, namespace: Option<&str>) -> Self {
        Self { inner: self.inner.clone(), namespace: namespace.map(Into::into) }
    }

    /// The namespace that was selected with [`Store::in_namespace`].
    pub fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    /// Returns a view of the store for the shared images, followed by one for each namespace that has private images.
    pub fn partitions(&self) -> Result<Vec<Self>> {
        let index = self.load_whole_index()?;
        let private = index.namespaces.keys().map(|namespace| Some(namespace.as_str()));
        Ok([None].into_iter().chain(private).map(|namespace| self.in_namespace(namespace)).collect())
    }

    /// Removes a namespace's images. Those that containers use lose their names, and are deleted later.
    pub fn remove_private_images(&self, namespace: &str) -> Result<()> {
        self.in_namespace(Some(namespace)).update(|index| {
            index.references.clear();
            index.images.values_mut().for_each(|record| record.condemned = true);
            Ok(())
        })?;
        self.sweep_unreferenced().map(drop)
    }

    /// Like [`Store::resolve`], but ignores the namespace's private images.
    pub fn resolve_shared(&self, name: &str) -> Result<Image> {
        self.resolve_in(&self.visible_shared_index(self.load_whole_index()?), name)
    }

    /// Whether the image exists and is visible in this store's namespace. A reference with a digest is matched by
    /// digest alone.
    pub fn has_image(&self, reference: &Reference) -> Result<bool> {
        let index = self.load_visible_index()?;
        Ok(index.images.keys().any(|digest| resolves_to(&index, reference, digest)))
    }

    /// Loads the index that this view of the store may modify: the namespace's private index, or else the top-level
    /// one.
    pub(super) fn load_index(&self) -> Result<Index> {
        let mut index = self.load_whole_index()?;
        Ok(match self.namespace() {
            Some(namespace) => index.namespaces.remove(namespace).unwrap_or_default(),
            None => index,
        })
    }

    /// Loads the shared images merged with the namespace's private images. Private names take precedence.
    pub(super) fn load_visible_index(&self) -> Result<Index> {
        let mut whole_index = self.load_whole_index()?;
        let namespace_index = self
            .namespace()
            .and_then(|namespace| whole_index.namespaces.remove(namespace))
            .unwrap_or_default();
        let mut visible = self.visible_shared_index(whole_index);
        visible.references.extend(namespace_index.references);
        for (digest, mut record) in namespace_index.images {
            record
                .repo_digests
                .extend(visible.images.remove(&digest).into_iter().flat_map(|it| it.repo_digests));
            visible.images.insert(digest, record);
        }
        Ok(visible)
    }

    /// Whether the shared index or another namespace also holds the image. Always false if no namespace is selected.
    pub(super) fn is_held_outside_namespace(&self, digest: &Digest) -> Result<bool> {
        let Some(namespace) = self.namespace() else { return Ok(false) };
        let mut whole_index = self.load_whole_index()?;
        whole_index.namespaces.remove(namespace);
        Ok(whole_index.all_indexes().any(|part| part.images.contains_key(digest)))
    }

    /// Filters `index` to the shared images that this namespace may see. Namespaces other than `default` see only
    /// tagged images, because the rest were pulled for services in `default`, possibly with credentials.
    fn visible_shared_index(&self, mut index: Index) -> Index {
        if self.namespace().is_some_and(|namespace| namespace != DEFAULT_NAMESPACE) {
            index.references.retain(|name, _| name.digest().is_none());
            index.images.retain(|digest, _| index.references.values().any(|referenced| referenced == digest));
        }
        index
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn add(store: &Store, author: &str, name: &str) -> Image {
        let config = json!({"os": "linux", "architecture": "amd64", "author": author});
        store.image_writer().unwrap().finish(config, &[], &[name.parse().unwrap()]).unwrap()
    }

    fn stores() -> (tempfile::TempDir, [Store; 3]) {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path()).unwrap();
        (directory, [None, Some("shop"), Some("blog")].map(|namespace| store.in_namespace(namespace)))
    }

    #[test]
    fn a_namespace_cannot_remove_a_shared_image_that_it_uses() {
        let (_directory, [shared, shop, _]) = stores();
        let image = add(&shared, "admin", "app:1");
        shop.tag(&image, &format!("app:1@{}", image.digest).parse().unwrap()).unwrap();
        shop.tag(&image, &"mine".parse().unwrap()).unwrap();
        assert!(shop.remove("app:1", true).unwrap_err().to_string().contains("cluster admin"));
        shop.remove("mine", false).unwrap();
    }

    #[test]
    fn a_private_name_hides_a_shared_one_only_in_its_namespace() {
        let (_directory, [shared, shop, blog]) = stores();
        let theirs = add(&shared, "admin", "app:1").digest;
        let ours = add(&shop, "ann", "app:1").digest;
        let found = [&shared, &shop, &blog].map(|store| store.resolve("app:1").unwrap().digest);
        assert_eq!(found.each_ref(), [&theirs, &ours, &theirs]);
        assert_eq!(shop.resolve_shared("app:1").unwrap().digest, theirs);
        assert!(blog.resolve(ours.as_str()).is_err() && shared.resolve(ours.as_str()).is_err());
        assert!(blog.remove("app:1", true).unwrap_err().to_string().contains("cluster admin"));
        assert!(blog.prune(true).unwrap().images.is_empty());
        shop.remove("app:1", false).unwrap();
        assert_eq!(shop.resolve("app:1").unwrap().digest, theirs);
    }

    #[test]
    fn files_stay_while_any_namespace_or_container_needs_them() {
        let (_directory, [shared, shop, _]) = stores();
        let image = add(&shared, "admin", "app:1");
        shop.tag(&image, &"mine".parse().unwrap()).unwrap();
        shared.remove("app:1", false).unwrap();
        shared.acquire_lease("task", &image).unwrap();
        shared.remove_private_images("shop").unwrap();
        assert!(
            shop.resolve("mine").is_err() && shared.config(&shared.leased_image("task").unwrap()).is_ok()
        );
        shared.release("task").unwrap();
        assert!(shared.config(&image).is_err() && shared.partitions().unwrap().len() == 1);
    }

    #[test]
    fn an_image_that_was_fetched_for_a_service_is_not_shared() {
        let (_directory, [shared, shop, _]) = stores();
        add(&shared, "admin", &format!("app:1@sha256:{:064}", 0));
        assert!(shop.list().unwrap().is_empty());
        assert!(shared.in_namespace(Some("default")).resolve("app:1").is_ok());
    }

    #[test]
    fn an_archive_cannot_give_a_private_image_the_digest_of_another() {
        let (_directory, [shared, shop, _]) = stores();
        let name = format!("app@sha256:{:064}", 0);
        let mut archive = Vec::new();
        add(&shared, "admin", &name);
        shared.save(std::slice::from_ref(&name), &mut archive).unwrap();
        shop.load(&archive[..]).unwrap();
        assert!(shop.resolve(&name).is_err());
    }
}
