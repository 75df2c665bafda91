//! Builds the images of a project, and pins its services to their digests.

mod images;
pub mod jobs;

use super::Frontend;
use super::pull::registry_digest;
use super::source::ProjectSource;
use crate::failure::ExitStatus;
use crate::{Client, Failure, IntoMessage as _, Progress, Reporter, Warning, pb};
use anyhow::Result;
use images::{BuiltImage, DeployedImages, image_name};
use rswarm_control::util::spelling::sanitize_for_display;
use rswarm_formats::files::build::{Build, BuildOrder};
use rswarm_formats::files::set::PullPolicy;
use rswarm_formats::files::{Declared, Outcome};
use std::collections::{BTreeMap, BTreeSet};

/// Which services a deployment builds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BuildPolicy {
    /// Build every service that has a `build` section (`--build`).
    All,
    /// Like `Missing`, and also rebuild the services that have no `image` (the default for `up`).
    Required,
    /// Build the services whose image does not exist, or that have `pull_policy: build` (the default for `compose run`).
    Missing,
    /// Build nothing (`up --no-build`).
    Never,
    /// Build nothing, and reject a service without `image` (the default for `stack deploy`).
    RequireImage,
}

/// The builds of one deployment, and the images that its services get.
pub(super) struct ProjectBuilds<'a> {
    /// The part of the project that is deployed.
    selected: &'a Declared,
    policy: BuildPolicy,
    /// The services to build.
    wanted: BTreeSet<String>,
    order: BuildOrder<'a>,
    /// The built image to deploy, by service name.
    images: BTreeMap<String, BuiltImage>,
    pub(super) unbuilt: UnbuiltImages,
}

/// The images whose `build` sections go unused, because the managers resolve their names instead.
#[derive(Debug, Default)]
pub struct UnbuiltImages(Vec<String>);

impl UnbuiltImages {
    /// Suggests `--build` in the error of a deployment, if a missing image could have been built.
    pub async fn add_build_hint(&self, client: &mut Client, mut error: anyhow::Error) -> anyhow::Error {
        let Some(failure) = error.downcast_mut::<Failure>() else { return error };
        for image in self.0.iter().filter(|_| failure.exit_status != ExitStatus::Interrupted) {
            let lookup = client.diagnostics.look_up_image(pb::LookUpRequest { name: image.clone() }).await;
            if lookup.is_ok_and(|lookup| !lookup.get_ref().why.is_empty()) {
                let help = format!("image {image} was not found; add `--build` to build it");
                *failure = failure.clone().with_help(help);
                break;
            }
        }
        error
    }
}

impl<'a> ProjectBuilds<'a> {
    /// Selects the `build` sections to run according to `policy`, and validates them.
    pub(super) fn new(
        reporter: &mut dyn Reporter,
        source: &ProjectSource,
        selected: &'a Declared,
        policy: BuildPolicy,
    ) -> Result<Self> {
        let mut wanted = BTreeSet::new();
        let mut errors = Vec::new();
        for (name, build) in selected.builds.iter().filter(|(name, _)| selected.services.contains_key(*name))
        {
            let is_wanted = match policy {
                BuildPolicy::All => true,
                BuildPolicy::Required => build.is_always_built || !build.has_image,
                BuildPolicy::Missing => build.is_always_built,
                BuildPolicy::Never | BuildPolicy::RequireImage => false,
            };
            if is_wanted {
                wanted.insert(name.clone());
            } else if policy == BuildPolicy::RequireImage && !build.has_image {
                let text = "the service has no `image`; add `--build` to build it";
                errors.push(build.diagnostic(Outcome::Rejected, text));
            }
        }
        source.report_diagnostics(reporter, &errors)?;
        let order = jobs::plan(reporter, source, &selected.builds, &wanted)?;
        Ok(Self {
            selected,
            policy,
            wanted,
            order,
            images: BTreeMap::new(),
            unbuilt: UnbuiltImages::default(),
        })
    }

