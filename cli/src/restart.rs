//! `rswarm restart web`, as `docker compose restart`

use crate::Context;
use crate::service::update::{find, send_update};
use crate::service::wait::{self, WaitTarget};
use crate::stack::file_flags::FileFlags;
use crate::stack::project_options::ProjectOptions;
use crate::stack::short_names;
use anyhow::{Context as _, Result};
use std::io::Write as _;
use std::sync::Arc;

/// Restart services with a rolling update, without applying changes from the Compose files
#[derive(Debug, clap::Args)]
pub struct Restart {
    /// Services, by full or project-relative name [default: all in the project]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    project: ProjectOptions,
    #[command(flatten)]
    source: FileFlags,
    /// Accepted for compatibility: only the named services are restarted
    #[arg(long, hide = true)]
    no_deps: bool,
    /// Look for the services only in the project, as `compose restart` does
    #[arg(long, hide = true)]
    in_project: bool,
    #[command(flatten)]
    wait: wait::WaitOptions,
}

impl Restart {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let (mut client, mut names) = (cx.client().await?, Vec::new());
        if self.in_project || self.services.is_empty() || self.project.is_named() {
            let project = self.project.name(cx, &self.source)?;
            names = short_names::services(&mut client, &project, &self.services).await?;
        } else {
            for name in &self.services {
                names.push(short_names::expand_name(cx, &mut client, name).await?);
            }
        }
        // Resolve all names first, so that an invalid one restarts nothing.
        let mut services = std::collections::BTreeMap::new();
        for name in &names {
            let service =
                find(&mut client, name).await.with_context(|| format!("cannot restart `{name}`"))?;
            services.insert(service.spec.name.clone(), service);
        }
        let mut awaited = Vec::new();
        for (name, service) in &services {
            let mut spec = service.spec.clone();
            Arc::make_mut(&mut spec.task).force += 1;
            let updated = send_update(&mut client, service, &spec)
                .await
                .with_context(|| format!("cannot restart `{name}`"))?;
            cx.print_warnings(&updated.warnings)?;
            writeln!(cx.out, "{name}")?;
            awaited.push(WaitTarget::for_update(name, updated.version, updated.revision));
        }
        cx.out.flush()?;
        wait::wait_for_all(cx, &mut client, awaited, &self.wait).await
    }
}
