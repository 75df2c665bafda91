//! Lists and prunes the build cache.

use super::{parse_number, unsupported};
use crate::timestamp::now_ms;
use crate::{Api, Call, Client, Failure, Filters, Reply, pb};
use pb::build_cache_record::Kind;
use rswarm_formats::short::format_rfc3339;
use rswarm_formats::terminal::escape;
use serde_json::{Value as Json, json};

pub(crate) async fn prune(api: &Api, call: &Call) -> Result<Reply, Failure> {
    let filters = Filters::read(call.query("filters"), &["label", "label!", "type", "until"])?;
    let number = |key| parse_number(key, call.query(key));
    let reserved = number("keep-storage")?.max(number("reserved-space")?);
    let request = pb::PruneBuildCacheRequest {
        unused_for_ms: filters.until_ms()?.map_or(0, |until_ms| now_ms().saturating_sub(until_ms)),
        keep_bytes: keep_bytes(reserved, number("max-used-space")?, number("min-free-space")?)?,
        kinds: filters.values("type").iter().map(|name| parse_type(name)).collect::<Result<_, _>>()?,
    };
    // A label filter matches nothing, because build cache records have no labels. It is accepted because `docker system
    // prune` passes its filters on.
    let removed = match filters.values("label") {
        [] => api.client().builds().prune_cache(request).await?.into_inner().records,
        _ => Vec::new(),
    };
    Ok(Reply::json(&json!({
        "CachesDeleted": removed.iter().map(|record| &record.id).collect::<Vec<_>>(),
        "SpaceReclaimed": removed.iter().map(|record| record.size_bytes).sum::<u64>(),
    })))
}

/// Lists the build cache records. A client without permission gets an empty list, so that `docker system df` still
/// works for viewers.
pub(crate) async fn list(client: &Client) -> Result<Vec<pb::BuildCacheRecord>, Failure> {
    match client.builds().list_cache(pb::ListBuildCacheRequest {}).await {
        Err(status) if status.code() == tonic::Code::PermissionDenied => Ok(Vec::new()),
        listed => Ok(listed?.into_inner().records),
    }
}

pub(crate) fn render(record: &pb::BuildCacheRecord) -> Json {
    json!({
        "ID": record.id,
        "Type": type_name(record.kind()),
        "Description": escape(&record.description),
        "InUse": record.in_use,
        "Shared": false,
        "Size": record.size_bytes,
        "CreatedAt": format_rfc3339(record.created_at_ms.saturating_mul(1_000_000)),
        "LastUsedAt": format_rfc3339(record.used_at_ms.saturating_mul(1_000_000)),
        "UsageCount": 0,
    })
}

/// Converts Docker's `--reserved-space` and `--max-used-space` to the size to prune the cache down to.
/// `--min-free-space` is rejected.
pub(super) fn keep_bytes(reserved: u64, used_max: u64, free_min: u64) -> Result<u64, Failure> {
    if free_min > 0 {
        return Err(unsupported("--min-free-space", "use --max-used-space"));
    }
    Ok(reserved.max(used_max))
}

/// BuildKit's type name for a kind of build cache record.
pub(super) fn type_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Layer => "regular",
        Kind::CacheMount => "exec.cachemount",
        Kind::ContextFiles => "source.local",
    }
}

pub(super) fn parse_type(name: &str) -> Result<i32, Failure> {
    let kinds = [Kind::Layer, Kind::CacheMount, Kind::ContextFiles];
    let unknown = || {
        Failure::invalid(format!(
            "invalid filter 'type={name}': the types are {}",
            kinds.map(type_name).join(", ")
        ))
    };
    kinds.into_iter().find(|kind| type_name(*kind) == name).map(i32::from).ok_or_else(unknown)
}
