//! `rswarm up`, the equivalent of `docker compose up`.

use crate::Context;
use crate::stack::deploy::{DeployOptions, deploy};
use crate::stack::project_options::ProjectOptions;
use anyhow::Result;
use rswarm_control::model::ComposeProject;
use rswarm_deploy::stack::build::BuildPolicy;
use rswarm_formats::compose::service_name;
use rswarm_formats::files::set::DeployMode;
use std::time::Duration;

/// Deploy the Compose project in this directory and wait until it is running
#[derive(Debug, clap::Args)]
pub struct Up {
    /// Services to deploy, with their dependencies [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    project: ProjectOptions,
    /// Build nothing; services without `image` use their last build
    #[arg(long, conflicts_with = "build")]
    no_build: bool,
    /// Do not deploy or wait for the services' dependencies
    #[arg(long)]
    no_deps: bool,
    /// Replace the services' tasks even if nothing has changed
    #[arg(long)]
    force_recreate: bool,
    /// Wait even if --detach is set
    #[arg(long = "wait")]
    waits: bool,
    /// Like --wait, for at most this many seconds
    #[arg(long, value_name = "SECONDS")]
    wait_timeout: Option<u32>,
    /// Remove project objects that are no longer in the files
    #[arg(long, visible_alias = "prune")]
    remove_orphans: bool,
    /// Recreate anonymous volumes instead of reusing those of the previous tasks
    #[arg(short = 'V', long)]
    renew_anon_volumes: bool,
    #[command(flatten)]
    options: DeployOptions,
}

impl Up {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        if self.waits || self.wait_timeout.is_some() {
            let timeout = self.wait_timeout.filter(|seconds| *seconds > 0);
            self.options.wait.force_wait(timeout.map(|seconds| Duration::from_secs(seconds.into())));
        }
        let (source, name) = self.project.open(cx, &self.options.source, &self.services)?;
        let project =
            ComposeProject { anonymous_generation: self.renew_anon_volumes.into(), ..Default::default() };
        let mode = DeployMode {
            prune: self.remove_orphans,
            compose_project: Some(project),
            selected_services: self.services.iter().map(|key| service_name(&name, key)).collect(),
            ignores_dependencies: self.no_deps,
            force_recreate: self.force_recreate,
        };
        let policy = if self.no_build { BuildPolicy::Never } else { BuildPolicy::Required };
        deploy(cx, source, &name, mode, policy, &self.options).await
    }
}
