//! `rswarm service rm web`

use super::wait;
use crate::output::units::parse_duration;
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use futures_util::{StreamExt, stream};
use std::io::Write as _;
use std::time::Duration;

/// The number of services that are removed at the same time.
const MAX_CONCURRENT_REMOVALS: usize = 16;

/// Remove services and stop their tasks
#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Names, IDs or ID prefixes
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
    /// Time to wait after the stop signal before killing a task, if shorter than the service's own. Also applies to
    /// remaining tasks of services removed earlier
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    stop_grace_period: Option<Duration>,
    #[command(flatten)]
    wait: wait::WaitOptions,
}

impl Rm {
    /// Removes all services, then waits for them. A failure to remove one does not affect the others.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let control = client.control.clone();
        let stop_grace_ns = self.stop_grace_period.map(|grace| grace.as_nanos() as u64);
        let requests = self.services.into_iter().map(|service| {
            let mut control = control.clone();
            async move {
                let request = pb::RemoveServiceRequest { service: service.clone(), stop_grace_ns };
                let removed = control.remove_service(request).await.into_message();
                (removed.with_context(|| format!("cannot remove `{service}`")), service)
            }
        });
        let mut responses = stream::iter(requests).buffered(MAX_CONCURRENT_REMOVALS);
        let mut removed = Vec::new();
        let mut last_error = None::<anyhow::Error>;
        while let Some((response, name)) = responses.next().await {
            match response {
                Ok(service) => {
                    writeln!(cx.out, "{name}")?;
                    cx.print_warnings(&service.warnings)?;
                    removed.push(service);
                }
                Err(error) => cx.record_error(&mut last_error, error)?,
            }
        }
        cx.out.flush()?;
        for service in removed {
            wait::wait_for_removal(cx, &mut client, &service, &self.wait).await?;
        }
        last_error.map_or(Ok(()), Err)
    }
}
