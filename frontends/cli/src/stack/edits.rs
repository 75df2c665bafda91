//! Gives the edits of mounted files to the services and cron jobs that `restart` or `compose start` acts on, and
//! tells the user of `exec` about those that a container lacks.

use super::file_flags::FileFlags;
use super::frontend::TerminalFrontend;
use super::project_options::ProjectOptions;
use super::short_names::project_service_of;
use crate::build::Progress;
use crate::service::results::format_result;
use crate::service::update::find;
use crate::service::wait::WaitOptions;
use crate::{Client, Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_control::model::{CronJob, Service, ServiceSpec, Upload};
use rswarm_deploy::failure::is_denied;
use rswarm_deploy::stack::refresh::{Edits, Uploads};
use rswarm_deploy::stack::source::ProjectSource;
use rswarm_deploy::stack::uncopied_edits;
use rswarm_formats::compose::service_name;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the search for edits may hold up `exec`.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The options that lead to a project's files.
pub struct EditSource<'o> {
    pub project: &'o ProjectOptions,
    pub files: &'o FileFlags,
    pub wait: &'o WaitOptions,
}

/// The edits that the cluster has received.
pub struct CopiedEdits<'o> {
    by_project: BTreeMap<String, Uploads>,
    wait: &'o WaitOptions,
}

impl CopiedEdits<'_> {
    /// Makes a spec of `service` mount the edits, and says so. Returns whether there are any.
    pub fn apply(&self, cx: &mut Context, service: &Service, spec: &mut ServiceSpec) -> Result<bool> {
        let uploads = compose_project(service).and_then(|project| self.by_project.get(project));
        let edited = uploads.map(|uploads| uploads.apply_to(spec)).unwrap_or_default();
        if !edited.is_empty() {
            self.wait.print_notes(cx, &[format!("{} gets the edits in {}", spec.name, edited.join(", "))])?;
        }
        Ok(!edited.is_empty())
    }
}

impl<'o> EditSource<'o> {
    /// Deploys edited configs and secrets, and updates the cron jobs. The caller updates the services.
    pub async fn copy_for(
        &self,
        cx: &mut Context,
        client: &mut Client,
        services: &[Service],
        cron_jobs: &[CronJob],
    ) -> Result<CopiedEdits<'o>> {
        let templates: Vec<_> = cron_jobs.iter().map(CronJob::placeholder_service).collect();
        let copied = self.copy(cx, client, services.iter().chain(&templates)).await;
        let edits =
            CopiedEdits { by_project: copied.context("cannot copy the mounted files")?, wait: self.wait };

