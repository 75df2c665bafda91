//! Turns `build` sections into jobs for the builder, and runs them in dependency order.

use crate::build::{self, Dockerfile, Job};
use crate::stack::Frontend;
use crate::stack::source::ProjectSource;
use crate::{Client, IntoMessage as _, Reporter, pb};
use anyhow::Result;
use rswarm_control::util::spelling::sanitize_for_display;
use rswarm_dockerfile::GitUrl;
use rswarm_formats::files::Outcome;
use rswarm_formats::files::build::{AdditionalContext, Build, BuildOrder, BuildSpec, Context, Secret};
use rswarm_formats::short::host_address_text;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Orders the builds of the `selected` services, reports their warnings, and returns all of their errors together.
pub fn plan<'a>(
    reporter: &mut dyn Reporter,
    source: &ProjectSource,
    all_builds: &'a BTreeMap<String, Build>,
    selected: &BTreeSet<String>,
) -> Result<BuildOrder<'a>> {
    let order = BuildOrder::new(all_builds, selected);
    let mut diagnostics = order.diagnostics.clone();
    for build in order.builds() {
        let error = check_inputs(source.base_directory(), &build.spec).err();
        diagnostics.extend(error.map(|text| build.diagnostic(Outcome::Rejected, text)));
    }
    source.report_diagnostics(reporter, &diagnostics)?;
    Ok(order)
}

/// Runs the builds in dependency order, and returns their results by image name. Images are tagged only if all builds
/// succeed, because a later deployment without `--build` uses those tags.
pub async fn run(
    frontend: &mut dyn Frontend,
    client: &Client,
    directory: &Path,
    all_builds: &BTreeMap<String, Build>,
    order: &BuildOrder<'_>,
) -> Result<BTreeMap<String, pb::BuildResult>> {
    let mut results = BTreeMap::<String, pb::BuildResult>::new();
    for round in &order.rounds {
        let image_of = |service: &str| results[&all_builds[service].image].digest.clone();
        let jobs = round.iter().map(|group| create_job(directory, group, image_of)).collect();
        for (group, result) in round.iter().zip(frontend.run_builds(client, jobs).await?) {
            results.extend(group.iter().map(|build| (build.image.clone(), result.clone())));
        }
    }
    for build in order.builds() {
        for name in build.names() {
            let request =
                pb::TagImageRequest { source: results[&build.image].digest.clone(), target: name.clone() };
            client.local.clone().tag_image(request).await.into_message()?;
        }
    }
    Ok(results)
}

/// Checks that the files of a build exist, so that a typo does not surface after minutes of other builds.
fn check_inputs(directory: &Path, spec: &BuildSpec) -> Result<(), String> {
    let check = |label: &str, path: &Path, is_directory: bool| {
        let reason = match directory.join(path).metadata() {
            Ok(found) if found.is_dir() == is_directory => return Ok(()),
            Ok(_) if is_directory => "not a directory".to_owned(),
            Ok(_) => "it is a directory".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(format!("cannot read the {label} `{}`: {reason}", path.to_string_lossy().escape_debug()))
    };
    let additional = spec.additional_contexts.values().filter_map(|context| match context {
        AdditionalContext::Files(context) => Some(context),
        AdditionalContext::Image(_) | AdditionalContext::Service(_) => None,
    });
    for context in [&spec.context].into_iter().chain(additional) {
        match context {
            Context::Directory(path) => check("context", Path::new(path), true)?,
            Context::Remote(url) if GitUrl::parse(url).is_some() => {}
            // Leave the URL out of the message, because it may contain a token.
            Context::Remote(_) => {
                return Err(
                    "a context URL must name a Git repository, as in https://HOST/REPOSITORY.git".to_owned()
                );
            }
        }
    }
    if let (Context::Directory(context), Some(dockerfile)) = (&spec.context, &spec.dockerfile) {
        check("Dockerfile", &Path::new(context).join(dockerfile), false)?;
    }
    spec.secrets.values().try_for_each(|secret| match secret {
        Secret::File(path) => check("secret", Path::new(path), false),
        Secret::Value(_) | Secret::Cluster(_) => Ok(()),
    })
}

/// Creates one build job for a group of identical `build` sections. `image_of` returns the reference of a service's
/// built image.
fn create_job(directory: &Path, group: &[&Build], image_of: impl Fn(&str) -> String) -> Job {
    let spec = &group[0].spec;
    let resolve = |path: &str| directory.join(path).components().collect::<PathBuf>();
    let locate = |context: &Context| match context {
        Context::Directory(path) => resolve(path).to_string_lossy().into_owned(),
        Context::Remote(url) => url.clone(),
    };
    let additional = |context: &AdditionalContext| match context {
        AdditionalContext::Files(context) => locate(context),
        AdditionalContext::Image(image) => format!("docker-image://{image}"),
        AdditionalContext::Service(service) => format!("docker-image://{}", image_of(service)),
    };
    let secret = |secret: &Secret| match secret {
        Secret::File(path) => build::Secret::File(resolve(path)),
        Secret::Value(bytes) => build::Secret::Value(bytes.0.to_vec()),
        Secret::Cluster(name) => build::Secret::Cluster(name.clone()),
    };
    Job {
        label: sanitize_for_display(&group[0].key),
        context: locate(&spec.context),
        dockerfile: match (&spec.dockerfile_inline, &spec.dockerfile, &spec.context) {
            (Some(text), ..) => Dockerfile::Inline(text.clone()),
            (None, Some(path), Context::Directory(context)) => Dockerfile::Path(resolve(context).join(path)),
            (None, Some(path), Context::Remote(_)) => Dockerfile::Path(path.into()),
            (None, None, _) => Dockerfile::Default,
        },
        contexts: spec.additional_contexts.iter().map(|(name, it)| (name.clone(), additional(it))).collect(),
        secrets: spec.secrets.iter().map(|(id, it)| (id.clone(), secret(it))).collect(),
        ssh: spec.ssh.iter().map(|(id, path)| (id.clone(), path.as_deref().map(resolve))).collect(),
        start: to_build_start(spec.clone()),
    }
}

fn to_build_start(spec: BuildSpec) -> pb::BuildStart {
    let hosts = spec.extra_hosts.into_iter();
    let ulimits = spec.ulimits.into_iter();
    pb::BuildStart {
        target: spec.target,
        args: spec.args.into_iter().collect(),
        labels: spec.labels.into_iter().collect(),
        platform: spec.platform,
        no_cache: spec.no_cache,
        pull: spec.pull,
        network: spec.network.to_owned(),
        allow_host_network: spec.allows_host_network,
        extra_hosts: hosts.map(|(name, address)| format!("{name}={}", host_address_text(address))).collect(),
        shm_bytes: spec.shm_bytes,
        ulimits: ulimits.map(|(name, it)| (name, pb::BuildUlimit { soft: it.soft, hard: it.hard })).collect(),
        ..Default::default()
    }
}
