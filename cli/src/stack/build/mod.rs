//! Builds the images of a project, and pins its services to their digests.

pub mod command;
mod images;
mod jobs;

use super::source::ProjectSource;
use crate::build::Progress;
use crate::failure::ExitStatus;
use crate::{Client, Context, Failure, pb};
use anyhow::Result;
use images::{BuiltImage, DeployedImages, image_name};
use rswarm_control::spelling::sanitize_for_display;
use rswarm_formats::files::build::{Build, BuildOrder};
use rswarm_formats::files::{Declared, Outcome};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

/// Which services a deployment builds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BuildPolicy {
    /// Build every service that has a `build` section (`--build`).
    All,
    /// Build the services that have no `image` or have `pull_policy: build` (the default for `up`).
    Required,
    /// Build nothing (`up --no-build`).
    Never,
    /// Build nothing, and reject a service without `image` (the default for `stack deploy`).
    RequireImage,
}

/// The builds of one deployment, and the images that its services get.
pub(super) struct ProjectBuilds<'a> {
    /// The part of the project that is deployed.
    selected: &'a Declared,
    order: BuildOrder<'a>,
    /// The built image to deploy, by service name.
    images: BTreeMap<String, BuiltImage>,
    /// The `build` sections that go unused, because the service's `image` is resolved by the managers instead.
    unbuilt: Vec<&'a Build>,
}

impl<'a> ProjectBuilds<'a> {
    /// Selects the `build` sections to run according to `policy`, and validates them.
    pub(super) fn new(
        cx: &mut Context,
        source: &ProjectSource,
        selected: &'a Declared,
        policy: BuildPolicy,
    ) -> Result<Self> {
        let (mut wanted, mut errors) = (BTreeSet::new(), Vec::new());
        for (name, build) in selected.builds.iter().filter(|(name, _)| selected.services.contains_key(*name))
        {
            let is_required = !build.has_image || build.is_always_built;
            if policy == BuildPolicy::All || policy == BuildPolicy::Required && is_required {
                wanted.insert(name.clone());
            } else if policy == BuildPolicy::RequireImage && !build.has_image {
                let text = "the service has no `image`; add `--build` to build it";
                errors.push(build.diagnostic(Outcome::Rejected, text));
            }
        }
        source.print_diagnostics(cx, &errors)?;
        let order = jobs::plan(cx, source, &selected.builds, &wanted)?;
        Ok(Self { selected, order, images: BTreeMap::new(), unbuilt: Vec::new() })
    }

    /// Whether there is nothing to build.
    pub(super) fn is_empty(&self) -> bool {
        self.order.rounds.is_empty()
    }

    /// Reuses previously built images for the services that this deployment does not build. With `resolves_images`, the
    /// managers resolve an explicit `image` instead. Returns notes for the user.
    pub(super) async fn reuse_earlier_images(
        &mut self,
        client: &mut Client,
        stack: &str,
        resolves_images: bool,
    ) -> Result<Vec<String>> {
        let built: BTreeSet<&String> = self.order.builds().flat_map(Build::names).collect();
        let mut users = self.services_using(self.selected.builds.values());
        users.retain(|(_, image, _)| !built.contains(image));
        if users.is_empty() {
            return Ok(Vec::new());
        }
        let (deployed, mut notes) = (DeployedImages::fetch(client, stack).await?, Vec::new());
        for (service, image, build) in users {
            let own_build = self.selected.builds.get(service);
            let found = match own_build {
                // Require an earlier build: the image name is generated, so a registry image with the same name would
                // be unrelated.
                Some(own_build) if !own_build.has_image => {
                    let found = deployed.find_any(client, service, image).await?;
                    let help = "run `rswarm up --build`, or `rswarm compose build` first";
                    Some(found.ok_or_else(|| not_built_failure(own_build).with_help(help))?)
                }
                _ if resolves_images => None,
                _ if build.has_image => deployed.find(client, service, image).await?,
                _ => deployed.find_any(client, service, image).await?,
            };
            if let Some(own_build) = own_build.filter(|own_build| own_build.has_image) {
                let [key, image] = [&own_build.key, image].map(|text| sanitize_for_display(text));
                notes.push(match &found {
                    Some(found) if !deployed.is_built_here(found) => format!(
                        "Note: {key} keeps the {image} that another node built; add `--build` to build and deploy it from here"
                    ),
                    Some(_) => format!(
                        "Note: {key} uses the last build of {image}; add `--build` to rebuild it, or \
                         `--resolve-image always` to use the registry's image"
                    ),
                    None => format!("Note: {key} uses the existing image {image}; add `--build` to build it"),
                });
                self.unbuilt.extend(found.is_none().then_some(own_build));
            }
            self.images.extend(found.map(|found| (service.clone(), found)));
        }
        Ok(notes)
    }

