//! Applies and deletes Kubernetes manifests. The leader validates and translates the objects; the client reads the
//! files, orders Helm hooks, and finds the lines that diagnostics refer to.

mod diagnostics;
mod hooks;
mod input;
mod writer;

pub use diagnostics::report_diagnostics;
pub use hooks::remove_unused_hooks;
pub use input::InputOptions;

use crate::{Client, Purpose, Reporter, pb};
use anyhow::{Context as _, Result, ensure};
use futures_util::future::LocalBoxFuture;
use pb::write_objects_request::Deletion;
use rswarm_control::model::Done;
use rswarm_kubernetes::manifest::Document;
use rswarm_kubernetes::object::{Object, ObjectKey};
use writer::ManifestWriter;

/// What writing manifests needs from the program that does it.
pub trait Frontend: Reporter {
    /// Connects to the daemon, without limiting the client to one namespace.
    fn connect(&self) -> LocalBoxFuture<'_, Result<Client>>;

    /// The namespace of the objects that name none. If it is empty, the cluster chooses.
    fn default_namespace(&self) -> &str;

    /// Receives the response to a request. The next request is sent only after this succeeds.
    fn finish_step<'a>(
        &'a mut self,
        client: &'a mut Client,
        response: pb::WriteObjectsResponse,
        step: Step,
    ) -> LocalBoxFuture<'a, Result<()>>;
}

/// The position of a request in the sequence that Helm hooks require.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Later requests depend on this one, so the frontend must wait for its services and jobs.
    Intermediate,
    /// The last or only request.
    Last,
}

/// How manifests are applied.
#[derive(Debug)]
pub struct ApplyOptions {
    /// The stack that owns the objects.
    pub stack: String,
    /// Where the manifests come from, for the stack's history.
    pub origin: String,
    /// Whether to remove the stack's objects that are not in the manifests.
    pub prune: bool,
    /// Whether Secrets keep the values that they already have.
    pub keep_secrets: bool,
    /// Whether new constraints may move tasks away from a host path or device that they use.
    pub abandon_data: bool,
    /// What the requests are for. A dry run runs no hooks.
    pub purpose: Purpose,
}

/// Applies the objects as a stack: in one request, or in several if there are Helm hooks to run.
pub async fn apply(
    frontend: &mut dyn Frontend,
    mut documents: Vec<Document>,
    options: &ApplyOptions,
) -> Result<()> {
    frontend.warn_all(remove_unused_hooks(&mut documents))?;
    ensure!(!documents.is_empty(), "the manifests contain only hooks that do not run on install or upgrade");

    let dry_run = options.purpose.is_dry_run();
    let encode = |object: &&Object| pb::KubernetesObject { json: object.0.to_string(), version: None };
    let request = |objects: &[&Object]| pb::WriteObjectsRequest {
        objects: objects.iter().map(encode).collect(),
        stack: options.stack.clone(),
        origin: options.origin.clone(),
        prune: options.prune,
        keep_secrets: options.keep_secrets,
        abandon_data: options.abandon_data,
        dry_run,
        ..Default::default()
    };

    let mut writer = ManifestWriter::connect(frontend, &documents).await?;
    let mut objects: Vec<_> = documents.iter().map(|document| &document.object).collect();
    if objects.iter().copied().any(hooks::is_job) {
        ensure!(
            options.purpose != Purpose::PlanFile,
            "a plan file cannot run Helm hooks; omit them with --skip"
        );
        // Dry-run all objects first, so that no Helm hook runs unless they are all valid.
        let planned = writer.send(pb::WriteObjectsRequest { dry_run: true, ..request(&objects) }).await?;
        let mut steps = hooks::steps(&objects, is_upgrade(&objects, &planned));
        objects = steps.pop().unwrap_or_default();
        for step in steps.iter().filter(|_| !dry_run) {
            let step = pb::WriteObjectsRequest { prune: false, ..request(step) };
            writer
                .write(step, Step::Intermediate)
                .await
                .context("the chart's later steps were not applied")?;
        }
    }
    writer.write(request(&objects), Step::Last).await.map(drop)
}

/// Deletes the objects, which must belong to `stack` if that is set. Returns how many of them existed.
pub async fn delete(
    frontend: &mut dyn Frontend,
    mut documents: Vec<Document>,
    stack: Option<String>,
    origin: String,
    purpose: Purpose,
) -> Result<usize> {
    frontend.warn_all(remove_unused_hooks(&mut documents))?;

    let deletions = documents.iter().map(|document| {
        let ObjectKey { namespace, kind, name } = document.object.key();
        Deletion { key: Some(pb::KubernetesKey { namespace, kind, name }), version: None }
    });
    let request = pb::WriteObjectsRequest {
        deletions: deletions.collect(),
        stack: stack.unwrap_or_default(),
        origin,
        dry_run: purpose.is_dry_run(),
        ..Default::default()
    };

    let mut writer = ManifestWriter::connect(frontend, &documents).await?;
    let absent = writer.write(request, Step::Last).await?;
    Ok(documents.len().saturating_sub(absent))
}

/// Whether one of the chart's regular workloads already exists.
fn is_upgrade(objects: &[&Object], planned: &pb::WriteObjectsResponse) -> bool {
    let workloads =
        Vec::from_iter(objects.iter().filter(|it| it.pod_template().is_some() && !hooks::is_job(it)));
    let mut existing = planned
        .outcomes
        .iter()
        .filter(|outcome| outcome.done() != Some(Done::Created))
        .flat_map(|outcome| &outcome.key);
    existing.any(|key| workloads.iter().any(|it| it.kind() == key.kind && it.name() == key.name))
}