        for (job, template) in cron_jobs.iter().zip(&templates) {
            // An edited config has changed the job.
            let mut cron = client.cron_job(&job.name).await?;
            if edits.apply(cx, template, &mut cron.job)? {
                let request = pb::PutCronJobRequest {
                    spec: Some((&cron.spec).into()),
                    job: Some((&cron.job).into()),
                    networks: Vec::new(),
                    version: Some(cron.version),
                };
                let updated = client.cron.update_cron_job(request).await.into_message();
                updated.with_context(|| format!("cannot update `{}`", job.name))?;
            }
        }
        Ok(edits)
    }

    /// Warns if a command in `service` would read older files than the project's directory has. It is silent if that
    /// cannot be found out, as without a leader or the right to deploy.
    pub async fn warn_about_uncopied(
        &self,
        cx: &mut Context,
        client: &mut Client,
        service: &Service,
    ) -> Result<()> {
        let project = compose_project(service).filter(|_| may_mount_local_files(&service.spec));
        let Some(project) = project.filter(|_| !self.project.reads_stdin()) else { return Ok(()) };
        let Some(source) = self.open_project(cx, project, &[&service.spec]) else { return Ok(()) };

        let search = tokio::time::timeout(SEARCH_TIMEOUT, uncopied_edits(client, source, project, service));
        if let Ok(Ok(Some(warning))) = search.await {
            cx.print_warnings(&[warning.to_string()])?;
        }
        Ok(())
    }

    /// Copies the files that services mount into the cluster, or warns that it cannot. Returns the uploads by project.
    async fn copy<'a>(
        &self,
        cx: &mut Context,
        client: &mut Client,
        services: impl Iterator<Item = &'a Service>,
    ) -> Result<BTreeMap<String, Uploads>> {
        let mut projects: BTreeMap<&str, Vec<&ServiceSpec>> = BTreeMap::new();
        for service in services.filter(|service| may_mount_local_files(&service.spec)) {
            if let Some(project) = compose_project(service) {
                projects.entry(project).or_default().push(&service.spec);
            }
        }

        let mut uploads = BTreeMap::new();
        for (project, specs) in projects {
            // The files of a synced stack come from its repository.
            let syncs = match client.git_syncs("").await {
                Err(error) if error.code == tonic::Code::Unimplemented => Vec::new(),
                listed => listed?,
            };
            if syncs.iter().any(|sync| sync.stacks.contains_key(project)) {
                continue;
            }
            let advice = match self.open_project(cx, project, &specs) {
                None => "to copy edits, name its valid Compose file with -f, or run `rswarm up`",
                Some(source) => match self.copy_project_edits(cx, client, source, project, &specs).await {
                    Err(error) if is_denied(&error) => "your role does not allow copying edits",
                    copied => {
                        uploads.insert(project.to_owned(), copied?);
                        continue;
                    }
                },
            };
            cx.print_warnings(&[format!(
                "`{project}` keeps the mounted files that were deployed; {advice}"
            )])?;
        }
        Ok(uploads)
    }

    /// The files of a project, with the profiles of `specs` enabled. A restart also works without valid files.
    fn open_project(&self, cx: &mut Context, project: &str, specs: &[&ServiceSpec]) -> Option<ProjectSource> {
        let (mut source, name) = self.project.open(cx, self.files, &[]).ok()?;
        if name != project || !source.belongs_to(project) {
            return None;
        }
        let (_, keys) = source.clone().name_and_services()?;
        let is_restarted = |key: &String| specs.iter().any(|spec| spec.name == service_name(project, key));
        source.enable_services(&keys.into_iter().filter(is_restarted).collect::<Vec<_>>());
        source.read(project).ok()?.is_valid().then_some(source)
    }

    async fn copy_project_edits(
        &self,
        cx: &mut Context,
        client: &mut Client,
        source: ProjectSource,
        project: &str,
        specs: &[&ServiceSpec],
    ) -> Result<Uploads> {
        let edits =
            Edits::upload(&mut TerminalFrontend::new(cx, Progress::Auto), source, project, specs).await?;
        let deployed = edits.deploy_file_objects(client).await?;
        let changed =
            deployed.objects.iter().filter(|object| object.done() != pb::apply_set_response::Done::Unchanged);
        self.wait.print_notes(cx, &changed.map(format_result).collect::<Vec<_>>())?;
        cx.print_warnings(&deployed.warnings)?;
        Ok(edits.uploads)
    }
}

/// Like [`EditSource::warn_about_uncopied`], for a task that may belong to the project in this directory.
pub async fn warn_about_edits_in_task(cx: &mut Context, client: &mut Client, task: &str) -> Result<()> {
    let Some(name) = project_service_of(task) else { return Ok(()) };
    let Ok(service) = find(client, &name).await else { return Ok(()) };
    let project = ProjectOptions::default();
    let source =
        EditSource { project: &project, files: &FileFlags::default(), wait: &WaitOptions::default() };
    source.warn_about_uncopied(cx, client, &service).await
}

/// The project of a service that `up` has deployed.
fn compose_project(service: &Service) -> Option<&str> {
    let declaration = service.declaration.as_ref()?;
    declaration.compose.is_some().then_some(declaration.owner.as_str())
}

fn may_mount_local_files(spec: &ServiceSpec) -> bool {
    spec.task.mounts().any(|mount| mount.upload().is_some())
        || spec.task.volumes().any(Upload::is_volume)
        || spec.task.file_references().next().is_some()
}
