//! `rswarm service scale web=5 db=2`

use super::dry_run::DryRun;
use super::update::{build_request, find, send_update};
use super::wait;
use crate::{Context, Failure};
use anyhow::{Context as _, Result};
use rswarm_proto::v1::planned_request::What;
use std::io::Write as _;
use std::str::FromStr;

/// Scale replicated services
#[derive(Debug, clap::Args)]
pub struct Scale {
    /// Services and their replica counts
    #[arg(required = true, value_name = "SERVICE=REPLICAS")]
    targets: Vec<ScaleTarget>,
    /// Start the added slots of an ordered service with empty volumes
    #[arg(long)]
    fresh: bool,
    #[command(flatten)]
    dry: DryRun,
    #[command(flatten)]
    wait: wait::WaitOptions,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct ScaleTarget {
    service: String,
    replicas: u32,
}

impl FromStr for ScaleTarget {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        const SYNTAX_ERROR: &str = "expected SERVICE=REPLICAS, for example web=5";
        let (service, replicas) = text.split_once('=').ok_or(SYNTAX_ERROR)?;
        let replicas = replicas.parse().map_err(|_| SYNTAX_ERROR)?;
        if service.is_empty() { Err(SYNTAX_ERROR) } else { Ok(Self { service: service.into(), replicas }) }
    }
}

impl Scale {
    /// Scales all services, then waits for them.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if self.dry.writes_plan_file() && self.targets.len() > 1 {
            return Err(Failure::usage_error("a plan file holds one service; scale one at a time").into());
        }
        let mut client = cx.client().await?;
        let mut scaled = Vec::new();
        let changed = cx.run_for_each(&self.targets, async |cx, ScaleTarget { service: name, replicas }| {
            let error_context = || format!("cannot scale `{name}`");
            let service = find(&mut client, name).await.with_context(error_context)?;
            let mut spec = service.spec.clone();
            if !spec.mode.resize(*replicas) {
                let reason = format!("a {} service runs one task on each eligible node", spec.mode.name());
                let rejected = Failure::general(format!("cannot scale `{name}`: {reason}"));
                return Err(rejected.with_help("choose its nodes with --constraint-add").into());
            }
            if self.fresh {
                spec.strategy.get_or_insert_default().once.resets_volumes = true;
            }
            if self.dry.is_enabled() {
                super::autoscale::check_dry_run(&service, Some(*replicas))?;
                let request = build_request(&service, &spec);
                let result = self.dry.print_plan(cx, &mut client, What::UpdateService(request)).await;
                return result.with_context(error_context);
            }
            let updated = match service.autoscale {
                Some(_) => super::autoscale::scale(&mut client, &service, *replicas).await,
                None => send_update(&mut client, &service, &spec).await,
            };
            let updated = updated.with_context(error_context)?;
            cx.print_warnings(&updated.warnings)?;
            writeln!(cx.out, "{name} scaled to {replicas}")?;
            scaled.push((name.clone(), updated));
            Ok(())
        });
        let mut last_error = changed.await.err();
        for (name, updated) in scaled {
            if let Err(error) = wait::wait_for_update(cx, &mut client, &name, &updated, &self.wait).await {
                cx.record_error(&mut last_error, error)?;
                break;
            }
        }
        last_error.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read() {
        assert_eq!("web=5".parse(), Ok(ScaleTarget { service: "web".into(), replicas: 5 }));
        for text in ["web", "web=", "=5", "web=-1", "web=x"] {
            assert!(text.parse::<ScaleTarget>().is_err(), "{text}");
        }
    }
}
