//! `rswarm service rm web`

use super::wait;
use crate::output::units::parse_duration;
use crate::{Answered, Context, pb};
use anyhow::{Context as _, Result};
use futures_util::{StreamExt, stream};
use std::io::Write as _;
use std::time::Duration;

/// The number of services that are removed at the same time.
const AT_ONCE: usize = 16;

/// Remove services and stop their tasks
#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Ids, beginnings of ids, or names
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
    /// Time from a task's stop signal until it is killed, if that is shorter than the service's own. Also counts for
    /// tasks that are left of services removed before
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    stop_grace_period: Option<Duration>,
    #[command(flatten)]
    wait: wait::Options,
}

impl Rm {
    /// Carries the command out: it removes all services first, then waits for them. If one cannot be removed,
    /// the others still are.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let control = client.control.clone();
        let stop_grace_ns = self.stop_grace_period.map(|grace| grace.as_nanos() as u64);
        let asked = self.services.into_iter().map(|service| {
            let mut control = control.clone();
            async move {
                let request = pb::RemoveServiceRequest { service: service.clone(), stop_grace_ns };
                let removed = control.remove_service(request).await.answered();
                (removed.with_context(|| format!("cannot remove `{service}`")), service)
            }
        });
        let mut answers = stream::iter(asked).buffered(AT_ONCE);
        let (mut removed, mut wrong) = (Vec::new(), None::<anyhow::Error>);
        while let Some((answer, name)) = answers.next().await {
            match answer {
                Ok(service) => {
                    writeln!(cx.out, "{name}")?;
                    removed.push(service);
                }
                Err(error) => cx.keep(&mut wrong, error)?,
            }
        }
        cx.out.flush()?;
        for service in removed {
            wait::removed(cx, &mut client, &service, &self.wait).await?;
        }
        wrong.map_or(Ok(()), Err)
    }
}
