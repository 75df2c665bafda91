//! The host paths of `--volume`, which a user of Docker expects on this machine, and created if they are missing.

use crate::service::flags::main_container;
use crate::{Client, Context, Failure};
use anyhow::Result;
use rswarm_control::model::{Mount, ServiceSpec};
use rswarm_deploy::stack::one_off::pin_to_this_node;
use rswarm_formats::short;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

/// A value of `--volume`.
#[derive(Clone, Debug)]
pub struct VolumeArg {
    mount: Mount,
    is_relative: bool,
}

impl FromStr for VolumeArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((source, rest)) = text.split_once(':').filter(|(source, _)| source.starts_with('.')) else {
            return Ok(Self { mount: short::parse_volume(text)?, is_relative: false });
        };
        let path = std::fs::canonicalize(source).or_else(|_| std::path::absolute(source));
        let path = path.map_err(|error| format!("cannot find {source}: {error}"))?;
        Ok(Self { mount: short::parse_volume(&format!("{}:{rest}", path.display()))?, is_relative: true })
    }
}

impl VolumeArg {
    pub fn into_mount(self, cx: &Context) -> Result<Mount, Failure> {
        if self.is_relative && cx.is_remote() {
            let failure =
                Failure::usage_error("invalid --volume: the cluster cannot mount a path of this machine");
            return Err(failure.with_help("pipe the data through standard input or output"));
        }
        Ok(self.mount)
    }

    /// The host path, if the container can write to it and this machine lacks it.
    fn missing_path(&self) -> Option<&Path> {
        self.mount.writable_data_path().map(Path::new).filter(|path| !path.exists())
    }
}

/// Adds the mounts to the job of `rswarm run IMAGE`. It may run on any node, unless a path can only mean this one: a
/// relative path, or a missing one that is below the working directory or in a cluster of one node.
pub async fn add_to_job(
    cx: &Context,
    client: &mut Client,
    spec: &mut ServiceSpec,
    volumes: Vec<VolumeArg>,
) -> Result<()> {
    let task = Arc::make_mut(&mut spec.task);
    let may_be_here = !cx.is_remote() && task.placement.constraints.is_empty();
    let directory = std::env::current_dir().ok().filter(|directory| directory.parent().is_some());
    let mut is_here = false;
    for volume in volumes {
        let is_local = match volume.missing_path() {
            _ if volume.is_relative => true,
            Some(path) if may_be_here => {
                directory.as_ref().is_some_and(|directory| path.starts_with(directory))
                    || client.nodes().await?.nodes.len() == 1
            }
            _ => false,
        };
        is_here |= is_local;

        let mount = volume.into_mount(cx)?;
        let container = main_container(task);
        let created = mount.writable_data_path().filter(|_| is_local);
        container.options.created_sources.extend(created.map(str::to_owned));
        container.mounts.push(mount);
    }
    if is_here {
        pin_to_this_node(spec, client).await?;
    }
    Ok(())
}