    /// Runs the builds.
    pub(super) async fn build(
        &mut self,
        client: &mut Client,
        source: &ProjectSource,
        progress: Progress,
    ) -> Result<()> {
        let node = client.brief_status().await?.node_id;
        let results =
            jobs::run(client, source.base_directory(), &self.selected.builds, &self.order, progress).await?;
        for (service, image, build) in self.services_using(self.order.builds()) {
            let pb::BuildResult { digest, platform, .. } = &results[&build.image];
            self.images.insert(service.clone(), BuiltImage::new(image, digest, platform, &node));
        }
        Ok(())
    }

    /// In a dry run, uses previously built images or placeholders instead of building. Returns a warning for each
    /// substitution.
    pub(super) async fn preview(
        &mut self,
        client: &mut Client,
        stack: &str,
        saves_plan: bool,
    ) -> Result<Vec<String>> {
        let (deployed, mut warnings) = (DeployedImages::fetch(client, stack).await?, Vec::new());
        for (service, image, build) in self.services_using(self.order.builds()) {
            let (resolved, effect) = match deployed.find_any(client, service, image).await? {
                Some(resolved) => {
                    (resolved, "uses the existing image, without later changes to its source files")
                }
                None if saves_plan => {
                    let help = "`--plan-out` builds nothing; run `rswarm compose build` first";
                    return Err(not_built_failure(build).with_help(help).into());
                }
                None => (deployed.placeholder(image), "shows zeros for its digest"),
            };
            warnings.push(format!(
                "{image} would be built for {service}; a dry run builds nothing, so the plan {effect}"
            ));
            self.images.insert(service.clone(), resolved);
        }
        Ok(warnings)
    }

    /// Waits until a second manager has each image, so that the update does not depend on this node.
    pub(super) async fn replicate(&self, cx: &mut Context, client: &Client) -> Result<()> {
        for reference in self.images.values().map(BuiltImage::reference).collect::<BTreeSet<_>>() {
            let (name, mut builds) =
                (reference.split('@').next().unwrap_or_default().to_owned(), client.builds());
            let mut copy = std::pin::pin!(builds.replicate(pb::CopyImageRequest { reference }));
            let copied = match tokio::time::timeout(std::time::Duration::from_secs(2), &mut copy).await {
                Ok(copied) => copied,
                Err(_) => {
                    writeln!(cx.err, "Copying {name} to another manager")?;
                    copy.await
                }
            };
            if let Err(status) = copied {
                let cause = crate::build::explain_status(&status);
                cx.print_warnings(&[format!("this node may have the only copy of {name}, so keep it running during the update: {cause}")])?;
            }
        }
        Ok(())
    }

    /// Pins each declared service to the digest of its built image, if it has one.
    pub(super) fn pin(&self, declared: &mut Declared) {
        for (name, service) in &mut declared.services {
            if let Some(image) = self.images.get(name) {
                image.apply(&mut service.spec);
            }
        }
    }

    /// Suggests `--build` in the error of a deployment, if a missing image could have been built.
    pub(super) async fn add_build_hint(
        &self,
        client: &mut Client,
        mut error: anyhow::Error,
    ) -> anyhow::Error {
        let Some(failure) = error.downcast_mut::<Failure>() else { return error };
        for build in self.unbuilt.iter().filter(|_| failure.exit_status != ExitStatus::Interrupted) {
            let lookup =
                client.diagnostics.look_up_image(pb::LookUpRequest { name: build.image.clone() }).await;
            if lookup.is_ok_and(|lookup| !lookup.get_ref().why.is_empty()) {
                let help = format!("image {} was not found; add `--build` to build it", build.image);
                *failure = failure.clone().with_help(help);
                break;
            }
        }
        error
    }

    /// The selected services that use an image from `builds`, as (service name, image name, build).
    fn services_using(
        &self,
        builds: impl Iterator<Item = &'a Build>,
    ) -> Vec<(&'a String, &'a String, &'a Build)> {
        let names: BTreeMap<_, _> =
            builds.flat_map(|build| build.names().map(move |name| (name, build))).collect();
        let users = self.selected.services.iter().filter_map(|(name, service)| {
            let (image, build) = names.get_key_value(&image_name(&service.spec)?)?;
            Some((name, *image, *build))
        });
        users.collect()
    }
}

fn not_built_failure(build: &Build) -> Failure {
    let key = sanitize_for_display(&build.key);
    Failure::general(format!("image {} of service `{key}` has not been built on this node", build.image))
}