    /// Adds the builds of the images that cannot be found, if the policy asks for that.
    pub(super) async fn add_missing(
        &mut self,
        reporter: &mut dyn Reporter,
        client: &mut Client,
        source: &ProjectSource,
        stack: &str,
    ) -> Result<()> {
        let Declared { builds, services, pull_policies, .. } = self.selected;
        let built: BTreeSet<&String> = self.order.builds().flat_map(Build::names).collect();
        let candidates: Vec<_> = builds
            .iter()
            .filter(|(name, build)| services.contains_key(*name) && !built.contains(&build.image))
            .collect();
        if candidates.is_empty() || !matches!(self.policy, BuildPolicy::Required | BuildPolicy::Missing) {
            return Ok(());
        }

        let deployed = DeployedImages::fetch(client, stack).await?;
        let mut missing = BTreeSet::new();
        for (name, build) in candidates {
            let may_pull = build.has_image && pull_policies.get(name) != Some(&PullPolicy::Never);
            let exists = deployed.find_any(client, name, &build.image).await?.is_some()
                || (may_pull && can_resolve(client, &build.image).await?);
            if !exists {
                missing.insert(name.clone());
            }
        }
        // Plan the additions alone first, so that the notes about the other builds are not repeated.
        jobs::plan(reporter, source, builds, &missing)?;
        self.wanted.extend(missing);
        self.order = jobs::plan(&mut Vec::new(), source, builds, &self.wanted)?;
        Ok(())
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
    ) -> Result<Vec<Warning>> {
        let built: BTreeSet<&String> = self.order.builds().flat_map(Build::names).collect();
        let mut users = self.services_using(self.selected.builds.values());
        users.retain(|(_, image, _)| !built.contains(image));
        if users.is_empty() {
            return Ok(Vec::new());
        }
        let deployed = DeployedImages::fetch(client, stack).await?;
        let mut notes = Vec::new();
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
                _ if build.has_image => {
                    let found = deployed.find(client, service, image).await?;
                    let pulled = match self.selected.pull_policies.get(service) {
                        Some(PullPolicy::Always) if found.is_some() => registry_digest(client, image).await,
                        _ => None,
                    };
                    found.filter(|found| pulled.is_none_or(|pulled| pulled == found.digest))
                }
                _ => deployed.find_any(client, service, image).await?,
            };
            if let Some(own_build) =
                own_build.filter(|own_build| own_build.has_image && self.policy != BuildPolicy::Missing)
            {
                let service = sanitize_for_display(&own_build.key);
                let image = sanitize_for_display(image);
                notes.push(match &found {
                    Some(found) if !deployed.is_built_here(found) => {
                        Warning::ImageBuiltElsewhere { service, image }
                    }
                    Some(_) => Warning::LastBuildReused { service, image },
                    None => Warning::BuildSkipped { service, image },
                });
                self.unbuilt.0.extend(found.is_none().then(|| own_build.image.clone()));
            }
            self.images.extend(found.map(|found| (service.clone(), found)));
        }
        Ok(notes)
    }

    /// Runs the builds.
    pub(super) async fn build(
        &mut self,
        frontend: &mut dyn Frontend,
        client: &mut Client,
        source: &ProjectSource,
    ) -> Result<()> {
        let node = client.brief_status().await?.node_id;
        let results =
            jobs::run(frontend, client, source.base_directory(), &self.selected.builds, &self.order).await?;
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
    ) -> Result<Vec<Warning>> {
        let deployed = DeployedImages::fetch(client, stack).await?;
        let mut warnings = Vec::new();
        for (service, image, build) in self.services_using(self.order.builds()) {
            let (resolved, warning) = match deployed.find_any(client, service, image).await? {
                Some(resolved) => (
                    resolved,
                    Warning::PlanUsesExistingImage { service: service.clone(), image: image.clone() },
                ),
                None if saves_plan => {
                    let help = "`--plan-out` builds nothing; run `rswarm compose build` first";
                    return Err(not_built_failure(build).with_help(help).into());
                }
                None => (
                    deployed.placeholder(image),
                    Warning::PlanUsesPlaceholder { service: service.clone(), image: image.clone() },
                ),
            };
            warnings.push(warning);
            self.images.insert(service.clone(), resolved);
        }
        Ok(warnings)
    }

    /// Waits until a second manager has each image, so that the update does not depend on this node.
    pub(super) async fn replicate(&self, frontend: &mut dyn Frontend, client: &Client) -> Result<()> {
        for reference in self.images.values().map(BuiltImage::reference).collect::<BTreeSet<_>>() {
            let name = reference.split('@').next().unwrap_or_default().to_owned();
            let mut builds = client.builds();
            let mut copy = std::pin::pin!(builds.replicate(pb::CopyImageRequest { reference }));
            let copied = match tokio::time::timeout(std::time::Duration::from_secs(2), &mut copy).await {
                Ok(copied) => copied,
                Err(_) => {
                    frontend.progress(Progress::ReplicatingImage { image: &name })?;
                    copy.await
                }
            };
            if let Err(status) = copied {
                let cause = crate::build::explain_status(&status);
                frontend.warn(Warning::ImageNotReplicated { image: name, cause })?;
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

/// Whether a registry or a manager has an image.
async fn can_resolve(client: &mut Client, image: &str) -> Result<bool> {
    let request = pb::LookUpRequest { name: image.to_owned() };
    Ok(client.diagnostics.look_up_image(request).await.into_message()?.why.is_empty())
}

fn not_built_failure(build: &Build) -> Failure {
    let key = sanitize_for_display(&build.key);
    Failure::general(format!("image {} of service `{key}` has not been built on this node", build.image))
}
