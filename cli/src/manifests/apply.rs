//! `rswarm apply -f manifests/`

use super::hooks;
use super::input::InputOptions;
use super::writer::ManifestWriter;
use crate::service::dry_run::DryRun;
use crate::service::wait::WaitOptions;
use crate::stack::project::reject_namespace_prefix;
use crate::{Context, Failure, pb};
use anyhow::{Context as _, Result, ensure};
use rswarm_kubernetes::object::Object;

/// Deploy Kubernetes manifests as a stack
#[derive(Debug, clap::Args)]
pub struct Apply {
    #[command(flatten)]
    input: InputOptions,
    /// Name of the stack [default: the name of the files' directory]
    #[arg(long, value_name = "NAME")]
    stack: Option<String>,
    /// Remove the stack's objects that are no longer in the files
    #[arg(long)]
    prune: bool,
    /// Keep the values that Secrets already have, such as passwords that a chart generates
    #[arg(long)]
    keep_secrets: bool,
    /// Allow new constraints to move tasks away from a host path or device that they use
    #[arg(long)]
    abandon_data: bool,
    #[command(flatten)]
    dry: DryRun,
    #[command(flatten)]
    wait: WaitOptions,
}

impl Apply {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut documents = self.input.read(cx)?;
        let stack = self.stack.clone().or_else(|| self.input.default_stack()).filter(|name| !name.is_empty());
        let stack =
            stack.ok_or(Failure::usage_error("the stack has no name").with_help("add --stack NAME"))?;
        reject_namespace_prefix(&stack)?;
        self.wait.print_notes(cx, &hooks::remove_unused(&mut documents))?;
        ensure!(
            !documents.is_empty(),
            "the manifests contain only hooks that do not run on install or upgrade"
        );
        let encode = |object: &&Object| pb::KubernetesObject { json: object.0.to_string(), version: None };
        let request = |objects: &[&Object]| pb::WriteObjectsRequest {
            objects: objects.iter().map(encode).collect(),
            stack: stack.clone(),
            origin: self.input.origin(),
            prune: self.prune,
            keep_secrets: self.keep_secrets,
            abandon_data: self.abandon_data,
            ..Default::default()
        };
        let mut writer = ManifestWriter::connect(cx, &documents).await?;
        let mut objects = Vec::from_iter(documents.iter().map(|document| &document.object));
        if objects.iter().copied().any(hooks::is_job) {
            ensure!(!self.dry.writes_plan_file(), "a plan file cannot run Helm hooks; omit them with --skip");
            // Dry-run all objects first, so that no Helm hook runs unless they are all valid.
            let planned = writer.send(pb::WriteObjectsRequest { dry_run: true, ..request(&objects) }).await?;
            let (mut steps, mut wait) =
                (hooks::steps(&objects, is_upgrade(&objects, &planned)), self.wait.clone());
            objects = steps.pop().unwrap_or_default();
            wait.force_wait(None);
            for step in steps.iter().filter(|_| !self.dry.is_enabled()) {
                let step = pb::WriteObjectsRequest { prune: false, ..request(step) };
                writer
                    .write(step, &self.dry, &wait)
                    .await
                    .context("the chart's later steps were not applied")?;
            }
        }
        writer.write(request(&objects), &self.dry, &self.wait).await.map(drop)
    }
}

/// Whether one of the chart's regular workloads already exists.
fn is_upgrade(objects: &[&Object], planned: &pb::WriteObjectsResponse) -> bool {
    let workloads =
        Vec::from_iter(objects.iter().filter(|it| it.pod_template().is_some() && !hooks::is_job(it)));
    let mut existing = planned.outcomes.iter().filter(|it| it.change != "created").flat_map(|it| &it.key);
    existing.any(|key| workloads.iter().any(|it| it.kind() == key.kind && it.name() == key.name))
}
