//! The lists of backup policies and of snapshots.

use super::text;
use crate::backup_source::{SourceOptions, short_id};
use crate::output::{ListFormat, ListOptions, Struct, filter, natural_cmp, units};
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_control::model::BackupPolicy;
use rswarm_control::schedule::format_utc;
use rswarm_control::time::WallTime;
use std::io::Write as _;

const POLICIES: ListFormat = ListFormat {
    columns: &[
        ("Volume", "VOLUME"),
        ("State", "STATE"),
        ("LastBackup", "LAST BACKUP"),
        ("Size", "SIZE"),
        ("Next", "NEXT"),
        ("Verification", "VERIFICATION"),
        ("Destinations", "DESTINATIONS"),
        ("Schedule", "SCHEDULE"),
        ("Error", "ERROR"),
    ],
    table: "{{.Volume}}\t{{.State}}\t{{.LastBackup}}\t{{.Size}}\t{{.Next}}\t{{.Verification}}\t{{.Destinations}}",
    raw_template: "volume: {{.Volume}}\nstate: {{.State}}\nlast_backup: {{.LastBackup}}\nnext: {{.Next}}\n",
};

const SNAPSHOTS: ListFormat = ListFormat {
    columns: &[
        ("ID", "ID"),
        ("Volume", "VOLUME"),
        ("Time", "TIME"),
        ("Age", "AGE"),
        ("Size", "SIZE"),
        ("Added", "ADDED"),
        ("Node", "NODE"),
        ("Destination", "DESTINATION"),
        ("ClusterID", "CLUSTER"),
        ("Generation", "GENERATION"),
    ],
    table: "{{.ID}}\t{{.Time}}\t{{.Age}}\t{{.Size}}\t{{.Added}}\t{{.Node}}\t{{.Destination}}",
    raw_template: "id: {{.ID}}\nvolume: {{.Volume}}\ntime: {{.Time}}\ndestination: {{.Destination}}\n",
};

const ALL_SNAPSHOTS: ListFormat = ListFormat {
    table: "{{.ID}}\t{{.Volume}}\t{{.Time}}\t{{.Size}}\t{{.Added}}\t{{.Node}}\t{{.Destination}}",
    ..SNAPSHOTS
};

/// The options of `backup ls` and `volume backup ls`.
#[derive(Debug, clap::Args)]
pub struct BackupList {
    #[command(flatten)]
    pub source: SourceOptions,
    #[command(flatten)]
    pub options: ListOptions,
    /// Do not truncate snapshot IDs
    #[arg(long)]
    no_trunc: bool,
}

impl BackupList {
    /// Prints the policies of volumes, and the volumes that have none.
    pub async fn print_policies(mut self, cx: &mut Context) -> Result<()> {
        let filters = &self.options.filters;
        filter::validate_keys(filters, &["name", "state"])?;
        filter::validate_values(
            filters,
            "state",
            &["failed", "lost", "new", "ok", "running", "suspended", "unprotected"],
        )?;
        let response = cx.client().await?.backup_policies().await?;
        let mut policies =
            Vec::from_iter(response.policies.into_iter().map(|policy| (text::state(&policy), policy)));
        let unprotected = |volume| ("unprotected", BackupPolicy { volume, ..Default::default() });
        policies.extend(response.unprotected.into_iter().map(unprotected));
        policies.retain(|(state, policy)| {
            !policy.volume.is_empty()
                && filter::matches_any(filters, "name", |part| policy.volume.contains(part))
                && filter::matches_any(filters, "state", |value| state.eq_ignore_ascii_case(value))
        });
        policies.sort_by(|(_, a), (_, b)| natural_cmp(&a.volume, &b.volume));
        let rows =
            Vec::from_iter(policies.iter().map(|(state, policy)| policy_row(state, policy, units::now_ms())));
        self.options.age = cx.response_age();
        cx.print(&POLICIES.print(&rows, "Volume", &self.options)?)
    }

    /// Prints the snapshots of a volume, of the cluster, or with `None` of all volumes. Fails afterwards if a
    /// destination could not be read.
    pub async fn print_snapshots(self, cx: &mut Context, volume: Option<&str>) -> Result<()> {
        let filters = &self.options.filters;
        filter::validate_keys(filters, &["destination", "name", "node"])?;
        let request = pb::ListBackupSnapshotsRequest {
            volume: volume.unwrap_or_default().into(),
            source: Some(self.source.to_source()?),
            all_volumes: volume.is_none(),
        };
        let response = cx.client().await?.backups.list_backup_snapshots(request).await;
        let response = response.into_message().context("cannot list the snapshots")?;
        let matching = response.snapshots.iter().filter(|snapshot| {
            filter::matches_any(filters, "destination", |value| snapshot.destination == value)
                && filter::matches_any(filters, "name", |part| snapshot.volume.contains(part))
                && filter::matches_any(filters, "node", |value| snapshot.hostname == value)
        });
        let rows = Vec::from_iter(matching.map(|snapshot| self.snapshot_row(snapshot, units::now_ms())));
        let listing = if volume.is_some() { SNAPSHOTS } else { ALL_SNAPSHOTS };
        cx.print(&listing.print(&rows, "ID", &self.options)?)?;
        cx.out.flush()?;
        if response.errors.is_empty() {
            Ok(())
        } else {
            Err(Failure::general(format!("the list is incomplete: {}", response.errors.join("; "))).into())
        }
    }

    fn snapshot_row(&self, snapshot: &pb::BackupSnapshot, now_ms: u64) -> Struct {
        Struct::new("snapshot")
            .with("Added", units::size(snapshot.added_bytes))
            .with("Age", units::format_age(WallTime(snapshot.time_ms), now_ms))
            .with("ClusterID", &snapshot.cluster)
            .with("Destination", &snapshot.destination)
            .with("Generation", snapshot.generation.to_string())
            .with("ID", if self.no_trunc { snapshot.id.as_str() } else { short_id(&snapshot.id) })
            // Escape the hostname, which comes from the repository, so that it cannot add rows or columns to the table.
            .with("Node", snapshot.hostname.escape_debug().to_string())
            .with("Size", units::size(snapshot.total_bytes))
            .with("Time", format_utc(WallTime(snapshot.time_ms)))
            .with("Volume", &snapshot.volume)
    }
}

fn policy_row(state: &str, policy: &BackupPolicy, now_ms: u64) -> Struct {
    let stored = policy.last_stored.as_ref().and_then(|last| last.stored.first());
    Struct::new("policy")
        .with("Destinations", policy.spec.destinations.join(", "))
        .with("Error", policy.last.as_ref().map_or("", |last| &last.error))
        .with("LastBackup", text::last_backup(policy, now_ms))
        .with("Next", text::next_backup(policy))
        .with("Schedule", policy.spec.schedule.expressions.join("; "))
        .with("Size", stored.map(|stored| units::size(stored.total_bytes)).unwrap_or_default())
        .with("State", state)
        .with("Verification", text::verification(policy, now_ms))
        .with("Volume", &policy.volume)
}
