//! `rswarm compose pull`

use crate::failure::format_error;
use crate::image::pull::pull;
use crate::stack::file_flags::FileFlags;
use crate::stack::project_options::ProjectOptions;
use crate::{Context, Failure, pb};
use anyhow::Result;
use rswarm_control::rules::images::short_digest;
use rswarm_deploy::stack::project::no_such_service;
use rswarm_deploy::stack::pull::{LocalImage, is_builtin};
use rswarm_formats::compose::tree::Node;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

/// Download the services' images to this node, for the next `up` to deploy
#[derive(Debug, clap::Args)]
pub struct ComposePull {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Skip the images that can be built
    #[arg(long)]
    ignore_buildable: bool,
    /// Exit with 0 even if some images cannot be pulled
    #[arg(long)]
    ignore_pull_failures: bool,
    /// Also pull the images of the services' dependencies
    #[arg(long)]
    include_deps: bool,
    /// Which images to pull [default: all, except with `pull_policy: never` or `build`]
    #[arg(long, value_enum)]
    policy: Option<Policy>,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Policy {
    /// All
    Always,
    /// Those that this node does not have
    Missing,
}

/// The enabled services of a project, by key.
type Services<'a> = BTreeMap<&'a str, &'a Node>;

impl ComposePull {
    /// Pulls the images. Keys that only affect a deployment are not validated, since its files may not exist yet.
    pub async fn run(self, cx: &mut Context, project: &ProjectOptions, files: &FileFlags) -> Result<()> {
        let (mut source, name) = project.open(cx, files, &self.services)?;
        source.set_name(&name);
        let project = source.load(cx)?;
        source.report_diagnostics(cx, &project.diagnostics)?;
        let entries = project.root.get("services").map(Node::entries).unwrap_or_default();
        let services: Services<'_> =
            entries.iter().map(|(key, service)| (key.name.as_str(), service)).collect();
        if let Some(unknown) = self.services.iter().find(|key| !services.contains_key(key.as_str())) {
            return Err(no_such_service(&name, unknown, entries.iter().map(|(key, _)| &key.name)).into());
        }

        let mut client = cx.client().await?;
        let mut seen = BTreeSet::new();
        let mut failed = Vec::new();
        for service in self.select(&services).into_values() {
            let Some(image) = text(service, "image").filter(|image| !is_builtin(image)) else { continue };
            let can_be_built = services
                .values()
                .any(|other| other.get("build").is_some() && text(other, "image") == Some(image));
            let is_skipped = match self.policy {
                _ if can_be_built && self.ignore_buildable => true,
                Some(Policy::Always) => false,
                Some(Policy::Missing) => LocalImage::find(&mut client, image).await?.is_some(),
                None => matches!(text(service, "pull_policy"), Some("never" | "build")),
            };
            if is_skipped {
                self.note(cx, &format!("{image} skipped"))?;
                continue;
            }
            if !seen.insert(image) {
                continue;
            }

            let platform = text(service, "platform").unwrap_or_default().to_owned();
            let request =
                pb::PullImageRequest { reference: image.to_owned(), platform, ..Default::default() };
            match pull(cx, request, self.quiet).await {
                Ok(pulled) => self.note(cx, &format!("{image} is {}", short_digest(&pulled.digest)))?,
                Err(error) if can_be_built => {
                    cx.print_warnings(&[format!("{error:#}; `rswarm compose build` builds {image}")])?;
                }
                Err(error) => {
                    cx.err.write_all(format_error(&error).as_bytes())?;
                    failed.push(image);
                }
            }
        }
        if failed.is_empty() || self.ignore_pull_failures {
            return Ok(());
        }
        Err(Failure::general(format!("cannot pull {}", failed.join(", "))).into())
    }

    fn select<'a>(&'a self, services: &Services<'a>) -> Services<'a> {
        if self.services.is_empty() {
            return services.clone();
        }
        let mut selected = Services::new();
        let mut next: Vec<&str> = self.services.iter().map(String::as_str).collect();
        while let Some(key) = next.pop() {
            let Some(&service) = services.get(key) else { continue };
            if selected.insert(key, service).is_none() && self.include_deps {
                next.extend(dependencies(service));
            }
        }
        selected
    }

    fn note(&self, cx: &mut Context, line: &str) -> std::io::Result<()> {
        if self.quiet { Ok(()) } else { writeln!(cx.err, "{line}") }
    }
}

fn dependencies(service: &Node) -> Vec<&str> {
    let mut keys = Vec::new();
    for list in ["depends_on", "links"].into_iter().filter_map(|key| service.get(key)) {
        keys.extend(list.entries().iter().map(|(key, _)| key.name.as_str()));
        keys.extend(list.items().iter().filter_map(|item| item.text()?.split(':').next()));
    }
    keys.extend(text(service, "network_mode").and_then(|mode| mode.strip_prefix("service:")));
    keys
}

fn text<'a>(service: &'a Node, key: &str) -> Option<&'a str> {
    service.get(key)?.text()
}
