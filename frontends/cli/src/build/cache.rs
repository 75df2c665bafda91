//! `rswarm builder du` and `rswarm builder prune`

use super::flags::parse_age_ms;
use crate::output::{Filter, ListFormat, ListOptions, Struct, Value, filter, units};
use crate::{Context, Failure, pb};
use anyhow::Result;
use pb::build_cache_record::Kind;
use rswarm_deploy::build::explain_status;
use std::io::Write as _;

/// Show the disk usage of the build cache
#[derive(Debug, clap::Args)]
pub struct Du {
    #[command(flatten)]
    list: ListOptions,
}

/// Remove the build cache that no running build uses
#[derive(Debug, clap::Args)]
pub struct Prune {
    /// Remove all unused cache (the default)
    #[arg(short, long = "all")]
    _all: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
    /// Filter by until=24h (time of last use) or type=regular|exec.cachemount|source.local (repeatable)
    #[arg(long = "filter", value_name = "KEY=VALUE")]
    filters: Vec<Filter>,
    /// Keep the most recently used cache up to this size, such as 5g
    #[arg(long, alias = "reserved-space", value_name = "BYTES", value_parser = units::parse_bytes)]
    keep_storage: Option<u64>,
}

/// Docker's names for the kinds of records.
const TYPES: [(&str, Kind); 3] =
    [("regular", Kind::Layer), ("exec.cachemount", Kind::CacheMount), ("source.local", Kind::ContextFiles)];

const LISTING: ListFormat = ListFormat {
    columns: &[
        ("ID", "ID"),
        ("Type", "TYPE"),
        ("Size", "SIZE"),
        ("Reclaimable", "RECLAIMABLE"),
        ("CreatedAt", "CREATED AT"),
        ("LastUsedAt", "LAST USED AT"),
        ("LastUsedSince", "LAST USED"),
        ("Description", "DESCRIPTION"),
    ],
    table: "{{.ID}}\t{{.Type}}\t{{.Size}}\t{{.LastUsedSince}}\t{{.Description}}",
    raw_template: "id: {{.ID}}\ntype: {{.Type}}\nsize: {{.Size}}\ndescription: {{.Description}}\n",
};

impl Du {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let now_ms = units::now_ms();
        let selection = parse_filters(&self.list.filters, now_ms)?;
        let response = cx.client().await?.builds().list_cache(pb::ListBuildCacheRequest {}).await;
        let mut cache = response.map_err(|status| explain_status(&status))?.into_inner();
        cache.records.retain(|record| {
            (selection.kinds.is_empty() || selection.kinds.contains(&record.kind))
                && now_ms.saturating_sub(record.used_at_ms) >= selection.unused_for_ms
        });
        cache.records.sort_by_key(|record| std::cmp::Reverse(record.size_bytes));
        let rows: Vec<_> = cache.records.iter().map(|record| row(record, now_ms)).collect();
        cx.print(&LISTING.print(&rows, "ID", &self.list)?)?;
        if !self.list.quiet && self.list.format.is_none() {
            writeln!(cx.out, "\nReclaimable: {}", total_size(cache.records.iter().filter(|it| !it.in_use)))?;
            writeln!(cx.out, "Total:       {}", total_size(cache.records.iter()))?;
            writeln!(cx.out, "Limit:       {}", units::size(cache.budget_bytes))?;
        }
        Ok(())
    }
}

impl Prune {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut request = parse_filters(&self.filters, units::now_ms())?;
        request.keep_bytes = self.keep_storage.unwrap_or(0);
        let description = if self.filters.is_empty() && request.keep_bytes == 0 {
            "all build cache on this node, including cache mounts."
        } else {
            "the matching build cache on this node."
        };
        if !self.force && !cx.confirm_removal(description)? {
            return Ok(());
        }
        let response = cx.client().await?.builds().prune_cache(request).await;
        let removed = response.map_err(|status| explain_status(&status))?.into_inner().records;
        if !removed.is_empty() {
            let ids: String = removed.iter().map(|record| format!("{:.16}\n", record.id)).collect();
            writeln!(cx.out, "Deleted build cache objects:\n{ids}")?;
        }
        Ok(writeln!(cx.out, "Total reclaimed space: {}", total_size(removed.iter()))?)
    }
}

fn parse_filters(filters: &[Filter], now_ms: u64) -> Result<pb::PruneBuildCacheRequest> {
    filter::validate_keys(filters, &["until", "unused-for", "type"])?;
    filter::validate_values(filters, "type", &TYPES.map(|(name, _)| name))?;
    let mut unused_for_ms = 0;
    for text in filter::values(filters, "until").chain(filter::values(filters, "unused-for")) {
        let age = parse_age_ms(text)
            .or_else(|_| units::parse_time_ms(text, now_ms).map(|at| now_ms.saturating_sub(at)));
        unused_for_ms = unused_for_ms.max(age.map_err(Failure::usage_error)?);
    }
    let types = TYPES
        .iter()
        .filter(|(name, _)| filter::values(filters, "type").any(|it| it.eq_ignore_ascii_case(name)));
    Ok(pb::PruneBuildCacheRequest {
        unused_for_ms,
        keep_bytes: 0,
        kinds: types.map(|(_, kind)| *kind as i32).collect(),
    })
}

fn row(record: &pb::BuildCacheRecord, now_ms: u64) -> Struct {
    Struct::new("record")
        .with("CreatedAt", Value::time_ms(record.created_at_ms))
        .with("Description", record.description.replace(['\t', '\n'], " "))
        .with("ID", format!("{:.16}", record.id))
        .with("LastUsedAt", Value::time_ms(record.used_at_ms))
        .with("LastUsedSince", units::format_time_ago(record.used_at_ms, now_ms))
        .with("Reclaimable", !record.in_use)
        .with("Size", units::size(record.size_bytes))
        .with(
            "Type",
            TYPES.iter().find(|(_, kind)| *kind as i32 == record.kind).map_or("unknown", |(name, _)| name),
        )
}

fn total_size<'a>(records: impl Iterator<Item = &'a pb::BuildCacheRecord>) -> String {
    units::size(records.map(|record| record.size_bytes).fold(0, u64::saturating_add))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_select_by_age_and_type() {
        let parse = |text: &str| parse_filters(&[text.parse().unwrap()], 100_000);
        assert_eq!(
            ["until=1d", "until=40"].map(|text| parse(text).unwrap().unused_for_ms),
            [86_400_000, 60_000]
        );
        assert_eq!(parse("type=exec.cachemount").unwrap().kinds, [Kind::CacheMount as i32]);
        assert!(["type=other", "until=soon", "id=a"].iter().all(|text| parse(text).is_err()));
    }
}
