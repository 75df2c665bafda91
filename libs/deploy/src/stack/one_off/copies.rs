//! A one-off container's own copies of edited files. Updating the project's configs instead would restart its services.

use super::OneOff;
use crate::stack::{ResolveImage, request};
use crate::{Client, IntoMessage as _, pb};
use anyhow::{Context as _, Result};
use rswarm_control::admission::FileObjectSpec;
use rswarm_control::model::{
    FileObject, FileObjectKind, ONE_OFF_SERVICE_LABEL, ONE_OFF_STACK_LABEL, STACK_LABEL, ServiceSpec,
};
use rswarm_formats::draft::FileObjectDraft;
use rswarm_formats::files::Declared;
use rswarm_formats::files::set::DeployMode;
use std::sync::Arc;

/// Removes the copies of a container that has been removed, or could not be created.
pub async fn remove_copies(client: &mut Client, job: &ServiceSpec) -> Result<()> {
    if !job.labels.contains_key(ONE_OFF_STACK_LABEL) {
        return Ok(());
    }
    for kind in [FileObjectKind::Config, FileObjectKind::Secret] {
        let files = || job.task.containers.iter().flat_map(|container| container.options.file_references());
        for (file_object, _) in client.fetch_file_objects::<FileObject>(kind.into(), &[], false).await? {
            if file_object.labels.contains_key(ONE_OFF_SERVICE_LABEL)
                && files().any(|(_, file)| file.name == file_object.name)
            {
                let kind = pb::FileObjectKind::from(kind).into();
                let request = pb::RemoveFileObjectRequest { kind, file_object: file_object.name };
                client.control.remove_file_object(request).await.into_message()?;
            }
        }
    }
    Ok(())
}

impl OneOff {
    /// Creates the copies, and mounts them in place of the deployed objects.
    pub async fn create_copies(&mut self, client: &mut Client) -> Result<()> {
        let mut labels = self.spec.labels.clone();
        labels.retain(|key, _| [ONE_OFF_SERVICE_LABEL, ONE_OFF_STACK_LABEL].contains(&key.as_str()));
        labels.extend(
            self.spec.labels.get(ONE_OFF_STACK_LABEL).map(|stack| (STACK_LABEL.to_owned(), stack.clone())),
        );

        let stack = labels.get(STACK_LABEL).cloned().unwrap_or_default();
        for (index, draft) in self.withheld.iter().enumerate() {
            let containers = Arc::make_mut(&mut self.spec.task).containers.iter_mut();
            let files = containers.flat_map(|container| container.options.file_references_mut());
            let files: Vec<_> =
                files.filter(|(kind, file)| *kind == draft.kind && file.name == draft.name).collect();
            if files.is_empty() || !needs_copy(client, &stack, draft).await? {
                continue;
            }

            let copy = FileObjectSpec {
                kind: draft.kind,
                name: format!("{}-{index}", self.unique_name),
                labels: labels.clone(),
                template: draft.template,
                ..FileObjectSpec::default()
            };
            let payload = client.add_payload(draft.bytes.0.to_vec().into()).await?;
            let created = client
                .control
                .create_file_object(pb::CreateFileObjectRequest { payload, ..(&copy).into() })
                .await;
            created.into_message().with_context(|| format!("cannot copy {} {}", draft.kind, draft.name))?;
            for (_, file) in files {
                file.target = file.display_target().to_owned();
                file.name.clone_from(&copy.name);
            }
        }
        Ok(())
    }
}

/// Only the managers can compare a secret, and they know whether a deployment would keep a rotated value.
async fn needs_copy(client: &mut Client, stack: &str, draft: &FileObjectDraft) -> Result<bool> {
    if draft.kind != FileObjectKind::Config {
        let declared = Declared { file_objects: vec![draft.clone()], ..Declared::default() };
        let set = request(
            client,
            stack,
            "compose run".into(),
            declared,
            DeployMode::default(),
            ResolveImage::Never,
        )
        .await?;
        let what = Some(pb::planned_request::What::ApplySet(set));
        return match client.diagnostics.dry_run(pb::PlannedRequest { what, preview: true }).await {
            // As during a canary, which admits no change.
            Err(status) if status.code() == tonic::Code::FailedPrecondition => Ok(true),
            plan => Ok(!plan.into_message()?.changes.is_empty()),
        };
    }
    let names = std::slice::from_ref(&draft.name);
    let deployed = client.fetch_file_objects::<FileObject>(draft.kind.into(), names, true).await?.pop();
    Ok(deployed.and_then(|(_, bytes)| bytes).is_none_or(|bytes| *bytes != *draft.bytes.0))
}
