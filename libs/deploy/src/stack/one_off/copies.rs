//! A one-off container's own copies of edited files. Updating the project's configs instead would restart its services.

use super::OneOff;
use crate::stack::{ResolveImage, request};
use crate::{Client, IntoMessage as _, pb};
use anyhow::{Context as _, Result};
use rswarm_control::admission::ContentSpec;
use rswarm_control::model::{
    Content, ContentKind, ONE_OFF_SERVICE_LABEL, ONE_OFF_STACK_LABEL, STACK_LABEL, ServiceSpec,
};
use rswarm_formats::draft::ContentDraft;
use rswarm_formats::files::Declared;
use rswarm_formats::files::set::DeployMode;
use std::sync::Arc;

/// Removes the copies of a container that has been removed, or could not be created.
pub async fn remove_copies(client: &mut Client, job: &ServiceSpec) -> Result<()> {
    if !job.labels.contains_key(ONE_OFF_STACK_LABEL) {
        return Ok(());
    }
    for kind in [ContentKind::Config, ContentKind::Secret] {
        let files = || job.task.containers.iter().flat_map(|container| container.options.content_files());
        for (content, _) in client.fetch_contents::<Content>(kind.into(), &[], false).await? {
            if content.labels.contains_key(ONE_OFF_SERVICE_LABEL)
                && files().any(|(_, file)| file.name == content.name)
            {
                let kind = pb::ContentKind::from(kind).into();
                let request = pb::RemoveContentRequest { kind, content: content.name };
                client.control.remove_content(request).await.into_message()?;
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
            let files = containers.flat_map(|container| container.options.content_files_mut());
            let files: Vec<_> =
                files.filter(|(kind, file)| *kind == draft.kind && file.name == draft.name).collect();
            if files.is_empty() || !needs_copy(client, &stack, draft).await? {
                continue;
            }

            let copy = ContentSpec {
                kind: draft.kind,
                name: format!("{}-{index}", self.unique_name),
                labels: labels.clone(),
                template: draft.template,
                ..ContentSpec::default()
            };
            let payload = client.add_payload(draft.bytes.0.to_vec().into()).await?;
            let created =
                client.control.create_content(pb::CreateContentRequest { payload, ..(&copy).into() }).await;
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
async fn needs_copy(client: &mut Client, stack: &str, draft: &ContentDraft) -> Result<bool> {
    if draft.kind != ContentKind::Config {
        let declared = Declared { contents: vec![draft.clone()], ..Declared::default() };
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
        return match client.diagnostics.rehearse(pb::PlannedRequest { what }).await {
            // As during a canary, which admits no change.
            Err(status) if status.code() == tonic::Code::FailedPrecondition => Ok(true),
            plan => Ok(!plan.into_message()?.changes.is_empty()),
        };
    }
    let names = std::slice::from_ref(&draft.name);
    let deployed = client.fetch_contents::<Content>(draft.kind.into(), names, true).await?.pop();
    Ok(deployed.and_then(|(_, bytes)| bytes).is_none_or(|bytes| *bytes != *draft.bytes.0))
}
