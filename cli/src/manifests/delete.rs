//! `rswarm delete -f manifests/`

use super::hooks;
use super::input::InputOptions;
use super::writer::ManifestWriter;
use crate::service::dry_run::DryRun;
use crate::service::wait::WaitOptions;
use crate::{Context, Failure, pb};
use anyhow::{Result, ensure};
use pb::write_objects_request::Deletion;
use rswarm_kubernetes::object::ObjectKey;

/// Remove the objects in Kubernetes manifests, and keep their volumes
#[derive(Debug, clap::Args)]
pub struct Delete {
    #[command(flatten)]
    input: InputOptions,
    /// Succeed even if none of the objects exists
    #[arg(long)]
    ignore_not_found: bool,
    #[command(flatten)]
    dry: DryRun,
    #[command(flatten)]
    wait: WaitOptions,
}

impl Delete {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut documents = self.input.read(cx)?;
        self.wait.print_notes(cx, &hooks::remove_unused(&mut documents))?;
        let deletions = documents.iter().map(|document| {
            let ObjectKey { namespace, kind, name } = document.object.key();
            Deletion { key: Some(pb::KubernetesKey { namespace, kind, name }), version: None }
        });
        let request = pb::WriteObjectsRequest {
            deletions: deletions.collect(),
            origin: self.input.origin(),
            ..Default::default()
        };
        let absent =
            ManifestWriter::connect(cx, &documents).await?.write(request, &self.dry, &self.wait).await?;
        ensure!(
            absent < documents.len() || self.ignore_not_found,
            Failure::general("none of the objects exists")
                .with_help("check --namespace, or add --ignore-not-found")
        );
        Ok(())
    }
}
