//! `rswarm restart web`, as `docker compose restart`

use crate::pb::change_project_request::Action;
use crate::service::update::{find, send_update};
use crate::service::wait::{self, WaitTarget};
use crate::stack::edits::EditSource;
use crate::stack::file_flags::FileFlags;
use crate::stack::project_options::ProjectOptions;
use crate::stack::stop::change_request;
use crate::stack::{cron_jobs, short_names};
use crate::{Context, IntoMessage};
use anyhow::{Context as _, Result};
use rswarm_control::admission::stop_order;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::Arc;

/// Restart services with a rolling update, without applying changes from the Compose files
///
/// In the directory of a project that `up` has deployed, the services get the edits of the files that they mount.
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
        let mut client = cx.client().await?;
        let mut names = Vec::new();
        let mut jobs = Vec::new();
        if self.in_project || self.services.is_empty() || self.project.is_named() {
            let project = self.project.name(cx, &self.source)?;
            names = short_names::services(&mut client, &project, &self.services).await?;
            let selected = short_names::select(&mut client, &project, &self.services).await?;
            jobs = cron_jobs::fetch(&mut client, &selected).await?;
        } else {
            for name in &self.services {
                names.push(short_names::expand_name(cx, &mut client, name).await?);
            }
        }
        // Resolve all names first, so that an invalid one restarts nothing.
        let mut services = BTreeMap::new();
        for name in &names {
            let service =
                find(&mut client, name).await.with_context(|| format!("cannot restart `{name}`"))?;
            services.insert(service.spec.name.clone(), service);
        }
        let source = EditSource { project: &self.project, files: &self.source, wait: &self.wait };
        let restarted: Vec<_> = services.values().cloned().collect();
        let edits = source.copy_for(cx, &mut client, &restarted, &jobs).await?;

        let mut outcome = Ok(());
        for group in stop_order(&restarted).iter().rev() {
            let mut awaited = Vec::new();
            for name in group {
                // An edited config has changed the service.
                let service = &find(&mut client, name).await?;
                let mut spec = service.spec.clone();
                edits.apply(cx, service, &mut spec)?;
                Arc::make_mut(&mut spec.task).force += 1;
                let updated = send_update(&mut client, service, &spec)
                    .await
                    .with_context(|| format!("cannot restart `{name}`"))?;
                cx.print_warnings(&updated.warnings)?;
                writeln!(cx.out, "{name}")?;
                awaited.push(WaitTarget::for_update(name, updated.version, updated.revision));
            }
            cx.out.flush()?;
            // As in Compose, a dependency that fails does not keep the others from restarting.
            if outcome.is_ok() {
                outcome = wait::wait_for_all(cx, &mut client, awaited, &self.wait).await;
            }
        }
        for job in jobs.iter().filter(|job| job.stopped) {
            let Some(declaration) = &job.declaration else { continue };
            let request = change_request(&declaration.owner, &[job.name.clone()].into(), Action::Start);
            client.control.change_project(request).await.into_message()?;
        }
        outcome
    }
}
