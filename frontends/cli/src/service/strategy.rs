//! The options for canaries and ordered services, and `rswarm service promote web`.

use super::flags::set;
use super::wait;
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_control::model::{CanaryConfig, Service, ServiceSpec};
use rswarm_formats::short::{format_duration, parse_canary_replicas, parse_canary_weight, parse_duration};
use std::fmt::Write as _;
use std::io::Write as _;
use std::time::Duration;

/// Promote a canary, so that its spec replaces the stable revision
#[derive(Debug, clap::Args)]
pub struct Promote {
    /// Name, ID or ID prefix
    service: String,
    #[command(flatten)]
    wait: wait::WaitOptions,
}

impl Promote {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let name = &self.service;
        let response =
            client.canaries.promote_canary(pb::PromoteCanaryRequest { service: name.clone() }).await;
        let response = response.into_message().with_context(|| format!("cannot promote `{name}`"))?;
        writeln!(cx.out, "{name}")?;
        cx.out.flush()?;
        wait::wait_for_update(cx, &mut client, name, &response, &self.wait).await
    }
}

/// The canary of one update.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Canary")]
pub struct CanaryOptions {
    /// Try this update on a share of the traffic first, such as 10%
    #[arg(long, value_name = "PERCENT", value_parser = parse_canary_weight, conflicts_with = "rollback")]
    canary: Option<u32>,
    /// Promote the canary once it has passed for this long [default: wait for `service promote`]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "canary")]
    canary_duration: Option<Duration>,
    /// Number of canary tasks; all for a blue/green rollout [default: in proportion to the traffic]
    #[arg(long, value_name = "N|all", value_parser = parse_canary_replicas, requires = "canary")]
    canary_replicas: Option<(u32, bool)>,
    /// Update without a canary, although the stack declares one
    #[arg(long, conflicts_with_all = ["canary", "canary_duration", "canary_replicas"])]
    no_canary: bool,
}

impl CanaryOptions {
    /// Applies the canary options to `spec`. Omitted options default to the settings of the service's running or
    /// declared canary.
    pub fn apply(self, service: &Service, spec: &mut ServiceSpec) {
        if let Some(weight) = self.canary {
            let strategy = spec.strategy.get_or_insert_default();
            let before = service.active_canary().map(|it| it.config).or(strategy.canary).unwrap_or_default();
            let (replicas, blue_green) = self.canary_replicas.unwrap_or((before.replicas, before.blue_green));
            let duration = self.canary_duration.unwrap_or(before.duration);
            strategy.once.canary = Some(CanaryConfig { weight, duration, replicas, blue_green });
        }
        if self.no_canary {
            spec.strategy.get_or_insert_default().once.skips_canary = true;
        }
    }
}

/// The options for ordered services.
#[derive(Debug, Default, clap::Args)]
pub struct OrderOptions {
    /// Give slots stable identities, and start, update and remove them in order; parallel orders only updates
    #[arg(long, value_parser = ["slots", "parallel"])]
    order: Option<String>,
    /// First slot number of an ordered service [default: 1]
    #[arg(long, value_name = "N")]
    slots_from: Option<u32>,
    /// Keep the lower slots of an ordered service on their revision; 0 updates all
    #[arg(long, value_name = "N")]
    update_from_slot: Option<u32>,
}

impl OrderOptions {
    pub fn apply(self, spec: &mut ServiceSpec) -> Result<(), Failure> {
        if let Some(order) = self.order {
            spec.strategy.get_or_insert_default().ordering.get_or_insert_default().parallel =
                order == "parallel";
        }
        if let Some(ordering) = spec.strategy.as_mut().and_then(|it| it.ordering.as_mut()) {
            set(&mut ordering.first_slot, self.slots_from);
            set(&mut ordering.update_from_slot, self.update_from_slot);
        } else if self.slots_from.or(self.update_from_slot).is_some() {
            return Err(Failure::usage_error(
                "--slots-from and --update-from-slot need a service with --order",
            ));
        }
        Ok(())
    }
}

/// Writes a service's canary and slot ordering, for `inspect --pretty`.
pub fn write_strategy(out: &mut String, service: &Service) -> std::fmt::Result {
    let strategy = service.spec.strategy.unwrap_or_default();
    if let Some(canary) = service.active_canary().map(|it| it.config).or(strategy.canary) {
        writeln!(out, "Canary:\n Weight:\t{}%", canary.weight)?;
        match canary.duration {
            Duration::ZERO => writeln!(out, " Promotion:\tmanual")?,
            duration => writeln!(out, " Promotion:\tafter {}", format_duration(duration))?,
        }
        match canary.replicas {
            _ if canary.blue_green => writeln!(out, " Replicas:\tall")?,
            0 => {}
            count => writeln!(out, " Replicas:\t{count}")?,
        }
    }
    if let Some(ordering) = strategy.ordering {
        let order = if ordering.parallel { "parallel" } else { "slots" };
        writeln!(out, "Order:\t\t{order}\n Slots from:\t{}", ordering.first_slot)?;
        if ordering.update_from_slot != 0 {
            writeln!(out, " Update from slot: {}", ordering.update_from_slot)?;
        }
    }
    Ok(())
}
