//! `rswarm namespace usage --since 24h`

use super::show::render_amounts;
use super::{QuotaUsage, decode, fetch};
use crate::output::units::parse_duration;
use crate::output::{Struct, Value, inspect, table};
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_control::model::{ALL_NAMESPACES, QuotaResource};
use std::fmt::Write as _;
use std::time::Duration;

/// Show quotas, reservations and measured usage
#[derive(Debug, clap::Args)]
pub struct Usage {
    /// Names of the namespaces; by default the one in --namespace, or all
    #[arg(value_name = "NAMESPACE")]
    names: Vec<String>,
    /// Average the reservations and measurements over this period, up to 24h
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    since: Option<Duration>,
    /// `json`, or a template such as '{{.Measured.memory}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

impl Usage {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        if self.names.is_empty() {
            self.names.extend(
                cx.namespace().filter(|it| !it.is_empty() && *it != ALL_NAMESPACES).map(String::from),
            );
        }
        let namespaces = decode(fetch(cx, &self.names).await?.namespaces)?;
        let period_seconds = u32::try_from(self.since.unwrap_or_default().as_secs()).unwrap_or(u32::MAX);
        let response = cx
            .client()
            .await?
            .namespaces
            .get_namespace_usage(pb::NamespaceUsageRequest { period_seconds })
            .await;
        let response = response.into_message().context("cannot measure usage")?;
        cx.print_warnings(&Vec::from_iter(
            response.gaps.iter().map(|it| format!("usage is incomplete for {it}")),
        ))?;
        let average =
            |cpu_seconds: f64, byte_seconds: f64| {
                let sums = [(QuotaResource::Cpu, cpu_seconds * 1e9), (QuotaResource::Memory, byte_seconds)];
                QuotaUsage::from(sums.map(|(of, sum)| {
                    (of.to_string(), (sum / f64::from(period_seconds.max(1))).round() as u64)
                }))
            };
        let mut rows = "NAMESPACE\tRESOURCE\tQUOTA\tUSED\tRESERVED\tMEASURED\n".to_owned();
        let mut views: Vec<Value> = Vec::new();
        for (namespace, mut used) in namespaces {
            let name = &namespace.name;
            used.insert(
                QuotaResource::VolumeBytes.to_string(),
                response.volume_bytes.get(name).copied().unwrap_or(0),
            );
            let sums = response.namespaces.get(name).copied().unwrap_or_default();
            let columns = [
                ("Quota", namespace.quota),
                ("Used", used),
                ("Reserved", average(sums.reserved_cpu_seconds, sums.reserved_memory_byte_seconds)),
                ("Measured", average(sums.cpu_seconds, sums.memory_byte_seconds)),
            ];
            for resource in QuotaResource::ALL {
                let cells = columns.each_ref().map(|(_, amounts)| amounts.get(resource.word()).copied());
                if cells != [None, Some(0), None, None] {
                    let cells = cells.map(|it| it.map_or("-".to_owned(), |amount| resource.format(amount)));
                    writeln!(rows, "{name}\t{resource}\t{}", cells.join("\t"))?;
                }
            }
            let view = Struct::new("NamespaceUsage").with("Name", name).with("PeriodSeconds", period_seconds);
            let view =
                columns.iter().fold(view, |view, (key, amounts)| view.with(*key, render_amounts(amounts)));
            views.push(view.with("Gaps", response.gaps.clone()).into());
        }
        match self.format {
            Some(format) => cx.print(&inspect::print(&views, Some(&format))?),
            None => cx.print(&table::align_columns(&rows)),
        }
    }
}
