//! `rswarm down`, as `docker compose down`

use crate::service::wait;
use crate::stack::file_flags::FileFlags;
use crate::stack::project_options::ProjectOptions;
use crate::stack::rm::remove;
use crate::stack::volumes;
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::Result;

/// Remove the Compose project in this directory, keeping its volumes unless --volumes is set
#[derive(Debug, clap::Args)]
pub struct Down {
    #[command(flatten)]
    project: ProjectOptions,
    #[command(flatten)]
    source: FileFlags,
    /// Also delete the project's volumes and their data on all nodes, and report nodes that are offline
    #[arg(short, long)]
    volumes: bool,
    /// Accepted for compatibility: all objects of the project are removed
    #[arg(long, hide = true)]
    remove_orphans: bool,
    #[command(flatten)]
    wait: wait::WaitOptions,
}

impl Down {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if self.volumes && self.wait.is_detached() {
            let message = "--volumes cannot be used with --detach: it must wait for the tasks to stop";
            return Err(Failure::usage_error(message).into());
        }
        let name = self.project.name(cx, &self.source)?;
        let mut client = cx.client().await?;
        if !self.volumes {
            return remove(cx, &mut client, &name, &self.wait).await;
        }
        let sets = client.control.list_sets(pb::ListSetsRequest::default()).await;
        let sets = sets.into_message()?.sets;
        // The stack may already have been removed, in which case only its volumes are left to delete.
        let names = match sets.into_iter().find(|set| set.owner == name) {
            Some(set) => {
                let names = volumes::list_stack_volumes(&mut client, &set).await?;
                remove(cx, &mut client, &name, &self.wait).await?;
                names
            }
            None => volumes::StackVolumes {
                owned: Vec::new(),
                external: self.project.external_volumes(cx, &self.source, &name)?,
            },
        };
        volumes::remove(cx, &mut client, &name, names).await
    }
}
