//! The container of a step.

use std::os::fd::OwnedFd;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rswarm_containers::executor::{AttachHandle, ContainerRequest, Error, Executor, ExitRecord};
use rswarm_containers::image::discard_path;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;

use super::agent::{self, AgentSocket};
use super::output::OutputFilter;
use crate::build::Build;
use crate::cache::TempPath;
use crate::files::mount_points;
use crate::progress::Progress;
use crate::{ID_PREFIX, random_id};

/// The duration of a step's lease. If the daemon dies and stops renewing it, the shim kills the step.
const LEASE_DURATION: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A container that is killed and removed when this is dropped.
pub struct Container<'s, 'a> {
    build: &'s Build<'a>,
    pub executor: &'s Executor,
    pub id: String,
}

impl<'s, 'a> Container<'s, 'a> {
    pub fn create(build: &'s Build<'a>, request: ContainerRequest) -> Result<Self> {
        build.cache.check_space(0)?;
        let container =
            Self { build, executor: &build.builder.executor, id: format!("{ID_PREFIX}{}", random_id()) };
        let request =
            ContainerRequest { id: container.id.clone(), lease_duration: Some(LEASE_DURATION), ..request };
        match build.session.runtime.block_on(container.executor.create(request)) {
            Err(Error::Invalid { reason, .. }) => anyhow::bail!(reason),
            created => created?,
        }
        Ok(container)
    }

    /// Runs the command until it exits, and sends its output to the client.
    pub fn run(
        &self,
        progress: &Progress,
        filter: &mut OutputFilter,
        agents: &[AgentSocket],
    ) -> Result<ExitRecord> {
        let session = self.build.session;
        match session.runtime.block_on(self.executor.start(&self.id)) {
            Err(Error::Start { code, message }) => {
                return Ok(ExitRecord { code, error: Some(message), ..Default::default() });
            }
            started => started?,
        };
        session.wait(self.supervise(agents, async {
            let (_attached, mut output) = self.attach().await?;
            let mut buffer = vec![0; 64 << 10];
            loop {
                let length = output.read(&mut buffer).await?;
                let text = filter.push(&buffer[..length], length == 0);
                if !text.is_empty() {
                    progress.log(text).await;
                }
                if length == 0 {
                    return Ok(self.executor.wait(&self.id).await?);
                }
            }
        }))?
    }

    /// Connects to the started container, with both output streams in one pipe.
    pub async fn attach(&self) -> Result<(AttachHandle, pipe::Receiver)> {
        let (reader, writer) = std::io::pipe()?;
        let sinks: Vec<OwnedFd> = vec![writer.try_clone()?.into(), writer.into()];
        Ok((self.executor.attach(&self.id, sinks).await?, pipe::Receiver::from_owned_fd(reader.into())?))
    }

    /// Renews the lease, watches the disk and serves the SSH sockets until `work` completes.
    pub async fn supervise<T>(
        &self,
        agents: &[AgentSocket],
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let watch = async {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                self.build.cache.check_space(0)?;
                let until = rswarm_shim::protocol::boot_time_ms() + LEASE_DURATION.as_millis() as u64;
                // Ignore errors: renewing fails once the container has exited, and `work` detects the exit.
                let _ = self.executor.extend_lease(&self.id, until).await;
            }
        };
        tokio::select! {
            result = work => result,
            result = watch => result,
            error = agent::serve(self.build.session, agents) => Err(error).context("cannot forward the SSH agent"),
        }
    }

    /// Moves the exited container's writable layer to a temporary directory, and removes the mount points from it.
    pub fn into_layer(self) -> Result<TempPath> {
        let layers = self.executor.layers(&self.id)?;
        let layer = self.build.cache.temp_path();
        self.build.session.runtime.block_on(self.executor.take_layer(&self.id, &layer.0))?;
        for path in mount_points::find(&layer.0, &layers, self.build.cache.directory())? {
            discard_path(&layer.0.join(path))?;
        }
        Ok(layer)
    }
}

impl Drop for Container<'_, '_> {
    fn drop(&mut self) {
        if let Err(error) = self.build.session.runtime.block_on(self.executor.remove(&self.id)) {
            tracing::warn!("cannot remove a build step: {error}");
        }
    }
}
