//! `rswarm volume ls --cluster`

use crate::output::{ListFormat, ListOptions, Struct, filter, units};
use crate::{Context, pb};
use anyhow::Result;
use pb::list_cluster_volumes_response::{Copy, Listed};
use pb::{CopyLocation, VolumeState};

pub const LISTING: ListFormat = ListFormat {
    columns: &[
        ("Name", "VOLUME NAME"),
        ("Node", "NODE"),
        ("State", "STATE"),
        ("Size", "SIZE"),
        ("Modified", "MODIFIED"),
        ("UsedBy", "USED BY"),
        ("Generation", "GENERATION"),
        ("Scope", "SCOPE"),
        ("Kind", "KIND"),
    ],
    table: "{{.Name}}\t{{.Node}}\t{{.State}}\t{{.Size}}\t{{.Modified}}\t{{.Generation}}\t{{.UsedBy}}",
    raw_template: "name: {{.Name}}\nnode: {{.Node}}\nstate: {{.State}}\n",
};

pub async fn run(cx: &mut Context, options: &ListOptions) -> Result<()> {
    filter::validate_keys(&options.filters, &["name", "node", "state"])?;
    let mut client = cx.client().await?;
    let response = super::cluster::list(&mut client).await?;
    for filter in options.filters.iter().filter(|filter| filter.key == "node") {
        crate::node_name::check_exists(&mut client, &filter.value).await?;
    }
    // Sizes are best effort: nodes that are down or slow to measure report none.
    let measured = if options.quiet {
        None
    } else {
        client.control.measure_volumes(pb::MeasureVolumesRequest { moves_only: false }).await.ok()
    };
    let measured = measured.map(tonic::Response::into_inner).unwrap_or_default();
    cx.print(&render(&response, &measured, options, units::now_ms())?)
}

fn render(
    response: &pb::ListClusterVolumesResponse,
    measured: &pb::MeasureVolumesResponse,
    options: &ListOptions,
    now_ms: u64,
) -> Result<String> {
    let mut rows = Vec::new();
    let host = |id: &str| response.node_names.get(id).map_or("", String::as_str);
    for volume in response
        .volumes
        .iter()
        .filter(|it| filter::matches_any(&options.filters, "name", |part| it.name.contains(part)))
    {
        let mut copies = copy_rows(volume);
        copies.sort_by_key(|(node, state, _)| (*state != "current", host(node)));
        for (node, state, copy) in copies {
            if !filter::matches_any(&options.filters, "node", |it| it == host(node))
                || !filter::matches_any(&options.filters, "state", |it| it == state)
            {
                continue;
            }
            let size = measured.copies.iter().find(|size| {
                let is_same =
                    |it: &pb::VolumeCopy| (it.location, it.generation) == (size.location, size.generation);
                size.node == node && size.name == volume.name && copy.is_some_and(is_same)
            });
            let modified = size
                .map(|size| size.modified_ms)
                .filter(|at| *at != 0)
                .map(|at| units::format_time_ago(at, now_ms));
            let generation = copy.map(|copy| copy.generation).filter(|generation| *generation != 0);
            let kind = volume
                .volume
                .as_ref()
                .and_then(|it| rswarm_control::model::VolumeKind::try_from(it.kind()).ok());
            let is_unused = matches!(state, "stale" | "incoming");
            rows.push(
                Struct::new("volume")
                    .with(
                        "Generation",
                        generation.map(|generation| generation.to_string()).unwrap_or_default(),
                    )
                    .with("Kind", kind.map_or("named", |kind| kind.word()))
                    .with("Modified", modified.unwrap_or_default())
                    .with("Name", &volume.name)
                    .with("Node", host(node))
                    .with("Scope", volume.volume.as_ref().map_or("node", |it| it.scope.as_str()))
                    .with("Size", size.map(|size| units::size(size.bytes)).unwrap_or_default())
                    .with("State", state)
                    .with("UsedBy", if is_unused { String::new() } else { volume.services.join(",") }),
            );
        }
    }
    LISTING.print(&rows, "Name", options)
}

/// Returns a row (node, state, details) for each copy of the volume, plus one for the node that should hold the volume
/// if no usable copy was reported.
fn copy_rows(entry: &Listed) -> Vec<(&str, &'static str, Option<&pb::VolumeCopy>)> {
    let single = entry.volume.as_ref().filter(|volume| volume.scope == "single");
    let state = |copy: &Copy| match (copy.copy.as_ref().map(pb::VolumeCopy::location), single) {
        (Some(CopyLocation::Incoming), _) => "incoming",
        _ if copy.stale => "stale",
        (_, None) => "local",
        (_, Some(volume)) if volume.home == copy.node => "current",
        (_, Some(_)) => "undecided",
    };
    let mut rows: Vec<_> =
        entry.copies.iter().map(|copy| (copy.node.as_str(), state(copy), copy.copy.as_ref())).collect();
    if let Some(volume) = entry
        .volume
        .as_ref()
        .filter(|_| rows.iter().all(|(_, state, _)| matches!(*state, "stale" | "incoming")))
    {
        let is_managed = matches!(volume.kind(), pb::VolumeKind::Named | pb::VolumeKind::Anonymous);
        let state = match volume.state() {
            _ if volume.scope == "shared" => "shared",
            VolumeState::Placed if is_managed && volume.origin() == pb::VolumeOrigin::Stored => "missing",
            VolumeState::Placed if !is_managed => "current",
            VolumeState::Lost => "lost",
            VolumeState::Undecided | VolumeState::Conflicted => "undecided",
            _ => "new",
        };
        rows.push((&volume.home, state, None));
    }
    rows
}
