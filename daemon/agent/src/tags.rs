//! Looks up the tags of containers that follow them, and reports the images that this has led to.

use super::group_store::task_layout;
use super::task_runner::TaskRunner;
use rswarm_containers::image::Reference;
use rswarm_control::dispatch::assignment::AssignedTask;
use rswarm_control::model::ContainerSpec;
use rswarm_control::rules::images::image_namespace;
use rswarm_control::state::Report;

/// The label of a container that runs another image than its spec's. Its value is `NAME=DIGEST`.
const DIGEST_LABEL: &str = "rswarm.followed-tag";

impl TaskRunner {
    /// The digest that a container's tag has now, if the container follows its tag and that has moved. Without an answer
    /// from the registry, as for an image that was built in the cluster, the deployed image is used.
    pub(super) async fn follow_tag(&self, task: &AssignedTask, spec: &ContainerSpec) -> Option<String> {
        if !task.may_follow_tags || !spec.options.follows_tag {
            return None;
        }
        let reference: Reference = spec.image.parse().ok()?;
        if reference.digest().is_some() {
            return None;
        }
        let namespace = image_namespace(&task.service_name, spec.uses_private_images);
        let registries = self.registries_for(task.registry_credential, &reference);
        let registries = rswarm_base::registry_credentials::for_namespace(&registries, namespace);
        match self.images.resolve_remote(&reference, &registries).await {
            Ok(image) => {
                Some(image.digest.to_string()).filter(|digest| Some(digest) != spec.image_digest.as_ref())
            }
            Err(error) => {
                tracing::info!(task = %task.id, error = error.message, "cannot look up the tag; using the deployed image");
                None
            }
        }
    }

    /// Adds the images that the task's containers have found by following their tags to a report.
    pub(super) fn add_image_digests(&self, mut report: Report) -> Report {
        let count = task_layout(&self.executor, report.task).map_or(1, |layout| layout.containers.len());
        for index in 0..count {
            let Ok(container) = self.executor.inspect(&report.task.container(index).to_string()) else {
                continue;
            };
            if let Some((name, digest)) =
                container.labels.get(DIGEST_LABEL).and_then(|label| label.rsplit_once('='))
            {
                report.image_digests.insert(name.to_owned(), digest.to_owned());
            }
        }
        report
    }
}

pub(super) fn digest_label(spec: &ContainerSpec, digest: &str) -> (String, String) {
    (DIGEST_LABEL.to_owned(), format!("{}={digest}", spec.name))
}
