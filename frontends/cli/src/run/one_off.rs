//! What `compose run` and `run --from` have in common.

use super::job::{self, Session};
use crate::service::endpoint_flags::NetworkArg;
use crate::service::flags::main_container;
use crate::{Client, Context};
use anyhow::Result;
use rswarm_control::model::{ContainerSpec, Mount, TaskSpec};
use rswarm_deploy::stack::new_file_warnings;
use rswarm_deploy::stack::one_off::{OneOff, pin_to_this_node, remove_copies};
use std::io::IsTerminal as _;
use std::sync::Arc;
use std::time::Instant;

/// Whether the container gets a terminal by default. One would corrupt redirected input or output.
pub fn has_terminal() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}

/// The container that runs the command.
pub fn container(one_off: &mut OneOff) -> &mut ContainerSpec {
    main_container(Arc::make_mut(&mut one_off.spec.task))
}

/// Adds the mounts of `--volume`, which replace the service's at the same targets. A host path means one on the
/// contacted node, where the user will look for what the command has written.
pub async fn add_mounts(client: &mut Client, one_off: &mut OneOff, mounts: Vec<Mount>) -> Result<()> {
    let has_host_path =
        mounts.iter().any(|mount| mount.writable_data_path().or(mount.read_only_data_path()).is_some());
    let container = container(one_off);
    for mount in mounts {
        container.options.created_sources.extend(mount.writable_data_path().map(str::to_owned));
        container.mounts.retain(|other| other.target() != mount.target());
        container.options.configs.retain(|file| file.target != mount.target());
        container.options.secrets.retain(|file| file.target != mount.target());
        container.options.subpaths.remove(mount.target());
        container.mounts.push(mount);
    }
    if has_host_path {
        pin_to_this_node(&mut one_off.spec, client).await?;
    }
    Ok(())
}

/// Runs the container, on these networks in addition to its own.
pub async fn run(
    cx: &mut Context,
    client: &mut Client,
    mut one_off: OneOff,
    networks: Vec<NetworkArg>,
    session: Session,
) -> Result<()> {
    for service in one_off.unreachable_services(client).await? {
        cx.print_warnings(&[format!(
            "{service} does not accept connections from this container; give it a `--name NAME`, and run `rswarm \
             service update --allow-from-add NAME {service}`"
        )])?;
    }
    let created = async {
        one_off.create_copies(client).await?;
        job::create(cx, client, &mut one_off.spec, networks, &session).await
    };
    match created.await {
        Ok(created) => {
            let start = Instant::now();
            job::follow(cx, client, &one_off.spec, created, session).await?;
            warn_about_new_files(cx, client, &one_off.spec.task, start).await
        }
        Err(error) => {
            // The first error matters more, and the copies also go with their stack.
            let _ = remove_copies(client, &one_off.spec).await;
            Err(error)
        }
    }
}

/// Says which files a command has left in the copies of mounted directories.
pub async fn warn_about_new_files(
    cx: &mut Context,
    client: &mut Client,
    task: &TaskSpec,
    start: Instant,
) -> Result<()> {
    let warnings = new_file_warnings(client, task, start).await;
    cx.print_warnings(&Vec::from_iter(warnings.iter().map(ToString::to_string)))?;
    Ok(())
}
